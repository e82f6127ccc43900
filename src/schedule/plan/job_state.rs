//! The contents of a job's record in the table, and the changes that runs make to it.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::backfill::Backfill;
use super::occurrence::Occurrence;
use super::policy::{ON_TIME_TOLERANCE, Retries};
use super::timetable::{Gap, Timetable};

/// How many finished runs a record keeps. With more runs, each write would use more than one DynamoDB write capacity
/// unit (1 KB).
const MAX_PAST_RUNS: usize = 5;
/// How many characters of an error message [`LastFailure`] keeps. The limit is low because the last failure stays in
/// the record even after the job has recovered.
const MAX_LAST_FAILURE_CHARS: usize = 60;
/// How many successful runs a record tracks while work that they left running in the background continues. The limit
/// keeps the record small.
const MAX_BACKGROUND: usize = 100;
/// The failure message for a run that has succeeded, but whose background work was stopped before it finished.
pub(crate) const BACKGROUND_STOPPED: &str = "its background work was stopped";

/// A run that has started and has no final result yet. It is either in progress or waiting for its next attempt.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct OpenRun {
    #[serde(rename = "run")]
    pub(crate) occurrence: Occurrence,
    /// The number of the latest attempt, counting from 1.
    pub(crate) attempt: u32,
    /// The fencing token of the leader that executes the run. `None` while the run waits for its next attempt.
    pub(crate) token: Option<u64>,
    /// When the current attempt started, or when the next attempt may start.
    pub(crate) at: Timestamp,
    /// Whether the job allowed repeating an interrupted run when this attempt started. It is stored because a later
    /// version of the job may have another delivery policy.
    #[serde(rename = "repeatable", default, skip_serializing_if = "is_default")]
    pub(crate) is_repeatable: bool,
    /// Whether an earlier attempt was interrupted. That attempt may already have done the work.
    #[serde(rename = "interrupted", default, skip_serializing_if = "is_default")]
    pub(crate) was_interrupted: bool,
    /// Whether the leader was still alive when its term began to end. The attempt has then not crashed the leader, so
    /// the next leader can repeat the run without a backoff.
    #[serde(rename = "draining", default, skip_serializing_if = "is_default")]
    pub(crate) is_draining: bool,
    /// Whether retries are forbidden, because the run was inherited from a removed job that the leader only guessed to
    /// be this job under an earlier name. A retry might run the wrong job (S9).
    #[serde(rename = "last", default, skip_serializing_if = "is_default")]
    pub(crate) is_last_attempt: bool,
    /// The name that the job had when the run began, if the job has since been renamed. The run's id keeps that name,
    /// because the id is the idempotency key of all attempts.
    #[serde(rename = "job", default, skip_serializing_if = "is_default")]
    pub(crate) former_name: Option<String>,
}

impl OpenRun {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.token.is_some()
    }

    /// Whether the latest attempt follows a failure, and the run was never interrupted.
    pub(super) fn is_retry(&self) -> bool {
        self.attempt > 1 && !self.was_interrupted
    }

    /// Whether the run is in the way of due occurrences. A run that waits for a retry is, unless it is backfilled.
    pub(super) fn occupies_slot(&self) -> bool {
        self.is_in_progress() || !self.occurrence.is_backfilled()
    }

    /// When the next attempt may start. `None` while an attempt is in progress.
    pub(crate) fn retry_at(&self) -> Option<Timestamp> {
        if self.is_in_progress() { None } else { Some(self.at) }
    }
}

/// Work that continues after its run has returned successfully, such as a process that the run has spawned. The fields
/// are the run's occurrence, its number of attempts, and the fencing token of its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Background(pub(crate) Occurrence, pub(crate) u32, pub(crate) u64);

impl Background {
    pub(super) fn occurrence(&self) -> Occurrence {
        self.0
    }

    pub(super) fn attempts(&self) -> u32 {
        self.1
    }

    pub(super) fn token(&self) -> u64 {
        self.2
    }
}

