//! A process that dies under a guard: its work lives on for a moment, the guard kills it, and then releases the lease by
//! the last will of the process. Without a guard, the will stays in the crash file for the next process.

use super::*;
use crate::simulator::node::CrashFile;

/// How long a guard may take to kill the work of a dead process.
const BURIAL: Range<u64> = 1_000_000..100_000_000;

impl World {
    /// The process of a node is about to die.
    pub(super) fn leave_will(&mut self, index: usize) {
        if !self.scenario.guarded && !self.scenario.prepares {
            return;
        }
        let clock = self.nodes[index].clock;
        let Some(leasing) = self.nodes[index].leasing() else { return };
        let (acquisition, token) = (leasing.acquisition, leasing.holder.fencing_token());
        let Some(will) = leasing.will.clone() else { return };
        // Where the clock stopped or was set back, only the fence protects from the work.
        let works = leasing.stopped.is_none() && leasing.held.as_ref().is_some_and(|held| held.working);
        // The guard kills at the hard deadline, whatever happens. Where clocks are further off than promised, only the
        // validity is protected, and judged.
        let valid_until = leasing.held.as_ref().and_then(|held| held.valid_until);
        let limit = if self.nodes[index].at_tolerance { valid_until } else { leasing.holder.hard_deadline() };
        let limit = limit.map_or(self.now, |until| clock.true_time(until)).max(self.now);
        let until = if works { (self.now + self.rng.u64(BURIAL)).min(limit) } else { self.now };
        if works {
            self.survivors.push(Survivor { acquisition, until });
            let at = self.rng.u64(self.now..=until);
            self.queue.push(at, Event::Effect { acquisition, token });
        }
        if self.scenario.guarded {
            return self.send_will(index, will, if on(Mutant::ReleasedBeforeBurial) { self.now } else { until });
        }
        // The work has not inherited the file, or it has, or another replica was given the same one.
        let locked_until = [self.now, until, self.now + 1_000_000_000][self.rng.usize(..3)];
        self.nodes[index].crash_file = CrashFile { will: Some(will), locked_until };
    }

    pub(super) fn send_will(&mut self, index: usize, will: Rc<Write>, sent: u64) {
        let (lose, duplicate) = (self.scenario.lose_request, self.scenario.duplicate);
        if self.happens(duplicate) {
            let late = sent + self.network_delay() + self.rng.u64(0..60_000_000_000);
            self.queue.push(late.min(self.quiet.max(sent)), Event::Will { node: index, write: will.clone() });
        }
        if !self.happens(lose) {
            let at = sent + self.network_delay();
            self.queue.push(at, Event::Will { node: index, write: will });
        }
    }

    /// Whether work of a dead process still runs, beside the acquisition that follows.
    pub(super) fn has_survivor(&mut self, by: Option<Acquisition>) -> bool {
        let now = self.now;
        self.survivors.retain(|survivor| survivor.until > now);
        self.survivors.iter().any(|survivor| Some(survivor.acquisition) != by)
    }

    /// The release of a dead process reaches the store.
    pub(super) fn execute_will(&mut self, node: usize, write: &Write) {
        let by = self.store.author_of(&write.version);
        let Some(Response::Applied) = self.apply(node, write) else { return };
        self.stats.counts.wills_executed += 1;
        if self.survivors.iter().any(|survivor| survivor.until > self.now && Some(survivor.acquisition) == by) {
            self.fail(format!("I5: the lease of node {node} is released while the work of its dead process runs"));
        }
    }
}
