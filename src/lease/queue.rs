//! The callers of one client that wait for the same lock, in the order of their arrival.
//!
//! Only the first one reads and claims. The queue grants nothing: each turn is a claim of its own in the store.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

use crate::error::Error;
use crate::protocol::Moment;

/// Exists for as long as somebody has a [`Place`] in it.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Tokio's mutex is granted in the order of the calls.
    first: Arc<Mutex<()>>,
    progress: watch::Sender<Progress>,
}

/// How the latest request of a first waiter has ended. It tells the others why their time was not enough.
#[derive(Debug, Clone, Default)]
pub(super) enum Progress {
    #[default]
    Unknown,
    Answered(Moment),
    Failed(Error),
}

/// Dropping it leaves the queue.
pub(super) struct Place {
    queue: Arc<Queue>,
    turn: Turn,
    news: watch::Receiver<Progress>,
}

enum Turn {
    /// The future is the position, so it outlives each wait. The mutex only makes it `Sync`.
    Behind(parking_lot::Mutex<BoxFuture<'static, OwnedMutexGuard<()>>>),
    First {
        _guard: OwnedMutexGuard<()>,
    },
}

impl Queue {
    pub(super) fn join(self: Arc<Self>) -> Place {
        let mut turn = Arc::clone(&self.first).lock_owned().boxed();
        let turn = match (&mut turn).now_or_never() {
            Some(_guard) => Turn::First { _guard },
            None => Turn::Behind(turn.into()),
        };
        Place { turn, news: self.progress.subscribe(), queue: self }
    }

    /// This client has acquired the lock, or holds it no longer.
    pub(super) fn wake(&self) {
        self.progress.send_modify(|_| {});
    }
}

impl Place {
    pub(super) fn is_first(&self) -> bool {
        matches!(self.turn, Turn::First { .. })
    }

    pub(super) fn progress(&self) -> Progress {
        self.news.borrow().clone()
    }

    pub(super) fn report(&self, progress: Progress) {
        self.queue.progress.send_replace(progress);
    }

    /// Waits until this place becomes the first. News end the wait of the first, and of those that want them.
    ///
    /// Cancel safe: the position is kept.
    pub(super) async fn changed(&mut self, wants_news: bool) {
        match &mut self.turn {
            Turn::First { .. } => _ = self.news.changed().await,
            Turn::Behind(turn) => tokio::select! { biased;
                _guard = turn.get_mut() => self.turn = Turn::First { _guard },
                _ = self.news.changed(), if wants_news => {}
            },
        }
    }
}
