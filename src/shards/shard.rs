//! [`Shard`], the handle by which work knows whether this process still owns its shard.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::group_store::GroupStore;
use super::plan::ShardId;
use crate::error::{Error, ErrorKind};
use crate::fence::Fence;
use crate::lease::{LeaseState, WorkGuard, guard_blocking};
use crate::panics::catch_panic;
use crate::protocol::{EndReason, Moment};
use crate::work::SHARD_ENDED;

/// What all shards of one membership share.
pub(super) struct MembershipContext {
    pub(super) group: GroupStore,
    pub(super) lease: Arc<LeaseState>,
    /// The number of numbered shards. A membership ends when it changes (G11).
    pub(super) count: Option<u32>,
    pub(super) events: mpsc::UnboundedSender<(Arc<ShardRun>, RunEvent)>,
    /// The sequence number of the next checkpoint request. The fencing token alone can't order requests, because work
    /// that restarts on the same member may keep its token (G12).
    pub(super) checkpoint_number: AtomicU64,
    pub(super) checkpoint_permits: Semaphore,
    /// The error of the latest checkpoint request, if access was denied. The member's status reports it.
    pub(super) checkpoint_denied: Arc<parking_lot::Mutex<Option<Error>>>,
}

pub(super) enum RunEvent {
    /// The work has saved its checkpoint. Sent only for a run's first save of an unchanged value, and its first of a
    /// new one.
    Saved { is_new: bool },
    /// The work has returned. Carries the error message if it failed.
    Returned(Option<String>),
    /// The work was aborted beside a blocking thread, or its first such thread has begun or its last one
    /// has ended after the drain.
    ThreadsChanged,
    /// The last handle was dropped.
    Ended,
}

/// One execution of a shard's work. Each restart creates a new run.
pub(super) struct ShardRun {
    pub(super) id: ShardId,
    name: String,
    token: u64,
    /// A child of the lease's cancellation token, so that the keeper thread cancels the work when the lease ends (R10).
    pub(super) cancel: CancellationToken,
    /// Why the work was told to stop, and when its handles become invalid.
    stopped: OnceLock<(EndReason, Moment)>,
    /// When the run started or last saved its checkpoint, in nanoseconds.
    progress_at: AtomicU64,
    has_saved_same_value: AtomicBool,
    has_saved_new_value: AtomicBool,
    /// How many [`ShardThread`]s exist.
    blocking_threads: AtomicU32,
}

impl ShardRun {
    pub(super) fn has_blocking_thread(&self) -> bool {
        self.blocking_threads.load(Ordering::SeqCst) > 0
    }

    pub(super) fn time_without_progress(&self, now: Moment) -> Duration {
        now.since(Moment::from_nanos(self.progress_at.load(Ordering::Relaxed)))
    }

    pub(super) fn stop(&self, reason: EndReason, until: Moment) {
        self.stopped.get_or_init(|| (reason, until));
        catch_panic(|| self.cancel.cancel());
    }
}

/// The state that the clones of a [`Shard`] share. Dropping it tells the member that the last handle is gone.
pub(super) struct ShardInner {
    pub(super) run: Arc<ShardRun>,
    pub(super) membership: Arc<MembershipContext>,
    pub(super) checkpoint_mutex: Mutex<()>,
    /// Keeps the member's slot from being released while this handle exists, because the release lets other members
    /// take the shard (G5).
    _work_guard: WorkGuard,
}

impl ShardInner {
    /// Records that the work has saved its checkpoint, and tells the member about the first save of each kind.
    pub(super) fn saved(&self, is_new: bool) {
        self.run.progress_at.store(self.membership.lease.clock().now().nanos(), Ordering::Relaxed);
        let is_reported = if is_new { &self.run.has_saved_new_value } else { &self.run.has_saved_same_value };
        if !is_reported.swap(true, Ordering::Relaxed) {
            self.send(RunEvent::Saved { is_new });
        }
    }

