//! Runs the work of users, and decides how it has ended. Locks, elections, scheduled jobs and shards share this.

use std::any::Any;
use std::panic::AssertUnwindSafe;
#[cfg(any(feature = "schedule", feature = "shards"))]
use std::{pin::Pin, time::Duration};

use futures::FutureExt;
use tokio::task::coop::unconstrained;

use crate::error::{BoxError, Error, ErrorKind, error_chain, without_session_token};
use crate::panics::{catch_panic, catch_panic_message, panic_text};

/// The result of your work, which may fail with any error.
///
/// Convert another result, such as an `anyhow::Result`, with `Ok(your_work().await?)`.
pub type WorkResult = Result<(), BoxError>;

/// Part of the message of the `NotHeld` error that a leadership returns when its term ends. [`is_not_held`] looks for
/// this text.
pub(crate) const TERM_ENDED: &str = "leadership has ended or is ending";
/// Like [`TERM_ENDED`], for the error of a shard.
pub(crate) const SHARD_ENDED: &str = "is not held for certain";
/// Like [`TERM_ENDED`], for the error of a lock.
pub(crate) const LOCK_ENDED: &str = "is not held any more";

/// How work has ended.
pub(crate) enum Outcome {
    /// The work returned `Ok`.
    Ended,
    /// The work returned the `NotHeld` error that told it to stop, so it has neither succeeded nor failed.
    Stopped,
    /// The work returned any other error, or panicked.
    Failed(Failure),
    /// The work was dropped at its timeout.
    TimedOut,
}

/// An error or a panic of work.
pub(crate) struct Failure {
    why: String,
    /// The error that the work returned. `None` if the work failed in another way, for example by a panic.
    error: Option<BoxError>,
    /// The panic's payload, if the work panicked while it was polled.
    panic: Option<Box<dyn Any + Send>>,
}

impl Failure {
    pub(crate) fn new(why: String) -> Self {
        Self { why: without_session_token(&why), error: None, panic: None }
    }

    #[cfg(feature = "schedule")]
    pub(crate) fn of_error(error: BoxError) -> Self {
        // Formatting the error runs user code, which may panic.
        let formatted = catch_panic_message(|| error_chain(&*error));
        let why = formatted.unwrap_or_else(|panic| format!("its error panicked: {panic}"));
        Self { why, error: Some(error), panic: None }
    }

    fn of_panic(panic: Box<dyn Any + Send>) -> Self {
        // The message of an `unwrap` may contain the sources of an error.
        let message = without_session_token(panic_text(&*panic));
        Self { why: format!("it panicked: {message}"), error: None, panic: Some(panic) }
    }

    /// If the work panicked, resumes that panic in the caller.
    pub(crate) fn resume_panic(&mut self) {
        if let Some(panic) = self.panic.take() {
            std::panic::resume_unwind(panic);
        }
    }

    /// A description of the failure and all its causes. The text may have any length, and may contain line breaks.
    pub(crate) fn why(&self) -> &str {
        &self.why
    }

    /// Takes the error that the work returned. If there is none, as after a panic, makes an error from [`Self::why`].
    pub(crate) fn take_source(&mut self) -> BoxError {
        self.error.take().unwrap_or_else(|| self.why.as_str().into())
    }

    /// Converts the failure to a `WorkFailed` error, with the work's own error as its source.
    pub(crate) fn into_error(mut self) -> Error {
        let source = self.take_source();
        Error::new(ErrorKind::WorkFailed, "the work ended in failure").with_source(source)
    }
}

impl Drop for Failure {
    fn drop(&mut self) {
        // Dropping the error or the panic's payload runs user code, which may panic.
        catch_panic(|| drop(self.error.take()));
        catch_panic(|| drop(self.panic.take()));
    }
}

