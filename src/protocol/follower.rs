//! The follower's side: what is known of a record, and when the record may be claimed.

mod claimable;
mod pass_on;

use std::collections::VecDeque;
use std::time::Duration;

pub(crate) use self::claimable::Claimable;
use super::types::{Consistency, FirstSeen, Moment, ObservedRecord, ReadResult, ReceivedAt, SentAt, Version, Writer};

/// How many versions before the latest are remembered, to recognise stale reads.
const MAX_OLDER_VERSIONS: usize = 16;

/// The largest fencing token that is accepted, and so the largest that is written. A larger one must be forged, because
/// no election has that many terms.
pub(crate) const MAX_FENCING_TOKEN: u64 = 1 << 62;

/// What one client knows of one record. All of the client's acquisitions of that key share the observation, and it
/// outlives them (R12). So a try, which does not wait, can take over an expired lock when it is repeated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Observation {
    /// `None` until the first response.
    latest: Option<Latest>,
    /// The versions that were seen before the latest one, oldest first.
    older_versions: VecDeque<Version>,
    /// The highest fencing token that was ever seen in the record.
    highest_fencing_token: u64,
    /// The highest fencing token of a claim that this client has taken back without learning whether it was applied.
    /// Later claims exceed it. But the record may never have had it, so a lower one in the record is no regression.
    uncertain_fencing_token: u64,
    /// How many pauses are known to be over. This is not taken from `latest`, because the record that the client notes
    /// after its own release lacks the count.
    ended_pauses: u64,
    /// Whether a response has contradicted what is known, so that the next read must be strongly consistent.
    is_doubtful: bool,
    /// Whether the record has ever been found deleted after it was seen.
    has_vanished: bool,
    /// The version of this client's latest claim that created a record which the client has deleted since.
    deleted_version: Option<Version>,
}

/// The latest known state of the record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Latest {
    /// There is no record. The holder of the lease that was last seen in it may still be working (R6).
    Absent(Lease),
    /// The record can't be decoded. The lease that was last seen in it is kept, in case the record is deleted next.
    Malformed(Lease),
    Record {
        observed: ObservedRecord,
        first_seen: FirstSeen,
        /// Whether the record shows a lease of this very client that has ended for good. See [`Observation::pass_on`].
        is_passed_on: bool,
    },
}

/// A lease that was seen held. The default is a lease that is long over.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Lease {
    /// When the lease's version was first seen.
    seen: Moment,
    /// How long followers wait for the holder from then on.
    wait: Duration,
}

impl Lease {
    fn end(self) -> Moment {
        self.seen.after(self.wait)
    }
}

/// What a response has changed in an [`Observation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObserveOutcome {
    /// The response showed nothing new.
    Same,
    /// The record was written, released, removed or damaged.
    Changed,
    /// The response may be stale, so it is ignored until a strongly consistent read confirms it.
    Stale,
    /// A strongly consistent response has shown a lower fencing token than an earlier response did (R6).
    TokenRegressed {
        /// The highest fencing token seen before.
        floor: u64,
        /// The fencing token in the record now.
        found: u64,
    },
}

/// What an absent record means to a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Absence {
    /// Releases delete records, so an absent record is free.
    Free,
    /// Records are never deleted on purpose, so the candidate waits until the lease that it last saw is over (R6).
    WaitsOutLease,
}

/// Why a record is not taken over, however long it stays unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Obstacle {
    Malformed,
    NewerFormat,
}

/// Whether the record can be claimed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The record has never been read.
    Unknown,
    /// The record can be claimed now, by replacing the version `expected`, or by creating the record if that is `None`.
    Free {
        expected: Option<Version>,
    },
    /// The record can't be claimed before this moment.
    HeldUntil(Moment),
    /// The record can't be claimed before an operator resumes the election (R15).
    Paused,
    Blocked(Obstacle),
}

impl Observation {
    /// Records what a response has shown. The record that refused a write, and the record that a write of this client
    /// installed, both count as strongly consistent.
    pub(crate) fn observe(
        &mut self,
        seen: ReadResult,
        sent: SentAt,
        received: ReceivedAt,
        consistency: Consistency,
    ) -> ObserveOutcome {
        // Even a strongly consistent response may be as old as its request. So it can overrule what is known only if
        // the request was sent after the latest version was seen.
        let is_authoritative =
            consistency == Consistency::Strong && self.latest_seen_at().is_none_or(|seen_at| sent.0 >= seen_at);

        match seen {
            ReadResult::Absent => self.observe_absent(is_authoritative),
            ReadResult::Malformed => self.replace(Latest::Malformed(self.last_lease())),
            ReadResult::Record(mut observed) => {
                // R7: a late copy of this client's own claim has brought a deleted record back, and nobody holds it.
                if self.deleted_version.as_ref() == Some(&observed.version) {
                    observed.released = true;
                }
                self.observe_record(observed, received, is_authoritative)
            }
        }
    }

