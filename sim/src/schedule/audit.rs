//! What an operator would ask of a record: why did this occurrence not run, and what is the job waiting for?

use jiff::{SignedDuration, Timestamp};

use super::scenario::{MINUTE, SECOND};
use crate::plan::{CatchUp, JobControl, JobState, MissReason, OpenRun, Overlap, Policy, Timetable};

/// Clocks differ by up to five seconds, and so long may a response take.
pub(super) const SLACK: i64 = 20 * SECOND;
/// After a clock was wrong by hours, records have its times for so long.
pub(super) const AFTERMATH: i64 = 180 * MINUTE;

/// The leader that decides, and its surroundings. Times are true ones, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Decision {
    pub(super) policy: Policy,
    pub(super) now: i64,
    /// How much its clock is ahead.
    pub(super) ahead: i64,
    /// Since when it leads without a fault.
    pub(super) calm_since: i64,
    /// Since when all clocks are right, to some seconds.
    pub(super) steady_since: i64,
}

impl Decision {
    fn clock(&self) -> Timestamp {
        Timestamp::from_millisecond(self.now + self.ahead).unwrap_or_default()
    }

    fn true_time(&self, at: Timestamp) -> i64 {
        at.as_millisecond() - self.ahead
    }

    fn is_steady(&self, time: i64) -> bool {
        self.steady_since < time.saturating_sub(AFTERMATH)
    }
}

/// As the documentation promises it, and not as the planner computes it.
pub(super) fn most_runs(policy: Policy) -> usize {
    if let Overlap::Allow { at_most } = policy.overlap { at_most.max(1) } else { 1 }
}

/// The timetable of a record, without what it has dropped.
pub(super) fn owed(state: &JobState) -> Option<Timetable> {
    let timetable: Timetable = state.timetable.parse().ok()?;
    Some(if state.gaps.is_empty() { timetable } else { timetable.without_gaps(&state.gaps) })
}

fn max_lateness(policy: Policy) -> SignedDuration {
    match policy.catch_up {
        CatchUp::Skip => SignedDuration::from_secs(5),
        CatchUp::Latest { within } | CatchUp::All { within, .. } => within.try_into().unwrap_or(SignedDuration::MAX),
    }
}

/// When one job had open runs, and which leader.
#[derive(Debug, Clone, Default)]
pub(super) struct Busy(Vec<BusyTime>);

#[derive(Debug, Clone, Copy)]
struct BusyTime {
    token: u64,
    from: i64,
    /// `i64::MAX`: until now.
    until: i64,
    open: usize,
    /// Those of them that are not backfilled.
    regular: usize,
    /// How many the policy of that time allowed.
    most: usize,
}

impl Busy {
    pub(super) fn written(&mut self, state: &JobState, policy: Policy, now: i64) {
        self.ended(state.token, now);
        let (open, most) = (state.open.len(), most_runs(policy));
        if open > 0 {
            let regular = state.open.iter().filter(|run| !run.occurrence.is_backfilled()).count();
            self.0.push(BusyTime { token: state.token, from: now, until: i64::MAX, open, regular, most });
        }
    }

    /// It has no open runs any more, or no leader.
    pub(super) fn ended(&mut self, token: u64, now: i64) {
        if let Some(last) = self.0.last_mut().filter(|last| last.token == token && last.until == i64::MAX) {
            last.until = now;
        }
    }

    fn around(&self, from: i64, until: i64) -> impl Iterator<Item = &BusyTime> {
        let latest = self.0.iter().rev().take(2_000);
        latest.filter(move |time| time.from <= until + SLACK && from - SLACK <= time.until)
    }

