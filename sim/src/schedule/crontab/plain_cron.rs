//! The oracle for S9: which occurrences a line may start. It is derived from the files, not from the records of jobs.

use std::collections::BTreeMap;

use super::line::{Line, PERIODS};
use crate::plan::OpenRun;

/// Why a line may start an occurrence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    /// Plain cron would have started the occurrence with the same files.
    Cron,
    /// No leader could start the occurrence when it was due, and the last leader had this line or a line that it
    /// replaces.
    CatchUp,
    /// Cron would have started the occurrence for a line that this line replaces, and that line has left it queued or
    /// waiting for a retry. The manual lists this exception.
    Inherited,
}

/// For each name, the times of the occurrences that may start under that name.
#[derive(Default)]
pub(super) struct PlainCron(BTreeMap<String, BTreeMap<i64, Reason>>);

impl PlainCron {
    /// Allows the occurrences of this second. `unled_jobs` are the last leader's jobs while no leader can start runs.
    /// A later leader may catch up with their occurrences.
    pub(super) fn on_second(&mut self, now: i64, file: &[Line], unled_jobs: &[&String]) {
        // The next second counts too, because a leader whose clock is a second ahead has already reached it.
        let can_be_due = |second: &i64| PERIODS.iter().any(|period| second.unsigned_abs().is_multiple_of(*period));
        let Some(second) = (now..=now + 1).find(can_be_due) else { return };

        for name in unled_jobs {
            self.allowed_times(name).insert(second, Reason::CatchUp);
        }
        for line in file.iter().filter(|line| line.has_time(second)) {
            self.allowed_times(&line.name).insert(second, Reason::Cron);
        }
    }

    fn allowed_times(&mut self, name: &str) -> &mut BTreeMap<i64, Reason> {
        self.0.entry(name.to_owned()).or_default()
    }

    /// Allows the line `new` to start all that the line `old`, which it replaces, was allowed to start.
    pub(super) fn inherit(&mut self, old: &str, new: &str) {
        let inherited = self.0.get(old).cloned().unwrap_or_default();
        let allowed = self.allowed_times(new);
        for (second, reason) in inherited {
            let reason = if reason == Reason::Cron { Reason::Inherited } else { reason };
            allowed.entry(second).or_insert(reason);
        }
    }

    /// Forbids the retry that `run` was waiting for when its line was removed.
    pub(super) fn forbid_retry(&mut self, name: &str, run: &OpenRun) {
        self.allowed_times(name).remove(&run.occurrence.time().as_second());
    }

    pub(super) fn reason(&self, name: &str, second: i64) -> Option<Reason> {
        self.0.get(name)?.get(&second).copied()
    }
}
