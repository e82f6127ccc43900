//! One term, as shared by the elector, the leadership and its views.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::early_drop::DropSigns;
use crate::error::{Error, ErrorKind};
use crate::fence::Fence;
use crate::lease::{Acquired, ControlSender, LeaseState};
use crate::lock::Lock;
use crate::protocol::{EndReason, EndedTerm, WorkFailures};
use crate::work::TERM_ENDED;

/// One term, from the moment at which the keeper has won it.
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
    /// Under `run`: the user's closure has returned the future of the work.
    has_work_begun: AtomicBool,
    /// A handoff was requested. The next candidacy yields, whatever ends the term first.
    handed_off: AtomicBool,
    /// A schedule runs its jobs in this term.
    #[cfg(feature = "schedule")]
    has_schedule: AtomicBool,
    /// A guard or a check of this term has failed because the term was over.
    end_reported: AtomicBool,
    drop_signs: DropSigns,
    /// The lock of a dropped leadership. Without a handle the term would end at once, and for another reason than the one
    /// that follows: the result of the work, or the handoff.
    kept: Mutex<Option<Lock>>,
}

impl TermControl {
    pub(super) fn new(acquired: &Acquired<'_>) -> Self {
        Self {
            shared: Arc::new(Shared {
                state: Arc::clone(acquired.state),
                control: acquired.control.clone(),
                fence: Fence::new(acquired.state.token(), acquired.fence_check.clone()),
                leadership_exists: AtomicBool::new(false),
                has_work_begun: AtomicBool::new(false),
                handed_off: AtomicBool::new(false),
                #[cfg(feature = "schedule")]
                has_schedule: AtomicBool::new(false),
                end_reported: AtomicBool::new(false),
                drop_signs: DropSigns::default(),
                kept: Mutex::new(None),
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
    pub(super) fn user_token(&self) -> CancellationToken {
        self.drop_signs().note_token();
        self.state().user_token().child_token()
    }

    /// Waits, for user code, until the cancellation token has fired.
    pub(super) async fn cancelled(self) {
        self.state().cancelled().await;
        self.drop_signs().note_told_to_stop();
    }

    /// Gives the term up.
    pub(super) fn resign(&self, reason: EndReason) {
        self.shared.handed_off.fetch_or(reason == EndReason::HandedOff, Ordering::AcqRel);
        if let Some(control) = self.shared.control.upgrade() {
            control.resign(reason);
        }
    }

    /// An operator has asked for a handoff.
    pub(super) fn set_handed_off(&self) {
        self.shared.handed_off.store(true, Ordering::Release);
    }

    /// Keeps the lock of a dropped leadership until the term ends.
    pub(super) fn keep(&self, lock: Lock) {
        let replaced = self.shared.kept.lock().replace(lock);
        drop(replaced);
        // In this order: either this sees the end, or `drop_kept` sees the lock.
        if self.state().reason().is_some() {
            self.drop_kept();
        }
    }

    /// The term has ended, and its reason is known. A lock that was kept for longer would keep the keeper running.
    pub(super) fn drop_kept(&self) {
        let kept = self.shared.kept.lock().take();
        drop(kept);
    }

    /// How the term ended, once its release is over.
    pub(super) fn ended_term(&self, failures: WorkFailures) -> Option<EndedTerm> {
        let state = self.state();
        Some(EndedTerm {
            at: state.finished_at()?,
            reason: state.reason()?,
            fencing_token: state.token(),
            handed_off: self.shared.handed_off.load(Ordering::Acquire),
            failures,
        })
    }

    /// Whether this term has no schedule yet. From now on it has one.
    #[cfg(feature = "schedule")]
    pub(super) fn begin_schedule(&self) -> bool {
        !self.shared.has_schedule.swap(true, Ordering::AcqRel)
    }

    #[cfg(feature = "schedule")]
    pub(super) fn is_handed_off(&self) -> bool {
        self.shared.handed_off.load(Ordering::Acquire)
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

    /// Whether the keeper has ended the term, its deadline has passed, or its work has been told of an end. A token that
    /// fires because the leadership was dropped is not enough, since work that returns an error drops it too.
    pub(super) fn is_over(&self) -> bool {
        self.state().reason().is_some() || !self.state().is_valid() || self.shared.end_reported.load(Ordering::Acquire)
    }

    /// Whether the term was lost rather than given up, so that its work has only the time until the hard deadline.
    pub(super) fn is_lost(&self) -> bool {
        self.state().reason().is_some_and(EndReason::is_forced) || !self.state().is_valid()
    }

    /// Whether the token has fired only after the hard deadline, as it does after a pause of the process. The work then had
    /// no time to wind down.
    pub(super) fn left_no_time(&self) -> bool {
        self.state().cancelled_at().is_some_and(|at| at >= self.state().hard_deadline())
    }

    /// Checks that the term lasts for at least `duration`, and is not ending.
    pub(super) fn ensure(&self, duration: Duration) -> Result<(), Error> {
        self.state().check(duration).map_err(|short| short.error("leadership", duration, || self.ended()))
    }

    /// Runs `work` until it ends or the token fires, which drops it.
    pub(super) async fn guard<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        self.state().guard(work).await.ok_or_else(|| self.ended())
    }

    /// The error of everything that needs the term, once it is ending.
    pub(super) fn ended(&self) -> Error {
        self.shared.end_reported.store(true, Ordering::Release);
        self.drop_signs().note_told_to_stop();
        let reason = self.state().why_ending();
        Error::new(ErrorKind::NotHeld, format!("{TERM_ENDED} ({reason}): stop acting on it"))
    }
}

impl std::fmt::Debug for TermControl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TermControl").field("token", &self.state().token()).finish_non_exhaustive()
    }
}
