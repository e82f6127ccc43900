//! Decides whether the holder of a record is alive. All verbs, the pages and `top` use this one decision.
//!
//! A record names its holder long after that process has died. And a reader that was partitioned or suspended has
//! missed the writes of that time. So both "alive" and "dead" need evidence. Without evidence the result is
//! [`Liveness::Unknown`].
//!
//! A [`RecordRead`] decides from direct reads of the record. A [`StatusTracker`] also uses the status of an observer or
//! an elector.

mod status_tracker;

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Error, Key, LockClient, LockRecord};
use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;

pub(super) use status_tracker::{LeaseEnd, ObservedLease, StatusTracker};

use crate::output::{ago, store_time};

/// The time between two reads while a record is watched for a heartbeat.
pub(super) const WATCH_POLL_PERIOD: Duration = Duration::from_millis(250);
/// How long a query watches a record. This exceeds the lease of every `--timing` profile, including the extra time that
/// a third-party holder gets.
pub(crate) const WATCH_TIME_LIMIT: Duration = Duration::from_secs(40);
/// The largest possible error of a holder's clock. AWS refuses requests from a machine whose clock is further off.
const MAX_CLOCK_ERROR: Duration = Duration::from_secs(15 * 60);

/// Whether the holder of a record is alive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// The record is released, or does not exist.
    Free,
    /// The holder has written the record within the last lease duration.
    Alive,
    /// The holder has written nothing for a whole lease. The record can't show whether the holder has died or is only
    /// unable to write.
    Silent,
    #[default]
    Unknown,
}

impl Liveness {
    /// Decides from a single copy of the record, without earlier reads to compare it with.
    pub(crate) fn of(record: &LockRecord) -> Self {
        RecordRead::from_record(record).liveness()
    }

    /// Like [`of`](Self::of), for the verbs that change a record and print it without watching it. A holder that writes
    /// no timestamp, such as a third-party client, counts as alive, because its record says no more than `held`.
    pub(crate) fn after_change(record: &LockRecord) -> Self {
        match Self::of(record) {
            Self::Unknown if record.written_at().is_none() => Self::Alive,
            liveness => liveness,
        }
    }

    /// Whether it is certain that no process leads.
    pub(crate) fn is_vacant(self) -> bool {
        matches!(self, Self::Free | Self::Silent)
    }
}

/// One strongly consistent read of a record, with the evidence of liveness that earlier reads have collected.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RecordRead {
    pub(crate) record: Option<Arc<LockRecord>>,
    pub(super) sent: Instant,
    /// When this version of the record was first received.
    known_since: Instant,
    /// The send time of the last read that found a different version. The record was written after this time.
    changed_after: Option<Instant>,
    /// How old the last write was when the read was sent, according to the timestamp in the record.
    recorded_age: Option<Duration>,
    /// The time from the record's timestamp to the send of the read. Unlike `recorded_age`, this is also set if the
    /// holder's clock is far ahead, and is then negative.
    pub(super) sent_after_write: Option<SignedDuration>,
    /// Whether the timestamp of this version was recent at any read of the version.
    was_recent: bool,
}

/// Which evidence [`RecordRead::watch`] waits for, and for how long.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WatchPolicy {
    /// Only an observed heartbeat proves that the holder is alive. A recent timestamp in the record is not enough.
    pub(crate) needs_heartbeat: bool,
    /// Only watching for a whole lease proves that the holder is dead. An old timestamp in the record is not enough.
    pub(crate) needs_silence: bool,
    pub(crate) time_limit: Duration,
}

impl WatchPolicy {
    /// Watches only if the timestamp in the record is inconclusive. A recent or very old timestamp needs just one read.
    pub(crate) const IN_DOUBT: Self =
        Self { needs_heartbeat: false, needs_silence: false, time_limit: WATCH_TIME_LIMIT };
    /// Watches until a heartbeat arrives or the lease expires, however long that takes.
    pub(crate) const TO_BE_CERTAIN: Self =
        Self { needs_heartbeat: true, needs_silence: true, time_limit: Duration::MAX };
    /// Like [`TO_BE_CERTAIN`](Self::TO_BE_CERTAIN), but accepts a very old timestamp as proof that the holder is dead.
    pub(crate) const FOR_HEARTBEAT: Self = Self { needs_silence: false, ..Self::TO_BE_CERTAIN };
}

