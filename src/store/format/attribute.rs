//! The names of the record's attributes. `docs/internals/wire.md` describes what each of them holds.

use std::collections::HashMap;

use aws_sdk_dynamodb::types::AttributeValue;

pub(crate) const OWNER: &str = "ownerName";
pub(crate) const LEASE: &str = "leaseDuration";
pub(crate) const VERSION: &str = "recordVersionNumber";
pub(crate) const DATA: &str = "data";
pub(crate) const RELEASED: &str = "isReleased";
pub(crate) const TOKEN: &str = "fencingToken";
pub(crate) const HEARTBEAT: &str = "heartbeatMillis";
pub(crate) const ENDING: &str = "endingMillis";
pub(crate) const ACQUIRED_AT: &str = "acquiredAt";
pub(crate) const STAMP: &str = "stampedVersion";
pub(crate) const POLL: &str = "pollMillis";
pub(crate) const CANDIDATE: &str = "candidateName";
pub(crate) const STEP_DOWN: &str = "stepDownRequest";
pub(crate) const NOMINATION: &str = "nomination";
pub(crate) const PAUSE: &str = "electionPause";
pub(crate) const PAUSES: &str = "pauseCount";
pub(crate) const END_REASON: &str = "endReason";
pub(crate) const ENDED_AT: &str = "endedAt";
/// Only the records of schedules and their jobs have this attribute.
pub(crate) const SCHEDULE: &str = "scheduleState";
/// Only the histories of elections have this attribute.
pub(crate) const TERMS: &str = "pastTerms";

// The following names are not reserved, because users' locks may already have additional attributes with these names.

/// The map of a group of shards, in that group's record.
pub(crate) const SHARD_MAP: &str = "shardMap";
/// Orders the writes to a shard's checkpoint that have the same fencing token.
pub(crate) const CHECKPOINT: &str = "checkpointNumber";
/// When a shard's checkpoint was saved.
#[cfg(feature = "shards")]
pub(crate) const SAVED_AT: &str = "savedAtMillis";
/// The revision of the map at which a shard was last removed, in that shard's checkpoint.
#[cfg(feature = "shards")]
pub(crate) const REMOVED_AT: &str = "removedAtRevision";
/// When the work of a shard last failed, in that shard's checkpoint.
#[cfg(feature = "shards")]
pub(crate) const FAILED_AT: &str = "failedAtMillis";
/// The name of the member on which that work failed.
#[cfg(feature = "shards")]
pub(crate) const FAILED_ON: &str = "failedOn";
/// Why that work failed.
#[cfg(feature = "shards")]
pub(crate) const FAILURE_REASON: &str = "failureReason";
/// The data of a lock, while an election uses the lock's record.
pub(crate) const LOCK_DATA: &str = "dataOfLock";
/// The command line's copy of the keys of `lock --once`.
pub(crate) const ONCE_KEYS: &str = "onceKeys";
/// The id that ties a lock to the record with its older keys of `lock --once`.
pub(crate) const ONCE_ARCHIVE: &str = "onceArchive";

/// Reserved names: neither a key nor an additional attribute may use them.
pub(crate) const ALL: [&str; 20] = [
    OWNER,
    LEASE,
    VERSION,
    DATA,
    RELEASED,
    TOKEN,
    HEARTBEAT,
    ENDING,
    ACQUIRED_AT,
    STAMP,
    POLL,
    CANDIDATE,
    STEP_DOWN,
    NOMINATION,
    PAUSE,
    PAUSES,
    SCHEDULE,
    END_REASON,
    ENDED_AT,
    TERMS,
];

/// An item of the table: its attributes by name.
pub(in crate::store) type Item = HashMap<String, AttributeValue>;
