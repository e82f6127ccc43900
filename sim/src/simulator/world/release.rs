//! The release of a lock, which the real [`LockRelease`] may leave to the claim of the next caller. As in `lease/hold.rs`.

use std::rc::Rc;

use super::{Event, World};
use crate::protocol::{LockRelease, Moment, Phase, ReleaseOutcome, ReleasePolicy, SentAt, Step, Version};
use crate::simulator::node::{Awaits, Request};

impl World {
    pub(super) fn step_release(&mut self, index: usize, now: Moment) {
        let node = &mut self.nodes[index];
        if node.memory.key.take_release_change() {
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
            let (poll, is_plain) = (node.timing.poll(), !self.scenario.deletes);
            let policy = ReleasePolicy {
                poll_interval: poll,
                is_plain,
                fencing_token: is_plain.then(|| leasing.holder.fencing_token()),
            };
            leasing.release = Some(LockRelease::begin(&mut leasing.holder, policy, client));
        }
    }

    /// A caller is about to claim. If the lock of its node waits for that, it steps aside.
    pub(super) fn make_way(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let has_sent = node.in_flight.iter().any(|flight| flight.caller.is_none());
        let is_offered =
            node.leasing().and_then(|leasing| leasing.release.as_ref()).is_some_and(LockRelease::awaits_release_change);
        if !is_offered || has_sent || node.passed_on.is_some() {
            return;
        }
        self.passed_on.extend(node.leasing().map(|leasing| leasing.acquisition));
        let is_in_use = node.held().is_some_and(|held| held.working || held.cancelled.is_none());
        node.passed_on = node.leasing.take();
        node.memory.set_held(None);
        if is_in_use {
            self.fail(format!("I5: node {index} passes its lock on while its work runs"));
        }
    }

    /// Returns when the lock that has stepped aside is released after all. Nobody awaits the answer to that release.
    pub(super) fn step_passed_on(&mut self, index: usize, now: Moment) -> Option<Moment> {
        let mut leasing = self.nodes[index].passed_on.take()?;
        leasing.release.as_ref()?.step(&mut leasing.holder, &self.nodes[index].memory.client(now, &0.0));
        let outcome = match leasing.holder.step(now) {
            Step::Wait(until) => {
                self.nodes[index].passed_on = Some(leasing);
                return Some(until);
            }
            Step::Send => {
                let version = Version::new(format!("after{}", leasing.acquisition));
                self.store.register(&version, leasing.acquisition, index);
                let request = Request::Write(Rc::new(leasing.holder.begin(SentAt(now), version)));
                let (at, life) = (self.delayed(), self.nodes[index].life);
                self.queue.push(at, Event::Arrive { node: index, life, flight: 0, answered: false, request });
                self.stats.counts.released_after_all += 1;
                ReleaseOutcome::Unknown
            }
            Step::Read | Step::Idle => {
                self.stats.counts.passed_on += 1;
                ReleaseOutcome::Released
            }
        };
        leasing.release?.end(outcome, &mut self.nodes[index].memory.client(now, &0.0));
        None
    }
}
