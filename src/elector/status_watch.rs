//! Shares the status between the keeper, which writes it, and the users who watch it. No watcher can delay the keeper
//! (R10).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use futures::{Stream, StreamExt, stream};
use parking_lot::Mutex;

use crate::error::{Error, ErrorKind};
use crate::status::{Role, Status, StopReason};
use crate::wake::WakerSet;

/// Watches the status of one election: the latest one at any time, and a wake-up for each change. Cheap to clone; a
/// clone has seen what the original has.
///
/// # Guarantee
///
/// No use of a watch can delay the keeper, because reading takes no lock, and each reader gets an immutable shared
/// snapshot. You may keep a status across an await or for a whole `match`. A predicate may be slow, block or panic. Any
/// number of threads may read as fast as they can.
///
/// A snapshot may be old when you use it. [`Status::is_leader`] and the durations read the clock at each call.
///
/// A watch is woken whenever a field of the status or `is_leader` changes, but not for the durations.
///
/// **Stop work with the [cancellation token](crate::Leadership::token), not with a watch.** The release waits for no watch,
/// so another process may already lead when `wait_for(|status| !status.is_leader())` returns.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use dynamo_elector::{Elector, Embedded, LockClient};
/// # let locks = LockClient::embedded(&Embedded::in_memory()?, "locks").build().await?;
/// # let elector = Elector::builder(&locks, "nightly-billing").start()?.into_elector();
/// let mut status = elector.status();
/// let led = status.wait_for(|status| status.is_leader()).await?;
/// assert_eq!(led.fencing_token(), status.latest().fencing_token());
/// elector.shutdown().await;
/// while let Ok(status) = status.changed().await {
///     println!("{:?}", status.role);
/// } // the last one is `Stopped`
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct StatusWatch {
    source: Arc<StatusSource>,
    /// The [`Status::change`] of the last status that this watch has seen.
    seen_change: u64,
}

impl StatusWatch {
    /// The status now. Does not count as seen.
    pub fn latest(&self) -> Arc<Status> {
        self.source.latest()
    }

    /// Returns the latest status and marks it as seen, so that [`changed`](Self::changed) waits for a later status.
    pub(crate) fn see_latest(&mut self) -> Arc<Status> {
        let status = self.latest();
        self.seen_change = status.change;
        status
    }

    /// Waits for a change, and returns the new status. A change counts if it came after the last status that this
    /// method returned, or after this watch was created.
    ///
    /// Changes that are faster than the calls are seen as one. [`Elector::transitions`](crate::Elector::transitions)
    /// has all of them.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ShutDown`] after the last status: the elector has stopped, or no longer exists.
    ///
    /// # Cancel safety
    ///
    /// Waits only: a change that was not returned is returned by the next call.
    pub async fn changed(&mut self) -> Result<Arc<Status>, Error> {
        let status = self.source.waiting.until(|| self.source.status_after(self.seen_change)).await?;
        self.seen_change = status.change;
        Ok(status)
    }

    /// Waits for a status that the predicate accepts, and returns it. The current status is checked first.
    ///
    /// The predicate runs on the caller's own task, outside of every lock, and may take its time. Changes meanwhile are
    /// seen as one.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ShutDown`] if the predicate does not accept the last status.
    ///
    /// # Panics
    ///
    /// If the predicate does. Nothing else is affected.
    ///
    /// # Cancel safety
    ///
    /// Waits only.
    pub async fn wait_for<P: FnMut(&Status) -> bool>(&mut self, mut predicate: P) -> Result<Arc<Status>, Error> {
        let mut status = self.latest();
        loop {
            self.seen_change = status.change;
            if predicate(&status) {
                return Ok(status);
            }
            status = self.changed().await?;
        }
    }

    /// Waits for a status for which `find` returns a value. If the elector stops first, returns its stop reason as the
    /// error.
    pub(super) async fn wait_for_some<T: Send>(
        mut self,
        find: impl Fn(&Status) -> Option<T> + Send + Sync,
    ) -> Result<T, StopReason> {
        let mut found = None;
        let search = self.wait_for(|status| {
            found = find(status);
            found.is_some()
        });
        // An error only means that no further status will come, and `found` is `None` in that case.
        let _ = search.await;

        found.ok_or_else(|| self.latest().role.stop_reason().unwrap_or(StopReason::ShutDown))
    }

