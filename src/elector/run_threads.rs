//! The threads that one attempt of a scheduled run has started with `guard_blocking`.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::error::{Error, ErrorKind};

/// The attempt's views of the leadership share this with the driver of its job.
#[derive(Debug)]
pub(crate) struct RunThreads {
    /// Each thread holds a receiver, also while it waits for its turn in the pool.
    pub(crate) running: watch::Sender<()>,
    /// The parent of the attempt's cancellation tokens. It fires with the leadership's token, and in `stop`.
    pub(crate) token: CancellationToken,
    /// Unlike the token, this ignores the end of the term, and can be read without a mutex.
    is_stopped: AtomicBool,
}

impl RunThreads {
    #[cfg(feature = "schedule")]
    pub(crate) fn new(token: CancellationToken) -> Self {
        Self { running: watch::Sender::new(()), token, is_stopped: AtomicBool::new(false) }
    }

    #[cfg(feature = "schedule")]
    pub(crate) fn have_ended(&self) -> bool {
        self.running.is_closed()
    }

    /// Makes the checks of the attempt's views fail, although the term may go on.
    #[cfg(feature = "schedule")]
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        crate::panics::catch_panic(|| self.token.cancel());
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    pub(super) fn ensure_not_stopped(&self) -> Result<(), Error> {
        if self.is_stopped() {
            let message = "the run has timed out, has failed or was cancelled: stop its work";
            return Err(Error::new(ErrorKind::NotHeld, message));
        }
        Ok(())
    }
}