    /// R7: reports that this client has deleted the record that it created with the version `created`, and that its
    /// work is over. If a late copy of that claim brings the record back, the record counts as released.
    pub(crate) fn deleted(&mut self, created: Version) {
        self.deleted_version = Some(created);
    }

    /// R6: reports that this client has taken back a claim with `fencing_token`, which may or may not have been applied.
    /// Returns the fencing token that the released record has at least.
    pub(crate) fn uncertain_claim_released(&mut self, fencing_token: u64) -> u64 {
        self.uncertain_fencing_token = self.uncertain_fencing_token.max(fencing_token);
        fencing_token.min(self.highest_fencing_token)
    }

    /// R2: restarts the wait for the holder's lease. That is necessary when the clock went back, because it is then
    /// unknown how long the record has been unchanged.
    pub(crate) fn restart_wait(&mut self, now: Moment) {
        match &mut self.latest {
            Some(Latest::Absent(lease) | Latest::Malformed(lease)) => lease.seen = now,
            Some(Latest::Record { first_seen, .. }) => *first_seen = FirstSeen::at_response(ReceivedAt(now)),
            None => {}
        }
    }

    /// The record and when its version was first seen, unless its lease was released or passed on.
    fn in_use(&self) -> Option<(&ObservedRecord, Moment)> {
        match &self.latest {
            Some(Latest::Record { observed, first_seen, is_passed_on: false }) if !observed.released => {
                Some((observed, first_seen.moment()))
            }
            Some(Latest::Record { .. } | Latest::Absent(_) | Latest::Malformed(_)) | None => None,
        }
    }

    fn latest_seen_at(&self) -> Option<Moment> {
        match &self.latest {
            Some(Latest::Record { first_seen, .. }) => Some(first_seen.moment()),
            Some(Latest::Absent(_) | Latest::Malformed(_)) | None => None,
        }
    }

    /// The lease whose holder may still be working. If there is none, a lease that is long over.
    fn last_lease(&self) -> Lease {
        match &self.latest {
            Some(Latest::Absent(lease) | Latest::Malformed(lease)) => *lease,
            Some(Latest::Record { .. }) | None => match self.in_use() {
                Some((observed, seen)) => Lease { seen, wait: lease_to_wait(observed) },
                None => Lease::default(),
            },
        }
    }

    fn observe_absent(&mut self, is_authoritative: bool) -> ObserveOutcome {
        match &self.latest {
            // The response may be from before the record was created.
            Some(Latest::Record { .. }) if !is_authoritative => self.doubt(),
            // The response confirms what is known, so the next read need not be strongly consistent.
            Some(Latest::Absent(_)) => {
                self.is_doubtful = false;
                ObserveOutcome::Same
            }
            // Third-party clients release by deleting, often by default, so there is no holder to wait for.
            Some(Latest::Record { observed, .. }) if observed.writer == Writer::ThirdParty => {
                self.replace(Latest::Absent(Lease::default()))
            }
            // R6: the deletion may have been an accident, which the holder has not noticed yet. So its lease is kept.
            Some(Latest::Record { .. } | Latest::Malformed(_)) | None => {
                self.replace(Latest::Absent(self.last_lease()))
            }
        }
    }

    fn observe_record(
        &mut self,
        observed: ObservedRecord,
        received: ReceivedAt,
        is_authoritative: bool,
    ) -> ObserveOutcome {
        if let Some(Latest::Record { observed: known, first_seen, is_passed_on }) = &self.latest
            && known.version == observed.version
        {
            if *known == observed && !*is_passed_on {
                self.is_doubtful = false;
                return ObserveOutcome::Same;
            }

            // Third-party clients and operators release without a new version. So a response that shows the version as
            // held again is probably from before the release.
            let was_free = known.released || *is_passed_on;
            if was_free && !observed.released && !is_authoritative {
                return self.doubt();
            }

            // R2: the version is the same, so the wait for its lease continues.
            let first_seen = *first_seen;
            return self.replace(Latest::Record { observed, first_seen, is_passed_on: false });
        }

        // Versions never recur and fencing tokens never fall, so a response that shows either is probably stale. If it
        // is authoritative, somebody has restored an old copy of the record.
        let floor = self.highest_fencing_token;
        let regressed_to = trusted_fencing_token(&observed).filter(|found| *found < floor);
        let is_from_the_past = regressed_to.is_some() || self.older_versions.contains(&observed.version);
        if is_from_the_past {
            if !is_authoritative {
                return self.doubt();
            }
            // The true version returns after each stale read that looked new. Repeated entries for it would push out
            // the other versions, which would then look new again.
            self.older_versions.retain(|older| *older != observed.version);
        }

        // R2: the wait for a new version begins at the first response that shows it.
        let first_seen = FirstSeen::at_response(received);
        let outcome = self.replace(Latest::Record { observed, first_seen, is_passed_on: false });
        match regressed_to {
            Some(found) => ObserveOutcome::TokenRegressed { floor, found },
            None => outcome,
        }
    }

