//! Waits for a lock with a time limit. Even the shortest wait acquires a lock that a single attempt would acquire.

use std::error::Error as _;
use std::time::Duration;

use dynamo_elector::{Acquire, Error, ErrorKind, Lock, LockClient};

/// One attempt reads the lock's record and claims it, and may also read and write the fence record.
const REQUESTS_PER_ATTEMPT: u32 = 4;

/// The library's time limit also aborts a request in flight, so a wait of less than two round trips fails even if the
/// lock is free. Such a short wait is therefore followed by one attempt without waiting. That attempt comes last,
/// because it would otherwise overtake the callers that are already waiting.
pub(crate) async fn wait_up_to(
    wait: Duration,
    locks: &LockClient,
    acquire: impl Fn() -> Acquire + Send + Sync,
) -> Result<Lock, Error> {
    let is_shorter_than_attempt = !wait.is_zero() && wait < locks.timing().operation_timeout() * REQUESTS_PER_ATTEMPT;
    let had_no_answer = |kind| matches!(kind, ErrorKind::Unavailable | ErrorKind::Throttled | ErrorKind::Credentials);

    match acquire().wait_up_to(wait).await {
        Err(error) if is_shorter_than_attempt && had_no_answer(error.kind()) => {
            match acquire().wait_up_to(Duration::ZERO).await {
                // An error without a source says only that the time ran out, whereas the first error may name the cause.
                Err(second) if had_no_answer(second.kind()) && second.source().is_none() => Err(error),
                result => result,
            }
        }
        result => result,
    }
}
