//! `run --shards`: joins a group of shards, and runs one command for each shard that this process owns.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::{ArgGroup, Args};
use dynamo_elector::LockClient;
use dynamo_elector::shards::{Shard, Shards};
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

use super::candidate::{CandidateOptions, CandidateResources};
use crate::http::CheckpointApi;
use crate::input;
use crate::supervisor::{
    CheckOptions, CommandOutcome, LiveCommands, ReadinessGate, StopSignals, Supervisor, raise_file_limit,
};

/// The options of `run` that apply only to an election, and so conflict with `--shards`.
const ELECTION_ONLY_OPTIONS: [&str; 10] = [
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
/// How many files this program opens for one shard's command and health check.
const FILES_PER_SHARD: u64 = 6;
/// How many open files this program reserves for itself, whatever the number of shards.
const RESERVED_FILES: u64 = 100;

#[derive(Debug, Args)]
#[command(next_help_heading = "Shards", group = ArgGroup::new("sharded"))]
pub(crate) struct ShardMemberOptions {
    /// Spreads this many shards over all replicas, and runs one command per shard. The command gets `ELECTION_SHARD`
    /// and `ELECTION_SHARD_COUNT`. All replicas need the same count.
    #[arg(long, value_name = "NUMBER", group = "sharded", conflicts_with_all = ELECTION_ONLY_OPTIONS)]
    shards: Option<u32>,
    /// Like `--shards`, with named shards. The names create the group; to change them later, use `shards NAME add` and
    /// `remove`. A name that was never added to an existing group is an error.
    #[arg(long, value_name = "NAME,…", group = "sharded", conflicts_with_all = ELECTION_ONLY_OPTIONS)]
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
    /// Reports a shard as failing if one run of its command saves no checkpoint for this long.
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
        // There is no drain timeout, because the supervisor kills the command in time. If a process survives SIGKILL,
        // this member must keep the shard.
        let builder = Shards::builder(locks, name).drain_timeout(Duration::MAX);
        let mut builder = match self.shards {
            Some(count) => builder.count(count),
            None => builder.initial_names(self.names()).refuse_unknown_names(true),
        };

        if let Some(max_shards) = self.max_shards {
            builder = builder.max_shards(max_shards);
        }
        if let Some(timeout) = self.stall_timeout {
            builder = builder.stall_timeout(timeout);
        }
        if let Some(value) = &candidate.advertise {
            builder = builder.advertise(value.as_str());
        }
        if let Some(file) = candidate.crash_file.open()? {
            builder = builder.crash_file(file, candidate.stop.settle);
        }
        if let Some(id) = &candidate.id {
            builder = builder.member_name(id.as_str());
        }
        Ok(builder.weight(self.weight).rebalance_delay(self.rebalance_delay).build()?)
    }

    /// Checks at startup that the limit on open files allows the most shards that this member can get. Otherwise the
    /// member would fail just when it takes over the shards of crashed members.
    fn check_file_limit(&self) -> anyhow::Result<()> {
        raise_file_limit();
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let supported = limit.saturating_sub(RESERVED_FILES) / FILES_PER_SHARD;

        let total = self.shards.map_or(self.names().count() as u64, u64::from);
        let needed = self.max_shards.map_or(total, |max_shards| total.min(max_shards.into()));
        ensure!(
            needed <= supported,
            "this process may get {needed} shards, and {limit} open files are enough for {supported}: \
             raise `ulimit -Hn`, or set --max-shards"
        );
        Ok(())
    }
}

/// A process that runs as a member of a group of shards, configured by the options of `run`.
pub(super) struct ShardGroupMember {
    pub(super) name: String,
    pub(super) command: Vec<OsString>,
    pub(super) member: ShardMemberOptions,
    pub(super) candidate: CandidateOptions,
    pub(super) check: CheckOptions,
    pub(super) trial: ReadinessGate,
}

