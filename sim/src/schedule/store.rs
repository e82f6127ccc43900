//! The records of jobs in the simulated table, with the condition of each write.

use super::audit::Decision;
use crate::mutant::{Mutant, on};
use crate::plan::JobState;

/// The record of one job.
#[derive(Debug, Clone, Default)]
pub(super) struct StoredJob {
    /// 0 if the job has no record.
    pub(super) version: u64,
    pub(super) state: Option<JobState>,
}

/// A leader's request for the record of one job.
#[derive(Debug, Clone)]
pub(super) enum Request {
    Read,
    Write(Box<JobWrite>),
}

#[derive(Debug, Clone)]
pub(super) struct JobWrite {
    /// The version on which the write is conditional.
    pub(super) replaces: u64,
    pub(super) version: u64,
    pub(super) state: JobState,
    /// The circumstances of the send, by which the checks judge the write when it arrives.
    pub(super) decision: Decision,
}

impl StoredJob {
    /// Whether the condition of this write holds. It models the condition in `src/store/side_records/text_record.rs`.
    pub(super) fn accepts(&self, write: &JobWrite) -> bool {
        let is_unchanged = self.version == write.replaces || on(Mutant::UnconditionalJobWrite);
        let is_duplicate = self.version == write.version;
        is_unchanged || is_duplicate
    }
}
