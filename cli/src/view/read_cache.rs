//! Caches two reads of an election: its record, and its history of ended terms.
//!
//! They supply facts that a status lacks, such as operators' requests and the terms from before this process started.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Error, Instruction, Key, LockClient, LockRecord, PastTerm};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};

use super::liveness::RecordRead;
use super::read_progress::{Patience, ReadFailure, ReadProgress};
use super::record::operator_request_text;

/// How long the cached history of terms is used before the table is read again.
pub(super) const MAX_TERMS_AGE: Duration = Duration::from_secs(10);
/// How long the cached record is used. This is short, because a nomination stays in the record only briefly.
pub(super) const MAX_RECORD_AGE: Duration = Duration::from_secs(2);
/// How long a pause in the cached record is trusted. Pages that show a pause read the record more often than this.
const MAX_PAUSE_AGE: Duration = Duration::from_secs(5);
/// How long an HTTP response may be delayed by a read of the table.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The latest responses of the table about one election.
#[derive(Debug, Default)]
pub(super) struct ReadCache {
    terms: CachedRead<Arc<[PastTerm]>>,
    record: CachedRead<Option<RecordRead>>,
}

impl ReadCache {
    /// The ended terms from the last successful read, oldest first.
    pub(super) fn terms(&self) -> Arc<[PastTerm]> {
        self.terms.value()
    }

    /// The election's pause, if a recent read has found one. A leader that keeps its term during a pause does not read
    /// the record, so its status lacks the pause.
    pub(super) fn pause(&self) -> Option<Arc<Instruction>> {
        let read = self.last_read().filter(|read| read.sent.elapsed() < MAX_PAUSE_AGE)?;
        read.record?.pause().cloned().map(Arc::new)
    }

    pub(super) fn record(&self) -> Option<Arc<LockRecord>> {
        self.last_read()?.record
    }

    /// The last successful read of the record.
    pub(super) fn last_read(&self) -> Option<RecordRead> {
        self.record.value()
    }

    /// Stores a record that a scan has found, unless the cache has a later read.
    pub(super) fn insert_scanned(&self, read: RecordRead) {
        let mut entry = self.record.entry();
        if entry.updated.is_none_or(|updated| updated < read.sent) {
            entry.updated = Some(read.sent);
            entry.value = Some(read.with_previous(entry.value.as_ref()));
        }
    }

    pub(super) fn record_progress(&self) -> &ReadProgress {
        &self.record.progress
    }

    /// Why the record's state is unknown. `None` if the last read succeeded, or a scan has found the record since.
    pub(super) fn failure(&self) -> Option<ReadFailure> {
        let failure = self.record.progress.failure()?;
        if self.last_read().is_some_and(|read| read.sent > failure.at) { None } else { Some(failure) }
    }

    pub(super) fn has_terms_read_failed(&self) -> bool {
        self.terms.progress.failure().is_some()
    }

    /// Whether the terms were read after `time`. For `None`, whether they were ever read.
    pub(super) fn are_terms_read_since(&self, time: Option<Instant>) -> bool {
        self.terms.entry().updated > time
    }

    /// Whether both the terms and the record were read after `time`. For `None`, whether both were ever read.
    pub(super) fn is_read_since(&self, time: Option<Instant>) -> bool {
        self.are_terms_read_since(time) && self.record.entry().updated > time
    }

    /// Reads the terms if the cached copy is older than `max_age`. Returns whether the terms have changed.
    pub(super) async fn refresh_terms(
        &self,
        locks: &LockClient,
        key: &Key,
        max_age: Duration,
        time_limit: Duration,
    ) -> bool {
        let read = async { Ok(locks.past_terms(key).await?.into()) };
        self.terms.refresh(max_age, time_limit, read).await
    }

    /// Reads the record if the cached copy is older than `max_age`. Returns whether the pages must be redrawn, which a
    /// mere heartbeat does not require.
    pub(super) async fn refresh_record(
        &self,
        locks: &LockClient,
        key: &Key,
        max_age: Duration,
        time_limit: Duration,
    ) -> bool {
        let visible_state = || {
            let record = self.record();
            let record = record.as_deref();
            let instructions = record.map(|record| (operator_request_text(record), record.pause().cloned()));
            let term = record.map(|record| (record.owner().to_owned(), record.fencing_token()));
            let data = record.and_then(LockRecord::data).map(<[u8]>::to_vec);
            let liveness = self.last_read().map(|read| read.liveness());
            (instructions, term, data, liveness, self.failure().is_some())
        };

        let before = visible_state();
        let read = async { RecordRead::fetch(locks, key, self.last_read().as_ref()).await.map(Some) };
        self.record.refresh(max_age, time_limit, read).await;
        visible_state() != before
    }

