//! The follower's side: what is known of a record, and when the record may be claimed.

mod claimable;
mod pass_on;

use std::collections::VecDeque;
use std::time::Duration;

pub(crate) use self::claimable::Claimable;
use super::types::{Consistency, FirstSeen, Moment, ObservedRecord, ReadResult, ReceivedAt, SentAt, Version, Writer};

/// How many versions before the latest are remembered, to recognise stale reads.
const MAX_OLDER: usize = 16;

/// The largest fencing token that is accepted, and so the largest that is written. A larger one is forged: no number of
/// terms gets there.
pub(crate) const MAX_FENCING_TOKEN: u64 = 1 << 62;

/// What one client knows of one record. It lives as long as the client and is shared by all acquisitions of the key
/// (R12). So a try that does not wait can take over an expired lock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Observation {
    latest: Option<Latest>,
    older: VecDeque<Version>,
    token_floor: u64,
    /// Kept apart, because a client's own release does not show the count.
    ended_pauses: u64,
    /// An answer contradicted what is known, so the next read must be strongly consistent.
    doubtful: bool,
    /// The record was deleted at some time.
    has_vanished: bool,
    /// The version with which this client has last created a record that it has deleted since.
    deleted: Option<Version>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Latest {
    /// With the lease that was held when the record vanished (R6).
    Absent(Lease),
    /// With that lease too: its holder may still be there when the record is deleted.
    Malformed(Lease),
    Record {
        observed: ObservedRecord,
        first_seen: FirstSeen,
        /// The record shows a lease of this very client, which has ended for good. See [`Observation::pass_on`].
        is_passed_on: bool,
    },
}

/// A lease that was seen held: since when its version is known, and how long followers wait for its holder.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Lease {
    seen: Moment,
    wait: Duration,
}

impl Lease {
    fn end(self) -> Moment {
        self.seen.after(self.wait)
    }
}

/// What an answer changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObserveOutcome {
    /// Nothing new.
    Same,
    /// The record was written, released, removed or damaged.
    Changed,
    /// A stale answer, or one that has to be confirmed first. It changed nothing.
    Stale,
    /// Confirmed: the record's token is lower than one already seen (R6).
    TokenRegressed {
        /// The highest token seen before.
        floor: u64,
        /// The token in the record now.
        found: u64,
    },
}

/// What an absent record means to a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Absence {
    /// Records are deleted on release: absent is free.
    Free,
    /// Records are never deleted: wait until the lease that was seen is over (R6).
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
    /// Never read.
    Unknown,
    /// Now, by a write that names this version, or by creating the record.
    Free {
        expected: Option<Version>,
    },
    /// Not before this moment.
    HeldUntil(Moment),
    /// Not before an operator resumes it (R15).
    Paused,
    Blocked(Obstacle),
}

impl Observation {
    /// Records what an answer showed. The record that refused a write, and the one that a write of this client
    /// installed, are strongly consistent answers.
    pub(crate) fn observe(
        &mut self,
        seen: ReadResult,
        sent: SentAt,
        received: ReceivedAt,
        by: Consistency,
    ) -> ObserveOutcome {
        // A strong answer is as old as its request. One sent before the latest version was seen proves nothing about
        // the present.
        let settles = by == Consistency::Strong && self.latest_seen_at().is_none_or(|at| sent.0 >= at);
        match seen {
            ReadResult::Absent => self.observe_absent(settles),
            ReadResult::Malformed => self.replace(Latest::Malformed(self.last_lease())),
            ReadResult::Record(mut observed) => {
                observed.released |= self.deleted.as_ref() == Some(&observed.version);
                self.observe_record(observed, received, settles)
            }
        }
    }

    /// R7: this client has deleted the record that it had created with this version, and its work is over. A late copy of
    /// that claim may bring the record back. Nobody holds it then, so it counts as released.
    pub(crate) fn deleted(&mut self, created: Version) {
        self.deleted = Some(created);
    }

    /// The record, if its lease may be in use, and since when its version is known.
    fn in_use(&self) -> Option<(&ObservedRecord, Moment)> {
        match &self.latest {
            Some(Latest::Record { observed, first_seen, is_passed_on: false }) if !observed.released => {
                Some((observed, first_seen.moment()))
            }
            Some(Latest::Record { .. } | Latest::Absent(_) | Latest::Malformed(_)) | None => None,
        }
    }

    /// The clock went back, so nobody knows how long the record has been unchanged. The wait for its lease starts again
    /// (R2).
    pub(crate) fn restart_wait(&mut self, now: Moment) {
        match &mut self.latest {
            Some(Latest::Absent(lease) | Latest::Malformed(lease)) => lease.seen = now,
            Some(Latest::Record { first_seen, .. }) => *first_seen = FirstSeen::at_response(ReceivedAt(now)),
            None => {}
        }
    }

