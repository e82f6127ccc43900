//! The tokio runtime of the caller.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinError;

use super::state::{BlockingThread, LeaseState};
use crate::error::{Error, ErrorKind};

/// The current runtime, or an error with this message where there is none.
pub(crate) fn current_runtime(message: &str) -> Result<Handle, Error> {
    Handle::try_current().map_err(|error| Error::new(ErrorKind::InvalidInput, message).with_source(error))
}

/// Runs `work` on a blocking thread, and returns when it ends or when `cancelled` completes. Resumes a panic of `work`.
///
/// `handle` is a lock, a leadership or a shard, and `ensure` its method of that name. The thread keeps a handle even if
/// `work` drops its copy, so that the release waits for the thread (R7).
pub(crate) async fn guard_blocking<H, T>(
    lease: &Arc<LeaseState>,
    handle: H,
    ensure: fn(&H, Duration) -> Result<(), Error>,
    cancelled: impl Future<Output = ()>,
    work: impl FnOnce(H) -> T + Send + 'static,
) -> Result<T, Error>
where
    H: Clone + Send + 'static,
    T: Send + 'static,
{
    ensure(&handle, Duration::ZERO)?;
    let runtime = current_runtime("blocking work runs on a tokio runtime's threads: call it inside of one")?;

    let lease = Arc::clone(lease);
    let sent = handle.clone();
    let thread = runtime.spawn_blocking(move || {
        // The order of these two matters: the handle is dropped first, as `LeaseState::work` expects.
        let _thread = BlockingThread::guarded(&lease);
        let kept = sent;

        // R9: the lease is checked again, because the work may have waited a long time for this thread.
        ensure(&kept, Duration::ZERO)?;
        Ok(work(kept.clone()))
    });

    tokio::select! { biased;
        () = cancelled => {}
        ended = thread => match ended.map_err(JoinError::try_into_panic) {
            Ok(result) => return result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime was shut down, and has cancelled the task.
            Err(Err(_)) => {}
        },
    }

    // After a cancellation, `ensure` returns the error that says why the lease has ended.
    ensure(&handle, Duration::ZERO)?;
    Err(Error::new(ErrorKind::NotHeld, "the tokio runtime was shut down before the blocking work began"))
}
