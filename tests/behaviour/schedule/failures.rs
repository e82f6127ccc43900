//! Being told of failures, and finding out about them later.

use dynamo_elector::schedule::{FailureKind, JobFailure, ScheduleBuilder};
use dynamo_elector::testing::Fault;

use super::*;
use crate::support::key_of;

type Told = Arc<Mutex<Vec<JobFailure>>>;

fn on_host(locks: &LockClient, host: &str, told: &Told) -> ScheduleBuilder {
    let (elector, told) = (Elector::builder(locks, "e").candidate_name(host).build().unwrap(), Arc::clone(told));
    Schedule::builder(&elector).on_failure(move |failure| {
        told.lock().unwrap().push(failure);
        panic!("a callback that panics harms nothing");
    })
}

fn nightly(name: &str) -> Job {
    Job::cron(name, "1 0 * * *").at_most_once()
}

#[tokio::test(start_paused = true)]
async fn each_final_failure_is_told_once_even_if_responses_are_lost() {
    let (locks, told) = (scheduler().await, Told::default());
    let mut writes = 0;
    locks.faults.set(move |call| {
        let is_write = call.operation == "UpdateItem" && key_of(call).contains("#job#");
        writes += u32::from(is_write);
        if is_write && writes % 3 == 0 { Fault::LoseResponse } else { Fault::Deliver }
    });
    let schedule = on_host(&locks, "web-1", &told)
        .job(nightly("fails").retry(2, SECOND), async |_| Err(std::io::Error::other("no disk").into()))
        .job(nightly("hangs").timeout(SECOND), |_| std::future::pending())
        .job(nightly("recovers").retry(1, SECOND), async |run: Run| {
            (run.attempt() > 1).then_some(()).ok_or("once".into())
        })
        .job(Job::cron("slow", "1,2 0 * * *").at_most_once(), async |_| {
            sleep(90_000).await;
            Ok(())
        });
    let _service = schedule.build().unwrap().start().unwrap();
    sleep(300_000).await;
    let mut told = std::mem::take(&mut *told.lock().unwrap());
    told.sort_by_key(|failure| failure.job.clone());
    let facts: Vec<_> =
        told.iter().map(|it| (&*it.run_id, it.kind, it.attempts, it.missed, it.host.as_deref())).collect();
    let expected = [
        ("fails@1970-01-01T00:01:00Z", FailureKind::Failed, 3, 0, Some("web-1")),
        ("hangs@1970-01-01T00:01:00Z", FailureKind::TimedOut, 1, 0, Some("web-1")),
        ("slow@1970-01-01T00:02:00Z", FailureKind::Missed, 0, 1, None),
    ];
    assert_eq!(facts, expected);
    assert_eq!(told[0].reason, "no disk");
    assert!(told[0].error.as_ref().unwrap().is::<std::io::Error>(), "{:?}", told[0].error);
}

