//! Requests for the map: lost, late, stale and throttled.

use std::sync::Arc;

use super::{CALM, Event, Input, World};
use crate::mutant::{Mutant, on};
use crate::protocol::Consistency;
use crate::shard_plan::{GroupMap, Response};

/// The longest time for which the store's client waits for a response.
const TIMEOUT: u64 = 8_000;

impl World {
    pub(super) fn is_unlucky(&mut self) -> bool {
        self.now < CALM && self.rng.u8(..) < self.loss
    }

    pub(super) fn longest_delay(&mut self) -> u64 {
        if self.is_unlucky() { TIMEOUT / 2 } else { 15 }
    }

    fn fail(&mut self, longest: u64, node: usize) {
        self.counts.failed_requests += 1;
        self.within(longest, node, Input::Response(Response::Failed));
    }

    fn respond(&mut self, node: usize, response: Response) {
        let cut_for = self.nodes[node].cut_until.saturating_sub(self.now);
        if cut_for > 0 || self.is_unlucky() {
            // The client resends, so a request does not outlast a cut. Otherwise polls could miss each gap between cuts.
            return self.fail(if cut_for > 0 { cut_for.min(TIMEOUT) } else { TIMEOUT }, node);
        }
        let longest = self.longest_delay();
        self.within(longest, node, Input::Response(response));
    }

    pub(super) fn read(&mut self, node: usize, consistency: Consistency) {
        if self.now < self.throttled_until && self.rng.u8(..4) == 0 {
            return self.fail(100, node);
        }
        let age = if consistency == Consistency::Eventual && self.is_unlucky() { self.rng.usize(1..4) } else { 0 };
        self.respond(node, Response::Done(Arc::clone(&self.maps[self.maps.len().saturating_sub(1 + age)])));
    }

    pub(super) fn write(&mut self, node: usize, map: Arc<GroupMap>) {
        let replaces = map.revision - 1;
        if (self.now < self.throttled_until && self.rng.u8(..10) > 0) || !self.admits(&map) {
            return self.fail(100, node);
        }
        // An attempt for which its sender no longer waits. It is the only one, or a duplicate.
        if self.is_unlucky() {
            let late = Event::Write { replaces, map: Arc::clone(&map), from: None };
            self.queue.push(self.now + self.rng.u64(..20_000), late);
            if self.rng.bool() {
                return self.fail(TIMEOUT, node);
            }
        }
        if self.now < self.nodes[node].cut_until || self.is_unlucky() {
            return self.fail(TIMEOUT, node);
        }
        let (longest, from) = (self.longest_delay(), Some((node, self.nodes[node].epoch)));
        self.queue.push(self.now + self.rng.u64(1..=longest), Event::Write { replaces, map, from });
    }

    pub(super) fn apply(&mut self, replaces: u64, map: Arc<GroupMap>, from: Option<(usize, u64)>) {
        let map = self.stored(map);
        if self.map().revision == replaces || on(Mutant::UnconditionalMapWrite) {
            self.counts.late_writes += u64::from(from.is_none());
            self.maps.push(Arc::clone(&map));
        }
        if let Some((node, _)) = from.filter(|(node, epoch)| self.nodes[*node].epoch == *epoch) {
            let stored = Arc::clone(self.map());
            self.respond(
                node,
                if Arc::ptr_eq(&stored, &map) { Response::Done(stored) } else { Response::Refused(stored) },
            );
        }
    }
}
