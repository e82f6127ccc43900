//! Which writes of one acquisition may be in the record, acknowledged or not (R3, R4).

use super::types::{AcceptedVersions, HolderTiming, MAX_ACCEPTED_VERSIONS, SentAt, Version};

/// How many unacknowledged versions are remembered: more than the retries of a term. Only a claim that fails for hours
/// gets here, and forgetting one can cost it a wait, never safety.
const MAX_PENDING: usize = 64;

/// A logical write after the last acknowledged one. It may have been applied, or may still be.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct PendingWrite {
    pub(super) version: Version,
    pub(super) sent: SentAt,
    /// What this write promises. The lease may change from one write to the next (R1).
    pub(super) timing: HolderTiming,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct PendingWrites {
    /// The version known to be current, or the one to take over; `None` if the record is to be created.
    expected: Option<Version>,
    /// Writes after `expected`, oldest first. They are forgotten only when a *later* write is acknowledged. None of
    /// them names that version, so none can be applied any more.
    writes: Vec<PendingWrite>,
    /// How many of them were sent since the last read.
    unresolved: usize,
    /// Versions of this acquisition that `expected` has overwritten while a later write was in flight. The answer to
    /// that write may still show them.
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

    /// Another write could not name all versions that may be current: read first.
    pub(super) fn is_full(&self) -> bool {
        self.unresolved >= MAX_ACCEPTED_VERSIONS - 1
    }

    /// Remembers a write that is being sent, and returns what its condition names (R3): the expected version, the
    /// latest pending writes, and itself. So an applied write whose answer was lost is recognised, and a repeated one
    /// is harmless.
    pub(super) fn begin(&mut self, version: &Version, sent: SentAt, timing: HolderTiming) -> AcceptedVersions {
        let accepted_versions = self.accepted_versions(version);
        if self.writes.len() == MAX_PENDING {
            self.writes.remove(0);
        }
        self.writes.push(PendingWrite { version: version.clone(), sent, timing });
        self.unresolved += 1;
        accepted_versions
    }

    /// What the condition of a write with this version names.
    pub(super) fn accepted_versions(&self, version: &Version) -> AcceptedVersions {
        let mut accepted_versions = AcceptedVersions::new();
        accepted_versions.extend(self.expected.clone());
        let room = MAX_ACCEPTED_VERSIONS - 1 - accepted_versions.len();
        let latest = &self.writes[self.writes.len().saturating_sub(room)..];
        accepted_versions.extend(latest.iter().map(|write| write.version.clone()));
        accepted_versions.push(version.clone());
        accepted_versions
    }

    /// R4: the pending write of this acquisition that installed `version`, if one did.
    pub(super) fn find(&self, version: &Version) -> Option<usize> {
        self.writes.iter().position(|write| write.version == *version)
    }

    /// Whether this acquisition wrote this version and has overwritten it since.
    pub(super) fn has_overwritten(&self, version: &Version) -> bool {
        self.overwritten.contains(version)
    }

    /// No answer that may be older than what is known is awaited any more.
    pub(super) fn forget_overwritten(&mut self) {
        self.overwritten.clear();
    }

    /// The write at `index` is, or was, the record's current version. `awaited`: the answer to a later write is still
    /// to come.
    pub(super) fn settle(&mut self, index: usize, awaited: bool) -> Option<PendingWrite> {
        if index >= self.writes.len() {
            return None;
        }
        if awaited {
            self.overwritten.extend(self.expected.take());
            self.overwritten.extend(self.writes[..index].iter().map(|write| write.version.clone()));
            // Where the store takes longer than a heartbeat, a write is always in flight and the list would grow. An
            // answer shows nothing that was overwritten before its write was sent.
            let older = self.overwritten.len().saturating_sub(MAX_PENDING);
            self.overwritten.drain(..older);
        }
        // Later writes may still be applied. Earlier ones can't be, since they don't name this one.
        let current = self.writes.drain(..=index).next_back()?;
        self.expected = Some(current.version.clone());
        self.unresolved = 0;
        Some(current)
    }

    /// The writes that may still be applied.
    pub(super) fn open(&self) -> &[PendingWrite] {
        &self.writes
    }

    /// A read showed the expected version: none of the writes was applied so far.
    pub(super) fn expected_is_current(&mut self) {
        self.unresolved = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::types::{Moment, Renewal};
    use super::*;

    /// The store takes longer than a heartbeat: whenever a write is answered, the next one is already in flight.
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