    /// Reads the terms and the record, if their cached copies are too old. Returns whether either has changed.
    pub(super) async fn refresh(&self, locks: &LockClient, key: &Key, max_terms_age: Duration) -> bool {
        let (have_terms_changed, has_record_changed) = tokio::join!(
            self.refresh_terms(locks, key, max_terms_age, READ_TIMEOUT),
            self.refresh_record(locks, key, MAX_RECORD_AGE, READ_TIMEOUT)
        );
        have_terms_changed || has_record_changed
    }
}

/// The result of one kind of read, shared by concurrent callers. A failed read keeps the previous value.
#[derive(Debug, Default)]
struct CachedRead<T> {
    entry: Mutex<CacheEntry<T>>,
    /// When the last read ended, even if it failed. This mutex is held during a read.
    last_attempt: tokio::sync::Mutex<Option<Instant>>,
    progress: ReadProgress,
}

#[derive(Debug, Default)]
struct CacheEntry<T> {
    updated: Option<Instant>,
    value: T,
}

impl<T: Clone + PartialEq> CachedRead<T> {
    fn value(&self) -> T {
        self.entry().value.clone()
    }

    fn entry(&self) -> MutexGuard<'_, CacheEntry<T>> {
        self.entry.lock()
    }

    /// Runs `read`, unless the value or the last attempt is younger than `max_age`. Returns whether the value changed.
    async fn refresh(
        &self,
        max_age: Duration,
        time_limit: Duration,
        read: impl Future<Output = Result<T, Error>>,
    ) -> bool {
        // Concurrent callers wait here for the first caller's read, and then find a fresh value.
        let mut last_attempt = self.last_attempt.lock().await;
        let last_activity = (*last_attempt).max(self.entry().updated);
        if last_activity.is_some_and(|at| at.elapsed() < max_age) {
            return false;
        }

        let in_flight = self.progress.begin(Patience::ONE_REQUEST);
        let result = match timeout(time_limit, read).await {
            Ok(result) => result.map_err(|error| ReadFailure::from(&error)),
            Err(_) => Err(ReadFailure::no_response(Instant::now())),
        };
        *last_attempt = Some(Instant::now());

        let mut has_changed = false;
        if let Ok(value) = &result {
            let mut entry = self.entry();
            has_changed = entry.value != *value;
            *entry = CacheEntry { updated: *last_attempt, value: value.clone() };
        }
        in_flight.end(result.err());
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use dynamo_elector::testing::{Fault, Faults};
    use dynamo_elector::{Elector, Embedded};

    use super::*;

    #[tokio::test]
    async fn table_is_read_once_for_many_requests() {
        let engine = Embedded::in_memory().unwrap();
        let faults = Faults::none();
        let client = engine.client_with_faults(&faults);
        let builder = LockClient::builder(&client, "locks").share_http_client(true).create_table().simulated(1);
        let locks = builder.build().await.unwrap();
        let elector = Elector::builder(&locks, "jobs").build().unwrap();
        elector.campaign().await.unwrap().resign().await;

        let key = Key::new("jobs");
        let cache = ReadCache::default();
        let calls_before = faults.calls().len();
        for _ in 0..100 {
            cache.refresh(&locks, &key, MAX_TERMS_AGE).await;
            assert_eq!(cache.terms().len(), 1);
        }
        assert_eq!(faults.calls().len() - calls_before, 3, "the record of the election, twice, and its history");

        // A failed read is not repeated immediately either.
        faults.set(|_| Fault::LoseRequest);
        let empty_cache = ReadCache::default();
        empty_cache.refresh(&locks, &key, MAX_TERMS_AGE).await;
        for _ in 0..100 {
            let refresh = tokio::task::unconstrained(empty_cache.refresh(&locks, &key, MAX_TERMS_AGE));
            assert!(futures::FutureExt::now_or_never(refresh).is_some(), "an outage delays one response");
            assert_eq!(empty_cache.terms().len(), 0);
        }
    }
}
