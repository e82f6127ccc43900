//! The attributes that a write sets besides those that the protocol decides.

use std::sync::Arc;

use aws_sdk_dynamodb::types::AttributeValue;

use super::lease_format::LeaseFormat;
use super::record::StoredItem;
use super::recorded_end::RecordedEnd;
use crate::error::{Error, ErrorKind};

/// What a write stores besides the values of the protocol.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecordFields {
    pub(crate) owner: String,
    pub(crate) lease_format: LeaseFormat,
    pub(crate) data: DataChange,
    /// The name under which operators can nominate the holder. `None`: it takes part in no election.
    pub(crate) candidate: Option<Arc<str>>,
    /// Additional attributes: the claim sets them, and later writes keep them.
    pub(crate) attributes: Vec<(String, AttributeValue)>,
    /// Additional attributes that the claim removes.
    pub(crate) removed: Vec<String>,
    pub(crate) acquired_at: String,
    pub(crate) token_change: TokenChange,
    /// The token that was sealed in the fence record, once there is one.
    pub(crate) sealed: Option<u64>,
    /// What the release says about the end.
    pub(crate) end: Option<RecordedEnd>,
    /// The release is sent after the death of the holder.
    pub(crate) is_crash: bool,
    pub(crate) delete_on_release: bool,
}

#[cfg(test)]
impl RecordFields {
    /// The fields of a lock without data and attributes.
    pub(crate) fn plain() -> Self {
        Self { owner: "me".into(), acquired_at: "2026-01-01T00:00:00Z".into(), ..Self::default() }
    }
}

/// What a write does to the record's data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum DataChange {
    #[default]
    Keep,
    Set(Vec<u8>),
    /// Sets the data only if the record has none.
    SetIfAbsent(Vec<u8>),
    Clear,
}

/// What a claim does to the record's fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum TokenChange {
    /// Leaves it as it is, since this client uses no tokens.
    Keep,
    #[default]
    Set,
    /// Removes it. The tokens issued so far are unknown, and every later holder must be able to see that.
    Forget,
}

/// The result of a conditional write.
#[derive(Debug)]
pub(crate) enum Written {
    /// With the record as it is now, after a claim or an operator's write.
    Applied(Option<StoredItem>),
    /// The condition did not hold. With the record as it was.
    Refused(StoredItem),
}

/// DynamoDB's limit for a whole item.
const MAX_ITEM: usize = 400 * 1024;

/// Refuses data that can never fit into a record. DynamoDB refuses the rest, since only the table knows what else the
/// record holds.
pub(crate) fn check_data(data: &DataChange) -> Result<(), Error> {
    match data {
        DataChange::Set(data) | DataChange::SetIfAbsent(data) if data.len() >= MAX_ITEM => Err(Error::new(
            ErrorKind::InvalidInput,
            format!("the data has {} bytes: a record holds less than {MAX_ITEM}, keep it elsewhere", data.len()),
        )),
        DataChange::Keep | DataChange::Set(_) | DataChange::SetIfAbsent(_) | DataChange::Clear => Ok(()),
    }
}
