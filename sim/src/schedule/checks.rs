//! The ground truth about the runs of all jobs, and the checks that compare starts and records with it.
//!
//! The message of each check begins with the invariant that it checks (see `docs/internals/rules.md`).

use std::collections::BTreeMap;
use std::ops::Range;

use jiff::{SignedDuration, Timestamp};

use super::audit::{BusyHistory, Decision, SLACK, max_concurrent_runs, owed_timetable};
use super::crontab::CrontabCounts;
use super::handler::Handler;
use super::progress::find_overdue;
use super::scenario::{DAYS, Release};
use super::store::StoredJob;
use crate::plan::{Delivery, JobControl, JobState, MissReason, Occurrence, Policy, RunOutcome};
use crate::simulator::grouped;

/// Counts of events, which show that a simulation has exercised the scheduler.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    days: u64,
    terms: u64,
    reloads: u64,
    edits: u64,
    drains: u64,
    aborted: u64,
    hung: u64,
    started: u64,
    repeated: u64,
    interrupted: u64,
    missed: u64,
    requested: u64,
    crontab: CrontabCounts,
}

impl Counts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.days += other.days;
        self.terms += other.terms;
        self.reloads += other.reloads;
        self.edits += other.edits;
        self.drains += other.drains;
        self.aborted += other.aborted;
        self.hung += other.hung;
        self.started += other.started;
        self.repeated += other.repeated;
        self.interrupted += other.interrupted;
        self.missed += other.missed;
        self.requested += other.requested;
        self.crontab.add(&other.crontab);
    }

    pub(super) fn with_crontab(self, crontab: CrontabCounts) -> Self {
        Self { crontab, ..self }
    }

    pub(crate) fn text(&self) -> String {
        format!(
            "{days} days of six jobs in {terms} terms with {reloads} reloads, {edits} edits and {drains} long drains: \
             {started} runs started, of these {repeated} repeated and {requested} on request; {hung} hung, \
             {aborted} cancelled by operators, {interrupted} interrupted and not repeated, {missed} occurrences \
             left out.\n{crontab}",
            days = grouped(self.days),
            terms = grouped(self.terms),
            reloads = grouped(self.reloads),
            edits = grouped(self.edits),
            drains = grouped(self.drains),
            started = grouped(self.started),
            repeated = grouped(self.repeated),
            requested = grouped(self.requested),
            hung = grouped(self.hung),
            aborted = grouped(self.aborted),
            interrupted = grouped(self.interrupted),
            missed = grouped(self.missed),
            crontab = self.crontab.text(),
        )
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AttemptState {
    Alive,
    Succeeded,
    Failed,
    /// The attempt's process has crashed, was frozen, or has dropped the attempt.
    Dropped,
    /// The attempt has returned an error because heartbeats were missing.
    RanShort,
    /// The attempt has returned `Ok` after it was told to stop.
    MayHaveFinished,
}

/// A run that has really begun, and whose process still works on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AliveRun {
    pub(super) fencing_token: u64,
    pub(super) job: usize,
    pub(super) occurrence: Occurrence,
    pub(super) attempt: u32,
}

/// An attempt that has really begun.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    number: u32,
    state: AttemptState,
    /// The delivery policy of the version of the job that started this attempt.
    delivery: Delivery,
}

impl Attempt {
    /// Whether the attempt may be retried like a failed one, or count as the run's failure.
    fn has_failed(&self) -> bool {
        let is_given_up = self.state == AttemptState::RanShort && self.delivery == Delivery::AtMostOnce;
        self.state == AttemptState::Failed || is_given_up
    }
}

/// What has really happened to all runs, whatever the records say. The outer vectors are indexed by job.
pub(super) struct GroundTruth {
    attempts: Vec<BTreeMap<Occurrence, Vec<Attempt>>>,
    alive: Vec<AliveRun>,
    busy: Vec<BusyHistory>,
    past_pauses: Vec<Vec<Range<i64>>>,
    /// When an operator first cancelled each run, or withdrew its trigger.
    cancelled_at: BTreeMap<(usize, Occurrence), i64>,
    /// The attempts that a leader has told to stop because of an operator's cancellation.
    aborted: Vec<AliveRun>,
    /// The attempts in progress that a leader has told to stop because of a newer occurrence.
    replaced: Vec<AliveRun>,
    counts: Counts,
    /// The message of the first check that has failed.
    pub(super) violation: Option<String>,
}

impl GroundTruth {
    pub(super) fn new(jobs: usize) -> Self {
        Self {
            attempts: vec![BTreeMap::new(); jobs],
            alive: Vec::new(),
            busy: vec![BusyHistory::default(); jobs],
            past_pauses: vec![Vec::new(); jobs],
            cancelled_at: BTreeMap::new(),
            aborted: Vec::new(),
            replaced: Vec::new(),
            counts: Counts::default(),
            violation: None,
        }
    }

