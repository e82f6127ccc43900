//! What the leader does next with one job, given its record, its policy and the time.

use std::borrow::Cow;
use std::time::Duration;

use jiff::Timestamp;

use super::backfill::Backfill;
use super::control_record::{JobControl, RequestKind};
use super::job_state::{BACKGROUND_STOPPED, JobState, MissReason, OpenRun, RunOutcome};
use super::occurrence::Occurrence;
use super::policy::{CatchUp, Delivery, Overlap, Policy};
use super::timetable::{Gap, Timetable, just_before};
use crate::protocol::invariant;

/// One decision leaves out at most this many occurrences, so that it takes milliseconds even after a long outage. The
/// next one continues.
pub(super) const MAX_MISSED: usize = 10_000;
/// How far ahead a leader notes that it drains. It can't know the end, and may be killed before it could note that.
const DRAIN_AHEAD: Duration = Duration::from_secs(60);
/// So short a wait for a drain makes no occurrence late, and is not worth a write.
const DRAIN_UNNOTED: Duration = Duration::from_secs(1);

/// What to do now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum JobPlan {
    /// Replace the record by this state. Runs that are new in it start once it is stored.
    Write(Box<JobState>),
    /// Tell this run to stop.
    Cancel(Occurrence),
    /// Nothing before this time, before a run ends, or before an operator asks for something.
    Wait(Option<Timestamp>),
}

/// Occurrences in a row that are not decided yet.
#[derive(Debug, Clone, Copy)]
struct Undecided {
    number: u64,
    /// The time of the last one, or the Unix epoch if there is none.
    last: Timestamp,
}

impl Undecided {
    fn of(occurrences: impl Iterator<Item = Timestamp>) -> Self {
        let none = Self { number: 0, last: Timestamp::UNIX_EPOCH };
        occurrences.take(MAX_MISSED).fold(none, |Self { number, .. }, last| Self { number: number + 1, last })
    }

    /// There may be more.
    fn is_part(self) -> bool {
        self.number == MAX_MISSED as u64
    }
}

/// One job, as its leader plans it.
#[derive(Debug, Clone)]
pub(crate) struct Planner {
    pub(crate) timetable: Timetable,
    pub(crate) policy: Policy,
    /// The fencing token of the leader.
    pub(crate) token: u64,
}

impl Planner {
    /// The next thing to do. Call it again after each plan, until it returns [`JobPlan::Wait`].
    pub(crate) fn plan(&self, state: &JobState, control: &JobControl, now: Timestamp) -> JobPlan {
        let plan = self.without_gaps(state).decide(state, control, now);
        if let JobPlan::Write(next) = &plan {
            self.check(state, next, control);
        }
        plan
    }

    /// What is true of each plan that replaces `state` by `next`. It assumes nothing of `state`, which the table holds.
    fn check(&self, state: &JobState, next: &JobState, control: &JobControl) {
        let was_in_progress = |run: &OpenRun| state.open.iter().any(|old| old.is_in_progress() && old == run);
        let started = || next.open.iter().filter(|run| run.is_in_progress() && !was_in_progress(run));
        let is_requested = |run: &OpenRun| matches!(run.occurrence, Occurrence::Triggered(_));
        invariant!(started().all(|run| run.token == Some(self.token)), "S1: a run starts under this leader's token");
        invariant!(started().count() <= 1, "S2: a plan starts one run at most");
        invariant!(
            started().count() == 0 || self.may_run(state),
            "S4: a run starts only if the policy has room for it"
        );
        invariant!(!control.is_paused || started().all(is_requested), "S5: a paused job runs only on request");
        invariant!(next.served >= state.served, "S2: a request that was served stays so");
    }

    /// What a leader does that starts no runs of the job, because it has been draining since this time. No other process
    /// can lead meanwhile. So it still confirms a pause, and tells the next leader why an occurrence has waited (S6).
    pub(super) fn hold_back(
        &self,
        state: &JobState,
        control: &JobControl,
        since: Timestamp,
        now: Timestamp,
    ) -> JobPlan {
        let this = self.without_gaps(state);
        if let Some(plan) = this.follow_settings(state, control, now) {
            return plan;
        }
        let due = this.timetable.next_after(state.decided).filter(|_| !control.is_paused);
        let Some(due) = due else { return JobPlan::Wait(None) };
        // The drain of the previous leader counts too, if this one has followed it without a break.
        let noted = state.drain.filter(|(_, until)| *until >= since);
        let renewal = noted.and_then(|(_, until)| until.checked_sub(DRAIN_AHEAD / 2).ok());
        let at = due.checked_add(DRAIN_UNNOTED).ok().max(renewal);
        match now.checked_add(DRAIN_AHEAD) {
            Ok(until) if at.is_some_and(|at| at <= now) => {
                let from = noted.map_or(since, |(from, _)| from.min(since));
                changed(state, |state| state.drain = Some((from, until)))
            }
            _ => JobPlan::Wait(at.filter(|at| *at > now)),
        }
    }

