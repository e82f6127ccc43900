//! How failed runs are reported: to the `on_failure` callback, and later in the job's status.

use dynamo_elector::schedule::{FailureKind, JobFailure};

use super::*;
use crate::support::{simulated, snapshot};
use crate::telemetry::documented::scrape::recorder;

/// The failures that `on_failure` has received.
#[derive(Clone, Default)]
struct Reports(Arc<Mutex<Vec<JobFailure>>>);

impl Reports {
    fn schedule_on(&self, locks: &LockClient, host: &str) -> ScheduleBuilder {
        let elector = Elector::builder(locks, "e").candidate_name(host).build().unwrap();
        let reports = self.clone();
        Schedule::builder(&elector).on_failure(move |failure| -> Ready<()> {
            reports.0.lock().unwrap().push(failure);
            panic!("a callback that panics harms nothing");
        })
    }

    /// Returns the failures, sorted by job. Fails the test unless there are exactly `N`.
    #[track_caller]
    fn take<const N: usize>(&self) -> [JobFailure; N] {
        let mut failures = std::mem::take(&mut *self.0.lock().unwrap());
        failures.sort_by_key(|failure| failure.job.clone());
        failures.try_into().expect("the number of reported failures is wrong")
    }
}

fn nightly(name: &str) -> Job {
    Job::cron(name, "1 0 * * *").at_most_once()
}

#[tokio::test(start_paused = true)]
async fn each_final_failure_is_reported_once_even_if_responses_are_lost() {
    let locks = scheduler().await;
    let reports = Reports::default();
    let mut writes = 0;
    locks.faults.set(move |call| {
        if !writes_job(call) {
            return Fault::Deliver;
        }
        writes += 1;
        if writes % 3 == 0 { Fault::LoseResponse } else { Fault::Deliver }
    });

    let fail_once = async |run: Run| if run.attempt() == 1 { Err("once".into()) } else { Ok(()) };
    let builder = reports
        .schedule_on(&locks, "web-1")
        .job(nightly("fails").retry(2, SECOND), async |_| Err(std::io::Error::other("no disk").into()))
        .job(nightly("hangs").timeout(SECOND), |_| std::future::pending())
        .job(nightly("recovers").retry(1, SECOND), fail_once)
        .job(Job::cron("slow", "1,2 0 * * *").at_most_once(), |_| work_for(90_000));
    let _leader = start_schedule(builder);
    sleep(300_000).await;

    let failures = reports.take::<3>();
    let reported =
        failures.each_ref().map(|run| (&*run.run_id, run.kind, run.attempts, run.missed, run.host.as_deref()));
    let expected = [
        ("fails@1970-01-01T00:01:00Z", FailureKind::Failed, 3, 0, Some("web-1")),
        ("hangs@1970-01-01T00:01:00Z", FailureKind::TimedOut, 1, 0, Some("web-1")),
        ("slow@1970-01-01T00:02:00Z", FailureKind::Missed, 0, 1, None),
    ];
    assert_eq!(reported, expected);
    assert_eq!(failures[0].reason, "no disk");
    assert!(failures[0].error.as_ref().unwrap().is::<std::io::Error>(), "{:?}", failures[0].error);
}

