//! A lease that was handed out. The real [`Term`] decides, as in `lease/hold.rs`, and this file models what the user
//! sees and does.

use super::*;

impl World {
    /// Executes the steps of the term until it waits. R8: a lease whose validity has ended never becomes valid again.
    pub(super) fn step_term(&mut self, index: usize) {
        let now = self.local(index);
        let guard_time = self.nodes[index].timing.guard();
        loop {
            let Some(leasing) = self.nodes[index].leasing_mut() else { return };
            let Some(held) = &mut leasing.held else { return };

            if let Some(given_up_at) = held.given_up_at {
                held.term.leave(EndReason::Resigned, &mut leasing.holder, given_up_at);
            }
            if held.work_ends.is_some_and(|ends| now >= ends) {
                held.is_working = false;
                if self.scenario.turn.is_some() && !held.term.is_ending() {
                    held.term.leave(EndReason::Resigned, &mut leasing.holder, now);
                }
            }

            let step = held.term.step(&mut leasing.holder, held.work(), now);
            let held_until = leasing.holder.held_until();
            let may_be_renewed = held.is_aborting || held.overtime_ends.is_some();
            if held.is_over && !may_be_renewed && held_until.is_some() {
                self.fail(format!("R8: node {index} holds a lease again that was over"));
                return;
            }
            let previous_deadline = held.valid_until;
            held.valid_until = if held.is_over { None } else { held_until };

            match step {
                TermStep::Wait => {}
                TermStep::Cancel(reason) => self.cancel(index, reason, previous_deadline, now),
                TermStep::EndValidity => held.end_validity(),
                TermStep::BeginOvertime => {
                    held.end_validity();
                    self.stats.counts.overtimes += 1;
                }
                TermStep::LogAbort => {
                    held.end_validity();
                    held.is_aborting = true;
                    // The process must be gone before another holder can act.
                    held.drain_until = Some(now.after(guard_time));
                }
                TermStep::Abort => {
                    self.abort(index);
                    return;
                }
            }

            self.update_last_term(index, previous_deadline);
            if step == TermStep::Wait {
                self.check_drain(index, now);
                self.check_overtime(index, now);
                return;
            }
        }
    }

    /// Hands out a lease that was won, and starts its work.
    pub(super) fn hand_out(&mut self, index: usize, now: Moment) {
        let term = Term::new(self.term_policy(index), now);
        let node = &mut self.nodes[index];
        let Some(leasing) = node.leasing_mut() else { return };
        let acquisition = leasing.acquisition;
        let fencing_token = leasing.holder.fencing_token();

        let valid_until = leasing.holder.held_until();
        let work_ends = self.scenario.turn.map(|turn| now.after(turn));
        leasing.seal = None;
        leasing.held = Some(Held { work_ends, ..Held::new(term, self.scenario.locks, valid_until) });

        node.last_term = match valid_until {
            Some(until) if !node.clock_has_failed() => {
                Some(LastTerm { acquisition, valid_until: node.clock.true_time(until), cancelled_at: None })
            }
            _ => None,
        };
        node.memory.set_held(Some(now));
        node.terms += 1;
        self.stats.counts.terms += 1;

        let incarnation = node.incarnation;
        self.check_sealed(acquisition);
        self.trace(index, || format!("leads with token {fencing_token}"));
        self.queue.push(self.now, Event::Work { node: index, incarnation, acquisition });
    }

    fn term_policy(&self, index: usize) -> TermPolicy {
        let scenario = &self.scenario;
        let timing = self.nodes[index].timing;
        TermPolicy {
            poll_interval: timing.poll(),
            notice: if scenario.phase_locked { MOST_PAUSE.min(timing.heartbeat() * 2) } else { Duration::ZERO },
            drain: DRAIN + timing.guard(),
            on_drain_timeout: if scenario.aborts { OnDrainTimeout::Abort } else { OnDrainTimeout::LetExpire },
            overtime: OVERTIME,
            end_at_first_miss: scenario.ends_at_first_miss,
            max_term: None,
            watchdog_timeout: None,
        }
    }

