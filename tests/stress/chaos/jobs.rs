//! Scheduled jobs of the replicas, whose wall clocks are up to ten seconds apart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dynamo_elector::schedule::{CatchUp, Job, JobStatus, Run, Schedule, ScheduleAdmin};
use dynamo_elector::{Elector, LockClient};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::sdk::client;

use super::job_records::{JobRecord, Outcome, RecordedRun};
use super::journal::{Event, JobRun, Journal, Process};
use super::tables::{ELECTION, LOCKS_TABLE};

/// The name of the job whose interrupted runs are not retried.
const AT_MOST_ONCE_JOB: &str = "each-second";
const AT_MOST_ONCE_PERIOD: Duration = Duration::from_secs(1);
/// The name of the job whose interrupted runs are retried.
const AT_LEAST_ONCE_JOB: &str = "each-five-seconds";
const AT_LEAST_ONCE_PERIOD: Duration = Duration::from_secs(5);

/// How many due times of a job may pass before the job's first run. The job's record counts them as missed.
const MAX_SKIPPED_BEFORE_FIRST_RUN: u64 = 15;

pub(crate) fn schedule(elector: &Elector, journal: &Arc<Journal>, process: Process) -> Schedule {
    // The replica's wall clock is 0 to 10 s ahead of the host's, and changes with each restart.
    let seconds_ahead = (process.replica * 7 + process.number * 3) % 11;
    let new_work = || {
        let journal = Arc::clone(journal);
        move |run: Run| {
            record_start(&journal, &run);
            async {
                tokio::time::sleep(Duration::from_millis(fastrand::u64(1..300))).await;
                Ok(())
            }
        }
    };

    let catch_up = CatchUp::All { within: Duration::MAX, at_most: 1_000 };
    Schedule::builder(elector)
        .clock_ahead(Duration::from_secs(seconds_ahead as u64))
        .job(Job::every(AT_MOST_ONCE_JOB, AT_MOST_ONCE_PERIOD).at_most_once().catch_up(catch_up), new_work())
        .job(Job::every(AT_LEAST_ONCE_JOB, AT_LEAST_ONCE_PERIOD).at_least_once().catch_up(catch_up), new_work())
        .build()
        .unwrap()
}

fn record_start(journal: &Journal, run: &Run) {
    let due = run.scheduled_at().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let job = run.id().split('@').next().unwrap().to_owned();
    let start = JobRun { at: now(), fencing_token: run.fencing_token(), job, due, attempt: run.attempt() };
    journal.record(&Event::Run(start));
}

/// Reads the records of the jobs from the table.
pub(crate) async fn statuses(endpoint: &str) -> Vec<JobStatus> {
    let locks = LockClient::builder(&client(endpoint), LOCKS_TABLE).build().await.unwrap();
    ScheduleAdmin::new(&locks, ELECTION).unwrap().jobs().await.unwrap()
}

/// What became of the occurrences of one job.
#[derive(Debug, Clone, Default)]
pub(crate) struct JobVerdict {
    pub(crate) job: String,
    /// The occurrences that leaders have decided since the job was created. The next four fields add up to this number.
    pub(crate) due: u64,
    pub(crate) succeeded: usize,
    pub(crate) interrupted: usize,
    /// Runs that had no outcome yet when the last leader stopped.
    pub(crate) open: usize,
    /// Occurrences that the job's record reports as missed.
    pub(crate) missed: u64,
    /// Occurrences whose work has begun, as the journals show.
    pub(crate) started: usize,
    /// Runs whose start was recorded, but whose leader stopped before the work began.
    pub(crate) never_began: usize,
    /// Occurrences that started again although the job's policy forbids it.
    pub(crate) twice: usize,
    /// How many runs were retries of an occurrence that had started before.
    pub(crate) repeated: usize,
}

/// Compares the records of the jobs with the runs that have really begun.
pub(crate) fn judge<'a>(
    events: impl Iterator<Item = &'a Event>,
    statuses: &[JobStatus],
    records: &[JobRecord],
    failures: &mut Vec<String>,
) -> Vec<JobVerdict> {
    let mut runs = Vec::new();
    for event in events {
        if let Event::Run(run) = event {
            runs.push(run);
        }
    }
    runs.sort_unstable();

    for (earlier, later) in runs.iter().zip(runs.iter().skip(1)) {
        if later.fencing_token < earlier.fencing_token {
            failures.push(format!("a deposed leader has started a run: {later:?} after {earlier:?}"));
        }
    }

    statuses.iter().map(|status| judge_job(status, records, &runs, failures)).collect()
}

