//! One term, as shared by the elector, the leadership and its views.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::early_drop::DropSigns;
use crate::error::{Error, ErrorKind};
use crate::fence::Fence;
use crate::lease::{Acquired, ControlSender, LeaseState, Shortfall};
use crate::lock::Lock;
use crate::protocol::{EndReason, EndedTerm, WorkFailures};
use crate::work::TERM_ENDED;

/// A handle to one term. The handle is created when the keeper wins the term, and stays usable after the term has
/// ended.
#[derive(Clone)]
pub(super) struct TermControl {
    shared: Arc<Shared>,
}

struct Shared {
    state: Arc<LeaseState>,
    /// Weak, so that the keeper notices when the last handle of the lock is dropped.
    control: Weak<ControlSender>,
    fence: Fence,
    leadership_exists: AtomicBool,
    /// Whether the closure that was passed to `Elector::run` has returned the future of the work.
    has_work_begun: AtomicBool,
    /// Whether a handoff was requested. The next campaign then lets other candidates go first, even if the term ends
    /// for another reason before the handoff.
    is_handed_off: AtomicBool,
    /// Whether a schedule runs its jobs in this term.
    #[cfg(feature = "schedule")]
    has_schedule: AtomicBool,
    /// Whether that schedule has begun, and has not returned.
    is_schedule_unfinished: AtomicBool,
    /// Whether user code has received the error that says that this term is ending.
    is_end_reported: AtomicBool,
    drop_signs: DropSigns,
    /// The lock of a dropped `Leadership`. Dropping the lock too would end the term immediately, and the end reason
    /// would not show the result of the work or the handoff.
    kept_lock: Mutex<Option<Lock>>,
}

impl TermControl {
    pub(super) fn new(acquired: &Acquired<'_>) -> Self {
        Self {
            shared: Arc::new(Shared {
                state: Arc::clone(acquired.state),
                control: acquired.control.clone(),
                fence: Fence::new(acquired.state.fencing_token(), acquired.fence_check.clone(), acquired.state.clock()),
                leadership_exists: AtomicBool::new(false),
                has_work_begun: AtomicBool::new(false),
                is_handed_off: AtomicBool::new(false),
                #[cfg(feature = "schedule")]
                has_schedule: AtomicBool::new(false),
                is_schedule_unfinished: AtomicBool::new(false),
                is_end_reported: AtomicBool::new(false),
                drop_signs: DropSigns::default(),
                kept_lock: Mutex::new(None),
            }),
        }
    }

    pub(super) fn state(&self) -> &Arc<LeaseState> {
        &self.shared.state
    }

    pub(super) fn fence(&self) -> Fence {
        self.shared.fence.clone()
    }

    pub(super) fn drop_signs(&self) -> &DropSigns {
        &self.shared.drop_signs
    }

    /// A cancellation token for user code.
    pub(super) fn cancellation_token(&self) -> CancellationToken {
        self.drop_signs().note_cancellation_token_taken();
        self.state().cancellation_token().child_token()
    }

    /// Waits until the cancellation token has fired. Only for user code, because the wait is recorded in the
    /// [`DropSigns`].
    pub(super) async fn cancelled(self) {
        self.state().cancelled().await;
        self.drop_signs().note_told_to_stop();
    }

    /// Gives the term up.
    pub(super) fn resign(&self, reason: EndReason) {
        if reason == EndReason::HandedOff {
            self.set_handed_off();
        }
        if let Some(control) = self.shared.control.upgrade() {
            control.resign(reason);
        }
    }

    /// Records that user code or an operator has asked for a handoff.
    pub(super) fn set_handed_off(&self) {
        self.shared.is_handed_off.store(true, Ordering::Release);
    }

    pub(super) fn is_handed_off(&self) -> bool {
        self.shared.is_handed_off.load(Ordering::Acquire)
    }

    /// Keeps the lock of a dropped leadership until the term ends.
    pub(super) fn keep_lock(&self, lock: Lock) {
        let replaced = self.shared.kept_lock.lock().replace(lock);
        drop(replaced);

        // The lock is stored before the end reason is checked. So if the term ends concurrently, either this check sees
        // the reason, or the keeper's call of `drop_kept_lock` finds the lock.
        if self.state().reason().is_some() {
            self.drop_kept_lock();
        }
    }

