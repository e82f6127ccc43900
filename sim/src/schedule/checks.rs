//! What has really happened to the runs of all jobs, and whether the records and the rules agree with it.

use std::collections::BTreeMap;
use std::ops::Range;

use jiff::{SignedDuration, Timestamp};

use super::audit::{Busy, Decision, SLACK, most_runs, overdue, owed};
use super::crontab::Tally;
use super::scenario::{DAYS, Release};
use super::store::StoredJob;
use crate::plan::{Delivery, JobControl, JobState, MissReason, Occurrence, Policy, RunOutcome};
use crate::simulator::grouped;

/// What has happened, to show that the simulation is not empty.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    days: u64,
    terms: u64,
    reloads: u64,
    edits: u64,
    drains: u64,
    aborted: u64,
    started: u64,
    repeated: u64,
    interrupted: u64,
    left_out: u64,
    requested: u64,
    crontab: Tally,
}

impl Counts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.days += other.days;
        self.terms += other.terms;
        self.reloads += other.reloads;
        self.edits += other.edits;
        self.drains += other.drains;
        self.aborted += other.aborted;
        self.started += other.started;
        self.repeated += other.repeated;
        self.interrupted += other.interrupted;
        self.left_out += other.left_out;
        self.requested += other.requested;
        self.crontab.add(&other.crontab);
    }

    pub(super) fn with_crontab(self, crontab: Tally) -> Self {
        Self { crontab, ..self }
    }

    pub(crate) fn text(&self) -> String {
        let Self { days, terms, reloads, started, repeated, interrupted, left_out, requested, .. } = *self;
        let [edits, drains, aborted] = [self.edits, self.drains, self.aborted].map(grouped);
        let [days, terms, reloads, started, repeated, interrupted, left_out, requested] =
            [days, terms, reloads, started, repeated, interrupted, left_out, requested].map(grouped);
        format!(
            "{days} days of six jobs in {terms} terms with {reloads} reloads, {edits} edits and {drains} long drains: \
             {started} runs started, of these {repeated} repeated and {requested} on request; {aborted} cancelled by \
             operators, {interrupted} interrupted and not repeated, {left_out} occurrences left out.\n{}",
            self.crontab.text()
        )
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Alive,
    Succeeded,
    Failed,
    /// Its process has crashed, was frozen, or has dropped it.
    Dropped,
}

/// A run that has really begun, and whose process still works on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AliveRun {
    pub(super) token: u64,
    pub(super) job: usize,
    pub(super) occurrence: Occurrence,
    pub(super) attempt: u32,
}

/// An attempt that has really begun.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    number: u32,
    fate: Fate,
    /// What the version that has started it promises.
    delivery: Delivery,
}

/// The truth about all runs.
pub(super) struct Truth {
    /// Each attempt of each occurrence.
    runs: Vec<BTreeMap<Occurrence, Vec<Attempt>>>,
    alive: Vec<AliveRun>,
    busy: Vec<Busy>,
    /// The pauses of each job that are over.
    pauses: Vec<Vec<Range<i64>>>,
    /// The runs that operators have cancelled or withdrawn, and when.
    cancelled: BTreeMap<(usize, Occurrence), i64>,
    /// The attempts that were told so.
    aborted: Vec<AliveRun>,
    counts: Counts,
    pub(super) broken: Option<String>,
}

impl AliveRun {
    pub(super) fn new(token: u64, job: usize, occurrence: Occurrence, attempt: u32) -> Self {
        Self { token, job, occurrence, attempt }
    }
}

impl Truth {
    pub(super) fn new(jobs: usize) -> Self {
        let (runs, busy, pauses) = (vec![BTreeMap::new(); jobs], vec![Busy::default(); jobs], vec![Vec::new(); jobs]);
        let (cancelled, aborted) = (BTreeMap::new(), Vec::new());
        Self { runs, alive: Vec::new(), busy, pauses, cancelled, aborted, counts: Counts::default(), broken: None }
    }

    pub(super) fn edited(&mut self) {
        self.counts.edits += 1;
    }

    pub(super) fn drains(&mut self) {
        self.counts.drains += 1;
    }

    /// An operator has cancelled this run, or withdrawn its trigger.
    pub(super) fn cancelled(&mut self, job: usize, run: Occurrence, now: i64) {
        self.cancelled.entry((job, run)).or_insert(now);
    }

    /// A leader tells a run that an operator has cancelled it.
    pub(super) fn aborted(&mut self, run: AliveRun) {
        let is_meant = self.cancelled.contains_key(&(run.job, run.occurrence));
        self.check(is_meant, || format!("S8: nobody has cancelled {run:?}"));
        self.aborted.push(run);
        self.counts.aborted += 1;
    }