/// `runs` has the runs of all jobs, in the order of their start.
fn judge_job(status: &JobStatus, records: &[JobRecord], runs: &[&JobRun], failures: &mut Vec<String>) -> JobVerdict {
    let job = status.name.clone();
    let is_at_most_once = job == AT_MOST_ONCE_JOB;
    let mut attempts_by_occurrence: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
    for run in runs.iter().filter(|run| run.job == job) {
        attempts_by_occurrence.entry(run.due).or_default().push(run.attempt);
    }

    let breaks_policy = |attempts: &[u32]| {
        if is_at_most_once { attempts.len() > 1 } else { !attempts.is_sorted_by(|earlier, later| earlier < later) }
    };
    let started_twice: Vec<_> = attempts_by_occurrence.iter().filter(|(_, attempts)| breaks_policy(attempts)).collect();
    if !started_twice.is_empty() {
        failures.push(format!("{job} started occurrences twice: {started_twice:?}"));
    }

    let period = if is_at_most_once { AT_MOST_ONCE_PERIOD } else { AT_LEAST_ONCE_PERIOD };
    let first_to_last_run = match (attempts_by_occurrence.keys().min(), attempts_by_occurrence.keys().max()) {
        (Some(first), Some(last)) => (last - first) / period.as_secs() + 1,
        _ => 0,
    };
    let reported = status.runs + status.open.len() as u64 + status.missed;
    if !(first_to_last_run..=first_to_last_run + MAX_SKIPPED_BEFORE_FIRST_RUN).contains(&reported) {
        failures.push(format!("{job} had {first_to_last_run} occurrences, and {reported} are reported: {status:?}"));
    }

    let versions: Vec<_> = records.iter().filter(|record| record.job == job).collect();
    let Ledger { due, runs: recorded } = replay(&versions, period.as_secs(), failures);
    if due != reported {
        failures.push(format!("{job} has decided {due} occurrences, and {reported} are reported: {status:?}"));
    }
    compare_runs(&job, &recorded, &attempts_by_occurrence, failures);

    let count = |outcome| recorded.values().filter(|run| run.outcome == outcome).count();
    JobVerdict {
        job,
        due,
        succeeded: count(Outcome::Succeeded),
        interrupted: count(Outcome::Interrupted),
        open: count(Outcome::Open),
        missed: status.missed,
        started: attempts_by_occurrence.len(),
        never_began: recorded.keys().filter(|due| !attempts_by_occurrence.contains_key(due)).count(),
        twice: started_twice.len(),
        repeated: attempts_by_occurrence.values().map(|attempts| attempts.len() - 1).sum(),
    }
}

/// What all versions of a job's record say together.
#[derive(Default)]
struct Ledger {
    due: u64,
    /// The last recorded state of each run, by its scheduled time.
    runs: BTreeMap<u64, RecordedRun>,
}

/// Checks for each version of a job's record that every decided occurrence has a run, or is counted as missed (S3).
fn replay(versions: &[&JobRecord], period: u64, failures: &mut Vec<String>) -> Ledger {
    let mut ledger = Ledger::default();
    let Some(first) = versions.first() else { return ledger };
    let before_creation = first.decided_occurrences(period) - first.runs.len() as u64 - first.missed;

    // A difference stays in all later versions, so only the first is reported.
    let mut first_difference = None;
    for version in versions {
        ledger.runs.extend(&version.runs);
        ledger.due = version.decided_occurrences(period) - before_creation;

        let accounted = ledger.runs.len() as u64 + version.missed;
        if accounted != ledger.due && first_difference.is_none() {
            first_difference =
                Some(format!("{accounted} of {} occurrences are accounted for: {version:?}", ledger.due));
        }
    }
    failures.extend(first_difference);
    ledger
}

/// Compares each recorded run with the attempts that have really begun.
fn compare_runs(
    job: &str,
    recorded: &BTreeMap<u64, RecordedRun>,
    attempts_by_occurrence: &BTreeMap<u64, Vec<u32>>,
    failures: &mut Vec<String>,
) {
    for (due, run) in recorded {
        let has_begun = attempts_by_occurrence.get(due).is_some_and(|attempts| attempts.contains(&run.last_attempt));
        if run.outcome == Outcome::Succeeded && !has_begun {
            failures.push(format!("{job}@{due} is recorded as succeeded, but never began"));
        }
        if run.outcome == Outcome::FailedOrCancelled {
            failures.push(format!("{job}@{due} is recorded as failed or cancelled, but its work always succeeds"));
        }
    }

    for due in attempts_by_occurrence.keys() {
        if !recorded.contains_key(due) {
            failures.push(format!("{job}@{due} began, but is not recorded"));
        }
    }
}
