//! Assertions and bounded waits. Each one fails at its caller's line, and shows the value that it found.

#![allow(clippy::future_not_send, reason = "a test and its clients stay on one thread")]

use std::fmt::{Debug, Display};
use std::future::IntoFuture;
use std::ops::RangeBounds;

use dynamo_elector::testing::{Call, Faults};
use dynamo_elector::{Elector, Error, ErrorKind, Leadership, Lock, LockClient, LockRecord};

use crate::simulated::caller::Caller;
use crate::simulated::support::{Item, drop_after, since, sleep};

/// The timeout, in milliseconds, for waits whose duration a test does not check. It exceeds the longest lease of any
/// test.
const LONGEST_WAIT: u64 = 660_000;

/// Prints the named variables if the test fails while the returned guard exists, so that a failure in a loop names its
/// case: `let _case = case!(fault, wait_ms);`.
#[macro_export]
macro_rules! case {
    ($($variable:ident),+) => {
        $crate::checks::CaseGuard(vec![$(format!("{} = {:?}", stringify!($variable), $variable)),+])
    };
}
pub use case;

pub struct CaseGuard(pub Vec<String>);

impl Drop for CaseGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the failed case: {}", self.0.join(", "));
        }
    }
}

/// `what` names the value in the failure's message.
#[track_caller]
pub fn assert_in_range<T: PartialOrd + Debug>(what: &str, value: T, range: impl RangeBounds<T> + Debug) {
    assert!(range.contains(&value), "{what}: {value:?} is outside of the expected range {range:?}");
}

#[track_caller]
pub fn assert_contains(text: impl Display, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is missing from: {text}");
}

#[track_caller]
pub fn assert_lacks(text: impl Display, part: &str) {
    let text = text.to_string();
    assert!(!text.contains(part), "{part:?} should not appear in: {text}");
}

/// Like `assert!(matches!(value, pattern))`, but shows the value.
#[macro_export]
macro_rules! assert_matches {
    ($value:expr, $pattern:pat $(if $guard:expr)?) => {
        match &$value {
            $pattern $(if $guard)? => {}
            other => panic!("{other:?} does not match {}", stringify!($pattern $(if $guard)?)),
        }
    };
}
pub use crate::assert_matches;

/// Checks that a call has failed with an error of this kind, whose message contains `part`.
#[track_caller]
pub fn assert_error<T: Debug>(result: Result<T, Error>, kind: ErrorKind, part: &str) {
    let error = result.expect_err("expected an error, but the call returned");
    assert_eq!(error.kind(), kind, "{error}");
    assert_contains(error, part);
}

/// A lock or a leadership.
pub trait LeaseHandle {
    fn is_valid(&self) -> bool;

    /// The handle's state, for the message of a failure.
    fn describe(&self) -> String;
}

impl LeaseHandle for Lock {
    fn is_valid(&self) -> bool {
        Lock::is_valid(self)
    }

    fn describe(&self) -> String {
        format!("the lock {} (remaining {:?}, end reason {:?})", self.key(), self.remaining(), self.end_reason())
    }
}

impl LeaseHandle for Leadership {
    fn is_valid(&self) -> bool {
        Leadership::is_valid(self)
    }

    fn describe(&self) -> String {
        format!("the leadership (remaining {:?}, end reason {:?})", self.remaining(), self.end_reason())
    }
}

#[track_caller]
pub fn assert_valid(handle: &impl LeaseHandle) {
    assert!(handle.is_valid(), "{} should be valid", handle.describe());
}

#[track_caller]
pub fn assert_invalid(handle: &impl LeaseHandle) {
    assert!(!handle.is_valid(), "{} should not be valid", handle.describe());
}

#[track_caller]
pub fn assert_leads(elector: &Elector) {
    assert!(elector.status().latest().is_leader(), "the elector must lead, but does not: {}", summary(elector));
}

#[track_caller]
pub fn assert_does_not_lead(elector: &Elector) {
    assert!(!elector.status().latest().is_leader(), "the elector must not lead, but does: {}", summary(elector));
}

fn summary(elector: &Elector) -> String {
    let status = elector.status().latest();
    format!("role {:?}, last end {:?}, last error {:?}", status.role, status.last_end, status.last_error)
}

#[track_caller]
pub fn assert_cancelled(lock: &Lock) {
    assert!(lock.token().is_cancelled(), "the cancellation token should have fired: {lock:?}");
}

#[track_caller]
pub fn assert_not_cancelled(lock: &Lock) {
    assert!(
        !lock.token().is_cancelled(),
        "the cancellation token of {} has fired: {:?}",
        lock.key(),
        lock.end_reason()
    );
}

#[track_caller]
pub fn assert_holds_nothing(locks: &LockClient) {
    let held = locks.held();
    assert!(held.is_empty(), "the client should hold no lock, but holds {held:?}");
}

