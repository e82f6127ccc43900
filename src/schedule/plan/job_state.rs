//! The state of one job, as its record in the table keeps it, and how runs change it.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::backfill::Backfill;
use super::occurrence::Occurrence;
use super::policy::PUNCTUAL;
use super::policy::Retries;
use super::timetable::{Gap, Timetable};

/// How many finished runs a record keeps. With more, each write would use more than one capacity unit.
const HISTORY: usize = 5;
/// How many characters of its reason the last failure keeps. It stays in the record however well the job runs later.
const KEPT_REASON: usize = 60;

/// Of how many runs a record keeps the background work, so that it stays small.
const MAX_BACKGROUND: usize = 100;
/// The reason of a run that has succeeded, and whose background work has not finished.
pub(crate) const BACKGROUND_STOPPED: &str = "its background work was stopped";

/// A run that has started and has no final result yet.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct OpenRun {
    #[serde(rename = "run")]
    pub(crate) occurrence: Occurrence,
    /// Counts from 1. A repeated run has the next number.
    pub(crate) attempt: u32,
    /// The fencing token of the leader that runs it. `None` while it waits for its next attempt.
    pub(crate) token: Option<u64>,
    /// When this attempt started, or when the next one may.
    pub(crate) at: Timestamp,
    /// Whether the leader that runs it would repeat it after an interruption. Later versions of the job may decide
    /// otherwise.
    #[serde(rename = "repeatable", default, skip_serializing_if = "is_default")]
    pub(crate) is_repeatable: bool,
    /// An earlier attempt was interrupted. It may have had its effect.
    #[serde(rename = "interrupted", default, skip_serializing_if = "is_default")]
    pub(crate) was_interrupted: bool,
    /// Its leader has lived to see the end of its term, so this attempt has not crashed it.
    #[serde(rename = "draining", default, skip_serializing_if = "is_default")]
    pub(crate) is_draining: bool,
    /// It was a run of another job, perhaps, so this one must not try it again (S9).
    #[serde(rename = "last", default, skip_serializing_if = "is_default")]
    pub(crate) is_last_attempt: bool,
}

/// A run that has succeeded while work of it goes on in the background: its attempts, and the fencing token of its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Background(pub(crate) Occurrence, pub(crate) u32, pub(crate) u64);

impl OpenRun {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.token.is_some()
    }

    /// When it is tried again, if it is not in progress.
    pub(crate) fn retry_at(&self) -> Option<Timestamp> {
        self.token.is_none().then_some(self.at)
    }
}

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RunOutcome {
    Succeeded,
    /// It returned an error, panicked, or took too long.
    Failed,
    /// An operator has cancelled it, or the next occurrence was due and the job prefers the newer one.
    Cancelled,
    /// Its leader has crashed or lost its lease. Whether it had an effect is unknown.
    Interrupted,
}

impl RunOutcome {
    pub(crate) const ALL: [Self; 4] = [Self::Succeeded, Self::Failed, Self::Cancelled, Self::Interrupted];

    /// The label in metrics, and the text in records.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Interrupted => "interrupted",
        }
    }
}

/// A run that is over. Records have a list of its fields, without their names, so that a write uses one capacity unit.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "PastRunFields", from = "PastRunFields")]
pub(crate) struct PastRun {
    pub(crate) occurrence: Occurrence,
    pub(crate) outcome: RunOutcome,
    pub(crate) attempts: u32,
    /// When its last attempt started.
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

/// The latest run that has failed or was interrupted: when it ended in seconds since 1970, on which host, and why.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LastFailure(pub(crate) i64, pub(crate) Option<String>, pub(crate) Option<String>);

/// Why occurrences never run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum MissReason {
    /// An earlier run of the job was in progress.
    Overlap,
    /// They could not start in time: nobody led, or a backfilled run was in progress.
    Late,
    /// An operator had paused the job.
    Paused,
    /// The job got another timetable before they could start.
    Rescheduled,
}

impl MissReason {
    pub(crate) const ALL: [Self; 4] = [Self::Overlap, Self::Late, Self::Paused, Self::Rescheduled];

