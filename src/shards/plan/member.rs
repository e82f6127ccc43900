//! One membership, from the acquisition of a slot to its release: when it joins, balances and leaves.

use std::sync::Arc;

use super::action::{Action, ExitReason, MemberTiming};
use super::crash_loop::is_on_probation;
use super::failure_isolation::FailureIsolation;
use super::failure_streak::Progress;
use super::map::{GroupMap, MemberEntry, MemberState, ShardId, SlotTerm};
use super::ownership::{Ownership, WriteIntent};
use super::rejoin_history::RejoinHistory;
use super::request_scheduler::{Request, RequestScheduler, Response, urgent_period, write_spacing};
use super::watch_list::WatchList;
use super::work_supervisor::WorkSupervisor;
use crate::protocol::{EndReason, Moment, invariant};

/// A member without shards assigns none until no other has joined for this many polls. Otherwise the first member
/// after a cold start or an outage would start them all.
const GATHER_POLLS: u32 = 3;
/// For how many polls a leaving member tries to write, before its drain and again after it. The release of its slot
/// frees its shards too, only later.
const LEAVE_POLLS: u32 = 2;

/// After each input the driver calls [`step`](Self::step), and does what it asks for.
#[derive(Debug)]
pub(crate) struct Member {
    timing: MemberTiming,
    ownership: Ownership,
    supervisor: WorkSupervisor,
    isolation: FailureIsolation,
    rejoin_history: RejoinHistory,
    requests: RequestScheduler,
    watch_list: WatchList,
    /// G8: the revision at which the first of those joined that came with it, and until when it counts on them.
    crowd: Option<(u64, Moment)>,
    exit: Option<ExitReason>,
    // Each of these is `NEVER` while it does not apply.
    active_at: Moment,
    assign_at: Moment,
    balance_at: Moment,
    close_at: Moment,
    give_up_at: Moment,
    /// Shards that it expects are late after this, so that reading more often no longer pays.
    urgent_until: Moment,
}

impl Member {
    /// `map` was read before the slot was acquired. `min_revision` is the lowest revision that the member writes.
    pub(crate) fn new(
        me: MemberEntry,
        map: Arc<GroupMap>,
        min_revision: u64,
        timing: MemberTiming,
        rejoin_history: RejoinHistory,
    ) -> Self {
        Self {
            timing,
            ownership: Ownership::new(me, map, min_revision),
            supervisor: WorkSupervisor::new(timing),
            isolation: FailureIsolation::new(me.max),
            rejoin_history,
            crowd: None,
            requests: RequestScheduler::default(),
            watch_list: WatchList::default(),
            exit: None,
            active_at: Moment::NEVER,
            assign_at: Moment::NEVER,
            balance_at: Moment::NEVER,
            close_at: Moment::NEVER,
            give_up_at: Moment::NEVER,
            urgent_until: Moment::default(),
        }
    }

    /// What the next membership of this process must know.
    pub(crate) fn rejoin_history(&self, now: Moment) -> RejoinHistory {
        self.rejoin_history.clone().after(&self.ownership, now)
    }

    pub(crate) fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    pub(crate) fn failing(&self) -> impl Iterator<Item = &ShardId> {
        self.supervisor.failing()
    }

    /// How many of its shards get nothing done, since they fail soon after each start.
    pub(crate) fn stalled(&self) -> usize {
        self.supervisor.stalled()
    }

    /// Whether it has lowered its limit, since work has kept failing here (G9).
    pub(crate) fn is_limited(&self) -> bool {
        self.isolation.is_limited()
    }

    /// Whether its requests succeed, writes included.
    pub(crate) fn can_access_map(&self) -> bool {
        !self.requests.is_failing && self.requests.failed_tries == 0
    }

    /// Returns how many members it has evicted. `jitter` is in `0.0..1.0`.
    pub(crate) fn on_response(&mut self, response: &Response, jitter: f64, now: Moment) -> usize {
        let has_written = self.requests.in_flight == Some(Request::Write) && matches!(response, Response::Done(_));
        if self.requests.answered(response, self.ownership.map(), jitter, now) {
            self.ownership.displace();
            self.leave(ExitReason::Regressed, now);
        }
        let (Response::Done(map) | Response::Refused(map)) = response else { return 0 };
        let (before, takeovers) = (self.ownership.map().revision, self.ownership.takeovers().len());
        if let Some(started) = self.ownership.observe(map) {
            self.supervisor.stop(self.ownership.unwanted(), EndReason::Paused, &mut self.ownership, now);
            self.supervisor.begin(started, &self.ownership, now);
            self.watch_list.is_outdated = true;
            self.set_timers(before, now);
        }
        self.isolation.review(&self.ownership, &mut self.supervisor, now);
        if has_written && self.ownership.is_draining() {
            // Shards that end one after the other share writes.
            self.requests.hold_writes(now.after(write_spacing(map) * 3));
        }
        if has_written { takeovers - self.ownership.takeovers().len() } else { 0 }
    }

