//! A slow, failing or hung run during a catch-up costs no more occurrences than the job's policy says.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use dynamo_elector::schedule::{CatchUp, Job, JobStatus, Overlap, Run, RunState, Schedule};
use dynamo_elector::{Elector, ServiceHandle, WorkResult};
use tokio::time::{Instant, sleep_until, timeout};

use super::{CATCH_UP_ALL, MINUTE, SECOND, status};
use crate::fixture::{TestClient, scheduler};

/// No process leads during these seconds, so the occurrences of the minutes 2 to 5 must be caught up.
const OUTAGE: Range<u32> = 100..350;

/// A replica with one job.
struct Replica {
    _locks: TestClient,
    began: Instant,
    schedule: Schedule,
    service: ServiceHandle,
    /// For each run that has succeeded, the minute at which it was due.
    succeeded: Arc<Mutex<Vec<u64>>>,
}

/// What one attempt of a run does.
#[derive(Debug, Clone, Copy)]
enum Attempt {
    Takes(Duration),
    Fails,
}

const QUICK: Attempt = Attempt::Takes(SECOND);

impl Replica {
    /// `plan` gets the minute at which a run was due, and the number of the attempt.
    async fn start(job: Job, plan: impl Fn(u64, u32) -> Attempt + Send + Sync + 'static) -> Self {
        let locks = scheduler().await;
        let elector = Elector::builder(&locks, "e").build().unwrap();

        let succeeded = Arc::new(Mutex::new(Vec::new()));
        let succeeded_in_job = Arc::clone(&succeeded);
        let work = move |run: Run| {
            let attempt = plan(minute_of(run.scheduled_at()), run.attempt());
            execute(attempt, run, Arc::clone(&succeeded_in_job))
        };
        let schedule = Schedule::builder(&elector).job(job, work).build().unwrap();

        let service = schedule.start().unwrap();
        Self { _locks: locks, began: Instant::now(), schedule, service, succeeded }
    }

    async fn stop_leading_during(&self, seconds: Range<u32>) {
        sleep_until(self.began + SECOND * seconds.start).await;
        self.service.elector().pause().await;

        sleep_until(self.began + SECOND * seconds.end).await;
        self.service.elector().resume();
    }

    async fn status_at(&self, second: u32) -> JobStatus {
        sleep_until(self.began + SECOND * second).await;
        status(&self.schedule).await
    }

    fn succeeded(&self) -> Vec<u64> {
        let mut minutes = self.succeeded.lock().unwrap().clone();
        minutes.sort_unstable();
        minutes
    }
}

async fn execute(attempt: Attempt, run: Run, succeeded: Arc<Mutex<Vec<u64>>>) -> WorkResult {
    let Attempt::Takes(length) = attempt else { return Err("broken".into()) };
    if timeout(length, run.cancelled()).await.is_ok() {
        return Err("stopped".into());
    }

    succeeded.lock().unwrap().push(minute_of(run.scheduled_at()));
    Ok(())
}

fn minute_of(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() / 60
}

fn every_minute(catch_up: CatchUp) -> Job {
    Job::every("j", MINUTE).at_least_once().catch_up(catch_up)
}

fn first_catch_up_hangs(minute: u64, _attempt: u32) -> Attempt {
    if minute == 2 { Attempt::Takes(Duration::MAX) } else { QUICK }
}

#[tokio::test(start_paused = true)]
async fn slow_run_in_a_catch_up_of_all_loses_nothing() {
    for (slow_minute, length) in [(2, SECOND * 70), (4, SECOND * 200)] {
        let plan = move |minute, _| if minute == slow_minute { Attempt::Takes(length) } else { QUICK };
        let replica = Replica::start(every_minute(CATCH_UP_ALL), plan).await;

        replica.stop_leading_during(OUTAGE).await;
        let status = replica.status_at(630).await;

        let case = format!("the run of minute {slow_minute} takes {length:?}");
        assert_eq!(replica.succeeded(), Vec::from_iter(1..=10), "{case}");
        assert_eq!(status.missed, 0, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn retries_in_a_catch_up_of_all_lose_nothing() {
    struct Case {
        failed_attempts: u32,
        first_pause: Duration,
    }
    let many_short_pauses = Case { failed_attempts: 5, first_pause: SECOND * 3 };
    let one_long_pause = Case { failed_attempts: 1, first_pause: SECOND * 75 };

    for Case { failed_attempts, first_pause } in [many_short_pauses, one_long_pause] {
        let job = every_minute(CATCH_UP_ALL).retry(failed_attempts, first_pause);
        let plan =
            move |minute, attempt| if minute == 2 && attempt <= failed_attempts { Attempt::Fails } else { QUICK };
        let replica = Replica::start(job, plan).await;

        replica.stop_leading_during(OUTAGE).await;
        let status = replica.status_at(630).await;

        assert_eq!(replica.succeeded(), Vec::from_iter(1..=10), "{failed_attempts} failed attempts");
        assert_eq!(status.missed, 0, "{failed_attempts} failed attempts");
    }
}

#[tokio::test(start_paused = true)]
async fn job_stays_due_behind_a_hung_catch_up_until_its_timeout() {
    let job = every_minute(CATCH_UP_ALL).timeout(MINUTE * 4);
    let replica = Replica::start(job, first_catch_up_hangs).await;
    replica.stop_leading_during(OUTAGE).await;

    let during_hang = replica.status_at(570).await;
    assert_eq!(during_hang.next.map(minute_of), Some(3));

    let after_timeout = replica.status_at(630).await;
    assert_eq!(replica.succeeded(), [1, 3, 4, 5, 6, 7, 8, 9, 10]);
    assert_eq!(after_timeout.missed, 0);
}

#[tokio::test(start_paused = true)]
async fn occurrences_behind_a_hung_catch_up_are_missed_once_they_are_too_late() {
    let catch_up = CatchUp::All { within: MINUTE * 5, at_most: 100 };
    let replica = Replica::start(every_minute(catch_up), first_catch_up_hangs).await;
    replica.stop_leading_during(OUTAGE).await;

    let status = replica.status_at(750).await;

    assert_eq!(status.missed, 10, "the minutes 3 to 12");
}

#[tokio::test(start_paused = true)]
async fn repeated_run_is_not_cancelled_for_an_occurrence_that_is_too_late() {
    let job = Job::cron("j", "2,3 * * * *").time_zone("UTC").at_least_once();
    let job = job.overlap(Overlap::Cancel).catch_up(CatchUp::Latest { within: MINUTE });
    let replica = Replica::start(job, |_, _| Attempt::Takes(SECOND * 70)).await;

    // The run of minute 2 is repeated after second 190. When it has had its period, minute 3 is over a minute late.
    replica.stop_leading_during(160..190).await;
    let status = replica.status_at(300).await;

    let outcomes: Vec<RunState> = status.past.iter().map(|run| run.state).collect();
    assert_eq!(outcomes, [RunState::Succeeded]);
    assert_eq!(status.missed, 1);
}