/// Polls `work` in the calling task until it returns, or drops it when `timeout` completes. The work is polled at least
/// once. Panics in the work, in its destructors and in its error are all caught.
///
/// `must_stop` returns whether the lease that covers the work has ended or is ending. If it returns `false`, a
/// `NotHeld` error counts as a failure, because that error must be about something else, such as another lock.
pub(crate) async fn run(
    work: impl Future<Output = WorkResult>,
    timeout: impl Future<Output = ()>,
    must_stop: impl FnOnce() -> bool,
) -> Outcome {
    let mut work = Box::pin(AssertUnwindSafe(work).catch_unwind());
    let outcome = tokio::select! { biased;
        result = &mut work => match result {
            Ok(result) => outcome_of(result, must_stop),
            Err(panic) => Outcome::Failed(Failure::of_panic(panic)),
        },
        // Work that is always ready uses up this task's cooperative budget in tokio, without which no timer fires.
        () = unconstrained(timeout) => Outcome::TimedOut,
    };

    let dropped = catch_panic_message(|| drop(work));
    match dropped {
        Ok(()) => outcome,
        Err(message) => Outcome::Failed(Failure::new(format!("it panicked while it was dropped: {message}"))),
    }
}

/// R9: polls `work`, which runs in a task of its own, and drops it when `hard_limit_in` reaches zero after `cancelled`.
///
/// The drop gives the work its last poll, and another process may hold the lease one guard time later. So the drop can't
/// be left to the owner of the task, whose future the user may not be polling, as in a handler of `select!`.
///
/// After the drop this function never returns, so that the owner of the task still sees work that has not stopped.
#[cfg(any(feature = "schedule", feature = "shards"))]
pub(crate) async fn drop_at_hard_limit(
    mut work: Pin<Box<impl Future<Output = WorkResult> + Send>>,
    cancelled: impl Future<Output = ()> + Send,
    hard_limit_in: impl Fn() -> Duration + Send + Sync,
) -> WorkResult {
    /// One long sleep could overshoot the limit, because timers stand still while the machine is suspended.
    const MAX_SLEEP: Duration = Duration::from_millis(50);

    let hard_limit = async {
        cancelled.await;
        loop {
            let time_left = hard_limit_in();
            if time_left.is_zero() {
                return;
            }
            tokio::time::sleep(time_left.min(MAX_SLEEP)).await;
        }
    };

    tokio::select! { biased;
        result = &mut work => return result,
        () = hard_limit => {}
    }

    // A panic in the last poll or in a destructor must not turn the interruption into a failure.
    catch_panic(|| drop(work));
    std::future::pending().await
}

/// Classifies the result that work has returned. `must_stop` is as in [`run`].
pub(crate) fn outcome_of(result: WorkResult, must_stop: impl FnOnce() -> bool) -> Outcome {
    match result {
        Ok(()) => Outcome::Ended,
        Err(error) => outcome_of_error(error, must_stop),
    }
}

/// Classifies an error of work as a correct stop or a failure.
fn outcome_of_error(error: BoxError, must_stop: impl FnOnce() -> bool) -> Outcome {
    // Inspecting, formatting and dropping the error all run user code, which may panic.
    let failure_text = catch_panic_message(|| {
        let is_correct_stop = is_not_held(&*error) && must_stop();
        if is_correct_stop { None } else { Some(error_chain(&*error)) }
    });

    let why = match failure_text {
        Ok(None) => {
            catch_panic(|| drop(error));
            return Outcome::Stopped;
        }
        Ok(Some(why)) => why,
        Err(panic) => format!("its error panicked: {panic}"),
    };
    Outcome::Failed(Failure { why, error: Some(error), panic: None })
}

/// Whether an error is a [`NotHeld`](ErrorKind::NotHeld) of this crate, or was made from one.
///
/// A downcast is not enough, because `anyhow`, `io::Error` and `#[error(transparent)]` don't list the error that they
/// wrap among their sources. But their `{:#?}` text is that of the wrapped error, which begins with its kind. An error
/// that was converted to a string can be recognized only by its message.
fn is_not_held(error: &(dyn std::error::Error + 'static)) -> bool {
    /// Limits the search, because an error may be its own source.
    const MAX_CAUSES: usize = 64;

    let mut causes = std::iter::successors(Some(error), |error| error.source()).take(MAX_CAUSES);
    causes.any(|cause| match cause.downcast_ref::<Error>() {
        Some(error) => error.kind() == ErrorKind::NotHeld,
        None => {
            let text = format!("{cause:#?}");
            ["NotHeld: ", TERM_ENDED, SHARD_ENDED, LOCK_ENDED].iter().any(|phrase| text.contains(phrase))
        }
    })
}