    /// Records a violation unless `holds` is true. Only the first violation is kept.
    pub(super) fn check(&mut self, holds: bool, message: impl FnOnce() -> String) {
        if !holds && self.violation.is_none() {
            self.violation = Some(message());
        }
    }

    pub(super) fn count_edit(&mut self) {
        self.counts.edits += 1;
    }

    pub(super) fn count_long_drain(&mut self) {
        self.counts.drains += 1;
    }

    pub(super) fn count_hung_run(&mut self) {
        self.counts.hung += 1;
    }

    /// The leader has told this run to stop because of a newer occurrence.
    pub(super) fn on_replace(&mut self, run: AliveRun) {
        self.replaced.push(run);
    }

    pub(super) fn is_replaced(&self, run: AliveRun) -> bool {
        self.replaced.contains(&run)
    }

    /// An operator has cancelled this run, or withdrawn its trigger.
    pub(super) fn on_cancel(&mut self, job: usize, occurrence: Occurrence, now: i64) {
        self.cancelled_at.entry((job, occurrence)).or_insert(now);
    }

    /// S8: a leader aborts only runs that an operator has cancelled.
    pub(super) fn on_abort(&mut self, run: AliveRun) {
        let is_cancelled = self.cancelled_at.contains_key(&(run.job, run.occurrence));
        self.check(is_cancelled, || format!("S8: nobody has cancelled {run:?}"));

        self.aborted.push(run);
        self.counts.aborted += 1;
    }

    /// Whether an operator cancelled `run` before `time`. Always false for a backfilled run, because a later backfill
    /// may ask for the same occurrence again.
    pub(super) fn was_cancelled_before(&self, run: AliveRun, time: i64) -> bool {
        let cancelled_at = self.cancelled_at.get(&(run.job, run.occurrence));
        !run.occurrence.is_backfilled() && cancelled_at.is_some_and(|at| *at < time)
    }

    /// S8: the leader has told each run of `job` to stop that was cancelled before `time`.
    pub(super) fn check_cancelled_runs_stop(&mut self, fencing_token: u64, job: usize, time: i64) {
        let alive = self.alive_runs(fencing_token);
        let mut not_aborted = alive.into_iter().filter(|run| run.job == job && !self.aborted.contains(run));
        let run = not_aborted.find(|run| self.was_cancelled_before(*run, time));
        self.check(run.is_none(), || format!("S8: {run:?} was cancelled, and is not told to stop"));
    }

    /// Records the start of an attempt, and checks S2, S4 and S5 for it.
    pub(super) fn on_start(&mut self, run: AliveRun, policy: Policy, is_long_paused: bool, is_term_ending: bool) {
        let AliveRun { fencing_token, job, occurrence, attempt } = run;
        let in_progress = self.alive.iter().filter(|run| run.job == job).count();
        let earlier = self.attempts[job].entry(occurrence).or_default();
        if attempt == 1 && matches!(occurrence, Occurrence::Backfilled(_)) {
            // Operators may backfill the same occurrence again, so its finished attempts don't count.
            earlier.retain(|other| other.state == AttemptState::Alive);
        }

        // An attempt that has not failed may be repeated only if both versions of the job deliver at least once.
        let is_repeatable =
            |other: &Attempt| policy.delivery == Delivery::AtLeastOnce && other.delivery == Delivery::AtLeastOnce;
        let may_repeat = earlier.iter().all(|other| other.has_failed() || is_repeatable(other));
        let has_larger_number = earlier.iter().all(|other| other.number < attempt);
        let context = format!("job {job}, {occurrence}, attempt {attempt} in term {fencing_token}, after {earlier:?}");

        earlier.push(Attempt { number: attempt, state: AttemptState::Alive, delivery: policy.delivery });
        self.alive.push(run);
        self.counts.started += 1;
        self.counts.repeated += u64::from(attempt > 1);
        self.counts.terms = self.counts.terms.max(fencing_token);

        // S2: an occurrence starts again only with a larger attempt number, and only if the job allows a repetition.
        self.check(has_larger_number, || format!("S2: started twice: {context}"));
        self.check(may_repeat, || format!("S2: started twice: {context}"));

        // S4: runs overlap only as the policy allows.
        let has_room = in_progress < max_concurrent_runs(policy);
        self.check(has_room, || format!("S4: {in_progress} others are in progress: {context}"));

        // S5: no run starts while the term ends, and only a triggered run starts during a pause.
        let is_triggered = matches!(occurrence, Occurrence::Triggered(_));
        self.check(!is_term_ending, || format!("S5: started while the term ends: {context}"));
        self.check(!is_long_paused || is_triggered, || format!("S5: started while paused: {context}"));
    }

