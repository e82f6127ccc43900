//! Sealing the token of a term in the fence record, before the lease is handed out.
//!
//! Every seal names the token that a read of the fence record showed, and replaces it by a larger one. So tokens only
//! rise there, and a seal is applied only while no other one was applied since that read.
//!
//! A read may be used for a seal only if a write to the lock's record was *sent after it and found to be applied*: the
//! claim after the first read, a renewal after each later one. Then the read came before any later claim, and so before
//! any later seal. Once a later term is sealed, the token of the read is replaced for good, and no seal that names it
//! is applied any more. This holds however late a seal arrives, however long its sender was paused, and whatever any
//! clock shows.

use std::time::Duration;

use smallvec::SmallVec;

use super::follower::MAX_FENCING_TOKEN;
use super::retry::Backoff;
use super::types::{Moment, Version};

/// The store's answer to a seal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum SealOutcome {
    Done,
    /// The fence record shows this token instead of the one that the seal named; `None` if it has no token.
    Found(Option<u64>),
    /// No answer, or an error: the seal may have been applied, or may still be.
    Unknown,
}

/// What the driver does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum SealStep {
    /// Replace `seen` by `token`. The same write is repeated until it is answered.
    Seal { fencing_token: u64, seen: Option<u64> },
    /// Renew the lock now, to prove that the last read is older than any later claim.
    Renew,
    /// The term has this token.
    Done(u64),
    /// Release the claim, so that another candidate can try.
    GiveUp,
    /// There is no larger token that readers would accept.
    Exhausted,
}

/// Seals the token of one acquisition.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Sealing {
    fencing_token: u64,
    seen: Option<u64>,
    proof: Proof,
    done: bool,
    was_refused: bool,
    give_up: Moment,
}

/// Whether this acquisition was still current after the last read of the fence record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Proof {
    Given,
    /// The writes of this acquisition that were sent after the read.
    Wanted(SmallVec<[Version; 2]>),
}

impl Sealing {
    /// `seen`: the token in the fence record, read before the claim was sent. The claim has been applied.
    ///
    /// A claim that can't be sealed within one validity is released, because it keeps all other candidates out.
    pub(crate) fn new(fencing_token: u64, seen: Option<u64>, now: Moment, validity: Duration) -> Self {
        let fencing_token = above(fencing_token, seen);
        Self { fencing_token, seen, proof: Proof::Given, done: false, was_refused: false, give_up: now.after(validity) }
    }

    pub(crate) fn step(&self, now: Moment) -> SealStep {
        if self.done {
            return SealStep::Done(self.fencing_token);
        }
        if now >= self.give_up {
            return SealStep::GiveUp;
        }
        if self.fencing_token > MAX_FENCING_TOKEN {
            return SealStep::Exhausted;
        }
        match self.proof {
            Proof::Given => SealStep::Seal { fencing_token: self.fencing_token, seen: self.seen },
            Proof::Wanted(_) => SealStep::Renew,
        }
    }

    /// Whether a renewal is wanted and none was sent since.
    pub(crate) fn wants_renewal(&self) -> bool {
        matches!(&self.proof, Proof::Wanted(sent) if sent.is_empty())
    }

    /// The pause before a seal or its renewal is repeated. It does not grow, because the claim keeps all other
    /// candidates out meanwhile, and sealing is given up after one validity.
    pub(crate) fn pause(attempt_timeout: Duration, jitter: f64) -> Duration {
        Backoff { first: attempt_timeout / 5, longest: attempt_timeout / 5 }.pause(0, jitter)
    }

    /// Whether the driver pauses before it reports this answer. One refusal is explained by a late seal of the term
    /// before, so only further ones are treated as failures.
    pub(crate) fn pauses_after(&self, answer: SealOutcome) -> bool {
        match answer {
            SealOutcome::Done => false,
            SealOutcome::Found(_) => self.was_refused,
            SealOutcome::Unknown => true,
        }
    }

    /// The answer to the seal.
    pub(crate) fn on_response(&mut self, answer: SealOutcome) {
        match answer {
            SealOutcome::Done => self.done = true,
            // Another candidate sealed since the read: an earlier one whose seal was late, or a later one that has
            // deposed this one. The token may be that of the current leader, and a seal above it would depose that
            // leader.
            SealOutcome::Found(found) => {
                self.was_refused = true;
                (self.seen, self.fencing_token) = (found, above(self.fencing_token, found));
                self.proof = Proof::Wanted(SmallVec::new());
            }
            SealOutcome::Unknown => {}
        }
    }

    /// A write of this acquisition to the lock's record is being sent.
    pub(crate) fn on_write_sent(&mut self, version: &Version) {
        if let Proof::Wanted(sent) = &mut self.proof {
            // Each condition names the writes before it, so an answer can only show one of the latest.
            if sent.len() == MAX_VERSIONS {
                sent.remove(0);
            }
            sent.push(version.clone());
        }
    }

    /// An answer showed that this version is, or was, the current one of the lock's record.
    pub(crate) fn on_version_seen(&mut self, version: &Version) {
        // A write that was sent before the read proves nothing about the time after it.
        if matches!(&self.proof, Proof::Wanted(sent) if sent.contains(version)) {
            self.proof = Proof::Given;
        }
    }
}

/// How many versions are remembered.
const MAX_VERSIONS: usize = 8;

fn above(fencing_token: u64, seen: Option<u64>) -> u64 {
    fencing_token.max(seen.map_or(0, |seen| seen.saturating_add(1)))
}