    /// Drops the kept lock. Call this as soon as the term has an end reason, because the lock keeps the keeper running.
    pub(super) fn drop_kept_lock(&self) {
        let lock = self.shared.kept_lock.lock().take();
        drop(lock);
    }

    /// How the term ended. `None` until its release is over.
    pub(super) fn ended_term(&self, failures: WorkFailures) -> Option<EndedTerm> {
        let state = self.state();
        Some(EndedTerm {
            at: state.finished_at()?,
            reason: state.reason()?,
            fencing_token: state.fencing_token(),
            handed_off: self.is_handed_off(),
            failures,
        })
    }

    /// Records that a schedule runs in this term. Returns `false` if the term already had a schedule.
    #[cfg(feature = "schedule")]
    pub(super) fn begin_schedule(&self) -> bool {
        let had_schedule = self.shared.has_schedule.swap(true, Ordering::AcqRel);
        if !had_schedule {
            self.shared.is_schedule_unfinished.store(true, Ordering::Release);
        }
        !had_schedule
    }

    #[cfg(feature = "schedule")]
    pub(super) fn finish_schedule(&self) {
        self.shared.is_schedule_unfinished.store(false, Ordering::Release);
    }

    pub(super) fn is_schedule_unfinished(&self) -> bool {
        self.shared.is_schedule_unfinished.load(Ordering::Acquire)
    }

    pub(super) fn set_leadership_exists(&self, exists: bool) {
        self.shared.leadership_exists.store(exists, Ordering::Release);
    }

    pub(super) fn leadership_exists(&self) -> bool {
        self.shared.leadership_exists.load(Ordering::Acquire)
    }

    pub(super) fn begin_work(&self) {
        self.shared.has_work_begun.store(true, Ordering::Release);
    }

    pub(super) fn has_work_begun(&self) -> bool {
        self.shared.has_work_begun.load(Ordering::Acquire)
    }

    /// Whether the keeper has ended the term, its deadline has passed, or its work has been told that the term is
    /// ending.
    ///
    /// A fired cancellation token is not enough. Dropping the leadership fires the cancellation token too, and work
    /// that fails drops its leadership as it returns.
    pub(super) fn is_over(&self) -> bool {
        let state = self.state();
        state.reason().is_some() || !state.is_valid() || self.shared.is_end_reported.load(Ordering::Acquire)
    }

    /// Whether the term was lost rather than given up, so that its work has only the time until the hard deadline.
    pub(super) fn is_lost(&self) -> bool {
        self.state().reason().is_some_and(EndReason::is_forced) || !self.state().is_valid()
    }

    /// Whether the cancellation token fired only at or after the hard deadline, as it does after a long pause of the
    /// process. The work then had no time to stop.
    pub(super) fn was_cancelled_after_hard_deadline(&self) -> bool {
        self.state().cancelled_at().is_some_and(|at| at >= self.state().hard_deadline())
    }

    /// Checks that the term lasts for at least `duration`, and is not ending.
    pub(super) fn ensure(&self, duration: Duration) -> Result<(), Error> {
        self.state().check(duration).map_err(|shortfall| self.shortfall_error(shortfall, duration))
    }

    /// The error of a check for `duration`.
    pub(super) fn shortfall_error(&self, shortfall: Shortfall, duration: Duration) -> Error {
        shortfall.error("leadership", duration, || self.report_end())
    }

    /// Runs `work` until it returns, or drops it when the cancellation token fires.
    pub(super) async fn guard<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        self.state().guard(work).await.ok_or_else(|| self.report_end())
    }

    /// Returns the error that tells user code that the term is ending, and records that user code was told.
    pub(super) fn report_end(&self) -> Error {
        self.shared.is_end_reported.store(true, Ordering::Release);
        self.drop_signs().note_told_to_stop();

        let reason = self.state().why_ending();
        Error::new(ErrorKind::NotHeld, format!("{TERM_ENDED} ({reason}): stop acting on it"))
    }
}

impl std::fmt::Debug for TermControl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TermControl").field("token", &self.state().fencing_token()).finish_non_exhaustive()
    }
}
