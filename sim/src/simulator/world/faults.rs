//! What goes wrong.

use super::*;
use crate::client::Memory;

impl World {
    pub(super) fn next_fault(&mut self, fault: Fault) {
        let Some((_, mean)) = self.scenario.every.iter().find(|(kind, _)| *kind == fault).copied() else { return };
        let at = self.now + self.rng.u64(0..2 * nanos(mean));
        if at < self.quiet {
            self.queue.push(at, Event::Fault(fault));
        }
    }

    pub(super) fn fault(&mut self, fault: Fault) {
        self.next_fault(fault);
        // Faults of the leader show more than those of followers, so half of them hit the leader.
        let leader = (0..self.nodes.len()).find(|index| self.nodes[*index].held().is_some());
        let any = self.rng.usize(0..self.nodes.len());
        let index = if self.rng.bool() { leader.unwrap_or(any) } else { any };
        let lease = nanos(self.nodes[index].timing.lease());
        let until = (self.now + self.rng.u64(1..lease * 3 / 2)).min(self.quiet);
        self.trace(index, || format!("{fault:?} until {until}"));
        let counts = &mut self.stats.counts;
        let node = &mut self.nodes[index];
        match fault {
            Fault::Cut => {
                counts.cuts += 1;
                (node.requests_cut_until, node.responses_cut_until) = (until, until);
            }
            Fault::CutRequests => {
                counts.half_cuts += 1;
                node.requests_cut_until = until;
            }
            Fault::CutResponses => {
                counts.half_cuts += 1;
                node.responses_cut_until = until;
            }
            Fault::Outage => {
                counts.outages += 1;
                self.outage = self.now..(self.now + self.rng.u64(1..lease * 3)).min(self.quiet);
            }
            Fault::RefuseWrites | Fault::Deny => self.refuse(index, fault, until),
            Fault::Damage => self.damage(),
            Fault::SetBack => self.set_back(index),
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
            Fault::DeleteRecord | Fault::RestoreRecord | Fault::ForgeRecord => self.operate(fault),
            Fault::Ask | Fault::Nominate | Fault::PauseElection => self.instruct(fault),
        }
    }

    fn user_acts(&mut self, index: usize, fault: Fault) {
        if self.nodes[index].paused_until > self.now {
            if fault == Fault::Resign {
                self.give_up_before_keeper_runs(index);
            }
            return;
        }
        match fault {
            Fault::Resign => self.step_down(index),
            Fault::Extend => self.extend(index),
            _ => self.caller_comes_or_goes(index),
        }
        self.drive(index);
    }

    /// The store refuses requests: of all nodes, or of one.
    fn refuse(&mut self, index: usize, fault: Fault, until: u64) {
        let for_all = fault == Fault::RefuseWrites && self.rng.bool();
        let counts = &mut self.stats.counts;
        let node = &mut self.nodes[index];
        match fault {
            Fault::Deny => {
                counts.denied += 1;
                node.denied_until = until;
            }
            _ if for_all => {
                counts.writes_refused += 1;
                self.writes_refused = self.now..until;
            }
            _ => {
                counts.writes_denied += 1;
                node.writes_denied_until = until;
            }
        }
    }

    /// An unreadable record takes the place of the real one, which is restored later. No write is applied in between.
    fn damage(&mut self) {
        if self.store.malformed || self.store.record.is_none() {
            return;
        }
        self.stats.counts.damages += 1;
        self.store.malformed = true;
        // Some of it is over before the holder's next heartbeat.
        let at = (self.now + self.rng.u64(1..12_000_000_000)).min(self.quiet);
        self.queue.push(at, Event::Undamage);
    }

    /// A hypervisor stops the machine, and its clock.
    fn stop_clock(&mut self, index: usize, until: u64) {
        self.stats.counts.clock_stops += 1;
        let node = &mut self.nodes[index];
        node.clock.stop(self.now, until);
        node.suspend(self.now, until);
        let stopped_at = node.clock.local(until);
        node.last_term = None;
        if let Some(leasing) = node.leasing_mut() {
            leasing.stopped = Some(stopped_at);
        }
        self.pause(index, until);
    }

    /// The clock of an operating system goes back. That of the crate goes on, but `is_valid()` does not notice before the
    /// keeper does, at its next comparison.
    fn set_back(&mut self, index: usize) {
        let by = Duration::from_nanos(self.rng.u64(1..2 * nanos(self.nodes[index].timing.lease())));
        let compare = self.now + self.rng.u64(0..COMPARE_EVERY);
        let node = &mut self.nodes[index];
        // Only a running node whose last set-back was noticed.
        if node.paused_until > self.now || node.suspended_until > self.now || node.set_back.is_some() {
            return;
        }
        self.stats.counts.set_back += 1;
        let noticed = node.clock.local(compare);
        node.set_back = Some(by);
        // The next reading of the clock notices.
        node.memory.key.observation.restart_wait(node.clock.local(self.now));
        node.timers.compare = compare;
        node.last_term = None;
        if let Some(leasing) = node.leasing_mut() {
            leasing.stopped = Some(noticed);
        }
    }

    /// The keeper compares its timers with the clock. R9: where the clock went back every lease ends.
    pub(super) fn compare_clock(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if node.set_back.take().is_none() {
            return;
        }
        let now = node.clock.local(self.now);
        if let Some(leasing) = node.leasing_mut() {
            leasing.holder.clock_went_back(now);
            if let Some(held) = &mut leasing.held {
                held.term.clock_jumped();
            }
        }
        if node.leasing().is_some_and(|leasing| leasing.holder.held_until().is_some()) {
            self.fail(format!("R9: node {index} keeps its lease although its clock went back"));
        }
    }