    /// The cancellation token fires. The work ends at a random time within its bound, unless it is stubborn. Stubborn
    /// work never ends, except on some blocking threads, which end in the overtime. `deadline` is the end of the validity
    /// as the user saw it until now.
    fn cancel(&mut self, index: usize, reason: EndReason, deadline: Option<Moment>, now: Moment) {
        let used_share = self.rng.f64();
        let is_stubborn = self.happens(self.scenario.stubborn);
        let is_blocking = is_stubborn && self.rng.bool();
        let ends_in_overtime = is_blocking && self.rng.bool();
        let may_abort = self.scenario.aborts;
        let guard_time = self.nodes[index].timing.guard();
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let Some(held) = &mut leasing.held else { return };

        held.cancelled.get_or_insert(reason);
        if reason == EndReason::HandedOff || (reason == EndReason::Paused && leasing.holder.is_asked_by_pause()) {
            held.is_handed_off = true;
        }

        // R7: work may drain until the hard deadline after a forced end, and for its drain timeout after a voluntary
        // one.
        let hard_deadline = leasing.holder.hard_deadline().unwrap_or(now);
        let time_left = if reason.is_forced() { hard_deadline.since(now) } else { DRAIN };
        // An abort that has begun keeps its own bound.
        if !held.is_aborting {
            held.drain_until = Some(if reason.is_forced() { hard_deadline } else { now.after(DRAIN + guard_time) });
        }

        held.is_blocking |= is_blocking;
        held.overtime_ends = None;
        if held.is_blocking && !reason.is_forced() && !may_abort {
            held.overtime_ends = Some(now.after(DRAIN + guard_time + OVERTIME));
            held.drain_until = held.overtime_ends;
        }

        let work_ends = if ends_in_overtime {
            now.after(time_left + OVERTIME.mul_f64(used_share))
        } else if is_stubborn {
            Moment::NEVER
        } else {
            now.after(time_left.mul_f64(used_share))
        };
        held.work_ends = Some(work_ends.min(held.ensured_until.unwrap_or(Moment::NEVER)));

        let counts = &mut self.stats.counts;
        counts.stubborn_work += u64::from(is_stubborn && held.is_working);
        counts.ended_by_clock += u64::from(reason == EndReason::ClockWentBack);
        counts.ended_at_first_miss += u64::from(reason == EndReason::FirstMiss);
        counts.resigns += u64::from(!reason.is_forced() && reason != EndReason::FirstMiss);
        counts.lost_by_deadline += u64::from(reason == EndReason::Deadline);
        counts.lost_otherwise += u64::from(reason.is_forced() && reason != EndReason::Deadline);

        if reason.is_forced() {
            held.is_over = true;
            self.check_forced_end(index, reason, deadline);
        } else {
            // R8: a lease that is given up after its deadline must be reported as lost.
            let given_up_at = held.given_up_at.unwrap_or(now);
            if deadline.is_some_and(|deadline| given_up_at >= deadline) {
                self.fail(format!("R8: node {index} reports {reason} for a lease that had expired"));
            }
            self.check_asked(index);
        }
    }

    /// I1: a holder loses its lease only by its own clock, because no other client may take over before the deadline.
    /// R9: the holder notices that deadline in time.
    fn check_forced_end(&mut self, index: usize, reason: EndReason, deadline: Option<Moment>) {
        // A failed clock breaks assumption A5, on which both checks depend.
        if self.nodes[index].clock_has_failed() {
            return;
        }

        let is_by_clock = matches!(reason, EndReason::Deadline | EndReason::ClockWentBack);
        // A damaged record is no takeover, but the holder cannot know that.
        let may_lose_early = !self.exclusion_is_promised() || self.scenario.has(Fault::Damage);
        if !is_by_clock && !may_lose_early {
            self.fail(format!("I1: node {index} lost its lease before its deadline: {reason}"));
        }

        if reason == EndReason::Deadline
            && let Some(deadline) = deadline
        {
            let valid_until = self.nodes[index].clock.true_time(deadline);
            self.check_cancelled_in_time(index, valid_until);
        }
    }

