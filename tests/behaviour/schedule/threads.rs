//! A run whose thread of `guard_blocking` outlives its attempt: the thread is told to stop, and the job waits for it.

use std::sync::mpsc::{Receiver, Sender, channel};

use dynamo_elector::LeadershipView;
use dynamo_elector::schedule::{FailureKind, JobFailure};
use futures::FutureExt;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinHandle;

use super::*;
use crate::checks::assert_unfinished;
use crate::support::millis;

/// What the first attempt does after it has started its thread.
#[derive(Debug, Clone, Copy)]
enum FirstAttempt {
    AwaitsThread,
    Fails,
    Succeeds,
}

/// A leader with the job `j`, whose first attempt has started a thread at second 10. Later attempts succeed at once.
struct Leader {
    log: Log,
    schedule: Schedule,
    service: ServiceHandle,
    failures: Receiver<JobFailure>,
    /// The view that the thread has received.
    view: LeadershipView,
    /// The thread runs until this is dropped.
    keeps_thread: Option<Sender<()>>,
    /// Simulated time does not advance by itself while a blocking thread runs.
    advances_time: JoinHandle<()>,
    _locks: TestClient,
}

impl Leader {
    async fn start(job: Job, first_attempt: FirstAttempt) -> Self {
        Self::start_with(job, first_attempt, |locks| Schedule::builder(&new_elector(locks))).await
    }

    async fn start_with(job: Job, first_attempt: FirstAttempt, builder: fn(&LockClient) -> ScheduleBuilder) -> Self {
        let locks = scheduler().await;
        let log = Log::default();
        let (keeps_thread, work, mut views) = work_with_thread(first_attempt);
        let (report, failures) = channel();
        let builder = builder(&locks).job(job, log.before(work));
        let (schedule, service) = start_schedule(builder.on_failure(move |failure| ready(_ = report.send(failure))));

        let view = views.recv().await.unwrap();
        let advances_time = tokio::spawn(async {
            loop {
                tokio::time::advance(millis(10)).await;
            }
        });
        Self { log, schedule, service, failures, view, keeps_thread: Some(keeps_thread), advances_time, _locks: locks }
    }

    /// Time stands still until the thread has ended, so the result does not depend on the load of the host.
    fn end_thread(&mut self) {
        self.advances_time.abort();
        self.keeps_thread = None;
    }

    fn new_failures(&self) -> Vec<FailureKind> {
        self.failures.try_iter().map(|failure| failure.kind).collect()
    }

    #[track_caller]
    fn assert_thread_must_stop(&self) {
        assert_eq!(kind(self.view.ensure(Duration::ZERO)), ErrorKind::NotHeld);
        assert!(!self.view.is_valid());
        assert_eq!(self.view.remaining(), Duration::ZERO);
        assert!(self.view.token().is_cancelled());
    }
}

type Work = Box<dyn Fn(Run) -> futures::future::BoxFuture<'static, WorkResult> + Send + Sync>;

fn work_with_thread(first_attempt: FirstAttempt) -> (Sender<()>, Work, UnboundedReceiver<LeadershipView>) {
    let (keeps_thread, until_dropped) = channel::<()>();
    let (send_view, views) = unbounded_channel();
    let (report_start, started) = tokio::sync::oneshot::channel();
    let step = move |view| {
        send_view.send(view).unwrap();
        let _ = report_start.send(());
        until_dropped.recv().unwrap_err();
    };

    let first_step = Mutex::new(Some((step, started)));
    let work = move |run: Run| {
        let first_step = first_step.lock().unwrap().take();
        async move {
            let Some((step, started)) = first_step else { return Ok(()) };
            let thread = run.leadership().guard_blocking(step);
            let result = match first_attempt {
                FirstAttempt::AwaitsThread => return Ok(thread.await?),
                FirstAttempt::Fails => Err("another step has failed".into()),
                FirstAttempt::Succeeds => Ok(()),
            };
            assert_unfinished(thread.now_or_never());
            started.await.unwrap();
            result
        }
        .boxed()
    };
    (keeps_thread, Box::new(work), views)
}

fn job() -> Job {
    Job::every("j", SECOND * 10).at_most_once()
}

#[tokio::test(start_paused = true)]
async fn next_occurrence_waits_for_the_thread_of_a_run_that_has_timed_out() {
    let mut leader = Leader::start(job().timeout(SECOND), FirstAttempt::AwaitsThread).await;

    sleep(2_000).await;
    assert_eq!(leader.new_failures(), [FailureKind::TimedOut], "the alert must not wait for the thread");

    sleep(20_000).await;
    assert_eq!(leader.log.ids().len(), 1, "a run has started beside the thread");
    leader.assert_thread_must_stop();

    leader.end_thread();
    sleep(1_000).await;
    assert_eq!(past_states(&leader.schedule).await, ["failed", "succeeded"]);
    assert_eq!(leader.new_failures(), [FailureKind::Missed], "only the latest of two due occurrences catches up");
}

