//! Which results of work are reported as failures. The rules are the same for elections, scheduled jobs and shards.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::schedule::{Job, Run};
use dynamo_elector::shards::Shard;
use dynamo_elector::testing::{Fault, Faults, ScriptedGroup};
use dynamo_elector::{BoxError, Elector, Error, Leadership, ReleaseOutcome, WorkResult};

use crate::checks::{assert_contains, case, wait_at_most};
use crate::fixture::{candidate, scheduler};
use crate::schedule::run_job;
use crate::support::{cut, millis, seconds, sleep};
use crate::telemetry::documented::traced::Traced;

/// The feature that runs the work.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Runner {
    Election,
    Job,
    Shard,
}

const RUNNERS: [Runner; 3] = [Runner::Election, Runner::Job, Runner::Shard];

/// Why the work gets a `NotHeld` error.
#[derive(Clone, Copy)]
enum Cause {
    /// The shutdown ends the work's `guard`.
    Shutdown,
    /// The work asks `ensure` for more time than any lease has.
    EnsureBeyondLease,
    /// The work asks `ensure` for 3 s during an outage, which ends `remaining` milliseconds after that call has failed.
    Outage { remaining: u64 },
}

/// How the work turns the `NotHeld` error into the error that it returns.
type Wrap = fn(Error) -> BoxError;

#[derive(Debug, thiserror::Error)]
enum OwnError {
    #[error("the index was not rebuilt")]
    Source(#[source] BoxError),
    #[error(transparent)]
    Transparent(Error),
}

/// The usual ways in which programs propagate an error, each with a label for the test's output.
const WRAPS: [(&str, Wrap); 10] = [
    ("as it is", Into::into),
    ("anyhow", |error| anyhow::Error::from(error).into()),
    ("anyhow with context", |error| anyhow::Error::from(error).context("indexing").context("orders").into()),
    ("anyhow around a box", |error| anyhow::Error::from_boxed(error.into()).into()),
    ("boxed", |error| Box::new(error).into()),
    ("source", |error| OwnError::Source(error.into()).into()),
    ("anyhow as a source", |error| OwnError::Source(anyhow::Error::from(error).into()).into()),
    ("transparent", |error| OwnError::Transparent(error).into()),
    ("io", |error| std::io::Error::other(error).into()),
    ("text", |error| format!("indexing: {error}").into()),
];

/// Work that provokes a `NotHeld` error and returns it. Clones share their state.
#[derive(Clone)]
struct Work {
    cause: Cause,
    wrap: Wrap,
    /// The network of the work's client. The first outage takes it, so that there is only one outage.
    network: Arc<Mutex<Option<Faults>>>,
    has_returned: Arc<AtomicBool>,
}

/// The future of a [`Work`] under `$lease`. It is a macro because leaderships, views and shards have the methods
/// `guard` and `ensure`, but no common trait.
macro_rules! run_work {
    ($work:expr, $lease:expr) => {{
        let work: Work = $work.clone();
        let lease = $lease;
        async move {
            let result = match work.cause {
                Cause::Shutdown => lease.guard(pending()).await,
                Cause::EnsureBeyondLease => lease.ensure(seconds(3_600)),
                Cause::Outage { remaining } => work.fail_in_outage(remaining, || lease.ensure(seconds(3))).await,
            };
            work.finish(result)
        }
    }};
}

impl Work {
    fn set_network(&self, network: &Faults) {
        *self.network.lock().unwrap() = Some(network.clone());
    }

    /// Starts an outage, and returns the error of `ensure` once it fails. In later terms this never returns.
    async fn fail_in_outage(&self, remaining: u64, ensure: impl Fn() -> Result<(), Error>) -> Result<(), Error> {
        sleep(1_000).await;
        let Some(network) = self.network.lock().unwrap().take() else { return pending().await };

        cut(&network);
        while ensure().is_ok() {
            sleep(100).await;
        }

        tokio::spawn(async move {
            sleep(remaining).await;
            network.set(|_| Fault::Deliver);
        });
        ensure()
    }

