//! What a process does before its first campaign, as in `lock/release_file.rs` and `elector/fitness.rs`: it releases the
//! lease that its predecessor has left in the crash file, and it checks whether it could do the leader's work.

use super::*;
use crate::protocol::{CrashRecovery, CrashRecoveryStep, Fitness, FitnessChecks};
use crate::simulator::node::{Awaits, Start};

/// What a process promises about its children: they are dead so long after it. Longer than [`will::BURIAL`], since a clock
/// may be fast.
const SETTLE: Duration = Duration::from_millis(200);

impl World {
    pub(super) fn begin_start(&mut self, index: usize) {
        self.nodes[index].start = Start::Succeeding(CrashRecovery::new(self.local(index)));
        self.step_start(index);
    }

    /// The one timer of a start has fired.
    pub(super) fn step_start(&mut self, index: usize) {
        let now = self.local(index);
        match self.nodes[index].start {
            Start::Succeeding(recovery) => self.succeed(index, recovery, now),
            Start::Checking { due, .. } if now < due => self.continue_start_at(index, due),
            Start::Checking { checks, .. } => self.check_fitness(index, checks, false, now),
            Start::Over => {}
        }
    }

    fn continue_start_at(&mut self, index: usize, at: Moment) {
        let node = &self.nodes[index];
        let at = node.clock.true_time(at).max(self.now + 1);
        self.queue.push(at, Event::Start { node: index, life: node.life });
    }

    fn succeed(&mut self, index: usize, mut recovery: CrashRecovery, now: Moment) {
        loop {
            let node = &mut self.nodes[index];
            match recovery.step(now) {
                CrashRecoveryStep::Lock if self.now < node.crash_file.locked_until => recovery.locked_out(now),
                CrashRecoveryStep::Lock => {
                    let settle = if on(Mutant::ReleasedBeforeBurial) { Duration::ZERO } else { SETTLE };
                    let releases_at = node.crash_file.will.as_ref().map(|_| now.after(settle));
                    recovery.locked(releases_at, node.timing.lease(), now);
                }
                CrashRecoveryStep::Wait(until) => {
                    node.start = Start::Succeeding(recovery);
                    return self.continue_start_at(index, until);
                }
                CrashRecoveryStep::Release => {
                    self.stats.counts.successions += 1;
                    if let Some(will) = node.crash_file.will.take() {
                        self.send_will(index, will, self.now);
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
        let timing = self.nodes[index].timing;
        let checks = FitnessChecks::new(timing.operation_timeout(), timing.lease(), now);
        self.check_fitness(index, checks, true, now);
    }

    fn check_fitness(&mut self, index: usize, checks: FitnessChecks, is_first: bool, now: Moment) {
        let node = &mut self.nodes[index];
        let is_silent = self.now < node.requests_cut_until || self.outage.contains(&self.now);
        let fitness = match (is_silent, self.now < node.denied_until) {
            (true, _) => Fitness::Unknown,
            (false, true) => Fitness::Unfit,
            (false, false) => Fitness::Fit,
        };
        let was_unfit = node.is_unfit;
        node.is_unfit = if fitness == Fitness::Unknown { was_unfit } else { fitness == Fitness::Unfit };
        if was_unfit && !node.is_unfit {
            self.stats.counts.fit_again += 1;
            for caller in node.callers.iter_mut().filter(|caller| matches!(caller.awaits, Awaits::Time(_))) {
                caller.awaits = Awaits::Time(Some(now));
            }
        }
        if is_first {
            let waited = if is_silent { checks.first_until.since(now) } else { Duration::ZERO };
            self.add_standing_caller(index, ClaimBackoff::default(), waited);
        }
        let due = checks.next(fitness, now);
        self.nodes[index].start = due.map_or(Start::Over, |due| Start::Checking { checks, due });
        if let Some(due) = due {
            self.continue_start_at(index, due);
        }
    }
}
