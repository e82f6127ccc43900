//! Work that keeps only a part of its handle, such as the cancellation token, runs like work that keeps all of it.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::testing::{ScriptedElection, ScriptedGroup};
use dynamo_elector::{Elector, EndReason, Leadership, WorkResult};
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::fixture::{candidate, lock_user, scheduler};
use crate::support::{drop_after, seconds, sleep, within};

/// Longer than two leases, in milliseconds.
const WATCHED_FOR: u64 = 25_000;

/// Counts how often its work has started and stopped.
#[derive(Clone, Default)]
struct Worker {
    starts: Arc<AtomicU32>,
    stops: Arc<AtomicU32>,
}

impl Worker {
    fn work_until(&self, stop: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, WorkResult> {
        let worker = self.clone();
        Box::pin(async move {
            worker.starts.fetch_add(1, Relaxed);
            stop.await;
            worker.stops.fetch_add(1, Relaxed);
            Ok(())
        })
    }

    fn starts_and_stops(&self) -> (u32, u32) {
        (self.starts.load(Relaxed), self.stops.load(Relaxed))
    }
}

#[derive(Debug, Clone, Copy)]
enum Part {
    Token,
    Cancelled,
    View,
}

impl Part {
    /// Waits for the end of the term with only this part of the leadership.
    fn end_of(self, leadership: &Leadership) -> BoxFuture<'static, ()> {
        match self {
            Self::Token => leadership.token().cancelled_owned().boxed(),
            Self::Cancelled => leadership.cancelled().boxed(),
            Self::View => {
                let view = leadership.view();
                async move { _ = view.guard(pending::<()>()).await }.boxed()
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Way {
    Run,
    RunWithAsyncClosure,
    RunUntil,
    RunInBackground,
    OnElected,
}

/// `run_until_signal` is `run_until` with signal handlers, which would disable Ctrl-C for the whole test suite.
async fn lead(election: &ScriptedElection, way: Way, part: Part, worker: Worker) {
    let borrowing = move |leadership: &Leadership| worker.work_until(part.end_of(leadership));
    let cloned = borrowing.clone();
    let work = move |leadership: Leadership| cloned(&leadership);
    let elector = || election.elector().build().unwrap();

    let result = match way {
        Way::Run => elector().run(work).await,
        Way::RunWithAsyncClosure => elector().run(async |leadership| borrowing(&leadership).await).await,
        Way::RunUntil => elector().run_until(pending::<()>(), work).await.map(drop),
        Way::RunInBackground => elector().run_in_background(work).unwrap().join().await,
        Way::OnElected => election.elector().on_elected(work).start().unwrap().join().await,
    };
    result.unwrap();
}

#[tokio::test(start_paused = true)]
async fn leader_works_in_one_term_and_stops_when_deposed() {
    for way in [Way::Run, Way::RunWithAsyncClosure, Way::RunUntil, Way::RunInBackground, Way::OnElected] {
        for part in [Part::Token, Part::Cancelled, Part::View] {
            let election = ScriptedElection::new("e").await.unwrap();
            let worker = Worker::default();
            let script = async {
                within(WATCHED_FOR, election.elect()).await.unwrap();
                sleep(WATCHED_FOR).await;
                assert_eq!(worker.starts_and_stops(), (1, 0), "{way:?}, {part:?}");

                election.depose().await.unwrap();
                sleep(1).await;
                assert_eq!(worker.starts_and_stops(), (1, 1), "{way:?}, {part:?}");
            };
            tokio::select! { biased;
                () = Box::pin(lead(&election, way, part, worker.clone())) => panic!("{way:?} has returned"),
                () = script => {}
            }
            election.locks().shutdown().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_keeps_nothing_decides_how_its_term_ends() {
    for reason in [EndReason::WorkEnded, EndReason::WorkFailed] {
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "e").stop_after_success(true).stop_after_failure(true).build().unwrap();
        let work = |_: Leadership| async move {
            sleep(WATCHED_FOR).await;
            if reason == EndReason::WorkFailed { Err("injected".into()) } else { Ok(()) }
        };

        let result = within(2 * WATCHED_FOR, elector.run(work)).await;
        assert_eq!(result.is_err(), reason == EndReason::WorkFailed);
        assert_eq!(elector.status().latest().last_end, Some(reason));
        assert!(locks.get("e").await.unwrap().unwrap().is_released());
    }
}

#[tokio::test(start_paused = true)]
async fn async_closure_that_ignores_its_leadership_runs_in_one_term() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let worker = Worker::default();

    elector.run_until(sleep(WATCHED_FOR), async |_| worker.work_until(pending()).await).await.unwrap();
    assert_eq!(worker.starts_and_stops(), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn dropped_run_cancels_the_token_and_releases() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let mut tokens = Vec::new();
    let work = |leadership: Leadership| {
        tokens.push(leadership.token());
        pending()
    };

    drop_after(WATCHED_FOR, elector.run(work)).await;
    sleep(1).await;
    assert_eq!(tokens.len(), 1);
    assert!(tokens[0].is_cancelled());
    assert!(locks.get("e").await.unwrap().unwrap().is_released());
}

#[tokio::test(start_paused = true)]
async fn drop_in_running_work_resigns_even_in_its_first_poll() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").stop_after_success(true).stop_after_failure(true).build().unwrap();
    let work = async |leadership: Leadership| {
        let token = leadership.token();
        drop(leadership);
        assert!(token.is_cancelled());
        sleep(1_000).await;
        Ok(())
    };

    elector.run(work).await.unwrap();
    assert_eq!(elector.status().latest().last_end, Some(EndReason::Resigned));
}

#[tokio::test(start_paused = true)]
async fn work_under_a_lock_runs_with_only_the_token() {
    let locks = lock_user().await;
    let worker = Worker::default();
    let work = |lock: &dynamo_elector::Lock| worker.work_until(lock.token().cancelled_owned());

    drop_after(WATCHED_FOR, locks.acquire("run").run(work)).await;
    drop_after(WATCHED_FOR, locks.acquire("try").try_run(work)).await;
    drop_after(WATCHED_FOR, locks.acquire_any(["one", "two"]).run(work)).await;
    assert_eq!(worker.starts_and_stops(), (3, 0));
}

#[tokio::test(start_paused = true)]
async fn job_runs_with_only_the_token() {
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let worker = Worker::default();
    let of_job = worker.clone();
    let schedule = Schedule::builder(&elector).job(Job::every("j", seconds(10)).at_least_once(), move |run| {
        of_job.work_until(run.leadership().token().cancelled_owned())
    });
    let service = schedule.build().unwrap().start().unwrap();

    sleep(2 * WATCHED_FOR).await;
    assert_eq!(worker.starts_and_stops(), (1, 0));
    service.shutdown().await.unwrap();
    assert_eq!(worker.starts_and_stops(), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn shard_runs_with_only_the_token() {
    let worker = Worker::default();
    let of_shard = worker.clone();
    let group = ScriptedGroup::new("g", move |shard| of_shard.work_until(shard.token().cancelled_owned()));
    let group = group.await.unwrap();
    let member = group.join(|member| member.count(1)).await.unwrap();

    sleep(WATCHED_FOR).await;
    assert_eq!(worker.starts_and_stops(), (1, 0));
    member.leave().await.unwrap();
    assert_eq!(worker.starts_and_stops(), (1, 1));
}
