//! The checkpoint of a shard. Its record has the user's value, and the fencing token and the number of the last write,
//! by which DynamoDB refuses older writes.

use std::time::Duration;

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::AttributeValue;

use crate::error::{Error, ErrorKind};
use crate::protocol::{Consistency, Urgency, Version};
use crate::store::client::Store;
use crate::store::format::attribute::{self, Item};
use crate::store::format::expression::{Expression, number};
use crate::store::format::fields::DataChange;
use crate::store::format::key::Key;
use crate::store::format::lease_format::LeaseFormat;
use crate::store::format::record::fencing_token;
use crate::store::transport::operation::Op;
use crate::store::write::{ReturnedAttributes, UpdateOutcome};

/// A write that saves, deletes or loads a checkpoint's value. A load is a write too, because it stores the new owner's
/// fencing token.
#[derive(Debug)]
pub(crate) struct CheckpointWrite<'a> {
    pub(crate) fencing_token: u64,
    /// Orders the writes that have the same fencing token.
    pub(crate) number: u64,
    pub(crate) value: &'a DataChange,
    /// The time of the write since 1970. It is stored for operators, and does not order writes.
    pub(crate) time: Duration,
    pub(crate) version: &'a Version,
    pub(crate) owner: &'a str,
}

/// A decoded checkpoint record.
#[derive(Debug)]
pub(crate) struct StoredCheckpoint {
    pub(crate) fencing_token: u64,
    pub(crate) number: u64,
    pub(crate) value: Option<Vec<u8>>,
    /// When the value was saved, as the time since 1970. A stored checkpoint may lack this time, or have that of an
    /// earlier value.
    pub(crate) saved_at: Option<Duration>,
    /// The revision of the map at which an operator last removed the shard.
    pub(crate) removed_at: Option<u64>,
    pub(crate) last_failure: Option<StoredFailure>,
}

/// A failure of a shard's work, which is stored for operators.
#[derive(Debug, Clone)]
pub(crate) struct StoredFailure {
    /// The time since 1970.
    pub(crate) time: Duration,
    pub(crate) member: String,
    pub(crate) reason: String,
}

impl Expression {
    /// Applies `write` unless the record already has a later write, by fencing token and then by number (G12). A record
    /// without a number is not a checkpoint, so the condition refuses to change it.
    fn checkpoint(write: &CheckpointWrite<'_>, partition_key: &str) -> Self {
        let mut expression = Self::new();
        expression.set_version(write.version);
        expression.set_fencing_token(write.fencing_token);
        expression.set("#number", attribute::CHECKPOINT, ":number", number(write.number));
        expression.set_released_lock_attributes(write.owner, LeaseFormat::Milliseconds);

        expression.change_data(write.value);
        match write.value {
            DataChange::Keep => {}
            DataChange::Clear => expression.remove("#saved", attribute::SAVED_AT),
            DataChange::Set(_) | DataChange::SetIfAbsent(_) => {
                expression.set("#saved", attribute::SAVED_AT, ":saved", number(write.time.as_millis()));
            }
        }

        expression.define_name("#key", partition_key);
        let earlier_owner = "#token < :token AND attribute_exists(#number)";
        let earlier_request = "#token = :token AND #number <= :number";
        expression.condition = format!("attribute_not_exists(#key) OR ({earlier_owner}) OR ({earlier_request})");

        expression.finish();
        expression
    }

    /// Begins a write that changes neither the value nor the order of writes. A missing record becomes a checkpoint without
    /// a value, which every other write may replace.
    fn checkpoint_note(version: &Version, owner: &str, partition_key: &str) -> Self {
        let mut expression = Self::new();
        expression.set_version(version);
        expression.set_if_absent("#token", attribute::TOKEN, ":token", number(0));
        expression.set_if_absent("#number", attribute::CHECKPOINT, ":number", number(0));
        expression.set_released_lock_attributes(owner, LeaseFormat::Milliseconds);

        expression.define_name("#key", partition_key);
        expression.condition = "attribute_not_exists(#key) OR attribute_exists(#number)".to_owned();
        expression
    }

    /// Notes the removal of a shard.
    fn removal_mark(revision: u64, version: &Version, owner: &str, partition_key: &str) -> Self {
        let mut expression = Self::checkpoint_note(version, owner, partition_key);
        expression.set("#removed", attribute::REMOVED_AT, ":removed", number(revision));
        expression.finish();
        expression
    }