    pub(super) fn send(&self, event: RunEvent) {
        // Sending fails only if the membership has ended, and then nobody needs the event.
        let _ = self.membership.events.send((Arc::clone(&self.run), event));
    }
}

impl Drop for ShardInner {
    fn drop(&mut self) {
        self.send(RunEvent::Ended);
    }
}

/// A thread that runs a closure of [`Shard::guard_blocking`], or one poll of the shard's work. The shard waits for it
/// before it moves or restarts (G10).
pub(super) struct ShardThread(Shard);

impl ShardThread {
    pub(super) fn new(shard: &Shard) -> Self {
        let thread = Self(shard.clone());
        let is_first = shard.0.run.blocking_threads.fetch_add(1, Ordering::SeqCst) == 0;
        if is_first {
            thread.report_change();
        }
        thread
    }

    /// The member cares only once the drain is over. Before that, each poll would wake it.
    fn report_change(&self) {
        let Self(shard) = self;
        if shard.drain_left(Duration::ZERO).is_zero() {
            shard.0.send(RunEvent::ThreadsChanged);
        }
    }
}

impl Drop for ShardThread {
    fn drop(&mut self) {
        let Self(shard) = &*self;
        let was_last = shard.0.run.blocking_threads.fetch_sub(1, Ordering::SeqCst) == 1;
        if was_last {
            self.report_change();
        }
    }
}

/// One shard that this process owns. Clone it for sub-tasks.
///
/// # Guarantee
///
/// For each shard, at most one process sees [`is_valid`](Self::is_valid) return `true` at a time, under the assumptions
/// of a [`Leadership`](crate::Leadership#guarantee).
///
/// A shard moves only when its work has returned, and all its clones and every [`Checkpoint`](super::Checkpoint) are
/// dropped. A handle that outlasts the [drain timeout](super::ShardsBuilder::drain_timeout) becomes invalid, and the
/// shard then moves one lease later. For work that blocks its thread, as in [`guard_blocking`](Self::guard_blocking), it waits longer.
#[derive(Clone)]
pub struct Shard(pub(super) Arc<ShardInner>);

impl Shard {
    pub(super) fn new(id: ShardId, token: u64, membership: &Arc<MembershipContext>) -> Self {
        // I5: create the guard before the cancellation token. If the lease ends concurrently, then either the keeper
        // thread sees the guard and delays the release, or the work starts out cancelled.
        let work_guard = WorkGuard::new(&membership.lease);
        let cancel = membership.lease.cancellation_token().child_token();

        let progress_at = AtomicU64::new(membership.lease.clock().now().nanos());
        let run = Arc::new(ShardRun {
            name: id.to_string(),
            id,
            token,
            cancel,
            stopped: OnceLock::new(),
            progress_at,
            has_saved_same_value: AtomicBool::new(false),
            has_saved_new_value: AtomicBool::new(false),
            blocking_threads: AtomicU32::new(0),
        });
        let membership = Arc::clone(membership);
        Self(Arc::new(ShardInner { run, membership, checkpoint_mutex: Mutex::new(()), _work_guard: work_guard }))
    }

    /// The shard's name. Numbered shards are called `0`, `1` and so on.
    pub fn name(&self) -> &str {
        &self.0.run.name
    }

    /// The shard's number. `None` in a group of named shards.
    pub fn number(&self) -> Option<u32> {
        match self.0.run.id {
            ShardId::Number(number) => number.try_into().ok(),
            ShardId::Name(_) => None,
        }
    }

    /// How many numbered shards its group has, for [`shard_of`](super::shard_of). `None` in a group of named shards.
    pub fn count(&self) -> Option<u32> {
        self.0.membership.count
    }

    /// Larger than the fencing token of every earlier owner of this shard. Work that restarts in place has the same or
    /// a larger one. Tokens of different shards can't be compared.
    pub fn fencing_token(&self) -> u64 {
        self.0.run.token
    }

