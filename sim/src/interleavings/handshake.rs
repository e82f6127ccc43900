//! Checks that work which begins while its lease ends either sees the cancellation, or is seen by the keeper (I5).

#[path = "../../../src/lease/state/handshake.rs"]
mod shared;

use loom::sync::Arc;
use loom::thread;

use self::shared::Handshake;
use super::every_interleaving;
use crate::protocol::Moment;

const NOW: Moment = Moment::from_nanos(10);
const LATER: Moment = Moment::from_nanos(20);

/// Lets user code `announce` something and look for the cancellation, while the keeper cancels and then asks
/// `delays_release`.
fn race(announce: fn(&Handshake), delays_release: fn(&Handshake) -> bool) {
    let handshake = Arc::new(Handshake::default());
    let user = {
        let handshake = Arc::clone(&handshake);
        thread::spawn(move || {
            announce(&handshake);
            handshake.cancelled_at().is_some()
        })
    };

    handshake.cancel(NOW);
    let keeper_waits = delays_release(&handshake);

    let user_stops = user.join().expect("no panic");
    assert!(keeper_waits || user_stops, "the lease is released while user code relies on it");
}

#[test]
fn work_sees_the_cancellation_or_delays_the_release() {
    let count = every_interleaving(|| race(Handshake::begin_work, Handshake::has_work));
    assert!(count > 1, "only {count} interleavings");
}

#[test]
fn promise_sees_the_cancellation_or_delays_the_release() {
    let count = every_interleaving(|| {
        race(|handshake| handshake.promise(LATER), |handshake| handshake.ensured_until() == Some(LATER));
    });
    assert!(count > 1, "only {count} interleavings");
}

/// Only the last work wakes the keeper, so exactly one of two that end together must count as the last.
#[test]
fn one_of_two_works_that_end_together_is_the_last() {
    every_interleaving(|| {
        let handshake = Arc::new(Handshake::default());
        handshake.begin_work();
        handshake.begin_work();
        let other = {
            let handshake = Arc::clone(&handshake);
            thread::spawn(move || handshake.end_work())
        };

        let is_last = handshake.end_work();
        let is_other_last = other.join().expect("no panic");

        assert_ne!(is_last, is_other_last);
        assert!(!handshake.has_work());
    });
}
