//! What a client knows about the records that it has read, across acquisitions (R12).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use super::fencing::FencingTokens;
use crate::clock::Clock;
use crate::error::{Error, Occupant};
use crate::protocol::{Absence, KnownKey, Moment, SentAt, Verdict, Version};
use crate::store::{DataMove, Key, LeaseFormat, LockRecord, PastTerm, Use};

/// The default capacity of the cache. An evicted record costs a read. If its holder is dead, the client must also wait
/// out the full lease again, like a process that has just started.
pub(crate) const DEFAULT_CACHED_RECORDS: usize = 16_384;

/// The records that a client has read. Beyond `capacity`, it evicts records that no acquisition follows. The mutex is
/// held only while one record is accessed.
#[derive(Debug)]
pub(crate) struct RecordCache {
    records: Mutex<Records>,
    capacity: usize,
    clock: Clock,
}

/// The records are boxed, because the nodes of the tree are half empty, and each empty slot has the size of a value.
type Records = BTreeMap<Key, Box<CachedRecord>>;

/// What this client knows about one key, across acquisitions (R12).
#[derive(Debug, Default)]
pub(crate) struct CachedRecord {
    pub(crate) known: KnownKey<Error>,
    /// How the record writes durations; this client writes them back in the same format.
    pub(crate) format: Option<LeaseFormat>,
    /// Whether an election of another name keeps its schedule or history under this key.
    pub(super) is_side_record: bool,
    /// Whether the record has additional attributes.
    pub(super) has_attributes: bool,
    /// Whether the client has warned that a caller did not wait for a holder that looks dead.
    pub(super) has_warned: bool,
    /// When a caller's read last showed the lock held by another client.
    pub(super) other_holder_seen_at: Option<Moment>,
    /// Until then no further long wait for this lock is logged.
    pub(super) next_wait_log: Moment,
    /// The kinds of claims that may have to move a lock's data in the record. The cache does not keep that data, so
    /// such a claim must read the latest version itself.
    pub(super) movers: Movers,
    /// The last term in the record, for the history of its election.
    pub(super) seen: Option<Box<SeenTerm>>,
    /// Notified when a release of this key by this client changes. `None` until a task waits for that.
    pub(super) release_changed: Option<Arc<Notify>>,
    /// How many acquisitions follow the record. It is not evicted while there are any.
    pub(super) followers: usize,
    /// How often this client has acquired the key, for scripted elections. The count wraps around.
    #[cfg(feature = "test-util")]
    pub(crate) acquisitions: u16,
    last_used: Moment,
    /// By how much the clock had gone back in total at the last use.
    clock_set_back: u64,
}

/// Whether a claim for a lock, and whether a claim for an election, may have to move a lock's data. See
/// [`LockRecord::data_move`].
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Movers {
    lock: bool,
    election: bool,
}

impl Movers {
    pub(super) fn of(record: &LockRecord) -> Self {
        let mover = record.data_move().map(DataMove::mover);
        Self { lock: mover == Some(Use::Lock), election: mover == Some(Use::Election) }
    }

    /// Notes a write of this client, which may leave data that a claim for the other use must move.
    ///
    /// The flag of the writer's own use stays as it is. That data may still be unmoved, because the write may be a
    /// release that takes back a claim which was never applied.
    pub(super) fn after_write(&mut self, writer: Use) {
        match writer {
            Use::Lock => self.election = true,
            Use::Election => self.lock = true,
        }
    }

    pub(super) fn contains(self, mover: Use) -> bool {
        match mover {
            Use::Lock => self.lock,
            Use::Election => self.election,
        }
    }
}

