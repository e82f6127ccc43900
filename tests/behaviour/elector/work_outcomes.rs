//! What counts as a failure of work, and how it is reported: the same in elections, scheduled jobs and shards.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::schedule::{Job, Run};
use dynamo_elector::shards::Shard;
use dynamo_elector::testing::{Fault, Faults, ScriptedGroup};
use dynamo_elector::{BoxError, Elector, Error, ReleaseOutcome, WorkResult};

use crate::fixture::{candidate, scheduler};
use crate::schedule::run_job;
use crate::support::{cut, millis, sleep, within};
use crate::telemetry::documented::traced::Traced;

#[derive(Debug, Clone, Copy)]
enum Host {
    Election,
    Job,
    Shard,
}

const HOSTS: [Host; 3] = [Host::Election, Host::Job, Host::Shard];

/// Where work gets a `NotHeld` from.
#[derive(Clone, Copy)]
enum Cause {
    /// Its guard, when the shutdown tells it to stop.
    Shutdown,
    /// A check for more time than any lease has, while the lease is held.
    LongCheck,
    /// A check for a short step, during an outage that lasts for this many milliseconds after the check has failed.
    Outage(u64),
}

/// What work makes of that error.
type Wrap = fn(Error) -> BoxError;

#[derive(Debug, thiserror::Error)]
enum OwnError {
    #[error("the index was not rebuilt")]
    Source(#[source] BoxError),
    #[error(transparent)]
    Transparent(Error),
}

/// The ways to pass an error up.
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

/// Runs work that returns an error, and shuts its host down. Returns the reasons of all failures that were traced.
async fn failures(host: Host, cause: Cause, wrap: Wrap) -> Vec<String> {
    const HOUR: Duration = Duration::from_secs(3_600);
    let (traced, _tracing) = Traced::record();
    let (returned, has_returned) = std::sync::mpsc::channel();
    let finish = move |result: Result<(), Error>| -> WorkResult {
        returned.send(()).unwrap();
        Err(wrap(result.unwrap_err()))
    };
    let shared = Arc::new(Mutex::new(None::<Faults>));
    let network = Arc::clone(&shared);
    let connect = |faults: &Faults| *shared.lock().unwrap() = Some(faults.clone());
    let runs_for = if matches!(cause, Cause::Outage(_)) { 60_000 } else { 15_000 };
    // Leaderships, their views and shards have the same methods.
    macro_rules! work {
        ($right:expr) => {{
            let (right, finish, network) = ($right, finish.clone(), Arc::clone(&network));
            async move {
                finish(match cause {
                    Cause::Shutdown => right.guard(pending()).await,
                    Cause::LongCheck => right.ensure(HOUR),
                    Cause::Outage(length) => {
                        sleep(1_000).await;
                        let Some(faults) = network.lock().unwrap().take() else { return pending().await };
                        cut(&faults);
                        while right.ensure(millis(3_000)).is_ok() {
                            sleep(100).await;
                        }
                        tokio::spawn(async move {
                            sleep(length).await;
                            faults.set(|_| Fault::Deliver);
                        });
                        right.ensure(millis(3_000))
                    }
                })
            }
        }};
    }
    match host {
        Host::Election => {
            let locks = candidate().await;
            let elector = Elector::builder(&locks, "e").build().unwrap();
            let service = elector.run_in_background(move |leadership| work!(leadership)).unwrap();
            connect(&locks.faults);
            sleep(runs_for).await;
            within(20_000, service.shutdown()).await.unwrap();
        }
        Host::Job => {
            let locks = scheduler().await;
            let job = Job::every("tick", millis(10_000)).at_most_once();
            let (_, service) = run_job(&locks, job, move |run: Run| work!(run.leadership().clone()));
            connect(&locks.faults);
            sleep(runs_for).await;
            within(20_000, service.shutdown()).await.unwrap();
        }
        Host::Shard => {
            let group = ScriptedGroup::new("g", move |shard: Shard| work!(shard)).await.unwrap();
            let member = group.join(|member| member.count(1)).await.unwrap();
            connect(member.faults());
            sleep(runs_for).await;
            within(20_000, member.leave()).await.unwrap();
        }
    }
    assert!(has_returned.try_recv().is_ok(), "{host:?}: the work has not returned");
    let mut whys: Vec<_> =
        traced.values("why").iter().map(|why| why.trim_start_matches("shard 0: ").to_owned()).collect();
    if matches!(host, Host::Job) {
        // The end of a run repeats the reason of its last attempt. A run that only had to stop is interrupted.
        whys.dedup();
        whys.retain(|why| why != "its leader has not finished it");
    }
    whys
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn clean_shutdown_reports_no_failure() {
    let mut reported = Vec::new();
    for host in HOSTS {
        for (name, wrap) in WRAPS {
            if !failures(host, Cause::Shutdown, wrap).await.is_empty() {
                reported.push((host, name));
            }
        }
    }
    assert!(reported.is_empty(), "{reported:?}");
}

#[tokio::test(start_paused = true)]
async fn not_held_is_a_failure_while_the_lease_is_held() {
    for host in HOSTS {
        let reported = failures(host, Cause::LongCheck, |error| anyhow::Error::from(error).into()).await;
        assert!(reported.first().is_some_and(|why| why.contains("certain")), "{host:?}: {reported:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn check_that_fails_in_an_outage_is_no_failure() {
    let mut reported = Vec::new();
    for host in HOSTS {
        let whys =
            failures(host, Cause::Outage(10_000), |error| anyhow::Error::from(error).context("indexing").into()).await;
        reported.extend(whys.into_iter().filter(|why| why.contains("indexing")).map(|why| (host, why)));
    }
    assert!(reported.is_empty(), "{reported:?}");
}

/// No later leader will finish that run.
#[tokio::test(start_paused = true)]
async fn run_that_has_stopped_for_an_outage_fails_if_the_term_goes_on() {
    let whys = failures(Host::Job, Cause::Outage(0), Into::into).await;
    assert!(whys.iter().any(|why| why.contains("heartbeats were missing")), "{whys:?}");
}

#[tokio::test(start_paused = true)]
async fn failure_during_drain_is_reported_with_its_cause() {
    for host in HOSTS {
        let reported = failures(host, Cause::Shutdown, |_| anyhow::anyhow!("no disk").context("flushing").into()).await;
        assert_eq!(reported, ["flushing: no disk"], "{host:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn panic_during_drain_is_reported_with_its_message() {
    for host in HOSTS {
        let reported = failures(host, Cause::Shutdown, |_| std::panic::resume_unwind(Box::new("poison"))).await;
        assert_eq!(reported, ["it panicked: poison"], "{host:?}");
    }
}

/// Such work yields only when it has used up tokio's budget for its task. Timers in that task then look as if not due.
#[tokio::test(start_paused = true)]
async fn work_that_is_always_ready_is_dropped_at_the_drain_timeout() {
    let locks = candidate().await;
    let builder = Elector::builder(&locks, "e").drain_timeout(millis(1_000)).handoff_notice(Duration::ZERO);
    let elector = builder.build().unwrap();
    let alive = Arc::new(());
    let weak = Arc::downgrade(&alive);
    let service = elector.run_in_background(move |leadership| {
        let alive = weak.upgrade();
        async move {
            let _alive = alive;
            leadership.cancelled().await;
            loop {
                tokio::task::consume_budget().await;
            }
        }
    });
    elector.wait_for_leadership().await.unwrap();
    sleep(100).await;
    assert_eq!(Arc::strong_count(&alive), 2);
    tokio::spawn(service.unwrap().shutdown());
    // Simulated time does not move by itself while a task is ready.
    for _ in 0..150 {
        tokio::time::advance(millis(10)).await;
    }
    assert_eq!(Arc::strong_count(&alive), 1, "the work still runs");
    within(5_000, elector.stopped()).await;
    assert_eq!(elector.status().latest().last_release, Some(ReleaseOutcome::Released));
}
