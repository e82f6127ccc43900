//! If a run hangs after a failover or in a backfill, its job's later occurrences run or are reported as missed (S11).

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use dynamo_elector::schedule::{CatchUp, Job, JobStatus, Overlap, Run, RunState, Schedule};
use dynamo_elector::{Elector, ServiceHandle, WorkResult};
use tokio::time::Instant;

use super::{MINUTE, SECOND, status};
use crate::fixture::{TestClient, scheduler};

const ALL: CatchUp = CatchUp::All { within: Duration::MAX, at_most: 100 };

/// A replica with one job that is due every minute.
struct Replica {
    _locks: TestClient,
    began: Instant,
    schedule: Schedule,
    service: ServiceHandle,
    /// For each attempt, the minute at which it was due.
    started: Arc<Mutex<Vec<u64>>>,
    /// How many occurrences `on_failure` has reported as missed.
    reported: Arc<Mutex<u64>>,
}

impl Replica {
    /// Each run takes `length`, unless it is cancelled.
    async fn start(overlap: Overlap, catch_up: CatchUp, length: Duration) -> Self {
        let locks = scheduler().await;
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let job = Job::every("j", MINUTE).at_least_once().overlap(overlap).catch_up(catch_up);

        let started = Arc::new(Mutex::new(Vec::new()));
        let reported = Arc::new(Mutex::new(0));
        let started_by_job = Arc::clone(&started);
        let reported_by_hook = Arc::clone(&reported);
        let schedule = Schedule::builder(&elector)
            .on_failure(move |failure| {
                *reported_by_hook.lock().unwrap() += failure.missed;
                std::future::ready(())
            })
            .job(job, move |run: Run| {
                let due = run.scheduled_at().duration_since(SystemTime::UNIX_EPOCH).unwrap();
                started_by_job.lock().unwrap().push(due.as_secs() / 60);
                work_for(length, run)
            })
            .build()
            .unwrap();

        let service = schedule.start().unwrap();
        Self { _locks: locks, began: Instant::now(), schedule, service, started, reported }
    }

    async fn status_at(&self, second: u32) -> JobStatus {
        tokio::time::sleep_until(self.began + SECOND * second).await;
        status(&self.schedule).await
    }

    /// The term ends at second 100, and the next one begins at `second`.
    async fn fail_over_until(&self, second: u32) {
        tokio::time::sleep_until(self.began + SECOND * 100).await;
        self.service.elector().pause().await;

        tokio::time::sleep_until(self.began + SECOND * second).await;
        self.service.elector().resume();
    }

    async fn backfill(&self, first_minute: u32, last_minute: u32) {
        let from = SystemTime::UNIX_EPOCH + MINUTE * first_minute;
        let until = SystemTime::UNIX_EPOCH + MINUTE * last_minute;
        self.schedule.admin().backfill("j", from, until).await.unwrap();
    }

    fn started(&self) -> Vec<u64> {
        self.started.lock().unwrap().clone()
    }
}

async fn work_for(length: Duration, run: Run) -> WorkResult {
    match tokio::time::timeout(length, run.cancelled()).await {
        Ok(()) => Err("stopped".into()),
        Err(_) => Ok(()),
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_run_is_cancelled_after_one_period() {
    let cases =
        [(CatchUp::default(), vec![1, 1, 3, 4], 1), (CatchUp::Skip, vec![1, 1, 4], 2), (ALL, vec![1, 1, 2, 3], 0)];
    for (catch_up, expected_starts, expected_misses) in cases {
        let replica = Replica::start(Overlap::Cancel, catch_up, Duration::MAX).await;
        replica.fail_over_until(127).await;

        let within_period = replica.status_at(185).await;
        assert_eq!(within_period.runs, 0, "{catch_up:?}");

        let later = replica.status_at(270).await;
        assert_eq!(replica.started(), expected_starts, "{catch_up:?}");
        assert_eq!(later.past[0].state, RunState::Cancelled, "{catch_up:?}");
        assert_eq!(later.missed, expected_misses, "{catch_up:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn occurrences_behind_a_slow_repeated_run_are_reported_while_it_lasts() {
    let replica = Replica::start(Overlap::Skip, CatchUp::default(), SECOND * 150).await;
    replica.fail_over_until(127).await;

    let during_run = replica.status_at(250).await;
    assert_eq!(during_run.missed, 2);
    assert_eq!(*replica.reported.lock().unwrap(), 2);

    // Minute 2 was due during the failover, and is caught up after the repeat of minute 1. Minutes 3 and 4 stay missed.
    let after_run = replica.status_at(290).await;
    assert_eq!(replica.started(), [1, 1, 2]);
    assert_eq!(after_run.missed, 2);
}

#[tokio::test(start_paused = true)]
async fn hung_backfilled_run_is_cancelled_after_one_period() {
    let replica = Replica::start(Overlap::Cancel, CatchUp::default(), Duration::MAX).await;
    replica.status_at(15).await;

    replica.backfill(0, 0).await;

    let within_period = replica.status_at(70).await;
    assert_eq!(within_period.runs, 0);
    let later = replica.status_at(100).await;
    assert_eq!(replica.started(), [0, 1]);
    assert_eq!(later.missed, 0);
}

#[tokio::test(start_paused = true)]
async fn catch_up_whose_runs_fit_a_period_loses_nothing() {
    for overlap in [Overlap::Skip, Overlap::Cancel] {
        let replica = Replica::start(overlap, ALL, SECOND * 55).await;

        replica.fail_over_until(230).await;
        let status = replica.status_at(410).await;

        let outcomes: Vec<RunState> = status.past.iter().map(|run| run.state).collect();
        assert_eq!(replica.started(), [1, 1, 2, 3, 4], "{overlap:?}");
        assert_eq!(outcomes, [RunState::Succeeded; 3], "{overlap:?}");
        assert_eq!(status.missed, 0, "{overlap:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_backfill_skips_no_regular_occurrence() {
    for overlap in [Overlap::Skip, Overlap::Cancel] {
        let replica = Replica::start(overlap, CatchUp::Skip, SECOND * 35).await;
        replica.status_at(125).await;

        replica.backfill(0, 2).await;
        let status = replica.status_at(430).await;

        let mut started = replica.started();
        started.sort_unstable();
        assert_eq!(started, [0, 1, 1, 2, 2, 3, 4, 5, 6, 7], "{overlap:?}");
        assert!(status.past.iter().all(|run| run.state == RunState::Succeeded), "{overlap:?}: {status:?}");
    }
}