#[tokio::test(start_paused = true)]
async fn thread_that_hangs_delays_the_retry_by_a_minute() {
    let job = Job::once("j", at_second(10)).at_most_once().timeout(SECOND).retry(1, SECOND);
    let mut leader = Leader::start(job, FirstAttempt::AwaitsThread).await;

    sleep(60_000).await;
    assert_eq!(leader.log.attempts(), [1]);

    sleep(2_000).await;
    assert_eq!(leader.log.attempts(), [1, 2]);
    leader.end_thread();
}

#[tokio::test(start_paused = true)]
async fn newer_occurrence_does_not_turn_a_timeout_into_a_cancellation() {
    let mut leader = Leader::start(job().timeout(SECOND).overlap(Overlap::Cancel), FirstAttempt::AwaitsThread).await;
    sleep(12_000).await;

    leader.end_thread();
    sleep(1_000).await;

    assert_eq!(past_states(&leader.schedule).await, ["failed", "succeeded"]);
}

#[tokio::test(start_paused = true)]
async fn retry_waits_for_the_thread_of_its_earlier_attempt() {
    for first_attempt in [FirstAttempt::AwaitsThread, FirstAttempt::Fails] {
        let _case = case!(first_attempt);
        let mut leader = Leader::start(job().timeout(SECOND).retry(1, SECOND), first_attempt).await;

        sleep(5_000).await;
        assert_eq!(leader.log.attempts(), [1]);
        leader.assert_thread_must_stop();

        leader.end_thread();
        sleep(3_000).await;
        assert_eq!(leader.log.attempts(), [1, 2]);
        assert_eq!(leader.new_failures(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn next_occurrence_waits_for_the_thread_of_a_cancelled_run() {
    let mut leader = Leader::start(job(), FirstAttempt::AwaitsThread).await;

    leader.schedule.admin().cancel("j").await.unwrap();
    sleep(22_000).await;
    assert_eq!(leader.log.ids().len(), 1, "a run has started beside the thread");
    leader.assert_thread_must_stop();

    leader.end_thread();
    sleep(1_000).await;
    assert_eq!(past_states(&leader.schedule).await, ["cancelled", "succeeded"]);
}

#[tokio::test(start_paused = true)]
async fn job_does_not_start_beside_its_thread_while_another_job_drains() {
    let beside_long_run = |locks: &LockClient| {
        let elector = Elector::builder(locks, "e").drain_timeout(SECOND * 30).build().unwrap();
        Schedule::builder(&elector).job(Job::once("long", at_second(1)).at_most_once(), |_| work_for(35_000))
    };
    let mut leader = Leader::start_with(job().timeout(SECOND), FirstAttempt::AwaitsThread, beside_long_run).await;
    sleep(2_000).await;

    let elector = leader.service.elector().clone();
    tokio::spawn(async move { elector.shutdown().await });
    sleep(12_000).await;

    assert_eq!(leader.log.ids().len(), 1, "a run has started beside the thread");
    assert_eq!(past_states(&leader.schedule).await, ["failed"]);
    assert_eq!(leader.new_failures(), [FailureKind::TimedOut]);
    leader.end_thread();
}

#[tokio::test(start_paused = true)]
async fn thread_that_a_successful_run_has_left_goes_on_and_delays_nothing() {
    let mut leader = Leader::start(job(), FirstAttempt::Succeeds).await;

    sleep(11_000).await;

    assert_eq!(past_states(&leader.schedule).await, ["succeeded", "succeeded"]);
    leader.view.ensure(SECOND).unwrap();
    leader.end_thread();
}

#[tokio::test(start_paused = true)]
async fn thread_may_make_its_last_writes_in_a_deploy() {
    let mut leader = Leader::start(job(), FirstAttempt::AwaitsThread).await;

    let elector = leader.service.elector().clone();
    tokio::spawn(async move { elector.shutdown().await });
    sleep(4_000).await;

    assert_eq!(leader.new_failures(), [FailureKind::Interrupted]);
    assert!(leader.view.is_valid());
    leader.end_thread();
}

#[tokio::test(start_paused = true)]
async fn job_that_allows_overlap_starts_beside_its_thread() {
    let job = job().timeout(SECOND).overlap(Overlap::Allow { at_most: 2 });
    let mut leader = Leader::start(job, FirstAttempt::AwaitsThread).await;

    sleep(11_000).await;

    assert_eq!(leader.log.ids().len(), 2);
    leader.end_thread();
}