    /// Notes a failure of a shard's work, unless a later one is noted.
    fn shard_failure(failure: &StoredFailure, version: &Version, owner: &str, partition_key: &str) -> Self {
        let mut expression = Self::checkpoint_note(version, owner, partition_key);
        expression.set("#failed", attribute::FAILED_AT, ":failed", number(failure.time.as_millis()));
        expression.set("#member", attribute::FAILED_ON, ":member", AttributeValue::S(failure.member.clone()));
        expression.set("#reason", attribute::FAILURE_REASON, ":reason", AttributeValue::S(failure.reason.clone()));

        let is_latest = "attribute_not_exists(#failed) OR #failed <= :failed";
        expression.condition = format!("({}) AND ({is_latest})", expression.condition);
        expression.finish();
        expression
    }
}

impl Store {
    pub(crate) async fn read_checkpoint(&self, key: &Key) -> Result<Option<StoredCheckpoint>, Error> {
        let item = self.read_item(key, Consistency::Strong, Urgency::Normal).await?;
        item.map(|item| decode(&item, key)).transpose()
    }

    /// Returns the checkpoint after the write. If the write is refused, the inner `Err` has the stored checkpoint.
    pub(crate) async fn write_checkpoint(
        &self,
        key: &Key,
        write: &CheckpointWrite<'_>,
    ) -> Result<Result<StoredCheckpoint, StoredCheckpoint>, Error> {
        let permit = self.permit(Urgency::Normal).await?;
        let attempt = |client: Client| {
            let expression = Expression::checkpoint(write, &self.schema.partition_key);
            async move { self.update_item(&client, key, expression, ReturnedAttributes::All).await }
        };

        Ok(match self.attempts.send(Op::UpdateItem, permit, attempt).await? {
            UpdateOutcome::Applied(item) => Ok(decode(&item.unwrap_or_default(), key)?),
            UpdateOutcome::Refused(item) => Err(decode(&item.unwrap_or_default(), key)?),
        })
    }

    /// Marks a shard's checkpoint as removed at `revision`. Leaves a record that is no checkpoint unchanged.
    pub(crate) async fn mark_removed(
        &self,
        key: &Key,
        revision: u64,
        version: &Version,
        owner: &str,
    ) -> Result<(), Error> {
        let permit = self.permit(Urgency::Normal).await?;
        let attempt = |client: Client| {
            let expression = Expression::removal_mark(revision, version, owner, &self.schema.partition_key);
            async move { self.update_item(&client, key, expression, ReturnedAttributes::All).await }
        };
        self.attempts.send(Op::UpdateItem, permit, attempt).await.map(drop)
    }

    /// Stores a failure beside a shard's checkpoint. Leaves a record that is no checkpoint unchanged.
    pub(crate) async fn write_shard_failure(
        &self,
        key: &Key,
        failure: &StoredFailure,
        version: &Version,
        owner: &str,
    ) -> Result<(), Error> {
        let permit = self.permit(Urgency::Normal).await?;
        let attempt = |client: Client| {
            let expression = Expression::shard_failure(failure, version, owner, &self.schema.partition_key);
            async move { self.update_item(&client, key, expression, ReturnedAttributes::All).await }
        };
        self.attempts.send(Op::UpdateItem, permit, attempt).await.map(drop)
    }
}

fn decode(item: &Item, key: &Key) -> Result<StoredCheckpoint, Error> {
    let not_a_checkpoint = || {
        let message =
            format!("the record {key} is not a checkpoint: it is damaged, or belongs to a lock with this key");
        Error::new(ErrorKind::MalformedRecord, message)
    };

    let Some(AttributeValue::N(_)) = item.get(attribute::CHECKPOINT) else { return Err(not_a_checkpoint()) };
    let Ok(Some(fencing_token)) = fencing_token(item) else { return Err(not_a_checkpoint()) };
    let value = match item.get(attribute::DATA) {
        None => None,
        Some(AttributeValue::B(value)) => Some(value.as_ref().to_vec()),
        Some(_) => return Err(not_a_checkpoint()),
    };

    let whole_number = |name: &str| -> Option<u64> { item.get(name)?.as_n().ok()?.parse().ok() };
    Ok(StoredCheckpoint {
        fencing_token,
        number: whole_number(attribute::CHECKPOINT).unwrap_or_default(),
        value,
        saved_at: whole_number(attribute::SAVED_AT).map(Duration::from_millis),
        removed_at: whole_number(attribute::REMOVED_AT),
        last_failure: decode_failure(item),
    })
}

fn decode_failure(item: &Item) -> Option<StoredFailure> {
    let millis = item.get(attribute::FAILED_AT)?.as_n().ok()?.parse().ok()?;
    let member = item.get(attribute::FAILED_ON)?.as_s().ok()?.clone();
    let reason = item.get(attribute::FAILURE_REASON)?.as_s().ok()?.clone();
    Some(StoredFailure { time: Duration::from_millis(millis), member, reason })
}
