//! The tokio runtime of the caller.

use tokio::runtime::Handle;

use crate::error::{Error, ErrorKind};

/// The current runtime, or an error with this message where there is none.
pub(crate) fn current_runtime(message: &str) -> Result<Handle, Error> {
    Handle::try_current().map_err(|error| Error::new(ErrorKind::InvalidInput, message).with_source(error))
}

/// Starts `work` on a blocking thread, which keeps `handle` even if `work` drops its copy (R7).
///
/// The future resumes a panic of `work`, and gives `None` if the runtime ends before it starts.
pub(crate) fn spawn_holding<H, T, F>(handle: H, work: F) -> Result<impl Future<Output = Option<T>>, Error>
where
    H: Clone + Send + 'static,
    F: FnOnce(H) -> T + Send + 'static,
    T: Send + 'static,
{
    let runtime = current_runtime("blocking work runs on a tokio runtime's threads: call it inside of one")?;
    let thread = runtime.spawn_blocking(move || work(handle.clone()));
    Ok(async move {
        match thread.await {
            Ok(output) => Some(output),
            Err(error) => std::panic::resume_unwind(error.try_into_panic().ok()?),
        }
    })
}