/// The final result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RunOutcome {
    Succeeded,
    /// The run returned an error, panicked, or timed out.
    Failed,
    /// The run was cancelled by an operator, or by the overlap policy in favour of a newer occurrence.
    Cancelled,
    /// The run's leader crashed or lost its lease, so it is unknown whether the run did its work.
    Interrupted,
}

impl RunOutcome {
    pub(crate) const ALL: [Self; 4] = [Self::Succeeded, Self::Failed, Self::Cancelled, Self::Interrupted];

    /// The name of the outcome in metrics and in records.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Interrupted => "interrupted",
        }
    }
}

/// A finished run. It is stored as an array without field names, so that the record fits in one DynamoDB write capacity
/// unit (1 KB).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "PastRunFields", from = "PastRunFields")]
pub(crate) struct PastRun {
    pub(crate) occurrence: Occurrence,
    pub(crate) outcome: RunOutcome,
    pub(crate) attempts: u32,
    /// When the run's last attempt started.
    pub(crate) started: Timestamp,
    pub(crate) ended: Timestamp,
}

type PastRunFields = (Occurrence, RunOutcome, u32, Timestamp, Timestamp);

impl From<PastRun> for PastRunFields {
    fn from(run: PastRun) -> Self {
        (run.occurrence, run.outcome, run.attempts, run.started, run.ended)
    }
}

impl From<PastRunFields> for PastRun {
    fn from((occurrence, outcome, attempts, started, ended): PastRunFields) -> Self {
        Self { occurrence, outcome, attempts, started, ended }
    }
}

/// The latest run that failed or was interrupted. The fields are its end time in Unix seconds, its host, and its error
/// message.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LastFailure(pub(crate) i64, pub(crate) Option<String>, pub(crate) Option<String>);

/// Why an occurrence was skipped instead of run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum MissReason {
    /// An earlier run of the job was in progress.
    Overlap,
    /// The occurrence could not start in time, because there was no leader or a backfilled run was in progress.
    Late,
    /// An operator had paused the job.
    Paused,
    /// The job got another timetable before the occurrence could start.
    Rescheduled,
}

impl MissReason {
    pub(crate) const ALL: [Self; 4] = [Self::Overlap, Self::Late, Self::Paused, Self::Rescheduled];

    /// The name of the reason in metrics and in records.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Overlap => "overlap",
            Self::Late => "late",
            Self::Paused => "paused",
            Self::Rescheduled => "rescheduled",
        }
    }
}

/// Counts a job's runs by outcome, and its missed occurrences by reason. The counters are part of the record, so that
/// no occurrence goes uncounted when a leader crashes (S3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Totals {
    /// How many occurrences of the timetable were started. Further attempts of a run are not counted.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) scheduled: u64,
    /// How many triggered or backfilled runs were started.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) requested: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) succeeded: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) failed: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) cancelled: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) interrupted: u64,
    // The remaining fields count missed occurrences, one field for each `MissReason`.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) overlap: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) late: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) paused: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) rescheduled: u64,
}

impl Totals {
    /// How many runs have ended with this outcome.
    pub(crate) fn ended(mut self, outcome: RunOutcome) -> u64 {
        *self.ended_mut(outcome)
    }

    /// How many occurrences were missed for this reason.
    pub(crate) fn missed(mut self, reason: MissReason) -> u64 {
        *self.missed_mut(reason)
    }

    fn ended_mut(&mut self, outcome: RunOutcome) -> &mut u64 {
        match outcome {
            RunOutcome::Succeeded => &mut self.succeeded,
            RunOutcome::Failed => &mut self.failed,
            RunOutcome::Cancelled => &mut self.cancelled,
            RunOutcome::Interrupted => &mut self.interrupted,
        }
    }

    fn missed_mut(&mut self, reason: MissReason) -> &mut u64 {
        match reason {
            MissReason::Overlap => &mut self.overlap,
            MissReason::Late => &mut self.late,
            MissReason::Paused => &mut self.paused,
            MissReason::Rescheduled => &mut self.rescheduled,
        }
    }
}

