//! Pauses, deployments and backfills cost no other runs.

use dynamo_elector::schedule::RunCause;

use super::*;

fn at(seconds: u32) -> SystemTime {
    SystemTime::UNIX_EPOCH + SECOND * seconds
}

fn cron(expression: &str) -> Job {
    Job::cron("j", expression).at_most_once()
}

fn minutely() -> Job {
    cron("* * * * *")
}

/// The hour and minute of each run.
fn times(log: &Log) -> Vec<String> {
    log.ids().iter().map(|id| id.split_once('T').unwrap().1[..5].to_owned()).collect()
}

async fn takes(seconds: u64) -> WorkResult {
    sleep(seconds * 1_000).await;
    Ok(())
}

const ALL: CatchUp = CatchUp::All { within: Duration::MAX, at_most: 100 };

#[tokio::test(start_paused = true)]
async fn occurrence_right_after_resume_runs() {
    for catch_up in [CatchUp::default(), CatchUp::Skip] {
        let (locks, log) = (scheduler().await, Log::default());
        sleep(7_000).await;
        let (schedule, service) = start(&locks, minutely().catch_up(catch_up), &log, quick);
        sleep(3_000).await;
        schedule.admin().pause("j", "", "").await.unwrap();
        sleep(49_000).await;
        schedule.admin().resume("j").await.unwrap();
        sleep(20_000).await;
        assert_eq!(times(&log), ["00:01"], "{catch_up:?}");
        service.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn pauses_in_an_outage_drop_only_their_own_occurrences() {
    let (locks, log) = (scheduler().await, Log::default());
    let (schedule, service) = start(&locks, minutely(), &log, quick);
    sleep(30_000).await;
    service.shutdown().await.unwrap();
    for _ in 0..2 {
        for reason in ["first", "corrected"] {
            sleep(60_000).await;
            schedule.admin().pause("j", "", reason).await.unwrap();
        }
        schedule.admin().resume("j").await.unwrap();
    }
    sleep(60_000).await;
    let _next = start(&locks, minutely().catch_up(ALL), &log, quick);
    sleep(10_000).await;
    assert_eq!(times(&log), ["00:01", "00:03", "00:05"]);
    assert_eq!(status(&schedule).await.missed, 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn deployment_keeps_what_both_timetables_have() {
    for (after, expected) in [
        ("02,04 00 * * *", &["00:02", "00:04"][..]),
        ("2 0,12 * * *", &["00:02"]),
        ("* * * * *", &["00:02", "00:04"]),
        ("3 0 * * *", &[]),
    ] {
        let (locks, log) = (scheduler().await, Log::default());
        let (_, service) = start(&locks, cron("2,4 0 * * *"), &log, quick);
        sleep(110_000).await;
        service.shutdown().await.unwrap();
        sleep(140_000).await;
        let (schedule, service) = start(&locks, cron(after).catch_up(ALL), &log, quick);
        sleep(20_000).await;
        assert_eq!(times(&log), expected, "{after}");
        assert_eq!(status(&schedule).await.missed, 2 - expected.len() as u64, "{after}");
        service.shutdown().await.unwrap();
    }
}

/// At 70 s, during a run of ten minutes, the leader begins to shut down.
async fn draining<F, Fut>(locks: &LockClient, work: F) -> (Schedule, tokio::task::JoinHandle<()>)
where
    F: Fn(Run) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    let elector = Elector::builder(locks, "e").drain_timeout(MINUTE * 15).build().unwrap();
    let schedule = Schedule::builder(&elector)
        .job(minutely(), work)
        .job(Job::cron("long", "1 0 * * *").at_most_once(), |_| takes(610))
        .job(Job::cron("may-not-fit", "5 0 * * *").at_most_once(), quick);
    let schedule = schedule.build().unwrap();
    let service = schedule.start().unwrap();
    sleep(70_000).await;
    (schedule, tokio::spawn(async { drop(service.shutdown().await) }))
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn other_jobs_go_on_while_a_long_run_drains() {
    let locks = scheduler().await;
    let (schedule, shutdown) = draining(&locks, async |run: Run| {
        run.ensure(SECOND)?;
        run.leadership().guard(takes(2)).await?
    })
    .await;
    within(605_000, shutdown).await.unwrap();
    let jobs = schedule.admin().jobs().await.unwrap();
    let counts: Vec<_> = jobs.iter().map(|job| (job.runs, job.failures, job.missed)).collect();
    assert_eq!(counts, [(11, 0, 0), (1, 0, 0), (0, 0, 0)]);
}

#[tokio::test(start_paused = true)]
async fn loss_of_the_lease_stops_runs_that_began_in_the_drain() {
    let (locks, last) = (scheduler().await, Arc::new(Mutex::new(None)));
    let kept = Arc::clone(&last);
    let _draining = draining(&locks, move |run| {
        *kept.lock().unwrap() = Some(run);
        takes(1)
    })
    .await;
    sleep(55_000).await;
    let run = last.lock().unwrap().take().unwrap();
    run.ensure(SECOND).unwrap();
    locks.force_release("e").await.unwrap();
    // Off the grid of any timer: the token must not wait for one of the user's runtime.
    locks.faults.set(|_| crate::support::slow(3, 4));
    let lost = async {
        while run.leadership().is_valid() {
            sleep(1).await;
        }
    };
    within(15_000, lost).await;
    assert!(run.leadership().token().is_cancelled());
    within(1, run.cancelled()).await;
    assert_eq!(kind(run.ensure(Duration::ZERO)), ErrorKind::NotHeld);
    sleep(120_000).await;
    assert!(last.lock().unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn orderly_shutdowns_do_not_delay_the_next_attempt() {
    let (locks, log) = (scheduler().await, Log::default());
    for _ in 0..3 {
        let job = cron("1 0 * * *").at_least_once().retry(2, MINUTE * 10);
        let (_, service) = start(&locks, job, &log, |_| takes(1_000));
        sleep(70_000).await;
        service.shutdown().await.unwrap();
    }
    assert_eq!(log.attempts(), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn removed_job_with_open_run_is_listed_and_can_be_paused() {
    let (locks, log) = (scheduler().await, Log::default());
    let (_, service) = start(&locks, minutely().at_least_once(), &log, |_| takes(1_000));
    sleep(70_000).await;
    service.shutdown().await.unwrap();
    let (schedule, service) = run_job(&locks, Job::every("other", MINUTE).at_most_once(), quick);
    sleep(30_000).await;
    let removed = status(&schedule).await;
    assert_eq!((&*removed.name, removed.open.len(), removed.next), ("j", 1, None));
    assert_eq!(kind(schedule.admin().trigger("j").await), ErrorKind::InvalidInput);
    schedule.admin().pause("j", "", "").await.unwrap();
    service.shutdown().await.unwrap();
    let _again = start(&locks, minutely().at_least_once(), &log, quick);
    sleep(70_000).await;
    assert_eq!(log.attempts(), [1]);
}

#[tokio::test(start_paused = true)]
async fn backfill_keeps_the_timetable_of_its_request() {
    let (locks, log) = (scheduler().await, Log::default());
    sleep(2 * HOUR + 1_000).await;
    let (schedule, service) = start(&locks, cron("0 * * * *"), &log, quick);
    sleep(5_000).await;
    service.shutdown().await.unwrap();
    assert_eq!(schedule.admin().backfill("j", at(0), at(7_200)).await.unwrap(), 3);
    assert_eq!(status(&schedule).await.backfill_left, 3);
    let _next = start(&locks, minutely(), &log, quick);
    sleep(30_000).await;
    assert_eq!(times(&log), ["00:00", "01:00", "02:00"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn backfill_and_regular_runs_all_finish_under_every_policy() {
    for (overlap, seconds) in [(Overlap::Skip, 23), (Overlap::Skip, 47), (Overlap::Queue, 47), (Overlap::Cancel, 47)] {
        let (locks, log) = (scheduler().await, Log::default());
        sleep(HOUR / 3 + 1_000).await;
        let regular = log.clone();
        let (schedule, service) = run_job(&locks, minutely().catch_up(CatchUp::Skip).overlap(overlap), move |run| {
            let regular = regular.clone();
            async move {
                let finished = tokio::time::timeout(SECOND * seconds, run.cancelled()).await.is_err();
                if finished && run.cause() == RunCause::Scheduled {
                    regular.add(&run);
                }
                if finished { Ok(()) } else { Err("cancelled".into()) }
            }
        });
        sleep(5_000).await;
        schedule.admin().backfill("j", at(60), at(1_200)).await.unwrap();
        sleep(700_000).await;
        let status = status(&schedule).await;
        let succeeded = status.past.iter().all(|run| run.state.as_str() == "succeeded");
        let regular = log.ids().len() as u64;
        assert!(regular >= 10 && status.runs > regular && status.missed == 0 && succeeded, "{overlap:?}: {status:?}");
        service.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn backfill_follows_the_clock_of_a_test() {
    let (locks, log) = (scheduler().await, Log::default());
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let clock = WallClock::stopped_at(at(86_401));
    let schedule = Schedule::builder(&elector).wall_clock(&clock).job(minutely(), log.work()).build().unwrap();
    let _service = schedule.start().unwrap();
    sleep(5_000).await;
    schedule.admin().backfill("j", at(600), at(660)).await.unwrap();
    sleep(15_000).await;
    assert_eq!(times(&log), ["00:10", "00:11"]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_backfill_stops_and_a_later_one_runs() {
    let (locks, log) = (scheduler().await, Log::default());
    sleep(HOUR).await;
    let (schedule, _service) = start(&locks, cron("* 0 * * *"), &log, |_| takes(30));
    sleep(5_000).await;
    let admin = schedule.admin();
    admin.backfill("j", at(60), at(600)).await.unwrap();
    sleep(40_000).await;
    assert_eq!(status(&schedule).await.backfill_left, 8);
    admin.cancel_backfill("j").await.unwrap();
    admin.backfill("j", at(1_200), at(1_200)).await.unwrap();
    sleep(120_000).await;
    assert_eq!(times(&log), ["00:01", "00:02", "00:20"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn beside_a_draining_run_only_those_start_that_fit_the_drain_limit() {
    let (locks, log) = (scheduler().await, Log::default());
    let elector = Elector::builder(&locks, "e").drain_timeout(Duration::MAX).build().unwrap();
    let schedule = Schedule::builder(&elector)
        .drain_limit(MINUTE * 2)
        .job(Job::once("long", at(10)).at_most_once(), |_| takes(600))
        .job(Job::cron("hourly", "2 * * * *").at_most_once(), log.work())
        .job(minutely(), log.work());
    let service = schedule.build().unwrap().start().unwrap();
    sleep(70_000).await;
    service.shutdown().await.unwrap();
    assert_eq!(times(&log), ["00:01", "00:02", "00:03"]);
}

#[tokio::test(start_paused = true)]
async fn occurrences_that_are_due_while_catching_up_on_all_run_too() {
    let (locks, log) = (scheduler().await, Log::default());
    let job = || Job::every("j", SECOND * 5).at_most_once().catch_up(ALL);
    let (_, service) = start(&locks, job(), &log, |_| takes(2));
    sleep(8_000).await;
    service.shutdown().await.unwrap();
    sleep(30_000).await;
    let (schedule, _service) = start(&locks, job(), &log, |_| takes(2));
    sleep(40_000).await;
    assert_eq!((log.ids().len(), status(&schedule).await.missed), (15, 0), "{log:?}");
}
