//! Keeps the data of a lock while an election uses the same record.
//!
//! A leader replaces `data` with its address, or removes it. So the leader's claim moves the data of a lock to the
//! attribute `dataOfLock`, and the next claim of a lock moves it back, or removes the address. Both claims require the
//! version at which the data was read, so no update of the data is lost, and a duplicate of either claim changes nothing.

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

/// What a claim must do with the data in a record whose last holder had the other [`Use`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataMove<D> {
    /// The claim of an election saves this data of a lock in `dataOfLock`.
    Save(D),
    /// The claim of a lock restores this saved data.
    Restore(D),
    /// The claim of a lock removes the address of a leader, because the lock had no data.
    RemoveAddress,
}

impl DataMove<&[u8]> {
    /// The use of the claims that must make this move.
    pub(crate) fn mover(self) -> Use {
        match self {
            Self::Save(_) => Use::Election,
            Self::Restore(_) | Self::RemoveAddress => Use::Lock,
        }
    }

    pub(crate) fn into_owned(self) -> DataMove<Vec<u8>> {
        match self {
            Self::Save(data) => DataMove::Save(data.to_vec()),
            Self::Restore(data) => DataMove::Restore(data.to_vec()),
            Self::RemoveAddress => DataMove::RemoveAddress,
        }
    }
}

impl LockRecord {
    /// The move that a claim on this record may have to make.
    pub(crate) fn data_move(&self) -> Option<DataMove<&[u8]>> {
        let last_use = Use::of(self.candidate_name().is_some());
        let saved_data = self.attributes().get(LOCK_DATA).and_then(|data| data.as_b().ok());
        // The record of a third-party client does not show whether its data is a lock's or a leader's address.
        let is_ours = self.writer() == Writer::Ours;

        match (last_use, self.data(), saved_data) {
            (Use::Lock, Some(data), _) if is_ours => Some(DataMove::Save(data)),
            (Use::Lock, Some(_), _) => None,
            // A stored lock may still have saved data that its holder has not restored.
            (Use::Election, _, Some(saved)) | (Use::Lock, None, Some(saved)) => Some(DataMove::Restore(saved.as_ref())),
            (Use::Election, Some(_), None) if is_ours => Some(DataMove::RemoveAddress),
            (Use::Election, _, None) | (Use::Lock, None, None) => None,
        }
    }
}

impl RecordFields {
    /// Adds a move to the changes of a claim.
    pub(crate) fn move_data(&mut self, data_move: DataMove<Vec<u8>>) {
        match data_move {
            DataMove::Save(data) => self.attributes.push((LOCK_DATA.to_owned(), AttributeValue::B(Blob::new(data)))),
            DataMove::Restore(data) => self.restore_data(data),
            DataMove::RemoveAddress => self.remove_address(),
        }
    }

    /// Makes the claim treat the record as if it had no data.
    fn remove_address(&mut self) {
        self.data = match std::mem::take(&mut self.data) {
            DataChange::Keep | DataChange::Clear => DataChange::Clear,
            DataChange::Set(data) | DataChange::SetIfAbsent(data) => DataChange::Set(data),
        };
    }

    fn restore_data(&mut self, data: Vec<u8>) {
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