    fn latest_seen_at(&self) -> Option<Moment> {
        match &self.latest {
            Some(Latest::Record { first_seen, .. }) => Some(first_seen.moment()),
            Some(Latest::Absent(_) | Latest::Malformed(_)) | None => None,
        }
    }

    /// The lease that was last seen held, as far as it is known.
    fn last_lease(&self) -> Lease {
        match &self.latest {
            Some(Latest::Absent(lease) | Latest::Malformed(lease)) => *lease,
            Some(Latest::Record { .. }) | None => self
                .in_use()
                .map_or_else(Lease::default, |(observed, seen)| Lease { seen, wait: lease_to_wait(observed) }),
        }
    }

    fn observe_absent(&mut self, settles: bool) -> ObserveOutcome {
        match &self.latest {
            // An eventually consistent read may be older than the record.
            Some(Latest::Record { .. }) if !settles => self.doubt(),
            // This confirms what is known, so the next read need not be a strong one.
            Some(Latest::Absent(_)) => {
                self.doubtful = false;
                ObserveOutcome::Same
            }
            // Third-party clients release by deleting, often by default, so there is no holder to wait for. This crate
            // does not delete records where absence matters, so there it was an accident (R6).
            Some(Latest::Record { observed, .. }) if observed.writer == Writer::ThirdParty => {
                self.replace(Latest::Absent(Lease::default()))
            }
            Some(Latest::Record { .. } | Latest::Malformed(_)) | None => {
                self.replace(Latest::Absent(self.last_lease()))
            }
        }
    }

    fn observe_record(&mut self, observed: ObservedRecord, received: ReceivedAt, settles: bool) -> ObserveOutcome {
        if let Some(Latest::Record { observed: known, first_seen, is_passed_on }) = &mut self.latest
            && known.version == observed.version
        {
            // R2: for the same version the wait goes on. Third-party clients and operators release without a new
            // version.
            if *known == observed && !*is_passed_on {
                self.doubtful = false;
                return ObserveOutcome::Same;
            }
            let was_free = known.released || *is_passed_on;
            if was_free && !observed.released && !settles {
                return self.doubt();
            }
            let first_seen = *first_seen;
            return self.replace(Latest::Record { observed, first_seen, is_passed_on: false });
        }
        let regressed = trusted_token(&observed).filter(|found| *found < self.token_floor);
        // Versions never recur and tokens never fall, so such an answer is stale. If a strong read confirms it, the
        // record was restored, and the wait restarts.
        let from_the_past = regressed.is_some() || self.older.contains(&observed.version);
        if from_the_past && !settles {
            return self.doubt();
        }
        let floor = self.token_floor;
        let first_seen = FirstSeen::at_response(received);
        let outcome = self.replace(Latest::Record { observed, first_seen, is_passed_on: false });
        regressed.map_or(outcome, |found| ObserveOutcome::TokenRegressed { floor, found })
    }

    fn doubt(&mut self) -> ObserveOutcome {
        self.doubtful = true;
        ObserveOutcome::Stale
    }

    fn replace(&mut self, latest: Latest) -> ObserveOutcome {
        self.doubtful = false;
        if let Latest::Record { observed, .. } = &latest {
            self.ended_pauses = self.ended_pauses.max(if observed.is_paused() { 0 } else { observed.pauses() });
            // R6: the next token must be above this one, whichever client wrote it, and also where it was changed
            // without a new version. A third-party client may have restored an old token, so it never lowers the floor.
            self.token_floor = self.token_floor.max(observed.fencing_token.unwrap_or(0));
        }
        let before = self.latest.replace(latest);
        let now = self.latest.as_ref();
        self.has_vanished |= matches!((&before, now), (Some(Latest::Record { .. }), Some(Latest::Absent(_))));
        if let Some(Latest::Record { observed, .. }) = &before
            && !matches!(now, Some(Latest::Record { observed: new, .. }) if new.version == observed.version)
        {
            if self.older.len() == MAX_OLDER {
                self.older.pop_front();
            }
            self.older.push_back(observed.version.clone());
        }
        if before.as_ref() == now { ObserveOutcome::Same } else { ObserveOutcome::Changed }
    }

