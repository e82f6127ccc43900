//! Runs the work of users, and decides how it has ended. Locks, elections, scheduled jobs and shards share this.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use tokio::task::coop::unconstrained;

use crate::error::{BoxError, Error, ErrorKind};
use crate::panics::{catch_panic, catch_panic_message, panic_text};
use crate::store::error_chain;

/// The result of your work, which may fail with any error.
pub type WorkResult = Result<(), BoxError>;

/// Part of the message with which a leadership tells its work to stop. See [`is_not_held`].
pub(crate) const TERM_ENDED: &str = "leadership has ended or is ending";
/// The same for a shard.
pub(crate) const SHARD_ENDED: &str = "is not held for certain";
/// The same for a lock.
pub(crate) const LOCK_ENDED: &str = "is not held any more";

/// How work has ended.
pub(crate) enum Outcome {
    /// It returned `Ok`.
    Ended,
    /// It was told to stop, and passed that error up. It has neither succeeded nor failed.
    Stopped,
    /// It returned any other error, or panicked.
    Failed(Failure),
    /// It was dropped, since its time was over.
    TimedOut,
}

/// An error or a panic of work.
pub(crate) struct Failure {
    why: String,
    /// `None` after a panic.
    error: Option<BoxError>,
    /// The payload, if the work has panicked while it ran.
    panic: Option<Box<dyn Any + Send>>,
}

impl Failure {
    pub(crate) fn new(why: String) -> Self {
        Self { why, error: None, panic: None }
    }

    /// The error is user code, which may panic when it is formatted.
    #[cfg(feature = "schedule")]
    pub(crate) fn of_error(error: BoxError) -> Self {
        let why = catch_panic_message(|| error_chain(&*error));
        Self {
            why: why.unwrap_or_else(|panic| format!("its error panicked: {panic}")),
            error: Some(error),
            panic: None,
        }
    }

    fn panic(panic: Box<dyn Any + Send>) -> Self {
        Self { why: format!("it panicked: {}", panic_text(&*panic)), error: None, panic: Some(panic) }
    }

    /// Goes on with the panic of the work, if it was one.
    pub(crate) fn resume_panic(&mut self) {
        if let Some(panic) = self.panic.take() {
            std::panic::resume_unwind(panic);
        }
    }

    /// The reason for people, with all causes. It may have any length, and line breaks.
    pub(crate) fn why(&self) -> &str {
        &self.why
    }

    /// The error of the work, or the message of its panic.
    pub(crate) fn take_source(&mut self) -> BoxError {
        self.error.take().unwrap_or_else(|| self.why.as_str().into())
    }

    /// The error for the caller, with its [source](Self::take_source).
    pub(crate) fn into_error(mut self) -> Error {
        let source = self.take_source();
        Error::new(ErrorKind::WorkFailed, format!("the work failed: {}", self.why)).with_source(source)
    }
}

impl Drop for Failure {
    fn drop(&mut self) {
        // The destructors of an error and of a payload are user code, too.
        catch_panic(|| drop(self.error.take()));
        catch_panic(|| drop(self.panic.take()));
    }
}

/// Polls `work` in the calling task until it returns, or drops it when `timeout` is over. Polls it at least once. No panic
/// of the work, of its destructors or of its error gets out.
///
/// `must_stop` says whether the right to work has ended or is ending. Until then a `NotHeld` is a failure like any other,
/// since it is about something else, such as another lock.
pub(crate) async fn run(
    work: impl Future<Output = WorkResult>,
    timeout: impl Future<Output = ()>,
    must_stop: impl FnOnce() -> bool,
) -> Outcome {
    let mut work = Box::pin(AssertUnwindSafe(work).catch_unwind());
    let outcome = tokio::select! { biased;
        result = &mut work => match result {
            Ok(result) => outcome_of(result, must_stop),
            Err(panic) => Outcome::Failed(Failure::panic(panic)),
        },
        // Work that is always ready uses up tokio's budget for this task, and no timer fires without a budget.
        () = unconstrained(timeout) => Outcome::TimedOut,
    };
    match catch_panic_message(|| drop(work)) {
        Ok(()) => outcome,
        Err(message) => Outcome::Failed(Failure::new(format!("it panicked while it was dropped: {message}"))),
    }
}

/// What the result of work means. `must_stop` is as in [`run`].
pub(crate) fn outcome_of(result: WorkResult, must_stop: impl FnOnce() -> bool) -> Outcome {
    match result {
        Ok(()) => Outcome::Ended,
        Err(error) => after_error(error, must_stop),
    }
}

/// What an error of work means. The error is user code, which may panic when it is formatted or dropped.
fn after_error(error: BoxError, must_stop: impl FnOnce() -> bool) -> Outcome {
    let why = catch_panic_message(|| (!(is_not_held(&*error) && must_stop())).then(|| error_chain(&*error)));
    match why.unwrap_or_else(|panic| Some(format!("its error panicked: {panic}"))) {
        Some(why) => Outcome::Failed(Failure { why, error: Some(error), panic: None }),
        None => {
            catch_panic(|| drop(error));
            Outcome::Stopped
        }
    }
}

/// Whether an error is a [`NotHeld`](ErrorKind::NotHeld) of this crate, or was made from one.
///
/// The type alone can't tell. `anyhow`, `io::Error` and `#[error(transparent)]` take the place of the error that they
/// wrap, so it is not among their sources. Their alternate debug text is that of the wrapped error, which begins with its
/// kind. An error that was turned into a string has only its message left.
fn is_not_held(error: &(dyn std::error::Error + 'static)) -> bool {
    /// An error may be its own source.
    const MAX_CAUSES: usize = 64;
    let mut causes = std::iter::successors(Some(error), |error| error.source()).take(MAX_CAUSES);
    causes.any(|cause| match cause.downcast_ref::<Error>() {
        Some(error) => error.kind() == ErrorKind::NotHeld,
        None => {
            let text = format!("{cause:#?}");
            ["NotHeld: ", TERM_ENDED, SHARD_ENDED, LOCK_ENDED].iter().any(|mark| text.contains(mark))
        }
    })
}
