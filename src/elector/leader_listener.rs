//! The task that calls `on_leader_changed`.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;

use super::keeper_sleep::sleep_on_keeper_or;
use super::service::LeaderCallback;
use super::status_publisher::StatusPublisher;
use super::status_watch::StatusWatch;
use crate::lock::LockClient;
use crate::work::{self, Outcome};

/// Holds the user's `on_leader_changed` callback until the first campaign, and from then on the task that calls it.
pub(super) struct LeaderListener(Mutex<State>);

enum State {
    /// The user has set no callback, or the elector was shut down before its first campaign.
    Inactive,
    NotStarted(LeaderCallback),
    Started(Task),
}

/// The task that calls the callback. Unlike a `JoinHandle`, this lets several shutdowns wait for the task.
#[derive(Clone)]
struct Task {
    handle: AbortHandle,
    runtime: Handle,
    /// Fires when the task has returned or was dropped.
    ended: CancellationToken,
}

impl LeaderListener {
    pub(super) fn new(callback: Option<LeaderCallback>) -> Self {
        Self(Mutex::new(callback.map_or(State::Inactive, State::NotStarted)))
    }

    /// Starts the task, if there is a callback and the task has not been started yet.
    pub(super) fn start(&self, publisher: &Arc<StatusPublisher>) {
        let Ok(runtime) = Handle::try_current() else { return };

        let mut state = self.0.lock();
        let previous = std::mem::replace(&mut *state, State::Inactive);
        let State::NotStarted(callback) = previous else {
            *state = previous;
            return;
        };

        let status_watch = publisher.status();
        let publisher = Arc::downgrade(publisher);
        let report_failure = move |why| {
            if let Some(publisher) = publisher.upgrade() {
                publisher.callback_failed("on_leader_changed", why);
            }
        };

        let ended = CancellationToken::new();
        let signal_end_on_drop = ended.clone().drop_guard();
        let task = runtime.spawn(async move {
            listen(status_watch, callback, report_failure).await;
            drop(signal_end_on_drop);
        });
        *state = State::Started(Task { handle: task.abort_handle(), runtime, ended });
    }

    /// Waits for the task, which ends by itself after the last status. Aborts the task if it takes longer than
    /// `timeout`. The caller needs no tokio runtime.
    pub(super) async fn join(&self, timeout: Duration, locks: &LockClient) {
        let Some(task) = self.close() else { return };

        // A callback that shuts its elector down would wait for itself.
        if tokio::task::try_id() == Some(task.handle.id()) {
            return;
        }

        tokio::select! { biased;
            () = task.ended.cancelled() => {}
            () = sleep_on_keeper_or(&task.runtime, locks, timeout) => task.handle.abort(),
        }
    }

    /// Returns the task if it has started. Otherwise drops the callback, so that the task never starts.
    fn close(&self) -> Option<Task> {
        let mut state = self.0.lock();
        if let State::Started(task) = &*state {
            return Some(task.clone());
        }
        let unstarted = std::mem::replace(&mut *state, State::Inactive);

        // The callback's destructor is user code, which must not run under the lock.
        drop(state);
        drop(unstarted);
        None
    }
}

/// Calls `callback` for each change of the leader. Changes that happen while the callback runs are reported as one
/// change.
async fn listen(mut status_watch: StatusWatch, mut callback: LeaderCallback, report_failure: impl Fn(String)) {
    let mut reported_leader = None;
    let mut status = status_watch.latest();

    loop {
        if status.leader != reported_leader {
            reported_leader.clone_from(&status.leader);
            let leader = status.leader.clone();
            let call = async {
                callback(leader).await;
                Ok(())
            };

            let outcome = work::run(call, pending(), || false).await;
            if let Outcome::Failed(failure) = outcome {
                report_failure(failure.why().to_owned());
            }
        }

        status = match status_watch.changed().await {
            Ok(changed) => changed,
            Err(_) => return,
        };
    }
}