    /// The status now, and then each change that is seen. Ends after the last status.
    pub fn into_stream(self) -> impl Stream<Item = Arc<Status>> + Send + Unpin + 'static {
        let next = |(mut watch, is_first): (Self, bool)| async move {
            let status = if is_first { watch.see_latest() } else { watch.changed().await.ok()? };
            Some((status, (watch, false)))
        };
        Box::pin(stream::unfold((self, true), next).fuse())
    }
}

impl std::fmt::Debug for StatusWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StatusWatch").field("latest", &self.latest()).finish_non_exhaustive()
    }
}

/// The writing side of a status, which all its [`StatusWatch`]es share.
pub(super) struct StatusSource {
    /// A write replaces the whole status, so that a reader who keeps the previous status does not delay the write.
    latest: ArcSwap<Status>,
    /// Serializes the writers, which are the keeper and users' calls on an elector. Never held while a waker runs.
    write_lock: Mutex<()>,
    waiting: WakerSet,
    /// Whether the elector was dropped, so that no further status will be written.
    is_closed: AtomicBool,
}

/// How many times [`StatusSource::write_without_waiting`] tries to get the write lock.
const MAX_LOCK_ATTEMPTS: u32 = 100;

impl StatusSource {
    pub(super) fn new(status: Status) -> Self {
        Self {
            latest: ArcSwap::from_pointee(status),
            write_lock: Mutex::new(()),
            waiting: WakerSet::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    pub(super) fn watch(self: &Arc<Self>) -> StatusWatch {
        StatusWatch { seen_change: self.latest.load().change, source: Arc::clone(self) }
    }

    pub(super) fn latest(&self) -> Arc<Status> {
        self.latest.load_full()
    }

    /// The latest status, if it is newer than `seen_change`. Returns `None` if a newer status may still come, and an
    /// error if none will.
    fn status_after(&self, seen_change: u64) -> Option<Result<Arc<Status>, Error>> {
        // The flag is read before the status. So if the flag is set, the status that is read next is the last one.
        let is_closed = self.is_closed.load(Ordering::Acquire);
        let status = self.latest();
        if status.change != seen_change {
            return Some(Ok(status));
        }

        let is_last = is_closed || matches!(status.role, Role::Stopped(_));
        if !is_last {
            return None;
        }
        Some(Err(Error::new(ErrorKind::ShutDown, "this was the last status: its elector has stopped, or is gone")))
    }

    /// Applies `change` to the status, unless the elector has stopped.
    ///
    /// Returns whether a value has changed that watchers can read. If so, the caller must call [`notify`](Self::notify).
    pub(super) fn write(&self, change: impl FnOnce(&mut Status)) -> bool {
        let write_guard = self.write_lock.lock();
        let mut should_notify = false;
        let replaced = self.swap(|status, before| {
            change(status);
            should_notify = status.differs_from(before);
            if should_notify {
                status.change += 1;
            }
        });
        drop(write_guard);

        // The replaced status is freed outside of the lock, because its advertised data may be large.
        drop(replaced);
        should_notify
    }

    /// Applies `change` to the status without blocking on other writers (R10), and without waking watchers.
    ///
    /// The change is skipped in the unlikely case that the operating system has suspended another writer that holds the
    /// lock.
    pub(super) fn write_without_waiting(&self, change: impl FnOnce(&mut Status)) {
        for _ in 0..MAX_LOCK_ATTEMPTS {
            if let Some(_write_guard) = self.write_lock.try_lock() {
                self.swap(|status, _| change(status));
                return;
            }
            std::hint::spin_loop();
        }
    }

    /// Replaces the status with a changed copy, unless the elector has stopped. The caller must hold the write lock.
    ///
    /// `change` also gets the status from before the change. Returns the status that was replaced.
    fn swap(&self, change: impl FnOnce(&mut Status, &Status)) -> Option<Arc<Status>> {
        let before = self.latest.load();
        if matches!(before.role, Role::Stopped(_)) {
            return None;
        }

        let mut status = Status::clone(&before);
        change(&mut status, &before);

        drop(before);
        Some(self.latest.swap(Arc::new(status)))
    }

    /// Wakes the watchers. The caller must hold no lock, because wakers are user code.
    pub(super) fn notify(&self) {
        self.waiting.wake_all();
    }

    /// Tells all watches that the latest status is the last one.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.notify();
    }
}