    /// Whether an operator has cancelled this run before that time. Backfills may ask for the same occurrence again.
    pub(super) fn was_cancelled(&self, run: AliveRun, before: i64) -> bool {
        !run.occurrence.is_backfilled() && self.cancelled.get(&(run.job, run.occurrence)).is_some_and(|at| *at < before)
    }

    /// The leader has had time to follow the cancellations before that time.
    pub(super) fn check_cancelled(&mut self, token: u64, job: usize, before: i64) {
        let mut runs = self.alive(token).into_iter().filter(|run| run.job == job && !self.aborted.contains(run));
        let run = runs.find(|run| self.was_cancelled(*run, before));
        self.check(run.is_none(), || format!("S8: {run:?} was cancelled, and is not told to stop"));
    }

    pub(super) fn check(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds && self.broken.is_none() {
            self.broken = Some(what());
        }
    }

    pub(super) fn start(&mut self, run: AliveRun, policy: Policy, is_long_paused: bool, is_ending: bool) {
        let AliveRun { token, job, occurrence, attempt } = run;
        let most = most_runs(policy);
        let in_progress = self.alive.iter().filter(|run| run.job == job).count();
        let earlier = self.runs[job].entry(occurrence).or_default();
        if attempt == 1 && matches!(occurrence, Occurrence::Backfilled(_)) {
            // Operators may ask for the same occurrence again.
            earlier.retain(|other| other.fate == Fate::Alive);
        }
        let is_new = earlier.iter().all(|other| other.number < attempt);
        // Each version that knows of the run must allow it.
        let is_repeatable = |other: &Attempt| {
            [policy.delivery, other.delivery].iter().all(|delivery| *delivery == Delivery::AtLeastOnce)
        };
        let may_repeat = earlier.iter().all(|other| other.fate == Fate::Failed || is_repeatable(other));
        let text = format!("job {job}, {occurrence}, attempt {attempt} in term {token}, after {earlier:?}");
        earlier.push(Attempt { number: attempt, fate: Fate::Alive, delivery: policy.delivery });
        self.alive.push(run);
        self.counts.started += 1;
        self.counts.repeated += u64::from(attempt > 1);
        self.counts.terms = self.counts.terms.max(token);
        self.check(is_new && may_repeat, || format!("S2: started twice: {text}"));
        self.check(in_progress < most, || format!("S4: {in_progress} others are in progress: {text}"));
        self.check(!is_ending, || format!("S5: started while the term ends: {text}"));
        let is_asked_for = matches!(occurrence, Occurrence::Triggered(_));
        self.check(!is_long_paused || is_asked_for, || format!("S5: started while paused: {text}"));
    }

    /// Runs that wait for their next attempt are in the way of a new leader before it writes.
    pub(super) fn elected(&mut self, token: u64, jobs: &Release, records: &[StoredJob], now: i64) {
        for ((busy, job), record) in self.busy.iter_mut().zip(jobs).zip(records) {
            if let Some(state) = &record.state {
                let open = state.open.iter().filter(|run| !run.is_in_progress()).cloned().collect();
                busy.written(&JobState { token, open, ..state.clone() }, job.policy, now);
            }
        }
    }

    /// Another policy may make a job busy without a write.
    pub(super) fn reloaded(&mut self, token: u64, jobs: &Release, records: &[StoredJob], now: i64) {
        self.counts.reloads += 1;
        for ((busy, job), record) in self.busy.iter_mut().zip(jobs).zip(records) {
            if let Some(state) = record.state.as_ref().filter(|state| state.token == token) {
                busy.written(state, job.policy, now);
            }
        }
    }

    /// An operator has ended this pause.
    pub(super) fn paused(&mut self, job: usize, time: Range<i64>) {
        self.pauses[job].push(time);
    }

    /// What was due in a pause does not run after it, whoever has led.
    pub(super) fn check_pauses(&mut self, run: AliveRun) {
        let Occurrence::Scheduled(due) = run.occurrence else { return };
        let due = due.as_millisecond();
        // Leaders learn of a pause a little later, and clocks differ.
        let pause = self.pauses[run.job].iter().find(|pause| pause.start + 2 * SLACK < due && due < pause.end - SLACK);
        let pause = pause.cloned();
        self.check(pause.is_none(), || format!("S5: it was due in the pause {pause:?}: {run:?}"));
    }

    fn set_fate(&mut self, run: AliveRun, fate: Fate) {
        let attempts = self.runs[run.job].get_mut(&run.occurrence).into_iter().flatten();
        attempts.filter(|attempt| attempt.number == run.attempt).for_each(|attempt| attempt.fate = fate);
    }

    /// The run returns. `false` if it was dropped before.
    pub(super) fn end(&mut self, run: AliveRun, succeeded: bool) -> bool {
        let Some(place) = self.alive.iter().position(|other| *other == run) else { return false };
        self.alive.swap_remove(place);
        self.set_fate(run, if succeeded { Fate::Succeeded } else { Fate::Failed });
        true
    }

