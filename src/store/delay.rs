//! Recognises a store that is steadily slow, where further attempts only add load (R11).

use std::time::Duration;

use tokio::time::Instant;

/// For how long a lost attempt makes further losses likely.
const LOSS_MEMORY: Duration = Duration::from_secs(60);

/// How long the latest answers took, each from the send of its own attempt.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Delays {
    latest: [Duration; 4],
    /// When a further attempt was last answered before the first one.
    overtaken: Option<Instant>,
}

impl Delays {
    pub(super) fn answered(&mut self, took: Duration, by_first_attempt: bool) {
        self.latest.rotate_right(1);
        self.latest[0] = took;
        if !by_first_attempt {
            self.overtaken = Some(Instant::now());
        }
    }

    /// The time within which an answer is expected. Zero where delays differ by more than a quarter: a further attempt
    /// may then be the quicker one.
    pub(super) fn expected(mut self) -> Duration {
        self.latest.sort_unstable();
        let [shortest, .., longest] = self.latest;
        if longest <= shortest + shortest / 4 { longest + longest / 4 } else { Duration::ZERO }
    }

    /// How many further attempts a heartbeat gets before its answer is expected. It needs one at least: when a loss
    /// shows, the answer to another attempt may come too late for the lease.
    pub(super) fn spare_attempts(self) -> u32 {
        if self.overtaken.is_some_and(|at| at.elapsed() < LOSS_MEMORY) { 2 } else { 1 }
    }
}
