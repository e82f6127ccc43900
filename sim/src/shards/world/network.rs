//! The reads and writes of the map. They may be lost, late, duplicated, stale or throttled.

use std::sync::Arc;

use super::{Event, FAULTS_END, Input, World};
use crate::mutant::{Mutant, on};
use crate::protocol::Consistency;
use crate::shard_plan::{GroupMap, Response};

/// The longest time for which the store's client waits for a response.
const TIMEOUT: u64 = 8_000;

impl World {
    /// Draws whether a message meets a fault of the network. The caller decides what the fault does.
    pub(super) fn draw_network_fault(&mut self) -> bool {
        self.now < FAULTS_END && self.rng.u8(..) < self.network_fault_rate
    }

    /// Draws the limit on the delay of a message. A fault models congestion, which delays the message by seconds.
    pub(super) fn draw_max_delay(&mut self) -> u64 {
        if self.draw_network_fault() { TIMEOUT / 2 } else { 15 }
    }

    fn fail_within(&mut self, max_delay: u64, node: usize) {
        self.counts.failed_requests += 1;
        self.send_within(max_delay, node, Input::Response(Response::Failed));
    }

    /// Sends a response, which may be lost or late.
    fn respond(&mut self, node: usize, response: Response) {
        let partition_left = self.nodes[node].partitioned_until.saturating_sub(self.now);
        if partition_left > 0 {
            // The real client resends, so a request does not outlast a partition. If it did, a member's polls could
            // miss every gap between two partitions.
            self.fail_within(partition_left.min(TIMEOUT), node);
        } else if self.draw_network_fault() {
            self.fail_within(TIMEOUT, node);
        } else {
            let max_delay = self.draw_max_delay();
            self.send_within(max_delay, node, Input::Response(response));
        }
    }

    pub(super) fn read(&mut self, node: usize, consistency: Consistency) {
        let is_throttled = self.now < self.throttled_until && self.rng.u8(..4) == 0;
        if is_throttled {
            self.fail_within(100, node);
            return;
        }

        // An eventually consistent read may return a map that is up to three revisions old.
        let is_stale = consistency == Consistency::Eventual && self.draw_network_fault();
        let age = if is_stale { self.rng.usize(1..4) } else { 0 };
        let map = Arc::clone(&self.maps[self.maps.len().saturating_sub(1 + age)]);
        self.respond(node, Response::Done(map));
    }

    pub(super) fn write(&mut self, node: usize, map: Arc<GroupMap>) {
        let replaces = map.revision - 1;
        let is_throttled = self.now < self.throttled_until && self.rng.u8(..10) > 0;
        let is_admitted = !is_throttled && self.try_use_write_capacity(&map);
        if !is_admitted {
            self.fail_within(100, node);
            return;
        }

        // An attempt may arrive up to 20 s late, when its sender no longer waits for it. The late attempt is either the
        // only one, or a duplicate of the attempt below.
        if self.draw_network_fault() {
            let arrives_at = self.now + self.rng.u64(..20_000);
            self.queue.push(arrives_at, Event::Write { replaces, map: Arc::clone(&map), sender: None });

            let is_only_attempt = self.rng.bool();
            if is_only_attempt {
                self.fail_within(TIMEOUT, node);
                return;
            }
        }

        let is_lost = self.now < self.nodes[node].partitioned_until || self.draw_network_fault();
        if is_lost {
            self.fail_within(TIMEOUT, node);
            return;
        }

        let max_delay = self.draw_max_delay();
        let arrives_at = self.now + self.rng.u64(1..=max_delay);
        let sender = Some((node, self.nodes[node].epoch));
        self.queue.push(arrives_at, Event::Write { replaces, map, sender });
    }

    /// The table applies a write if the revision that it replaces is still stored (G1), and responds to its sender.
    pub(super) fn apply_write(&mut self, replaces: u64, map: Arc<GroupMap>, sender: Option<(usize, u64)>) {
        let map = self.map_to_store(map);
        if self.map().revision == replaces || on(Mutant::UnconditionalMapWrite) {
            self.counts.late_writes += u64::from(sender.is_none());
            self.maps.push(Arc::clone(&map));
        }

        if let Some((node, epoch)) = sender
            && self.nodes[node].epoch == epoch
        {
            // The write also counts as done if its duplicate has stored this very map.
            let stored = Arc::clone(self.map());
            let response = if Arc::ptr_eq(&stored, &map) { Response::Done(stored) } else { Response::Refused(stored) };
            self.respond(node, response);
        }
    }
}
