//! A group whose work keeps a journal. It fails its test if a shard had two owners, or a fencing token did not rise.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dynamo_elector::EndReason;
use dynamo_elector::shards::{Shard, ShardsBuilder};
use dynamo_elector::testing::{ScriptedGroup, ScriptedMember};
use tokio::time::Instant;

use super::caller::Caller;
use super::support::{drop_after, sleep, slow};
use crate::exclusion::{Hold, violations};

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
    created_at: Caller,
}

impl Fleet {
    /// Work takes 100 ms to drain.
    #[track_caller]
    pub fn new() -> impl Future<Output = Self> {
        Self::draining_for(100)
    }

    #[track_caller]
    pub fn draining_for(millis: u64) -> impl Future<Output = Self> {
        let caller = Caller::capture();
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

        async move {
            let group = caller.expect(ScriptedGroup::new("g", work).await, "create the group");
            Self { group, journal, created_at: caller }
        }
    }

    #[track_caller]
    pub fn start(
        &self,
        settings: impl FnOnce(ShardsBuilder) -> ShardsBuilder + Send,
    ) -> impl Future<Output = ScriptedMember> {
        self.start_for(Caller::capture(), settings)
    }

    async fn start_for(
        &self,
        caller: Caller,
        settings: impl FnOnce(ShardsBuilder) -> ShardsBuilder + Send,
    ) -> ScriptedMember {
        let member = caller.expect(self.join(settings).await, "start a member");
        member.faults().set(|_| slow(5, 5));
        member
    }

    /// Starts members in quick succession, and waits until the group has settled.
    #[track_caller]
    pub fn members<const N: usize>(&self, count: u32) -> impl Future<Output = [ScriptedMember; N]> {
        let caller = Caller::capture();
        async move {
            let mut members = Vec::new();
            for _ in 0..N {
                members.push(self.start_for(caller, |member| member.count(count)).await);
                sleep(137).await;
            }

            caller.expect(self.settle().await, "wait until the group has settled");
            members.try_into().unwrap()
        }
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
    #[track_caller]
    pub fn shares(&self) -> impl Future<Output = Vec<usize>> {
        let caller = Caller::capture();
        async move {
            caller.expect(self.settle().await, "wait until the group has settled");
            let status = caller.expect(self.admin().status().await, "read the status of the group");
            let mut shares: Vec<usize> = status.members.iter().map(|member| member.shards).collect();
            shares.sort_unstable();

            let running = self.journal().running;
            if running != shares.iter().sum::<usize>() {
                caller.fail(format_args!("the members own {shares:?} shards, but the work of {running} is running"));
            }
            shares
        }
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
        // A second panic would abort all tests.
        if std::thread::panicking() {
            return;
        }

        let found: Vec<_> = self.journal().holds.values().flat_map(|holds| violations(holds)).collect();
        if !found.is_empty() {
            let lines: Vec<String> = found.iter().map(ToString::to_string).collect();
            self.created_at.fail(format_args!("a shard of this group was not exclusive:\n{}", lines.join("\n")));
        }
    }
}

/// Waits for at most two minutes.
#[track_caller]
pub fn until(holds: impl Fn() -> bool) -> impl Future<Output = ()> {
    let caller = Caller::capture();
    async move {
        let wait = async {
            while !holds() {
                sleep(10).await;
            }
        };
        if drop_after(120_000, wait).await.is_none() {
            caller.fail("the condition was still false after 120 s");
        }
    }
}
