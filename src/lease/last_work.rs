//! Work that goes on after the last release, and that a shutdown waits for before the process may exit.

use std::sync::{Arc, Weak};

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;

use crate::wake::Completion;

/// Work that needs no lease, such as the alerts of a schedule.
pub(crate) trait LastWork: Send + Sync {
    /// Waits for the work, and limits that wait. May be called repeatedly, and outside of a tokio runtime.
    fn finish(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

/// For work that limits its own time.
impl LastWork for Completion {
    fn finish(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.wait().await })
    }
}

/// The references are weak, because work that is in progress keeps itself alive.
#[derive(Default)]
pub(crate) struct LastWorkSet(Mutex<Vec<Weak<dyn LastWork>>>);

impl LastWorkSet {
    pub(crate) fn add(&self, work: Weak<dyn LastWork>) {
        let mut all = self.0.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(work);
    }

    pub(crate) async fn finish(&self) {
        let all: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let waits: Vec<_> = all.into_iter().map(LastWork::finish).collect();
        join_all(waits).await;
    }
}
