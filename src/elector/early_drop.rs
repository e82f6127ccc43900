//! Notices work that drops its `Leadership` without meaning to.
//!
//! In the work of `Elector::run`, that drop resigns and fires the cancellation token. Work that has kept only a view or
//! a cancellation token then stops in every term before it has done anything. But all work drops its `Leadership` as it
//! returns, so a drop alone proves no mistake. This module collects further signs, and uses them only to log advice.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ThreadId};

/// Advice is logged only after this many suspicious terms, because work may end a single term by a deliberate drop.
const TERMS_UNTIL_ADVICE: u32 = 2;

const WORK_WENT_ON: &str = "the work dropped its Leadership while it was still running, which ends the term and fires \
    the cancellation token: keep the Leadership in a variable until the work returns, because a view or a token does not \
    keep the term";

const WORK_RETURNED_QUICKLY: &str = "the work keeps returning immediately, perhaps because it dropped its Leadership, \
    which fires the cancellation token: keep the Leadership in a variable until the work returns, or use \
    stop_after_success(true) for a one-time job";

/// The signs that the work of one term has dropped its `Leadership` too early.
#[derive(Debug, Default)]
pub(super) struct DropSigns {
    /// The thread on which running work dropped its `Leadership`. Not set if the work had already been told to stop.
    dropped_on: OnceLock<ThreadId>,
    /// Whether the work was seen to continue after that drop.
    has_work_continued: AtomicBool,
    /// Whether user code has asked for a cancellation token of this term.
    has_cancellation_token: AtomicBool,
}

impl DropSigns {
    pub(super) fn note_drop(&self) {
        self.dropped_on.get_or_init(|| thread::current().id());
    }

    /// Records that the work is still pending although its cancellation token has fired.
    pub(super) fn note_waiting(&self) {
        if self.dropped_on.get().is_some() {
            self.has_work_continued.store(true, Ordering::Release);
        }
    }

    /// Records that user code has checked the term, and was told to stop.
    ///
    /// Only the thread that dropped the `Leadership` counts. Other threads run the tasks that the work has spawned, and
    /// those tasks are also told to stop when the work returns normally.
    pub(super) fn note_told_to_stop(&self) {
        if self.dropped_on.get().is_some_and(|dropped_on| *dropped_on == thread::current().id()) {
            self.has_work_continued.store(true, Ordering::Release);
        }
    }

    /// Records that user code has asked for a cancellation token.
    pub(super) fn note_cancellation_token_taken(&self) {
        self.has_cancellation_token.store(true, Ordering::Release);
        // If the `Leadership` was dropped earlier, the new cancellation token has already fired.
        self.note_told_to_stop();
    }

    /// Whether the work may have returned because its own drop fired its cancellation token. The elector can't see
    /// whether the work has checked the cancellation token, so this is also true of work that has simply finished.
    fn may_have_cancelled_itself(&self) -> bool {
        self.dropped_on.get().is_some() && self.has_cancellation_token.load(Ordering::Acquire)
    }
}

/// Counts the terms of one call of `Elector::run` whose [`DropSigns`] point to an early drop.
#[derive(Debug, Default)]
pub(super) struct EarlyDrops {
    /// The number of terms whose work has certainly continued after the drop.
    certain: u32,
    /// The number of consecutive terms whose work has taken a cancellation token, and has returned `Ok` immediately.
    suspected: u32,
}

impl EarlyDrops {
    /// Counts a term whose work has ended. Returns the advice that is due, if any.
    pub(super) fn count(&mut self, signs: &DropSigns, is_quick_return: bool) -> Option<&'static str> {
        if signs.has_work_continued.load(Ordering::Acquire) {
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