/// The contents of one job's record.
///
/// Some fields refer to a finished run by its *sequence number*: its position among all finished runs of the job,
/// counting from 1.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct JobState {
    /// The fencing token of the leader that wrote this state.
    pub(crate) token: u64,
    /// The job's timetable, in the form of [`Timetable::as_str`].
    pub(crate) timetable: String,
    /// All occurrences up to and including this time have been started or skipped.
    pub(crate) decided: Timestamp,
    /// The end of the backlog: the occurrences that became due while no run could start, such as during a failover.
    /// They queue behind the runs in progress. The overlap policy only skips occurrences after this time.
    pub(crate) backlog: Timestamp,
    pub(crate) open: Vec<OpenRun>,
    /// The latest finished runs, oldest first.
    pub(crate) past: Vec<PastRun>,
    /// How many consecutive runs have not succeeded, including those that an operator has cancelled.
    pub(crate) failures: u32,
    pub(crate) totals: Totals,
    /// Whether a leader has confirmed that the job is paused.
    #[serde(rename = "paused", default, skip_serializing_if = "is_default")]
    pub(crate) is_paused: bool,
    /// The id of the latest resume request that a leader has applied to this record.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) resumed: Timestamp,
    /// The id of the latest trigger or backfill request that a leader has *served*: it has recorded the start of the
    /// triggered run or its withdrawal, or added the backfill to `backfills`. Requests are served in the order of their
    /// ids.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) served: Timestamp,
    /// The triggers after the first id, up to and including the second id, were cancelled before they had started.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) withdrawn: Option<(Timestamp, Timestamp)>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) backfills: Vec<Backfill>,
    /// Periods after `decided` whose occurrences have already been dropped and counted as missed, because of a pause,
    /// a new timetable or an overlap. `decided` can't advance past them while an earlier occurrence may still run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) gaps: Vec<Gap>,
    /// A period in which occurrences had to wait only because of a backfill, or because a removed job that may be an
    /// earlier version of this job was still running. That wait does not count as lateness.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) held: Option<(Timestamp, Timestamp)>,
    /// The error message of the latest failed attempt. It is cleared when a run succeeds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) failure: Option<String>,
    /// Earlier values of `failure`, which explain the failed runs in `past`. Each message is paired with the sequence
    /// number of the last run to which it applies.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) reasons: Vec<(u64, Option<String>)>,
    /// The host that executes the runs in progress.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) host: Option<String>,
    /// The end time, in Unix seconds, of the latest successful run that has dropped out of `past`. It is only kept
    /// while `past` may have no other success.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) succeeded: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) failed: Option<LastFailure>,
    /// The time of the latest missed occurrence for each [`MissReason`], in Unix seconds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) missed: BTreeMap<String, i64>,
    /// The sequence numbers of the runs in `past` that an operator has cancelled.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) aborted: Vec<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) background: Vec<Background>,
    /// The sequence numbers of the runs in `past` that returned successfully, but left work running in the background
    /// that was then stopped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) stopped: Vec<u64>,
    /// A period in which a leader was draining, so that no other process could start the job. Waiting during this
    /// period does not make an occurrence late.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) drain: Option<(Timestamp, Timestamp)>,
    /// Whether this record is a tombstone, because the job was renamed and its state has moved to the new name.
    #[serde(rename = "moved", default, skip_serializing_if = "is_default")]
    pub(crate) has_moved: bool,
}