    fn pause(&mut self, index: usize, until: u64) {
        let node = &mut self.nodes[index];
        self.stats.counts.thaws_past_deadline += u64::from(node.is_valid(self.now) && !node.is_valid(until));
        node.paused_until = node.paused_until.max(until);
    }

    /// The worst case for the liveness bound: the leader crashes for good, or the one that was to lead next, and nothing
    /// fails after that.
    pub(super) fn final_crash(&mut self) {
        let leader = (0..self.nodes.len()).find(|index| self.nodes[*index].held().is_some());
        let Some(index) = self.successor().or(leader) else { return };
        self.stats.counts.final_crashes += 1;
        self.trace(index, || "crashes for good".into());
        self.stop_process(index);
    }

    fn crash(&mut self, index: usize, until: u64) {
        self.stats.counts.crashes += 1;
        let until = if self.rng.u8(0..3) == 0 { self.now + self.rng.u64(0..nanos(SOON)) } else { until };
        self.stats.counts.fast_restarts += u64::from(until < self.now + nanos(SOON));
        if let Some(timing) = self.scenario.rollout.filter(|_| self.rng.bool()) {
            let usual = self.scenario.settings[index].timing;
            let node = &mut self.nodes[index];
            node.set_timing(if node.timing == usual { timing } else { usual });
            self.stats.counts.rollouts += 1;
        }
        self.stop_until(index, until);
    }

    /// The process ends, and is started again.
    pub(super) fn stop_until(&mut self, index: usize, until: u64) {
        // A stopped machine starts nothing.
        let until = until.max(self.nodes[index].clock.runs_from());
        self.stop_process(index);
        let life = self.nodes[index].life;
        self.queue.push(until, Event::Restart { node: index, life });
    }

    /// A process ends. Its memory is lost, and the clock of its machine runs on.
    fn stop_process(&mut self, index: usize) {
        self.leave_will(index);
        let node = &mut self.nodes[index];
        node.life += 1;
        node.in_flight.clear();
        node.timers = Timers::NONE;
        node.callers.clear();
        (node.leasing, node.passed_on, node.gave_up) = (None, None, 0);
        node.last_term = None;
        node.memory = Memory::default();
        node.is_unfit = false;
        node.paused_until = 0;
        node.set_back = None;
    }

    /// An operator writes the record, which A6 forbids.
    fn operate(&mut self, fault: Fault) {
        let done = match fault {
            Fault::DeleteRecord => {
                self.stats.counts.deletions += 1;
                self.store.erase()
            }
            Fault::RestoreRecord => {
                self.stats.counts.restores += 1;
                let back = self.rng.usize(0..HISTORY);
                self.store.restore(back)
            }
            _ => {
                self.stats.counts.forgeries += 1;
                self.forge()
            }
        };
        if let Err(what) = done {
            self.fail(what);
        }
    }

    fn forge(&mut self) -> Result<(), String> {
        if self.rng.bool() {
            self.store.malformed = self.store.record.is_some() && self.rng.bool();
            self.repair_later();
            if self.store.malformed {
                return Ok(());
            }
        }
        self.versions += 1;
        let writer = *self.rng.choice(&[Writer::Ours, Writer::ThirdParty, Writer::Newer]).unwrap_or(&Writer::Ours);
        if writer == Writer::Newer {
            self.repair_later();
        }
        let lease = self.nodes[0].timing.lease();
        let plan = self.forged_plan();
        self.store.forge(ObservedRecord {
            version: Version::new(format!("forged-{}", self.versions)),
            lease: if self.rng.bool() { Duration::from_secs(1) } else { lease },
            released: self.rng.bool(),
            writer,
            fencing_token: self.rng.bool().then(|| self.rng.u64(0..100)),
            plan,
            instructions: None,
        })
    }

    /// Any plan, or none. It only changes when followers read.
    fn forged_plan(&mut self) -> Plan {
        let mut any =
            || self.rng.bool().then(|| Duration::from_millis(self.rng.u64(0..100_000) / self.rng.u64(1..1_000)));
        Plan { heartbeat: any(), ending: any(), poll_interval: any() }
    }

    fn repair_later(&mut self) {
        let at = (self.now + self.rng.u64(0..60_000_000_000)).min(self.quiet);
        self.queue.push(at, Event::Repair);
    }

    /// A record that is malformed, or of a newer format, is repaired: it is marked released.
    pub(super) fn repair(&mut self) {
        let newer = self.store.record.as_ref().is_some_and(|record| record.writer == Writer::Newer);
        if !self.store.malformed && !newer {
            return;
        }
        self.stats.counts.repairs += 1;
        self.versions += 1;
        let token = self.store.record.as_ref().and_then(|record| record.fencing_token);
        let version = Version::new(format!("repaired-{}", self.versions));
        let lease = self.nodes[0].timing.lease();
        let (writer, plan, instructions) = (Writer::Ours, Plan::default(), None);
        let repaired =
            ObservedRecord { version, lease, released: true, writer, fencing_token: token, plan, instructions };
        if let Err(what) = self.store.forge(repaired) {
            self.fail(what);
        }
    }
}
