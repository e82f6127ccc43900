//! What happens to failed runs and to due occurrences while a leader drains.

use dynamo_elector::schedule::{Delivery, RunState};
use futures::FutureExt;

use super::*;
use crate::telemetry::documented::scrape::{Scrape, recorder};

pub(super) fn with_long_drain(locks: &LockClient) -> ScheduleBuilder {
    Schedule::builder(&Elector::builder(locks, "e").drain_timeout(MINUTE * 15).build().unwrap())
}

/// A schedule whose job `long` runs from 60 s to 660 s. The drain timeout is long enough for that run to finish.
fn with_long_run(locks: &LockClient) -> ScheduleBuilder {
    with_long_drain(locks).job(Job::cron("long", "1 0 * * *").at_most_once(), |_| work_for(600_000))
}

#[derive(Debug, Clone, Copy)]
enum Failure {
    PlainError,
    /// The work notices the drain, but marks its error as unrelated to the drain.
    MarkedAsOwn,
    /// The work notices the drain and returns a plain error.
    StopForDrain,
    /// The work succeeds after 15 s. To make the attempt fail, the test must give the job a shorter timeout.
    Timeout,
}

/// Starts a drain at 70 s. The job's first attempt works from 60 s to 75 s and fails; all later attempts succeed.
/// Returns the job's attempts and its status at the end of the drain.
async fn fail_in_drain(job: Job, failure: Failure) -> (Vec<u32>, JobStatus) {
    let locks = scheduler().await;
    let log = Log::default();
    let work = move |run: Run| async move {
        if run.scheduled_at() > at_second(60) || run.attempt() > 1 {
            return work_for(10).await;
        }
        sleep(15_000).await;
        match failure {
            Failure::PlainError => Err("no disk".into()),
            Failure::MarkedAsOwn => run.ensure(SECOND).map_err(|_| run.own_failure("no disk")),
            Failure::StopForDrain => run.ensure(SECOND).map_err(|_| "stopped".into()),
            Failure::Timeout => Ok(()),
        }
    };

    let (schedule, service) = start_schedule(with_long_run(&locks).job(job, log.before(work)));
    sleep(70_000).await;
    service.shutdown().await.unwrap();
    (log.attempts(), status(&schedule).await)
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn failure_in_a_drain_is_retried_and_the_job_goes_on() {
    let job = || Job::every("j", MINUTE).retry(3, SECOND);
    for (job, failure) in [
        (job().at_most_once(), Failure::PlainError),
        (job().at_least_once(), Failure::PlainError),
        (job().at_most_once(), Failure::MarkedAsOwn),
        (job().at_most_once().timeout(SECOND * 12), Failure::Timeout),
    ] {
        let _case = case!(job, failure);
        let (attempts, status) = fail_in_drain(job, failure).await;

        assert_eq!(attempts[..3], [1, 2, 1]);
        assert_in_range("the number of runs", status.runs, 10..);
        assert_eq!(status.failures, 0);
        assert_eq!(status.missed, 0);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn run_that_stops_for_the_drain_is_not_retried_and_the_job_goes_on() {
    let (attempts, status) = fail_in_drain(every_minute("j").retry(3, SECOND), Failure::StopForDrain).await;

    assert_in_range("the number of attempts", attempts.len(), 10..);
    assert!(attempts.iter().all(|attempt| *attempt == 1), "{attempts:?}");
    assert_eq!(status.last_failed_run.unwrap().reason.unwrap(), "interrupted");
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn at_least_once_run_that_fails_in_a_drain_stays_open_for_the_next_leader() {
    let (_, status) = fail_in_drain(Job::every("j", MINUTE).at_least_once(), Failure::PlainError).await;

    assert_eq!(status.runs, 0);
    assert_eq!(status.open.len(), 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn occurrence_delayed_by_a_drain_is_missed_only_if_an_outage_follows() {
    for catch_up in [CatchUp::Skip, CatchUp::Latest { within: MINUTE }] {
        for (outage, runs, missed) in [(0, 1, 0), (HOUR, 0, 1)] {
            let _case = case!(catch_up, outage);
            let [one, two] = scheduler().pair().await;
            let log = Log::default();
            let daily = Job::cron("daily", "2 0 * * *").at_most_once().catch_up(catch_up);
            let (_, service) = start_schedule(with_long_run(&one).job(daily.clone(), log.work()));
            sleep(70_000).await;

            service.shutdown().await.unwrap();
            assert_eq!(log.ids().len(), 0, "a daily job must wait, because its run might outlast the drain");

            sleep(outage).await;
            let (schedule, _next) = run_job(&two, daily, log.work());
            sleep(20_000).await;
            assert_eq!(log.ids().len(), runs);
            assert_eq!(status(&schedule).await.missed, missed);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn draining_leader_reports_the_drain_and_obeys_operators() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let is_draining = || Scrape::of(&recorder).at(r#"leader_election_draining{name="e"}"#) > 0.0;
    let locks = scheduler().await;
    let builder = with_long_drain(&locks).job(Job::cron("daily", "2 0 * * *").at_most_once(), quick);
    let builder = builder.job(Job::cron("hangs", "1 0 * * *").at_least_once(), async |run: Run| {
        run.dismissed().await;
        Err("stopped".into())
    });
    let (schedule, service) = start_schedule(builder);
    sleep(70_000).await;
    assert!(!is_draining());

    let shutdown = tokio::spawn(service.shutdown());
    sleep(200_000).await;
    assert!(is_draining());
    let waits_for_drain = status(&schedule).await.waits_for_drain;
    assert!(waits_for_drain > Some(at_second(270)), "{waits_for_drain:?}");

    let admin = schedule.admin();
    admin.pause("daily", "", "").await.unwrap();
    within(12_000, admin.wait_until_paused("daily")).await.unwrap();
    let run = admin.cancel("hangs").await.unwrap().runs.remove(0);
    assert_eq!(within(12_000, admin.wait_for_run(&run)).await.unwrap().state, RunState::Cancelled);

    within(1_000, shutdown).await.unwrap().unwrap();
    sleep(1_000).await;
    assert!(!is_draining());
}

#[tokio::test(start_paused = true)]
async fn lingering_work_extends_the_drain_and_delays_no_occurrence() {
    let locks = scheduler().await;
    let log = Log::default();
    let work = log.before(|run| {
        if run.scheduled_at() == at_second(60) {
            let lingering = run.linger();
            tokio::spawn(async move {
                sleep(270_000).await;
                drop(lingering);
            });
        }
        ready(Ok(()))
    });
    let (_, service) = start_schedule(with_long_drain(&locks).job(every_minute("j"), work));
    sleep(130_000).await;

    within(205_000, service.shutdown()).await.unwrap();

    assert_eq!(log.ids().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn paused_election_starts_no_job_beside_a_draining_run() {
    #[derive(Debug, PartialEq)]
    enum DrainCause {
        Pause,
        EarlierHandoff,
    }

    for cause in [DrainCause::Pause, DrainCause::EarlierHandoff] {
        let locks = scheduler().await;
        let log = Log::default();
        let frequent = Job::every("frequent", SECOND * 10).at_most_once();
        let _leader = start_schedule(with_long_run(&locks).job(frequent, log.work()));
        let operator = locks.operator("ada").wait(Duration::ZERO);
        sleep(61_000).await;
        if cause == DrainCause::EarlierHandoff {
            operator.hand_off("e").await.unwrap();
            sleep(20_000).await;
            assert_eq!(log.ids().len(), 8, "a frequent job must continue during the drain of a handoff");
        }

        let before = log.ids();
        operator.pause("e").await.unwrap();
        sleep(30_000).await;
        assert_eq!(log.ids(), before, "{cause:?}");
    }
}

/// Starts a leader whose drain can last until 130 s, because of a run of the job `long`.
fn start_beside_long_run<F, Fut>(locks: &LockClient, job: Job, work: F) -> (Schedule, ServiceHandle)
where
    F: Fn(Run) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    let long = Job::once("long", at_second(60)).at_most_once();
    start_schedule(with_long_drain(locks).job(long, |_| work_for(70_000)).job(job, work))
}

/// How a run uses a connection pool, which its process closes when the shutdown begins.
#[derive(Debug, Clone, Copy)]
enum Query {
    Plain,
    Guarded,
}

async fn query_closed_pool(run: &Run, query: Query) -> WorkResult {
    let result = ready(Err("the pool is closed".into()));
    match query {
        Query::Plain => result.await,
        Query::Guarded => run.leadership().guard(result).await?,
    }
}

#[tokio::test(start_paused = true)]
async fn at_least_once_run_that_begins_and_fails_in_a_drain_is_repeated_by_the_next_leader() {
    for (retries, expected_attempts) in [(0, vec![1, 1, 2]), (1, vec![1, 1, 2, 3])] {
        for query in [Query::Plain, Query::Guarded] {
            let _case = case!(retries, query);
            let [one, two] = scheduler().pair().await;
            let log = Log::default();
            let job = Job::every("j", MINUTE).at_least_once().retry(retries, SECOND);
            let work = log.before(move |run: Run| async move {
                if run.scheduled_at() == at_second(120) { query_closed_pool(&run, query).await } else { Ok(()) }
            });
            let (_, first) = start_beside_long_run(&one, job.clone(), work);
            sleep(70_000).await;

            first.shutdown().await.unwrap();
            let (schedule, _second) = start(&two, job, &log, quick);
            sleep(10_000).await;

            assert_eq!(log.attempts(), expected_attempts);
            assert_eq!(past_states(&schedule).await, ["succeeded", "succeeded"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn run_that_begins_and_fails_in_a_drain_keeps_its_retries() {
    for delivery in [Delivery::AtMostOnce, Delivery::AtLeastOnce] {
        for query in [Query::Plain, Query::Guarded] {
            let _case = case!(delivery, query);
            let locks = scheduler().await;
            let log = Log::default();
            let job = Job::every("j", MINUTE).delivery(delivery).retry(2, SECOND);
            let work = log.before(move |run: Run| async move {
                let fails = run.scheduled_at() == at_second(120) && run.attempt() < 3;
                if fails { query_closed_pool(&run, query).await } else { Ok(()) }
            });
            let (schedule, service) = start_beside_long_run(&locks, job, work);
            sleep(70_000).await;

            service.shutdown().await.unwrap();

            assert_eq!(log.attempts(), [1, 1, 2, 3]);
            assert_eq!(past_states(&schedule).await, ["succeeded", "succeeded"]);
        }
    }
}

/// The drain begins at 72 s. The throttling leaves the leader without a current copy of the job's record when the run
/// fails.
#[tokio::test(start_paused = true)]
async fn run_that_fails_in_a_drain_keeps_its_retries_while_its_record_is_throttled() {
    for due in [80, 70] {
        let _case = case!(due);
        let locks = scheduler().await;
        let log = Log::default();
        let failing_run = log.before(async |run: Run| {
            if run.attempt() > 1 {
                return Ok(());
            }
            sleep(15_000).await;
            Err("no disk".into())
        });
        let work = move |run: Run| {
            if run.scheduled_at() == at_second(due) {
                failing_run(run).left_future()
            } else {
                quick(run).right_future()
            }
        };
        let (_, service) = start_beside_long_run(&locks, every_five_seconds("j").retry(1, SECOND), work);
        sleep(72_000).await;
        let shutdown = tokio::spawn(service.shutdown());

        sleep((due + 3 - 72) * 1_000).await;
        locks.faults.set(|call| if key_of(call) == "e#job#j" { Fault::Throttle } else { Fault::Deliver });
        sleep(20_000).await;
        locks.faults.set(|_| Fault::Deliver);
        shutdown.await.unwrap().unwrap();

        assert_eq!(log.attempts(), [1, 2]);
    }
}
