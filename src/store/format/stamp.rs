//! `stampedVersion`: which client wrote the record last.

use super::attribute::{self, Item};
use crate::protocol::{Version, Writer};

/// The number of our record format. It stands before the colon in `stampedVersion`.
const FORMAT: &str = "1";

/// The value of `stampedVersion` that belongs to a version written by this crate.
pub(in crate::store) fn stamp(version: &Version) -> String {
    format!("{FORMAT}:{}", version.as_str())
}

/// The last writer of a record. A stamp that repeats the record's version was written by this crate; otherwise a
/// third-party client has written since, or always has.
pub(in crate::store) fn writer(item: &Item, version: &Version) -> Writer {
    let stamp = item.get(attribute::STAMP).and_then(|stamp| stamp.as_s().ok());
    match stamp.and_then(|stamp| stamp.split_once(':')) {
        Some((format, copy)) if copy == version.as_str() => {
            if format == FORMAT {
                Writer::Ours
            } else {
                Writer::Newer
            }
        }
        Some(_) | None => Writer::ThirdParty,
    }
}
