//! This crate's shards beside the lease coordinator of the Kinesis Client Library: calm, a crash and a join.

pub(crate) mod member;
mod owners;

use std::io::{BufRead, BufReader, PipeWriter};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::Call;
use dynamo_elector_rig::server::Server;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::network::Network;
use crate::peer::kind::LOCKS;
use crate::report::table::grid;
use crate::statistics::{Summary, seconds};
use member::SHARDS;
use owners::Owners;

const MEMBERS: usize = 4;
const ROUND_TRIP: Duration = Duration::from_millis(20);
/// More than a start and a recovery take.
const PATIENCE: Duration = Duration::from_secs(180);
/// KCL looks for leases with this period. This crate watches all members for as long after a start.
const PERIOD: Duration = Duration::from_secs(20);
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// How many crashes are measured, each in a new group.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    crashes: u32,
    /// How long to wait for the balance after a join.
    #[arg(long, default_value_t = 180)]
    join_seconds: u64,
    /// The driver of KCL.
    #[arg(long, default_value = "benches/comparison/peers/kcl/target/peer.jar")]
    jar: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Client {
    Shards,
    Kcl,
    /// With `maxLeasesToStealAtOneTime` raised from one to all.
    TunedKcl,
}

pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    ensure!(
        options.jar.exists(),
        "{} is missing: run `mvn -f benches/comparison/peers/kcl package`",
        options.jar.display()
    );
    let clients = [("this crate", Client::Shards), ("KCL", Client::Kcl), ("KCL, tuned", Client::TunedKcl)];
    let rows = clients.map(async |(name, client)| {
        anyhow::Ok([vec![name.to_owned()], measure(client, options).await.context(name)?].concat())
    });
    let head = ["", "writes a minute", "write / read units", "crash to all running", "join to balance", "two owners"];
    println!("{}", grid(&head, &futures::future::try_join_all(rows).await?));
    Ok(())
}

/// Returns the client's cells of the table.
async fn measure(client: Client, options: &Options) -> anyhow::Result<Vec<String>> {
    let (mut recoveries, mut cost, mut join) = (Vec::new(), Vec::new(), Vec::new());
    let mut rounds = options.crashes;
    if client == Client::TunedKcl {
        // The setting concerns only joins. The virtual machines of the other group start first.
        rounds = 1;
        sleep(MINUTE).await;
    }
    for round in 0..rounds {
        let mut group = Group::start(client, options).await?;
        // Each crash falls into another part of the period.
        sleep(PERIOD + PERIOD.mul_f64(f64::from(round) + fastrand::f64()) / rounds).await;
        if round == 0 {
            cost = group.calm().await;
        }
        recoveries.push(group.crash().await?);
        eprintln!("{client:?}: recovered in {recoveries:.1?} s");
        if round == 0 {
            join = group.join().await?;
        }
    }
    let Summary { min, mean, max, .. } = Summary::of(&recoveries);
    Ok([cost, vec![format!("{mean:.1} s ({min:.1} to {max:.1})")], join].concat())
}

/// The members of one client, on an engine of their own.
struct Group<'a> {
    client: Client,
    options: &'a Options,
    members: Vec<Child>,
    network: Network,
    endpoint: Server,
    output: PipeWriter,
    owners: watch::Sender<Owners>,
}

impl<'a> Group<'a> {
    /// Returns when the group is balanced.
    async fn start(client: Client, options: &'a Options) -> anyhow::Result<Self> {
        let network = Network::start(ROUND_TRIP, &[(LOCKS, None)]).await?;
        let (endpoint, (input, output)) = (network.endpoint(), std::io::pipe()?);
        let owners = watch::Sender::new(Owners::default());
        let mut group =
            Self { client, options, members: Vec::new(), network, endpoint, output, owners: owners.clone() };
        std::thread::spawn(move || {
            for line in BufReader::new(input).lines().map_while(Result::ok) {
                owners.send_modify(|owners| owners.note(&line));
            }
        });
        if client != Client::Shards {
            let prepared =
                group.command()?.args(["prepare", &SHARDS.to_string(), &MEMBERS.to_string()]).status().await?;
            ensure!(prepared.success(), "the leases were not created");
        }
        (0..MEMBERS).try_for_each(|_| group.add_member())?;
        let time = group.time_until(PATIENCE, |owners| owners.is_balanced(SHARDS, MEMBERS)).await;
        ensure!(time.is_some(), "the first shares are {:?}: is this host too busy?", group.owners.borrow().shares());
        Ok(group)
    }

    fn command(&self) -> anyhow::Result<Command> {
        let is_ours = self.client == Client::Shards;
        let mut command = Command::new(if is_ours { std::env::current_exe()? } else { "java".into() });
        if is_ours {
            command.arg("member");
        } else {
            // Many virtual machines start at once, and must leave the processors to each other.
            command.args([
                "-XX:TieredStopAtLevel=1",
                "-XX:+UseSerialGC",
                "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
                "-jar",
            ]);
            command.arg(&self.options.jar);
        }
        command.arg(self.endpoint.url()).env("AWS_EC2_METADATA_DISABLED", "true");
        command.stdout(self.output.try_clone()?).kill_on_drop(true);
        Ok(command)
    }

    fn add_member(&mut self) -> anyhow::Result<()> {
        let to_steal = (self.client == Client::TunedKcl).then(|| SHARDS.to_string());
        self.members.push(self.command()?.arg(self.members.len().to_string()).args(to_steal).spawn()?);
        Ok(())
    }

    /// In seconds. `None` after the limit.
    async fn time_until(&self, limit: Duration, is_reached: impl FnMut(&Owners) -> bool) -> Option<f64> {
        let start = now();
        timeout(limit, self.owners.subscribe().wait_for(is_reached)).await.ok().map(|_| seconds(start, now()))
    }

    async fn calm(&self) -> Vec<String> {
        let start = now();
        sleep(MINUTE).await;
        let calls = self.network.log().of(self.endpoint.client, start);
        let (writes, reads): (Vec<_>, Vec<_>) = calls.into_iter().partition(Call::is_write);
        let units = |calls: &[Call]| calls.iter().map(|call| call.units).sum::<f64>();
        vec![writes.len().to_string(), format!("{:.0} / {:.0}", units(&writes), units(&reads))]
    }

    async fn crash(&mut self) -> anyhow::Result<f64> {
        ensure!(
            self.owners.borrow().is_balanced(SHARDS, MEMBERS),
            "shards were lost without a fault: is this host too busy?"
        );
        self.members[0].kill().await?;
        self.owners.send_modify(|owners| owners.note_crash("0"));
        self.time_until(PATIENCE, |owners| owners.running() == SHARDS).await.context("no recovery")
    }

    /// Replaces the member that has crashed. The start of its process is not counted.
    async fn join(&mut self) -> anyhow::Result<Vec<String>> {
        self.owners.send_modify(Owners::restart_counts);
        self.add_member()?;
        self.time_until(PATIENCE, |owners| owners.held.len() == MEMBERS).await.context("no new member")?;
        let limit = Duration::from_secs(self.options.join_seconds);
        let time = self.time_until(limit, |owners| owners.is_balanced(SHARDS, MEMBERS)).await;
        let owners = self.owners.borrow();
        let time = time.map_or_else(|| format!("over {limit:?}: {:?}", owners.shares()), |time| format!("{time:.1} s"));
        Ok(vec![time, format!("{} of {} moves", owners.overlaps(), owners.starts)])
    }
}
