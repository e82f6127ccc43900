//! What a process does before its first campaign, as in `lease/crash_file.rs` and `elector/fitness.rs`: it releases the
//! lease that its predecessor has left in the crash file, and it checks whether it could do the leader's work.

use super::*;
use crate::protocol::{CrashRecovery, CrashRecoveryStep, Fitness, FitnessChecks};
use crate::simulator::node::{Awaits, Start};

/// A process promises that its children are dead this long after its own death. The time is longer than
/// `ORPHAN_LIFETIME`, because the clock of the next process may be fast.
const SETTLE: Duration = Duration::from_millis(200);

impl World {
    pub(super) fn begin_start(&mut self, index: usize) {
        self.nodes[index].start = Start::Recovering(CrashRecovery::new(self.local(index)));
        self.step_start(index);
    }

    /// Continues the start of a process, at its beginning and whenever its timer fires.
    pub(super) fn step_start(&mut self, index: usize) {
        let now = self.local(index);
        match self.nodes[index].start {
            Start::Recovering(recovery) => self.step_recovery(index, recovery, now),
            Start::Checking { due, .. } if now < due => self.continue_start_at(index, due),
            Start::Checking { checks, .. } => {
                let fitness = self.check_fitness(index, now);
                self.schedule_fitness_check(index, checks, fitness, now);
            }
            Start::Over => {}
        }
    }

    fn continue_start_at(&mut self, index: usize, at: Moment) {
        let node = &self.nodes[index];
        let at = node.clock.true_time(at).max(self.now + 1);
        self.queue.push(at, Event::Start { node: index, incarnation: node.incarnation });
    }

    /// Executes the steps of the real [`CrashRecovery`] (R17). Once it is over, the process begins to campaign.
    fn step_recovery(&mut self, index: usize, mut recovery: CrashRecovery, now: Moment) {
        loop {
            let node = &mut self.nodes[index];
            match recovery.step(now) {
                CrashRecoveryStep::Lock if self.now < node.crash_file.locked_until => recovery.locked_out(now),
                CrashRecoveryStep::Lock => {
                    let settle = if on(Mutant::CrashReleaseDuringWork) { Duration::ZERO } else { SETTLE };
                    let releases_at = if node.crash_file.release.is_some() { Some(now.after(settle)) } else { None };
                    recovery.locked(releases_at, node.timing.lease(), now);
                }
                CrashRecoveryStep::Wait(until) => {
                    node.start = Start::Recovering(recovery);
                    self.continue_start_at(index, until);
                    return;
                }
                CrashRecoveryStep::Release => {
                    self.stats.counts.successions += 1;
                    if let Some(release) = node.crash_file.release.take() {
                        self.send_crash_release(index, release, self.now);
                    }
                    break;
                }
                CrashRecoveryStep::FileIsShared => {
                    self.stats.counts.crash_files_shared += 1;
                    break;
                }
                CrashRecoveryStep::Campaign => break,
            }
        }

        self.begin_first_campaign(index, now);
    }

    fn begin_first_campaign(&mut self, index: usize, now: Moment) {
        let timing = self.nodes[index].timing;
        let checks = FitnessChecks::new(timing.operation_timeout(), timing.lease(), now);
        let fitness = self.check_fitness(index, now);

        // A first check without a response delays the campaign until the check's time limit.
        let pause = if fitness == Fitness::Unknown { checks.first_until.since(now) } else { Duration::ZERO };
        self.add_standing_caller(index, ClaimBackoff::default(), pause);
        self.schedule_fitness_check(index, checks, fitness, now);
    }

    /// Models a check of fitness, which fails while the node lacks its permissions. Wakes the node's callers if it has
    /// become fit again.
    fn check_fitness(&mut self, index: usize, now: Moment) -> Fitness {
        let node = &mut self.nodes[index];
        if self.now < node.requests_cut_until || self.outage.contains(&self.now) {
            return Fitness::Unknown;
        }
        if self.now < node.denied_until {
            node.is_unfit = true;
            return Fitness::Unfit;
        }

        if node.is_unfit {
            node.is_unfit = false;
            self.stats.counts.fit_again += 1;
            for caller in node.callers.iter_mut().filter(|caller| matches!(caller.awaits, Awaits::Time(_))) {
                caller.awaits = Awaits::Time(Some(now));
            }
        }
        Fitness::Fit
    }

    fn schedule_fitness_check(&mut self, index: usize, checks: FitnessChecks, fitness: Fitness, now: Moment) {
        match checks.next(fitness, now) {
            Some(due) => {
                self.nodes[index].start = Start::Checking { checks, due };
                self.continue_start_at(index, due);
            }
            None => self.nodes[index].start = Start::Over,
        }
    }
}
