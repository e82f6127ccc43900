//! Copies the status into a tokio watch channel.
//!
//! A send on such a channel blocks its thread while a receiver borrows the value. So neither the keeper (R10) nor a task of
//! the user's runtime may send. Each channel has a thread of its own, which copies the status from a [`StatusWatch`].

use std::sync::Arc;

use tokio::sync::watch;

use super::status_watch::StatusWatch;
use crate::panics::catch_panic;
use crate::status::Status;

/// Makes a new channel, which follows `source`.
pub(super) fn status_receiver(mut source: StatusWatch) -> watch::Receiver<Status> {
    let first_status = source.see_latest();
    let (sender, receiver) = watch::channel(Status::clone(&first_status));

    #[cfg(feature = "test-util")]
    if matches!(first_status.clock, crate::clock::Clock::Simulated(_))
        && let Ok(runtime) = tokio::runtime::Handle::try_current()
    {
        runtime.spawn(forward_in_simulated_time(source, sender));
        return receiver;
    }

    spawn_thread(move || {
        while let Some(status) = futures::executor::block_on(next_status(&mut source, &sender)) {
            send(&sender, &status);
        }
    });
    receiver
}

/// Waits for a change. Returns `None` after the last status, or when all receivers are gone.
async fn next_status(source: &mut StatusWatch, sender: &watch::Sender<Status>) -> Option<Arc<Status>> {
    tokio::select! { biased;
        () = sender.closed() => None,
        changed = source.changed() => changed.ok(),
    }
}

/// Sends `status`. Blocks the thread while a receiver borrows the channel's value.
fn send(sender: &watch::Sender<Status>, status: &Status) {
    // The wakers of receivers are user code. A panic in one of them must not close the channel.
    catch_panic(|| drop(sender.send_replace(status.clone())));
}

fn spawn_thread(work: impl FnOnce() + Send + 'static) {
    let spawned = std::thread::Builder::new().name("elector-status".into()).spawn(work);
    spawned.expect("the thread of a status receiver could not be started");
}

/// Copies each status from `source` to `sender`, under a simulated clock.
///
/// Simulated time jumps ahead whenever the runtime is idle, so a thread that ran on its own would deliver each status
/// much too late. This task therefore blocks the runtime during each send, unless the send takes so long that a borrow
/// must be blocking it.
#[cfg(feature = "test-util")]
async fn forward_in_simulated_time(mut source: StatusWatch, sender: watch::Sender<Status>) {
    const MAX_REAL_WAIT: std::time::Duration = std::time::Duration::from_secs(1);

    while let Some(status) = next_status(&mut source, &sender).await {
        let (wake_runtime, runtime_woken) = std::sync::mpsc::channel();
        let (wake_task, task_woken) = tokio::sync::oneshot::channel();
        let thread_sender = sender.clone();
        spawn_thread(move || {
            send(&thread_sender, &status);
            drop(thread_sender);
            _ = wake_task.send(());
            _ = wake_runtime.send(());
        });

        _ = runtime_woken.recv_timeout(MAX_REAL_WAIT);
        _ = task_woken.await;
    }
}
