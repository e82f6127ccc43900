//! Keeps the data of a lock while an election uses the same record.
//!
//! A leader replaces `data` with its address, or removes it. So its claim sets the data of a lock aside in another
//! attribute, and the next claim of a lock puts it back. Both require the version that was read, so nothing is lost in
//! between, and a second copy of either changes nothing.

use aws_sdk_dynamodb::primitives::Blob;
use aws_sdk_dynamodb::types::AttributeValue;

use super::attribute::LOCK_DATA;
use super::fields::{DataChange, RecordFields};
use super::record::LockRecord;
use crate::protocol::Writer;

/// What a holder uses the record for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    Lock,
    Election,
}

impl Use {
    /// Only leaders have a candidate name.
    pub(crate) fn of(has_candidate_name: bool) -> Self {
        if has_candidate_name { Self::Election } else { Self::Lock }
    }
}

impl LockRecord {
    /// The data that the next claim must move, if that claim is for this use.
    pub(crate) fn data_to_move(&self) -> Option<(Use, &[u8])> {
        let aside = self.attributes().get(LOCK_DATA).and_then(|data| data.as_b().ok());
        match (Use::of(self.candidate_name().is_some()), self.data()) {
            // The record of a third-party client does not show which use its data has.
            (Use::Lock, Some(data)) => (self.writer() == Writer::Ours).then_some((Use::Election, data)),
            // A lock without data still has some aside if its holder was an older version.
            (Use::Election, _) | (Use::Lock, None) => aside.map(|data| (Use::Lock, data.as_ref())),
        }
    }
}

impl RecordFields {
    /// Adds the move to a claim.
    pub(crate) fn move_data(&mut self, data: Vec<u8>) {
        if self.candidate.is_some() {
            self.attributes.push((LOCK_DATA.to_owned(), AttributeValue::B(Blob::new(data))));
            return;
        }
        // A caller that sets or clears the data replaces it, as without an election in between.
        if matches!(self.data, DataChange::Keep | DataChange::SetIfAbsent(_)) {
            self.data = DataChange::Set(data);
        }
        // No attribute may be named twice.
        let mut named = self.removed.iter().chain(self.attributes.iter().map(|(name, _)| name));
        if !named.any(|name| name == LOCK_DATA) {
            self.removed.push(LOCK_DATA.to_owned());
        }
    }
}
