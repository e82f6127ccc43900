//! The tokio runtime of the caller.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinError;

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
    let kept = handle.clone();
    // R9: the work may have to wait for a thread, for any time.
    let thread = runtime.spawn_blocking(move || ensure(&kept, Duration::ZERO).map(|()| work(kept.clone())));
    tokio::select! { biased;
        () = cancelled => {}
        ended = thread => match ended.map_err(JoinError::try_into_panic) {
            Ok(result) => return result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_)) => {}
        },
    }
    ensure(&handle, Duration::ZERO)?;
    Err(Error::new(ErrorKind::NotHeld, "the tokio runtime was shut down before the blocking work began"))
}