    /// A term begins. Runs that wait for a retry keep their job busy even before the new leader's first write.
    pub(super) fn on_election(&mut self, fencing_token: u64, jobs: &Release, records: &[StoredJob], now: i64) {
        for ((busy, job), record) in self.busy.iter_mut().zip(jobs).zip(records) {
            if let Some(state) = &record.state {
                let waiting = state.open.iter().filter(|run| !run.is_in_progress()).cloned().collect();
                let inherited = JobState { token: fencing_token, open: waiting, ..state.clone() };
                busy.on_record(&inherited, job.policy, now);
            }
        }
    }

    /// The leader has reloaded its jobs. A stricter overlap policy may make a job busy without a write.
    pub(super) fn on_reload(&mut self, fencing_token: u64, jobs: &Release, records: &[StoredJob], now: i64) {
        self.counts.reloads += 1;
        for ((busy, job), record) in self.busy.iter_mut().zip(jobs).zip(records) {
            if let Some(state) = &record.state
                && state.token == fencing_token
            {
                busy.on_record(state, job.policy, now);
            }
        }
    }

    pub(super) fn on_pause_end(&mut self, job: usize, pause: Range<i64>) {
        self.past_pauses[job].push(pause);
    }

    /// S5: an occurrence that was due during a pause does not run afterwards, even if no leader saw the pause.
    pub(super) fn check_not_due_in_pause(&mut self, run: AliveRun) {
        let Occurrence::Scheduled(due) = run.occurrence else { return };
        let due = due.as_millisecond();

        // The margins allow for leaders that learn of a pause a little later, and for clocks that differ.
        let covers_due = |pause: &&Range<i64>| pause.start + 2 * SLACK < due && due < pause.end - SLACK;
        let pause = self.past_pauses[run.job].iter().find(covers_due).cloned();
        self.check(pause.is_none(), || format!("S5: it was due in the pause {pause:?}: {run:?}"));
    }

    fn set_attempt_state(&mut self, run: AliveRun, state: AttemptState) {
        let Some(attempts) = self.attempts[run.job].get_mut(&run.occurrence) else { return };
        for attempt in attempts {
            if attempt.number == run.attempt {
                attempt.state = state;
            }
        }
    }

    /// Records that a run returns. Returns `false` if the run has already ended or was dropped.
    pub(super) fn end_run(&mut self, run: AliveRun, handler: Handler) -> bool {
        let Some(index) = self.alive.iter().position(|other| *other == run) else { return false };
        self.alive.swap_remove(index);
        self.replaced.retain(|other| *other != run);

        let state = match handler {
            Handler::Completes | Handler::CompletesAfterOutage | Handler::LeavesBackgroundWork => {
                AttemptState::Succeeded
            }
            Handler::Stops | Handler::Fails | Handler::FailsByItself => AttemptState::Failed,
            Handler::StopsForOutage => AttemptState::RanShort,
            Handler::StopsWithOk | Handler::StopsForOutageWithOk => AttemptState::MayHaveFinished,
        };
        self.set_attempt_state(run, state);
        true
    }

    /// All runs in progress of the term with this fencing token.
    pub(super) fn alive_runs(&self, fencing_token: u64) -> Vec<AliveRun> {
        self.alive.iter().filter(|run| run.fencing_token == fencing_token).copied().collect()
    }

    /// Ends all runs of a term without a result, as a crash does.
    pub(super) fn drop_runs(&mut self, fencing_token: u64, now: i64) {
        for run in self.alive_runs(fencing_token) {
            self.set_attempt_state(run, AttemptState::Dropped);
        }
        self.replaced.retain(|run| run.fencing_token != fencing_token);
        self.alive.retain(|run| run.fencing_token != fencing_token);

        for busy in &mut self.busy {
            busy.end_period(fencing_token, now);
        }
    }

    /// How often the occurrence of this time has begun.
    #[cfg(test)]
    pub(super) fn attempts(&self, job: usize, at: Timestamp) -> usize {
        self.attempts[job].get(&Occurrence::Scheduled(at)).map_or(0, Vec::len)
    }

    /// An operator has deleted the record of a job, so occurrences that have run may run again.
    pub(super) fn forget_attempts(&mut self, job: usize) {
        self.attempts[job].clear();
    }

    /// S8: a trigger that the record shows as withdrawn has never run.
    fn check_withdrawn_triggers(&mut self, job: usize, state: &JobState) {
        let Some((after, until)) = state.withdrawn else { return };

        let triggers = self.attempts[job].range(Occurrence::Triggered(after)..=Occurrence::Triggered(until));
        let started = triggers.map(|(run, _)| *run).find(|run| state.is_withdrawn(run.time()));
        self.check(started.is_none(), || format!("S8: {started:?} of job {job} has run, and is shown as withdrawn"));
    }

