//! Which writes of one acquisition may be in the record, acknowledged or not (R3, R4).

use super::types::{AcceptedVersions, HolderTiming, MAX_ACCEPTED_VERSIONS, SentAt, Version};

/// How many unacknowledged writes are remembered. That is more than a lease has time for, so only a claim that fails
/// for hours reaches the limit. If a forgotten write was applied, the candidate waits for a lease, which is safe.
const MAX_PENDING: usize = 64;

/// A write that was sent after the last acknowledged one. The write may have been applied, or may still be.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct PendingWrite {
    pub(super) version: Version,
    pub(super) sent: SentAt,
    /// The timing that this write sets. The lease may change from one write to the next (R1).
    pub(super) timing: HolderTiming,
}

/// The versions that the record may have, if no other client has written it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct PendingWrites {
    /// The last acknowledged version, or before that the version to take over. `None` if the record is to be created.
    expected: Option<Version>,
    /// The writes after `expected`, oldest first. A write is forgotten when a *later* write is acknowledged: its
    /// condition does not accept that later version, so it can't be applied any more.
    writes: Vec<PendingWrite>,
    /// How many writes were sent since a response last showed which version is current.
    unresolved: usize,
    /// Versions of this acquisition that were overwritten while a later write was in flight. The response to that later
    /// write may still show one of them.
    overwritten: Vec<Version>,
}

impl PendingWrites {
    pub(super) fn new(expected: Option<Version>) -> Self {
        // A healthy holder has one write at a time.
        Self { expected, writes: Vec::with_capacity(1), unresolved: 0, overwritten: Vec::new() }
    }

    pub(super) fn expected(&self) -> Option<&Version> {
        self.expected.as_ref()
    }

    pub(super) fn may_be_applied(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Whether the holder must read before it writes again, because another write's condition could not accept all
    /// versions that may be current.
    pub(super) fn is_full(&self) -> bool {
        self.unresolved >= MAX_ACCEPTED_VERSIONS - 1
    }

    /// Remembers a write that is being sent, and returns the versions that its condition accepts.
    pub(super) fn begin(&mut self, version: &Version, sent: SentAt, timing: HolderTiming) -> AcceptedVersions {
        let accepted_versions = self.accepted_versions(version);

        if self.writes.len() == MAX_PENDING {
            self.writes.remove(0);
        }
        self.writes.push(PendingWrite { version: version.clone(), sent, timing });
        self.unresolved += 1;

        accepted_versions
    }

    /// R3: the versions that the condition of a write of `version` accepts.
    ///
    /// These are the expected version, those of the latest pending writes, and `version` itself. So the write succeeds
    /// even if a pending write was applied and its response was lost, and repeating the write is harmless.
    pub(super) fn accepted_versions(&self, version: &Version) -> AcceptedVersions {
        let mut accepted = AcceptedVersions::new();
        accepted.extend(self.expected.clone());

        // The last place is kept for the write's own version.
        let free_places = MAX_ACCEPTED_VERSIONS - 1 - accepted.len();
        let latest = &self.writes[self.writes.len().saturating_sub(free_places)..];
        accepted.extend(latest.iter().map(|write| write.version.clone()));

        accepted.push(version.clone());
        accepted
    }

    /// R4: the index of the pending write that installs `version`, if there is one.
    pub(super) fn find(&self, version: &Version) -> Option<usize> {
        self.writes.iter().position(|write| write.version == *version)
    }

    /// Whether this acquisition wrote this version and has overwritten it since.
    pub(super) fn has_overwritten(&self, version: &Version) -> bool {
        self.overwritten.contains(version)
    }

    /// Call this when no write is in flight, so that no response can show an overwritten version any more.
    pub(super) fn forget_overwritten(&mut self) {
        self.overwritten.clear();
    }

    /// Acknowledges the write at `index`, and returns it. Its version becomes the expected one. `has_later_in_flight`
    /// says whether the response to a later write is still to come.
    pub(super) fn settle(&mut self, index: usize, has_later_in_flight: bool) -> Option<PendingWrite> {
        if index >= self.writes.len() {
            return None;
        }

        if has_later_in_flight {
            self.overwritten.extend(self.expected.take());
            self.overwritten.extend(self.writes[..index].iter().map(|write| write.version.clone()));

            // If responses take longer than a heartbeat period, a write is always in flight, and the list would grow
            // for ever. The oldest versions can go, because no response shows what was overwritten before its write was
            // sent.
            let excess = self.overwritten.len().saturating_sub(MAX_PENDING);
            self.overwritten.drain(..excess);
        }

        // Later writes may still be applied. Earlier writes can't, because their conditions don't accept this version.
        let settled = self.writes.drain(..=index).next_back()?;
        self.expected = Some(settled.version.clone());
        self.unresolved = 0;
        Some(settled)
    }

    /// The writes that may still be applied.
    pub(super) fn open(&self) -> &[PendingWrite] {
        &self.writes
    }

    /// Reports that a response has shown the expected version, so that no pending write has been applied so far.
    pub(super) fn expected_is_current(&mut self) {
        self.unresolved = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::types::{Moment, Renewal};
    use super::*;

    /// Responses take longer than a heartbeat period, so whenever one arrives, the next write is already in flight.
    #[test]
    fn pending_writes_stay_bounded_with_write_in_flight() {
        let second = Duration::from_secs(1);
        let (lease, validity, hard_limit, late) = (10 * second, 8 * second, 9 * second, 2 * second);
        let timing = HolderTiming { lease, validity, heartbeat: second, renewal: Renewal::Scheduled, hard_limit, late };
        let mut pending = PendingWrites::new(None);
        let mut written = Vec::new();
        for beat in 0..10_000_u64 {
            let version = Version::new(beat.to_string());
            pending.begin(&version, SentAt(Moment::from_nanos(beat)), timing);
            written.push(version);
            if beat > 0 {
                pending.settle(0, true);
            }
        }
        assert!(
            pending.overwritten.len() <= MAX_PENDING && pending.writes.len() == 1,
            "{} are remembered",
            pending.overwritten.len()
        );
        assert!(pending.has_overwritten(&written[9_997]), "the answer in flight may still show this version");
    }
}
