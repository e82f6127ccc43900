//! Recognises the record `NAME#once`, in which `lock --once` archives its older keys.

use dynamo_elector::LockRecord;

pub(crate) const SUFFIX: &str = "#once";
/// The owner in the archive's record, which otherwise looks like a released lock.
pub(crate) const OWNER: &str = "lock --once";

pub(crate) fn is_archive(record: &LockRecord) -> bool {
    record.key().partition().ends_with(SUFFIX) && record.owner() == OWNER
}