    /// The map has changed since the revision `before`.
    fn set_timers(&mut self, before: u64, now: Moment) {
        let Some(member) = self.ownership.member_index() else { return };
        let (map, balance, timing) = (self.ownership.map(), self.ownership.balance(), self.timing);
        if self.active_at == Moment::NEVER {
            self.active_at = now.after(timing.rebalance_delay);
            self.rejoin_history.listed(map.members[member].joined);
            // Only owners: in a cold start each member would otherwise read the lease of every other.
            let (owners, others): (Vec<_>, Vec<_>) =
                map.members.iter().zip(&balance.loads).partition(|(_, load)| **load > 0);
            let new = others.iter().filter(|(entry, _)| entry.state == MemberState::New);
            let crowd = new.map(|(entry, _)| entry.joined).min();
            self.crowd = crowd.map(|from| (from, now.after(timing.lease + timing.lease / 2)));
            self.watch_list.widen(
                owners.iter().map(|(entry, _)| entry.term).collect(),
                crowd,
                now.after(timing.lease * 2),
            );
        }
        if self.ownership.has_work() {
            self.assign_at = now;
        } else if map.members.iter().any(|entry| entry.joined > before) {
            self.assign_at = now.after(timing.poll * GATHER_POLLS).min(self.active_at);
        }
        self.urgent_until = now.after(timing.drain).after(timing.lease);
        // G6: work goes on until the receivers have read the map, and poll more often.
        let noticed = now.after(timing.poll + timing.poll / 10);
        let state = map.members[member].state;
        if state == MemberState::Leaving {
            self.close_at = self.close_at.min(noticed);
        }
        // Donors write one after the other, so that their writes do not refuse each other.
        let delay = (0..member).filter(|other| balance.surplus(*other) > 0).map(|_| write_spacing(map)).sum();
        self.balance_at = match state {
            _ if balance.surplus(member) == 0 => Moment::NEVER,
            MemberState::Leaving => Moment::NEVER,
            MemberState::Drained => self.balance_at.min(noticed),
            MemberState::New | MemberState::Active => self.balance_at.min(now.after(delay)),
        };
    }

    /// This process has acquired the slot of a member that it watched.
    pub(crate) fn on_takeover(&mut self, takeover: SlotTerm, now: Moment) {
        if self.ownership.took_over(takeover) {
            let all = self.ownership.map().members.iter().map(|entry| entry.term).collect();
            let crowd = self.crowd.filter(|(_, until)| now < *until).map(|(from, _)| from);
            self.watch_list.widen(all, crowd, now.after(self.timing.lease * 2));
        }
    }

    /// The work of a shard has saved its checkpoint. The first save of a run is enough, and the first with a new value.
    pub(crate) fn on_saved(&mut self, shard: &ShardId, is_new: bool, now: Moment) {
        self.supervisor.saved(
            shard,
            if is_new { Progress::Made } else { Progress::Unknown },
            self.ownership.map(),
            now,
        );
    }

    /// The future of a shard's work has ended. Returns whether that counts as a failure.
    pub(crate) fn on_returned(&mut self, shard: ShardId, has_failed: bool, now: Moment) -> bool {
        self.supervisor.returned(shard, has_failed, self.ownership.map(), now)
    }

    /// The work of a shard and all its handles are gone.
    pub(crate) fn on_ended(&mut self, shard: &ShardId, now: Moment) {
        self.supervisor.ended(shard, &mut self.ownership, now);
    }

    fn has_successor(&self) -> bool {
        let mut members = self.ownership.map().members.iter().enumerate();
        members.any(|(member, entry)| Some(member) != self.ownership.member_index() && entry.state.receives())
    }

