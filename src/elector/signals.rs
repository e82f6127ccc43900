//! Listens for SIGTERM and SIGINT, so that they can start a graceful shutdown.

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::error::{Error, ErrorKind};
use crate::lease::current_runtime;

/// Waits for a signal that asks the process to end: SIGTERM or SIGINT (Ctrl-C) on Unix, Ctrl-C elsewhere.
///
/// From the first call on, these signals no longer end the process by themselves. This releases nothing: await
/// [`Elector::shutdown`](crate::Elector::shutdown) afterwards, or the next leader has to wait for the
/// lease. [`Elector::shutdown_on_signal`](crate::Elector::shutdown_on_signal) does both.
///
/// # Errors
///
/// [`ErrorKind::InvalidInput`] outside of a tokio runtime, or where the handler can't be installed.
///
/// # Panics
///
/// On a tokio runtime that was built without I/O (`enable_io`).
///
/// # Cancel safety
///
/// Waits only; a signal that arrives between two calls is missed.
pub async fn termination() -> Result<(), Error> {
    listen()?.await;
    Ok(())
}

#[cfg(unix)]
fn install_error(error: std::io::Error) -> Error {
    Error::new(ErrorKind::InvalidInput, "the handler for signals could not be installed").with_source(error)
}

fn require_runtime() -> Result<Handle, Error> {
    current_runtime("signals are listened to on a tokio runtime: call it inside of one")
}

/// Spawns a task that runs `shut_down` at the first signal. The task ends without doing so when `cancellation` fires,
/// so that it does not outlive the object that it would shut down.
pub(crate) fn at_signal<F>(
    cancellation: CancellationToken,
    shut_down: impl FnOnce() -> F + Send + 'static,
) -> Result<(), Error>
where
    F: Future<Output = ()> + Send + 'static,
{
    let runtime = require_runtime()?;
    let signal = listen()?;

    runtime.spawn(async move {
        tokio::select! { biased;
            () = cancellation.cancelled() => {}
            () = signal => shut_down().await,
        }
    });
    Ok(())
}

/// Returns a future that completes at the first signal. The handlers are installed by this call, so that a signal
/// before the future's first poll is not missed.
#[cfg(unix)]
pub(super) fn listen() -> Result<impl Future<Output = ()> + Send, Error> {
    use tokio::signal::unix::{SignalKind, signal};

    require_runtime()?;
    let mut terminate = signal(SignalKind::terminate()).map_err(install_error)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(install_error)?;

    Ok(async move {
        tokio::select! { biased;
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

#[cfg(not(unix))]
pub(super) fn listen() -> Result<impl Future<Output = ()> + Send, Error> {
    require_runtime()?;
    Ok(async {
        if tokio::signal::ctrl_c().await.is_err() {
            // The handler could not be installed, so no signal will arrive.
            std::future::pending().await
        }
    })
}