    /// Makes writes carry the fencing token. For transactions use [`Checkpoint::fence`](super::Checkpoint::fence).
    pub fn fence(&self) -> Fence {
        Fence::new(self.fencing_token(), None, self.0.membership.lease.clock())
    }

    /// See [`Leadership::is_valid`](crate::Leadership::is_valid). It stays `true` while work drains for a move.
    pub fn is_valid(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// See [`Leadership::remaining`](crate::Leadership::remaining).
    pub fn remaining(&self) -> Duration {
        self.0.membership.lease.remaining().min(self.drain_left(Duration::ZERO))
    }

    /// See [`Leadership::hard_limit_in`](crate::Leadership::hard_limit_in).
    pub fn hard_limit_in(&self) -> Duration {
        let membership = &self.0.membership;
        membership.lease.hard_limit_in().min(self.drain_left(membership.group.locks.timing().guard()))
    }

    /// The time until the drain timeout plus `margin`, or `Duration::MAX` if the work was not told to stop. This reads
    /// the clock, because a timer would not fire on a blocked runtime (G10).
    pub(super) fn drain_left(&self, margin: Duration) -> Duration {
        let Some((_, until)) = self.0.run.stopped.get() else { return Duration::MAX };
        until.after(margin).since(self.0.membership.lease.clock().now())
    }

    /// Why the work must stop, or `None` if it need not: [`HandedOff`](EndReason::HandedOff) if the shard is moving,
    /// [`Paused`](EndReason::Paused) if it was paused or removed, or else the reason why the membership is ending.
    pub fn end_reason(&self) -> Option<EndReason> {
        self.0.run.stopped.get().map(|(reason, _)| *reason).or_else(|| self.0.membership.lease.reason())
    }

    /// See [`Leadership::ensure`](crate::Leadership::ensure).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotHeld`] if the ownership does not last that long, or if it is ending.
    pub fn ensure(&self, duration: Duration) -> Result<(), Error> {
        let lasts = self.0.run.stopped.get().is_none() && self.0.membership.lease.check(duration).is_ok();
        if lasts { Ok(()) } else { Err(self.not_held()) }
    }

    pub(super) fn not_held(&self) -> Error {
        let reason = self.end_reason().map_or("too little of the lease is left", EndReason::as_str);
        Error::new(ErrorKind::NotHeld, format!("shard {} {SHARD_ENDED} ({reason}): stop its work", self.name()))
    }

    /// See [`Leadership::cancelled`](crate::Leadership::cancelled).
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.0.run.cancel.clone().cancelled_owned()
    }

    /// See [`Leadership::token`](crate::Leadership::token).
    pub fn token(&self) -> CancellationToken {
        self.0.run.cancel.child_token()
    }

    /// See [`Leadership::guard`](crate::Leadership::guard).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotHeld`] if work had to stop first.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`.
    pub async fn guard<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        let guarded = self.0.membership.lease.guard_until(self.0.run.cancel.cancelled(), || self.is_valid(), work);
        guarded.await.ok_or_else(|| self.not_held())
    }

    /// See [`Leadership::guard_blocking`](crate::Leadership::guard_blocking). Unless the member loses its
    /// lease, the shard neither moves nor restarts while the thread runs, for up to about a minute after the drain.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotHeld`] if work had to stop first; [`ErrorKind::InvalidInput`] outside of a tokio runtime.
    ///
    /// # Panics
    ///
    /// If `work` does.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not stop the thread.
    pub async fn guard_blocking<T, F>(&self, work: F) -> Result<T, Error>
    where
        F: FnOnce(Self) -> T + Send + 'static,
        T: Send + 'static,
    {
        let counted_work = move |shard: Self| {
            let _thread = ShardThread::new(&shard);
            work(shard)
        };
        guard_blocking(&self.0.membership.lease, self.clone(), Self::ensure, self.cancelled(), counted_work).await
    }
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard")
            .field("name", &self.name())
            .field("token", &self.fencing_token())
            .finish_non_exhaustive()
    }
}