    /// What a leader does while the job waits for the runs of removed ones: it starts nothing, but keeps the record.
    pub(super) fn stand_by(&self, state: &JobState, control: &JobControl, now: Timestamp) -> Option<JobState> {
        match self.without_gaps(state).follow_settings(state, control, now)? {
            JobPlan::Write(state) => Some(*state),
            JobPlan::Cancel(_) | JobPlan::Wait(_) => None,
        }
    }

    fn without_gaps(&self, state: &JobState) -> Cow<'_, Self> {
        if state.gaps.is_empty() {
            return Cow::Borrowed(self);
        }
        Cow::Owned(Self { timetable: self.timetable.without_gaps(&state.gaps), ..*self })
    }

    fn decide(&self, state: &JobState, control: &JobControl, now: Timestamp) -> JobPlan {
        self.follow_settings(state, control, now)
            .or_else(|| self.finish_inherited(state, now))
            .or_else(|| self.finish_interrupted(state, now))
            .or_else(|| self.finish_background(state, now))
            .or_else(|| self.start_triggered(state, control, now))
            .unwrap_or_else(|| match control.is_paused {
                // S5: neither retries nor repetitions, since an operator pauses a job to keep it from doing harm.
                true => JobPlan::Wait(None),
                false => self.start_due(state, now),
            })
    }

    /// The first change of the timetable, of a pause, or of backfills that the record does not show yet.
    fn follow_settings(&self, state: &JobState, control: &JobControl, now: Timestamp) -> Option<JobPlan> {
        if state.has_moved {
            // S2: the name is in use again. What was due meanwhile was its successor's, which may have run it.
            return Some(changed(state, |state| (state.has_moved, state.decided) = (false, state.decided.max(now))));
        }
        // Before any later request is served, so that only earlier backfills are in the record.
        if control.cancelled > state.served && !state.backfills.is_empty() {
            return Some(changed(state, |state| state.backfills.clear()));
        }
        if let Some(request) = control.requests.iter().find(|request| request.id > state.served)
            && let RequestKind::Backfill(from, until) = request.kind
        {
            return Some(changed(state, |state| {
                state.served = request.id;
                state.backfills.push(Backfill::new(from, until, request.timetable.clone()));
            }));
        }
        if state.timetable != self.timetable.as_str() {
            return Some(self.reschedule(state, now));
        }
        if control.resumed > state.resumed {
            return Some(self.resume(state, control, now));
        }
        (control.is_paused != state.is_paused).then(|| changed(state, |state| state.is_paused = control.is_paused))
    }

    /// S6: of the occurrences until now, those stay that both timetables have. The time of a one-time job stays
    /// too: no later occurrence would make up for it.
    fn reschedule(&self, state: &JobState, now: Timestamp) -> JobPlan {
        let earlier = state.timetable.parse::<Timetable>().ok().map(|earlier| earlier.without_gaps(&state.gaps));
        let until = state.gaps.iter().map(|gap| gap.until).fold(now, Timestamp::max);
        let due = || earlier.iter().flat_map(|earlier| earlier.between(state.decided, until));
        let before = due().take(2 * MAX_MISSED).count();
        if before == 2 * MAX_MISSED {
            return self.leave_out(state, Undecided::of(due()), MissReason::Rescheduled);
        }
        changed(state, |state| {
            let earlier = std::mem::replace(&mut state.timetable, self.timetable.to_string());
            for range in &mut state.backfills {
                range.timetable.get_or_insert_with(|| earlier.clone());
            }
            let once = self.timetable.one_time();
            if let Some(at) = once.filter(|_| earlier.is_empty()) {
                // S2: only a new record proves that it has not run.
                state.decided = state.decided.min(just_before(at));
            }
            let earlier = if once.is_some() { state.timetable.clone() } else { earlier };
            let gap = Gap { after: state.decided, until, except: Some(earlier) };
            self.add_gap(state, gap);
            let kept = self.timetable.without_gaps(&state.gaps).between(state.decided, until).count();
            let kept = if once.is_some_and(|once| due().all(|at| at != once)) { 0 } else { kept };
            state.miss(MissReason::Rescheduled, before.saturating_sub(kept) as u64, due().last().unwrap_or(now));
        })
    }

    /// S5, S6: drops what was due in the next pause that is over, even if nobody has led during it.
    fn resume(&self, state: &JobState, control: &JobControl, now: Timestamp) -> JobPlan {
        // Earlier releases do not keep when a pause began.
        let pause = control.pauses.iter().copied().find(|(_, id)| *id > state.resumed);
        let (since, id) = pause.unwrap_or((state.decided, control.resumed));
        // The operator's clock may be ahead.
        let (after, until) = (just_before(since).max(state.decided), just_before(id).min(now));
        let missed = Undecided::of(self.timetable.between(after, until));
        changed(state, |state| {
            state.miss(MissReason::Paused, missed.number, missed.last);
            if missed.number > 0 {
                self.add_gap(state, Gap { after, until: missed.last, except: None });
            }
            if !missed.is_part() {
                (state.is_paused, state.resumed) = (control.is_paused, id);
            }
            if !state.gaps.is_empty() {
                // What has waited since before the pause must not push out what is due since.
                state.backlog = now;
            }
        })
    }

    /// The record keeps a gap only while an occurrence before its end may run.
    fn add_gap(&self, state: &mut JobState, gap: Gap) {
        let until = gap.until;
        // A long pause is dropped in parts.
        state.gaps.retain(|part| (part.after, &part.except) != (gap.after, &gap.except) || part.until > until);
        state.gaps.push(gap);
        if self.timetable.without_gaps(&state.gaps).between(state.decided, until).next().is_none() {
            state.decided = state.decided.max(until);
        }
        state.gaps.retain(|gap| gap.until > state.decided);
    }

    /// S9: runs that only a guess has brought to this job, and that would need another attempt.
    fn finish_inherited(&self, state: &JobState, now: Timestamp) -> Option<JobPlan> {
        let run = state.open.iter().find(|run| run.is_last_attempt && run.token != Some(self.token))?;
        Some(changed(state, |state| state.give_up(run, now)))
    }

    /// Background work does not outlive the term of its leader.
    fn finish_background(&self, state: &JobState, now: Timestamp) -> Option<JobPlan> {
        let work = state.background.iter().find(|work| work.2 != self.token)?;
        Some(changed(state, |state| state.stop_background(work.0, BACKGROUND_STOPPED, now)))
    }

    /// Runs that an earlier leader has started, and that have no result.
    fn finish_interrupted(&self, state: &JobState, now: Timestamp) -> Option<JobPlan> {
        let is_left = |run: &OpenRun| run.token.is_some_and(|token| token != self.token);
        let is_unwanted = |run: &OpenRun| !run.is_in_progress() && run.was_interrupted && !self.repeats();
        let run = state.open.iter().find(|run| is_left(run) || is_unwanted(run))?;
        let occurrence = run.occurrence;
        // S2: it may have had its effect. Another version of the job may have started it, with another promise.
        if !self.repeats() || !run.is_repeatable {
            return Some(self.end(state, occurrence, RunOutcome::Interrupted, now));
        }
        let pause =
            if run.is_draining { Duration::ZERO } else { self.policy.retries.pause_after_interruption(run.attempt) };
        let at = now.checked_add(pause).unwrap_or(now);
        Some(changed(state, |state| state.repeat(occurrence, at)))
    }

    pub(super) fn repeats(&self) -> bool {
        self.policy.delivery == Delivery::AtLeastOnce
    }

    /// Operators may trigger a job that is paused.
    fn start_triggered(&self, state: &JobState, control: &JobControl, now: Timestamp) -> Option<JobPlan> {
        let id = control.requests.iter().map(|request| &request.id).find(|id| **id > state.served)?;
        // A run that waits for its next attempt may wait until the end of the pause.
        self.may_run(state).then(|| {
            changed(state, |state| {
                state.served = *id;
                self.begin(state, Occurrence::Triggered(*id), now);
            })
        })
    }

    /// Starts what is due, the runs that were started earlier first.
    fn start_due(&self, state: &JobState, now: Timestamp) -> JobPlan {
        // Occurrences after the backlog do not take its place.
        let until = match self.policy.overlap {
            Overlap::Queue => now,
            _ if self.has_backlog(state) => now.min(state.backlog),
            _ => now,
        };
        let due = self.timetable.latest(state.decided, until, self.candidates());
        // A run that waits for its next attempt keeps its place among the runs of the job, unless it is backfilled.
        let gives_way = |run: &OpenRun| run.occurrence.is_backfilled() && !due.is_empty() && self.has_place(state);
        let retry = state.open.iter().find(|run| run.retry_at().is_some_and(|at| at <= now) && !gives_way(run));
        let is_replaced = self.policy.overlap == Overlap::Cancel && !due.is_empty() && !self.has_backlog(state);
        if let Some(run) = retry.filter(|_| !is_replaced && self.may_run(state)) {
            return changed(state, |state| self.begin(state, run.occurrence, now));
        }
        match due.last() {
            Some(latest) if !self.has_place(state) => self.wait_for_run(state, *latest, now),
            Some(latest) => self.start_scheduled(state, &due, *latest, now),
            None => self.start_backfilled(state, now),
        }
    }

    /// An occurrence is due while as many runs are open as the policy allows (S4).
    fn wait_for_run(&self, state: &JobState, latest: Timestamp, now: Timestamp) -> JobPlan {
        // A run that a backfill has delayed is in the way only if it would have been without that delay.
        let delay = state.open.iter().filter_map(|run| state.delay(run)).max();
        let patience = delay.and_then(|delay| self.timetable.next_after(state.decided)?.checked_add(delay).ok());
        // The same holds for a run that catches up.
        let patience = patience.max(state.open.iter().filter_map(|run| self.in_time_until(run)).max());
        if let Some(until) = patience.filter(|until| *until > now) {
            return JobPlan::Wait(state.next_retry(now).into_iter().chain([until]).min());
        }
        match (self.policy.overlap, state.open.iter().min_by_key(|run| run.occurrence.is_backfilled())) {
            _ if self.has_backlog(state) => JobPlan::Wait(state.next_retry(now)),
            // Else a long range would push out what is due meanwhile.
            _ if state.open.iter().any(|run| run.is_in_progress() && run.occurrence.is_backfilled()) => {
                JobPlan::Wait(state.next_retry(now))
            }
            (Overlap::Cancel, Some(run)) if run.is_in_progress() => JobPlan::Cancel(run.occurrence),
            (Overlap::Cancel, Some(run)) => self.end(state, run.occurrence, RunOutcome::Cancelled, now),
            (Overlap::Skip | Overlap::Allow { .. }, Some(_)) => {
                self.leave_out(state, Undecided::of(self.timetable.between(state.decided, latest)), MissReason::Overlap)
            }
            _ => JobPlan::Wait(state.next_retry(now)),
        }
    }

    /// Until when an attempt may go on without being the reason that an occurrence is left out, if the job wants all of
    /// them. It has as long as it would have had if it had started in time.
    ///
    /// For example, a job of each 5 s catches up on 10:00:00 at 10:00:34. If that run ends by 10:00:39, the occurrence of
    /// 10:00:35 joins the backlog. A job whose runs take longer would never catch up, so its overlap policy applies.
    pub(super) fn in_time_until(&self, run: &OpenRun) -> Option<Timestamp> {
        let Occurrence::Scheduled(due) = run.occurrence else { return None };
        let is_retry = run.attempt > 1 && !run.was_interrupted;
        if !self.wants_all() || !run.is_in_progress() || is_retry {
            return None;
        }
        let mut later = self.timetable.between(due, Timestamp::MAX);
        let needs_its_place = later.nth(self.policy.most_runs().min(MAX_MISSED) - 1)?;
        run.at.checked_add(needs_its_place.duration_since(due)).ok()
    }

    fn wants_all(&self) -> bool {
        matches!(self.policy.catch_up, CatchUp::All { .. })
    }

    fn start_scheduled(&self, state: &JobState, due: &[Timestamp], latest: Timestamp, now: Timestamp) -> JobPlan {
        let age = |at: Timestamp| Duration::try_from(state.lateness(at, now)).unwrap_or_default();
        let why = |at: Timestamp| {
            let has_its_turn = state.held_until(at).is_some() || (self.wants_all() && at <= state.backlog);
            if self.was_busy(state, at) && !has_its_turn { MissReason::Overlap } else { MissReason::Late }
        };
        let is_skipped =
            |at| !matches!(self.policy.overlap, Overlap::Queue | Overlap::Cancel) && why(at) == MissReason::Overlap;
        let next = due.iter().copied().find(|at| age(*at) <= self.policy.max_lateness() && !is_skipped(*at));
        // Those before it with the same reason. If others follow, the next plan continues.
        let reason = self.timetable.next_after(state.decided).map_or(MissReason::Late, why);
        let missed = self.timetable.between(state.decided, latest);
        let missed = Undecided::of(missed.take_while(|at| Some(*at) != next && why(*at) == reason));
        match next {
            Some(next) if self.timetable.next_after(state.decided.max(missed.last)) == Some(next) => {
                changed(state, |state| {
                    state.miss(reason, missed.number, missed.last);
                    self.begin(state, Occurrence::Scheduled(next), now);
                })
            }
            _ => self.leave_out(state, missed, reason),
        }
    }

    /// The next occurrence of a range that an operator has asked for.
    fn start_backfilled(&self, state: &JobState, now: Timestamp) -> JobPlan {
        // After the clock went back, everything until `decided` has its decision already.
        let next_due = || self.timetable.next_after(state.decided.max(now));
        let wait = || JobPlan::Wait(next_due().into_iter().chain(state.next_retry(now)).min());
        let Some(range) = state.backfills.first() else { return wait() };
        let promised = range.timetable.as_ref().and_then(|text| text.parse().ok());
        let next = promised
            .unwrap_or_else(|| self.timetable.without_gaps(&[]))
            .next_after(range.after)
            .filter(|at| *at <= range.until);
        let Some(at) = next else { return changed(state, |state| _ = state.backfills.remove(0)) };
        // Both would have the same id.
        let is_open = [Occurrence::Scheduled(at), Occurrence::Backfilled(at)].map(|run| state.open_run(run).is_some());
        if is_open.contains(&true) || state.open.len() >= self.policy.most_runs() {
            return wait();
        }
        changed(state, |state| {
            state.backfills[0].after = at;
            state.backfills[0].started = range.started.saturating_add(1);
            self.begin(state, Occurrence::Backfilled(at), now);
        })
    }

    /// All runs begin here.
    fn begin(&self, state: &mut JobState, occurrence: Occurrence, now: Timestamp) {
        // What is due at this moment was kept from starting by a gap, and not by the run that begins.
        if !self.has_backlog(state) {
            state.backlog = now;
        }
        state.start(occurrence, self.token, self.repeats(), now);
        state.drain.take_if(|(_, until)| self.timetable.next_after(state.decided).is_none_or(|next| next > *until));
    }

    fn has_backlog(&self, state: &JobState) -> bool {
        self.timetable.next_after(state.decided).is_some_and(|first| first <= state.backlog)
    }

    fn end(&self, state: &JobState, occurrence: Occurrence, outcome: RunOutcome, now: Timestamp) -> JobPlan {
        changed(state, |state| state.end(occurrence, outcome, self.policy.retries, now))
    }

    fn leave_out(&self, state: &JobState, missed: Undecided, why: MissReason) -> JobPlan {
        changed(state, |state| {
            state.miss(why, missed.number, missed.last);
            state.decided = state.decided.max(missed.last);
        })
    }

    /// Whether an occurrence that is due may start (S4).
    fn has_place(&self, state: &JobState) -> bool {
        let in_the_way = state.open.iter().filter(|run| run.is_in_progress() || !run.occurrence.is_backfilled());
        in_the_way.count() < self.policy.most_runs()
    }

    /// Whether a run may start beside those in progress. There may be more open ones, after a pause or if a new version
    /// of the job allows fewer.
    fn may_run(&self, state: &JobState) -> bool {
        state.open.iter().filter(|run| run.is_in_progress()).count() < self.policy.most_runs()
    }

    /// Whether as many runs were in progress at this time as the policy allows. After an interrupted one nobody led, and
    /// nothing is left out because of a backfilled one.
    fn was_busy(&self, state: &JobState, at: Timestamp) -> bool {
        let ended = state.past.iter().filter(|run| run.outcome != RunOutcome::Interrupted);
        let ended = ended.filter(|run| run.started < at && at <= run.ended).map(|run| run.occurrence);
        let open = state.open.iter().filter(|run| run.is_in_progress() && run.at < at).map(|run| run.occurrence);
        ended.chain(open).filter(|run| !run.is_backfilled()).count() >= self.policy.most_runs()
    }

    /// How many late occurrences may run.
    fn candidates(&self) -> usize {
        match self.policy.catch_up {
            CatchUp::Skip | CatchUp::Latest { .. } => 1,
            CatchUp::All { at_most, .. } => at_most.clamp(1, MAX_MISSED),
        }
    }
}

fn changed(state: &JobState, change: impl FnOnce(&mut JobState)) -> JobPlan {
    let mut state = state.clone();
    change(&mut state);
    state.gaps.retain(|gap| gap.until > state.decided);
    JobPlan::Write(Box::new(state))
}
