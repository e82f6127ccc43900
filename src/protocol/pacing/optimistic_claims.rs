//! Decides when a client claims an unknown key without reading it first, which saves a round trip.
//!
//! This is safe, because the client would send the same conditional write after a stale read that found no record.

/// Reads are skipped once this many keys in a row had no record. A wrong guess wastes a write, which costs as much as
/// ten reads, so guessing pays only if at least nine keys in ten are new.
const NEW_IN_A_ROW: u32 = 32;

/// Tracks whether the keys that a client uses for the first time tend to have no record, as with one lock per order ID.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct OptimisticClaims {
    in_a_row: u32,
}

impl OptimisticClaims {
    pub(crate) fn found(&mut self, no_record: bool) {
        self.in_a_row = if no_record { self.in_a_row.saturating_add(1) } else { 0 };
    }

    /// Whether the next unknown key should be claimed without reading it first.
    pub(crate) fn are_enabled(&self) -> bool {
        self.in_a_row >= NEW_IN_A_ROW
    }
}
