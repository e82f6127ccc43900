//! Sealing the fencing token of a term in the fence record, before the lease is handed out.
//!
//! Every seal is conditional on the fencing token that a read of the fence record showed, and replaces it by a larger
//! one. So the fencing token there only rises, and a seal is applied only if no other seal was applied since that read.
//!
//! A seal may rely on a read only if a write to the lock's record was *sent after that read and found to be applied*.
//! For the first read that write is the claim, and for each later read it is a renewal. The write proves that the read
//! came before any later claim, and so before any later term's seal. Once a later term is sealed, the fencing token
//! that was read is replaced for good, so the earlier term's seal is refused. This holds however late a seal arrives,
//! however long its sender was paused, and whatever any clock shows.

use std::time::Duration;

use smallvec::SmallVec;

use super::follower::MAX_FENCING_TOKEN;
use super::retry::Backoff;
use super::types::{Moment, Version};

/// How many versions of renewals are remembered while a proof is wanted.
const MAX_VERSIONS: usize = 8;

/// The store's response to a seal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum SealOutcome {
    Done,
    /// The seal was refused, because the fence record has this fencing token, or none, instead of the expected one.
    Found(Option<u64>),
    /// There was an error, or no response. The seal may have been applied, or may still be.
    Unknown,
}

/// What the driver does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum SealStep {
    /// Replace `seen` by `fencing_token` in the fence record. The same write is repeated until it gets a response.
    Seal { fencing_token: u64, seen: Option<u64> },
    /// Renew the lock now, to prove that the last read of the fence record is older than any later claim.
    Renew,
    /// The term has this fencing token.
    Done(u64),
    /// Release the claim, so that another candidate can try.
    GiveUp,
    /// There is no larger fencing token that readers would accept.
    Exhausted,
}

/// Seals the fencing token of one acquisition.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Sealing {
    /// The fencing token to seal, which is above `seen`.
    fencing_token: u64,
    /// The fencing token that was last seen in the fence record.
    seen: Option<u64>,
    proof: Proof,
    is_sealed: bool,
    /// Whether a seal of this acquisition has been refused before.
    was_refused: bool,
    give_up_at: Moment,
}

/// Whether this acquisition is known to have held the lock's record after the last read of the fence record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Proof {
    Given,
    /// A response must first show one of these versions, which this acquisition has sent since the read.
    Wanted(SmallVec<Version, 2>),
}

impl Sealing {
    /// Begins to seal after the claim was applied. `seen` is the fencing token that was read from the fence record
    /// before the claim was sent.
    ///
    /// A claim that can't be sealed within one `validity` is released, because it keeps all other candidates out.
    pub(crate) fn new(fencing_token: u64, seen: Option<u64>, now: Moment, validity: Duration) -> Self {
        Self {
            fencing_token: raised_above(fencing_token, seen),
            seen,
            proof: Proof::Given,
            is_sealed: false,
            was_refused: false,
            give_up_at: now.after(validity),
        }
    }

    pub(crate) fn step(&self, now: Moment) -> SealStep {
        if self.is_sealed {
            return SealStep::Done(self.fencing_token);
        }
        if now >= self.give_up_at {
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

    /// Whether a renewal is needed as proof, and none has been sent for that yet.
    pub(crate) fn wants_renewal(&self) -> bool {
        matches!(&self.proof, Proof::Wanted(sent) if sent.is_empty())
    }

    /// The pause before a seal or its renewal is repeated. The pause does not grow, because the claim keeps all other
    /// candidates out meanwhile, and sealing is given up after one validity.
    pub(crate) fn pause(attempt_timeout: Duration, jitter: f64) -> Duration {
        let pause = attempt_timeout / 5;
        Backoff { first: pause, longest: pause }.pause(0, jitter)
    }

    /// Whether the driver must pause before it reports `outcome`. A late seal of the previous term explains one
    /// refusal, so only further refusals are treated as failures.
    pub(crate) fn pauses_after(&self, outcome: SealOutcome) -> bool {
        match outcome {
            SealOutcome::Done => false,
            SealOutcome::Found(_) => self.was_refused,
            SealOutcome::Unknown => true,
        }
    }

    /// Handles the response to the seal.
    pub(crate) fn on_response(&mut self, outcome: SealOutcome) {
        match outcome {
            SealOutcome::Done => self.is_sealed = true,
            SealOutcome::Found(found) => {
                self.was_refused = true;
                self.seen = found;
                self.fencing_token = raised_above(self.fencing_token, found);

                // Another term has sealed since the read. That may be an earlier term whose seal was late. But it may
                // also be the current leader, whom a seal above `found` would depose. A renewal shows which it is.
                self.proof = Proof::Wanted(SmallVec::new());
            }
            SealOutcome::Unknown => {}
        }
    }

    /// Reports that this acquisition is sending a write of `version` to the lock's record.
    pub(crate) fn on_write_sent(&mut self, version: &Version) {
        let Proof::Wanted(sent) = &mut self.proof else { return };

        // Forgetting the oldest version is safe: a later renewal then has to give the proof.
        if sent.len() == MAX_VERSIONS {
            sent.remove(0);
        }
        sent.push(version.clone());
    }

    /// Reports that a response has shown that the lock's record has, or had, this `version`.
    pub(crate) fn on_version_seen(&mut self, version: &Version) {
        // A write that was sent before the read proves nothing about the time after the read.
        if matches!(&self.proof, Proof::Wanted(sent) if sent.contains(version)) {
            self.proof = Proof::Given;
        }
    }
}

/// Returns `fencing_token`, raised if necessary so that it is above `seen`.
fn raised_above(fencing_token: u64, seen: Option<u64>) -> u64 {
    match seen {
        Some(seen) => fencing_token.max(seen.saturating_add(1)),
        None => fencing_token,
    }
}
