//! Compares dynamo-elector's shards with the lease coordinator of the Kinesis Client Library (KCL): in the steady
//! state, after a member crashes, and after a member joins.

pub(crate) mod member;
mod owners;

use std::io::{BufRead, BufReader, PipeWriter};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::{Call, Server};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::network::Network;
use crate::peer::kind::LOCKS;
use crate::report::table::grid;
use crate::statistics::{Summary, seconds};
use member::SHARDS;
use owners::{GroupSize, Owners};

const MEMBERS: usize = 4;
const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The timeout of a wait for the group. It is longer than a group's startup or its recovery from a crash.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The interval at which KCL looks for leases to take. It is also how long a newly started member of dynamo-elector
/// polls the leases of all other members, instead of only a few.
const PERIOD: Duration = Duration::from_secs(20);
const MINUTE: Duration = Duration::from_secs(60);

/// These options reduce the CPU usage of each JVM, because many JVMs start concurrently.
const JAVA_OPTIONS: [&str; 3] =
    ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"];

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// How many crashes are measured, each in a new group.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    crashes: u32,
    /// How long to wait for the shards to be balanced after a member joins.
    #[arg(long, default_value_t = 180)]
    join_seconds: u64,
    /// The Java program that runs one member with the Kinesis Client Library (KCL).
    #[arg(long, default_value = "benches/comparison/peers/kcl/target/peer.jar")]
    jar: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Client {
    Shards,
    Kcl,
    /// KCL with `maxLeasesToStealAtOneTime` raised from one to all.
    TunedKcl,
}

impl Client {
    fn name(self) -> &'static str {
        match self {
            Self::Shards => "this crate",
            Self::Kcl => "KCL",
            Self::TunedKcl => "KCL, tuned",
        }
    }
}

pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let jar = &options.jar;
    ensure!(jar.exists(), "{} is missing: run `mvn -f benches/comparison/peers/kcl package`", jar.display());

    let clients = [Client::Shards, Client::Kcl, Client::TunedKcl];
    let measurements = clients.map(async |client| measure(client, options).await.context(client.name()));
    let rows = futures::future::try_join_all(measurements).await?;

    let head = ["", "writes a minute", "write / read units", "crash to all running", "join to balance", "two owners"];
    println!("{}", grid(&head, &rows));
    Ok(())
}

/// Returns the client's row of the printed results. Each round measures the recovery from a member's crash. The first
/// round also measures the steady state, and the rebalancing after a member joins.
async fn measure(client: Client, options: &Options) -> anyhow::Result<Vec<String>> {
    let mut rounds = options.crashes;
    if client == Client::TunedKcl {
        // `TunedKcl` differs from `Kcl` only when a member joins, so one round is enough. The round waits a minute, so
        // that the JVMs of the `Kcl` group start first.
        rounds = 1;
        sleep(MINUTE).await;
    }

    let mut cost_cells = Vec::new();
    let mut recoveries = Vec::new();
    let mut join_cells = Vec::new();
    for round in 0..rounds {
        let mut group = Group::start(client, options).await?;
        // Each round crashes its member at a different phase of `PERIOD`.
        sleep(PERIOD + PERIOD.mul_f64(f64::from(round) + fastrand::f64()) / rounds).await;

        if round == 0 {
            cost_cells = group.measure_steady_state().await;
        }
        recoveries.push(group.measure_crash().await?);
        eprintln!("{client:?}: recovered in {recoveries:.1?} s");
        if round == 0 {
            join_cells = group.measure_join().await?;
        }
    }

    let Summary { min, mean, max, .. } = Summary::of(&recoveries);
    let mut row = vec![client.name().to_owned()];
    row.extend(cost_cells);
    row.push(format!("{mean:.1} s ({min:.1} to {max:.1})"));
    row.extend(join_cells);
    Ok(row)
}

/// A shard group whose members all run the same client. Each group has its own engine.
struct Group<'a> {
    client: Client,
    options: &'a Options,
    members: Vec<Child>,
    _network: Network,
    endpoint: Server,
    /// The standard output of all members.
    output: PipeWriter,
    owners: watch::Sender<Owners>,
}

