//! A wait that needs no tokio runtime of the caller's.

use std::time::Duration;

use tokio::runtime::Handle;

use crate::lock::LockClient;

/// Waits on the keeper's timer, so that the caller needs no tokio runtime. If the keeper has ended, waits on `runtime`.
pub(crate) async fn sleep_on_keeper_or(runtime: &Handle, locks: &LockClient, time: Duration) {
    let has_keeper_ended = locks.pause(time).await.is_err();
    if has_keeper_ended {
        // This fails only if the runtime is gone or has no timer, and then there is no way to wait.
        let _ = runtime.spawn(async move { tokio::time::sleep(time).await }).await;
    }
}