    /// Checks S1 and S3 for a write that the table applies.
    pub(super) fn on_write(&mut self, job: usize, before: Option<&JobState>, after: &JobState, decision: &Decision) {
        self.check_recorded_outcome(job, before, after, decision.policy.delivery);
        self.check_withdrawn_triggers(job, after);

        if let Some(before) = before {
            // S1: no leader overwrites the record of a later leader, and each write changes the record.
            self.check(before.token <= after.token, || {
                format!("S1: term {} has replaced the record that term {} has left", after.token, before.token)
            });
            self.check(before != after, || format!("S1: job {job} was written without a change: {after:?}"));

            // S3: the write counts each occurrence that it decides, with a true reason.
            if let Some(violation) = self.busy[job].find_miscount(before, after, decision) {
                self.check(false, || format!("{violation} (job {job}, {decision:?}, {before:?}, {after:?})"));
            }
        }

        // S3: each run that has started has a result or is still open.
        let totals = after.totals;
        let started = totals.scheduled + totals.requested;
        let ended = totals.succeeded + totals.failed + totals.cancelled + totals.interrupted;
        self.check(started == ended + after.open.len() as u64, || {
            format!("S3: some runs of job {job} have no result, and are not open: {after:?}")
        });

        self.busy[job].on_record(after, decision.policy, decision.now);
    }

    /// S1: if a write records the outcome of a run, the run's real attempts agree with that outcome.
    fn check_recorded_outcome(&mut self, job: usize, before: Option<&JobState>, after: &JobState, delivery: Delivery) {
        let Some(run) = after.past.last() else { return };
        let was_recorded = before.is_some_and(|before| before.past.last() == Some(run));
        if was_recorded {
            return;
        }

        let attempts = self.attempts[job].get(&run.occurrence).cloned().unwrap_or_default();
        let is_true = match run.outcome {
            RunOutcome::Succeeded => attempts.iter().any(|attempt| attempt.state == AttemptState::Succeeded),
            RunOutcome::Failed => attempts.last().is_some_and(Attempt::has_failed),
            RunOutcome::Cancelled => true,
            // An interrupted run is given up only under at-most-once delivery. That policy is unknown here if the
            // leader recorded an attempt and never began it.
            RunOutcome::Interrupted => {
                attempts.is_empty()
                    || delivery == Delivery::AtMostOnce
                    || attempts.iter().any(|attempt| attempt.delivery == Delivery::AtMostOnce)
            }
        };
        self.check(is_true, || format!("S1: job {job} records {run:?}, but its attempts are {attempts:?}"));
    }

    /// S11: no request, retry or occurrence of `job` waits without a reason.
    pub(super) fn check_progress(&mut self, job: usize, state: &JobState, control: &JobControl, decision: &Decision) {
        if state.open.is_empty() && self.alive.iter().any(|run| run.job == job) {
            // The record was deleted during a run. The job continues only when that run has ended.
            return;
        }

        let is_run_stopping = self.replaced.iter().any(|run| run.job == job);
        if let Some(violation) = find_overdue(state, control, decision, is_run_stopping) {
            self.check(false, || format!("{violation} (job {job}, {decision:?}, {state:?})"));
        }
    }

    /// Checks the final records. Returns the counts of the seed, or its first violation.
    pub(super) fn finish(mut self, records: &[StoredJob], end: Timestamp) -> Result<Counts, String> {
        for (job, record) in records.iter().enumerate() {
            if let Some(state) = &record.state {
                self.finish_job(job, state, end);
            }
        }

        match self.violation {
            Some(violation) => Err(violation),
            None => Ok(Counts { days: DAYS, ..self.counts }),
        }
    }

    fn finish_job(&mut self, job: usize, state: &JobState, end: Timestamp) {
        let totals = state.totals;
        self.counts.missed += MissReason::ALL.map(|reason| totals.missed(reason)).iter().sum::<u64>();
        self.counts.interrupted += totals.interrupted;
        self.counts.requested += totals.requested;

        // S11: a job that is not busy has decided all its occurrences, except for those of the last 30 s.
        let is_busy = !state.open.is_empty() || state.backfills.iter().any(|range| range.after < range.until);
        let recent = end - SignedDuration::from_secs(30);
        let next = owed_timetable(state).and_then(|timetable| timetable.next_after(state.decided));
        self.check(is_busy || next.is_none_or(|next| next > recent), || {
            format!("S11: nothing is in the way of job {job}, but {next:?} has not run at {end}: {state:?}")
        });
    }
}
