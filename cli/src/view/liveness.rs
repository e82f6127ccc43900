//! Does the holder of a record live? Every view takes its answer from here.
//!
//! A record names its holder long after that process has died, and a viewer that was cut off or suspended has missed what
//! happened meanwhile. So life and death both need evidence, and without it the answer is [`Liveness::Unknown`].
//!
//! A [`RecordRead`] judges reads of the record. A [`StatusTracker`] extends that to an election that an observer or an elector follows.

mod status_tracker;

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Error, Key, LockClient, LockRecord};
use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;

pub(super) use status_tracker::{LeaseEnd, ObservedLease, StatusTracker};

use crate::output::{ago, store_time};

/// The usual time between the reads of a record that is watched.
pub(crate) const PAUSE: Duration = Duration::from_millis(250);
/// How long a query watches a record: longer than the lease of any `--timing`, also with a third-party holder.
pub(crate) const WATCH_TIME_LIMIT: Duration = Duration::from_secs(40);
/// AWS refuses the requests of a machine whose clock is further off, so no holder that writes has a larger error.
const CLOCK_ERROR: Duration = Duration::from_secs(15 * 60);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// The record is released, or there is none.
    Free,
    /// Its holder has written within the last lease.
    Alive,
    /// Its holder has written nothing for a whole lease. It has died or can't write: the record does not tell which.
    Silent,
    #[default]
    Unknown,
}

impl Liveness {
    /// What one record shows by itself.
    pub(crate) fn of(record: &LockRecord) -> Self {
        RecordRead::of(record).liveness()
    }

    /// The same for the verbs that change a record and print it without watching it. Scripts rely on `held` there for
    /// holders that write no time, such as older releases.
    pub(crate) fn after_change(record: &LockRecord) -> Self {
        match Self::of(record) {
            Self::Unknown if record.written_at().is_none() => Self::Alive,
            liveness => liveness,
        }
    }

    /// Whether it is certain that nobody leads.
    pub(crate) fn is_vacant(self) -> bool {
        matches!(self, Self::Free | Self::Silent)
    }
}

/// One strongly consistent read of a record, and what it adds to the reads before it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RecordRead {
    pub(crate) record: Option<Arc<LockRecord>>,
    pub(super) sent: Instant,
    /// When this version was first received.
    known_since: Instant,
    /// An earlier read, which was sent at this time, found another version.
    changed_after: Option<Instant>,
    /// The age of the last write when the read was sent, by the time in the record.
    recorded_age: Option<Duration>,
    /// From the time in the record until the read was sent, even if the holder's clock is evidently wrong.
    pub(super) sent_after_write: Option<SignedDuration>,
    /// The time in this version was recent when the version was read.
    was_recent: bool,
}

/// How long [`RecordRead::settle`] reads on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WatchPolicy {
    /// A recent time in the record does not count as a sign of life.
    pub(crate) needs_heartbeat: bool,
    /// An old time in the record does not count as a sign of death.
    pub(crate) needs_silence: bool,
    pub(crate) time_limit: Duration,
}

impl WatchPolicy {
    /// One read, if the time in the record is recent or very old.
    pub(crate) const IN_DOUBT: Self =
        Self { needs_heartbeat: false, needs_silence: false, time_limit: WATCH_TIME_LIMIT };
    /// Until a heartbeat or the end of the lease, however long that takes.
    pub(crate) const TO_BE_CERTAIN: Self =
        Self { needs_heartbeat: true, needs_silence: true, time_limit: Duration::MAX };
    /// The same, unless the time in the record is very old.
    pub(crate) const FOR_HEARTBEAT: Self = Self { needs_silence: false, ..Self::TO_BE_CERTAIN };
}

impl RecordRead {
    /// The time since `sent` proves no silence: this process may have been suspended while an old answer waited for it.
    pub(super) fn new(record: Option<LockRecord>, sent: Instant) -> Self {
        let (received, unchanged) = (Instant::now(), record.as_ref().map(LockRecord::unchanged_for));
        let known_since = unchanged.and_then(|time| received.checked_sub(time)).unwrap_or(received);
        let age = record.as_ref().and_then(written_at).and_then(store_time::age);
        let recorded_age = age.map(|age| age.saturating_sub(sent.elapsed()));
        let sent_at = store_time::now().checked_sub(sent.elapsed()).ok();
        let sent_after_write =
            record.as_ref().and_then(written_at).and_then(|time| Some(sent_at?.duration_since(time)));

        let record = record.map(Arc::new);
        let mut look =
            Self { record, sent, known_since, changed_after: None, recorded_age, sent_after_write, was_recent: false };
        look.was_recent = look.liveness() == Liveness::Alive;
        look
    }

    pub(super) fn of(record: &LockRecord) -> Self {
        Self::new(Some(record.clone()), Instant::now())
    }

    /// Adds what an earlier look at the same key has shown.
    pub(super) fn after(mut self, before: Option<&Self>) -> Self {
        let Some(before) = before else { return self };
        if before.record.as_deref().map(LockRecord::version) == self.record.as_deref().map(LockRecord::version) {
            self.known_since = self.known_since.min(before.known_since);
            self.changed_after = self.changed_after.max(before.changed_after);
            self.was_recent |= before.was_recent;
        } else {
            self.changed_after = self.changed_after.max(Some(before.sent));
        }
        self
    }

