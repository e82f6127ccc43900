//! What the record of a held lease contains besides the lease, and what the next write changes in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use aws_sdk_dynamodb::types::AttributeValue;

use super::control::RequestNumber;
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
    /// The number of the user's request for this change. Comparing the data would not identify the request, because the
    /// same data may be requested again while other data is in flight.
    pub(super) revision: u64,
    /// The latest heartbeat that was requested before the write was built, with or without data.
    pub(super) serves: RequestNumber,
}

/// The fields that the next writes set, and the content of the record after the last write that was applied.
pub(super) struct RecordChanges {
    /// Shared with the writes in flight, so that a heartbeat copies nothing.
    fields: Arc<RecordFields>,
    /// Counts the user's requests to change the data.
    revision: u64,
    /// Whether the table has rejected the data of the latest request.
    is_data_rejected: bool,
    content: Arc<ArcSwap<RecordContent>>,
}

impl RecordChanges {
    pub(super) fn new(fields: RecordFields) -> Self {
        Self { fields: Arc::new(fields), revision: 0, is_data_rejected: false, content: Arc::default() }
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

    /// Makes every write carry this change of the data, until one of them succeeds.
    pub(super) fn set_data(&mut self, data: DataChange) {
        Arc::make_mut(&mut self.fields).data = data;
        self.revision += 1;
        self.is_data_rejected = false;
    }

    /// Sets what the release changes besides the lease.
    pub(super) fn set_release(&mut self, data: DataChange, delete: bool) {
        if data != DataChange::Keep {
            self.set_data(data);
        }
        let fields = Arc::make_mut(&mut self.fields);
        if delete {
            fields.delete_on_release = true;
        }
    }

    /// Makes the release mark the record as released, even if the user wanted it deleted.
    pub(super) fn keep_record(&mut self) {
        Arc::make_mut(&mut self.fields).delete_on_release = false;
    }

    /// Makes the release record why and when the lease ended. Only the first call counts.
    pub(super) fn set_end(&mut self, end: RecordedEnd) {
        Arc::make_mut(&mut self.fields).end.get_or_insert(end);
    }

    /// Moves the recorded time of a voluntary end to `at`, the end of the drain, because the holder still leads while
    /// its work drains.
    pub(super) fn set_end_of_drain(&mut self, at: String) {
        let Some(end) = &mut Arc::make_mut(&mut self.fields).end else { return };
        let is_voluntary = end.reason.is_some_and(|reason| !reason.is_forced());
        if is_voluntary {
            end.at = at;
        }
    }

    /// Makes renewals write the sealed fencing token into the lock's record too, for readers that don't know the fence
    /// record.
    pub(super) fn set_sealed_fencing_token(&mut self, fencing_token: u64) {
        Arc::make_mut(&mut self.fields).sealed = Some(fencing_token);
    }

    /// Updates the content after a write was applied. `record` is the record in the response, if it has one.
    pub(super) fn applied(&mut self, record: Option<&StoredItem>, sent: &SentData) {
        if let Some(StoredItem::Record(record)) = record {
            self.observed(record);
        } else {
            match &sent.data {
                DataChange::Set(data) => self.replace_known_data(Some(data.clone())),
                DataChange::Clear => self.replace_known_data(None),
                // Only a claim uses `SetIfAbsent`, and the response to a claim contains the record.
                DataChange::Keep | DataChange::SetIfAbsent(_) => {}
            }
        }

        self.stop_sending(sent);
    }

    fn replace_known_data(&self, data: Option<Vec<u8>>) {
        let known = self.content.load_full();
        let content = RecordContent { data, attributes: known.attributes.clone(), format: known.format };
        self.content.store(Arc::new(content));
    }

    /// Notes that the table has rejected a write as invalid. It would reject every further write with that data too,
    /// which would cost the lease and its release.
    pub(super) fn rejected(&mut self, sent: &SentData) {
        if self.revision == sent.revision && sent.data != DataChange::Keep {
            self.is_data_rejected = true;
        }
        self.stop_sending(sent);
    }

    pub(super) fn is_data_rejected(&self) -> bool {
        self.is_data_rejected
    }

    /// Makes later writes leave the data as it is, unless the user has requested another change since `sent`.
    fn stop_sending(&mut self, sent: &SentData) {
        if self.revision == sent.revision {
            Arc::make_mut(&mut self.fields).data = DataChange::Keep;
        }
    }

    /// Replaces the content by that of `record`, which a response has shown.
    pub(super) fn observed(&mut self, record: &LockRecord) {
        let data = record.data().map(<[u8]>::to_vec);
        let attributes = record.attributes().clone();
        self.content.store(Arc::new(RecordContent { data, attributes, format: Some(record.lease_format()) }));
    }
}
