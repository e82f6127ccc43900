//! The release of a dead process's lease (R7, R17).
//!
//! The work of a dead process runs on for a moment. A guard process kills that work, and then sends the *crash release*
//! that the holder has prepared. Without a guard process, the release stays in the crash file for the next process.

use super::*;
use crate::simulator::node::CrashFile;

/// How long work runs on after the death of its process, in nanoseconds.
const ORPHAN_LIFETIME: Range<u64> = 1_000_000..100_000_000;

impl World {
    /// Leaves behind what outlives a dying process: its running work, and its crash release.
    pub(super) fn leave_crash_release(&mut self, index: usize) {
        if !self.scenario.guarded && !self.scenario.has_startup {
            return;
        }
        let node = &self.nodes[index];
        let Some(leasing) = node.leasing() else { return };
        let Some(release) = leasing.crash_release.clone() else { return };

        // If the clock has failed, only the fence protects from the work, so the checks of I1 and I5 ignore it.
        let leaves_orphan = leasing.clock_failed_at.is_none() && node.held().is_some_and(|held| held.is_working);
        let mut work_ends = self.now;
        if leaves_orphan {
            // The guard process kills the work at the hard deadline at the latest. With clocks at the limit of their
            // tolerance, the protocol protects only the validity, so the work ends with it.
            let valid_until = node.held().and_then(|held| held.valid_until);
            let deadline = if node.at_tolerance { valid_until } else { leasing.holder.hard_deadline() };
            let latest_end = deadline.map_or(self.now, |deadline| node.clock.true_time(deadline)).max(self.now);
            work_ends = (self.now + self.rng.u64(ORPHAN_LIFETIME)).min(latest_end);

            let acquisition = leasing.acquisition;
            self.orphans.push(Orphan { acquisition, until: work_ends });
            let at = self.rng.u64(self.now..=work_ends);
            self.queue.push(at, Event::Effect { acquisition, fencing_token: leasing.holder.fencing_token() });
        }

        if self.scenario.guarded {
            let sent = if on(Mutant::CrashReleaseDuringWork) { self.now } else { work_ends };
            self.send_crash_release(index, release, sent);
        } else {
            // The file lock ends with the process, or with work that has inherited the file, or only later because
            // another replica was given the same file.
            let locked_until = [self.now, work_ends, self.now + 1_000_000_000][self.rng.usize(..3)];
            self.nodes[index].crash_file = CrashFile { release: Some(release), locked_until };
        }
    }

    /// Puts a crash release on the network, which may lose it, or deliver a duplicate up to a minute later.
    pub(super) fn send_crash_release(&mut self, index: usize, release: Rc<Write>, sent: u64) {
        if self.happens(self.scenario.duplicate) {
            let late = sent + self.network_delay() + self.rng.u64(0..60_000_000_000);
            let at = late.min(self.quiet_from.max(sent));
            self.queue.push(at, Event::CrashRelease { node: index, write: release.clone() });
        }

        if !self.happens(self.scenario.lose_request) {
            let at = sent + self.network_delay();
            self.queue.push(at, Event::CrashRelease { node: index, write: release });
        }
    }

    pub(super) fn forget_ended_orphans(&mut self) {
        self.orphans.retain(|orphan| orphan.until > self.now);
    }

    /// A crash release reaches the store. I5: if it is applied, the work of the dead process must have ended.
    pub(super) fn apply_crash_release(&mut self, node: usize, write: &Write) {
        let author = self.store.author_of(&write.version);
        let Some(Response::Applied) = self.apply(node, write) else { return };
        self.stats.counts.crash_releases_applied += 1;

        if self.orphans.iter().any(|orphan| orphan.until > self.now && Some(orphan.acquisition) == author) {
            self.fail(format!("I5: the lease of node {node} is released while the work of its dead process runs"));
        }
    }
}
