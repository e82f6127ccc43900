//! What a request for a job reads and writes.

use dynamo_elector::schedule::ScheduleAdmin;
use dynamo_elector::{Error, Key, LockClient};

/// The schedule that a request concerns, and its election.
#[derive(Debug, Clone)]
pub(crate) struct ScheduleTarget {
    pub(crate) admin: ScheduleAdmin,
    pub(super) locks: LockClient,
    pub(super) election: Key,
}

impl ScheduleTarget {
    pub(crate) fn new(locks: &LockClient, election: Key) -> Result<Self, Error> {
        Ok(Self { admin: ScheduleAdmin::new(locks, election.clone())?, locks: locks.clone(), election })
    }
}
