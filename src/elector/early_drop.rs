//! Notices work that drops its `Leadership` without meaning to.
//!
//! Under `run`, that drop resigns and fires the cancellation token. Work that has kept only a view or a cancellation token
//! then stops in every term before it has done anything. But all work drops its `Leadership` as it returns, so the drop
//! alone shows nothing. The signs here only lead to advice.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ThreadId};

/// A single term may be ended by a drop on purpose.
const TERMS_UNTIL_ADVICE: u32 = 2;

const WORK_WENT_ON: &str = "the work dropped its Leadership while it was still running, which ends the term and fires \
    the cancellation token: keep the Leadership in a variable until the work returns, because a view or a token does not \
    keep the term";

const WORK_RETURNED_QUICKLY: &str = "the work keeps returning immediately, perhaps because it dropped its Leadership, \
    which fires the cancellation token: keep the Leadership in a variable until the work returns, or use \
    stop_after_success(true) for a one-time job";

/// What the work of one term has done with its `Leadership`.
#[derive(Debug, Default)]
pub(super) struct DropSigns {
    /// The thread on which running work has dropped it, before anything had told the work to stop.
    dropped_on: OnceLock<ThreadId>,
    has_work_gone_on: AtomicBool,
    has_token: AtomicBool,
}

impl DropSigns {
    pub(super) fn note_drop(&self) {
        self.dropped_on.get_or_init(|| thread::current().id());
    }

    /// The work waits for something, although its cancellation token has fired.
    pub(super) fn note_waiting(&self) {
        if self.dropped_on.get().is_some() {
            self.has_work_gone_on.store(true, Ordering::Release);
        }
    }

    /// User code has asked about the term, and was told to stop. Other threads don't count: they run the tasks that the
    /// work has spawned, which also notice a drop as the work returns.
    pub(super) fn note_told_to_stop(&self) {
        if self.dropped_on.get().is_some_and(|dropped_on| *dropped_on == thread::current().id()) {
            self.has_work_gone_on.store(true, Ordering::Release);
        }
    }

    /// User code takes a cancellation token, which has fired if the `Leadership` is gone.
    pub(super) fn note_token(&self) {
        self.has_token.store(true, Ordering::Release);
        self.note_told_to_stop();
    }

    /// Whether the work may have returned because its own drop fired its cancellation token. Nothing shows whether the work
    /// has looked at that token, so this is also true of work that has simply finished.
    fn may_have_cancelled_itself(&self) -> bool {
        self.dropped_on.get().is_some() && self.has_token.load(Ordering::Acquire)
    }
}

/// Counts the terms of one `run` that have shown such signs.
#[derive(Debug, Default)]
pub(super) struct EarlyDrops {
    /// Terms whose work has certainly continued after the drop.
    certain: u32,
    /// Terms in a row whose work has taken a cancellation token, and has returned `Ok` immediately.
    suspected: u32,
}

impl EarlyDrops {
    /// Counts a term whose work has ended. Returns the advice that is due, if any.
    pub(super) fn count(&mut self, signs: &DropSigns, is_quick_return: bool) -> Option<&'static str> {
        if signs.has_work_gone_on.load(Ordering::Acquire) {
            self.certain = self.certain.saturating_add(1);
        } else if is_quick_return && signs.may_have_cancelled_itself() {
            self.suspected = self.suspected.saturating_add(1);
        } else {
            self.suspected = 0;
            return None;
        }

        if self.certain >= TERMS_UNTIL_ADVICE {
            Some(WORK_WENT_ON)
        } else if self.certain.saturating_add(self.suspected) >= TERMS_UNTIL_ADVICE {
            Some(WORK_RETURNED_QUICKLY)
        } else {
            None
        }
    }
}
