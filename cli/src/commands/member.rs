//! `run --shards`: one command for each shard that this process owns.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::{ArgGroup, Args};
use dynamo_elector::LockClient;
use dynamo_elector::shards::{Shard, Shards};
use rustix::process::{Resource, getrlimit};

use super::candidate::{CandidateOptions, CandidateResources};
use crate::http::CheckpointApi;
use crate::input;
use crate::supervisor::{
    CheckOptions, CommandOutcome, LiveCommands, ReadinessGate, StopSignals, Supervisor, raise_file_limit,
};

/// The options of `run` that concern the terms of an election.
const OF_TERMS: [&str; 10] = [
    "restart",
    "restart_limit",
    "on_success",
    "followers_poll",
    "max_term",
    "token_file",
    "leader_file",
    "on_elected",
    "on_lost",
    "hook_timeout",
];
/// What this program opens for a command and its health check, and for itself.
const FILES_PER_SHARD: u64 = 6;
const OWN_FILES: u64 = 100;

#[derive(Debug, Args)]
#[command(next_help_heading = "Shards", group = ArgGroup::new("sharded"))]
pub(crate) struct ShardMemberOptions {
    /// Spreads this many shards over all replicas, and runs one command per shard. The command gets `ELECTION_SHARD`
    /// and `ELECTION_SHARD_COUNT`. All replicas need the same count.
    #[arg(long, value_name = "NUMBER", group = "sharded", conflicts_with_all = OF_TERMS)]
    shards: Option<u32>,
    /// Like `--shards`, with named shards. The names only create the group; to change them later, use `shards NAME add`
    /// and `remove`.
    #[arg(long, value_name = "NAME,…", group = "sharded", conflicts_with_all = OF_TERMS)]
    #[arg(num_args = 0.., value_delimiter = ',')]
    shard_names: Option<Vec<String>>,
    /// This replica's share of the shards, relative to the other replicas.
    #[arg(long, value_name = "NUMBER", requires = "sharded", default_value_t = 1)]
    weight: u32,
    /// The maximum number of shards on this replica. Without a limit, one replica can end up with all of them.
    #[arg(long, value_name = "NUMBER", requires = "sharded")]
    max_shards: Option<u32>,
    /// How long this replica must be up before running shards are moved to it.
    #[arg(long, value_name = "DURATION", requires = "sharded", default_value = "10s", value_parser = input::duration)]
    rebalance_delay: Duration,
    /// Reports a shard as failing if its command saves no checkpoint for this long.
    #[arg(long, value_name = "DURATION", requires_all = ["sharded", "http"], value_parser = input::duration)]
    stall_timeout: Option<Duration>,
}

impl ShardMemberOptions {
    pub(super) fn is_sharded(&self) -> bool {
        self.shards.is_some() || self.shard_names.is_some()
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.shard_names.iter().flatten().map(|name| name.trim()).filter(|name| !name.is_empty())
    }

    fn build(&self, locks: &LockClient, name: &str, candidate: &CandidateOptions) -> anyhow::Result<Shards> {
        // The supervisor kills in time. A shard stays here as long as a process can't be killed.
        let builder = Shards::builder(locks, name).drain_timeout(Duration::MAX);
        let mut builder = match self.shards {
            Some(count) => builder.count(count),
            None => builder.initial_names(self.names()),
        };
        if let Some(most) = self.max_shards {
            builder = builder.max_shards(most);
        }
        if let Some(time) = self.stall_timeout {
            builder = builder.stall_timeout(time);
        }
        if let Some(text) = &candidate.advertise {
            builder = builder.advertise(text.as_str());
        }
        if let Some(file) = candidate.crash_file.open()? {
            builder = builder.crash_file(file, candidate.stop.settle);
        }
        if let Some(id) = &candidate.id {
            builder = builder.member_name(id.as_str());
        }
        Ok(builder.weight(self.weight).rebalance_delay(self.rebalance_delay).build()?)
    }

    /// Otherwise a member would fail just when it inherits the shards of the others.
    fn check_file_limit(&self) -> anyhow::Result<()> {
        raise_file_limit();
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let possible = limit.saturating_sub(OWN_FILES) / FILES_PER_SHARD;
        let all = self.shards.map_or(self.names().count() as u64, u64::from);
        let most = self.max_shards.map_or(all, |most| all.min(most.into()));
        ensure!(
            most <= possible,
            "this process may get {most} shards, and {limit} open files are enough for {possible}: \
             raise `ulimit -Hn`, or set --max-shards"
        );
        Ok(())
    }
}

