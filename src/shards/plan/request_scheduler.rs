//! When a member reads and writes the map. One request is in flight at a time.

use std::sync::Arc;
use std::time::Duration;

use super::map::GroupMap;
use crate::protocol::{Backoff, Consistency, Moment};

/// What became of the request in flight.
#[derive(Debug, Clone)]
pub(crate) enum Response {
    /// The map that was read or written.
    Done(Arc<GroupMap>),
    /// The map that refused a write.
    Refused(Arc<GroupMap>),
    /// A write may still be applied.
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
    sent_at: Moment,
    answered_at: Moment,
    /// When the table last took a write, to apply or to refuse it. `None` after a failure.
    written_at: Option<Moment>,
    write_from: Moment,
    /// A strong read has just arrived. A refused write costs as much as an applied one, so each write follows one.
    is_fresh: bool,
    /// The latest read was older than what is known, so the next one is strong.
    doubts: bool,
    /// Refusals and failures since the last write that was applied, or became needless.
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
        let is_fresh = std::mem::take(&mut self.is_fresh);
        let write_at = if wants_write { self.write_from } else { Moment::NEVER };
        let read_at = self.sent_at.after(period);
        let request = if now >= write_at {
            if is_fresh { Request::Write } else { Request::Read(Consistency::Strong) }
        } else if now >= read_at {
            Request::Read(if self.doubts { Consistency::Strong } else { Consistency::Eventual })
        } else {
            return Err(read_at.min(write_at));
        };
        (self.in_flight, self.sent_at) = (Some(request), now);
        Ok(request)
    }

    /// Returns whether the response proves that the map went back behind `known`.
    pub(super) fn answered(&mut self, response: &Response, known: &GroupMap, jitter: f64, now: Moment) -> bool {
        let request = self.in_flight.take();
        let is_poll = request == Some(Request::Read(Consistency::Eventual));
        self.is_failing = matches!(response, Response::Failed);
        let elapsed = now.since(std::mem::replace(&mut self.answered_at, now));
        if self.is_failing || request == Some(Request::Write) {
            self.written_at = (!self.is_failing).then_some(now);
        }
        match response {
            Response::Done(_) if request == Some(Request::Write) => self.failed_tries = 0,
            Response::Done(map) if is_poll || !is_busy(known, map, elapsed) => self.is_fresh = !is_poll,
            Response::Done(_) | Response::Refused(_) | Response::Failed => {
                // Other members get on, unless it is a failure. That may mean that the table has no capacity left.
                let first = write_spacing(known);
                let longest = (first * if self.is_failing { 64 } else { 8 }).min(Duration::from_secs(4));
                self.hold_writes(now.after(Backoff { first, longest }.pause(self.failed_tries, jitter)));
                self.failed_tries = self.failed_tries.saturating_add(1);
            }
        }
        if let Response::Done(map) | Response::Refused(map) = response {
            self.doubts = map.revision < known.revision;
        }
        self.doubts && !is_poll && !self.is_failing
    }

    /// Whether a write is likely to get through.
    pub(super) fn can_write(&self, now: Moment) -> bool {
        self.written_at.is_some_and(|at| now.since(at) < Duration::from_secs(5))
    }

    pub(super) fn hold_writes(&mut self, until: Moment) {
        self.write_from = self.write_from.max(until);
    }
}

/// Whether the group has used 250 of a partition's 1,000 write units a second since `known` was read. Leases share that
/// partition, and each member that wants to write sees the same, so the limit holds for any number of them.
fn is_busy(known: &GroupMap, map: &GroupMap, elapsed: Duration) -> bool {
    let units = map.revision.saturating_sub(known.revision).saturating_mul(map.bytes.div_ceil(1_024) as u64);
    Duration::from_micros(units.saturating_mul(4_000)) > elapsed
}

/// The time between two writes that uses a fifth of a partition's 1,000 write units a second, and 50 ms at least.
pub(super) fn write_spacing(map: &GroupMap) -> Duration {
    Duration::from_millis((5 * map.bytes.div_ceil(1_024) as u64).max(50))
}

/// The period of a member that expects shards. If all members do, they use 1,000 read units a second at most.
pub(super) fn urgent_period(map: &GroupMap, poll: Duration) -> Duration {
    let affordable = Duration::from_micros(500 * (map.members.len() * map.bytes.div_ceil(4_096)) as u64);
    affordable.clamp(poll / 10, poll)
}