/// Checks that a call such as `try_acquire` has acquired the lock, and drops the lock.
#[track_caller]
pub fn assert_acquired(tried: Result<Option<Lock>, Error>) {
    assert!(matches!(tried, Ok(Some(_))), "the try should acquire the lock, but returned {tried:?}");
}

/// Checks that a call such as `try_acquire` has found the lock held.
#[track_caller]
pub fn assert_busy(tried: Result<Option<Lock>, Error>) {
    assert!(matches!(tried, Ok(None)), "the try should find the lock held, but returned {tried:?}");
}

/// Checks the result of `drop_after`: the future was still pending when it was dropped.
#[track_caller]
pub fn assert_unfinished<T: Debug>(output: Option<T>) {
    assert!(output.is_none(), "the call should still be pending, but returned {output:?}");
}

/// A lease's record, as `raw` or `LockClient::get` returns it.
pub trait LeaseRecord: Debug {
    fn is_released(&self) -> bool;
}

impl LeaseRecord for Item {
    fn is_released(&self) -> bool {
        self.contains_key("isReleased")
    }
}

impl LeaseRecord for LockRecord {
    fn is_released(&self) -> bool {
        LockRecord::is_released(self)
    }
}

/// Whether a record is marked as released. The record must exist.
#[track_caller]
pub fn is_released(record: Option<&impl LeaseRecord>) -> bool {
    record.expect("the table should have the record").is_released()
}

#[track_caller]
pub fn assert_released(record: Option<impl LeaseRecord>) {
    assert!(is_released(record.as_ref()), "the record should be marked as released: {record:?}");
}

#[track_caller]
pub fn assert_not_released(record: Option<impl LeaseRecord>) {
    assert!(!is_released(record.as_ref()), "the record should not be marked as released: {record:?}");
}

/// The requests that a client sends from a certain moment on.
pub struct Requests {
    faults: Faults,
    first: usize,
}

impl Requests {
    pub fn from_now(faults: &Faults) -> Self {
        Self { faults: faults.clone(), first: faults.calls().len() }
    }

    pub fn from_start(faults: &Faults) -> Self {
        Self { faults: faults.clone(), first: 0 }
    }

    pub fn all(&self) -> Vec<Call> {
        since(&self.faults, self.first)
    }

    pub fn count(&self) -> usize {
        self.all().len()
    }

    pub fn matching(&self, is_wanted: impl Fn(&Call) -> bool) -> Vec<Call> {
        self.all().into_iter().filter(is_wanted).collect()
    }

    /// The name of each request's operation, such as `GetItem`.
    pub fn operations(&self) -> Vec<String> {
        self.all().into_iter().map(|call| call.operation).collect()
    }

    #[track_caller]
    pub fn assert_none(&self) {
        let sent = self.all();
        assert!(sent.is_empty(), "the client should send no request, but sent {sent:?}");
    }

    /// `rule` says in the failure's message why the client must not send such a request.
    #[track_caller]
    pub fn assert_none_matching(&self, rule: &str, is_forbidden: impl Fn(&Call) -> bool) {
        let sent = self.matching(is_forbidden);
        assert!(sent.is_empty(), "{rule}, but the client sent {sent:?}");
    }
}

pub fn is_read(call: &Call) -> bool {
    call.operation == "GetItem"
}

pub fn is_update(call: &Call) -> bool {
    call.operation == "UpdateItem"
}

/// Returns the output of `event`, or fails after `bound` milliseconds. `what` names the event.
#[track_caller]
pub fn wait_at_most<F: IntoFuture>(bound: u64, what: &'static str, event: F) -> impl Future<Output = F::Output> {
    let caller = Caller::capture();
    async move {
        match drop_after(bound, event).await {
            Some(output) => output,
            None => caller.fail(format_args!("still waiting for {what} after {bound} ms")),
        }
    }
}

/// Returns the output of `event`, or fails if it never happens. `what` names the event.
#[track_caller]
pub fn wait_for<F: IntoFuture>(what: &'static str, event: F) -> impl Future<Output = F::Output> {
    wait_at_most(LONGEST_WAIT, what, event)
}

/// Checks `has_happened` every `period` milliseconds until it returns true, or fails if it never does.
#[track_caller]
pub fn poll_for(what: &'static str, period: u64, has_happened: impl Fn() -> bool) -> impl Future<Output = ()> {
    wait_for(what, async move {
        while !has_happened() {
            sleep(period).await;
        }
    })
}

/// Polls `work` for `length` milliseconds and then drops it. Fails if it finishes earlier. `what` names the work.
#[track_caller]
pub fn assert_pending_for<T: Debug>(
    length: u64,
    what: &'static str,
    work: impl IntoFuture<Output = T>,
) -> impl Future<Output = ()> {
    let caller = Caller::capture();
    async move {
        if let Some(output) = drop_after(length, work).await {
            caller.fail(format_args!("{what} must continue for {length} ms, but returned {output:?}"));
        }
    }
}
