//! `run`: a command that runs whenever this process leads.
//!
//! If this program is killed, the guard process releases the lease. It does not if a hook or check was just starting,
//! because it then can't be sure that all processes are dead.
//!
//! The stop signal also stops the other commands of a pipeline, such as `tee`. If this program was started with `&`,
//! its command can't read from the terminal, not even after `fg`.

use std::ffi::OsString;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use clap::Args;
use dynamo_elector::{Elector, Leadership, LockClient};
use futures::FutureExt;
use tokio_util::sync::CancellationToken;

use super::candidate::{CandidateOptions, CandidateResources};
use super::member::{ShardGroupMember, ShardMemberOptions};
use crate::connect::StoreOptions;
use crate::exit;
use crate::http::ServedElection;
use crate::supervisor::{
    AfterTerm, CheckOptions, CommandOutcome, InterruptibleLease, OnSuccess, ReadinessGate, ReleaseOnCrash, Restart,
    RestartLimit, RestartPolicy, StopSignals, Supervisor, TermRunner, log_waiting,
};
use crate::view::failed_terms;

const NAME_HELP: &str = "The name of the election, or of the group of shards. All replicas need the same name";

#[derive(Debug, Args)]
// `mut_arg` would move the name behind the command.
#[command(mut_args(|option| if option.get_id() == "name" { option.help(NAME_HELP) } else { option }))]
pub(crate) struct RunOptions {
    #[command(flatten)]
    name: crate::input::Name,
    /// The command and its arguments, which are run without a shell.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// What to do after the command has failed.
    #[arg(long, value_enum, default_value_t)]
    restart: Restart,
    /// Exits with status 122 after this many failures within this time.
    #[arg(long, value_name = "NUMBER/DURATION", default_value = "5/60s")]
    restart_limit: RestartLimit,
    /// What to do after the command has succeeded.
    #[arg(long, value_enum, default_value_t)]
    on_success: OnSuccess,
    /// Stops the rollout of a bad release. This process asks the leader for a handoff, and is not ready until its command
    /// has run for this long and has passed `--check`. If the command ends before that, this process exits with status 122.
    /// So every new process interrupts the work once, also outside a rollout.
    #[arg(long, value_name = "DURATION", value_parser = crate::input::duration)]
    trial: Option<Duration>,
    #[command(flatten)]
    candidate: CandidateOptions,
    #[command(flatten)]
    check: CheckOptions,
    #[command(flatten)]
    member: ShardMemberOptions,
}

impl RunOptions {
    fn check(&self) -> anyhow::Result<()> {
        let has_trial = self.trial.is_some();
        ensure!(!has_trial || self.on_success != OnSuccess::Exit, "--trial is for services: remove --on-success exit");
        ensure!(
            !has_trial || self.restart != Restart::InPlace,
            "after a failed --trial, another process must lead: remove --restart in-place"
        );
        Ok(())
    }

    /// The exit code after a signal, if no command was running. A platform shows any other code than 0 as a failure, and
    /// a process with a trial is a replica on one.
    fn code_of_standby(&self, signal: i32) -> u8 {
        if self.trial.is_some() { 0 } else { exit::of_signal(signal) }
    }
}

fn elector(locks: &LockClient, options: &RunOptions, lease: Option<&ReleaseOnCrash>) -> anyhow::Result<Elector> {
    let builder = options
        .candidate
        .elector(locks, options.name.as_str(), lease)?
        // The campaign ends in these cases. Without them, a claim could overtake the shutdown.
        .stop_after_success(options.on_success == OnSuccess::Exit)
        .stop_after_failure(options.restart == Restart::Never)
        .restart_in_place(options.restart == Restart::InPlace);
    Ok(builder.build()?)
}

pub(crate) async fn run(store: &StoreOptions, options: RunOptions) -> anyhow::Result<u8> {
    options.candidate.stop.guard.choose();
    options.check()?;
    let stop = StopSignals::listen(options.candidate.stop.stop_signal)?;
    let mut started = match stop.unless_received(options.candidate.start(store)).await {
        Ok(started) => started?,
        Err(signal) => return Ok(options.code_of_standby(signal)),
    };
    let trial = ReadinessGate::new(options.trial, &options.check);
    started.sidecar = started.sidecar.map(|sidecar| sidecar.with_startup_gate(trial.not_ready_reason()));
    if options.member.is_sharded() {
        let RunOptions { name, command, member, candidate, check, .. } = options;
        let member = ShardGroupMember { name: name.as_str().to_owned(), command, member, candidate, check, trial };
        return member.run(started, stop).await;
    }
    campaign(store, &options, started, &trial, stop).await
}