    /// What a write does not explain.
    pub(super) fn question(&self, before: &JobState, after: &JobState, decision: &Decision) -> Option<String> {
        let Decision { now, calm_since, .. } = *decision;
        // What could still run before the write, and no longer can.
        let until = after.gaps.iter().map(|gap| gap.until).fold(after.decided, Timestamp::max);
        let timetable = owed(before)?;
        let mut decided: Vec<Timestamp> = timetable.between(before.decided, until).collect();
        if until > after.decided {
            let kept: Vec<Timestamp> = owed(after)?.between(after.decided, until).collect();
            let once = owed(after)?.one_time();
            if let Some(at) = kept.iter().find(|at| decided.binary_search(at).is_err() && Some(**at) != once) {
                return Some(format!("S3: {at} was not due before"));
            }
            decided.retain(|at| kept.binary_search(at).is_err());
        }
        let has_fallen = |why| after.totals.missed(why) < before.totals.missed(why);
        if after.totals.scheduled < before.totals.scheduled || MissReason::ALL.into_iter().any(has_fallen) {
            return Some("S3: the record forgets what it has counted".to_owned());
        }
        let started = after.totals.scheduled - before.totals.scheduled;
        let missed = |why| after.totals.missed(why) - before.totals.missed(why);
        let all = MissReason::ALL.map(missed).iter().sum::<u64>();
        if started + all != decided.len() as u64 {
            return Some(format!("S3: {started} started and {all} left out of {decided:?}"));
        }
        if calm_since == i64::MAX {
            // It was frozen, and another one leads. Its own view is another one.
            return None;
        }
        let left_out = &decided[..decided.len() - usize::from(started > 0)];
        let time = |at: &Timestamp| decision.true_time(*at);
        // What a removed job has left undecided is judged by the policy with which it returns.
        let most = |time: &BusyTime| time.most.min(most_runs(decision.policy));
        let was_full = |from, until| self.around(from, until).any(|time| time.open >= most(time));
        if missed(MissReason::Overlap) > 0 {
            // An earlier leader has left runs that wait for their next attempt.
            let open = before.open.iter().filter(|run| !run.occurrence.is_backfilled()).count();
            let is_full = open >= most_runs(decision.policy);
            // Backfills take the time that is left. One may delay the run that is in the way now.
            let is_busy = |at| match self.around(at, at).any(|time| time.regular >= most(time)) {
                false => is_full && (at > calm_since - SLACK || was_full(at, at)),
                true => true,
            };
            let is_wrong = |at: &&Timestamp| decision.is_steady(time(at)) && !is_busy(time(at));
            return left_out.iter().find(is_wrong).map(|at| format!("S3: no run was in the way of {at}"));
        }
        if missed(MissReason::Late) > 0 {
            let was_led = |at: &&Timestamp| time(at) > calm_since.saturating_add(MINUTE) && !was_full(time(at), now);
            if let Some(at) = left_out.iter().find(was_led) {
                return Some(format!("S3: {at} is late, but a leader was there"));
            }
            let is_newest = started == 0 && timetable.next_after(after.decided).is_none_or(|at| at > decision.clock());
            let age = decision.clock().duration_since(after.decided);
            if is_newest && age <= max_lateness(decision.policy) && !was_full(time(&after.decided), now) {
                return Some(format!("catch-up: {} could run, and is left out", after.decided));
            }
        }
        None
    }
}

/// What has waited for more than a minute, although nothing is in its way.
pub(super) fn overdue(state: &JobState, control: &JobControl, decision: &Decision) -> Option<String> {
    let recent = decision.clock() - SignedDuration::from_mins(1);
    // What follows the end of a run, or of an attempt, may be on its way.
    let failed_at = |run: &OpenRun| run.retry_at()?.checked_sub(decision.policy.retries.pause_after(run.attempt)?).ok();
    let mut ends = state.past.last().map(|run| run.ended).into_iter().chain(state.open.iter().filter_map(failed_at));
    let is_moving = ends.any(|ended| ended > recent);
    if is_moving || decision.calm_since > decision.now - MINUTE || !decision.is_steady(decision.now) {
        return None;
    }
    let running = state.open.iter().filter(|run| run.is_in_progress()).count();
    let is_free = running < most_runs(decision.policy);
    if let Some(id) = control.requests.iter().map(|request| request.id).find(|id| *id > state.served && *id < recent)
        && is_free
    {
        return Some(format!("liveness: the request {id} is not served"));
    }
    if control.is_paused {
        return None;
    }
    let is_due = |run: &&OpenRun| run.retry_at().is_some_and(|at| at < recent);
    if let Some(run) = state.open.iter().find(is_due).filter(|_| is_free) {
        return Some(format!("liveness: {run:?} is not tried again"));
    }
    let next = owed(state)?.next_after(state.decided).filter(|at| *at < recent)?;
    let may_wait = matches!(decision.policy.overlap, Overlap::Queue | Overlap::Cancel) || next <= state.backlog;
    let may_wait = may_wait || state.open.iter().any(|run| run.is_in_progress() && run.occurrence.is_backfilled());
    let may_wait = may_wait || state.open.iter().filter_map(|run| state.delay(run)).any(|delay| next + delay > recent);
    // A run that catches up on all has as long as it would have had in time.
    let is_catching_up = |run: &OpenRun| {
        let late = run.at.duration_since(run.occurrence.time());
        let needed = owed(state)
            .and_then(|times| times.between(run.occurrence.time(), Timestamp::MAX).nth(most_runs(decision.policy) - 1));
        run.is_in_progress() && needed.is_some_and(|needed| needed + late > recent)
    };
    let wants_all = matches!(decision.policy.catch_up, CatchUp::All { .. });
    let may_wait = may_wait || (wants_all && state.open.iter().any(is_catching_up));
    // The record shows a backlog only after its leader's first write, which may be the start of a retry.
    let may_wait = may_wait || (running == 0 && decision.true_time(next) <= decision.calm_since + SLACK);
    (state.open.is_empty() || !may_wait).then(|| format!("liveness: {next} is neither started nor left out"))
}
