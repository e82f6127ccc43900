//! A group whose work keeps a journal. It fails its test if a shard had two owners, or a fencing token did not rise.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dynamo_elector::EndReason;
use dynamo_elector::shards::{Shard, ShardsBuilder};
use dynamo_elector::testing::{ScriptedGroup, ScriptedMember};
use tokio::time::Instant;

use super::support::{sleep, slow, within};
use crate::exclusion::{Hold, assert_exclusive};

#[derive(Default)]
pub struct Journal {
    /// The terms of each shard. Simulated time stands still between many events, so the clock is their number.
    holds: BTreeMap<String, Vec<Hold<String>>>,
    events: u64,
    /// When the work of each shard last stopped.
    stopped: BTreeMap<String, Instant>,
    pub running: usize,
    pub starts: usize,
    pub last_start: Option<Instant>,
    pub last_reason: Option<EndReason>,
    /// From the stop of a shard to its next start.
    pub longest_gap: Duration,
}

/// Exists for as long as the work of a shard.
struct Working {
    shard: Shard,
    /// Its place among the holds of the shard.
    index: usize,
    journal: Arc<Mutex<Journal>>,
}

impl Working {
    fn begin(shard: Shard, shared: &Arc<Mutex<Journal>>) -> Self {
        let (mut journal, name) = (shared.lock().unwrap(), shard.name());
        journal.events += 1;
        let hold = Hold { until: u64::MAX, ..Hold::at(name.to_owned(), shard.fencing_token(), journal.events) };
        let holds = journal.holds.entry(name.to_owned()).or_default();
        let index = holds.len();
        holds.push(hold);
        if let Some(stopped) = journal.stopped.remove(name) {
            journal.longest_gap = journal.longest_gap.max(stopped.elapsed());
        }
        journal.running += 1;
        journal.starts += 1;
        journal.last_start = Some(Instant::now());
        Self { shard, index, journal: Arc::clone(shared) }
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        let Ok(mut journal) = self.journal.lock() else { return };
        journal.events += 1;
        journal.holds.get_mut(self.shard.name()).unwrap()[self.index].until = journal.events;
        journal.stopped.insert(self.shard.name().to_owned(), Instant::now());
        journal.running -= 1;
        journal.last_reason = self.shard.end_reason();
    }
}

/// The group `g`. Round trips take 10 ms.
pub struct Fleet {
    group: ScriptedGroup,
    journal: Arc<Mutex<Journal>>,
}

impl Fleet {
    /// Work takes 100 ms to drain.
    pub async fn new() -> Self {
        Self::draining_for(100).await
    }

    pub async fn draining_for(millis: u64) -> Self {
        let journal = Arc::new(Mutex::default());
        let shared = Arc::clone(&journal);
        let work = move |shard| {
            let working = Working::begin(shard, &shared);
            async move {
                working.shard.cancelled().await;
                sleep(millis).await;
                Ok(())
            }
        };
        Self { group: ScriptedGroup::new("g", work).await.unwrap(), journal }
    }

    pub async fn start(&self, settings: impl FnOnce(ShardsBuilder) -> ShardsBuilder + Send) -> ScriptedMember {
        let member = self.join(settings).await.unwrap();
        member.faults().set(|_| slow(5, 5));
        member
    }

    /// Starts members in quick succession, and waits until the group has settled.
    pub async fn members<const N: usize>(&self, count: u32) -> [ScriptedMember; N] {
        let mut members = Vec::new();
        for _ in 0..N {
            members.push(self.start(|member| member.count(count)).await);
            sleep(137).await;
        }
        self.settle().await.unwrap();
        members.try_into().unwrap()
    }

    pub fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock().unwrap()
    }

    /// Counts starts and gaps from now on.
    pub fn measure(&self) -> Instant {
        let mut journal = self.journal();
        (journal.starts, journal.longest_gap) = (0, Duration::ZERO);
        Instant::now()
    }

    /// The shards of each member once the group has settled, in ascending order. All of them run.
    pub async fn shares(&self) -> Vec<usize> {
        self.settle().await.unwrap();
        let mut shares: Vec<usize> = self.admin().status().await.unwrap().members.iter().map(|it| it.shards).collect();
        shares.sort_unstable();
        assert_eq!(self.journal().running, shares.iter().sum::<usize>());
        shares
    }
}

impl Deref for Fleet {
    type Target = ScriptedGroup;

    fn deref(&self) -> &ScriptedGroup {
        &self.group
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.journal().holds.values().for_each(|holds| assert_exclusive(holds));
        }
    }
}

/// Waits for at most two minutes.
pub async fn until(holds: impl Fn() -> bool) {
    within(120_000, async {
        while !holds() {
            sleep(10).await;
        }
    })
    .await;
}
