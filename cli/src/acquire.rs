//! A limited wait for a lock, which gets each lock that a try gets.

use std::time::Duration;

use dynamo_elector::{Acquire, Error, ErrorKind, Lock, LockClient};

/// A try reads the record and claims it. With a fence record it reads and writes that too.
const REQUESTS_OF_A_TRY: u32 = 4;

/// The library's limit also ends a request in flight, so a wait below two round trips fails even on a free lock. Such a
/// wait is followed by a try. The try comes last, because it would otherwise pass the callers that wait already.
pub(crate) async fn wait_up_to(
    wait: Duration,
    locks: &LockClient,
    acquire: impl Fn() -> Acquire + Send + Sync,
) -> Result<Lock, Error> {
    let is_shorter_than_a_try = !wait.is_zero() && wait < locks.timing().operation_timeout() * REQUESTS_OF_A_TRY;
    let had_no_answer = |kind| matches!(kind, ErrorKind::Unavailable | ErrorKind::Throttled | ErrorKind::Credentials);
    match acquire().wait_up_to(wait).await {
        Err(error) if is_shorter_than_a_try && had_no_answer(error.kind()) => {
            acquire().wait_up_to(Duration::ZERO).await
        }
        result => result,
    }
}
