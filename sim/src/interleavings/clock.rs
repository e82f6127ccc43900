//! Checks that the crate's clock never goes back, whichever threads read it, even if its time source does (R9).

#[path = "../../../src/clock/steady.rs"]
mod shared;

use loom::sync::Arc;
use loom::thread;

use self::shared::Steady;
use super::atomic::{self, AtomicU64, Ordering};
use super::every_interleaving;
use crate::protocol::Moment;

const SECOND: u64 = 1_000_000_000;
const START: u64 = 100 * SECOND;

struct Machine {
    clock: Steady,
    /// The operating system's time, in nanoseconds. Each reading advances it by one.
    source: AtomicU64,
}

impl Machine {
    fn new() -> Arc<Self> {
        let clock = Steady { latest: AtomicU64::new(0), set_back: AtomicU64::new(0) };
        Arc::new(Self { clock, source: AtomicU64::new(START) })
    }

    fn read(&self) -> Moment {
        Moment::from_nanos(self.source.fetch_add(1, Ordering::AcqRel))
    }

    fn now(&self) -> Moment {
        self.clock.now(|| self.read())
    }

    fn glance(&self, known_set_back: u64) -> Option<Moment> {
        self.clock.glance(known_set_back, || self.read())
    }
}

#[test]
fn readings_of_all_threads_are_in_order() {
    let count = every_interleaving(|| {
        let machine = Machine::new();
        let other = {
            let machine = Arc::clone(&machine);
            thread::spawn(move || (machine.now(), machine.now()))
        };

        assert!(machine.glance(0).is_some(), "a lease that is valid looks ended");
        let first = machine.now();
        let (one, two) = other.join().expect("no panic");

        assert!(one <= two, "{one:?} before {two:?}");
        assert!(machine.now() >= first.max(two));
        assert_eq!(machine.clock.total_set_back(), 0, "the source has not gone back");
    });

    println!("readings of two threads: {count} interleavings");
    assert!(count > 5, "only {count} interleavings");
}

#[test]
fn source_that_goes_back_is_corrected_once() {
    let count = every_interleaving(|| {
        let machine = Machine::new();
        let before = machine.now();
        let other = {
            let machine = Arc::clone(&machine);
            thread::spawn(move || machine.now())
        };

        machine.source.fetch_sub(30 * SECOND, Ordering::AcqRel);
        assert!(machine.glance(0).is_none(), "a lease is over before anything has noticed");
        let after = machine.now();
        let seen = other.join().expect("no panic");

        assert!(before <= after, "{before:?}, then {after:?}");
        assert!(before <= seen, "{before:?}, then {seen:?} on the other thread");
        assert!(machine.now() >= after.max(seen));

        let corrected = machine.clock.total_set_back();
        assert!(corrected.abs_diff(30 * SECOND) < 1_000, "{corrected}");
        assert!(machine.glance(0).is_none(), "leases from before are over");
        assert!(machine.glance(corrected).is_some_and(|now| now >= after));
    });

    println!("a source that goes back between them: {count} interleavings");
    assert!(count > 5, "only {count} interleavings");
}
