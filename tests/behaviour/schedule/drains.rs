//! What becomes of failures and of due occurrences while a leader drains.

use dynamo_elector::schedule::{RunState, ScheduleBuilder};

use super::*;
use crate::telemetry::documented::scrape::{Scrape, recorder};

/// A schedule whose job `long` runs from 60 s to 660 s, and may do so in a drain.
fn with_long_run(locks: &LockClient) -> ScheduleBuilder {
    let elector = Elector::builder(locks, "e").drain_timeout(MINUTE * 15).build().unwrap();
    Schedule::builder(&elector).job(Job::cron("long", "1 0 * * *").at_most_once(), async |_| {
        sleep(600_000).await;
        Ok(())
    })
}

/// The first attempt of 01:00 fails 15 s later, in a drain that begins at 01:10. Returns the status at the drain's end.
async fn fail_in_drain(job: Job, fail: fn(Run) -> WorkResult) -> (Vec<u32>, JobStatus) {
    let (locks, log) = (scheduler().await, Log::default());
    let logged = log.clone();
    let schedule = with_long_run(&locks).job(job, move |run| {
        logged.add(&run);
        let is_first = logged.ids().len() == 1;
        async move {
            sleep(if is_first { 15_000 } else { 10 }).await;
            if is_first { fail(run) } else { Ok(()) }
        }
    });
    let schedule = schedule.build().unwrap();
    let service = schedule.start().unwrap();
    sleep(70_000).await;
    service.shutdown().await.unwrap();
    (log.attempts(), status(&schedule).await)
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn failure_in_a_drain_is_retried_and_the_job_goes_on() {
    let job = || Job::every("j", MINUTE).retry(3, SECOND);
    let plain: fn(Run) -> WorkResult = |_| Err("no disk".into());
    let own: fn(Run) -> WorkResult = |run| run.ensure(SECOND).map_err(|_| run.own_failure("no disk"));
    let cases = [
        (job().at_most_once(), plain),
        (job().at_least_once(), plain),
        (job().at_most_once(), own),
        (job().at_most_once().timeout(SECOND * 12), |_| Ok(())),
    ];
    for (job, fail) in cases {
        let (attempts, status) = fail_in_drain(job, fail).await;
        assert_eq!(attempts[..3], [1, 2, 1]);
        assert!(status.runs >= 10 && (status.failures, status.missed) == (0, 0), "{status:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn run_that_stops_for_the_drain_is_not_retried_and_the_job_goes_on() {
    let job = Job::every("j", MINUTE).at_most_once().retry(3, SECOND);
    let (attempts, status) = fail_in_drain(job, |run| run.ensure(SECOND).map_err(|_| "stopped".into())).await;
    assert!(attempts.len() >= 10 && attempts.iter().all(|attempt| *attempt == 1), "{attempts:?}");
    assert_eq!(status.last_failed_run.unwrap().reason.unwrap(), "interrupted");
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn error_in_a_drain_does_not_cost_a_run_that_must_happen() {
    let (_, status) =
        fail_in_drain(Job::every("j", MINUTE).at_least_once(), |_| Err("the pool is closed".into())).await;
    assert_eq!((status.runs, status.open.len()), (0, 1), "the next leader repeats it");
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn wait_for_a_drain_is_no_lateness_but_an_outage_after_it_is() {
    for catch_up in [CatchUp::Skip, CatchUp::Latest { within: MINUTE }] {
        for (outage, runs) in [(0, 1), (HOUR, 0)] {
            let ([one, two], log) = (scheduler().pair().await, Log::default());
            let daily = || Job::cron("daily", "2 0 * * *").at_most_once().catch_up(catch_up);
            let service = with_long_run(&one).job(daily(), log.work()).build().unwrap().start().unwrap();
            sleep(70_000).await;
            service.shutdown().await.unwrap();
            assert_eq!(log.ids().len(), 0, "it might not fit into the drain");
            sleep(outage).await;
            let (schedule, _next) = run_job(&two, daily(), log.work());
            sleep(20_000).await;
            assert_eq!((log.ids().len(), status(&schedule).await.missed), (runs, 1 - runs as u64), "{catch_up:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn drain_shows_in_a_gauge_and_operators_are_obeyed_in_it() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let draining = || Scrape::of(&recorder).at(r#"leader_election_draining{name="e"}"#) > 0.0;
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "e").drain_timeout(MINUTE * 15).build().unwrap();
    let schedule = Schedule::builder(&elector).job(Job::cron("daily", "2 0 * * *").at_most_once(), quick);
    let schedule = schedule.job(Job::cron("hangs", "1 0 * * *").at_least_once(), async |run: Run| {
        run.dismissed().await;
        Err("stopped".into())
    });
    let schedule = schedule.build().unwrap();
    let (admin, service) = (schedule.admin(), schedule.start().unwrap());
    sleep(70_000).await;
    assert!(!draining());
    let shutdown = tokio::spawn(service.shutdown());
    sleep(200_000).await;
    assert!(draining());
    let waits_for_drain = status(&schedule).await.waits_for_drain;
    assert!(waits_for_drain > Some(SystemTime::UNIX_EPOCH + SECOND * 270), "{waits_for_drain:?}");
    admin.pause("daily", "", "").await.unwrap();
    within(12_000, admin.wait_until_paused("daily")).await.unwrap();
    let run = admin.cancel("hangs").await.unwrap().runs.remove(0);
    assert_eq!(within(12_000, admin.wait_for_run(&run)).await.unwrap().state, RunState::Cancelled);
    within(1_000, shutdown).await.unwrap().unwrap();
    sleep(1_000).await;
    assert!(!draining());
}

#[tokio::test(start_paused = true)]
async fn lingering_work_extends_the_drain_and_holds_up_no_occurrence() {
    let (locks, log) = (scheduler().await, Log::default());
    let elector = Elector::builder(&locks, "e").drain_timeout(MINUTE * 15).build().unwrap();
    let logged = log.clone();
    let schedule = Schedule::builder(&elector).job(Job::every("j", MINUTE).at_most_once(), move |run| {
        logged.add(&run);
        let lingering = (logged.ids().len() == 1).then(|| run.linger());
        tokio::spawn(async move {
            sleep(270_000).await;
            drop(lingering);
        });
        ready(Ok(()))
    });
    let service = schedule.build().unwrap().start().unwrap();
    sleep(130_000).await;
    within(205_000, service.shutdown()).await.unwrap();
    assert_eq!(log.ids().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn paused_election_starts_no_job_beside_a_draining_run() {
    for is_draining_already in [false, true] {
        let locks = scheduler().await;
        let log = Log::default();
        let frequent = Job::every("frequent", SECOND * 10).at_most_once();
        let _service = with_long_run(&locks).job(frequent, log.work()).build().unwrap().start().unwrap();
        let operator = locks.operator("ada").wait(Duration::ZERO);
        sleep(61_000).await;
        if is_draining_already {
            operator.hand_off("e").await.unwrap();
            sleep(20_000).await;
            assert_eq!(log.ids().len(), 8, "a handoff stops no short job");
        }

        let before = log.ids();
        operator.pause("e").await.unwrap();
        sleep(30_000).await;
        assert_eq!(log.ids(), before, "draining already: {is_draining_already}");
    }
}
