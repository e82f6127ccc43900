//! Reports processes that survive SIGKILL: they are logged, `/livez` fails, and a supervisor that is PID 1 exits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::send_signal::SignalError;
use crate::exit;
use crate::output::{report_in_background, report_with_timeout};
use crate::supervisor::decide::SurvivorState;

/// How long a stalled reader of the log may delay the exit that ends the container.
const EXIT_LOG_TIMEOUT: Duration = Duration::from_millis(100);
/// The largest number of process ids in one message.
const MAX_LISTED_PROCESSES: usize = 10;

/// The message of each [`UnkillableAlarm`] that is currently raised, by the alarm's id.
static PROBLEMS: Mutex<BTreeMap<u64, String>> = Mutex::new(BTreeMap::new());

/// Describes the processes that have survived SIGKILL. `None` if there are none at the moment.
pub(crate) fn unkillable_processes() -> Option<String> {
    PROBLEMS.lock().values().next().cloned()
}

/// Watches the attempts to kill one process tree, and is raised if processes survive. Dropping the alarm clears it.
#[derive(Debug)]
pub(super) struct UnkillableAlarm {
    id: u64,
    last_error: Option<SignalError>,
}

impl UnkillableAlarm {
    pub(super) fn new() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), last_error: None }
    }

    /// Records a failed signal. Only the first error is logged, because each round of signals repeats it.
    pub(super) fn record_signal_error(&mut self, error: SignalError) {
        let is_first = self.last_error.is_none();
        self.last_error = Some(error);
        if is_first {
            error.report();
        }
    }

    /// Records the processes that have survived a round of signals. Raises the alarm, unless they may still be dying.
    pub(super) fn record_survivors(&self, survivors: &BTreeSet<i32>, verdict: SurvivorState) {
        if survivors.is_empty() || verdict == SurvivorState::Dying {
            return;
        }

        let listed: Vec<&i32> = survivors.iter().take(MAX_LISTED_PROCESSES).collect();
        let cause = self.last_error.map(|error| format!(": {error}")).unwrap_or_default();
        let problem = format!("processes that can't be killed: {listed:?}{cause}");

        // When PID 1 exits, the kernel kills all processes in its namespace, whatever their user. `exit` runs no
        // destructors, so the lease is not released.
        if verdict == SurvivorState::Escaped && std::process::id() == 1 {
            report_with_timeout(format!("ending the container, to stop {problem}"), EXIT_LOG_TIMEOUT);
            std::process::exit(exit::FAILED.into());
        }

        let is_new = PROBLEMS.lock().insert(self.id, problem.clone()).is_none();
        if is_new {
            report_in_background(format!("waiting for {problem}"));
        }
    }
}

impl Drop for UnkillableAlarm {
    fn drop(&mut self) {
        PROBLEMS.lock().remove(&self.id);
    }
}
