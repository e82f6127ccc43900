//! Assertions and bounded waits whose failures name the calling line and show the values.

use std::fmt::Debug;
use std::future::IntoFuture;
use std::ops::RangeBounds;

use dynamo_elector::{Elector, Leadership, LockRecord};
use dynamo_elector_rig::simulated::caller::Caller;

use crate::support::{drop_after, sleep};

/// The bound of waits whose length a test does not check, in milliseconds. It exceeds the longest lease of these tests.
const LONGEST_WAIT: u64 = 660_000;

/// Prints the case that a test is starting. The output of a failed test then ends with the case that failed.
pub(super) fn start_case(case: impl Debug) {
    println!("starting case {case:?}");
}

/// Checks that `value` is in `range`. `what` names the value.
#[track_caller]
pub(super) fn assert_in<T: PartialOrd + Debug>(value: T, range: impl RangeBounds<T> + Debug, what: &str) {
    assert!(range.contains(&value), "{what} is {value:?}, but must be in {range:?}");
}

#[track_caller]
pub(super) fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in: {text}");
}

#[track_caller]
pub(super) fn assert_leads(elector: &Elector) {
    assert!(elector.status().latest().is_leader(), "the elector must lead, but does not: {}", summary(elector));
}

#[track_caller]
pub(super) fn assert_does_not_lead(elector: &Elector) {
    assert!(!elector.status().latest().is_leader(), "the elector must not lead, but does: {}", summary(elector));
}

fn summary(elector: &Elector) -> String {
    let status = elector.status().latest();
    format!("role {:?}, last end {:?}, last error {:?}", status.role, status.last_end, status.last_error)
}

#[track_caller]
pub(super) fn assert_valid(leadership: &Leadership) {
    assert!(
        leadership.is_valid(),
        "the leadership must be valid, but is not: end reason {:?}",
        leadership.end_reason()
    );
}

#[track_caller]
pub(super) fn assert_invalid(leadership: &Leadership) {
    assert!(
        !leadership.is_valid(),
        "is_valid() must be false, but is true; remaining() is {:?}",
        leadership.remaining()
    );
}

/// Checks that the record exists and is marked as released.
#[track_caller]
pub(super) fn assert_released(record: Option<LockRecord>) {
    assert!(record.as_ref().is_some_and(LockRecord::is_released), "the lease must be released, but is not: {record:?}");
}

/// Returns the output of `event`, or fails after `bound` milliseconds. `what` names the event.
#[track_caller]
pub(super) fn wait_at_most<F: IntoFuture>(bound: u64, what: &'static str, event: F) -> impl Future<Output = F::Output> {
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
pub(super) fn wait_for<F: IntoFuture>(what: &'static str, event: F) -> impl Future<Output = F::Output> {
    wait_at_most(LONGEST_WAIT, what, event)
}

/// Checks `has_happened` every `period` milliseconds until it returns true, or fails if it never does.
#[track_caller]
pub(super) fn poll_for(what: &'static str, period: u64, has_happened: impl Fn() -> bool) -> impl Future<Output = ()> {
    wait_for(what, async move {
        while !has_happened() {
            sleep(period).await;
        }
    })
}

/// Polls `work` for `length` milliseconds and then drops it. Fails if it finishes earlier. `what` names the work.
#[track_caller]
pub(super) fn assert_pending_for<T: Debug>(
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
