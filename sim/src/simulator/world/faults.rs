//! Injects the faults of nodes, of the store and of the record. [`Fault`] says what each one models. The faults of
//! single messages are in `network.rs`.

use super::*;
use crate::client::Memory;

impl World {
    /// Schedules the next fault of this kind, if the scenario has such faults and they have not stopped by then.
    pub(super) fn schedule_fault(&mut self, fault: Fault) {
        let Some((_, mean)) = self.scenario.every.iter().find(|(kind, _)| *kind == fault).copied() else { return };
        let at = self.now + self.rng.u64(0..2 * nanos(mean));
        if at < self.quiet_from {
            self.queue.push(at, Event::Fault(fault));
        }
    }

    pub(super) fn inject(&mut self, fault: Fault) {
        self.schedule_fault(fault);

        // Half of the faults aim at the leader, because its faults test more rules than those of a follower.
        let random_node = self.rng.usize(0..self.nodes.len());
        let aims_at_leader = self.rng.bool();
        let index = if aims_at_leader { self.leader().unwrap_or(random_node) } else { random_node };

        // A fault lasts for up to one and a half leases, so that some leases survive it and others expire.
        let lease = nanos(self.nodes[index].timing.lease());
        let until = self.fault_end(1..lease * 3 / 2);
        self.trace(index, || format!("{fault:?} until {until}"));

        let counts = &mut self.stats.counts;
        let node = &mut self.nodes[index];
        match fault {
            Fault::Partition => {
                counts.cuts += 1;
                node.requests_cut_until = until;
                node.responses_cut_until = until;
            }
            Fault::DropRequests => {
                counts.half_cuts += 1;
                node.requests_cut_until = until;
            }
            Fault::DropResponses => {
                counts.half_cuts += 1;
                node.responses_cut_until = until;
            }
            Fault::Outage => {
                counts.outages += 1;
                self.outage = self.now..self.fault_end(1..lease * 3);
            }
            Fault::RefuseWrites => self.refuse_writes(index, until),
            Fault::Deny => {
                counts.denied += 1;
                node.denied_until = until;
            }
            Fault::Damage => self.damage(),
            Fault::SetBack => self.set_clock_back(index),
            Fault::Pause => {
                counts.pauses += 1;
                self.pause(index, until);
            }
            Fault::Suspend if on(Mutant::ClockStopsInSuspend) => {
                node.clock.stop(self.now, until);
                node.suspend(self.now, until);
                self.pause(index, until);
            }
            Fault::Suspend => {
                counts.suspends += 1;
                node.suspend(self.now, until);
                if !on(Mutant::NoClockComparison) {
                    node.timers.compare = until + self.rng.u64(0..COMPARE_EVERY);
                }
                self.pause(index, until);
            }
            Fault::StopClock => self.stop_clock(index, until),
            Fault::Crash => self.crash(index, until),
            Fault::Resign | Fault::Extend | Fault::Caller => self.user_acts(index, fault),
            Fault::DeleteRecord | Fault::RestoreRecord | Fault::ForgeRecord => self.overwrite_record(fault),
            Fault::AskToStepDown | Fault::Nominate | Fault::PauseElection => self.instruct(fault),
        }
    }