/// What `run` has been told.
pub(super) struct ShardGroupMember {
    pub(super) name: String,
    pub(super) command: Vec<OsString>,
    pub(super) member: ShardMemberOptions,
    pub(super) candidate: CandidateOptions,
    pub(super) check: CheckOptions,
    pub(super) trial: ReadinessGate,
}

impl ShardGroupMember {
    pub(super) async fn run(self, started: CandidateResources, stop: StopSignals) -> anyhow::Result<u8> {
        let CandidateResources { sidecar, metrics, locks, .. } = started;
        let shards = self.member.build(&locks, &self.name, &self.candidate)?;
        // The guards get no release: if this program is killed, the lease of its slot runs out.
        let command = Supervisor::new(self.command, &self.candidate.stop, &self.name, locks.owner(), &stop);
        command.check()?;
        self.check.hook(&command)?;
        self.member.check_file_limit()?;
        let served = sidecar.map(|sidecar| sidecar.serve_shards(&locks, &self.name, &shards, Arc::clone(&metrics)));
        let (server, checkpoints) = served.transpose()?.unzip();

        let Self { check, trial, .. } = self;
        let work = Arc::new(ShardCommandRunner {
            command,
            check,
            trial,
            checkpoints,
            stop: stop.clone(),
            living: Mutex::default(),
        });
        let mut running = std::pin::pin!(shards.run(move |shard| {
            let work = Arc::clone(&work);
            async move { Ok(work.run(&shard).await?) }
        }));
        let result = tokio::select! { biased;
            result = &mut running => result,
            _ = stop.received() => tokio::join!(running, shards.shutdown()).0,
        };
        if let Some(server) = server {
            server.close().await;
        }
        Ok(result.map(|()| 0)?)
    }
}

/// The same for each shard.
struct ShardCommandRunner {
    command: Supervisor,
    check: CheckOptions,
    trial: ReadinessGate,
    checkpoints: Option<CheckpointApi>,
    stop: StopSignals,
    /// The shards that may have a process. One whose work was dropped with its lease stays here.
    living: Mutex<BTreeMap<String, LiveCommands>>,
}

impl ShardCommandRunner {
    fn living(&self) -> MutexGuard<'_, BTreeMap<String, LiveCommands>> {
        self.living.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when no process of the shard is left.
    async fn run(&self, shard: &Shard) -> anyhow::Result<()> {
        let must_stop = || self.stop.signal().is_some() || shard.end_reason().is_some() || !shard.is_valid();
        let living = self.living().entry(shard.name().to_owned()).or_default().clone();
        living.wait_for_survivors().await;
        let done = if must_stop() { None } else { Some(self.execute(shard, living).await) };
        self.living().remove(shard.name());
        if let Some(done) = done {
            match done {
                _ if must_stop() => {}
                Ok(CommandOutcome::Exited(0)) => return Ok(()),
                Ok(CommandOutcome::Exited(code)) => bail!("the command has ended with {}", crate::exit::describe(code)),
                Ok(CommandOutcome::Stopped(_)) => bail!("the command was stopped, because --check has failed"),
                Err(error) => bail!("{error:#}"),
            }
        }
        // A service manager signals the commands too. They have not failed, and must not start again.
        shard.cancelled().await;
        Ok(())
    }

    async fn execute(&self, shard: &Shard, living: LiveCommands) -> anyhow::Result<CommandOutcome> {
        let grant = self.checkpoints.as_ref().map(|checkpoints| checkpoints.grant(shard));
        let url = grant.as_ref().map(|grant| ("ELECTION_CHECKPOINT_URL", grant.url()));
        let command = self.command.for_shard().named(format!("shard {}", shard.name())).tracked_in(living);
        let count = shard.count().map(|count| ("ELECTION_SHARD_COUNT", count.to_string()));
        let command =
            command.with_variables([("ELECTION_SHARD", shard.name())]).with_variables(count).with_variables(url);
        let check = self.check.hook(&command)?;
        tracing::info!(shard = shard.name(), fencing_token = shard.fencing_token(), "starting the command");
        let outcome = self.trial.watch(&command, self.check.run(check.as_ref(), &command, shard)).await;
        if let Some(reason) = shard.end_reason() {
            tracing::info!(shard = shard.name(), %reason, "the command has stopped");
        }
        command.settle(shard).await;
        outcome
    }
}
