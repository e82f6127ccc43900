//! A client of another lock library, on the same record. It acts on its lease to the last moment and a little beyond,
//! knows no fencing tokens, and takes over a record that has not changed for a lease.

use std::time::Duration;

use crate::clock::LocalClock;
use crate::protocol::{Moment, ReadResult, Version};

/// The client overruns its lease by the lease divided by this number. Our followers must allow for that (R14).
const OVERRUN_DIVISOR: u32 = 10;

#[derive(Debug)]
pub(crate) struct ThirdParty {
    pub(crate) clock: LocalClock,
    pub(crate) lease: Duration,
    /// The version that the client wrote last, and the end of that version's lease.
    pub(crate) held: Option<(Version, Moment)>,
    /// The version that the client read last, the lease in that record, and when the client first saw the version.
    known: Option<(Version, Duration, Moment)>,
    /// The number in the client's latest version.
    written: u64,
    /// Whether the client releases by deleting the record.
    deletes: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum ThirdPartyRequest {
    Read,
    Put { expected: Option<Version>, version: Version, sent: Moment },
    Release(Version),
    Delete(Version),
}

#[derive(Debug)]
pub(crate) enum ThirdPartyResponse {
    Read(ReadResult),
    /// Whether the write was applied.
    Put(bool),
}

impl ThirdParty {
    /// `index` keeps the versions of two such clients apart.
    pub(crate) fn new(index: u64, clock: LocalClock, lease: Duration, deletes: bool) -> Self {
        Self { clock, lease, held: None, known: None, written: index << 32, deletes }
    }

    pub(crate) fn is_valid(&self, now: Moment) -> bool {
        self.held.as_ref().is_some_and(|(_, until)| now < until.after(self.lease / OVERRUN_DIVISOR))
    }

    fn put(&mut self, expected: Option<Version>, sent: Moment) -> ThirdPartyRequest {
        self.written += 1;
        ThirdPartyRequest::Put { expected, version: Version::new(format!("third-party-{}", self.written)), sent }
    }

    /// Renews or releases the client's lease. Without a lease, or after its end, the client reads the record.
    pub(crate) fn next_request(&mut self, now: Moment, resigns: bool) -> ThirdPartyRequest {
        let Some((version, until)) = self.held.clone() else { return ThirdPartyRequest::Read };

        if resigns {
            self.held = None;
            if self.deletes { ThirdPartyRequest::Delete(version) } else { ThirdPartyRequest::Release(version) }
        } else if now >= until {
            self.held = None;
            ThirdPartyRequest::Read
        } else {
            self.put(Some(version), now)
        }
    }

    /// Takes the response to a read. Returns a claim if the record is free.
    pub(crate) fn on_read(&mut self, seen: &ReadResult, now: Moment) -> Option<ThirdPartyRequest> {
        let found = match seen {
            ReadResult::Absent => return Some(self.put(None, now)),
            ReadResult::Malformed => return None,
            ReadResult::Record(found) => found,
        };

        let is_known = self.known.as_ref().is_some_and(|(version, ..)| *version == found.version);
        if !is_known {
            self.known = Some((found.version.clone(), found.lease, now));
        }

        let (version, lease, since) = self.known.clone()?;
        let is_free = found.released || now.since(since) >= lease;
        if is_free { Some(self.put(Some(version), now)) } else { None }
    }

    pub(crate) fn on_put(&mut self, is_applied: bool, version: Version, sent: Moment) {
        self.held = if is_applied { Some((version, sent.after(self.lease))) } else { None };
    }

    /// The time between two heartbeats of a holder, or between two reads of a waiter.
    pub(crate) fn request_interval(&self) -> Duration {
        if self.held.is_some() { self.lease / 4 } else { Duration::from_secs(1) }
    }
}