impl RecordCache {
    pub(super) fn new(capacity: usize, clock: Clock) -> Self {
        Self { records: Mutex::default(), capacity, clock }
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `read` on the cached record of `key`, and caches it if it is new.
    pub(super) fn with<T>(&self, key: &Key, read: impl FnOnce(&mut CachedRecord) -> T) -> T {
        let mut records = self.records();
        let cached = match records.get_mut(key) {
            Some(cached) => cached,
            None => {
                if records.len() >= self.capacity {
                    evict(&mut records, self.clock.now());
                }
                records.entry(key.clone()).or_default()
            }
        };

        // The time is read first, because it is `now` that notices that the clock has gone back.
        cached.last_used = self.clock.now();
        let set_back = self.clock.total_set_back();
        if set_back != cached.clock_set_back {
            // R9: the elapsed time is unknown, so the wait for the holder's lease begins again.
            cached.clock_set_back = set_back;
            cached.known.observation.restart_wait(cached.last_used);
        }

        read(cached)
    }

    /// Runs `read` on the cached record of `key`. Returns `None`, and caches nothing, if there is no such record.
    pub(super) fn peek<T>(&self, key: &Key, read: impl FnOnce(&CachedRecord) -> T) -> Option<T> {
        self.records().get(key).map(|cached| read(cached))
    }
}

/// If a caller has tried to acquire a lock within this time, or within ten leases, it is likely to try again.
const RETRY_WINDOW: Duration = Duration::from_secs(600);

/// Evicts half of the records that no acquisition follows.
///
/// Locks that are free, or that no caller has tried recently, go first, least recently used first, because evicting
/// them costs only a read. Held locks go next, those with the latest expiry first. So a client that occasionally tries
/// to acquire a dead holder's lock takes it over in the end, however many other records it reads meanwhile (R12).
fn evict(all: &mut Records, now: Moment) {
    let idle = all.iter().filter(|(_, cached)| cached.followers == 0);
    let mut idle: Vec<_> = idle.map(|(key, cached)| (cached.eviction_order(now), key.clone())).collect();
    idle.sort_unstable_by_key(|(order, _)| *order);

    for (_, key) in idle.iter().take(idle.len().div_ceil(2)) {
        all.remove(key);
    }
}

/// The rank of a record in an eviction. The record with the smallest rank is evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EvictionOrder {
    /// The lock is free, or no caller has tried it recently. The value is the time of its last use.
    Idle(Moment),
    /// The lock is held, and a caller is likely to try it again. The value is when its lease expires.
    AwaitsExpiry(std::cmp::Reverse<Moment>),
}

impl CachedRecord {
    /// Who has kept the lock from the caller that `began` to wait at that moment. `is_own` says whether this client has
    /// an acquisition of the lock whose release is not over.
    pub(super) fn occupant(&self, is_own: bool, fencing: FencingTokens, began: Moment, now: Moment) -> Occupant {
        if self.known.observation.is_paused() {
            return Occupant::Pause;
        }
        if is_own {
            let has_waited_for_other = self.other_holder_seen_at.is_some_and(|seen_at| seen_at >= began);
            return if has_waited_for_other { Occupant::ThisClientAfterOther } else { Occupant::ThisClient };
        }

        let absence = if fencing == FencingTokens::Disabled { Absence::Free } else { Absence::WaitsOutLease };
        match self.known.observation.verdict(now, absence) {
            Verdict::Free { .. } => Occupant::Nobody,
            Verdict::Unknown | Verdict::HeldUntil(_) | Verdict::Paused | Verdict::Blocked(_) => Occupant::OtherClient,
        }
    }

    /// The owner name in the record, unless it was released.
    pub(super) fn holder(&self) -> Option<String> {
        let is_held = self.known.observation.held_until().is_some();
        if !is_held {
            return None;
        }
        let term = self.seen.as_ref()?.term.as_ref()?;
        Some(term.owner.clone())
    }

    fn eviction_order(&self, now: Moment) -> EvictionOrder {
        let lease = self.known.observation.wait().unwrap_or_default();
        let was_tried_recently = now.since(self.last_used) < RETRY_WINDOW.max(lease.saturating_mul(10));
        match self.known.observation.held_until() {
            Some(until) if was_tried_recently => EvictionOrder::AwaitsExpiry(std::cmp::Reverse(until)),
            Some(_) | None => EvictionOrder::Idle(self.last_used),
        }
    }
}

/// The last term that a client has seen in a record. The next leader adds it to the history.
#[derive(Debug, Clone)]
pub(super) struct SeenTerm {
    version: Version,
    is_released: bool,
    /// `None` if the record shows a claim that was taken back.
    term: Option<PastTerm>,
    /// When the latest read that found this version was sent.
    last_read: Moment,
}