impl ShardGroupMember {
    pub(super) async fn run(self, resources: CandidateResources, stop: StopSignals) -> anyhow::Result<u8> {
        let CandidateResources { sidecar, metrics, locks, .. } = resources;
        let shards = self.member.build(&locks, &self.name, &self.candidate)?;

        // Unlike in an election, the guard processes can't release the lease. If this program is killed, the lease of
        // its slot expires.
        let command = Supervisor::new(self.command, &self.candidate.stop, &self.name, locks.owner(), &stop);
        command.check()?;
        self.check.hook(&command)?;
        self.member.check_file_limit()?;

        let served = sidecar.map(|sidecar| sidecar.serve_shards(&locks, &self.name, &shards, Arc::clone(&metrics)));
        let (server, checkpoints) = served.transpose()?.unzip();

        let Self { check, trial, .. } = self;
        let runner = Arc::new(ShardCommandRunner {
            command,
            check,
            trial,
            checkpoints,
            stop: stop.clone(),
            live_commands: Mutex::default(),
        });
        let mut running = std::pin::pin!(shards.run(move |shard| {
            let runner = Arc::clone(&runner);
            async move { Ok(runner.run(&shard).await?) }
        }));
        let result = tokio::select! { biased;
            result = &mut running => result,
            _ = stop.received() => {
                let (result, _) = tokio::join!(running, shards.shutdown());
                result
            }
        };

        if let Some(server) = server {
            server.close().await;
        }
        result?;
        Ok(0)
    }
}

/// Runs the command for a shard. All shards of this member share one runner.
struct ShardCommandRunner {
    command: Supervisor,
    check: CheckOptions,
    trial: ReadinessGate,
    checkpoints: Option<CheckpointApi>,
    stop: StopSignals,
    /// The commands that may still have a process, by shard name. If a shard's work is dropped because the lease is
    /// lost, its entry stays, so that the next start of that shard waits for the old processes.
    live_commands: Mutex<BTreeMap<String, LiveCommands>>,
}

impl ShardCommandRunner {
    /// Runs the shard's command once, and returns when all its processes have ended.
    async fn run(&self, shard: &Shard) -> anyhow::Result<()> {
        let must_stop = || self.stop.signal().is_some() || shard.end_reason().is_some() || !shard.is_valid();

        let live_commands = self.live_commands.lock().entry(shard.name().to_owned()).or_default().clone();
        live_commands.wait_for_survivors().await;
        let outcome = if must_stop() { None } else { Some(self.execute(shard, live_commands).await) };
        self.live_commands.lock().remove(shard.name());

        if let Some(outcome) = outcome
            && !must_stop()
        {
            match outcome {
                Ok(CommandOutcome::Exited(0)) => return Ok(()),
                Ok(CommandOutcome::Stopped(_)) => bail!("the command was stopped, because --check has failed"),
                Ok(outcome) => bail!("the command has ended with {}", outcome.describe()),
                Err(error) => bail!("{error:#}"),
            }
        }

        // A service manager may signal the command directly, so the command can exit before the shard is cancelled.
        // Wait for the cancellation, because an earlier return would restart the command.
        shard.cancelled().await;
        Ok(())
    }

    async fn execute(&self, shard: &Shard, live_commands: LiveCommands) -> anyhow::Result<CommandOutcome> {
        let grant = self.checkpoints.as_ref().map(|checkpoints| checkpoints.grant(shard));
        let checkpoint_url = grant.as_ref().map(|grant| ("ELECTION_CHECKPOINT_URL", grant.url()));
        let shard_count = shard.count().map(|count| ("ELECTION_SHARD_COUNT", count.to_string()));
        let command = self
            .command
            .for_shard()
            .named(format!("shard {}", shard.name()))
            .tracked_in(live_commands)
            .with_variables([("ELECTION_SHARD", shard.name())])
            .with_variables(shard_count)
            .with_variables(checkpoint_url);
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
