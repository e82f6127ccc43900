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
    /// The name under which operators can nominate the holder. `None` if the holder takes part in no election.
    pub(crate) candidate: Option<Arc<str>>,
    /// Additional attributes: the claim sets them, and later writes keep them.
    pub(crate) attributes: Vec<(String, AttributeValue)>,
    /// Additional attributes that the claim removes.
    pub(crate) removed: Vec<String>,
    pub(crate) acquired_at: String,
    pub(crate) token_change: TokenChange,
    /// The fencing token that was sealed in the fence record. `None` before the seal, and without a fence record.
    pub(crate) sealed: Option<u64>,
    /// Why and when the lease ended. The release stores both.
    pub(crate) end: Option<RecordedEnd>,
    /// Whether the write is a release that another process sends after the holder's death.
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
    /// Leaves the stored fencing token unchanged, because this client uses no fencing tokens.
    Keep,
    /// Stores the fencing token of the claim.
    #[default]
    Set,
    /// Removes the stored fencing token. The largest fencing token issued so far is unknown, and later holders must be
    /// able to see that.
    Forget,
}

/// The result of a conditional write.
#[derive(Debug)]
pub(crate) enum Written {
    /// The write was applied. After a claim or an operator's write, contains the updated record.
    Applied(Option<StoredItem>),
    /// The condition did not hold. Contains the stored item against which the condition was checked.
    Refused(StoredItem),
}

/// DynamoDB's limit for a whole item, in bytes.
const MAX_ITEM: usize = 400 * 1024;

/// Refuses data that can never fit into a record. Smaller data may not fit either, depending on the record's other
/// attributes, but only DynamoDB can check that.
pub(crate) fn check_data(change: &DataChange) -> Result<(), Error> {
    let bytes = match change {
        DataChange::Set(data) | DataChange::SetIfAbsent(data) => data.len(),
        DataChange::Keep | DataChange::Clear => return Ok(()),
    };

    if bytes >= MAX_ITEM {
        let message = format!("the data has {bytes} bytes: a record holds less than {MAX_ITEM}, keep it elsewhere");
        return Err(Error::new(ErrorKind::InvalidInput, message));
    }
    Ok(())
}
