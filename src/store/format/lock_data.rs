//! Keeps the data of a lock while an election uses the same record.
//!
//! A leader replaces `data` with its address, or removes it. So the leader's claim moves the data of a lock to the
//! attribute `dataOfLock`, and the next claim of a lock moves it back. Both claims require the version at which the
//! data was read, so no update of the data is lost, and a duplicate of either claim changes nothing.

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
    /// The use of a holder with or without a candidate name. Only leaders of elections have such a name.
    pub(crate) fn of(has_candidate_name: bool) -> Self {
        if has_candidate_name { Self::Election } else { Self::Lock }
    }
}

impl LockRecord {
    /// Returns the lock's data if a claim may have to move it, together with the use of the claims that must do so. A
    /// claim for an election saves the data in `dataOfLock`, and a claim for a lock restores it.
    pub(crate) fn data_to_move(&self) -> Option<(Use, &[u8])> {
        let last_use = Use::of(self.candidate_name().is_some());
        let saved_data = self.attributes().get(LOCK_DATA).and_then(|data| data.as_b().ok());

        match (last_use, self.data()) {
            (Use::Lock, Some(data)) if self.writer() == Writer::Ours => Some((Use::Election, data)),
            // The record of a third-party client does not show whether its data is a lock's or a leader's address.
            (Use::Lock, Some(_)) => None,
            // A stored lock may still have saved data that its holder has not restored.
            (Use::Election, _) | (Use::Lock, None) => saved_data.map(|data| (Use::Lock, data.as_ref())),
        }
    }
}

impl RecordFields {
    /// Makes a claim move a lock's `data`: to `dataOfLock` if the claim is for an election, and back if it is for a
    /// lock.
    pub(crate) fn move_data(&mut self, data: Vec<u8>) {
        if self.candidate.is_some() {
            self.attributes.push((LOCK_DATA.to_owned(), AttributeValue::B(Blob::new(data))));
            return;
        }

        // If the caller sets or clears the data, the saved data is discarded, as if no election had used the record.
        if matches!(self.data, DataChange::Keep | DataChange::SetIfAbsent(_)) {
            self.data = DataChange::Set(data);
        }

        // DynamoDB refuses an update that changes one attribute twice.
        let is_removed = self.removed.iter().any(|name| name == LOCK_DATA);
        let is_set = self.attributes.iter().any(|(name, _)| name == LOCK_DATA);
        if !is_removed && !is_set {
            self.removed.push(LOCK_DATA.to_owned());
        }
    }
}
