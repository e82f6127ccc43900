//! What a client knows about the records that it has read, across acquisitions (R12).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use super::fencing::FencingTokens;
use crate::clock::Clock;
use crate::error::{Error, Occupant};
use crate::protocol::{Absence, KnownKey, Moment, SentAt, Verdict, Version};
use crate::store::{Key, LeaseFormat, LockRecord, PastTerm, Use};

/// How many records a client caches by default that no acquisition follows. An evicted record costs a read. If its
/// holder is dead, the full lease must be waited out again, as by a process that has just started.
pub(crate) const DEFAULT_CACHED_RECORDS: usize = 16_384;

/// The records that a client has read, up to `capacity`. The lock is held only while one is accessed.
#[derive(Debug)]
pub(crate) struct RecordCache {
    records: Mutex<Records>,
    capacity: usize,
    clock: Clock,
}

/// Boxed, because the nodes of the tree are half empty.
type Records = BTreeMap<Key, Box<CachedRecord>>;

/// What this client knows about one key, across acquisitions (R12).
#[derive(Debug, Default)]
pub(crate) struct CachedRecord {
    pub(crate) known: KnownKey<Error>,
    /// How the record writes durations; this client writes them back in the same format.
    pub(crate) format: Option<LeaseFormat>,
    /// An election of another name keeps its schedule or history under this key.
    pub(super) is_side_record: bool,
    /// The record has additional attributes.
    pub(super) has_attributes: bool,
    /// Whose claim may have to move the data of a lock, and so must read the latest version itself.
    pub(super) movers: Movers,
    /// The last term in the record, for the history of its election.
    pub(super) seen: Option<Box<SeenTerm>>,
    /// For those who wait for a release of this client.
    pub(super) news: Option<Arc<Notify>>,
    /// The acquisitions that follow the record.
    pub(super) followers: usize,
    /// How often this client has acquired the key, for scripted elections. The count wraps around.
    #[cfg(feature = "test-util")]
    pub(crate) acquisitions: u16,
    last_used: Moment,
    /// By how much the clock had gone back in total at the last use.
    clock_set_back: u64,
}

/// A set of uses.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Movers {
    lock: bool,
    election: bool,
}

impl Movers {
    pub(super) fn of(record: &LockRecord) -> Self {
        let mover = record.data_to_move().map(|(mover, _)| mover);
        Self { lock: mover == Some(Use::Lock), election: mover == Some(Use::Election) }
    }

    /// A write of this client may leave data for the other use that no read has shown. What was left for its own use may
    /// still be there, since a release can take back a claim that was never applied.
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
        // In this order: this reading of the clock notices that it went back.
        cached.last_used = self.clock.now();
        let set_back = self.clock.total_set_back();
        if set_back != std::mem::replace(&mut cached.clock_set_back, set_back) {
            cached.known.observation.restart_wait(cached.last_used);
        }
        read(cached)
    }

    /// The same without caching a new record.
    pub(super) fn peek<T>(&self, key: &Key, read: impl FnOnce(&CachedRecord) -> T) -> Option<T> {
        self.records().get(key).map(|cached| read(cached))
    }
}

/// A lock that was tried for within this time, or within ten leases, is likely to be tried for again.
const RETRY_WINDOW: Duration = Duration::from_secs(600);

/// Evicts half of the records that no acquisition follows.
///
/// Locks that are free, or are no longer tried for, go first, least recently used first: evicting them costs only a
/// read. Then go held locks, those with the latest expiry first. So a client that occasionally tries for a dead lock
/// takes it over in the end, however many other records it reads meanwhile (R12).
fn evict(all: &mut Records, now: Moment) {
    let idle = all.iter().filter(|(_, cached)| cached.followers == 0);
    let mut idle: Vec<_> = idle.map(|(key, cached)| (cached.eviction_order(now), key.clone())).collect();
    idle.sort_unstable_by_key(|(order, _)| *order);
    for (_, key) in idle.iter().take(idle.len().div_ceil(2)) {
        all.remove(key);
    }
}

/// The smallest one is evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EvictionOrder {
    /// Free, or no longer tried for; with the time of its last use.
    Idle(Moment),
    /// Held and tried for; with the time at which the lease expires.
    Expected(std::cmp::Reverse<Moment>),
}

impl CachedRecord {
    /// What keeps a caller from the lock. `is_own`: this client has an acquisition whose release is not over.
    pub(super) fn occupant(&self, is_own: bool, fencing: FencingTokens, now: Moment) -> Occupant {
        let absence = if fencing == FencingTokens::Disabled { Absence::Free } else { Absence::WaitsOutLease };
        match self.known.observation.verdict(now, absence) {
            _ if self.known.observation.is_paused() => Occupant::Pause,
            _ if is_own => Occupant::ThisClient,
            Verdict::Free { .. } => Occupant::Nobody,
            Verdict::Unknown | Verdict::HeldUntil(_) | Verdict::Paused | Verdict::Blocked(_) => Occupant::OtherClient,
        }
    }

    /// The owner name in the record, unless it was released.
    pub(super) fn holder(&self) -> Option<String> {
        let seen = self.seen.as_deref().filter(|_| self.known.observation.held_until().is_some())?;
        seen.term.as_ref().map(|term| term.owner.clone())
    }

    fn eviction_order(&self, now: Moment) -> EvictionOrder {
        let lease = self.known.observation.wait().unwrap_or_default();
        match self.known.observation.held_until() {
            Some(until) if now.since(self.last_used) < RETRY_WINDOW.max(lease.saturating_mul(10)) => {
                EvictionOrder::Expected(std::cmp::Reverse(until))
            }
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
        if let (Some(term), Some(known)) = (&mut term, known.as_deref())
            && let Some(before) = &known.term
            && (&term.owner, &term.acquired_at) == (&before.owner, &before.acquired_at)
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

    /// A term of this client, whose release has left this version.
    pub(super) fn released(version: Version, term: Option<PastTerm>) -> Box<Self> {
        Box::new(Self { version, is_released: true, term, last_read: Moment::default() })
    }

    /// The term that ends with a claim on this version.
    pub(super) fn replaced_by_claim_on(&self, version: &Version) -> Option<PastTerm> {
        self.term.clone().filter(|_| self.version == *version)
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
        assert!(all.contains_key(&Key::new("k100")) && !all.contains_key(&Key::new("k1")));
        assert_eq!(all.len(), 51);
        let mut busy: Records = (0..10_u64).map(|n| (Key::new(format!("k{n}")), cached(n, 1))).collect();
        evict(&mut busy, now);
        assert_eq!(busy.len(), 10);
    }

    /// A client tries for a dead lock occasionally, and reads more records in between than the cache can hold.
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
            // No client has tried for it for longer than the retry window.
            evict(&mut all, second(700));
            assert!(!all.contains_key(&dead));
        }
    }
}