    /// Begins to leave. The first reason stands.
    pub(crate) fn leave(&mut self, exit: ExitReason, now: Moment) {
        self.exit.get_or_insert(exit);
        if exit == ExitReason::ShutDown && self.ownership.has_work() && self.has_successor() {
            self.close_at = self.close_at.min(now.after(self.timing.poll * LEAVE_POLLS));
        } else {
            self.close(exit, now);
        }
    }

    fn close(&mut self, exit: ExitReason, now: Moment) {
        self.ownership.close();
        self.supervisor.stop(
            self.ownership.running().iter().cloned().collect(),
            exit.reason(),
            &mut self.ownership,
            now,
        );
        self.watch_list.is_outdated = true;
    }

    /// Adds what is to do now to `actions`. Returns when to call it again, or why the membership is over.
    pub(crate) fn step(&mut self, now: Moment, actions: &mut Vec<Action>) -> Result<Moment, ExitReason> {
        if self.ownership.is_displaced() {
            self.leave(ExitReason::Displaced, now);
        }
        if let Some(exit) = self.exit.filter(|_| now >= self.close_at) {
            self.close(exit, now);
        }
        // A shard that stops while the map can't be written would stay stopped (G4). So a write comes first.
        if now >= self.balance_at && self.requests.can_write(now) {
            self.balance_at = Moment::NEVER;
            self.supervisor.stop(self.ownership.surplus(), EndReason::HandedOff, &mut self.ownership, now);
        }
        self.supervisor.step(&mut self.ownership, now);
        self.check();
        actions.append(&mut self.supervisor.actions);
        actions.extend(self.watch_list.step(&self.ownership, now).map(Action::Watch));
        if let Some(exit) = self.exit.filter(|_| self.ownership.is_closed() && !self.ownership.has_work()) {
            self.give_up_at = self.give_up_at.min(now.after(self.timing.poll * LEAVE_POLLS));
            let may_be_listed =
                self.ownership.member_index().is_some() || self.requests.in_flight == Some(Request::Write);
            if !may_be_listed || now >= self.give_up_at {
                return Err(exit);
            }
        }
        let request_at = self.request(now).map(|act| actions.push(act)).err();
        let timers = [self.active_at, self.assign_at, self.balance_at, self.close_at, self.give_up_at];
        let timers =
            timers.into_iter().chain(request_at).chain([self.supervisor.wake_at()]).chain(self.watch_list.wake_at());
        Ok(timers.filter(|due| *due > now).min().unwrap_or(Moment::NEVER))
    }

    /// What is true at each step.
    fn check(&self) {
        invariant!(
            !self.ownership.is_displaced() || self.ownership.is_closed(),
            "G2: a member that has lost its place stops"
        );
        invariant!(
            !self.ownership.is_closed() || self.ownership.running().is_empty(),
            "G6: a closed member runs no shard"
        );
        invariant!(!self.ownership.is_closed() || self.exit.is_some(), "a member closes for a reason");
    }

    fn request(&mut self, now: Moment) -> Result<Action, Moment> {
        let (map, entry) =
            (self.ownership.map(), self.ownership.member_index().map(|member| &self.ownership.map().members[member]));
        let is_distrusted =
            entry.is_some_and(|entry| is_on_probation(map, entry)) || self.rejoin_history.is_flapping(map, now);
        let activates = now >= self.active_at && !is_distrusted;
        let tries_write = now >= self.balance_at && entry.is_some() && !self.ownership.is_closed();
        let intent = WriteIntent { activates, assigns: now >= self.assign_at, leaves: self.exit.is_some() };
        let is_urgent = now < self.urgent_until
            && !self.requests.is_failing
            && self.ownership.member_index().is_some_and(|member| self.ownership.balance().expects(member));
        let period = if is_urgent { urgent_period(self.ownership.map(), self.timing.poll) } else { self.timing.poll };
        let wants_write =
            self.ownership.wants_write(intent) || self.isolation.wants_write(&self.ownership) || tries_write;
        Ok(match self.requests.next(wants_write, period, now)? {
            Request::Read(consistency) => Action::Read(consistency),
            Request::Write => {
                let mut next = self.ownership.next_map(intent);
                if entry.is_none() {
                    self.rejoin_history.retract_crashes(&mut next);
                }
                self.isolation.amend(&self.ownership, &mut next);
                invariant!(self.ownership.keeps_work(&next), "G9: blame gives no shard away that has work");
                Action::Write(Arc::new(next))
            }
        })
    }
}
