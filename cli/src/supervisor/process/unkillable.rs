//! What happens if a process does not die: it is logged, `/livez` fails, and the first process of a container ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::send_signal::SignalError;
use crate::exit;
use crate::output::{report_in_background, report_with_timeout};
use crate::supervisor::decide::SurvivorState;

/// How long the reader of the log may delay the end of the container.
const LAST_LINE: Duration = Duration::from_millis(100);
/// How many processes a message names.
const NAMED: usize = 10;

/// The problem of each [`UnkillableAlarm`] that has gone off.
static PROBLEMS: Mutex<BTreeMap<u64, String>> = Mutex::new(BTreeMap::new());

fn problems() -> MutexGuard<'static, BTreeMap<u64, String>> {
    PROBLEMS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Describes processes that should be dead, for as long as there are any.
pub(crate) fn unkillable_processes() -> Option<String> {
    problems().values().next().cloned()
}

/// Follows the rounds in which one tree is killed. Drop it when all its processes are dead.
#[derive(Debug)]
pub(super) struct UnkillableAlarm {
    id: u64,
    /// The latest one.
    refusal: Option<SignalError>,
}

impl UnkillableAlarm {
    pub(super) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self { id: NEXT.fetch_add(1, Ordering::Relaxed), refusal: None }
    }

    /// Only the first one is logged, since each round repeats it.
    pub(super) fn refused(&mut self, refusal: SignalError) {
        if self.refusal.replace(refusal).is_none() {
            refusal.report();
        }
    }

    /// These processes are left after a round.
    pub(super) fn found(&self, left: &BTreeSet<i32>, verdict: SurvivorState) {
        if left.is_empty() || verdict == SurvivorState::Dying {
            return;
        }
        let left: Vec<&i32> = left.iter().take(NAMED).collect();
        let why = self.refusal.map(|refusal| format!(": {refusal}")).unwrap_or_default();
        let problem = format!("processes that can't be killed: {left:?}{why}");
        // When the first process of a PID namespace ends, the kernel kills all others, whoever their user is. No destructor
        // runs, so nothing is released.
        if verdict == SurvivorState::Escaped && std::process::id() == 1 {
            report_with_timeout(format!("ending the container, to stop {problem}"), LAST_LINE);
            std::process::exit(exit::FAILED.into());
        }
        let is_new = problems().insert(self.id, problem.clone()).is_none();
        if is_new {
            report_in_background(format!("waiting for {problem}"));
        }
    }
}

impl Drop for UnkillableAlarm {
    fn drop(&mut self) {
        problems().remove(&self.id);
    }
}
