//! A follower whose reads are scripted.

use crate::transitions::*;

pub(super) const POLL: u64 = 1_000;

/// A record whose holder renews every `heartbeat` and has announced to release after `ending`.
pub(super) fn planned(name: &str, heartbeat: Option<u64>, ending: Option<u64>) -> ReadResult {
    ReadResult::Record(ObservedRecord {
        plan: Plan { heartbeat: heartbeat.map(ms), ending: ending.map(ms), poll_interval: None },
        ..observed(name)
    })
}

/// The same record with this token, so in this term.
pub(super) fn of(token: u64, seen: ReadResult) -> ReadResult {
    match seen {
        ReadResult::Record(found) => ReadResult::Record(ObservedRecord { fencing_token: Some(token), ..found }),
        other => other,
    }
}

/// A follower, what it knows, and how many reads it has sent.
pub(super) struct Follower {
    pub(super) candidate: Candidate,
    pub(super) known: Observation,
    pub(super) reads: u32,
}

impl Follower {
    pub(super) fn new() -> Self {
        let candidate = Candidate::new(ms(POLL), Absence::WaitsOutLease, false).phase_locked();
        Self { candidate, known: Observation::default(), reads: 0 }
    }

    /// A copy, to try something else with it.
    pub(super) fn fork(&self) -> Self {
        Self { candidate: self.candidate.clone(), known: self.known.clone(), reads: 0 }
    }

    /// Sends a read at `sent`, which is answered 10 ms later. Returns when the next one is due.
    pub(super) fn reads(&mut self, sent: u64, seen: ReadResult) -> u64 {
        self.reads += 1;
        let (now, sent) = (at(sent + 10), SentAt(at(sent)));
        self.known.observe(seen, sent, ReceivedAt(now), Consistency::Eventual);
        self.candidate.read_succeeded(&self.known, sent, now);
        match self.candidate.next(&self.known, now) {
            Next::Wait(until) => until.nanos().div_ceil(1_000_000),
            next => panic!("{next:?}"),
        }
    }

    /// Reads a record that is renewed at 100, 100 + `heartbeat`, …, until it has seen this many renewals. Returns the
    /// last read, and the next.
    pub(super) fn follows(&mut self, from: u64, heartbeat: u64, renewals: u32) -> (u64, u64) {
        let (mut seen, mut last, mut next) = (0, 0, from);
        let mut newest = None;
        while seen < renewals {
            last = next;
            let current = (last + 5).checked_sub(100).map_or(0, |since| 1 + since / heartbeat);
            seen += u32::from(newest.replace(current) != Some(current));
            next = self.reads(last, planned(&format!("v{current}"), Some(heartbeat), None));
        }
        (last, next)
    }
}

/// Reads a record that is renewed every 2,500, and whose holder has announced to release after `ending`.
pub(super) fn announced(follower: &mut Follower, sent: u64, name: &str, ending: u64) -> u64 {
    follower.reads(sent, planned(name, Some(2_500), Some(ending)))
}

/// Reads a record every poll, while it is renewed every third time.
pub(super) fn assert_polled(mut follower: Follower, seen: impl Fn(&str) -> ReadResult) {
    for (read, name) in (0..9).zip(["a", "a", "a", "b", "b", "b", "c", "c", "c"]) {
        let sent = 100 + read * (POLL + 10);
        assert_eq!(follower.reads(sent, seen(name)), sent + 10 + POLL, "read {read}");
    }
}
