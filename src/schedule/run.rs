//! One run of a job, as its work sees it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::plan::{Occurrence, OpenRun, RunEnd};
use super::time::system_time;
use crate::elector::LeadershipView;
use crate::error::BoxError;

/// One run of a job.
#[derive(Debug, Clone)]
pub struct Run {
    id: String,
    attempt: u32,
    occurrence: Occurrence,
    leadership: LeadershipView,
    link: Arc<RunSignals>,
}

/// What a run and the driver of its job share. The flags guard no other memory.
#[derive(Debug)]
pub(super) struct RunSignals {
    /// It must stop, for any reason.
    token: CancellationToken,
    /// It must stop, for a reason other than the end of the term.
    dismissed: CancellationToken,
    /// An operator has cancelled it.
    pub(super) aborted: CancellationToken,
    /// The drain of the term lasts while one of these has a receiver.
    drains: Vec<watch::Sender<()>>,
    /// Each piece of its background work has a receiver.
    pub(super) background: watch::Sender<()>,
    /// Why one of them could not finish.
    pub(super) background_error: Mutex<Option<BoxError>>,
    /// The work has been in a position to learn that the term ends.
    may_know: AtomicBool,
    has_own_failure: AtomicBool,
}

/// A guard for background work, which makes the drain of a term wait as for a run in progress. See [`Run::linger`].
#[derive(Debug)]
#[must_use = "the drain waits only until this is dropped"]
pub struct Lingering {
    link: Arc<RunSignals>,
    _background: watch::Receiver<()>,
    _drains: Vec<watch::Receiver<()>>,
}

// Its one change replaces a whole value, so a panic can leave nothing half done.
impl std::panic::UnwindSafe for Lingering {}
impl std::panic::RefUnwindSafe for Lingering {}

impl Lingering {
    /// Reports that the background work was stopped by `error`. If the run has succeeded, it counts as interrupted
    /// instead, and [`on_failure`](super::ScheduleBuilder::on_failure) is called. The run is not repeated.
    pub fn interrupted(self, error: impl Into<BoxError>) {
        let error = error.into();
        // The destructor of an earlier error runs outside of the lock.
        let _earlier = self.link.background_error.lock().replace(error);
    }
}

impl RunSignals {
    pub(super) fn new(token: CancellationToken, drains: Vec<watch::Sender<()>>) -> Arc<Self> {
        Arc::new(Self {
            token,
            dismissed: CancellationToken::new(),
            aborted: CancellationToken::new(),
            drains,
            background: watch::Sender::new(()),
            background_error: Mutex::default(),
            may_know: AtomicBool::new(false),
            has_own_failure: AtomicBool::new(false),
        })
    }

    /// The drain of the term lasts until the result is dropped.
    pub(super) fn hold_drain(&self) -> Vec<watch::Receiver<()>> {
        self.drains.iter().map(watch::Sender::subscribe).collect()
    }

    /// Whether work goes on in the background, or was stopped there.
    pub(super) fn has_background(&self) -> bool {
        !self.background.is_closed() || self.background_error.lock().is_some()
    }

    pub(super) fn dismiss(&self) {
        self.dismissed.cancel();
        self.token.cancel();
    }

    /// What an error of the work says about its cause.
    pub(super) fn failure(&self, why: String) -> RunEnd {
        match (self.has_own_failure.load(Relaxed), self.may_know.load(Relaxed)) {
            (true, _) => RunEnd::Failed(why),
            (false, true) => RunEnd::Stopped(Some(why)),
            (false, false) => RunEnd::AmbiguousError(why),
        }
    }
}

pub(super) fn run_id(job: &str, occurrence: Occurrence) -> String {
    match occurrence {
        Occurrence::Scheduled(at) | Occurrence::Backfilled(at) => format!("{job}@{at}"),
        Occurrence::Triggered(_) => format!("{job}@{occurrence}"),
    }
}

/// Why a run was started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RunCause {
    /// Its time has come.
    Scheduled,
    /// An operator has requested this occurrence in a backfill. It may have run before.
    Backfill,
    /// An operator has triggered it.
    Trigger,
}

