//! The task that calls `on_leader_changed`.

use std::future::pending;
use std::sync::{Arc, PoisonError};

use tokio::runtime::Handle;

use super::service::LeaderCallback;
use super::{Elector, Listener, StatusWatch};
use crate::work::{self, Outcome};

impl Elector {
    /// Starts the task, if there is a callback and it has not been started yet.
    pub(super) fn start_listener(&self) {
        let Ok(runtime) = Handle::try_current() else { return };
        let mut listener = self.inner.listener.lock().unwrap_or_else(PoisonError::into_inner);
        *listener = match std::mem::replace(&mut *listener, Listener::None) {
            Listener::Waiting(callback) => {
                let publisher = Arc::downgrade(&self.inner.publisher);
                let failed = move |why| {
                    if let Some(publisher) = publisher.upgrade() {
                        publisher.callback_failed("on_leader_changed", why);
                    }
                };
                Listener::Task(runtime.spawn(listen(self.status(), callback, failed)))
            }
            other => other,
        };
    }

    /// Waits until the task is over. It ends after the last status, and is aborted after a drain timeout.
    pub(super) async fn end_listener(&self) {
        let listener = {
            let mut listener = self.inner.listener.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *listener, Listener::None)
        };
        if let Listener::Task(mut task) = listener
            && tokio::time::timeout(self.inner.settings.drain_timeout, &mut task).await.is_err()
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
