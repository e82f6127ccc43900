//! A lock record, as users of the crate see it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;

use super::attribute::{CHECKPOINT, SHARD_MAP};
use super::key::Key;
use super::lease_format::LeaseFormat;
use crate::error::{Error, ErrorKind};
use crate::protocol::{Cut, EndReason, Instruction, Instructions, MAX_TOKEN, ObservedRecord, Plan, Version, Writer};

/// A lock record as it was read.
#[derive(Clone, PartialEq)]
pub struct LockRecord {
    pub(super) key: Key,
    pub(super) owner: String,
    pub(super) version: Version,
    pub(super) lease: Duration,
    pub(super) lease_format: LeaseFormat,
    pub(super) released: bool,
    pub(super) data: Option<Vec<u8>>,
    pub(super) writer: Writer,
    pub(super) token: Option<u64>,
    pub(super) plan: Plan,
    pub(super) candidate_name: Option<String>,
    pub(super) acquired_at: Option<String>,
    pub(super) instructions: Option<Arc<Instructions>>,
    pub(super) end_reason: Option<EndReason>,
    pub(super) ended_at: Option<String>,
    /// The last claim was taken back: its owner never had the lock.
    pub(super) is_withdrawn: bool,
    /// It was released after the death of its holder.
    pub(super) is_crashed: bool,
    /// It only looks like a lock: it has the state of a schedule, or the history of an election.
    pub(super) is_of_schedule: bool,
    pub(super) is_history: bool,
    pub(super) attributes: BTreeMap<String, AttributeValue>,
    /// How long this client has known this version.
    pub(super) unchanged_for: Duration,
    /// How long the version must be unchanged before this client may take over.
    pub(super) expires_after: Duration,
}

impl LockRecord {
    /// The key of the record.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// The owner name of the current holder, or of the last one.
    pub fn owner(&self) -> &str {
        &self.owner
    }

    /// The data that the holder stored.
    pub fn data(&self) -> Option<&[u8]> {
        self.data.as_deref()
    }

    /// The version, which is new in every write.
    pub fn version(&self) -> &str {
        self.version.as_str()
    }

    /// How long a follower waits on an unchanged version before it may take over.
    pub fn lease(&self) -> Duration {
        self.lease
    }

    /// Whether the lock was released.
    pub fn is_released(&self) -> bool {
        self.released
    }

    /// The fencing token of the term. `None` if a third-party client wrote the record last.
    pub fn fencing_token(&self) -> Option<u64> {
        self.token.filter(|_| self.writer == Writer::Ours)
    }

    /// How long this client has known this version. Zero when it sees the version for the first time, and in listings
    /// for locks that it does not follow.
    pub fn unchanged_for(&self) -> Duration {
        self.unchanged_for
    }

    /// Whether the lock is free, as far as this client can know.
    ///
    /// That is the case if it was released, or if the record has not changed for its whole lease *while this client
    /// knew it*. The wait is a quarter longer for records of third-party clients.
    ///
    /// Unless it was released, a record is never expired when this client sees it for the first time, whichever client
    /// wrote it. Its holder may have renewed it a moment ago.
    pub fn is_expired(&self) -> bool {
        self.released || self.unchanged_for >= self.expires_after
    }

    /// The additional attributes: all that belong neither to the key nor to the lock itself.
    pub fn attributes(&self) -> &BTreeMap<String, AttributeValue> {
        &self.attributes
    }

    /// The [candidate name](crate::ElectorBuilder::candidate_name) of the leader, or of the last one. `None` if the holder
    /// takes part in no election: it has a plain lock, or it is a third-party client.
    pub fn candidate_name(&self) -> Option<&str> {
        self.candidate_name.as_deref()
    }

    /// The time from one heartbeat of the holder to the next, if the record contains it.
    pub fn heartbeat(&self) -> Option<Duration> {
        self.plan.heartbeat
    }

    /// How long after this write the holder releases the lock at the earliest, if it has announced its release.
    pub fn ending(&self) -> Option<Duration> {
        self.plan.ending
    }