impl RecordRead {
    /// Ages are measured at `sent`, the time of the request. The time since then does not prove that the holder was
    /// silent, because this process may have been suspended while the response was waiting in its socket.
    pub(super) fn new(record: Option<LockRecord>, sent: Instant) -> Self {
        let received = Instant::now();
        let unchanged_for = record.as_ref().map(LockRecord::unchanged_for);
        let known_since = unchanged_for.and_then(|time| received.checked_sub(time)).unwrap_or(received);

        let written = record.as_ref().and_then(written_at);
        let recorded_age = written.and_then(store_time::age).map(|age| age.saturating_sub(sent.elapsed()));
        let sent_at = store_time::now().checked_sub(sent.elapsed()).ok();
        let sent_after_write = sent_at.zip(written).map(|(sent_at, written)| sent_at.duration_since(written));

        let mut read = Self {
            record: record.map(Arc::new),
            sent,
            known_since,
            changed_after: None,
            recorded_age,
            sent_after_write,
            was_recent: false,
        };
        read.was_recent = read.liveness() == Liveness::Alive;
        read
    }

    pub(super) fn from_record(record: &LockRecord) -> Self {
        Self::new(Some(record.clone()), Instant::now())
    }

    /// Adds the evidence from the previous read of the same key.
    pub(super) fn with_previous(mut self, previous: Option<&Self>) -> Self {
        let Some(previous) = previous else { return self };
        if previous.version() == self.version() {
            self.known_since = self.known_since.min(previous.known_since);
            self.changed_after = self.changed_after.max(previous.changed_after);
            self.was_recent |= previous.was_recent;
        } else {
            self.changed_after = self.changed_after.max(Some(previous.sent));
        }
        self
    }

    fn version(&self) -> Option<&str> {
        self.record.as_deref().map(LockRecord::version)
    }

    pub(crate) async fn fetch(locks: &LockClient, key: &Key, previous: Option<&Self>) -> Result<Self, Error> {
        let sent = Instant::now();
        let record = locks.get(key).await?;
        Ok(Self::new(record, sent).with_previous(previous))
    }

    /// Polls a record until the liveness of its holder is known, or the policy's time limit has passed.
    pub(crate) async fn watch(locks: &LockClient, key: &Key, policy: WatchPolicy) -> Result<Self, Error> {
        let first = Self::fetch(locks, key, None).await?;
        first.watch_further(locks, key, policy).await
    }

    /// Like [`watch`](Self::watch), with `self` as the first read.
    pub(crate) async fn watch_further(
        mut self,
        locks: &LockClient,
        key: &Key,
        policy: WatchPolicy,
    ) -> Result<Self, Error> {
        let began = self.sent;
        loop {
            if policy.needs_silence {
                self.recorded_age = None;
            }
            let is_decided = match self.liveness() {
                Liveness::Free | Liveness::Silent => true,
                Liveness::Alive => !policy.needs_heartbeat || self.has_changed(),
                Liveness::Unknown => false,
            };
            if is_decided || self.sent.duration_since(began) >= policy.time_limit {
                return Ok(self);
            }

            tokio::time::sleep(WATCH_POLL_PERIOD).await;
            self = Self::fetch(locks, key, Some(&self)).await?;
        }
    }

    /// `Free` and `Silent` describe the time of the read. `Alive` turns into `Unknown` as the read gets older.
    pub(crate) fn liveness(&self) -> Liveness {
        let Some(record) = self.held_record() else { return Liveness::Free };

        // A timestamp slightly in the future is recent too, because even good clocks differ by more than the age of a
        // fresh heartbeat.
        let is_near = |time: Timestamp, now: Timestamp| now.duration_since(time).unsigned_abs() < record.lease();
        let is_recent = |time| is_near(time, Timestamp::now()) && is_near(time, store_time::now());
        let was_seen_writing = self.changed_after.is_some_and(|time| time.elapsed() < record.lease());

        if self.is_expired(record) {
            Liveness::Silent
        } else if was_seen_writing || written_at(record).is_some_and(is_recent) {
            Liveness::Alive
        } else {
            Liveness::Unknown
        }
    }

