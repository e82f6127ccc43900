//! The records of jobs in the simulated table, with the condition of each write.

use super::audit::Decision;
use crate::mutant::{Mutant, on};
use crate::plan::JobState;

/// The record of one job.
#[derive(Debug, Clone, Default)]
pub(super) struct StoredJob {
    /// 0: there is no record.
    pub(super) version: u64,
    pub(super) state: Option<JobState>,
}

/// What a leader sends.
#[derive(Debug, Clone)]
pub(super) enum Request {
    Read,
    Write(Box<JobWrite>),
}

#[derive(Debug, Clone)]
pub(super) struct JobWrite {
    pub(super) replaces: u64,
    pub(super) version: u64,
    pub(super) state: JobState,
    pub(super) decision: Decision,
}

impl StoredJob {
    /// Whether the condition of this write holds, as `src/store/side_records/text_record.rs` has it.
    pub(super) fn accepts(&self, write: &JobWrite) -> bool {
        let is_unchanged = self.version == write.replaces || on(Mutant::UnconditionalJobWrite);
        is_unchanged || self.version == write.version
    }
}
