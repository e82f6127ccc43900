//! A follower whose reads show the records that a test gives it.

use crate::transitions::*;

/// The follower's poll interval.
pub(super) const POLL: u64 = 1_000;

/// A held record with the version `name`. Its holder announces the period `heartbeat`, and that its term ends `ending`
/// ms after this write.
pub(super) fn planned(name: &str, heartbeat: Option<u64>, ending: Option<u64>) -> ReadResult {
    ReadResult::Record(ObservedRecord {
        plan: Plan { heartbeat: heartbeat.map(ms), ending: ending.map(ms), poll_interval: None },
        ..observed(name)
    })
}

/// The record `seen` with another fencing token, which makes it the record of another term.
pub(super) fn with_fencing_token(fencing_token: u64, seen: ReadResult) -> ReadResult {
    match seen {
        ReadResult::Record(found) => ReadResult::Record(ObservedRecord { fencing_token: Some(fencing_token), ..found }),
        other => other,
    }
}

/// A follower, its observation of the record, and how many reads it has sent.
pub(super) struct Follower {
    pub(super) candidate: Candidate,
    pub(super) known: Observation,
    pub(super) reads: u32,
}

impl Follower {
    /// A follower that tries to read just after each heartbeat of the holder.
    pub(super) fn new() -> Self {
        let candidate = Candidate::new(ms(POLL), Absence::WaitsOutLease, false).phase_locked();
        Self { candidate, known: Observation::default(), reads: 0 }
    }

    /// A copy of this follower, with which a test can try other reads. The copy counts its reads from 0.
    pub(super) fn fork(&self) -> Self {
        Self { candidate: self.candidate.clone(), known: self.known.clone(), reads: 0 }
    }

    /// Sends a read at `sent`, whose response arrives 10 ms later and shows `seen`. Returns when the next read is due.
    pub(super) fn read(&mut self, sent: u64, seen: ReadResult) -> u64 {
        let sent_at = SentAt(at(sent));
        let now = at(sent + 10);

        self.reads += 1;
        self.known.observe(seen, sent_at, ReceivedAt(now), Consistency::Eventual);
        self.candidate.read_succeeded(&self.known, sent_at, now);

        match self.candidate.next(&self.known, now) {
            Next::Wait(until) => until.nanos().div_ceil(1_000_000),
            next => panic!("{next:?}"),
        }
    }

    /// Follows a holder that renews at 100 ms, and then once per `heartbeat`. The first read is sent at `from`, and the
    /// reads continue until they have shown this many `versions`. Returns when the last read was sent, and when the
    /// next read is due.
    pub(super) fn follow(&mut self, from: u64, heartbeat: u64, versions: u32) -> (u64, u64) {
        let mut last_read = 0;
        let mut next_read = from;
        let mut newest_version = None;
        let mut versions_seen = 0;

        while versions_seen < versions {
            // A read reaches the store 5 ms after its send. Each version is numbered by the renewals until then.
            let since_first_renewal = (next_read + 5).checked_sub(100);
            let version = since_first_renewal.map_or(0, |since| 1 + since / heartbeat);
            if newest_version != Some(version) {
                newest_version = Some(version);
                versions_seen += 1;
            }

            last_read = next_read;
            next_read = self.read(last_read, planned(&format!("v{version}"), Some(heartbeat), None));
        }

        (last_read, next_read)
    }
}

/// Reads a record whose holder renews every 2,500 ms, and has announced that its term ends `ending` ms after this
/// write. Returns when the next read is due.
pub(super) fn read_announced(follower: &mut Follower, sent: u64, name: &str, ending: u64) -> u64 {
    follower.read(sent, planned(name, Some(2_500), Some(ending)))
}

/// Asserts that the follower reads once per poll interval, while every third read shows a new version. `seen` makes the
/// record that has a given version.
pub(super) fn assert_polled(mut follower: Follower, seen: impl Fn(&str) -> ReadResult) {
    for (read, name) in (0..9).zip(["a", "a", "a", "b", "b", "b", "c", "c", "c"]) {
        let sent = 100 + read * (POLL + 10);
        let next_read = follower.read(sent, seen(name));
        assert_eq!(next_read, sent + 10 + POLL, "read {read}");
    }
}
