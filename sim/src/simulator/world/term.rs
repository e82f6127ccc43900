//! A held lease: the real [`Term`] decides, and its user sees what follows. As in `lease/hold.rs` of the crate.

use super::*;

impl World {
    /// Does what the term asks for, until it asks for nothing more.
    pub(super) fn step_term(&mut self, index: usize) {
        let (now, guard) = (self.local(index), self.nodes[index].timing.guard());
        loop {
            let Some(leasing) = self.nodes[index].leasing_mut() else { return };
            let Some(held) = &mut leasing.held else { return };
            if let Some(given_up_at) = held.given_up_at {
                held.term.leave(EndReason::Resigned, &mut leasing.holder, given_up_at);
            }
            if held.work_ends.is_some_and(|ends| now >= ends) {
                held.working = false;
                if self.scenario.turn.is_some() && !held.term.is_ending() {
                    held.term.leave(EndReason::Resigned, &mut leasing.holder, now);
                }
            }
            let act = held.term.step(&mut leasing.holder, held.work(), now);
            let (held_until, before) = (leasing.holder.held_until(), held.valid_until);
            if held.is_over && !held.aborting && held_until.is_some() {
                return self.fail(format!("R8: node {index} holds a lease again that was over"));
            }
            held.valid_until = held_until.filter(|_| !held.is_over);
            match act {
                TermStep::Wait => {}
                TermStep::Cancel(reason) => self.cancel(index, reason, before, now),
                TermStep::EndValidity => held.end_validity(),
                TermStep::LogAbort => {
                    held.end_validity();
                    held.aborting = true;
                    // The process must be gone before another holder can act.
                    held.drain_until = Some(now.after(guard));
                }
                TermStep::Abort => return self.abort(index),
            }
            self.note_end(index, before);
            if act == TermStep::Wait {
                return self.check_drain(index, now);
            }
        }
    }

    /// Hands out a lease that was won.
    pub(super) fn hand_out(&mut self, index: usize, now: Moment) {
        let (term, is_lock) = (Term::new(self.term_policy(index), now), self.scenario.locks);
        let node = &mut self.nodes[index];
        let Some(leasing) = node.leasing_mut() else { return };
        let (token, acquisition) = (leasing.holder.fencing_token(), leasing.acquisition);
        let valid_until = leasing.holder.held_until();
        let work_ends = self.scenario.turn.map(|turn| now.after(turn));
        leasing.seal = None;
        leasing.held = Some(Held { work_ends, ..Held::new(term, is_lock, valid_until) });
        let valid_until = valid_until.filter(|_| leasing.stopped.is_none()).map(|until| node.clock.true_time(until));
        node.memory.set_held(Some(now));
        node.terms += 1;
        node.last_term = valid_until.map(|valid_until| LastTerm { acquisition, valid_until, cancelled_at: None });
        let life = node.life;
        self.stats.counts.terms += 1;
        self.fence_sees_term(acquisition);
        self.trace(index, || format!("leads with token {token}"));
        self.queue.push(self.now, Event::Work { node: index, life, acquisition });
    }

    fn term_policy(&self, index: usize) -> TermPolicy {
        let (scenario, timing) = (&self.scenario, self.nodes[index].timing);
        TermPolicy {
            poll_interval: timing.poll(),
            notice: if scenario.phase_locked { MOST_PAUSE.min(timing.heartbeat() * 2) } else { Duration::ZERO },
            drain: DRAIN + timing.guard(),
            on_drain_timeout: if scenario.aborts { OnDrainTimeout::Abort } else { OnDrainTimeout::LetExpire },
            end_at_first_miss: scenario.ends_at_first_miss,
            max_term: None,
            watchdog_timeout: None,
        }
    }

    /// The token is cancelled. The work notices and winds down before its bound, unless it is stubborn. `before`: the
    /// last deadline.
    fn cancel(&mut self, index: usize, reason: EndReason, before: Option<Moment>, now: Moment) {
        let (share, stubborn) = (self.rng.f64(), self.scenario.stubborn);
        let stubborn = self.happens(stubborn);
        // A damaged record is no takeover, but the holder cannot know that.
        let forged = !self.is_sheltered() || self.scenario.has(Fault::Damage);
        let node = &mut self.nodes[index];
        let (clock, guard) = (node.clock, node.timing.guard());
        let Some(leasing) = node.leasing_mut() else { return };
        let Some(held) = &mut leasing.held else { return };
        let given_up_at = held.given_up_at.unwrap_or(now);
        held.cancelled.get_or_insert(reason);
        held.handed_off |=
            reason == EndReason::HandedOff || (reason == EndReason::Paused && leasing.holder.is_asked_by_pause());
        // R7: a forced end leaves work until the hard deadline, a voluntary one its drain timeout.
        let hard = leasing.holder.hard_deadline().unwrap_or(now);
        let left = if reason.is_forced() { hard.since(now) } else { DRAIN };
        // A process that is being aborted is gone soon, whatever else ends the lease.
        if !held.aborting {
            held.drain_until = Some(if reason.is_forced() { hard } else { now.after(DRAIN + guard) });
        }
        held.work_ends = Some(if stubborn { Moment::NEVER } else { now.after(left.mul_f64(share)) });
        held.work_ends = held.work_ends.into_iter().chain(held.ensured_until).min();
        let counts = &mut self.stats.counts;
        counts.stubborn_work += u64::from(stubborn && held.working);
        counts.ended_by_clock += u64::from(reason == EndReason::ClockWentBack);
        counts.ended_at_first_miss += u64::from(reason == EndReason::FirstMiss);
        counts.resigns += u64::from(!reason.is_forced() && reason != EndReason::FirstMiss);
        counts.lost_by_deadline += u64::from(reason == EndReason::Deadline);
        counts.lost_otherwise += u64::from(reason.is_forced() && reason != EndReason::Deadline);
        if !reason.is_forced() {
            if before.is_some_and(|until| given_up_at >= until) {
                self.fail(format!("R8: node {index} reports {reason} for a lease that had expired"));
            }
            return self.check_asked(index);
        }
        held.is_over = true;
        // Only an operator, or a clock that stopped or was set back, ends a lease before its deadline.
        let by_clock = matches!(reason, EndReason::Deadline | EndReason::ClockWentBack);
        let stopped = leasing.stopped.is_some();
        if !by_clock && !stopped && !forged {
            self.fail(format!("I1: node {index} lost its lease before its deadline: {reason}"));
        }
        if let Some(until) = before.filter(|_| !stopped && reason == EndReason::Deadline) {
            self.check_cancelled_in_time(index, clock.true_time(until));
        }
    }

