//! Checks the crate's lock-free code with loom, which runs a test in every interleaving of its threads, and with the
//! reorderings that the memory model allows.

mod clock;
mod deadline;
mod handshake;

/// Loom's atomics, which the included files of the crate use instead of those of `std`.
mod atomic {
    pub(super) use loom::sync::atomic::{AtomicU64, Ordering};
}

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Runs `model` in every interleaving, and returns the number of interleavings.
fn every_interleaving(model: fn()) -> usize {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    loom::model(move || {
        counted.fetch_add(1, Ordering::Relaxed);
        model();
    });
    count.load(Ordering::Relaxed)
}