/// Default values are left out of the stored record, so that it fits in one DynamoDB write capacity unit (1 KB).
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl JobState {
    /// Creates the state of a new job, for which only occurrences after `now` become due.
    pub(crate) fn new(timetable: String, now: Timestamp) -> Self {
        Self {
            token: 0,
            timetable,
            decided: now,
            backlog: now,
            open: Vec::new(),
            past: Vec::new(),
            failures: 0,
            totals: Totals::default(),
            is_paused: false,
            resumed: Timestamp::UNIX_EPOCH,
            served: Timestamp::UNIX_EPOCH,
            withdrawn: None,
            backfills: Vec::new(),
            gaps: Vec::new(),
            held: None,
            failure: None,
            reasons: Vec::new(),
            host: None,
            succeeded: None,
            failed: None,
            missed: BTreeMap::new(),
            aborted: Vec::new(),
            background: Vec::new(),
            stopped: Vec::new(),
            drain: None,
            has_moved: false,
        }
    }

    /// When the latest successful run ended.
    pub(crate) fn last_success(&self) -> Option<Timestamp> {
        match self.past.iter().rfind(|run| run.outcome == RunOutcome::Succeeded) {
            Some(run) => Some(run.ended),
            None => Timestamp::from_second(self.succeeded?).ok(),
        }
    }

    /// How many consecutive runs have not succeeded, without those that an operator has cancelled. It is at least 1 if
    /// an attempt has failed since the last success.
    ///
    /// Only `past` shows who has cancelled a run. So the count can be too high in a longer series with a real failure.
    pub(crate) fn consecutive_failures(&self) -> u32 {
        let unsuccessful = self.numbered_past().filter(|(_, run)| run.outcome != RunOutcome::Succeeded);
        let numbers: Vec<u64> = unsuccessful.map(|(number, _)| number).collect();
        let series = &numbers[numbers.len().saturating_sub(self.failures as usize)..];
        let cancelled = series.iter().filter(|number| self.aborted.contains(number)).count();
        if cancelled == 0 {
            return self.failures;
        }

        let last_success = self.last_success().map(|time| time.as_second());
        let has_failed_run = self.failed.as_ref().is_some_and(|failed| Some(failed.0) >= last_success);
        if cancelled == series.len() && !has_failed_run && self.failure.is_none() {
            return 0;
        }
        self.failures.saturating_sub(u32::try_from(cancelled).unwrap_or_default()).max(1)
    }

    /// The time of the latest occurrence that was missed for this reason.
    pub(crate) fn last_missed(&self, reason: MissReason) -> Option<Timestamp> {
        let second = self.missed.get(reason.as_str())?;
        Timestamp::from_second(*second).ok()
    }

    /// Whether an occurrence was missed because of lateness or overlap, and no run has succeeded since.
    pub(crate) fn is_behind(&self) -> bool {
        self.last_missed(MissReason::Late).max(self.last_missed(MissReason::Overlap)) > self.last_success()
    }

    /// If a leader with a fast clock has started or skipped future occurrences, returns the time until which the job
    /// will not run. The record does not tell which of those occurrences have run, so none of them may run again (S2).
    pub(crate) fn ahead_until(&self, timetable: &Timetable, now: Timestamp) -> Option<Timestamp> {
        let until = self.gaps.iter().map(|gap| gap.until).fold(self.decided, Timestamp::max);
        let soon = now.checked_add(ON_TIME_TOLERANCE).ok()?;
        let has_decided_future = soon < until && timetable.next_after(soon).is_some_and(|next| next <= until);
        if has_decided_future { Some(until) } else { None }
    }

    /// How late the occurrence at `at` is, not counting the time that it had to wait for a backfill or a drain (S6).
    pub(super) fn lateness(&self, at: Timestamp, now: Timestamp) -> SignedDuration {
        let since = self.held_until(at).unwrap_or(at);
        let drain_wait = self.drain.map(|(from, until)| until.min(now).duration_since(from.max(since)));
        now.duration_since(since) - drain_wait.unwrap_or_default().max(SignedDuration::ZERO)
    }

    /// Whether the record shows that the trigger with this id has never started, and never will.
    pub(crate) fn is_withdrawn(&self, trigger: Timestamp) -> bool {
        self.withdrawn.is_some_and(|(after, until)| after < trigger && trigger <= until)
    }

    pub(crate) fn open_run(&self, occurrence: Occurrence) -> Option<&OpenRun> {
        self.open.iter().find(|run| run.occurrence == occurrence)
    }

    pub(super) fn is_backfilling(&self) -> bool {
        self.open.iter().any(|run| run.is_in_progress() && run.occurrence.is_backfilled())
    }

    /// The time of the next retry after `now`. Overdue retries need no timer, because they wait for another run to end.
    pub(super) fn next_retry(&self, now: Timestamp) -> Option<Timestamp> {
        self.open.iter().filter_map(OpenRun::retry_at).filter(|at| *at > now).min()
    }

    /// If the occurrence at `at` became due while a backfill or the run of a removed job kept this job from starting,
    /// returns the end of that period. See [`held`](Self::held).
    pub(super) fn held_until(&self, at: Timestamp) -> Option<Timestamp> {
        let (from, until) = self.held?;
        if (from..=until).contains(&at) { Some(until) } else { None }
    }

    /// How late `run` started, if it is the first attempt of a scheduled run that a backfill has delayed.
    pub(crate) fn delay(&self, run: &OpenRun) -> Option<SignedDuration> {
        let Occurrence::Scheduled(at) = run.occurrence else { return None };
        let is_first_attempt = run.attempt == 1 && run.is_in_progress();
        if is_first_attempt && self.held_until(at).is_some() { Some(run.at.duration_since(at)) } else { None }
    }

    /// At the end of an attempt, sets [`held`](Self::held) to the period in which the job was only busy because of a
    /// backfill, so that occurrences from that period are not skipped as late or overlapping. The period is the whole
    /// of a backfilled run, or the last part of a run that a backfill delayed.
    pub(super) fn update_held(&mut self, occurrence: Occurrence, now: Timestamp) {
        let Some(run) = self.open_run(occurrence) else { return };
        let from = match occurrence {
            Occurrence::Backfilled(_) => Some(run.at),
            _ => self.delay(run).and_then(|delay| now.checked_sub(delay).ok()),
        };

        self.held = match from {
            Some(from) => Some((from, now)),
            None => self.held.filter(|(_, until)| *until > self.decided),
        };
    }

    /// How many runs have ended, which is also the sequence number of the latest finished run.
    pub(crate) fn ended_runs(&self) -> u64 {
        RunOutcome::ALL.into_iter().map(|outcome| self.totals.ended(outcome)).sum()
    }

    /// Returns the runs in `past` with their sequence numbers.
    fn numbered_past(&self) -> impl Iterator<Item = (u64, &PastRun)> {
        let first = self.ended_runs().saturating_sub(self.past.len() as u64) + 1;
        (first..).zip(&self.past)
    }

    /// Returns the runs in `past`. A run comes with an explanation if it failed, an operator cancelled it, or its
    /// background work was stopped.
    pub(crate) fn past_with_reasons(&self) -> impl Iterator<Item = (&PastRun, Option<&str>)> {
        self.numbered_past().map(|(number, run)| (run, self.reason_of(number, run)))
    }

    fn reason_of(&self, number: u64, run: &PastRun) -> Option<&str> {
        let earlier = self.reasons.iter().find(|(last, _)| number <= *last);
        let error = earlier.map_or(&self.failure, |(_, error)| error);

        if run.outcome == RunOutcome::Failed && error.is_some() {
            error.as_deref()
        } else if self.aborted.contains(&number) {
            Some("an operator cancelled it")
        } else if self.stopped.contains(&number) {
            Some(BACKGROUND_STOPPED)
        } else {
            None
        }
    }

    /// Sets the error message of the latest attempt, or clears it after a success. The previous message moves to
    /// `reasons` if a failed run in `past` still needs it.
    pub(super) fn set_failure(&mut self, error: Option<String>) {
        let previous = std::mem::replace(&mut self.failure, error);

        let failed_runs = self.numbered_past().filter(|(_, run)| run.outcome == RunOutcome::Failed);
        let last_failed = failed_runs.map(|(number, _)| number).last();
        let last_explained = self.reasons.last().map(|(last, _)| *last);
        if previous != self.failure && last_failed > last_explained {
            // Consecutive failures with the same message share one entry.
            self.reasons.pop_if(|(_, error)| *error == previous);
            self.reasons.push((self.ended_runs(), previous));
        }
    }

    /// Counts `count` occurrences as missed. `last` is the time of the latest of them.
    pub(super) fn count_missed(&mut self, reason: MissReason, count: u64, last: Timestamp) {
        if count > 0 {
            self.missed.insert(reason.as_str().to_owned(), last.as_second());
        }
        let total = self.totals.missed_mut(reason);
        *total = total.saturating_add(count);
    }

    /// Records the start of a run's first or next attempt.
    pub(super) fn start(&mut self, occurrence: Occurrence, token: u64, is_repeatable: bool, now: Timestamp) {
        let index = self.open.iter().position(|run| run.occurrence == occurrence);
        let previous = index.map(|index| self.open.remove(index));
        if previous.is_none() {
            match occurrence {
                Occurrence::Scheduled(at) => {
                    self.decided = at;
                    self.totals.scheduled += 1;
                }
                Occurrence::Backfilled(_) | Occurrence::Triggered(_) => self.totals.requested += 1,
            }
        }

        self.open.push(OpenRun {
            occurrence,
            attempt: previous.as_ref().map_or(1, |run| run.attempt.saturating_add(1)),
            token: Some(token),
            at: now,
            is_repeatable,
            was_interrupted: previous.as_ref().is_some_and(|run| run.was_interrupted),
            is_draining: false,
            is_last_attempt: false,
            former_name: previous.and_then(|run| run.former_name),
        });
    }

    /// Marks a run as interrupted by a crash, a lost lease or an outage, and schedules its next attempt at `at`.
    pub(super) fn requeue_interrupted(&mut self, occurrence: Occurrence, at: Timestamp) {
        if let Some(run) = self.open.iter_mut().find(|run| run.occurrence == occurrence) {
            run.token = None;
            run.at = at;
            run.was_interrupted = true;
        }
    }

    /// Marks an open run as no longer in progress, and schedules its next attempt at `at`.
    pub(super) fn requeue(&mut self, occurrence: Occurrence, at: Timestamp) {
        if let Some(run) = self.open.iter_mut().find(|run| run.occurrence == occurrence) {
            run.token = None;
            run.at = at;
        }
    }

    /// Ends a run that an operator has cancelled. If one of its attempts has failed, that is the job's last failure.
    pub(super) fn abort(&mut self, occurrence: Occurrence, retries: Retries, now: Timestamp) {
        let is_retry = |run: &OpenRun| run.attempt > 1 && self.failure.is_some();
        let has_failed = self.open_run(occurrence).is_some_and(|run| self.has_failed(run) || is_retry(run));

        self.reset_start_if_waiting(occurrence, now);
        self.end(occurrence, RunOutcome::Cancelled, retries, now);
        self.aborted.push(self.ended_runs());

        if has_failed {
            self.failed = Some(self.new_last_failure(self.failure.as_deref(), now));
        }
    }

    /// Ends a run without a further attempt. The run must not be in progress in this process.
    pub(super) fn abandon(&mut self, run: &OpenRun, now: Timestamp) {
        let outcome = if self.has_failed(run) { RunOutcome::Failed } else { RunOutcome::Interrupted };
        let no_retries = Retries { at_most: 0, pause: Duration::ZERO };
        self.reset_start_if_waiting(run.occurrence, now);
        self.end(run.occurrence, outcome, no_retries, now);
    }

    /// Whether `run` waits for its next attempt because it has failed, and not because it was interrupted.
    pub(super) fn has_failed(&self, run: &OpenRun) -> bool {
        !run.is_in_progress() && !run.was_interrupted && self.failure.is_some()
    }

    /// Makes a run that is waiting for a retry enter `past` with a duration of zero. Otherwise the time since its retry
    /// was due would count as running time, and occurrences in that time as overlapping.
    fn reset_start_if_waiting(&mut self, occurrence: Occurrence, now: Timestamp) {
        for run in &mut self.open {
            if run.occurrence == occurrence && !run.is_in_progress() {
                run.at = now;
            }
        }
    }

    pub(super) fn has_background(&self, occurrence: Occurrence) -> bool {
        self.background.iter().any(|work| work.occurrence() == occurrence)
    }

    /// Ends a successful run that has left work running in the background, and tracks that work in the record so that
    /// the run can still count as interrupted if the work is stopped.
    pub(super) fn end_with_background(&mut self, occurrence: Occurrence, retries: Retries, now: Timestamp) {
        let work = self.open_run(occurrence).and_then(|run| Some(Background(occurrence, run.attempt, run.token?)));
        if self.background.len() < MAX_BACKGROUND && !self.has_background(occurrence) {
            self.background.extend(work);
        }

        // Keep the count of consecutive failures until the background work has finished too. Otherwise a job whose
        // background work is always stopped would look healthy after each run.
        let failures = self.failures;
        self.end(occurrence, RunOutcome::Succeeded, retries, now);
        self.failures = failures;
    }

    /// Records that the work that a successful run left running in the background has finished successfully too.
    pub(super) fn finish_background(&mut self, occurrence: Occurrence) {
        self.background.retain(|work| work.occurrence() != occurrence);
        if self.past.last().is_some_and(|latest| latest.outcome == RunOutcome::Succeeded) {
            self.failures = 0;
            self.set_failure(None);
        }
    }

    /// Records that the work that a successful run left running in the background was stopped before it finished. The
    /// run's outcome changes from succeeded to interrupted, but the run is not repeated.
    pub(super) fn stop_background(&mut self, occurrence: Occurrence, error: &str, now: Timestamp) {
        self.background.retain(|work| work.occurrence() != occurrence);

        let is_this_run = |run: &PastRun| run.occurrence == occurrence && run.outcome == RunOutcome::Succeeded;
        if let Some(index) = self.past.iter().rposition(is_this_run) {
            let number = self.numbered_past().nth(index).map(|(number, _)| number);
            self.stopped.extend(number);
            self.past[index].outcome = RunOutcome::Interrupted;
        }
        self.totals.succeeded = self.totals.succeeded.saturating_sub(1);
        self.totals.interrupted += 1;

        self.failures = self.failures.saturating_add(1);
        self.set_failure(Some(error.to_owned()));
        self.failed = Some(self.new_last_failure(Some(error), now));
    }

    /// Records the end of an attempt. If the attempt has failed and a retry is allowed, the run stays open.
    pub(super) fn end(&mut self, occurrence: Occurrence, outcome: RunOutcome, retries: Retries, now: Timestamp) {
        let Some(index) = self.open.iter().position(|run| run.occurrence == occurrence) else { return };

        let run = &mut self.open[index];
        if outcome == RunOutcome::Failed
            && !run.is_last_attempt
            && let Some(backoff) = retries.pause_after(run.attempt)
            && let Ok(retry_at) = now.checked_add(backoff)
        {
            run.token = None;
            run.at = retry_at;
            return;
        }

        let run = self.open.remove(index);
        self.past.push(PastRun { occurrence, outcome, attempts: run.attempt, started: run.at, ended: now });
        *self.totals.ended_mut(outcome) += 1;
        self.failures = if outcome == RunOutcome::Succeeded { 0 } else { self.failures.saturating_add(1) };
        match outcome {
            RunOutcome::Failed => self.failed = Some(self.new_last_failure(self.failure.as_deref(), now)),
            RunOutcome::Interrupted => self.failed = Some(self.new_last_failure(Some(outcome.as_str()), now)),
            RunOutcome::Succeeded | RunOutcome::Cancelled => {}
        }

        self.trim_past();
    }

    fn new_last_failure(&self, error: Option<&str>, now: Timestamp) -> LastFailure {
        let error = error.map(|error| error.chars().take(MAX_LAST_FAILURE_CHARS).collect());
        LastFailure(now.as_second(), self.host.clone(), error)
    }

    /// Drops the oldest runs from `past`, along with the entries that refer to them.
    fn trim_past(&mut self) {
        let is_success = |run: &PastRun| run.outcome == RunOutcome::Succeeded;
        let excess = self.past.len().saturating_sub(MAX_PAST_RUNS);
        let dropped_success = self.past.drain(..excess).rfind(is_success);

        // A success in `past` is not final while background work is in progress, because that work may be stopped.
        let has_final_success = self.background.is_empty() && self.past.iter().any(is_success);
        if has_final_success {
            self.succeeded = None;
        } else if let Some(run) = dropped_success {
            self.succeeded = Some(run.ended.as_second());
        }

        let last_dropped = self.ended_runs().saturating_sub(MAX_PAST_RUNS as u64);
        self.reasons.retain(|(last, _)| *last > last_dropped);
        self.aborted.retain(|number| *number > last_dropped);
        self.stopped.retain(|number| *number > last_dropped);
    }
}
