//! Work that goes on after the last release, and that a stopped elector waits for before the process may exit.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::lock::LockClient;

/// Work that needs no lease, such as the alerts of a schedule.
pub(crate) trait LastWork: Send + Sync {
    /// Waits for the work, and limits that wait. May be called repeatedly, and outside of a tokio runtime.
    fn finish(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

/// The references are weak, because work that is in progress keeps itself alive.
#[derive(Default)]
pub(super) struct LastWorkSet(Mutex<Vec<Weak<dyn LastWork>>>);

impl LastWorkSet {
    #[cfg(feature = "schedule")]
    pub(super) fn add(&self, work: Weak<dyn LastWork>) {
        let mut all = self.0.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(work);
    }

    pub(super) async fn finish(&self) {
        let all: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let waits: Vec<_> = all.into_iter().map(LastWork::finish).collect();
        join_all(waits).await;
    }
}

/// Waits on the keeper's timer, so that the caller needs no tokio runtime. If the keeper has ended, waits on `runtime`.
pub(crate) async fn sleep_on_keeper_or(runtime: &Handle, locks: &LockClient, time: Duration) {
    let has_keeper_ended = locks.pause(time).await.is_err();
    if has_keeper_ended {
        // This fails only if the runtime is gone or has no timer, and then there is no way to wait.
        let _ = runtime.spawn(async move { tokio::time::sleep(time).await }).await;
    }
}
