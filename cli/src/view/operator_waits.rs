//! Counts the operators who wait for a change of one election, whose record is read more often meanwhile.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct OperatorWaits(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    open: usize,
    last_ended: Option<Instant>,
}

/// A wait that ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct OperatorWait(Arc<Mutex<State>>);

impl OperatorWaits {
    pub(super) fn begin(&self) -> OperatorWait {
        self.0.lock().open += 1;
        OperatorWait(Arc::clone(&self.0))
    }

    pub(super) fn has_any_since(&self, time: Instant) -> bool {
        let state = self.0.lock();
        state.open > 0 || state.last_ended.is_some_and(|ended| ended > time)
    }
}

impl Drop for OperatorWait {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.open -= 1;
        state.last_ended = Some(Instant::now());
    }
}