impl Run {
    pub(super) fn new(job: &str, run: &OpenRun, leadership: LeadershipView, link: Arc<RunSignals>) -> Self {
        let OpenRun { occurrence, attempt, .. } = *run;
        Self { id: run_id(job, occurrence), attempt, occurrence, leadership, link }
    }

    /// Identifies the occurrence, for example `nightly-billing@2026-12-01T01:00:00Z`. All attempts of one occurrence
    /// have the same id, and no other occurrence has it, so use it as an idempotency key.
    ///
    /// A [backfill](RunCause::Backfill) has the id of the occurrence that it repeats.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Counts from 1. A larger number means that an earlier attempt has failed, was interrupted, or could not begin.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Why it was started.
    pub fn cause(&self) -> RunCause {
        match self.occurrence {
            Occurrence::Scheduled(_) => RunCause::Scheduled,
            Occurrence::Backfilled(_) => RunCause::Backfill,
            Occurrence::Triggered(_) => RunCause::Trigger,
        }
    }

    /// The time for which it was scheduled. If an operator has triggered it, the time of that request.
    pub fn scheduled_at(&self) -> SystemTime {
        system_time(self.occurrence.time())
    }

    /// The fencing token of the leader. Resources that check it refuse late writes of earlier leaders.
    pub fn fencing_token(&self) -> u64 {
        self.leadership.fencing_token()
    }

    /// The leadership under which it runs.
    pub fn leadership(&self) -> &LeadershipView {
        self.link.may_know.store(true, Relaxed);
        &self.leadership
    }

    /// Waits until the run must stop: the term ends, a newer occurrence replaces this run, or an operator cancels it.
    ///
    /// After a voluntary end of the term, the run may still finish within the
    /// [drain timeout](crate::ElectorBuilder::drain_timeout). If it returns an error instead, it counts as interrupted,
    /// unless you mark the error with [`own_failure`](Self::own_failure).
    pub async fn cancelled(&self) {
        self.link.token.cancelled().await;
        self.link.may_know.store(true, Relaxed);
    }

    /// Waits until a newer occurrence replaces this run, or an operator [cancels](super::ScheduleAdmin::cancel) it. Unlike
    /// [`cancelled`](Self::cancelled) it ignores the end of the term, so it suits a run that goes on during the drain.
    pub async fn dismissed(&self) {
        self.link.dismissed.cancelled().await;
    }

    /// Marks an error as a real failure, which the end of the term did not cause. Return the marked error from the run:
    /// the run then counts as failed and is retried, even during a drain.
    ///
    /// An unmarked error during a drain counts as an interruption in two cases. Either the run has used `cancelled`,
    /// `ensure` or `leadership`, so it could know of the drain. Or its job is `at_least_once` and has no retry left, so
    /// that the next leader repeats the run. Otherwise the run has failed. A timeout is always a failure.
    pub fn own_failure(&self, error: impl Into<BoxError>) -> BoxError {
        self.link.has_own_failure.store(true, Relaxed);
        error.into()
    }

    /// Registers work that this run leaves in the background. Until the returned guard is dropped, a term that ends
    /// gracefully waits for that work as for a run, up to the drain timeout, and keeps running short jobs meanwhile.
    /// The guard does not delay any occurrence of its job.
    ///
    /// Call it before the run returns. If the term is over before the guard is dropped, the next leader counts the run
    /// as [interrupted](Lingering::interrupted). A job's record tracks the background work of up to 100 runs at a time.
    pub fn linger(&self) -> Lingering {
        let link = Arc::clone(&self.link);
        Lingering { _background: link.background.subscribe(), _drains: link.hold_drain(), link }
    }

    /// Checks that leadership stays valid for at least `duration`, as
    /// [`Leadership::ensure`](crate::Leadership::ensure).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotHeld`](crate::ErrorKind::NotHeld) if less than `duration` is left, or if the term is ending.
    pub fn ensure(&self, duration: Duration) -> Result<(), crate::Error> {
        self.leadership.ensure(duration).inspect_err(|_| self.link.may_know.store(true, Relaxed))
    }
}