    /// Notes when a term ended, to measure how long after it the next holder comes.
    fn note_end(&mut self, index: usize, before: Option<Moment>) {
        let (now, node) = (self.now, &mut self.nodes[index]);
        let clock = node.clock;
        let Some(leasing) = node.leasing() else { return };
        let (acquisition, Some(held)) = (leasing.acquisition, &leasing.held) else { return };
        let (until, cancelled) = (held.valid_until, held.cancelled.is_some());
        let Some(last) = node.last_term.as_mut().filter(|last| last.acquisition == acquisition) else { return };
        if until != before {
            last.valid_until = until.map_or(last.valid_until.min(now), |until| clock.true_time(until));
        }
        if cancelled {
            last.cancelled_at.get_or_insert(now);
        }
    }

    /// The process aborts, because its work did not stop, and is started again.
    fn abort(&mut self, index: usize) {
        self.trace(index, || "aborts".into());
        self.stats.counts.aborts += 1;
        let until = self.now + self.rng.u64(0..nanos(SOON));
        self.stop_until(index, until);
    }

    /// The user gives the lease up: as planned, so that followers are notified first, or because the work has ended.
    pub(super) fn step_down(&mut self, index: usize) {
        let now = self.local(index);
        let (by_plan, has_ended) = (self.rng.u8(0..4) > 0, self.rng.bool());
        let hands_off = self.scenario.hands_off;
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let Some(held) = leasing.held.as_mut().filter(|held| !held.term.is_ending()) else { return };
        let reason = match (by_plan && !held.is_lock, hands_off) {
            (true, true) => EndReason::HandedOff,
            (true, false) => EndReason::Paused,
            (false, _) => EndReason::Resigned,
        };
        if held.is_lock && by_plan && !has_ended {
            // The client is shut down during a step, for which the user has ensured most of the time that is left.
            held.ensured_until = held.valid_until.map(|until| now.after(until.since(now).mul_f64(0.8)));
            held.keeps_handle = leasing.acquisition % 2 == 0;
        }
        // Releasing a lock consumes its handle. Work may have returned, or winds down after its user has resigned.
        held.working &= reason.is_planned() || held.ensured_until.is_some() || !(held.is_lock || has_ended);
        held.handed_off = reason == EndReason::HandedOff;
        held.term.leave(reason, &mut leasing.holder, now);
        self.step_term(index);
        let goes_on = self.nodes[index].leasing().is_some_and(|leasing| leasing.holder.phase() == Phase::Holding);
        self.stats.counts.announced += u64::from(goes_on);
    }

    /// The user's thread runs during a pause of the keeper, and gives the lease up: before its deadline, or after it.
    pub(super) fn give_up_before_keeper_runs(&mut self, index: usize) {
        let now = self.local(index);
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let Some(held) = leasing.held.as_mut().filter(|held| !held.term.is_ending()) else { return };

        held.given_up_at.get_or_insert(now);
        if held.is_lock {
            // Releasing a lock consumes its handle.
            held.working = false;
        }
    }

    /// Changes what every further write of a held lease promises, and requests a heartbeat for it.
    pub(super) fn extend(&mut self, index: usize) {
        let times = self.rng.u32(1..=EXTENSION);
        let timing = self.nodes[index].timing;
        let Ok(changed) = timing.with_lease(timing.lease() * times) else { return };
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let phase = leasing.holder.phase();
        let Some(held) = leasing.held.as_mut().filter(|_| matches!(phase, Phase::Holding | Phase::Draining)) else {
            return;
        };
        leasing.holder.set_timing(driver::holder_timing(changed));
        held.term.request_heartbeat();
        self.stats.counts.changed_while_draining += u64::from(phase == Phase::Draining);
        self.stats.counts.leases_extended += u64::from(times > 1);
        self.stats.counts.leases_shortened += u64::from(times == 1);
    }
}