    /// Ignores a response that contradicts what is known, and asks for a strongly consistent read.
    fn doubt(&mut self) -> ObserveOutcome {
        self.is_doubtful = true;
        ObserveOutcome::Stale
    }

    /// Accepts `latest` as the state of the record.
    fn replace(&mut self, latest: Latest) -> ObserveOutcome {
        self.is_doubtful = false;
        if let Latest::Record { observed, .. } = &latest {
            if !observed.is_paused() {
                self.ended_pauses = self.ended_pauses.max(observed.pauses());
            }
            // R6: the next fencing token must be above this one, whichever client wrote it, and even if the version is
            // the same. The maximum is kept, because a third-party client may restore an old fencing token.
            self.highest_fencing_token = self.highest_fencing_token.max(observed.fencing_token.unwrap_or(0));
        }

        let previous = self.latest.replace(latest);
        if let Some(Latest::Record { observed: previous, .. }) = &previous {
            if matches!(self.latest, Some(Latest::Absent(_))) {
                self.has_vanished = true;
            }
            if self.version() != Some(&previous.version) {
                self.remember_older_version(previous.version.clone());
            }
        }

        if previous == self.latest { ObserveOutcome::Same } else { ObserveOutcome::Changed }
    }

    fn remember_older_version(&mut self, version: Version) {
        if self.older_versions.len() == MAX_OLDER_VERSIONS {
            self.older_versions.pop_front();
        }
        self.older_versions.push_back(version);
    }

    /// Whether the record can be claimed at `now`.
    pub(crate) fn verdict(&self, now: Moment, absence: Absence) -> Verdict {
        let (observed, first_seen) = match &self.latest {
            None => return Verdict::Unknown,
            Some(Latest::Malformed(_)) => return Verdict::Blocked(Obstacle::Malformed),
            Some(Latest::Absent(lease)) if absence == Absence::WaitsOutLease && now < lease.end() => {
                return Verdict::HeldUntil(lease.end());
            }
            Some(Latest::Absent(_)) => return Verdict::Free { expected: None },
            Some(Latest::Record { observed, first_seen, .. }) => (observed, first_seen),
        };

        // R14: the attributes of a newer format may mean something else.
        if observed.writer == Writer::Newer {
            return Verdict::Blocked(Obstacle::NewerFormat);
        }

        // R2: a held record may be claimed only after its version has stayed the same for a whole lease.
        let expires = first_seen.moment().after(lease_to_wait(observed));
        if self.in_use().is_some() && now < expires {
            Verdict::HeldUntil(expires)
        } else if observed.is_paused() {
            Verdict::Paused
        } else {
            Verdict::Free { expected: Some(observed.version.clone()) }
        }
    }

    /// The claim that is safe at `now`, if there is one. A record that was never read can only be created.
    pub(crate) fn claimable(&self, now: Moment, absence: Absence) -> Option<Claimable> {
        let expected = match self.verdict(now, absence) {
            Verdict::Free { expected } => expected,
            Verdict::Unknown => None,
            Verdict::HeldUntil(_) | Verdict::Paused | Verdict::Blocked(_) => return None,
        };
        Some(Claimable::new(expected, self.next_fencing_token()))
    }

    /// R6: whether a claim that replaces `expected` certainly gets a fencing token above all earlier ones. That is so
    /// if there is no record yet, or if this crate wrote the record last, with a fencing token.
    ///
    /// A third-party client may drop the fencing token or restore an old one. If this crate wrote a record without a
    /// fencing token, it may have taken the record over from such a client.
    pub(crate) fn fencing_token_is_trusted(&self, expected: Option<&Version>) -> bool {
        let Some(expected) = expected else { return true };
        let Some(Latest::Record { observed, .. }) = &self.latest else { return false };

        observed.version == *expected && observed.writer == Writer::Ours && observed.fencing_token.is_some()
    }

    /// When the observed lease is over. `None` unless the record shows a holder.
    pub(crate) fn held_until(&self) -> Option<Moment> {
        let (observed, first_seen) = self.in_use()?;
        Some(first_seen.after(lease_to_wait(observed)))
    }

