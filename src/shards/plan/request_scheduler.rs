//! When a member reads and writes the map. One request is in flight at a time.

use std::sync::Arc;
use std::time::Duration;

use super::map::GroupMap;
use crate::protocol::{Backoff, Consistency, Moment};

/// The outcome of a read or write of the map.
#[derive(Debug, Clone)]
pub(crate) enum Response {
    /// The map that was read or written.
    Done(Arc<GroupMap>),
    /// The write's condition failed. This is the map that is stored instead.
    Refused(Arc<GroupMap>),
    /// The request failed. If it was a write, DynamoDB may still apply it.
    Failed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    Read(Consistency),
    Write,
}

#[derive(Debug, Default)]
pub(super) struct RequestScheduler {
    pub(super) in_flight: Option<Request>,
    /// The latest request has failed.
    pub(super) is_failing: bool,
    /// A read has failed, and no response has shown the map since.
    pub(super) has_read_failed: bool,
    sent_at: Moment,
    answered_at: Moment,
    /// When DynamoDB last answered a write, whether it applied or refused it. `None` after a failed request.
    written_at: Option<Moment>,
    next_write_at: Moment,
    /// Whether a strongly consistent read has just returned. Every write follows such a read, because a write that is
    /// refused for a stale version costs as much as a successful one.
    has_fresh_read: bool,
    /// Whether the latest response had an older revision than the member knows. If so, the next read is strongly
    /// consistent.
    was_stale: bool,
    /// How many times in a row the pending write had to back off.
    pub(super) failed_tries: u32,
}

impl RequestScheduler {
    /// The request to send now, or else when to ask again.
    pub(super) fn next(&mut self, wants_write: bool, period: Duration, now: Moment) -> Result<Request, Moment> {
        if self.in_flight.is_some() {
            return Err(Moment::NEVER);
        }
        if !wants_write {
            self.failed_tries = 0;
        }

        let has_fresh_read = std::mem::take(&mut self.has_fresh_read);
        let write_at = if wants_write { self.next_write_at } else { Moment::NEVER };
        let read_at = self.sent_at.after(period);

        let request = if now >= write_at {
            if has_fresh_read { Request::Write } else { Request::Read(Consistency::Strong) }
        } else if now >= read_at {
            Request::Read(if self.was_stale { Consistency::Strong } else { Consistency::Eventual })
        } else {
            return Err(read_at.min(write_at));
        };

        self.in_flight = Some(request);
        self.sent_at = now;
        Ok(request)
    }

    /// Records a response. Returns `true` if it proves that the stored map is older than `known`, which means that the
    /// map was deleted or restored from a backup.
    pub(super) fn answered(&mut self, response: &Response, known: &GroupMap, jitter: f64, now: Moment) -> bool {
        let request = self.in_flight.take();
        let is_poll = request == Some(Request::Read(Consistency::Eventual));
        let is_write = request == Some(Request::Write);
        let elapsed = now.since(self.answered_at);
        self.answered_at = now;

        self.is_failing = matches!(response, Response::Failed);
        self.has_read_failed = self.is_failing && (self.has_read_failed || !is_write);
        if self.is_failing {
            self.written_at = None;
        } else if is_write {
            self.written_at = Some(now);
        }

        match response {
            Response::Done(_) if is_write => self.failed_tries = 0,
            Response::Done(_) if is_poll => self.has_fresh_read = false,
            Response::Done(map) if !is_busy(known, map, elapsed) => self.has_fresh_read = true,
            Response::Done(_) | Response::Refused(_) | Response::Failed => self.back_off(known, jitter, now),
        }

        let (Response::Done(map) | Response::Refused(map)) = response else { return false };
        self.was_stale = map.revision < known.revision;
        // A poll is eventually consistent, so it may return an old map although nothing is wrong.
        self.was_stale && !is_poll
    }

    fn back_off(&mut self, map: &GroupMap, jitter: f64, now: Moment) {
        // A conflict only means that other members are writing. A failure may mean that the table is out of capacity,
        // so the backoff grows further.
        let max_factor = if self.is_failing { 64 } else { 8 };
        let first = write_spacing(map);
        let backoff = Backoff { first, longest: (first * max_factor).min(Duration::from_secs(4)) };

        self.delay_writes(now.after(backoff.pause(self.failed_tries, jitter)));
        self.failed_tries = self.failed_tries.saturating_add(1);
    }

    /// Whether a write is likely to get through.
    pub(super) fn can_write(&self, now: Moment) -> bool {
        self.written_at.is_some_and(|at| now.since(at) < Duration::from_secs(5))
    }

    pub(super) fn delay_writes(&mut self, until: Moment) {
        self.next_write_at = self.next_write_at.max(until);
    }
}

/// Whether writes of the map have consumed more than 250 write units per second since `known` was read.
///
/// A partition allows 1,000, and the rest is left for heartbeats. The rate is computed from the map's revisions, so it
/// covers the writes of all members.
fn is_busy(known: &GroupMap, map: &GroupMap, elapsed: Duration) -> bool {
    let writes = map.revision.saturating_sub(known.revision);
    let units = writes.saturating_mul(map.bytes.div_ceil(1_024) as u64);
    Duration::from_micros(units.saturating_mul(4_000)) > elapsed
}

/// The interval at which writes of this map consume 200 write units per second, a fifth of a partition's capacity. It
/// is at least 50 ms.
pub(super) fn write_spacing(map: &GroupMap) -> Duration {
    Duration::from_millis((5 * map.bytes.div_ceil(1_024) as u64).max(50))
}

/// The shortened poll period of a member that is about to receive shards. It is chosen so that the group stays within
/// 1,000 read units per second, even if all members use it.
pub(super) fn urgent_period(map: &GroupMap, poll: Duration) -> Duration {
    let affordable = Duration::from_micros(500 * (map.members.len() * map.bytes.div_ceil(4_096)) as u64);
    affordable.clamp(poll / 10, poll)
}