async fn campaign(
    store: &StoreOptions,
    options: &RunOptions,
    started: CandidateResources,
    trial: &ReadinessGate,
    stop: StopSignals,
) -> anyhow::Result<u8> {
    let CandidateResources { sidecar, metrics, files, locks } = started;
    let lease = ReleaseOnCrash::new(store, options.candidate.stop.settle);
    let elector = elector(&locks, options, lease.as_ref())?;
    let (name, command) = (options.name.as_str(), options.command.clone());
    let supervisor = Supervisor::new(command, &options.candidate.stop, name, locks.owner(), &stop);
    let supervisor = supervisor.with_files(&options.candidate.hooks.files).with_lease(lease);
    options.candidate.hooks.check_command(&supervisor)?;
    let terms = TermRunner::new(files, &options.candidate.hooks, &supervisor)?;
    let check = options.check.hook(&supervisor)?;
    let election = ServedElection::for_command(&elector, &locks, supervisor.running.subscribe());
    let server = sidecar.map(|sidecar| sidecar.serve(&locks, vec![election], Arc::clone(&metrics)));
    log_waiting(&elector, locks.owner());

    let mut campaign = RestartPolicy::new(options.restart, options.on_success, options.restart_limit);
    let (epoch, over) = (Instant::now(), CancellationToken::new());
    let (failures, recorder) = failed_terms::recorder(store, name);
    let lead = async {
        let (_over, failures) = (over.drop_guard_ref(), failures);
        let work = async |leadership: Leadership| {
            // A claim may have been in flight.
            if over.is_cancelled() {
                return Ok(());
            }
            let view = leadership.view();
            let mut report = TermEndReporter(Some(|outcome| {
                let end = supervisor.term_end(&view, outcome);
                let failed_trial = trial.term_ended(&end);
                let result = campaign.handle(end, epoch.elapsed());
                if let Some(why) = failed_trial {
                    campaign.give_up(why);
                }
                if *campaign.next() != AfterTerm::Campaign {
                    over.cancel();
                }
                result
            }));
            let lease = InterruptibleLease::new(&view, stopped_at_once(stop.clone(), options.on_success));
            let run = trial.watch(&supervisor, options.check.run(check.as_ref(), &supervisor, &lease));
            let done = terms.run(&view, run).await;
            // After the deadline only the guard knows when the command has stopped.
            if matches!(done, Ok(CommandOutcome::Stopped(_))) && !view.is_valid() && !view.hard_limit_in().is_zero() {
                tracing::info!(%name, "the command has stopped");
            }
            let failure = done.as_ref().ok().map(|outcome| (view.fencing_token(), outcome.code()));
            let result = report.send(done.map_err(|error| format!("{error:#}")));
            Ok(result.inspect_err(|_| _ = failure.map(|failure| failures.send(failure)))?)
        };
        elector.run(work).await
    };
    let shut_down = async {
        let request_handoffs = trial.request_handoffs(&elector, &locks);
        _ = stop.unless_received(over.run_until_cancelled(request_handoffs.then(|()| over.cancelled()))).await;
        elector.shutdown().await;
    };
    let (result, (), ()) = tokio::join!(biased; lead, shut_down, recorder);
    terms.close(stop.second_signal()).await;
    if let Some(server) = server {
        server.close().await;
    }
    exit_code(campaign.next(), stop.signal().map(|signal| options.code_of_standby(signal)), result)
}

/// `stopped` is the code after a signal. `result` is that of the election.
fn exit_code(next: &AfterTerm, stopped: Option<u8>, result: Result<(), dynamo_elector::Error>) -> anyhow::Result<u8> {
    match (next, stopped) {
        (AfterTerm::Exit(exit), _) => {
            exit.why.iter().for_each(|why| tracing::error!("{why}"));
            Ok(exit.code)
        }
        // It was waiting for its turn.
        (AfterTerm::Campaign, Some(code)) => Ok(code),
        (AfterTerm::Campaign | AfterTerm::Fail, _) => {
            Err(result.map_or_else(Into::into, |()| anyhow!("the election has stopped")))
        }
    }
}

/// A service works on while its handoff is announced. A job stops at the signal, so that its exit code is true.
async fn stopped_at_once(stop: StopSignals, on_success: OnSuccess) {
    match on_success {
        OnSuccess::Exit => _ = stop.received().await,
        OnSuccess::Campaign => std::future::pending().await,
    }
}

/// Reports the end of a term once, also if the elector drops the work of a lost lease.
struct TermEndReporter<F: FnOnce(Result<CommandOutcome, String>) -> Result<(), String>>(Option<F>);

impl<F: FnOnce(Result<CommandOutcome, String>) -> Result<(), String>> TermEndReporter<F> {
    fn send(&mut self, outcome: Result<CommandOutcome, String>) -> Result<(), String> {
        self.0.take().map_or(Ok(()), |report| report(outcome))
    }
}

impl<F: FnOnce(Result<CommandOutcome, String>) -> Result<(), String>> Drop for TermEndReporter<F> {
    fn drop(&mut self) {
        _ = self.send(Err("the command was killed".to_owned()));
    }
}
