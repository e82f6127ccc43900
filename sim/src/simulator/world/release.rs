//! The release of a lock, as in `lease/hold.rs`. The real [`LockRelease`] may *pass the lock on*: the claim of the same
//! client's next caller then replaces the release (R7).

use super::World;
use crate::protocol::{LockRelease, Moment, Phase, ReleaseOutcome, ReleasePolicy, SentAt, Step, Version};
use crate::simulator::node::{Awaits, Held};

impl World {
    /// Wakes the callers that wait for a change of the release, and then begins or steps the release of the node's
    /// lock.
    pub(super) fn step_release(&mut self, index: usize, now: Moment) {
        let node = &mut self.nodes[index];
        let release_has_changed = node.memory.key.take_release_change();
        if release_has_changed {
            for caller in node.callers.iter_mut().filter(|caller| caller.campaign.awaits_release_change()) {
                if let Awaits::Time(until) = &mut caller.awaits {
                    *until = Some(now);
                }
            }
        }

        let Some(leasing) = &mut node.leasing else { return };
        let client = &mut node.memory.client(now, &0.0);
        if let Some(release) = &leasing.release {
            release.step(&mut leasing.holder, client);
        } else if leasing.holder.phase() == Phase::Releasing && leasing.held.as_ref().is_some_and(|held| held.is_lock) {
            let is_plain = !self.scenario.deletes;
            let fencing_token = if is_plain { Some(leasing.holder.fencing_token()) } else { None };
            let policy = ReleasePolicy { poll_interval: node.timing.poll(), is_plain, fencing_token };
            leasing.release = Some(LockRelease::begin(&mut leasing.holder, policy, client));
        }
    }

    /// Moves the node's lock to `Node::passed_on`, if its release waits for the claim that a caller is about to make.
    ///
    /// I5: that claim ends the lock like a release, so the lock's work must have ended.
    pub(super) fn pass_lock_on(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let Some(leasing) = node.leasing() else { return };
        let awaits_claim = leasing.release.as_ref().is_some_and(LockRelease::awaits_release_change);
        let holder_has_request = node.in_flight.iter().any(|request| request.caller.is_none());
        if !awaits_claim || holder_has_request || node.passed_on.is_some() {
            return;
        }

        self.passed_on.insert(leasing.acquisition);
        let is_in_use = node.held().is_some_and(Held::is_in_use);
        node.passed_on = node.leasing.take();
        node.memory.set_held(None);

        if is_in_use {
            self.fail(format!("I5: node {index} passes its lock on while its work runs"));
        }
    }

    /// Steps the lock that was passed on, which is released after all if the next caller's claim fails or takes too
    /// long. Returns when to step again, as long as the lock waits for that claim.
    pub(super) fn step_passed_on(&mut self, index: usize, now: Moment) -> Option<Moment> {
        let mut leasing = self.nodes[index].passed_on.take()?;
        let release = leasing.release.as_ref()?;
        release.step(&mut leasing.holder, &self.nodes[index].memory.client(now, &0.0));

        let outcome = match leasing.holder.step(now) {
            Step::Wait(until) => {
                self.nodes[index].passed_on = Some(leasing);
                return Some(until);
            }
            Step::Send => {
                let version = Version::new(format!("after{}", leasing.acquisition));
                self.store.register(&version, leasing.acquisition, index);
                let write = leasing.holder.begin(SentAt(now), version);
                let at = self.arrival_time();
                self.send_and_forget(index, write, at);
                self.stats.counts.released_after_all += 1;
                ReleaseOutcome::Unknown
            }
            Step::Read | Step::Idle => {
                self.stats.counts.passed_on += 1;
                ReleaseOutcome::Released
            }
        };

        let release = leasing.release?;
        release.end(outcome, &mut self.nodes[index].memory.client(now, &0.0));
        None
    }
}
