//! Jobs that change within a term, and jobs without a repeating timetable.

use dynamo_elector::schedule::{JobSet, RunState};

use super::*;
use crate::checks::Requests;

/// The job, minute and second of each run, such as `report 01:30`.
fn runs(log: &Log) -> Vec<String> {
    log.ids().iter().map(|id| id.replace("@1970-01-01T00:", " ").replace('Z', "")).collect()
}

async fn long_work(run: Run) -> WorkResult {
    cancellable_work(run, SECOND * 100).await
}

#[tokio::test(start_paused = true)]
async fn reload_ends_no_run_and_new_runs_get_the_new_work() {
    let replica = Replica::start(every_minute("changed"), long_work).await;
    replica.schedule.set_job(every_minute("removed"), long_work).unwrap();
    sleep(70_000).await;

    let new_log = Log::default();
    let changed = Job::every("changed", SECOND * 85).at_least_once();
    let new_jobs = JobSet::new().job(changed, new_log.work()).job(every_minute("added"), new_log.work());
    replica.schedule.replace_jobs(new_jobs).unwrap();
    sleep(120_000).await;

    assert_eq!(runs(&replica.log), ["changed 01:00"]);
    assert_eq!(runs(&new_log), ["added 02:00", "changed 02:50", "added 03:00"], "01:25 overlaps the old run");
    let jobs = replica.admin.jobs().await.unwrap();
    let shown: Vec<_> = jobs.iter().map(|job| (&*job.name, job.is_removed, job.runs, job.open.len())).collect();
    assert_eq!(shown, [("added", false, 2, 0), ("changed", false, 2, 0), ("removed", true, 1, 0)]);
    assert!(jobs.iter().flat_map(|job| &job.past).all(|run| run.state == RunState::Succeeded), "{jobs:?}");
    assert_eq!(replica.service.elector().leadership().unwrap().fencing_token(), 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn reloads_at_any_moment_lose_and_repeat_nothing() {
    let every_second = ["* * * * * *", "0-59 * * * * *", "@every 1s"];
    let version = |number: usize| {
        let job = Job::cron("j", every_second[number % 3]).catch_up(CatchUp::Skip);
        if number.is_multiple_of(2) { job.at_most_once() } else { job.at_least_once() }
    };
    let replica = Replica::start(version(0), quick).await;
    sleep(500).await;

    for number in 0..200 {
        replica.schedule.set_job(version(number), replica.log.work()).unwrap();
        sleep(125).await;
    }

    assert_eq!(runs(&replica.log), (1..=25).map(|second| format!("j 00:{second:02}")).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn restored_job_repeats_nothing_and_obeys_a_pause_set_while_it_was_removed() {
    let Replica { log, schedule, admin, .. } = &Replica::start(every_minute("j"), long_work).await;
    sleep(61_000).await;

    // The job is removed and restored during its first run.
    assert!(schedule.remove_job("j"), "the first removal must find the job");
    assert!(!schedule.remove_job("j"), "the second removal must find no job");
    sleep(1_000).await;
    schedule.set_job(every_minute("j"), log.work()).unwrap();
    sleep(130_000).await;
    assert_eq!(runs(log), ["j 01:00", "j 03:00"]);

    schedule.remove_job("j");
    sleep(61_000).await;
    admin.pause("j", "", "").await.unwrap();
    schedule.set_job(every_minute("j"), log.work()).unwrap();
    sleep(15_000).await;
    assert_eq!(log.ids().len(), 2);
    assert_eq!(admin.summary().await.unwrap().paused, ["j"]);

    admin.resume("j").await.unwrap();
    sleep(40_000).await;
    assert_eq!(runs(log)[2..], ["j 04:00", "j 05:00"]);
}

#[tokio::test(start_paused = true)]
async fn removed_job_frees_its_work_and_is_listed_for_a_week() {
    let locks = scheduler().await;
    let log = Log::default();
    let clock = WallClock::stopped_at(at_second(1));
    let (schedule, service) = start_schedule(Schedule::builder(&new_elector(&locks)).wall_clock(&clock));
    service.elector().wait_for_leadership().await.unwrap();
    schedule.set_job(every_minute("j"), log.work()).unwrap();
    clock.advance(MINUTE * 2).await;

    schedule.remove_job("j");
    sleep(1_000).await;
    clock.advance(DAY * 6).await;
    assert_eq!(log.ids().len(), 2);
    assert_eq!(Arc::strong_count(&log.0), 1, "the schedule must drop the work, which holds a clone of the log");
    assert!(status(&schedule).await.is_removed);
    assert_contains(stored_state(&locks, "e#schedule").await, r#""removed":[["j","1970-01-01T00:02:01Z"]]"#);

    clock.advance(DAY).await;
    assert_eq!(schedule.admin().jobs().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn leader_decides_the_digest_and_a_refused_reload_changes_nothing() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let jobs = |name| JobSet::new().job(every_minute(name), log.work()).digest(name);
    let (leader, first) = run_job(&one, every_minute("j"), quick);
    sleep(1_000).await;
    let (follower, _second) = run_job(&two, every_minute("j"), quick);
    let digest = async || follower.admin().summary().await.unwrap().digest;
    assert_eq!(digest().await, None);

    leader.replace_jobs(jobs("a")).unwrap();
    follower.replace_jobs(jobs("b")).unwrap();
    let duplicate_name = jobs("c").job(every_minute("c"), quick);
    assert_eq!(kind(leader.replace_jobs(duplicate_name)), ErrorKind::InvalidInput);
    let invalid_name = jobs("c").job(every_minute("#"), quick);
    assert_eq!(kind(leader.replace_jobs(invalid_name)), ErrorKind::InvalidInput);
    let overlong_digest = jobs("c").digest("c".repeat(129));
    assert_eq!(kind(leader.replace_jobs(overlong_digest)), ErrorKind::InvalidInput);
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
    let locks = scheduler().await;
    let log = Log::default();
    let once = |name, second| Job::once(name, at_second(second)).at_most_once();
    sleep(30_000).await;

    // Each round is a deployment. The second deployment moves the job `again` to a new time; the third moves it back.
    for second in [40, 80, 40] {
        let (schedule, service) = run_job(&locks, once("past", 10), log.work());
        schedule.set_job(once("stale", 10).catch_up(CatchUp::Skip), log.work()).unwrap();
        schedule.set_job(once("again", second), log.work()).unwrap();
        sleep(60_000).await;

        let jobs = schedule.admin().jobs().await.unwrap();
        assert!(jobs.iter().all(|job| job.next.is_none()), "{jobs:?}");
        assert_eq!(jobs.iter().map(|job| job.missed).collect::<Vec<_>>(), [0, 0, 1]);
        assert_eq!(jobs[1].timetable, "once 1970-01-01T00:00:10Z");
        service.shutdown().await.unwrap();
    }

    assert_eq!(runs(&log), ["past 00:10", "again 00:40", "again 01:20"]);
}

#[tokio::test(start_paused = true)]
async fn one_time_job_at_the_unix_epoch_runs_once() {
    let locks = scheduler().await;
    let log = Log::default();
    sleep(30_000).await;

    for _deployment in 0..2 {
        let (schedule, service) = run_job(&locks, Job::once("j", SystemTime::UNIX_EPOCH).at_most_once(), log.work());
        sleep(5_000).await;

        assert_eq!(log.ids(), ["j@1970-01-01T00:00:00Z"]);
        assert_eq!(past_states(&schedule).await, ["succeeded"]);
        service.shutdown().await.unwrap();
    }
}

#[test]
fn one_time_job_before_1970_is_invalid() {
    let job = Job::once("j", SystemTime::UNIX_EPOCH - SECOND).at_most_once();
    assert_eq!(kind(job.validate()), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn on_trigger_job_runs_when_triggered_and_has_no_backlog_once_it_gets_a_timetable() {
    let replica = Replica::start(Job::on_trigger("j").at_most_once(), quick).await;
    sleep(130_000).await;

    let id = replica.admin.trigger("j").await.unwrap();
    sleep(15_000).await;
    let status = status(&replica.schedule).await;
    assert_eq!(replica.log.ids(), [id]);
    assert_eq!(status.timetable, "on trigger");
    assert_eq!(status.next, None);

    replica.schedule.set_job(every_minute("j"), replica.log.work()).unwrap();
    sleep(60_000).await;
    assert_eq!(runs(&replica.log)[1..], ["j 03:00"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn reload_of_a_thousand_jobs_costs_requests_only_for_those_that_change() {
    let locks = scheduler().await;
    let log = Log::default();
    let jobs = |frequent| {
        let job = |index| Job::every(format!("j{index}"), if index < frequent { MINUTE } else { MINUTE * 60 });
        (0..1_000).fold(JobSet::new(), |jobs, index| jobs.job(job(index).at_most_once(), log.work()))
    };
    let (schedule, _service) = start_schedule(Schedule::builder(&new_elector(&locks)).jobs(jobs(0)));
    sleep(30_000).await;

    let requests = Requests::from_now(&locks.faults);
    schedule.replace_jobs(jobs(100)).unwrap();
    sleep(30_100).await;

    assert_eq!(log.ids().len(), 100);
    let job_requests = requests.matching(|call| key_of(call).contains("#job#"));
    assert_eq!(job_requests.len(), 300, "each changed job stores its new timetable, and a run's start and end");
}
