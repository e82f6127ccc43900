//! Records whether a scheduled run has been told to stop. The `Ok` of such a run does not prove that its work is done.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::lease::Shortfall;

/// What a run has learned from its `Run` and from its views of the leadership. The flags protect no other memory, so
/// they use relaxed ordering.
#[derive(Debug, Default)]
pub(crate) struct StopSigns {
    was_told: AtomicBool,
    has_taken_token: AtomicBool,
    has_run_short: AtomicBool,
    has_asked_too_much: AtomicBool,
    has_seen_short_lease: AtomicBool,
}

/// Why a run may have stopped early.
#[cfg(feature = "schedule")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopSign {
    /// A check of the lease has failed, because heartbeats were missing or the term was ending.
    RanShort,
    /// The run has seen a cancellation, or a guard has failed.
    Told,
    /// `ensure` has asked for more time than even a healthy lease has.
    AskedTooMuch,
}

impl StopSigns {
    pub(crate) fn note_told(&self) {
        self.was_told.store(true, Relaxed);
    }

    /// The run's looks at a cancellation token can't be observed, so the run counts as told once that token has fired.
    pub(super) fn note_token_taken(&self) {
        self.has_taken_token.store(true, Relaxed);
    }

    pub(super) fn note_failed_check(&self, shortfall: Shortfall) {
        match shortfall {
            Shortfall::Ending => self.has_run_short.store(true, Relaxed),
            Shortfall::OnlyCertainFor(_) => self.has_asked_too_much.store(true, Relaxed),
        }
    }

    pub(super) fn note_remaining(&self, is_heartbeat_overdue: bool) {
        self.has_seen_short_lease.store(is_heartbeat_overdue, Relaxed);
    }

    /// Whether heartbeats were missing when the run last asked how much of its lease remains. Only the run knows whether
    /// that was too little, so this may explain an error, but casts no doubt on an `Ok`.
    #[cfg(feature = "schedule")]
    pub(crate) fn has_seen_short_lease(&self) -> bool {
        self.has_seen_short_lease.load(Relaxed)
    }

    /// A run that has waited for a heartbeat, or has chosen a shorter step, goes on with its work. But while heartbeats
    /// are still missing, a shorter step may only be the clean-up of a run that stops.
    pub(super) fn note_passed_ensure(&self, are_heartbeats_missing: bool) {
        self.has_asked_too_much.store(false, Relaxed);
        if !are_heartbeats_missing {
            self.has_run_short.store(false, Relaxed);
        }
    }

    /// `None` if the run has no reason to stop early. `has_token_fired` is about the token of the run's leadership.
    #[cfg(feature = "schedule")]
    pub(crate) fn current(&self, has_token_fired: bool) -> Option<StopSign> {
        if self.has_run_short.load(Relaxed) {
            Some(StopSign::RanShort)
        } else if self.was_told.load(Relaxed) || (self.has_taken_token.load(Relaxed) && has_token_fired) {
            Some(StopSign::Told)
        } else if self.has_asked_too_much.load(Relaxed) {
            Some(StopSign::AskedTooMuch)
        } else {
            None
        }
    }
}
