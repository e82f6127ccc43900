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

/// The callback for changes of the leader until its task is started, and then the task.
pub(super) struct LeaderListener(Mutex<State>);

enum State {
    None,
    Waiting(LeaderCallback),
    Task(JoinHandle<()>),
}

impl LeaderListener {
    pub(super) fn new(callback: Option<LeaderCallback>) -> Self {
        Self(Mutex::new(callback.map_or(State::None, State::Waiting)))
    }

    /// Starts the task, if there is a callback and it has not been started yet.
    pub(super) fn start(&self, publisher: &Arc<StatusPublisher>) {
        let Ok(runtime) = Handle::try_current() else { return };
        let mut state = self.0.lock();
        *state = match std::mem::replace(&mut *state, State::None) {
            State::Waiting(callback) => {
                let (status, publisher) = (publisher.status(), Arc::downgrade(publisher));
                let failed = move |why| {
                    if let Some(publisher) = publisher.upgrade() {
                        publisher.callback_failed("on_leader_changed", why);
                    }
                };
                State::Task(runtime.spawn(listen(status, callback, failed)))
            }
            other => other,
        };
    }

    /// Waits until the task is over. It ends after the last status, and is aborted after `timeout`.
    pub(super) async fn end(&self, timeout: Duration) {
        let state = std::mem::replace(&mut *self.0.lock(), State::None);
        if let State::Task(mut task) = state
            && tokio::time::timeout(timeout, &mut task).await.is_err()
        {
            task.abort();
        }
    }
}

/// Calls back for each change of the leader. Changes that come faster than the callback returns are reported as one.
async fn listen(mut status: StatusWatch, mut callback: LeaderCallback, failed: impl Fn(String)) {
    let (mut reported, mut now) = (None, status.latest());
    loop {
        if now.leader != reported {
            reported.clone_from(&now.leader);
            let leader = now.leader.clone();
            let call = async {
                callback(leader).await;
                Ok(())
            };
            if let Outcome::Failed(failure) = work::run(call, pending(), || false).await {
                failed(failure.why().to_owned());
            }
        }
        now = match status.changed().await {
            Ok(changed) => changed,
            Err(_) => return,
        };
    }
}
