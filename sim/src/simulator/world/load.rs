//! Callers that arrive at a steady rate during a whole run, and give up after a while.

use std::time::Duration;

use super::{Event, World, nanos};
use crate::client::LOCK;
use crate::protocol::{Goal, WaitPolicy};

impl World {
    pub(super) fn caller_arrives(&mut self) {
        let Some(load) = self.scenario.load else { return };
        let next_arrival = self.now + self.rng.u64(0..=2 * nanos(load.every));
        self.queue.push(next_arrival, Event::CallerArrives);

        let index = self.rng.usize(0..self.nodes.len());
        let patience = load.patience.mul_f64(1.0 - load.spread * self.rng.f64());
        // The client can't know when a caller will drop its future, so such a caller's limit is beyond the run's end.
        let limit = if load.drops { Duration::from_secs(3_600) } else { patience };
        let end = self.local(index).after(limit);

        self.add_caller(index, Goal::Lock(LOCK), WaitPolicy::Until(end), Duration::ZERO);
        if load.drops {
            self.queue.push(self.now + nanos(patience), Event::CallerDrops { node: index, caller: self.callers });
        }
        self.drive(index);
    }

    pub(super) fn caller_drops(&mut self, index: usize, id: u64) {
        let node = &mut self.nodes[index];
        if node.claiming_caller().is_some_and(|caller| caller.id == id) {
            node.withdraw_claim();
        } else if let Some(place) = node.callers.iter().position(|caller| caller.id == id) {
            let caller = node.callers.remove(place);
            self.end_caller(index, caller);
        }
        self.drive(index);
    }

    /// Runs to the end. Returns how often each node has had the lock and how many callers have come, or the message of
    /// a failed check.
    #[cfg(all(test, feature = "slow"))]
    pub(crate) fn count_turns(mut self) -> Result<(Vec<u64>, u64), String> {
        while self.broken.is_none() && self.step() {
            self.check();
        }
        if let Some(what) = self.broken {
            return Err(what);
        }

        let turns = self.nodes.iter().map(|node| node.terms).collect();
        Ok((turns, self.callers))
    }
}
