//! The checkpoint of a shard: a value, and the position of the last request that was applied to it.

use std::time::Duration;

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::AttributeValue;

use crate::error::{Error, ErrorKind};
use crate::protocol::{Consistency, Urgency, Version};
use crate::store::client::Store;
use crate::store::format::attribute::{self, Item};
use crate::store::format::expression::Expression;
use crate::store::format::fields::DataChange;
use crate::store::format::key::Key;
use crate::store::format::lease_format::LeaseFormat;
use crate::store::format::record::token;
use crate::store::transport::operation::Op;

/// A load, a save, or the deletion of the value.
#[derive(Debug)]
pub(crate) struct CheckpointWrite<'a> {
    pub(crate) fencing_token: u64,
    /// Orders the requests that have one token.
    pub(crate) number: u64,
    pub(crate) value: &'a DataChange,
    /// The wall clock, for people only.
    pub(crate) time: Duration,
    pub(crate) version: &'a Version,
    pub(crate) owner: &'a str,
}

/// A record, as it was read.
#[derive(Debug)]
pub(crate) struct StoredCheckpoint {
    pub(crate) fencing_token: u64,
    pub(crate) value: Option<Vec<u8>>,
    /// Since the Unix epoch. 894a76c neither sets nor removes it.
    pub(crate) saved_at: Option<Duration>,
}

impl Expression {
    /// G12: no request is applied after a later one. A record without a number is not a checkpoint, and stays as it is.
    fn checkpoint(write: &CheckpointWrite<'_>, partition_key: &str) -> Self {
        let mut this = Self::new();
        this.version(write.version);
        this.token(write.fencing_token);
        this.set("#number", attribute::CHECKPOINT, ":number", AttributeValue::N(write.number.to_string()));
        this.like_released_lock(write.owner, LeaseFormat::Milliseconds);
        this.data(write.value);
        match write.value {
            DataChange::Keep => {}
            DataChange::Clear => this.remove("#saved", attribute::SAVED_AT),
            DataChange::Set(_) | DataChange::SetIfAbsent(_) => {
                this.set(
                    "#saved",
                    attribute::SAVED_AT,
                    ":saved",
                    AttributeValue::N(write.time.as_millis().to_string()),
                );
            }
        }
        this.name("#key", partition_key);
        let earlier_owner = "#token < :token AND attribute_exists(#number)";
        let earlier_request = "#token = :token AND #number <= :number";
        this.condition = format!("attribute_not_exists(#key) OR ({earlier_owner}) OR ({earlier_request})");
        this.finish();
        this
    }
}

impl Store {
    pub(crate) async fn read_checkpoint(&self, key: &Key) -> Result<Option<StoredCheckpoint>, Error> {
        self.read_item(key, Consistency::Strong, Urgency::Normal).await?.map(|item| decode(&item, key)).transpose()
    }

    /// Returns the record after the write. `Err` inside has the record that refused it.
    pub(crate) async fn write_checkpoint(
        &self,
        key: &Key,
        write: &CheckpointWrite<'_>,
    ) -> Result<Result<StoredCheckpoint, StoredCheckpoint>, Error> {
        let permit = self.permit(Urgency::Normal).await?;
        let attempt = |client: Client| {
            let expression = Expression::checkpoint(write, &self.schema.partition_key);
            async move { self.update_item(&client, key, expression, true).await }
        };
        Ok(match self.attempts.send(Op::UpdateItem, permit, attempt).await? {
            Ok(new) => Ok(decode(&new.unwrap_or_default(), key)?),
            Err(old) => Err(decode(&old.unwrap_or_default(), key)?),
        })
    }
}

fn decode(item: &Item, key: &Key) -> Result<StoredCheckpoint, Error> {
    let value = item.get(attribute::DATA).map(AttributeValue::as_b).transpose();
    match (item.get(attribute::CHECKPOINT), token(item), value) {
        (Some(AttributeValue::N(_)), Ok(Some(token)), Ok(value)) => {
            let millis = item.get(attribute::SAVED_AT).and_then(|time| time.as_n().ok()?.parse().ok());
            let (value, saved_at) = (value.map(|value| value.as_ref().to_vec()), millis.map(Duration::from_millis));
            Ok(StoredCheckpoint { fencing_token: token, value, saved_at })
        }
        _ => Err(Error::new(
            ErrorKind::MalformedRecord,
            format!("the record {key} is not a checkpoint: it is damaged, or belongs to a lock with this key"),
        )),
    }
}