    /// How long a follower waits for the holder. `None` unless the record shows a holder.
    pub(crate) fn wait(&self) -> Option<Duration> {
        self.in_use().map(|(observed, _)| lease_to_wait(observed))
    }

    /// Whether the next read must be strongly consistent, because a response has contradicted what is known.
    pub(super) fn is_doubtful(&self) -> bool {
        self.is_doubtful
    }

    pub(crate) fn has_vanished(&self) -> bool {
        self.has_vanished
    }

    /// Whether no response has shown the record, or its absence, yet.
    pub(crate) fn is_unknown(&self) -> bool {
        self.latest.is_none()
    }

    /// The latest version that is known.
    pub(crate) fn version(&self) -> Option<&Version> {
        match &self.latest {
            Some(Latest::Record { observed, .. }) => Some(&observed.version),
            Some(Latest::Absent(_) | Latest::Malformed(_)) | None => None,
        }
    }

    /// The version of a held record, and when its lease expires if that version stays. `None` for a paused record,
    /// which can't be claimed even then.
    pub(crate) fn expiring(&self) -> Option<(&Version, Moment)> {
        if self.is_paused() {
            return None;
        }
        Some((self.version()?, self.held_until()?))
    }

    /// Whether an operator has paused the record (R15).
    pub(crate) fn is_paused(&self) -> bool {
        matches!(&self.latest, Some(Latest::Record { observed, .. }) if observed.is_paused())
    }

    /// How many pauses are known to be over. A claim carries this count, so that any further pause refuses the claim
    /// for good (R15).
    pub(crate) fn ended_pauses(&self) -> u64 {
        self.ended_pauses
    }

    /// The record and when its version was first seen, if its holder is a client of this crate.
    pub(super) fn held(&self) -> Option<(&ObservedRecord, Moment)> {
        self.in_use().filter(|(observed, _)| observed.writer == Writer::Ours)
    }

    /// The owner name of the candidate that is to lead next, once the previous term is released. After a lease has
    /// expired, no candidate goes first, because the successor may have crashed too.
    pub(super) fn successor(&self) -> Option<&str> {
        match &self.latest {
            Some(Latest::Record { observed, .. }) if observed.released && observed.writer == Writer::Ours => {
                observed.step_down()?.candidate.as_deref()
            }
            Some(Latest::Record { .. } | Latest::Absent(_) | Latest::Malformed(_)) | None => None,
        }
    }

    /// When `version` was first seen, if it is the latest version.
    pub(crate) fn known_since(&self, version: &Version) -> Option<Moment> {
        match &self.latest {
            Some(Latest::Record { observed, first_seen, .. }) if observed.version == *version => {
                Some(first_seen.moment())
            }
            Some(Latest::Record { .. } | Latest::Absent(_) | Latest::Malformed(_)) | None => None,
        }
    }

    /// A number for the next acquisition of a lock, which all clients calculate alike: the next fencing token, or
    /// without fencing tokens a checksum of the last version.
    pub(crate) fn turn_number(&self) -> u64 {
        let last_version = match &self.latest {
            Some(Latest::Record { observed, .. }) if observed.fencing_token.is_some() => {
                return self.next_fencing_token();
            }
            Some(Latest::Record { observed, .. }) => Some(&observed.version),
            Some(Latest::Absent(_) | Latest::Malformed(_)) | None => self.older_versions.back(),
        };

        match last_version {
            Some(version) => version.as_str().bytes().map(u64::from).sum(),
            None => 1,
        }
    }

    /// The fencing token of the next acquisition, which is above every fencing token that was observed, or that this
    /// client may have written (R6).
    pub(crate) fn next_fencing_token(&self) -> u64 {
        self.highest_fencing_token.max(self.uncertain_fencing_token).saturating_add(1)
    }
}

/// How long a follower waits for the holder. R2: that is the lease in the record, never the follower's own setting.
/// R14: for a third-party holder it is a quarter longer, because such a holder keeps no safety margin.
pub(crate) fn lease_to_wait(observed: &ObservedRecord) -> Duration {
    match observed.writer {
        Writer::ThirdParty => observed.lease.saturating_add(observed.lease / 4),
        Writer::Ours | Writer::Newer => observed.lease,
    }
}

/// R6: the record's fencing token, if it identifies the record's term. A third-party client may keep the fencing token
/// of an earlier term.
fn trusted_fencing_token(observed: &ObservedRecord) -> Option<u64> {
    match observed.writer {
        Writer::Ours => observed.fencing_token,
        Writer::ThirdParty | Writer::Newer => None,
    }
}