    pub(crate) async fn fetch(locks: &LockClient, key: &Key, before: Option<&Self>) -> Result<Self, Error> {
        let sent = Instant::now();
        Ok(Self::new(locks.get(key).await?, sent).after(before))
    }

    /// Reads a record until its verdict is known, or the patience is over.
    pub(crate) async fn watch(locks: &LockClient, key: &Key, watch: WatchPolicy) -> Result<Self, Error> {
        Self::fetch(locks, key, None).await?.watch_further(locks, key, watch).await
    }

    /// The same after a first read.
    pub(crate) async fn watch_further(
        mut self,
        locks: &LockClient,
        key: &Key,
        watch: WatchPolicy,
    ) -> Result<Self, Error> {
        let began = self.sent;
        loop {
            self.recorded_age = self.recorded_age.filter(|_| !watch.needs_silence);
            let is_settled = match self.liveness() {
                Liveness::Free | Liveness::Silent => true,
                Liveness::Alive => !watch.needs_heartbeat || self.has_changed(),
                Liveness::Unknown => false,
            };
            if is_settled || self.sent.duration_since(began) >= watch.time_limit {
                return Ok(self);
            }
            tokio::time::sleep(PAUSE).await;
            self = Self::fetch(locks, key, Some(&self)).await?;
        }
    }

    /// `Free` and `Silent` are as old as the read. `Alive` turns into `Unknown` with time.
    pub(crate) fn liveness(&self) -> Liveness {
        let Some(record) = self.held() else { return Liveness::Free };
        // A time shortly ahead counts too, because even good clocks differ by more than the age of a fresh heartbeat.
        let is_near = |time: Timestamp, now: Timestamp| now.duration_since(time).unsigned_abs() < record.lease();
        let is_recent = |time| is_near(time, Timestamp::now()) && is_near(time, store_time::now());
        let was_seen_writing = self.changed_after.is_some_and(|time| time.elapsed() < record.lease());
        match self.overdue() {
            Some(_) => Liveness::Silent,
            None if was_seen_writing || written_at(record).is_some_and(is_recent) => Liveness::Alive,
            None => Liveness::Unknown,
        }
    }

    /// The record, unless it is released.
    pub(super) fn held(&self) -> Option<&LockRecord> {
        self.record.as_deref().filter(|record| !record.is_released())
    }

    /// Whether two reads have found different versions.
    pub(crate) fn has_changed(&self) -> bool {
        self.changed_after.is_some()
    }

    /// Whether the holder has shown a sign of life, and no read has found its lease expired since.
    pub(super) fn is_active(&self) -> bool {
        !self.liveness().is_vacant() && (self.was_recent || self.has_changed())
    }

    /// For how long the reads prove that nothing was written.
    pub(super) fn unchanged_for(&self) -> Duration {
        self.sent.saturating_duration_since(self.known_since)
    }

    /// The age of the holder's last write. A write without a time counts from the read that found it.
    pub(super) fn heartbeat_age(&self) -> Duration {
        self.written_ago().unwrap_or_else(|| self.known_since.elapsed())
    }

    /// For how long the lease had been over at the time of the read, at least.
    fn overdue(&self) -> Option<Duration> {
        let record = self.held()?;
        let seen = self.unchanged_for();
        // Emulators accept any clock. A write that was seen shows that an old time is wrong.
        let recorded = self.recorded_age.filter(|_| !self.has_changed()).unwrap_or_default();
        // As a candidate does, this waits a quarter longer for a third-party client, which has no fencing token.
        let grace = if record.fencing_token().is_some() { Duration::ZERO } else { record.lease() / 4 };
        seen.max(recorded.saturating_sub(CLOCK_ERROR)).checked_sub(record.lease().saturating_add(grace))
    }

    /// The age of the holder's last write, by its clock as far as the reads allow that.
    pub(super) fn written_ago(&self) -> Option<Duration> {
        let by_clock = store_time::age(written_at(self.held()?)?);
        let bounded = self.changed_after.map(|time| by_clock.unwrap_or_default().min(time.elapsed()));
        Some(bounded.or(by_clock)?.max(self.known_since.elapsed()))
    }

    pub(super) fn written_text(&self) -> Option<String> {
        self.written_ago().map(ago)
    }

    /// Counted back from the last write, which has the same clock. So one seen heartbeat cancels the error of that clock.
    pub(super) fn acquired_ago(&self) -> Option<Duration> {
        let record = self.held()?;
        let acquired: Timestamp = record.acquired_at()?.parse().ok()?;
        let Some(written) = written_at(record) else { return store_time::age(acquired) };
        Some(Duration::try_from(written.duration_since(acquired)).unwrap_or_default() + self.written_ago()?)
    }
}

fn written_at(record: &LockRecord) -> Option<Timestamp> {
    record.written_at()?.try_into().ok()
}
