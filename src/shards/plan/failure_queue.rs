//! Decides when a member stores why the work of a shard has failed.
//!
//! Thousands of shards can fail at once, and their reports must leave write capacity for the heartbeats. So the reports
//! are spaced out, and only the latest failure of each shard waits.

use std::collections::BTreeMap;
use std::time::Duration;

use super::map::ShardId;
use crate::protocol::Moment;

#[derive(Debug)]
pub(crate) struct FailureQueue<F> {
    interval: Duration,
    next_write_at: Moment,
    waiting: BTreeMap<ShardId, F>,
    /// When a failure of each failing shard was last taken.
    taken_at: BTreeMap<ShardId, Moment>,
}

impl<F> FailureQueue<F> {
    pub(crate) fn new(interval: Duration) -> Self {
        Self { interval, next_write_at: Moment::default(), waiting: BTreeMap::new(), taken_at: BTreeMap::new() }
    }

    pub(crate) fn push(&mut self, shard: ShardId, failure: F) {
        self.waiting.insert(shard, failure);
    }

    /// Puts back a failure that could not be stored, unless the shard has failed again.
    pub(crate) fn put_back(&mut self, shard: ShardId, failure: F) {
        self.waiting.entry(shard).or_insert(failure);
    }

    /// Takes the failure to store now. The shards take turns, beginning with the first, whose failure the member's status
    /// shows.
    pub(crate) fn take_due(&mut self, now: Moment) -> Option<(ShardId, F)> {
        if now < self.next_write_at {
            return None;
        }
        let shard = self.waiting.keys().min_by_key(|shard| self.taken_at.get(*shard))?.clone();

        self.next_write_at = now.after(self.interval);
        self.taken_at.insert(shard.clone(), now);
        self.waiting.remove_entry(&shard)
    }

    /// Forgets the turns of the shards that are not in `failing`, which is sorted.
    pub(crate) fn keep_turns_of(&mut self, failing: &[ShardId]) {
        self.taken_at.retain(|shard, _| failing.binary_search(shard).is_ok());
    }
}