    /// The record, unless it is released or absent.
    pub(super) fn held_record(&self) -> Option<&LockRecord> {
        self.record.as_deref().filter(|record| !record.is_released())
    }

    /// Whether two reads have found different versions of the record.
    pub(crate) fn has_changed(&self) -> bool {
        self.changed_after.is_some()
    }

    /// Whether the holder has shown a sign of life, and no read has found its lease expired or released since.
    pub(super) fn is_active(&self) -> bool {
        !self.liveness().is_vacant() && (self.was_recent || self.has_changed())
    }

    /// The length of time in which the reads prove that the record was not written.
    pub(super) fn unchanged_for(&self) -> Duration {
        self.sent.saturating_duration_since(self.known_since)
    }

    /// The age of the holder's last write. If the record has no timestamp, this counts from the read that first found
    /// the version.
    pub(super) fn heartbeat_age(&self) -> Duration {
        self.written_ago().unwrap_or_else(|| self.known_since.elapsed())
    }

    /// Whether the lease in `record` had certainly expired at the time of the read.
    fn is_expired(&self, record: &LockRecord) -> bool {
        // If a write was observed, an old timestamp only shows that the holder's clock is wrong. Emulators of DynamoDB
        // accept clocks that are off by more than `MAX_CLOCK_ERROR`.
        let recorded_age = if self.has_changed() { Duration::ZERO } else { self.recorded_age.unwrap_or_default() };
        let silent_for = self.unchanged_for().max(recorded_age.saturating_sub(MAX_CLOCK_ERROR));

        // Candidates wait a quarter of a lease longer for a third-party client, which writes no fencing token.
        let grace = if record.fencing_token().is_some() { Duration::ZERO } else { record.lease() / 4 };
        silent_for >= record.lease().saturating_add(grace)
    }

    /// The age of the holder's last write according to the record's timestamp. The holder's clock may be wrong, so the
    /// age is clamped to the interval in which the reads show that the write happened.
    pub(super) fn written_ago(&self) -> Option<Duration> {
        let by_timestamp = store_time::age(written_at(self.held_record()?)?);
        let age = match self.changed_after {
            Some(changed_after) => by_timestamp.unwrap_or_default().min(changed_after.elapsed()),
            None => by_timestamp?,
        };
        Some(age.max(self.known_since.elapsed()))
    }

    /// The age of the latest moment at which the holder was certainly alive. A heartbeat may arrive late, so unlike
    /// [`written_ago`](Self::written_ago), this may be before a read that did not show the heartbeat yet.
    pub(super) fn alive_ago(&self) -> Option<Duration> {
        let by_timestamp = written_at(self.held_record()?).and_then(store_time::age);
        let by_reads = self.changed_after.map(|changed_after| changed_after.elapsed());
        Some(by_timestamp.or(by_reads)?.max(self.known_since.elapsed()))
    }

    pub(super) fn written_text(&self) -> Option<String> {
        self.written_ago().map(ago)
    }

    /// How long ago the holder acquired the lease. This is counted back from the last write, because both timestamps
    /// come from the holder's clock. So an error of that clock cancels out once a heartbeat has been observed.
    pub(super) fn acquired_ago(&self) -> Option<Duration> {
        let record = self.held_record()?;
        let acquired: Timestamp = record.acquired_at()?.parse().ok()?;
        let Some(written) = written_at(record) else { return store_time::age(acquired) };

        let held_until_write = Duration::try_from(written.duration_since(acquired)).unwrap_or_default();
        Some(held_until_write + self.written_ago()?)
    }
}

fn written_at(record: &LockRecord) -> Option<Timestamp> {
    record.written_at()?.try_into().ok()
}
