//! Assertions for the tests of locks and leases. Each one fails at its caller's line, and shows the value that it
//! found.

use std::fmt::{Debug, Display};
use std::ops::RangeBounds;

use dynamo_elector::testing::{Call, Faults};
use dynamo_elector::{Error, Lock, LockClient};

use crate::support::{Item, since};

/// Prints the named variables if the test fails while the returned guard exists, so that a failure in a loop names its
/// case: `let _case = case!(fault, wait_ms);`.
macro_rules! case {
    ($($variable:ident),+) => {
        $crate::lock::checks::CaseGuard(vec![$(format!("{} = {:?}", stringify!($variable), $variable)),+])
    };
}
pub(crate) use case;

pub(crate) struct CaseGuard(pub(crate) Vec<String>);

impl Drop for CaseGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the failed case: {}", self.0.join(", "));
        }
    }
}

/// `what` names the value in the failure's message.
#[track_caller]
pub(crate) fn assert_in_range<T: PartialOrd + Debug>(what: &str, value: T, range: impl RangeBounds<T> + Debug) {
    assert!(range.contains(&value), "{what}: {value:?} is outside of the expected range {range:?}");
}

#[track_caller]
pub(crate) fn assert_contains(text: impl Display, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is missing from: {text}");
}

#[track_caller]
pub(crate) fn assert_lacks(text: impl Display, part: &str) {
    let text = text.to_string();
    assert!(!text.contains(part), "{part:?} should not appear in: {text}");
}

#[track_caller]
pub(crate) fn assert_valid(lock: &Lock) {
    assert!(lock.is_valid(), "the lock {} should be valid, but has ended: {:?}", lock.key(), lock.end_reason());
}

#[track_caller]
pub(crate) fn assert_invalid(lock: &Lock) {
    assert!(!lock.is_valid(), "the lock {} should have ended, but is valid for {:?}", lock.key(), lock.remaining());
}

#[track_caller]
pub(crate) fn assert_cancelled(lock: &Lock) {
    assert!(lock.token().is_cancelled(), "the cancellation token should have fired: {lock:?}");
}

#[track_caller]
pub(crate) fn assert_not_cancelled(lock: &Lock) {
    assert!(
        !lock.token().is_cancelled(),
        "the cancellation token of {} has fired: {:?}",
        lock.key(),
        lock.end_reason()
    );
}

#[track_caller]
pub(crate) fn assert_holds_nothing(locks: &LockClient) {
    let held = locks.held();
    assert!(held.is_empty(), "the client should hold no lock, but holds {held:?}");
}

/// Checks that a try has acquired the lock, and drops the lock.
#[track_caller]
pub(crate) fn assert_acquired(tried: Result<Option<Lock>, Error>) {
    assert!(matches!(tried, Ok(Some(_))), "the try should acquire the lock, but returned {tried:?}");
}

/// Checks that a try has reported the lock as held.
#[track_caller]
pub(crate) fn assert_busy(tried: Result<Option<Lock>, Error>) {
    assert!(matches!(tried, Ok(None)), "the try should find the lock held, but returned {tried:?}");
}

/// Checks the result of `drop_after`: the future was still pending when it was dropped.
#[track_caller]
pub(crate) fn assert_unfinished<T: Debug>(output: Option<T>) {
    assert!(output.is_none(), "the call should still be pending, but returned {output:?}");
}

/// Whether a record, as `raw` returns it, is marked as released. The record must exist.
#[track_caller]
pub(crate) fn is_released(record: Option<&Item>) -> bool {
    record.expect("the table should have the record").contains_key("isReleased")
}

#[track_caller]
pub(crate) fn assert_released(record: Option<Item>) {
    assert!(is_released(record.as_ref()), "the record should be marked as released: {record:?}");
}

#[track_caller]
pub(crate) fn assert_not_released(record: Option<Item>) {
    assert!(!is_released(record.as_ref()), "the record should not be marked as released: {record:?}");
}

/// The requests that a client sends from a certain moment on.
pub(crate) struct Requests {
    faults: Faults,
    first: usize,
}

impl Requests {
    pub(crate) fn from_now(faults: &Faults) -> Self {
        Self { faults: faults.clone(), first: faults.calls().len() }
    }

    pub(crate) fn from_start(faults: &Faults) -> Self {
        Self { faults: faults.clone(), first: 0 }
    }

    pub(crate) fn all(&self) -> Vec<Call> {
        since(&self.faults, self.first)
    }

    pub(crate) fn count(&self) -> usize {
        self.all().len()
    }

    pub(crate) fn matching(&self, is_wanted: impl Fn(&Call) -> bool) -> Vec<Call> {
        self.all().into_iter().filter(is_wanted).collect()
    }

    /// The name of each request's operation, such as `GetItem`.
    pub(crate) fn operations(&self) -> Vec<String> {
        crate::operations(&self.faults, self.first)
    }

    #[track_caller]
    pub(crate) fn assert_none(&self) {
        let sent = self.all();
        assert!(sent.is_empty(), "the client should send no request, but sent {sent:?}");
    }

    /// `rule` says in the failure's message why the client must not send such a request.
    #[track_caller]
    pub(crate) fn assert_none_matching(&self, rule: &str, is_forbidden: impl Fn(&Call) -> bool) {
        let sent = self.matching(is_forbidden);
        assert!(sent.is_empty(), "{rule}, but the client sent {sent:?}");
    }
}

pub(crate) fn is_read(call: &Call) -> bool {
    call.operation == "GetItem"
}

pub(crate) fn is_update(call: &Call) -> bool {
    call.operation == "UpdateItem"
}