impl SeenTerm {
    /// Updates `known`, the term that was seen before, with a record that was just read. `wall_time` converts a moment
    /// to the time since 1970.
    pub(super) fn update(
        known: &mut Option<Box<Self>>,
        record: &LockRecord,
        sent: SentAt,
        received: Moment,
        wall_time: impl Fn(Moment) -> Duration,
    ) {
        if let Some(known) = known
            && known.version.as_str() == record.version()
            && known.is_released == record.is_released()
        {
            known.last_read = sent.0;
            return;
        }

        let mut term = PastTerm::of(record);
        if let Some(term) = &mut term
            && let Some(known) = known.as_deref()
            && let Some(previous) = &known.term
            && term.owner == previous.owner
            && term.acquired_at == previous.acquired_at
        {
            // The holder was alive when it sent its last heartbeat. That may have been long before this read, because
            // an outage can delay the heartbeat or hide it.
            let alive_at = match record.last_heartbeat_time() {
                // The holder's clock may be ahead.
                Some(heartbeat) => heartbeat.min(wall_time(received)),
                None => wall_time(known.last_read),
            };
            term.was_alive_at(&Clock::text_of(alive_at));
        }

        let version = record.observed().version;
        *known = Some(Box::new(Self { version, is_released: record.is_released(), term, last_read: sent.0 }));
    }

    /// A term of this client that has ended with a release. `version` is the version that the release has written.
    pub(super) fn released(version: Version, term: Option<PastTerm>) -> Box<Self> {
        Box::new(Self { version, is_released: true, term, last_read: Moment::default() })
    }

    /// The term that ends with a claim on this version.
    pub(super) fn replaced_by_claim_on(&self, version: &Version) -> Option<PastTerm> {
        if self.version == *version { self.term.clone() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{Consistency, ObservedRecord, Plan, ReadResult, ReceivedAt, SentAt, Version, Writer};

    #[test]
    fn unfollowed_observations_are_evicted_oldest_first() {
        let now = Moment::from_nanos(1_000);
        let cached = |last_used, followers| {
            Box::new(CachedRecord { last_used: Moment::from_nanos(last_used), followers, ..CachedRecord::default() })
        };
        let mut all: Records = (1..=100_u64).map(|n| (Key::new(format!("k{n}")), cached(n, 0))).collect();
        all.insert(Key::new("followed"), cached(0, 1));
        evict(&mut all, now);
        assert!(all.contains_key(&Key::new("followed")), "a followed record is never evicted");
        assert!(all.contains_key(&Key::new("k100")), "{:?}", all.keys());
        assert!(!all.contains_key(&Key::new("k1")), "{:?}", all.keys());
        assert_eq!(all.len(), 51);
        let mut busy: Records = (0..10_u64).map(|n| (Key::new(format!("k{n}")), cached(n, 1))).collect();
        evict(&mut busy, now);
        assert_eq!(busy.len(), 10);
    }

    /// A client occasionally tries a dead holder's lock, and reads more records in between than the cache can hold.
    #[test]
    fn observation_of_expired_lock_is_not_evicted_early() {
        let second = |n: u64| Moment::from_nanos(n * 1_000_000_000);
        let held = |at: Moment, released| {
            let mut known = KnownKey::default();
            let version = Version::new("v");
            let (lease, writer) = (Duration::from_secs(10), Writer::Ours);
            let (plan, instructions) = (Plan::default(), None);
            let observed =
                ObservedRecord { version, lease, released, writer, fencing_token: Some(1), plan, instructions };
            known.observation.observe(ReadResult::Record(observed), SentAt(at), ReceivedAt(at), Consistency::Strong);
            Box::new(CachedRecord { known, last_used: at, ..CachedRecord::default() })
        };
        for released in [false, true] {
            let dead = Key::new("dead");
            let mut all = BTreeMap::from([(dead.clone(), held(second(1), false))]);
            for n in 2..17_000 {
                if all.len() >= DEFAULT_CACHED_RECORDS {
                    evict(&mut all, second(2));
                }
                all.insert(Key::new(format!("k{n}")), held(second(2), released));
            }
            assert!(all.len() <= DEFAULT_CACHED_RECORDS && all.contains_key(&dead), "released: {released}");
            // The dead holder's lock has not been tried for longer than the retry window.
            evict(&mut all, second(700));
            assert!(!all.contains_key(&dead));
        }
    }
}
