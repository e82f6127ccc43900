//! Checks the atomic deadline of a lease. Above all, an ended lease must stay ended if another thread publishes the
//! response to a renewal at the same time (R8).

#[cfg(not(feature = "mutants"))]
#[path = "../../../src/lease/deadline.rs"]
mod shared;
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/shared.rs"));

// After a mutant has failed a model, its threads are dropped outside of loom, where loom's own `Arc` would panic.
use std::sync::Arc;

use loom::sync::atomic::{AtomicBool, Ordering};
use loom::thread;

use self::shared::Deadline;
use super::{atomic, every_interleaving};
use crate::protocol::Moment;

/// The deadline of an ended lease.
const ENDED: Moment = Moment::from_nanos(0);

fn at(nanos: u64) -> Moment {
    Moment::from_nanos(nanos)
}

/// Asserts that `model` passes in every interleaving. With the feature `mutants`, also asserts that `model` fails if a
/// renewal can overwrite the end, which shows that `model` reaches that race.
fn holds_and_would_break(name: &str, model: fn()) {
    let count = every_interleaving(model);
    println!("{name}: {count} interleavings");
    assert!(count > 5, "only {count} interleavings");

    #[cfg(feature = "mutants")]
    {
        use crate::mutant::{Mutant, run_with};
        let broken = std::panic::catch_unwind(|| run_with(Mutant::EndOverwritten, || every_interleaving(model)));
        assert!(broken.is_err(), "{name}: a renewal that overwrites the end is not noticed");
    }
}

#[test]
fn concurrent_renewal_does_not_revive_ended_lease() {
    holds_and_would_break("an end against a renewal, and a reader", || {
        let deadline = Arc::new(Deadline::new(at(10)));
        let ends = {
            let deadline = Arc::clone(&deadline);
            thread::spawn(move || deadline.end())
        };
        let renews = {
            let deadline = Arc::clone(&deadline);
            thread::spawn(move || deadline.publish(Some(at(20))))
        };

        let first = deadline.until();
        let second = deadline.until();
        assert!(first != ENDED || second == ENDED, "it was over, and is held until {second:?}");
        assert!([ENDED, at(10), at(20)].contains(&second), "{second:?} was never published");

        ends.join().expect("no panic");
        let lowered = renews.join().expect("no panic");
        assert!(!lowered, "a longer lease is no earlier deadline");
        assert_eq!(deadline.until(), ENDED);
    });
}

/// A forced end first ends the validity, and then fires the cancellation token. So work that sees the cancellation must
/// also see an invalid lease.
#[test]
fn forced_end_invalidates_lease_before_cancelling_token() {
    holds_and_would_break("a forced end against a renewal, seen by its work", || {
        let deadline = Arc::new(Deadline::new(at(10)));
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let ends = {
            let deadline = Arc::clone(&deadline);
            let is_cancelled = Arc::clone(&is_cancelled);
            thread::spawn(move || {
                deadline.end();
                is_cancelled.store(true, Ordering::Release);
            })
        };
        let renews = {
            let deadline = Arc::clone(&deadline);
            thread::spawn(move || deadline.publish(Some(at(20))))
        };

        if is_cancelled.load(Ordering::Acquire) {
            assert_eq!(deadline.until(), ENDED, "the token was cancelled");
        }
        ends.join().expect("no panic");
        renews.join().expect("no panic");
    });
}

/// After a panic on the keeper, any thread may end the lease while responses still arrive. Here the first response
/// shortens the lease, and the second lengthens it.
#[test]
fn successive_responses_do_not_revive_ended_lease() {
    holds_and_would_break("an end against a shorter and then a longer lease", || {
        let deadline = Arc::new(Deadline::new(at(10)));
        let responses = {
            let deadline = Arc::clone(&deadline);
            thread::spawn(move || [5, 20].map(|nanos| deadline.publish(Some(at(nanos)))))
        };

        let ended = deadline.publish(None);
        let [_, longer] = responses.join().expect("no panic");

        assert!(!ended, "an end is no shorter lease");
        assert!(!longer, "a longer lease is no shorter lease");
        assert_eq!(deadline.until(), ENDED);
    });
}

/// `publish` must report each move to an earlier deadline, because its caller then wakes the tasks that wait for the
/// deadline.
#[test]
fn shortened_lease_always_wakes_deadline_waiters() {
    let count = every_interleaving(|| {
        let deadline = Arc::new(Deadline::new(at(10)));
        let publish = |nanos: u64| {
            let deadline = Arc::clone(&deadline);
            thread::spawn(move || deadline.publish(Some(at(nanos))))
        };
        let shorter = publish(5);
        let longer = publish(20);

        let seen = deadline.until();
        assert!([at(5), at(10), at(20)].contains(&seen), "{seen:?} was never published");

        assert!(shorter.join().expect("no panic"), "five is less than ten and than twenty");
        assert!(!longer.join().expect("no panic"), "twenty is more than five and than ten");
        let last = deadline.until();
        assert!([at(5), at(20)].contains(&last), "{last:?} is not the last one published");
    });

    println!("a shorter against a longer lease: {count} interleavings");
    assert!(count > 5, "only {count} interleavings");
}