    fn finish(&self, result: Result<(), Error>) -> WorkResult {
        self.has_returned.store(true, Ordering::SeqCst);
        Err((self.wrap)(result.expect_err("the work must get a `NotHeld` error")))
    }
}

/// Runs work that returns an error, and then shuts its runner down. Returns the reason of each failure that was logged.
async fn logged_failures(runner: Runner, cause: Cause, wrap: Wrap) -> Vec<String> {
    let _case = case!(runner);
    let (traced, _recording) = Traced::record();
    let work = Work { cause, wrap, network: Arc::default(), has_returned: Arc::default() };
    let template = work.clone();
    let runs_for = if matches!(cause, Cause::Outage { .. }) { 60_000 } else { 15_000 };

    match runner {
        Runner::Election => {
            let locks = candidate().await;
            let elector = Elector::builder(&locks, "e").build().unwrap();
            let service = elector.run_in_background(move |leadership| run_work!(template, leadership)).unwrap();
            work.set_network(&locks.faults);
            sleep(runs_for).await;
            wait_at_most(20_000, "the elector's shutdown", service.shutdown()).await.unwrap();
        }
        Runner::Job => {
            let locks = scheduler().await;
            let job = Job::every("tick", seconds(10)).at_most_once();
            let (_, service) = run_job(&locks, job, move |run: Run| run_work!(template, run.leadership().clone()));
            work.set_network(&locks.faults);
            sleep(runs_for).await;
            wait_at_most(20_000, "the schedule's shutdown", service.shutdown()).await.unwrap();
        }
        Runner::Shard => {
            let group = ScriptedGroup::new("g", move |shard: Shard| run_work!(template, shard)).await.unwrap();
            let member = group.join(|member| member.count(1)).await.unwrap();
            work.set_network(member.faults());
            sleep(runs_for).await;
            wait_at_most(20_000, "the member to leave", member.leave()).await.unwrap();
        }
    }
    assert!(work.has_returned.load(Ordering::SeqCst), "{runner:?}: the work never returned its error");

    let reasons = traced.values("why");
    let mut reasons: Vec<_> = reasons.iter().map(|why| why.trim_start_matches("shard 0: ").to_owned()).collect();
    if runner == Runner::Job {
        // A schedule logs the same reason for the failed attempt and for the end of the run.
        reasons.dedup();
        // A schedule logs this reason for an interrupted run, which is not a failure.
        reasons.retain(|why| why != "its leader has not finished it");
    }
    reasons
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn clean_shutdown_reports_no_failure() {
    let mut wrongly_reported = Vec::new();

    for runner in RUNNERS {
        for (label, wrap) in WRAPS {
            let failures = logged_failures(runner, Cause::Shutdown, wrap).await;
            if !failures.is_empty() {
                wrongly_reported.push((runner, label, failures));
            }
        }
    }

    assert!(wrongly_reported.is_empty(), "a clean shutdown was logged as a failure: {wrongly_reported:?}");
}

/// A wrapper can hide the error's type, and not every `NotHeld` error has a message that the crate looks for. The crate
/// then recognises the error by the kind at the start of its `Debug` text.
#[tokio::test(start_paused = true)]
async fn wrapped_not_held_of_any_wording_is_no_failure_in_a_shutdown() {
    let (traced, _recording) = Traced::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let work = async |leadership: Leadership| -> WorkResult {
        let error = leadership.ensure(seconds(3_600)).unwrap_err();
        leadership.cancelled().await;
        Err(anyhow::Error::from(error).into())
    };
    let service = elector.run_in_background(work).unwrap();
    elector.wait_for_leadership().await.unwrap();
    sleep(1_000).await;

    wait_at_most(20_000, "the elector's shutdown", service.shutdown()).await.unwrap();

    let reasons = traced.values("why");
    assert!(reasons.is_empty(), "{reasons:?}");
}

#[tokio::test(start_paused = true)]
async fn not_held_is_a_failure_while_the_lease_is_held() {
    for runner in RUNNERS {
        let wrap: Wrap = |error| anyhow::Error::from(error).into();

        let failures = logged_failures(runner, Cause::EnsureBeyondLease, wrap).await;

        // The error of `ensure` says for how long the lease is certain.
        assert_contains(failures.first().expect("the error of `ensure` was not logged as a failure"), "certain");
    }
}

#[tokio::test(start_paused = true)]
async fn ensure_that_fails_in_an_outage_is_no_failure() {
    for runner in RUNNERS {
        let wrap: Wrap = |error| anyhow::Error::from(error).context("indexing").into();

        let mut failures = logged_failures(runner, Cause::Outage { remaining: 10_000 }, wrap).await;

        // The outage also causes failed requests, but only the error of the work has this context.
        failures.retain(|why| why.contains("indexing"));
        assert!(failures.is_empty(), "work that stopped for an outage was logged as failed: {failures:?}");
    }
}

/// A job stops because of an outage, but the leader recovers and keeps its term. No later leader will take over the
/// unfinished run, so the schedule must report it as failed.
#[tokio::test(start_paused = true)]
async fn run_that_has_stopped_for_an_outage_fails_if_the_term_goes_on() {
    let failures = logged_failures(Runner::Job, Cause::Outage { remaining: 0 }, Into::into).await;

    assert_contains(failures.join("\n"), "heartbeats were missing");
}

#[tokio::test(start_paused = true)]
async fn failure_during_drain_is_reported_with_its_cause() {
    for runner in RUNNERS {
        let unrelated_error: Wrap = |_| anyhow::anyhow!("no disk").context("flushing").into();

        let failures = logged_failures(runner, Cause::Shutdown, unrelated_error).await;

        assert_eq!(failures, ["flushing: no disk"], "the logged failures of {runner:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn panic_during_drain_is_reported_with_its_message() {
    for runner in RUNNERS {
        let panic: Wrap = |_| std::panic::resume_unwind(Box::new("injected"));

        let failures = logged_failures(runner, Cause::Shutdown, panic).await;

        assert_eq!(failures, ["it panicked: injected"], "the logged failures of {runner:?}");
    }
}

/// Work that is always ready yields only when it has used up its task's cooperative budget. Without budget, tokio's
/// timers in the same task return `Pending` even when they are due. The drain timeout must still take effect.
#[tokio::test(start_paused = true)]
async fn work_that_is_always_ready_is_dropped_at_the_drain_timeout() {
    let locks = candidate().await;
    let builder = Elector::builder(&locks, "e").drain_timeout(seconds(1)).handoff_notice(Duration::ZERO);
    let elector = builder.build().unwrap();
    let marker = Arc::new(());
    let weak_marker = Arc::downgrade(&marker);
    let running = elector.run_in_background(move |leadership| {
        let marker = weak_marker.upgrade();
        async move {
            let _marker = marker;
            leadership.cancelled().await;
            loop {
                tokio::task::consume_budget().await;
            }
        }
    });
    elector.wait_for_leadership().await.unwrap();
    sleep(100).await;
    assert_eq!(Arc::strong_count(&marker), 2, "the running work must own the marker");

    tokio::spawn(running.unwrap().shutdown());
    // Simulated time does not advance by itself while a task is ready.
    for _ in 0..150 {
        tokio::time::advance(millis(10)).await;
    }

    assert_eq!(Arc::strong_count(&marker), 1, "the work still runs 1.5 s into a drain with a timeout of 1 s");
    wait_at_most(5_000, "the elector to stop", elector.stopped()).await;
    assert_eq!(elector.status().latest().last_release, Some(ReleaseOutcome::Released));
}
