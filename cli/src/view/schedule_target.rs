//! The records of one schedule, which the view reads and to which operators' requests write.

use dynamo_elector::schedule::ScheduleAdmin;
use dynamo_elector::{Error, Key, LockClient};

/// A schedule and its election.
#[derive(Debug, Clone)]
pub(crate) struct ScheduleTarget {
    pub(crate) admin: ScheduleAdmin,
    pub(crate) locks: LockClient,
    pub(crate) election: Key,
}

impl ScheduleTarget {
    pub(crate) fn new(locks: &LockClient, election: Key) -> Result<Self, Error> {
        Ok(Self { admin: ScheduleAdmin::new(locks, election.clone())?, locks: locks.clone(), election })
    }
}