#[tokio::test(start_paused = true)]
async fn next_leader_reports_interrupted_run_with_the_host_that_crashed() {
    let [one, two] = scheduler().pair().await;
    let reports = Reports::default();
    let _first = start_schedule(reports.schedule_on(&one, "web-1").job(nightly("j"), |_| std::future::pending()));
    sleep(70_000).await;
    let _second = start_schedule(reports.schedule_on(&two, "web-2").job(nightly("j"), |_| std::future::pending()));

    one.fail_keeper();
    sleep(60_000).await;

    let [failure] = reports.take();
    assert_eq!(failure.kind, FailureKind::Interrupted);
    assert_eq!(failure.host.as_deref(), Some("web-1"));
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn last_success_and_last_failure_outlast_the_history_and_the_leader() {
    let [one, two] = scheduler().pair().await;
    let reports = Reports::default();

    // Seven failed runs push the only successful run out of the history.
    let work = async |run: Run| if run.id().contains("00:01:00") { Ok(()) } else { Err("no disk".into()) };
    let (schedule, first) = start_schedule(reports.schedule_on(&one, "web-1").job(every_minute("j"), work));
    sleep(490_000).await;
    first.shutdown().await.unwrap();
    assert_eq!(status(&schedule).await.last_success, Some(at_second(60)));

    // The next leader starts after an outage of three minutes.
    sleep(180_000).await;
    let job = every_minute("j").catch_up(CatchUp::Skip);
    let _second = start_schedule(reports.schedule_on(&two, "web-2").job(job, quick));
    sleep(10_000).await;
    let behind = status(&schedule).await;
    let missed: Vec<_> = behind.missed_by_reason.iter().map(|row| (row.reason, row.number, row.latest)).collect();
    assert_eq!(missed, [("late", 3, Some(at_second(660)))]);
    assert!(behind.is_behind, "{behind:?}");
    assert_eq!(behind.last_success, Some(at_second(60)));

    // Ten successful runs push the failed runs out of the history.
    sleep(600_000).await;
    let recovered = status(&schedule).await;
    assert!(!recovered.is_behind, "{recovered:?}");
    assert_in_range("the last success", recovered.last_success.unwrap(), at_second(1_260)..);
    let failed = recovered.last_failed_run.unwrap();
    assert_eq!(failed.ended, at_second(480));
    assert_eq!(failed.host.unwrap(), "web-1");
    assert_eq!(failed.reason.unwrap(), "no disk");
}

/// A network partition hits the leader during a run. The leader tries to record the interruption and gets no response,
/// so it can't tell whether DynamoDB has applied the write.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn interruption_is_reported_once_whichever_leader_records_it() {
    for fault in [Fault::LoseRequest, Fault::LoseResponse] {
        let _case = case!(fault);
        let [one, two] = scheduler().pair().await;
        let reports = Reports::default();
        let _first = start_schedule(reports.schedule_on(&one, "web-1").job(nightly("j"), fail_when_cancelled));
        sleep(70_000).await;
        let _second = start_schedule(reports.schedule_on(&two, "web-2").job(nightly("j"), fail_when_cancelled));

        one.faults.set(move |call| if writes_job(call) { fault.clone() } else { Fault::LoseRequest });
        sleep(60_000).await;
        one.faults.set(|_| Fault::Deliver);
        sleep(60_000).await;

        let [failure] = reports.take();
        assert_eq!(failure.kind, FailureKind::Interrupted);
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_lingering_work_counts_as_a_failure_of_its_job() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let locks = scheduler().await;
    let reports = Reports::default();
    let builder = reports.schedule_on(&locks, "web-1").job(every_minute("j"), async |run: Run| {
        let lingering = run.linger();
        tokio::spawn(async move {
            sleep(30_000).await;
            if run.scheduled_at() < at_second(180) {
                lingering.interrupted("no disk");
            }
        });
        Ok(())
    });
    let (schedule, _service) = start_schedule(builder);
    sleep(40_000).await;

    for failures in [0, 1, 1, 2, 2, 0] {
        sleep(30_000).await;
        assert_eq!(status(&schedule).await.failures, failures);
        let metrics = snapshot(&recorder);
        let gauge = metrics.iter().find(|(key, _)| key.contains("consecutive_failures") && key.contains("job_name=j"));
        assert_eq!(gauge.map(|(_, value)| *value), Some(f64::from(failures)));
    }

    assert_eq!(past_states(&schedule).await, ["interrupted", "interrupted", "succeeded"]);
    for failure in reports.take::<2>() {
        assert_eq!(failure.kind, FailureKind::Interrupted);
        assert_eq!(failure.reason, "no disk");
    }
}

/// A runtime that ends drops its tasks in an order that depends on their ids. With several runs and several rounds,
/// some runs are dropped before the schedule's task.
#[test]
fn run_that_is_dropped_with_its_runtime_is_not_reported_as_failed() {
    for round in 0..4 {
        let reports = Reports::default();
        let log = Log::default();

        let _leader = simulated(round, async |_| {
            let locks = scheduler().await;
            for _ in 0..round {
                tokio::spawn(async {});
            }

            let mut builder = reports.schedule_on(&locks, "web-1");
            for name in ["a", "b", "c", "d"] {
                let job = Job::once(name, at_second(1)).at_most_once();
                builder = builder.job(job, log.before(|_| std::future::pending()));
            }
            let leader = start_schedule(builder);
            sleep(2_000).await;
            (locks, leader)
        });

        assert_eq!(log.attempts(), [1; 4]);
        let [] = reports.take();
    }
}
