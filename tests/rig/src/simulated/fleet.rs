//! A group of shard members whose work is recorded in a journal. When the group is dropped, it fails the test if a
//! shard had two owners at once, or if a fencing token did not rise.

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

/// When the work of each shard started and stopped.
#[derive(Default)]
pub struct Journal {
    /// The terms of each shard. Many events happen at the same simulated time, so a term's bounds are event numbers.
    holds: BTreeMap<String, Vec<Hold<String>>>,
    /// The number of starts and stops so far.
    events: u64,
    /// When the work of each shard last stopped.
    stopped: BTreeMap<String, Instant>,
    /// The number of shards whose work is running.
    pub running: usize,
    pub starts: usize,
    pub last_start: Option<Instant>,
    pub last_reason: Option<EndReason>,
    /// The longest time from the stop of a shard's work to its next start.
    pub longest_gap: Duration,
}

/// The work of a shard owns this guard, which records the work's start and stop in the journal.
struct WorkGuard {
    shard: Shard,
    /// The index of this term in the shard's list in `Journal::holds`.
    index: usize,
    journal: Arc<Mutex<Journal>>,
}

impl WorkGuard {
    fn begin(shard: Shard, shared: &Arc<Mutex<Journal>>) -> Self {
        let mut journal = shared.lock().unwrap();
        let name = shard.name();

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

impl Drop for WorkGuard {
    fn drop(&mut self) {
        let Ok(mut journal) = self.journal.lock() else { return };

        journal.events += 1;
        journal.holds.get_mut(self.shard.name()).unwrap()[self.index].until = journal.events;

        journal.stopped.insert(self.shard.name().to_owned(), Instant::now());
        journal.running -= 1;
        journal.last_reason = self.shard.end_reason();
    }
}

/// The members of the shard group `g`. Each request of a member takes 10 ms.
pub struct Fleet {
    group: ScriptedGroup,
    journal: Arc<Mutex<Journal>>,
    created_at: Caller,
}

impl Fleet {
    /// Creates a group without members, whose work takes 100 ms to drain.
    #[track_caller]
    pub fn new() -> impl Future<Output = Self> {
        Self::draining_for(100)
    }

    /// Creates a group without members, whose work takes `millis` to drain.
    #[track_caller]
    pub fn draining_for(millis: u64) -> impl Future<Output = Self> {
        let caller = Caller::capture();
        let journal = Arc::new(Mutex::default());
        let shared = Arc::clone(&journal);
        let work = move |shard| {
            let guard = WorkGuard::begin(shard, &shared);
            async move {
                guard.shard.cancelled().await;
                sleep(millis).await;
                Ok(())
            }
        };

        async move {
            let group = caller.expect(ScriptedGroup::new("g", work).await, "create the group");
            Self { group, journal, created_at: caller }
        }
    }

    /// Starts one member.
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

    /// Starts `N` members of a group with `count` shards in quick succession, and waits until no shard is left to move.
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

    /// Resets the journal's `starts` and `longest_gap`, and returns the present time.
    pub fn measure(&self) -> Instant {
        let mut journal = self.journal();
        journal.starts = 0;
        journal.longest_gap = Duration::ZERO;
        Instant::now()
    }

    /// Waits until no shard is left to move, and returns how many shards each member owns, in ascending order. Fails
    /// the test unless the work of exactly that many shards is running.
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

/// Waits until `holds` returns true, or fails the test after two minutes.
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