    /// All runs in progress of this term.
    pub(super) fn alive(&self, token: u64) -> Vec<AliveRun> {
        self.alive.iter().filter(|run| run.token == token).copied().collect()
    }

    /// Nobody works on the runs of this term any more.
    pub(super) fn drop_runs(&mut self, token: u64, now: i64) {
        let (dropped, alive) = self.alive.iter().partition(|run| run.token == token);
        self.alive = alive;
        let dropped: Vec<AliveRun> = dropped;
        dropped.into_iter().for_each(|run| self.set_fate(run, Fate::Dropped));
        self.busy.iter_mut().for_each(|busy| busy.ended(token, now));
    }

    /// How often the occurrence of this time has begun.
    #[cfg(test)]
    pub(super) fn attempts(&self, job: usize, at: Timestamp) -> usize {
        self.runs[job].get(&Occurrence::Scheduled(at)).map_or(0, Vec::len)
    }

    /// An operator has deleted the record of a job: what ran may run again.
    pub(super) fn forget(&mut self, job: usize) {
        self.runs[job].clear();
    }

    /// A record was written: its news must be true.
    pub(super) fn written(&mut self, job: usize, before: Option<&JobState>, after: &JobState, decision: &Decision) {
        self.written_run(job, before, after, decision.policy.delivery);
        if let Some(before) = before {
            self.check(before.token <= after.token, || {
                format!("S1: term {} has replaced the record that term {} has left", after.token, before.token)
            });
            self.check(before != after, || format!("S1: job {job} was written without a change: {after:?}"));
            let question = self.busy[job].question(before, after, decision);
            self.check(question.is_none(), || {
                format!("{} (job {job}, {decision:?}, {before:?}, {after:?})", question.unwrap_or_default())
            });
        }
        let (totals, open) = (after.totals, after.open.len() as u64);
        let ended = totals.succeeded + totals.failed + totals.cancelled + totals.interrupted;
        self.check(totals.scheduled + totals.requested == ended + open, || {
            format!("S3: some runs of job {job} have no result, and are not open: {after:?}")
        });
        self.busy[job].written(after, decision.policy, decision.now);
    }

    fn written_run(&mut self, job: usize, before: Option<&JobState>, after: &JobState, delivery: Delivery) {
        let Some(run) = after.past.last().filter(|run| before.is_none_or(|before| before.past.last() != Some(run)))
        else {
            return;
        };
        let attempts = self.runs[job].get(&run.occurrence).cloned().unwrap_or_default();
        let is_true = match run.outcome {
            RunOutcome::Succeeded => attempts.iter().any(|attempt| attempt.fate == Fate::Succeeded),
            RunOutcome::Failed => attempts.last().is_some_and(|attempt| attempt.fate == Fate::Failed),
            RunOutcome::Cancelled => true,
            // An attempt that the record shows may never have begun.
            RunOutcome::Interrupted => {
                let deliveries = attempts.iter().map(|attempt| attempt.delivery).chain([delivery]);
                attempts.is_empty() || deliveries.into_iter().any(|delivery| delivery == Delivery::AtMostOnce)
            }
        };
        self.check(is_true, || format!("S1: job {job} records {run:?}, but its attempts are {attempts:?}"));
    }

    /// Looks for what should have happened.
    pub(super) fn audit(&mut self, job: usize, state: &JobState, control: &JobControl, decision: &Decision) {
        if state.open.is_empty() && self.alive.iter().any(|run| run.job == job) {
            // The record was deleted, and begins anew after this run.
            return;
        }
        let overdue = overdue(state, control, decision);
        self.check(overdue.is_none(), || {
            format!("{} (job {job}, {decision:?}, {state:?})", overdue.unwrap_or_default())
        });
    }

    pub(super) fn finish(mut self, records: &[StoredJob], end: Timestamp) -> Result<Counts, String> {
        for (job, state) in records.iter().enumerate().filter_map(|(job, record)| Some((job, record.state.as_ref()?))) {
            self.finish_job(job, state, end);
        }
        match self.broken {
            Some(broken) => Err(broken),
            None => Ok(Counts { days: DAYS, ..self.counts }),
        }
    }

    fn finish_job(&mut self, job: usize, state: &JobState, end: Timestamp) {
        let totals = state.totals;
        self.counts.left_out += MissReason::ALL.map(|why| totals.missed(why)).iter().sum::<u64>();
        self.counts.interrupted += totals.interrupted;
        self.counts.requested += totals.requested;
        let is_waiting = !state.open.is_empty() || state.backfills.iter().any(|range| range.after < range.until);
        let recent = end - SignedDuration::from_secs(30);
        let next = owed(state).and_then(|timetable| timetable.next_after(state.decided));
        self.check(is_waiting || next.is_none_or(|next| next > recent), || {
            format!("liveness: nothing is in the way of job {job}, but {next:?} has not run at {end}: {state:?}")
        });
    }
}
