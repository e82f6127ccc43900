//! What the table has beside the status of an election: its ended terms, also those from before this process, and what
//! operators have asked its leader for.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::{Error, ErrorKind, Instruction, Key, LockClient, LockRecord, PastTerm};
use tokio::time::{Instant, timeout};

use super::liveness::RecordRead;
use super::record::asked;
use crate::output::ErrorText;

/// How long an answer of the table is used. Requests in between cost nothing.
pub(super) const TERMS_AGE: Duration = Duration::from_secs(10);
/// The same for instructions. Nominations do not last long.
pub(super) const ASKED_AGE: Duration = Duration::from_secs(2);
/// For this long after a read, nobody doubts a pause. Pages that show it read more often.
const PAUSE_AGE: Duration = Duration::from_secs(5);
/// How long a response waits for the table.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(1);

/// The latest answers of the table about one election.
#[derive(Debug, Default)]
pub(super) struct ReadCache {
    terms: CachedRead<Arc<[PastTerm]>>,
    record: CachedRead<Option<RecordRead>>,
}

impl ReadCache {
    /// The ended terms, the newest one last. Without an answer in time, those of the last one.
    pub(super) fn terms(&self) -> Arc<[PastTerm]> {
        self.terms.latest()
    }

    /// The pause of the election. A leader that stays does not read it by itself.
    pub(super) fn pause(&self) -> Option<Arc<Instruction>> {
        self.look().filter(|look| look.sent.elapsed() < PAUSE_AGE)?.record?.pause().cloned().map(Arc::new)
    }

    /// The record, as it was read last.
    pub(super) fn record(&self) -> Option<Arc<LockRecord>> {
        self.look()?.record
    }

    /// The last read of the record that got an answer.
    pub(super) fn look(&self) -> Option<RecordRead> {
        self.record.latest()
    }

    /// Takes the record from a scan, unless a later read is known.
    pub(super) fn offer(&self, look: RecordRead) {
        let mut latest = self.record.lock();
        if latest.0.is_none_or(|received| received < look.sent) {
            *latest = (Some(look.sent), Some(look.after(latest.1.as_ref())));
        }
    }

    /// The failure of the last read of the record, unless a scan has found the record since.
    pub(super) fn failure(&self) -> Option<ReadFailure> {
        let failure = self.record.failure().clone()?;
        if self.look().is_some_and(|look| look.sent > failure.at) { None } else { Some(failure) }
    }

    pub(super) fn have_terms_failed(&self) -> bool {
        self.terms.failure().is_some()
    }

    /// Whether the terms were read after this time, or ever.
    pub(super) fn are_terms_read_since(&self, time: Option<Instant>) -> bool {
        self.terms.lock().0 > time
    }

    /// Whether the terms and the record were read after this time, or ever.
    pub(super) fn is_read_since(&self, time: Option<Instant>) -> bool {
        self.are_terms_read_since(time) && self.record.lock().0 > time
    }

    /// Reads the terms if they are older than `age`. Returns whether they have changed.
    pub(super) async fn read_terms(&self, locks: &LockClient, key: &Key, age: Duration, time_limit: Duration) -> bool {
        self.terms.read(age, time_limit, async { Ok(locks.past_terms(key).await?.into()) }).await
    }

    /// Reads the record if it is older than `age`. Returns whether more than a heartbeat has changed.
    pub(super) async fn read_record(&self, locks: &LockClient, key: &Key, age: Duration, time_limit: Duration) -> bool {
        let shown = || {
            let record = self.record().map(|it| (asked(&it), it.pause().cloned(), it.fencing_token()));
            let holder = self.record().map(|it| (it.owner().to_owned(), it.data().map(<[u8]>::to_vec)));
            (record, holder, self.look().map(|look| look.liveness()), self.failure().is_some())
        };
        let before = shown();
        self.record
            .read(age, time_limit, async { RecordRead::fetch(locks, key, self.look().as_ref()).await.map(Some) })
            .await;
        shown() != before
    }

    /// Reads everything that is old. Returns whether it has changed.
    pub(super) async fn read(&self, locks: &LockClient, key: &Key) -> bool {
        let (terms, record) = tokio::join!(
            self.read_terms(locks, key, TERMS_AGE, MAX_WAIT),
            self.read_record(locks, key, ASKED_AGE, MAX_WAIT)
        );
        terms || record
    }
}

#[derive(Debug, Clone)]
pub(super) struct ReadFailure {
    pub(super) at: Instant,
    /// `None` if no answer came in time.
    pub(super) message: Option<String>,
    pub(super) is_damage: bool,
}

impl ReadFailure {
    fn new(error: Option<&Error>) -> Self {
        Self {
            at: Instant::now(),
            message: error.map(|error| ErrorText::from(error).message),
            is_damage: error.is_some_and(|error| error.kind() == ErrorKind::MalformedRecord),
        }
    }
}

#[derive(Debug, Default)]
struct CachedRead<T> {
    latest: Mutex<(Option<Instant>, T)>,
    read: tokio::sync::Mutex<Option<Instant>>,
    failure: Mutex<Option<ReadFailure>>,
}

impl<T: Clone + PartialEq> CachedRead<T> {
    fn latest(&self) -> T {
        self.lock().1.clone()
    }

    fn lock(&self) -> MutexGuard<'_, (Option<Instant>, T)> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn failure(&self) -> MutexGuard<'_, Option<ReadFailure>> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn read(
        &self,
        max_age: Duration,
        time_limit: Duration,
        answer: impl Future<Output = Result<T, Error>>,
    ) -> bool {
        // One request reads, and the others wait for it.
        let mut read = self.read.lock().await;
        if (*read).max(self.lock().0).is_some_and(|read| read.elapsed() < max_age) {
            return false;
        }

        let answer = timeout(time_limit, answer).await;
        *read = Some(Instant::now());
        *self.failure() = match &answer {
            Ok(Ok(_)) => None,
            Ok(Err(error)) => Some(ReadFailure::new(Some(error))),
            Err(_) => Some(ReadFailure::new(None)),
        };

        let Ok(Ok(answer)) = answer else { return false };
        let mut latest = self.lock();
        let has_changed = latest.1 != answer;
        *latest = (*read, answer);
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
        let (engine, faults) = (Embedded::in_memory().unwrap(), Faults::none());
        let client = engine.client_with_faults(&faults);
        let locks = LockClient::builder(&client, "locks").share_http_client(true).create_table().simulated(1);
        let locks = locks.build().await.unwrap();
        let elector = Elector::builder(&locks, "jobs").build().unwrap();
        elector.campaign().await.unwrap().resign().await;
        let (recorded, from, key) = (ReadCache::default(), faults.calls().len(), Key::new("jobs"));
        for _ in 0..100 {
            recorded.read(&locks, &key).await;
            assert_eq!(recorded.terms().len(), 1);
        }
        assert_eq!(faults.calls().len() - from, 3, "the record of the election, twice, and its history");
        faults.set(|_| Fault::LoseRequest);
        let unknown = ReadCache::default();
        unknown.read(&locks, &key).await;
        for _ in 0..100 {
            let read = tokio::task::unconstrained(unknown.read(&locks, &key));
            assert!(futures::FutureExt::now_or_never(read).is_some(), "an outage delays one response");
            assert_eq!(unknown.terms().len(), 0);
        }
    }
}