    /// The request of an operator that the leader steps down. It stays in the record until the next term begins.
    pub fn step_down_request(&self) -> Option<&Instruction> {
        self.instructions.as_ref()?.step_down.as_ref()
    }

    /// The candidate that an operator has nominated, until it accepts. Then there is a
    /// [request to step down](Self::step_down_request) for it.
    pub fn nomination(&self) -> Option<&Instruction> {
        self.instructions.as_ref()?.nomination.as_ref()
    }

    /// Who has paused the record, and why. Nobody claims a paused record; its present holder keeps it.
    pub fn pause(&self) -> Option<&Instruction> {
        self.instructions.as_ref()?.pause.as_ref()
    }

    /// When the holder acquired the lock, by the wall clock of its machine. Meant for people, not for decisions.
    pub fn acquired_at(&self) -> Option<&str> {
        self.acquired_at.as_deref()
    }

    /// Why the last holder released the lock. `None` while it is held, if an operator or a third-party client released
    /// it, and for a reason that only a newer version knows.
    pub fn end_reason(&self) -> Option<EndReason> {
        self.end_reason
    }

    /// When the use of a released lock was over, by the wall clock of its last holder. Meant for people.
    pub fn ended_at(&self) -> Option<&str> {
        self.ended_at.as_deref()
    }

    /// The text format of the lease in this record.
    pub fn lease_format(&self) -> LeaseFormat {
        self.lease_format
    }

    /// Whether this is the record of a schedule or of one of its jobs. It looks like a released lock, but can't be
    /// acquired.
    pub fn is_of_schedule(&self) -> bool {
        self.is_of_schedule
    }

    /// Whether this is the map of a group of shards, or a checkpoint. It looks like a released lock, but can't be
    /// acquired.
    pub fn is_of_shards(&self) -> bool {
        let (key, has) = (self.key.partition(), |name| self.attributes.contains_key(name));
        self.writer != Writer::Ours
            && ((key.ends_with("#shards") && has(SHARD_MAP)) || (key.contains("#shard#") && has(CHECKPOINT)))
    }

    /// Whether an election or a group of another name keeps its state here.
    pub(crate) fn is_side_record(&self) -> bool {
        self.is_of_schedule || self.is_history || self.is_of_shards()
    }

    pub(crate) fn writer(&self) -> Writer {
        self.writer
    }

    /// Whether the fencing token is the largest one there is, so that no term can follow.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.token.is_some_and(|token| token >= MAX_TOKEN)
    }

    /// The error for a record of a newer format, whose attributes may have another meaning (R14: it is not taken over).
    pub(crate) fn obstacle(&self) -> Option<Error> {
        let message = || {
            format!(
                "the record under {} was written by a newer version of this crate: upgrade this process, or free it by Repair::newer_format",
                self.key
            )
        };
        (self.writer == Writer::Newer).then(|| Error::new(ErrorKind::NewerFormat, message()))
    }

    /// Adds what this client knows: how long the version has been unchanged, and after what time it expires.
    pub(crate) fn set_known(&mut self, unchanged_for: Duration, expires_after: Duration) {
        (self.unchanged_for, self.expires_after) = (unchanged_for, expires_after);
    }

    /// The part of the record that the protocol needs.
    pub(crate) fn observed(&self) -> ObservedRecord {
        ObservedRecord {
            version: self.version.clone(),
            lease: self.lease,
            released: self.released,
            writer: self.writer,
            token: self.token,
            plan: self.plan,
            instructions: self.instructions.clone(),
        }
    }
}

impl fmt::Debug for LockRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The data may contain secrets, so only its length is shown.
        f.debug_struct("LockRecord")
            .field("key", &self.key)
            .field("owner", &Cut(&self.owner))
            .field("version", &Cut(self.version()))
            .field("lease", &self.lease)
            .field("released", &self.released)
            .field("data_bytes", &self.data.as_ref().map(Vec::len))
            .field("fencing_token", &self.fencing_token())
            .finish_non_exhaustive()
    }
}