    /// The label in metrics, and the name in records.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Overlap => "overlap",
            Self::Late => "late",
            Self::Paused => "paused",
            Self::Rescheduled => "rescheduled",
        }
    }
}

/// What has become of all occurrences of a job. The record keeps it, so that no crash hides any (S3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Totals {
    /// Occurrences of the timetable that were started. Repetitions do not count.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) scheduled: u64,
    /// Runs that operators have asked for.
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
    /// Occurrences that never run, by reason.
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
    /// Runs with this outcome.
    pub(crate) fn ended(mut self, outcome: RunOutcome) -> u64 {
        *self.of_outcome(outcome)
    }

    /// Occurrences that never run for this reason.
    pub(crate) fn missed(mut self, why: MissReason) -> u64 {
        *self.of_reason(why)
    }

    fn of_outcome(&mut self, outcome: RunOutcome) -> &mut u64 {
        match outcome {
            RunOutcome::Succeeded => &mut self.succeeded,
            RunOutcome::Failed => &mut self.failed,
            RunOutcome::Cancelled => &mut self.cancelled,
            RunOutcome::Interrupted => &mut self.interrupted,
        }
    }

    fn of_reason(&mut self, why: MissReason) -> &mut u64 {
        match why {
            MissReason::Overlap => &mut self.overlap,
            MissReason::Late => &mut self.late,
            MissReason::Paused => &mut self.paused,
            MissReason::Rescheduled => &mut self.rescheduled,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct JobState {
    /// The fencing token of the leader that has written it.
    pub(crate) token: u64,
    /// The timetable as text.
    pub(crate) timetable: String,
    /// Every occurrence of the timetable until here was started or left out.
    pub(crate) decided: Timestamp,
    /// Occurrences until here were due when runs could start again after a gap. They wait for their turn, whatever is in
    /// progress. Later ones follow the overlap policy.
    pub(crate) backlog: Timestamp,
    pub(crate) open: Vec<OpenRun>,
    /// The latest runs, the newest last.
    pub(crate) past: Vec<PastRun>,
    /// Runs in a row that have not succeeded.
    pub(crate) failures: u32,
    pub(crate) totals: Totals,
    /// Whether a leader has seen that the job is paused.
    #[serde(rename = "paused", default, skip_serializing_if = "is_default")]
    pub(crate) is_paused: bool,
    /// The id of the request that ended the last pause, if a leader has followed it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) resumed: Timestamp,
    /// The id of the last request of an operator that was served.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) served: Timestamp,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) backfills: Vec<Backfill>,
    /// What was dropped, and counted, after `decided`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) gaps: Vec<Gap>,
    /// Between these times only a backfill, or the run of a removed job, kept occurrences from starting.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) held: Option<(Timestamp, Timestamp)>,
    /// Why the last failed attempt has failed, until a run succeeds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) failure: Option<String>,
    /// Earlier values of `failure` that runs in `past` need, each with the number of runs that had ended when it changed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) reasons: Vec<(u64, Option<String>)>,
    /// Where the runs in progress are.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) host: Option<String>,
    /// When the last successful run ended, in seconds since 1970, if `past` has none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) succeeded: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) failed: Option<LastFailure>,
    /// For each reason the latest occurrence that was missed, in seconds since 1970.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) missed: BTreeMap<String, i64>,
    /// The numbers of the runs in `past` that an operator has cancelled.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) aborted: Vec<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) background: Vec<Background>,
    /// The numbers of the runs in `past` whose background work was stopped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) stopped: Vec<u64>,
    /// Between these times a leader was draining, and no other one could start the job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) drain: Option<(Timestamp, Timestamp)>,
    /// The job goes on under another name.
    #[serde(rename = "moved", default, skip_serializing_if = "is_default")]
    pub(crate) has_moved: bool,
}

/// Such values are left out of the record, so that a write uses one capacity unit.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl JobState {
    /// The state of a new job: nothing before `now` is due.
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

    /// When the last successful run ended.
    pub(crate) fn last_success(&self) -> Option<Timestamp> {
        let listed = self.past.iter().rfind(|run| run.outcome == RunOutcome::Succeeded).map(|run| run.ended);
        listed.or_else(|| Timestamp::from_second(self.succeeded?).ok())
    }

    /// The latest occurrence that was missed for this reason.
    pub(crate) fn last_missed(&self, why: MissReason) -> Option<Timestamp> {
        Timestamp::from_second(*self.missed.get(why.as_str())?).ok()
    }

    /// Whether an occurrence was missed against the will of operators, and no run has succeeded since.
    pub(crate) fn is_behind(&self) -> bool {
        self.last_missed(MissReason::Late).max(self.last_missed(MissReason::Overlap)) > self.last_success()
    }

    /// Until when the job stands still, if a leader whose clock was ahead has decided about occurrences that are still
    /// to come. Nobody can tell which of them have run, so they stay decided (S2).
    pub(crate) fn ahead_until(&self, timetable: &Timetable, now: Timestamp) -> Option<Timestamp> {
        let until = self.gaps.iter().map(|gap| gap.until).fold(self.decided, Timestamp::max);
        let soon = now.checked_add(PUNCTUAL).ok().filter(|soon| *soon < until)?;
        timetable.next_after(soon).filter(|next| *next <= until).map(|_| until)
    }

    /// S6: how long an occurrence has waited, without the time for which a backfill or a drain has held it back.
    pub(super) fn lateness(&self, at: Timestamp, now: Timestamp) -> SignedDuration {
        let since = self.held_until(at).unwrap_or(at);
        let drained = self.drain.map(|(from, until)| until.min(now).duration_since(from.max(since)));
        now.duration_since(since) - drained.unwrap_or_default().max(SignedDuration::ZERO)
    }

    /// The run for this occurrence, if it has started and has no final result yet.
    pub(super) fn open_run(&self, occurrence: Occurrence) -> Option<&OpenRun> {
        self.open.iter().find(|run| run.occurrence == occurrence)
    }

    /// When the next run after `now` is tried again. Earlier ones wait for others to end.
    pub(super) fn next_retry(&self, now: Timestamp) -> Option<Timestamp> {
        self.open.iter().filter_map(OpenRun::retry_at).filter(|at| *at > now).min()
    }

    /// Until when a backfill has kept this occurrence waiting, if it has.
    pub(super) fn held_until(&self, at: Timestamp) -> Option<Timestamp> {
        self.held.filter(|(from, until)| (*from..=*until).contains(&at)).map(|(_, until)| until)
    }

    /// By how much a backfill has delayed this regular run, if it has.
    pub(crate) fn delay(&self, run: &OpenRun) -> Option<SignedDuration> {
        let Occurrence::Scheduled(at) = run.occurrence else { return None };
        self.held_until(at).filter(|_| run.attempt == 1 && run.is_in_progress()).map(|_| run.at.duration_since(at))
    }

    /// An attempt of this leader has ended. Notes for how long the job would have been free without a backfill.
    pub(super) fn note_held(&mut self, occurrence: Occurrence, now: Timestamp) {
        let Some(run) = self.open_run(occurrence) else { return };
        let from = match occurrence {
            Occurrence::Backfilled(_) => Some(run.at),
            _ => self.delay(run).and_then(|delay| now.checked_sub(delay).ok()),
        };
        self.held = from.map(|from| (from, now)).or(self.held.filter(|(_, until)| *until > self.decided));
    }

    /// All runs that have ended.
    pub(crate) fn ended_runs(&self) -> u64 {
        RunOutcome::ALL.into_iter().map(|outcome| self.totals.ended(outcome)).sum()
    }

    /// The latest runs, each with its number among all that have ended, from 1.
    fn numbered(&self) -> impl Iterator<Item = (u64, &PastRun)> {
        (self.ended_runs().saturating_sub(self.past.len() as u64) + 1..).zip(&self.past)
    }

    /// The latest runs, each with the reason if it has failed, an operator has cancelled it, or its background work was
    /// stopped.
    pub(crate) fn past_with_reasons(&self) -> impl Iterator<Item = (&PastRun, Option<&str>)> {
        self.numbered().map(|(number, run)| {
            let why = self.reasons.iter().find(|(last, _)| number <= *last).map_or(&self.failure, |(_, why)| why);
            let aborted = self.aborted.contains(&number).then_some("an operator cancelled it");
            let stopped = self.stopped.contains(&number).then_some(BACKGROUND_STOPPED);
            (run, why.as_deref().filter(|_| run.outcome == RunOutcome::Failed).or(aborted).or(stopped))
        })
    }

    /// An attempt has failed for this reason, or has succeeded. A reason that repeats is stored once.
    pub(super) fn note_failure(&mut self, why: Option<String>) {
        let earlier = std::mem::replace(&mut self.failure, why);
        let failed =
            self.numbered().filter(|(_, run)| run.outcome == RunOutcome::Failed).map(|(number, _)| number).last();
        if earlier != self.failure && failed > self.reasons.last().map(|(last, _)| *last) {
            self.reasons.pop_if(|(_, why)| *why == earlier);
            self.reasons.push((self.ended_runs(), earlier));
        }
    }

    /// Counts occurrences that never run. `last` is the time of the latest one.
    pub(super) fn miss(&mut self, why: MissReason, number: u64, last: Timestamp) {
        if number > 0 {
            self.missed.insert(why.as_str().to_owned(), last.as_second());
        }
        let total = self.totals.of_reason(why);
        *total = total.saturating_add(number);
    }

    /// A run begins, for the first time or again.
    pub(super) fn start(&mut self, occurrence: Occurrence, token: u64, is_repeatable: bool, now: Timestamp) {
        let earlier =
            self.open.iter().position(|run| run.occurrence == occurrence).map(|place| self.open.remove(place));
        if earlier.is_none() {
            match occurrence {
                Occurrence::Scheduled(at) => {
                    self.decided = at;
                    self.totals.scheduled += 1;
                }
                Occurrence::Backfilled(_) | Occurrence::Triggered(_) => self.totals.requested += 1,
            }
        }
        let attempt = earlier.as_ref().map_or(1, |run| run.attempt.saturating_add(1));
        let was_interrupted = earlier.is_some_and(|run| run.was_interrupted);
        self.open.push(OpenRun {
            occurrence,
            attempt,
            token: Some(token),
            at: now,
            is_repeatable,
            was_interrupted,
            is_draining: false,
            is_last_attempt: false,
        });
    }

    /// The leader of this run has crashed or lost its lease, and the run may be repeated from this time on.
    pub(super) fn repeat(&mut self, occurrence: Occurrence, at: Timestamp) {
        if let Some(run) = self.open.iter_mut().find(|run| run.occurrence == occurrence) {
            (run.token, run.at, run.was_interrupted) = (None, at, true);
        }
    }

    /// A run that has started waits for its next attempt, which may begin at this time.
    pub(super) fn try_again(&mut self, occurrence: Occurrence, at: Timestamp) {
        if let Some(run) = self.open.iter_mut().find(|run| run.occurrence == occurrence) {
            (run.token, run.at) = (None, at);
        }
    }

    /// A run that an operator has cancelled has ended.
    pub(super) fn abort(&mut self, occurrence: Occurrence, retries: Retries, now: Timestamp) {
        self.stop_waiting(occurrence, now);
        self.end(occurrence, RunOutcome::Cancelled, retries, now);
        self.aborted.push(self.ended_runs());
    }

    /// Ends a run that is not in progress here, and that gets no further attempt.
    pub(super) fn give_up(&mut self, run: &OpenRun, now: Timestamp) {
        let outcome = if self.has_failed(run) { RunOutcome::Failed } else { RunOutcome::Interrupted };
        self.stop_waiting(run.occurrence, now);
        self.end(run.occurrence, outcome, Retries { at_most: 0, pause: Duration::ZERO }, now);
    }

    /// Whether this open run waits for a retry, and not because it was interrupted.
    pub(super) fn has_failed(&self, run: &OpenRun) -> bool {
        !run.is_in_progress() && !run.was_interrupted && self.failure.is_some()
    }

    /// A run that only waited was in nobody's way, however long ago its next attempt was due.
    fn stop_waiting(&mut self, occurrence: Occurrence, now: Timestamp) {
        let waiting = self.open.iter_mut().filter(|run| run.occurrence == occurrence && !run.is_in_progress());
        waiting.for_each(|run| run.at = now);
    }

    pub(super) fn has_background(&self, occurrence: Occurrence) -> bool {
        self.background.iter().any(|work| work.0 == occurrence)
    }

    /// A run has succeeded, and has left work in the background. Earlier failures count until that work has finished too.
    /// Otherwise a job whose background work is always stopped would be well at the start of each period.
    pub(super) fn end_with_background(&mut self, occurrence: Occurrence, retries: Retries, now: Timestamp) {
        let failures = self.failures;
        let work = self.open_run(occurrence).and_then(|run| Some(Background(occurrence, run.attempt, run.token?)));
        if self.background.len() < MAX_BACKGROUND && !self.has_background(occurrence) {
            self.background.extend(work);
        }
        self.end(occurrence, RunOutcome::Succeeded, retries, now);
        self.failures = failures;
    }

    /// The background work of a run has finished.
    pub(super) fn finish_background(&mut self, occurrence: Occurrence) {
        self.background.retain(|work| work.0 != occurrence);
        if self.past.last().is_some_and(|latest| latest.outcome == RunOutcome::Succeeded) {
            self.failures = 0;
            self.note_failure(None);
        }
    }

    /// The background work of a run was stopped, so the run has not succeeded after all. It is not repeated.
    pub(super) fn stop_background(&mut self, occurrence: Occurrence, why: &str, now: Timestamp) {
        self.background.retain(|work| work.0 != occurrence);
        let is_it = |run: &PastRun| run.occurrence == occurrence && run.outcome == RunOutcome::Succeeded;
        if let Some(place) = self.past.iter().rposition(is_it) {
            let number = self.numbered().nth(place).map(|(number, _)| number);
            self.stopped.extend(number);
            self.past[place].outcome = RunOutcome::Interrupted;
        }
        self.totals.succeeded = self.totals.succeeded.saturating_sub(1);
        self.totals.interrupted += 1;
        self.failures = self.failures.saturating_add(1);
        self.note_failure(Some(why.to_owned()));
        let why = why.chars().take(KEPT_REASON).collect();
        self.failed = Some(LastFailure(now.as_second(), self.host.clone(), Some(why)));
    }

    /// A run has ended. If it failed and may be tried again, it stays open.
    pub(super) fn end(&mut self, occurrence: Occurrence, outcome: RunOutcome, retries: Retries, now: Timestamp) {
        let Some(place) = self.open.iter().position(|run| run.occurrence == occurrence) else { return };
        let run = &mut self.open[place];
        let pause = retries.pause_after(run.attempt).filter(|_| outcome == RunOutcome::Failed && !run.is_last_attempt);
        if let Some(at) = pause.and_then(|pause| now.checked_add(pause).ok()) {
            (run.token, run.at) = (None, at);
            return;
        }
        let OpenRun { attempt: attempts, at: started, .. } = self.open.remove(place);
        *self.totals.of_outcome(outcome) += 1;
        self.failures = if outcome == RunOutcome::Succeeded { 0 } else { self.failures.saturating_add(1) };
        self.past.push(PastRun { occurrence, outcome, attempts, started, ended: now });
        if matches!(outcome, RunOutcome::Failed | RunOutcome::Interrupted) {
            let why = if outcome == RunOutcome::Failed { self.failure.as_deref() } else { Some(outcome.as_str()) };
            let why = why.map(|why| why.chars().take(KEPT_REASON).collect());
            self.failed = Some(LastFailure(now.as_second(), self.host.clone(), why));
        }
        let is_success = |run: &PastRun| run.outcome == RunOutcome::Succeeded;
        let dropped = self.past.drain(..self.past.len().saturating_sub(HISTORY)).rfind(is_success);
        // A success whose background work goes on may still turn out to be none.
        let is_needed = !self.background.is_empty() || !self.past.iter().any(is_success);
        self.succeeded = dropped.map(|run| run.ended.as_second()).or(self.succeeded).filter(|_| is_needed);
        let forgotten = self.ended_runs().saturating_sub(HISTORY as u64);
        self.reasons.retain(|(last, _)| *last > forgotten);
        self.aborted.retain(|number| *number > forgotten);
        self.stopped.retain(|number| *number > forgotten);
    }
}
