//! What a client knows about *when* a lock was held, for callers whose wait has a limit.
//!
//! Such a caller is told "held" only if the lock was held during its call. What the client has read before the call does
//! not show that, and neither does an eventually consistent read, which may be older. A *look* does: a strongly
//! consistent read, or a refused claim, that was sent during the call. One look serves all callers that came before it.
//!
//! Other clients may take and release the lock between two looks, so that each look shows it free. The record then has
//! another turn number, which shows that the lock was held after the first of the two.

use crate::protocol::types::Moment;

/// For one key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct FreshReads {
    /// When the latest call with a limit began.
    requested_at: Option<Moment>,
    /// When the latest look was sent that has ended, with or without a response.
    last_sent_at: Option<Moment>,
    /// The lock was held at this moment or later.
    held_at: Option<Moment>,
    /// The turn number of the record, if the latest look has found the lock free.
    free_turn: Option<u64>,
}

/// What a look has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObservedLock {
    Held,
    /// With the number of the next turn, which changes with each holder.
    Free(u64),
    /// The request has failed, or the record is unusable.
    Nothing,
}

impl FreshReads {
    /// A call with a limit has begun.
    pub(crate) fn request(&mut self, began: Moment) {
        self.requested_at = self.requested_at.max(Some(began));
    }

    /// Whether a caller still lacks its proof, so that reads must be strongly consistent.
    pub(crate) fn are_wanted(&self) -> bool {
        self.requested_at > self.held_at
    }

    /// Whether nobody has even tried since that caller came, so that a read must not wait for its schedule.
    pub(crate) fn is_due(&self) -> bool {
        self.are_wanted() && self.requested_at > self.last_sent_at
    }

    /// A look that was sent at `sent` has ended.
    pub(crate) fn on_result(&mut self, sent: Moment, seen: ObservedLock) {
        // Nothing is noted then, so that the state of elections stays small for the model check.
        if !self.are_wanted() {
            return;
        }
        let held_at = match seen {
            ObservedLock::Held => Some(sent),
            ObservedLock::Free(turn) if self.free_turn.is_some_and(|earlier| earlier != turn) => self.last_sent_at,
            ObservedLock::Free(_) | ObservedLock::Nothing => None,
        };
        self.held_at = self.held_at.max(held_at);
        self.last_sent_at = self.last_sent_at.max(Some(sent));
        self.free_turn = if let ObservedLock::Free(turn) = seen { Some(turn) } else { None };
    }

    pub(crate) fn was_held_since(&self, began: Moment) -> bool {
        self.held_at >= Some(began)
    }
}
