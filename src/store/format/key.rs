//! The keys of locks.

use std::fmt;
use std::sync::Arc;

use crate::error::{Error, ErrorKind};
use crate::store::error_text::breaks_a_line;

/// DynamoDB's limit for a partition key, in bytes.
const MAX_STORED_PARTITION: usize = 2_048;
/// The limit for the partition key of a lock, which leaves room for the suffix of the lock's fence record.
const MAX_PARTITION: usize = MAX_STORED_PARTITION - FENCE_SUFFIX.len();
/// DynamoDB's limit for the value of a sort key, in bytes.
const MAX_SORT: usize = 1_024;
/// The suffix of the partition keys of fence records. Keys of locks must not end with it.
const FENCE_SUFFIX: &str = "#fence";

/// Names one lock: the partition key of its record and, in a table that has a sort key, the value of the sort key.
///
/// A key is made from a string, or from a pair of strings. A client with a
/// [`sort_key_value`](crate::LockClientBuilder::sort_key_value) adds that value to keys that have none.
///
/// ```
/// use dynamo_elector::Key;
///
/// assert_eq!(Key::from("job"), Key::new("job"));
/// assert_eq!(Key::from(("job", "part-1")), Key::new("job").sort("part-1"));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    // The texts are reference-counted to save memory, because a held lock has seven copies of its key.
    pub(in crate::store) partition: Arc<str>,
    pub(in crate::store) sort: Option<Arc<str>>,
}

impl Key {
    /// A key without a sort key value.
    pub fn new(partition: impl Into<String>) -> Self {
        Self { partition: Arc::from(partition.into()), sort: None }
    }

    /// The same partition key with this sort key value.
    #[must_use]
    pub fn sort(mut self, value: impl Into<String>) -> Self {
        self.sort = Some(Arc::from(value.into()));
        self
    }

    /// The partition key.
    pub fn partition(&self) -> &str {
        &self.partition
    }

    /// The sort key's value.
    pub fn sort_value(&self) -> Option<&str> {
        self.sort.as_deref()
    }

    /// Checks that `side_key`, which is this key with a suffix, stays within DynamoDB's limit. The error tells the user
    /// how long this key may be.
    #[cfg(feature = "schedule")]
    pub(crate) fn check_room_for(&self, side_key: &Self) -> Result<(), Error> {
        let suffix = side_key.partition.strip_prefix(self.partition()).unwrap_or_default();
        let what = format!("name of an election with the record NAME{suffix}");
        check(&what, &self.partition, MAX_STORED_PARTITION.saturating_sub(suffix.len()))
    }

    /// The key of this lock's fence record.
    pub(crate) fn fence(&self) -> Self {
        self.with_suffix(FENCE_SUFFIX)
    }

    /// The key of a side record: this key, with `suffix` appended to its partition key.
    pub(crate) fn with_suffix(&self, suffix: &str) -> Self {
        Self { partition: format!("{}{suffix}", self.partition).into(), sort: self.sort.clone() }
    }
}

impl Error {
    /// If this error reports an item that is not a valid lock record, returns the item's key. Use it to find out which
    /// item of a [listing](crate::LockClient::list) is [malformed](ErrorKind::MalformedRecord). `None` for all other
    /// errors.
    pub fn key(&self) -> Option<Key> {
        self.record().cloned().map(|(partition, sort)| Key { partition, sort })
    }

    /// The error for an item under `key` that is not a valid lock record. `what` describes the defect.
    pub(crate) fn no_lock_record(key: &Key, what: impl fmt::Display) -> Self {
        let message = format!(
            "the record under {key} is not a lock record ({what}): it is left alone; repair it, or choose another key"
        );
        Self::new(ErrorKind::MalformedRecord, message).with_record((key.partition.clone(), key.sort.clone()))
    }
}

/// Whether a partition key is that of a fence record.
pub(in crate::store) fn is_fence(partition: &str) -> bool {
    partition.ends_with(FENCE_SUFFIX)
}

/// Checks the partition key of one or more locks.
pub(crate) fn check_partition(partition: &str) -> Result<(), Error> {
    check("key", partition, MAX_PARTITION)?;
    if is_fence(partition) {
        return Err(invalid(format!("the key {partition:?} ends in {FENCE_SUFFIX:?}: such keys are reserved")));
    }
    Ok(())
}

pub(super) fn check_sort_value(value: &str) -> Result<(), Error> {
    check("sort key", value, MAX_SORT)
}

/// Checks one part of a key, which may have `max` bytes. `what` names that part in the error message.
fn check(what: &str, value: &str, max: usize) -> Result<(), Error> {
    if value.is_empty() {
        return Err(invalid(format!("the {what} is empty: name the lock or election")));
    }
    if value.len() > max {
        return Err(invalid(format!("the {what} has {} bytes: at most {max}", value.len())));
    }
    if value.chars().any(breaks_a_line) {
        return Err(invalid(format!(
            "the {what} {value:?} has control or direction characters: they would garble logs and metrics"
        )));
    }
    Ok(())
}

pub(in crate::store) fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidInput, message)
}

impl From<&str> for Key {
    fn from(partition: &str) -> Self {
        Self::new(partition)
    }
}

impl From<String> for Key {
    fn from(partition: String) -> Self {
        Self::new(partition)
    }
}

impl From<&String> for Key {
    fn from(partition: &String) -> Self {
        Self::new(partition)
    }
}

impl From<&Key> for Key {
    fn from(key: &Key) -> Self {
        key.clone()
    }
}

impl<P: Into<String>, S: Into<String>> From<(P, S)> for Key {
    fn from((partition, sort): (P, S)) -> Self {
        Self::new(partition).sort(sort)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_as_one_line(f, &self.partition)?;
        if let Some(sort) = &self.sort {
            f.write_str("/")?;
            write_as_one_line(f, sort)?;
        }
        Ok(())
    }
}

/// Writes `text` with a replacement character for each character that would break the line. This crate rejects such
/// keys, but listings also show the keys of other clients.
fn write_as_one_line(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    for (index, part) in text.split(breaks_a_line).enumerate() {
        if index > 0 {
            f.write_str("\u{fffd}")?;
        }
        f.write_str(part)?;
    }
    Ok(())
}