    /// Whether the record can be claimed at `now`.
    pub(crate) fn verdict(&self, now: Moment, absence: Absence) -> Verdict {
        match &self.latest {
            None => Verdict::Unknown,
            Some(Latest::Malformed(_)) => Verdict::Blocked(Obstacle::Malformed),
            Some(Latest::Absent(lease)) if absence == Absence::WaitsOutLease && now < lease.end() => {
                Verdict::HeldUntil(lease.end())
            }
            Some(Latest::Absent(_)) => Verdict::Free { expected: None },
            // R14: the attributes of a newer format may mean something else.
            Some(Latest::Record { observed, .. }) if observed.writer == Writer::Newer => {
                Verdict::Blocked(Obstacle::NewerFormat)
            }
            Some(Latest::Record { observed, first_seen, .. }) => {
                let expires = first_seen.moment().after(lease_to_wait(observed));
                if self.in_use().is_some() && now < expires {
                    Verdict::HeldUntil(expires)
                } else if observed.is_paused() {
                    Verdict::Paused
                } else {
                    Verdict::Free { expected: Some(observed.version.clone()) }
                }
            }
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

    /// Whether the next token is certainly above all earlier ones: this crate wrote the record last, with a token, or
    /// there is no record yet (R6).
    ///
    /// A third-party client loses the token or restores an old one. A record without a token was taken over from such a
    /// client.
    pub(crate) fn fencing_token_is_trusted(&self, expected: Option<&Version>) -> bool {
        match (expected, &self.latest) {
            (None, _) => true,
            (Some(expected), Some(Latest::Record { observed, .. })) => {
                observed.version == *expected && observed.writer == Writer::Ours && observed.fencing_token.is_some()
            }
            (Some(_), Some(Latest::Absent(_) | Latest::Malformed(_)) | None) => false,
        }
    }

    /// When the observed lease is over, if the record was held.
    pub(crate) fn held_until(&self) -> Option<Moment> {
        self.in_use().map(|_| self.last_lease().end())
    }

    /// How long a follower waits for the holder, if the record was held.
    pub(crate) fn wait(&self) -> Option<Duration> {
        self.in_use().map(|(observed, _)| lease_to_wait(observed))
    }

    /// Whether the next read must be strongly consistent, since an answer contradicted what is known.
    pub(super) fn is_doubtful(&self) -> bool {
        self.doubtful
    }

    pub(super) fn has_vanished(&self) -> bool {
        self.has_vanished
    }

    /// Whether no answer has shown the record, or its absence.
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

    /// The version of a held record that can be claimed if it stays unchanged, and from when.
    pub(crate) fn expiring(&self) -> Option<(&Version, Moment)> {
        let Some(Latest::Record { observed, .. }) = &self.latest else { return None };
        Some((&observed.version, self.held_until().filter(|_| !self.is_paused())?))
    }

    /// Whether an operator has paused the record (R15).
    pub(crate) fn is_paused(&self) -> bool {
        matches!(&self.latest, Some(Latest::Record { observed, .. }) if observed.is_paused())
    }

    /// How many pauses are known to be over. Any further one refuses a claim for good (R15).
    pub(crate) fn ended_pauses(&self) -> u64 {
        self.ended_pauses
    }

    /// The record, if this crate holds it, and since when this version is known.
    pub(super) fn held(&self) -> Option<(&ObservedRecord, Moment)> {
        self.in_use().filter(|(observed, _)| observed.writer == Writer::Ours)
    }

    /// The owner name of the candidate that was to lead next, once the term before is released. After an expired lease
    /// nobody goes first: the successor may have crashed too.
    pub(super) fn successor(&self) -> Option<&str> {
        match &self.latest {
            Some(Latest::Record { observed, .. }) if observed.released && observed.writer == Writer::Ours => {
                observed.step_down()?.candidate.as_deref()
            }
            Some(Latest::Record { .. } | Latest::Absent(_) | Latest::Malformed(_)) | None => None,
        }
    }

    /// Since when this version is known, if it is the latest.
    pub(crate) fn known_since(&self, version: &Version) -> Option<Moment> {
        match &self.latest {
            Some(Latest::Record { observed, first_seen, .. }) if observed.version == *version => {
                Some(first_seen.moment())
            }
            Some(Latest::Record { .. } | Latest::Absent(_) | Latest::Malformed(_)) | None => None,
        }
    }

    /// A number of the next acquisition on which the clients of a lock agree: its token, or else a digest of the version
    /// that it follows.
    pub(super) fn turn_number(&self) -> u64 {
        let version = match &self.latest {
            Some(Latest::Record { observed, .. }) if observed.fencing_token.is_some() => {
                return self.next_fencing_token();
            }
            Some(Latest::Record { observed, .. }) => Some(&observed.version),
            Some(Latest::Absent(_) | Latest::Malformed(_)) | None => self.older.back(),
        };
        version.map_or(1, |version| version.as_str().bytes().map(u64::from).sum())
    }

    /// The token of the next acquisition: above every token that was observed (R6).
    pub(crate) fn next_fencing_token(&self) -> u64 {
        self.token_floor.saturating_add(1)
    }
}

/// How long a follower waits for the holder. R2: the lease in the record, never the local setting. R14: a quarter more
/// where the holder keeps no safety margin.
pub(crate) fn lease_to_wait(observed: &ObservedRecord) -> Duration {
    match observed.writer {
        Writer::ThirdParty => observed.lease.saturating_add(observed.lease / 4),
        Writer::Ours | Writer::Newer => observed.lease,
    }
}

/// R6: the token, where it says which term the record is of. A third-party client may keep an old one.
fn trusted_token(observed: &ObservedRecord) -> Option<u64> {
    match observed.writer {
        Writer::Ours => observed.fencing_token,
        Writer::ThirdParty | Writer::Newer => None,
    }
}
