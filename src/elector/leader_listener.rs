//! The task that calls `on_leader_changed`.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::service::LeaderCallback;
use super::status_publisher::StatusPublisher;
use super::status_watch::StatusWatch;
use crate::work::{self, Outcome};

/// Holds the user's `on_leader_changed` callback until the first campaign, and from then on the task that calls it.
pub(super) struct LeaderListener(Mutex<State>);

enum State {
    /// The user has set no callback, or the elector was shut down.
    Inactive,
    NotStarted(LeaderCallback),
    Started(JoinHandle<()>),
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

        let task = runtime.spawn(listen(status_watch, callback, report_failure));
        *state = State::Started(task);
    }

    /// Waits for the task, which ends by itself after the last status. Aborts the task if it takes longer than
    /// `timeout`.
    pub(super) async fn join(&self, timeout: Duration) {
        let state = std::mem::replace(&mut *self.0.lock(), State::Inactive);
        let State::Started(mut task) = state else { return };

        let has_timed_out = tokio::time::timeout(timeout, &mut task).await.is_err();
        if has_timed_out {
            task.abort();
        }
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