    /// The first node that has a lease handed out, valid or not.
    fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.held().is_some())
    }

    /// Draws the end of a fault that begins now. No fault lasts into the quiet end of the run.
    fn fault_end(&mut self, length: Range<u64>) -> u64 {
        let end = self.now + self.rng.u64(length);
        end.min(self.quiet_from)
    }

    fn user_acts(&mut self, index: usize, fault: Fault) {
        if self.nodes[index].paused_until > self.now {
            if fault == Fault::Resign {
                self.give_up_before_keeper_runs(index);
            }
            return;
        }

        match fault {
            Fault::Resign => self.resign(index),
            Fault::Extend => self.extend(index),
            _ => self.caller_comes_or_goes(index),
        }
        self.drive(index);
    }

    /// The table throttles the writes of all nodes, or this node loses its permission to write. Reads still succeed.
    fn refuse_writes(&mut self, index: usize, until: u64) {
        let hits_all_nodes = self.rng.bool();
        if hits_all_nodes {
            self.stats.counts.writes_refused += 1;
            self.writes_refused = self.now..until;
        } else {
            self.stats.counts.writes_denied += 1;
            self.nodes[index].writes_denied_until = until;
        }
    }

    /// An unreadable record takes the place of the real one, which is restored later. No write is applied in between.
    fn damage(&mut self) {
        if self.store.is_malformed || self.store.record.is_none() {
            return;
        }
        self.stats.counts.damages += 1;
        self.store.is_malformed = true;

        // The damage may be so short that the record is restored before the holder's next heartbeat.
        let at = self.fault_end(1..12_000_000_000);
        self.queue.push(at, Event::Undamage);
    }

    /// A hypervisor stops the machine, and its clock.
    fn stop_clock(&mut self, index: usize, until: u64) {
        self.stats.counts.clock_stops += 1;
        let node = &mut self.nodes[index];
        node.clock.stop(self.now, until);
        node.suspend(self.now, until);
        node.note_clock_failure(node.clock.local(until));
        self.pause(index, until);
    }

    /// The operating system's clock goes back, while the crate's steady clock goes on. `is_valid()` notices a large
    /// step at once, and the keeper notices any step when it next compares its timers with the clock.
    fn set_clock_back(&mut self, index: usize) {
        let lease = nanos(self.nodes[index].timing.lease());
        let step = Duration::from_nanos(self.rng.u64(1..2 * lease));
        let compares_at = self.now + self.rng.u64(0..COMPARE_EVERY);

        // The fault is modelled only for a running node whose keeper has noticed the previous step.
        let node = &mut self.nodes[index];
        if node.paused_until > self.now || node.suspended_until > self.now || node.set_back.is_some() {
            return;
        }

        self.stats.counts.set_back += 1;
        node.set_back = Some(step);
        // A follower notices at its next reading of the clock, and restarts its wait for the lease (R9).
        node.memory.key.observation.restart_wait(node.clock.local(self.now));
        node.timers.compare = compares_at;
        node.note_clock_failure(node.clock.local(compares_at));
    }

    /// The keeper compares its timers with the clock. R9: if the clock went back, the node's lease must end.
    pub(super) fn compare_clock(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if node.set_back.is_none() {
            return;
        }
        node.set_back = None;

        let now = node.clock.local(self.now);
        let Some(leasing) = node.leasing_mut() else { return };
        leasing.holder.clock_went_back(now);
        if let Some(held) = &mut leasing.held {
            held.term.clock_jumped();
        }

        if leasing.holder.held_until().is_some() {
            self.fail(format!("R9: node {index} keeps its lease although its clock went back"));
        }
    }

    /// The process handles no event and no timer before `until`.
    fn pause(&mut self, index: usize, until: u64) {
        let node = &mut self.nodes[index];
        self.stats.counts.thaws_past_deadline += u64::from(node.is_valid(self.now) && !node.is_valid(until));
        node.paused_until = node.paused_until.max(until);
    }

    /// The worst case for the liveness bound (I6): as the last fault of all, the nominated successor crashes for good,
    /// or the leader if there is no successor.
    pub(super) fn final_crash(&mut self) {
        let Some(index) = self.successor().or(self.leader()) else { return };
        self.stats.counts.final_crashes += 1;
        self.trace(index, || "crashes for good".into());
        self.stop_process(index);
    }

    /// The process crashes and restarts. In a rollout it may come back with the other timing.
    fn crash(&mut self, index: usize, until: u64) {
        self.stats.counts.crashes += 1;
        let restarts_fast = self.rng.u8(0..3) == 0;
        let until = if restarts_fast { self.now + self.rng.u64(0..nanos(FAST_RESTART)) } else { until };
        self.stats.counts.fast_restarts += u64::from(until < self.now + nanos(FAST_RESTART));

        if let Some(rollout) = self.scenario.rollout {
            let changes_timing = self.rng.bool();
            if changes_timing {
                let original = self.scenario.settings[index].timing;
                let node = &mut self.nodes[index];
                node.set_timing(if node.timing == original { rollout } else { original });
                self.stats.counts.rollouts += 1;
            }
        }

        self.stop_until(index, until);
    }

    /// The process ends, and is started again.
    pub(super) fn stop_until(&mut self, index: usize, until: u64) {
        // A machine that a hypervisor has stopped cannot start a process.
        let until = until.max(self.nodes[index].clock.runs_from());
        self.stop_process(index);
        let incarnation = self.nodes[index].incarnation;
        self.queue.push(until, Event::Restart { node: index, incarnation });
    }

    /// A process ends. Its memory is lost, and the clock of its machine runs on.
    fn stop_process(&mut self, index: usize) {
        self.leave_crash_release(index);

        let node = &mut self.nodes[index];
        node.incarnation += 1;
        node.in_flight.clear();
        node.timers = Timers::NONE;
        node.callers.clear();
        node.leasing = None;
        node.passed_on = None;
        node.gave_up = 0;
        node.last_term = None;
        node.memory = Memory::default();
        node.is_unfit = false;
        node.paused_until = 0;
        node.set_back = None;
    }

    /// An operator deletes, restores or forges the record, against assumption A6.
    fn overwrite_record(&mut self, fault: Fault) {
        let result = match fault {
            Fault::DeleteRecord => {
                self.stats.counts.deletions += 1;
                self.store.erase()
            }
            Fault::RestoreRecord => {
                self.stats.counts.restores += 1;
                let changes_back = self.rng.usize(0..HISTORY);
                self.store.restore(changes_back)
            }
            _ => {
                self.stats.counts.forgeries += 1;
                self.forge()
            }
        };

        if let Err(what) = result {
            self.fail(what);
        }
    }

    /// Makes the record malformed, or replaces it by one with random attributes. Clients must not take over a malformed
    /// record or one of a newer format (R14), so a repair is scheduled for those.
    fn forge(&mut self) -> Result<(), String> {
        let may_be_malformed = self.rng.bool();
        if may_be_malformed {
            self.store.is_malformed = self.store.record.is_some() && self.rng.bool();
            self.repair_later();
            if self.store.is_malformed {
                return Ok(());
            }
        }

        let writer = *self.rng.choice(&[Writer::Ours, Writer::ThirdParty, Writer::Newer]).unwrap_or(&Writer::Ours);
        if writer == Writer::Newer {
            self.repair_later();
        }

        // A forged plan affects only when followers read.
        let plan =
            Plan { heartbeat: self.forged_time(), ending: self.forged_time(), poll_interval: self.forged_time() };
        let lease = if self.rng.bool() { Duration::from_secs(1) } else { self.nodes[0].timing.lease() };
        let released = self.rng.bool();
        let fencing_token = if self.rng.bool() { Some(self.rng.u64(0..100)) } else { None };

        self.versions += 1;
        let version = Version::new(format!("forged-{}", self.versions));
        self.store.forge(ObservedRecord { version, lease, released, writer, fencing_token, plan, instructions: None })
    }

    /// Draws a time below 100 s for a forged plan, or none. Short times are the most likely.
    fn forged_time(&mut self) -> Option<Duration> {
        let is_present = self.rng.bool();
        if !is_present {
            return None;
        }
        let millis = self.rng.u64(0..100_000) / self.rng.u64(1..1_000);
        Some(Duration::from_millis(millis))
    }

    fn repair_later(&mut self) {
        let at = self.fault_end(0..60_000_000_000);
        self.queue.push(at, Event::Repair);
    }

    /// An operator replaces a record that is malformed, or of a newer format, by a released one.
    pub(super) fn repair(&mut self) {
        let is_newer = self.store.record.as_ref().is_some_and(|record| record.writer == Writer::Newer);
        if !self.store.is_malformed && !is_newer {
            return;
        }

        self.stats.counts.repairs += 1;
        self.versions += 1;
        let repaired = ObservedRecord {
            version: Version::new(format!("repaired-{}", self.versions)),
            lease: self.nodes[0].timing.lease(),
            released: true,
            writer: Writer::Ours,
            fencing_token: self.store.record.as_ref().and_then(|record| record.fencing_token),
            plan: Plan::default(),
            instructions: None,
        };
        if let Err(what) = self.store.forge(repaired) {
            self.fail(what);
        }
    }
}
