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

#[derive(Default)]
pub struct Journal {
    /// The latest fencing token of each shard, and when its work stopped.
    latest: BTreeMap<String, (u64, Option<Instant>)>,
    violations: Vec<String>,
    pub running: usize,
    pub starts: usize,
    pub last_start: Option<Instant>,
    pub last_reason: Option<EndReason>,
    /// From the stop of a shard to its next start.
    pub longest_gap: Duration,
}

/// Exists for as long as the work of a shard.
struct Working(Shard, Arc<Mutex<Journal>>);

impl Working {
    fn begin(shard: Shard, shared: &Arc<Mutex<Journal>>) -> Self {
        let (mut journal, token) = (shared.lock().unwrap(), shard.fencing_token());
        match journal.latest.insert(shard.name().to_owned(), (token, None)) {
            Some((earlier, Some(stopped))) if earlier < token => {
                journal.longest_gap = journal.longest_gap.max(stopped.elapsed());
            }
            Some(before) => journal.violations.push(format!("{shard:?} starts after {before:?}")),
            None => {}
        }
        journal.running += 1;
        journal.starts += 1;
        journal.last_start = Some(Instant::now());
        Self(shard, Arc::clone(shared))
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        let Ok(mut journal) = self.1.lock() else { return };
        journal.latest.get_mut(self.0.name()).unwrap().1 = Some(Instant::now());
        journal.running -= 1;
        journal.last_reason = self.0.end_reason();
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
                working.0.cancelled().await;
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
            assert_eq!(self.journal().violations.first(), None);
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
