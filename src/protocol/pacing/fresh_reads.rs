//! Finds out whether a lock was held *during* a call that has a timeout.
//!
//! A caller that times out is told "held" only if that was true during its call. Neither a read from before the call
//! nor an eventually consistent read proves that. It takes a *fresh read*: a strongly consistent read, or a refused
//! claim, that was sent during the call. One fresh read serves all callers that arrived before it.
//!
//! Other clients may acquire and release the lock between two reads, so that both find it free. The record's turn
//! number has then changed, which proves that the lock was held after the first read.

use crate::protocol::types::Moment;

/// Tracks whether the callers of one lock need a fresh read, and what earlier fresh reads have proved.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct FreshReads {
    /// When the latest call with a timeout began.
    requested_at: Option<Moment>,
    /// The send time of the latest fresh read that has completed or failed.
    last_sent_at: Option<Moment>,
    /// The lock is known to have been held at or after this moment, and so during every call that had begun by then.
    held_at: Option<Moment>,
    /// The turn number of the record, if the latest fresh read has found the lock free.
    free_turn: Option<u64>,
}

/// The state in which a fresh read has found the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObservedLock {
    Held,
    /// The lock is free. The number identifies the next acquisition, so it changes with each holder.
    Free(u64),
    /// The request has failed, or the record is unusable.
    Nothing,
}

impl FreshReads {
    /// Asks for a fresh read on behalf of a call with a timeout, which started at `began`.
    pub(crate) fn request(&mut self, began: Moment) {
        self.requested_at = self.requested_at.max(Some(began));
    }

    /// Whether reads must be strongly consistent, because the lock has not been seen held since the latest caller
    /// arrived.
    pub(crate) fn are_wanted(&self) -> bool {
        self.requested_at > self.held_at
    }

    /// Whether a read should be sent immediately, because the latest caller needs a fresh read and has not had one yet.
    pub(crate) fn is_due(&self) -> bool {
        self.are_wanted() && self.requested_at > self.last_sent_at
    }

    /// Records the result of a fresh read that was sent at `sent`.
    pub(crate) fn on_result(&mut self, sent: Moment, seen: ObservedLock) {
        // Results that no caller needs are not stored, which keeps the state space of the model check small.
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