impl<'a> Group<'a> {
    /// Starts the members, and waits until the group is balanced.
    async fn start(client: Client, options: &'a Options) -> anyhow::Result<Self> {
        let network = Network::start(ROUND_TRIP, &[LOCKS]).await?;
        let endpoint = network.endpoint();
        let (input, output) = std::io::pipe()?;
        let owners = watch::Sender::new(Owners::default());
        let mut group =
            Self { client, options, members: Vec::new(), _network: network, endpoint, output, owners: owners.clone() };
        std::thread::spawn(move || {
            for line in BufReader::new(input).lines().map_while(Result::ok) {
                owners.send_modify(|owners| owners.note(&line));
            }
        });

        if client != Client::Shards {
            let arguments = ["prepare", &SHARDS.to_string(), &MEMBERS.to_string()];
            let status = group.command()?.args(arguments).status().await?;
            ensure!(status.success(), "the leases were not created");
        }
        for _ in 0..MEMBERS {
            group.add_member()?;
        }

        let balanced_after = group.seconds_until(TIMEOUT, is_balanced).await;
        let shares = group.owners.borrow().shares();
        ensure!(balanced_after.is_some(), "the first shares are {shares:?}: is this host too busy?");
        Ok(group)
    }

    /// The client's program, with the group's endpoint as its first argument.
    fn command(&self) -> anyhow::Result<Command> {
        let mut command;
        if self.client == Client::Shards {
            command = Command::new(std::env::current_exe()?);
            command.arg("member");
        } else {
            command = Command::new("java");
            command.args(JAVA_OPTIONS).arg("-jar").arg(&self.options.jar);
        }

        command.arg(self.endpoint.url()).env("AWS_EC2_METADATA_DISABLED", "true");
        command.stdout(self.output.try_clone()?).kill_on_drop(true);
        Ok(command)
    }

    /// Starts a member, whose name is its index in `members`.
    fn add_member(&mut self) -> anyhow::Result<()> {
        let mut command = self.command()?;
        command.arg(self.members.len().to_string());
        if self.client == Client::TunedKcl {
            let max_leases_to_steal = SHARDS;
            command.arg(max_leases_to_steal.to_string());
        }

        self.members.push(command.spawn()?);
        Ok(())
    }

    /// Waits until `is_reached` returns true, and returns how long the wait took. Returns `None` if `limit` passes
    /// first.
    async fn seconds_until(&self, limit: Duration, is_reached: impl FnMut(&Owners) -> bool) -> Option<f64> {
        let start = now();
        let in_time = timeout(limit, self.owners.subscribe().wait_for(is_reached)).await.is_ok();
        in_time.then(|| seconds(start, now()))
    }

    /// Counts the group's writes and capacity units for a minute. Returns both as cells of the printed results.
    async fn measure_steady_state(&self) -> Vec<String> {
        let start = now();
        sleep(MINUTE).await;

        let (writes, reads): (Vec<_>, Vec<_>) = self.endpoint.calls_since(start).into_iter().partition(Call::is_write);
        let units = |calls: &[Call]| calls.iter().map(|call| call.units).sum::<f64>();
        vec![writes.len().to_string(), format!("{:.0} / {:.0}", units(&writes), units(&reads))]
    }

    /// Kills the first member. Returns the seconds until all shards run again.
    async fn measure_crash(&mut self) -> anyhow::Result<f64> {
        ensure!(is_balanced(&self.owners.borrow()), "shards were lost without a fault: is this host too busy?");

        self.members[0].kill().await?;
        self.owners.send_modify(|owners| owners.note_crash("0"));
        self.seconds_until(TIMEOUT, |owners| owners.running() == SHARDS).await.context("no recovery")
    }

    /// Replaces the member that has crashed. Returns two cells of the printed results: the time until the group is
    /// balanced, without the startup of the new process, and how often two members held the same shard.
    async fn measure_join(&mut self) -> anyhow::Result<Vec<String>> {
        self.owners.send_modify(Owners::restart_counts);
        self.add_member()?;
        self.seconds_until(TIMEOUT, |owners| owners.held.len() == MEMBERS).await.context("no new member")?;

        let limit = Duration::from_secs(self.options.join_seconds);
        let balanced_after = self.seconds_until(limit, is_balanced).await;

        let owners = self.owners.borrow();
        let time = match balanced_after {
            Some(seconds) => format!("{seconds:.1} s"),
            None => format!("over {limit:?}: {:?}", owners.shares()),
        };
        Ok(vec![time, format!("{} of {} moves", owners.overlaps(), owners.starts)])
    }
}

fn is_balanced(owners: &Owners) -> bool {
    owners.is_balanced(GroupSize { shards: SHARDS, members: MEMBERS })
}
