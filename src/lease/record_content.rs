//! What the record of a held lease contains besides the lease, and what the next write changes in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use aws_sdk_dynamodb::types::AttributeValue;

use crate::store::{DataChange, LeaseFormat, LockRecord, RecordFields, RecordedEnd, StoredItem};

/// What the record contains besides the lease, as far as its holder knows.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecordContent {
    pub(crate) data: Option<Vec<u8>>,
    pub(crate) attributes: BTreeMap<String, AttributeValue>,
    /// How the record writes durations, which shows whether third-party clients share it.
    pub(crate) format: Option<LeaseFormat>,
}

/// The change of the data that a write carries.
pub(super) struct SentData {
    pub(super) data: DataChange,
    /// Which request of the user it serves. The same data may be requested again while other data is in flight.
    pub(super) revision: u64,
}

/// What every write sets until one of them succeeds, and what the record contained after the last one.
pub(super) struct RecordChanges {
    /// Shared with the writes in flight, so that a heartbeat copies nothing.
    fields: Arc<RecordFields>,
    /// Counts the user's requests to change the data.
    revision: u64,
    content: Arc<ArcSwap<RecordContent>>,
}

impl RecordChanges {
    pub(super) fn new(fields: RecordFields) -> Self {
        Self { fields: Arc::new(fields), revision: 0, content: Arc::default() }
    }

    pub(super) fn fields(&self) -> &Arc<RecordFields> {
        &self.fields
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn content(&self) -> &Arc<ArcSwap<RecordContent>> {
        &self.content
    }

    /// Every write changes the data like this until one of them succeeds.
    pub(super) fn set_data(&mut self, data: DataChange) {
        Arc::make_mut(&mut self.fields).data = data;
        self.revision += 1;
    }

    /// What the release changes besides the lease.
    pub(super) fn set_release(&mut self, data: DataChange, delete: bool) {
        if data != DataChange::Keep {
            self.set_data(data);
        }
        Arc::make_mut(&mut self.fields).delete_on_release |= delete;
    }

    /// The release marks the record, even if the user wanted it deleted.
    pub(super) fn keep_record(&mut self) {
        Arc::make_mut(&mut self.fields).delete_on_release = false;
    }

    /// The release says why and when the lease ended. The first end counts.
    pub(super) fn set_end(&mut self, end: RecordedEnd) {
        Arc::make_mut(&mut self.fields).end.get_or_insert(end);
    }

    /// After a voluntary end the holder still leads while its work drains, so the term lasts until then.
    pub(super) fn set_end_of_drain(&mut self, at: String) {
        let end = Arc::make_mut(&mut self.fields).end.as_mut();
        if let Some(end) = end.filter(|end| end.reason.is_some_and(|reason| !reason.is_forced())) {
            end.at = at;
        }
    }

    /// Renewals write the token of the fence record into the lock's record too, for readers that only know that one.
    pub(super) fn set_sealed_fencing_token(&mut self, token: u64) {
        Arc::make_mut(&mut self.fields).sealed = Some(token);
    }

    /// A write was applied. `record` is what the store returned, if it returned the record.
    pub(super) fn applied(&mut self, record: Option<&StoredItem>, sent: &SentData) {
        if let Some(StoredItem::Record(record)) = record {
            self.observed(record);
        } else if let Some(data) = match &sent.data {
            DataChange::Set(data) => Some(Some(data.clone())),
            DataChange::Clear => Some(None),
            // Only a claim sets data where there was none, and its answer contains the record.
            DataChange::Keep | DataChange::SetIfAbsent(_) => None,
        } {
            let cached = self.content.load_full();
            self.content.store(Arc::new(RecordContent {
                data,
                attributes: cached.attributes.clone(),
                format: cached.format,
            }));
        }
        self.stop_sending(sent);
    }

    /// Later writes leave the data as it is, unless the user has requested another change since.
    pub(super) fn stop_sending(&mut self, sent: &SentData) {
        if self.revision == sent.revision {
            Arc::make_mut(&mut self.fields).data = DataChange::Keep;
        }
    }

    pub(super) fn observed(&mut self, record: &LockRecord) {
        let (data, attributes) = (record.data().map(<[u8]>::to_vec), record.attributes().clone());
        self.content.store(Arc::new(RecordContent { data, attributes, format: Some(record.lease_format()) }));
    }
}
