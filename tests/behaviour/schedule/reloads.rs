//! Jobs that change within a term, and those without a repeating timetable.

use dynamo_elector::schedule::{JobSet, RunState};

use super::*;
use crate::support::{key_of, raw, since};

fn at(seconds: u32) -> SystemTime {
    SystemTime::UNIX_EPOCH + SECOND * seconds
}

fn minutely(name: &str) -> Job {
    Job::every(name, MINUTE).at_most_once()
}

/// Each run as its job, minute and second.
fn runs(log: &Log) -> Vec<String> {
    log.ids().iter().map(|id| id.replace("@1970-01-01T00:", " ").replace('Z', "")).collect()
}

/// Takes 100 s, and fails if it is told to stop.
async fn long(run: Run) -> WorkResult {
    tokio::time::timeout(SECOND * 100, run.cancelled()).await.map_or(Ok(()), |()| Err("stopped".into()))
}

#[tokio::test(start_paused = true)]
async fn reload_ends_no_run_and_new_runs_get_the_new_work() {
    let (locks, old, new) = (scheduler().await, Log::default(), Log::default());
    let (schedule, service) = start(&locks, minutely("changed"), &old, long);
    schedule.set_job(minutely("removed"), long).unwrap();
    sleep(70_000).await;
    let changed = Job::every("changed", SECOND * 85).at_least_once();
    schedule.replace_jobs(JobSet::new().job(changed, new.work()).job(minutely("added"), new.work())).unwrap();
    sleep(120_000).await;
    assert_eq!(runs(&old), ["changed 01:00"]);
    assert_eq!(runs(&new), ["added 02:00", "changed 02:50", "added 03:00"], "01:25 overlaps the old run");
    let jobs = schedule.admin().jobs().await.unwrap();
    let shown: Vec<_> = jobs.iter().map(|job| (&*job.name, job.is_removed, job.runs, job.open.len())).collect();
    assert_eq!(shown, [("added", false, 2, 0), ("changed", false, 2, 0), ("removed", true, 1, 0)]);
    assert!(jobs.iter().flat_map(|job| &job.past).all(|run| run.state == RunState::Succeeded));
    assert_eq!(service.elector().leadership().unwrap().fencing_token(), 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn reloads_at_any_moment_lose_and_repeat_nothing() {
    let (locks, log) = (scheduler().await, Log::default());
    let version = |number: usize| {
        let job = Job::cron("j", ["* * * * * *", "0-59 * * * * *", "@every 1s"][number % 3]).catch_up(CatchUp::Skip);
        if number.is_multiple_of(2) { job.at_most_once() } else { job.at_least_once() }
    };
    let (schedule, _service) = run_job(&locks, version(0), log.work());
    sleep(500).await;
    for number in 0..200 {
        schedule.set_job(version(number), log.work()).unwrap();
        sleep(125).await;
    }
    assert_eq!(runs(&log), (1..=25).map(|second| format!("j 00:{second:02}")).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn job_that_returns_repeats_nothing_and_obeys_a_pause_from_meanwhile() {
    let (locks, log) = (scheduler().await, Log::default());
    let (schedule, _service) = start(&locks, minutely("j"), &log, long);
    sleep(61_000).await;
    assert!(schedule.remove_job("j"));
    assert!(!schedule.remove_job("j"));
    sleep(1_000).await;
    schedule.set_job(minutely("j"), log.work()).unwrap();
    sleep(130_000).await;
    assert_eq!(runs(&log), ["j 01:00", "j 03:00"]);
    schedule.remove_job("j");
    sleep(61_000).await;
    schedule.admin().pause("j", "", "").await.unwrap();
    schedule.set_job(minutely("j"), log.work()).unwrap();
    sleep(15_000).await;
    assert_eq!((log.ids().len(), schedule.admin().summary().await.unwrap().paused), (2, vec!["j".to_owned()]));
    schedule.admin().resume("j").await.unwrap();
    sleep(40_000).await;
    assert_eq!(runs(&log)[2..], ["j 04:00", "j 05:00"]);
}

#[tokio::test(start_paused = true)]
async fn removed_job_frees_its_work_and_is_listed_for_a_week() {
    let (locks, log, clock) = (scheduler().await, Log::default(), WallClock::stopped_at(at(1)));
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let schedule = Schedule::builder(&elector).wall_clock(&clock).build().unwrap();
    let _service = schedule.start().unwrap();
    elector.wait_for_leadership().await.unwrap();
    schedule.set_job(minutely("j"), log.work()).unwrap();
    clock.advance(MINUTE * 2).await;
    schedule.remove_job("j");
    sleep(1_000).await;
    clock.advance(MINUTE * 60 * 24 * 6).await;
    assert_eq!((log.ids().len(), Arc::strong_count(&log.0), status(&schedule).await.is_removed), (2, 1, true));
    let record = raw(&locks.engine, "e#schedule").await.unwrap();
    assert!(record["scheduleState"].as_s().unwrap().contains(r#""removed":[["j","1970-01-01T00:02:01Z"]]"#));
    clock.advance(MINUTE * 60 * 24).await;
    assert_eq!(schedule.admin().jobs().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn leader_decides_the_digest_and_a_refused_reload_changes_nothing() {
    let ([one, two], log) = (scheduler().pair().await, Log::default());
    let jobs = |name| JobSet::new().job(minutely(name), log.work()).digest(name);
    let (leader, first) = run_job(&one, minutely("j"), quick);
    sleep(1_000).await;
    let (follower, _second) = run_job(&two, minutely("j"), quick);
    let digest = async || follower.admin().summary().await.unwrap().digest;
    assert_eq!(digest().await, None);
    leader.replace_jobs(jobs("a")).unwrap();
    follower.replace_jobs(jobs("b")).unwrap();
    for bad in
        [jobs("c").job(minutely("c"), quick), jobs("c").job(minutely("#"), quick), jobs("c").digest("c".repeat(129))]
    {
        assert_eq!(kind(leader.replace_jobs(bad)), ErrorKind::InvalidInput);
    }
    sleep(1_000).await;
    assert_eq!(digest().await.unwrap(), "a");
    sleep(60_000).await;
    first.shutdown().await.unwrap();
    sleep(60_000).await;
    assert_eq!(digest().await.unwrap(), "b");
    assert_eq!(runs(&log), ["a 01:00", "b 02:00"]);
}

#[tokio::test(start_paused = true)]
async fn one_time_job_runs_once_even_if_its_time_has_passed() {
    let (locks, log) = (scheduler().await, Log::default());
    let once = |name, time| Job::once(name, at(time)).at_most_once();
    sleep(30_000).await;
    for again in [40, 80, 40] {
        let (schedule, service) = run_job(&locks, once("past", 10), log.work());
        schedule.set_job(once("stale", 10).catch_up(CatchUp::Skip), log.work()).unwrap();
        schedule.set_job(once("again", again), log.work()).unwrap();
        sleep(60_000).await;
        let jobs = schedule.admin().jobs().await.unwrap();
        assert_eq!(
            jobs.iter().map(|job| (job.next, job.missed)).collect::<Vec<_>>(),
            [(None, 0), (None, 0), (None, 1)]
        );
        assert_eq!(jobs[1].timetable, "once 1970-01-01T00:00:10Z");
        service.shutdown().await.unwrap();
    }
    assert_eq!(runs(&log), ["past 00:10", "again 00:40", "again 01:20"]);
    assert_eq!(kind(Job::once("j", at(0) - SECOND).at_most_once().validate()), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn job_without_times_runs_on_a_trigger_and_gets_no_backlog_with_a_timetable() {
    let (locks, log) = (scheduler().await, Log::default());
    let (schedule, _service) = run_job(&locks, Job::on_trigger("j").at_most_once(), log.work());
    sleep(130_000).await;
    let id = schedule.admin().trigger("j").await.unwrap();
    sleep(15_000).await;
    let shown = status(&schedule).await;
    assert_eq!((log.ids(), &*shown.timetable, shown.next), (vec![id], "on trigger", None));
    schedule.set_job(minutely("j"), log.work()).unwrap();
    sleep(60_000).await;
    assert_eq!(runs(&log)[1..], ["j 03:00"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn reload_of_a_thousand_jobs_costs_requests_only_for_those_that_change() {
    let (locks, log) = (scheduler().await, Log::default());
    let jobs = |frequent| {
        let job = |index| Job::every(format!("j{index}"), if index < frequent { MINUTE } else { MINUTE * 60 });
        (0..1_000).fold(JobSet::new(), |jobs, index| jobs.job(job(index).at_most_once(), log.work()))
    };
    let schedule = Schedule::builder(&Elector::builder(&locks, "e").build().unwrap()).jobs(jobs(0)).build().unwrap();
    let _service = schedule.start().unwrap();
    sleep(30_000).await;
    let from = locks.faults.calls().len();
    schedule.replace_jobs(jobs(100)).unwrap();
    sleep(30_100).await;
    let requests = since(&locks.faults, from).iter().filter(|call| key_of(call).contains("#job#")).count();
    assert_eq!((log.ids().len(), requests), (100, 300), "a new timetable, a start and an end for each");
}
