//! The *stamp*, which shows whether this crate or a third-party client wrote a record last.
//!
//! With each version, this crate also writes a copy of that version to the attribute `stampedVersion`. A third-party
//! client changes only the version, so after its write the stamp no longer matches.

use super::attribute::{self, Item};
use crate::protocol::{Version, Writer};

/// The number of our record format. It stands before the colon in `stampedVersion`.
const FORMAT: &str = "1";

/// The value of `stampedVersion` that belongs to a version written by this crate.
pub(in crate::store) fn stamp(version: &Version) -> String {
    format!("{FORMAT}:{}", version.as_str())
}

/// Which kind of client wrote `item` last. `version` is the item's current version.
pub(in crate::store) fn writer(item: &Item, version: &Version) -> Writer {
    let stamp = item.get(attribute::STAMP).and_then(|stamp| stamp.as_s().ok());
    let Some((format, stamped_version)) = stamp.and_then(|stamp| stamp.split_once(':')) else {
        return Writer::ThirdParty;
    };

    if stamped_version != version.as_str() {
        return Writer::ThirdParty;
    }
    if format == FORMAT { Writer::Ours } else { Writer::Newer }
}
