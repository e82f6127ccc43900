//! Failures that name the line of the test that called a helper.
//!
//! `#[track_caller]` has no effect on an `async fn` or a destructor. So an asynchronous helper is a plain function that
//! records its caller and returns a future, and a value that is checked when it is dropped records its creator.

use std::fmt::{Debug, Display};
use std::future::IntoFuture;
use std::panic::Location;
use std::time::Duration;

/// The line that called a helper.
#[derive(Clone, Copy)]
pub struct Caller(&'static Location<'static>);

impl Caller {
    #[track_caller]
    pub fn capture() -> Self {
        Self(Location::caller())
    }

    /// Fails the test with `FILE:LINE: problem`.
    pub fn fail(self, problem: impl Display) -> ! {
        panic!("{}:{}: {problem}", self.0.file(), self.0.line())
    }

    /// Returns the value of `result`, or fails the test with the error. `action` says what was attempted.
    pub fn expect<T>(self, result: Result<T, impl Debug>, action: &str) -> T {
        result.unwrap_or_else(|error| self.fail(format_args!("could not {action}: {error:?}")))
    }

    /// Returns the output of `work`, or fails the test after `bound` milliseconds.
    pub async fn within<F: IntoFuture>(self, bound: u64, work: F) -> F::Output {
        match tokio::time::timeout(Duration::from_millis(bound), work).await {
            Ok(output) => output,
            Err(_) => self.fail(format_args!("not finished within {bound} ms")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::panic::AssertUnwindSafe;

    use futures::FutureExt;

    use crate::simulated::fixture::{observer, table};
    use crate::simulated::support::{attribute, within};

    /// The message with which `work` panics.
    async fn panic_message<T>(work: impl Future<Output = T>) -> String {
        let panic = AssertUnwindSafe(work).catch_unwind().await.err().expect("the helper did not fail");
        *panic.downcast().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_names_calling_line_and_bound() {
        let line = line!() + 1;
        let message = panic_message(within(500, pending::<()>())).await;

        assert_eq!(message, format!("{}:{line}: not finished within 500 ms", file!()));
    }

    #[tokio::test(start_paused = true)]
    async fn missing_item_names_calling_line_and_key() {
        let engine = table().await;

        let line = line!() + 1;
        let message = panic_message(attribute(&engine, "ownerName")).await;

        assert_eq!(message, format!("{}:{line}: could not read ownerName: the table has no item \"job\"", file!()));
    }

    #[tokio::test(start_paused = true)]
    async fn denied_request_names_line_that_created_client() {
        let line = line!() + 1;
        let client = observer().await;
        client.try_acquire("job").await.unwrap();

        let message = panic_message(async { drop(client) }).await;

        assert!(message.starts_with(&format!("{}:{line}: ", file!())), "{message}");
        assert!(message.contains("UpdateItem on locks"), "{message}");
    }
}