#[tokio::test(start_paused = true)]
async fn next_leader_tells_of_the_run_of_a_crashed_one_with_its_host() {
    let ([one, two], told) = (scheduler().pair().await, Told::default());
    let start =
        |locks, host| on_host(locks, host, &told).job(nightly("j"), |_| std::future::pending()).build().unwrap();
    let _first = start(&one, "web-1").start().unwrap();
    sleep(70_000).await;
    let _second = start(&two, "web-2").start().unwrap();
    one.fail_keeper();
    sleep(60_000).await;
    let told = told.lock().unwrap();
    let facts: Vec<_> = told.iter().map(|it| (it.kind, it.host.as_deref())).collect();
    assert_eq!(facts, [(FailureKind::Interrupted, Some("web-1"))]);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn last_success_and_last_failure_outlast_the_history_and_the_leader() {
    let ([one, two], told) = (scheduler().pair().await, Told::default());
    let at = |seconds| Some(SystemTime::UNIX_EPOCH + SECOND * seconds);
    let job = || Job::every("j", MINUTE).at_most_once();
    let work = async |run: Run| if run.id().contains("00:01:00") { Ok(()) } else { Err("no disk".into()) };
    let schedule = on_host(&one, "web-1", &told).job(job(), work).build().unwrap();
    let first = schedule.start().unwrap();
    sleep(490_000).await;
    first.shutdown().await.unwrap();
    assert_eq!(status(&schedule).await.last_success, at(60));
    sleep(180_000).await;
    let _second =
        on_host(&two, "web-2", &told).job(job().catch_up(CatchUp::Skip), quick).build().unwrap().start().unwrap();
    sleep(10_000).await;
    let behind = status(&schedule).await;
    let missed: Vec<_> = behind.missed_by_reason.iter().map(|it| (it.reason, it.number, it.latest)).collect();
    assert_eq!((missed, behind.is_behind, behind.last_success), (vec![("late", 3, at(660))], true, at(60)));
    sleep(600_000).await;
    let well = status(&schedule).await;
    let failed = well.last_failed_run.unwrap();
    assert_eq!(
        (Some(failed.ended), failed.host.unwrap(), failed.reason.unwrap()),
        (at(480), "web-1".into(), "no disk".into())
    );
    assert!(!well.is_behind);
    assert!(well.last_success >= at(1_260), "{:?}", well.last_success);
}

/// The leader is cut off during a run. Its write of the interruption is applied or not, and has no response.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn interruption_is_told_once_whichever_leader_records_it() {
    for is_applied in [false, true] {
        let ([one, two], told) = (scheduler().pair().await, Told::default());
        let work = async |run: Run| {
            run.cancelled().await;
            Err("stopped".into())
        };
        let start = |locks, host| on_host(locks, host, &told).job(nightly("j"), work).build().unwrap().start().unwrap();
        let _first = start(&one, "web-1");
        sleep(70_000).await;
        let _second = start(&two, "web-2");
        one.faults.set(move |call| match key_of(call).contains("#job#") && call.operation == "UpdateItem" {
            true if is_applied => Fault::LoseResponse,
            _ => Fault::LoseRequest,
        });
        sleep(60_000).await;
        one.faults.set(|_| Fault::Deliver);
        sleep(60_000).await;
        let kinds: Vec<_> = told.lock().unwrap().iter().map(|it| it.kind).collect();
        assert_eq!(kinds, [FailureKind::Interrupted], "{is_applied}");
    }
}

#[tokio::test(start_paused = true)]
async fn job_fails_for_as_long_as_its_background_work_is_stopped() {
    let recorder = crate::telemetry::documented::scrape::recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let (locks, told) = (scheduler().await, Told::default());
    let schedule = on_host(&locks, "web-1", &told).job(Job::every("j", MINUTE).at_most_once(), async |run: Run| {
        let lingering = run.linger();
        tokio::spawn(async move {
            sleep(30_000).await;
            if run.scheduled_at() < SystemTime::UNIX_EPOCH + MINUTE * 3 {
                lingering.interrupted("no disk");
            }
        });
        Ok(())
    });
    let schedule = schedule.build().unwrap();
    let _service = schedule.start().unwrap();
    sleep(40_000).await;
    let mut failures = Vec::new();
    for _ in 0..6 {
        sleep(30_000).await;
        failures.push(status(&schedule).await.failures);
        let metrics = crate::support::snapshot(&recorder);
        let gauge = metrics.iter().find(|(key, _)| key.contains("consecutive_failures") && key.contains("job_name=j"));
        assert_eq!(gauge.map(|(_, value)| *value), failures.last().copied().map(f64::from));
    }
    assert_eq!(failures, [0, 1, 1, 2, 2, 0]);
    let states: Vec<_> = status(&schedule).await.past.iter().map(|run| run.state.as_str()).collect();
    assert_eq!(states, ["interrupted", "interrupted", "succeeded"]);
    let told: Vec<_> = told.lock().unwrap().iter().map(|it| (it.kind, it.reason.clone())).collect();
    assert_eq!(told, vec![(FailureKind::Interrupted, "no disk".to_owned()); 2]);
}