    /// Notes when the term's validity ends and when it was cancelled, to measure how long after that the takeover
    /// comes.
    fn update_last_term(&mut self, index: usize, previous_deadline: Option<Moment>) {
        let node = &mut self.nodes[index];
        let Some(leasing) = &node.leasing else { return };
        let Some(held) = &leasing.held else { return };
        let Some(last) = node.last_term.as_mut().filter(|last| last.acquisition == leasing.acquisition) else { return };

        if held.valid_until != previous_deadline {
            last.valid_until = match held.valid_until {
                Some(until) => node.clock.true_time(until),
                None => last.valid_until.min(self.now),
            };
        }
        if held.cancelled.is_some() {
            last.cancelled_at.get_or_insert(self.now);
        }
    }

    /// The process aborts, because its work did not stop, and is started again.
    fn abort(&mut self, index: usize) {
        self.trace(index, || "aborts".into());
        self.stats.counts.aborts += 1;
        let until = self.now + self.rng.u64(0..nanos(FAST_RESTART));
        self.stop_until(index, until);
    }

    /// [`Fault::Resign`]: the user gives the lease up. An elector may plan the end, so that followers are notified
    /// first.
    pub(super) fn resign(&mut self, index: usize) {
        let now = self.local(index);
        let is_planned = self.rng.u8(0..4) > 0;
        let work_has_returned = self.rng.bool();
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let Some(held) = leasing.held.as_mut().filter(|held| !held.term.is_ending()) else { return };

        let reason = match (is_planned && !held.is_lock, self.scenario.hands_off) {
            (true, true) => EndReason::HandedOff,
            (true, false) => EndReason::Paused,
            (false, _) => EndReason::Resigned,
        };
        if held.is_lock && is_planned && !work_has_returned {
            // The client is shut down while the user is in a step, for which `ensure` has promised most of the
            // validity.
            held.ensured_until = held.valid_until.map(|until| now.after(until.since(now).mul_f64(0.8)));
            held.keeps_handle = leasing.acquisition % 2 == 0;
        }

        // Releasing a lock consumes its handle. An elector's work has either returned, or drains after the resignation.
        let work_goes_on = reason.is_planned() || held.ensured_until.is_some() || (!held.is_lock && !work_has_returned);
        if !work_goes_on {
            held.is_working = false;
        }
        held.is_handed_off = reason == EndReason::HandedOff;
        held.term.leave(reason, &mut leasing.holder, now);
        self.step_term(index);

        let is_announced = self.nodes[index].leasing().is_some_and(|leasing| leasing.holder.phase() == Phase::Holding);
        self.stats.counts.announced += u64::from(is_announced);
    }

    /// The user's thread runs during a pause of the keeper, and gives the lease up, before or after its deadline (R8).
    pub(super) fn give_up_before_keeper_runs(&mut self, index: usize) {
        let now = self.local(index);
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let Some(held) = leasing.held.as_mut().filter(|held| !held.term.is_ending()) else { return };

        held.given_up_at.get_or_insert(now);
        if held.is_lock {
            // Releasing a lock consumes its handle.
            held.is_working = false;
        }
    }

    /// [`Fault::Extend`]: the user sets the lease to a multiple of the configured one, and requests a heartbeat that
    /// writes it. A factor of 1 shortens a lease that was extended before.
    pub(super) fn extend(&mut self, index: usize) {
        let factor = self.rng.u32(1..=EXTENSION);
        let timing = self.nodes[index].timing;
        let Ok(changed) = timing.with_lease(timing.lease() * factor) else { return };

        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let Some(held) = &mut leasing.held else { return };
        let phase = leasing.holder.phase();
        if !matches!(phase, Phase::Holding | Phase::Draining) {
            return;
        }

        leasing.holder.set_timing(driver::holder_timing(changed));
        held.term.request_heartbeat();
        self.stats.counts.changed_while_draining += u64::from(phase == Phase::Draining);
        self.stats.counts.leases_extended += u64::from(factor > 1);
        self.stats.counts.leases_shortened += u64::from(factor == 1);
    }
}
