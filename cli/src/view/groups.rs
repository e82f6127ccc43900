//! Reads and caches the state of shard groups. A group is read only while a page or `top` displays it.

mod group;
pub(crate) mod records;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::shards::ShardAdmin;
use dynamo_elector::{Error, Key, LockClient};
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::liveness::{Liveness, RecordRead, WatchPolicy};
use super::mark::Mark;
use super::read_progress::{Patience, ReadFailure, ReadProgress};
pub(crate) use group::{Group, Member, Shard};

/// How long the cached state of a group is used. Each refresh reads the map and the records of all members.
pub(crate) const MAX_AGE: Duration = Duration::from_millis(1_500);
/// A group that was last read longer ago than this is shown as unknown.
const STALE_AFTER: Duration = Duration::from_secs(6);

/// The state of a group, or the message that says why the state is unknown.
pub(crate) type GroupReadResult = Result<Arc<Group>, String>;

#[derive(Debug, Clone)]
pub(crate) struct TrackedGroups {
    groups: Arc<Mutex<BTreeMap<String, Arc<TrackedGroup>>>>,
    changed: watch::Sender<u64>,
}

#[derive(Debug)]
struct TrackedGroup {
    name: String,
    key: Key,
    locks: LockClient,
    admin: ShardAdmin,
    /// The last read of each member's record, by slot. This mutex is held while the group is read.
    slot_reads: tokio::sync::Mutex<BTreeMap<u32, RecordRead>>,
    latest: watch::Sender<Option<(Instant, GroupReadResult)>>,
    progress: ReadProgress,
}

impl TrackedGroup {
    async fn read(&self, slot_reads: &mut BTreeMap<u32, RecordRead>) -> Result<Group, Error> {
        let began = Instant::now();
        let mut status = self.admin.status().await?;
        // If this process was suspended during the read, the responses are old, and leases may only seem expired.
        if began.elapsed() > MAX_AGE && status.members.iter().any(|member| member.is_expired) {
            status = self.admin.status().await?;
        }

        let mut group = Group::new(&self.name, &status);
        if !group.problems.is_empty() || !group.has_owners() {
            return Ok(group);
        }

        // One live member is enough to trust the map, because that member evicts the dead members.
        for &Member { slot, .. } in &group.members {
            let key = records::with_partition(&self.key, &records::slot_name(self.key.partition(), slot));
            let read = RecordRead::fetch(&self.locks, &key, slot_reads.get(&slot)).await?;
            slot_reads.insert(slot, read.clone());
            if read.liveness() == Liveness::Alive {
                return Ok(group);
            }
        }
        group.doubt_members();
        Ok(group)
    }

    fn has_recent_read(&self) -> bool {
        self.latest.borrow().as_ref().is_some_and(|(at, _)| at.elapsed() <= STALE_AFTER)
    }

    /// `None` until the group has been read for the first time.
    fn latest_result(&self) -> Option<GroupReadResult> {
        if let Some(failure) = self.progress.failure() {
            return Some(Err(unreadable_text(&failure)));
        }

        let (at, result) = self.latest.borrow().clone()?;
        if at.elapsed() > STALE_AFTER && result.is_ok() {
            let ago = crate::output::ago(at.elapsed());
            return Some(Err(format!("It was last read {ago}, so its state is unknown")));
        }
        Some(result)
    }
}

impl TrackedGroups {
    /// The counter in `changed` is incremented whenever a read finds that a group has changed.
    pub(super) fn new(changed: watch::Sender<u64>) -> Self {
        Self { groups: Arc::default(), changed }
    }

    /// Tracks exactly these groups. A group that is already tracked keeps its cached state.
    pub(crate) fn set(&self, locks: &LockClient, groups: impl IntoIterator<Item = (String, Key)>) {
        let groups: BTreeMap<_, _> = groups.into_iter().collect();
        self.groups.lock().retain(|name, _| groups.contains_key(name));
        self.add(locks, groups);
    }

    /// Tracks these groups too.
    pub(super) fn add(&self, locks: &LockClient, groups: impl IntoIterator<Item = (String, Key)>) {
        let mut tracked = self.groups.lock();
        for (name, key) in groups {
            let Ok(admin) = ShardAdmin::new(locks, key.clone()) else { continue };
            tracked.entry(name.clone()).or_insert_with(|| {
                Arc::new(TrackedGroup {
                    name,
                    key,
                    locks: locks.clone(),
                    admin,
                    slot_reads: tokio::sync::Mutex::default(),
                    latest: watch::Sender::new(None),
                    progress: ReadProgress::default(),
                })
            });
        }
    }

    /// The cached state of each group that has been read, sorted by name.
    pub(crate) fn latest(&self) -> Vec<(String, GroupReadResult)> {
        self.groups.lock().values().filter_map(|group| Some((group.name.clone(), group.latest_result()?))).collect()
    }

    /// Whether the cached state of the group `name` shows a shard with an owner.
    pub(super) fn has_owners(&self, name: &str) -> bool {
        let latest = self.groups.lock().get(name).and_then(|group| group.latest_result());
        latest.is_some_and(|result| result.is_ok_and(|group| group.has_owners()))
    }

    /// The [age](ReadProgress::age) of each group whose name is wanted.
    pub(super) fn ages(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Option<Duration>> {
        let age = |group: &Arc<TrackedGroup>| {
            let read_at = group.latest.borrow().as_ref().map(|(at, _)| *at);
            group.progress.age(read_at)
        };
        self.groups.lock().values().filter(|group| is_wanted(&group.name)).map(age).collect()
    }

    pub(crate) fn admin(&self, name: &str) -> Option<ShardAdmin> {
        self.groups.lock().get(name).map(|group| group.admin.clone())
    }

    /// Returns the state of a group, and reads the table first if the cache is old. `None` if there is no such group.
    pub(crate) async fn read(&self, name: &str) -> Option<GroupReadResult> {
        let group = self.groups.lock().get(name).cloned()?;
        self.refresh(&group, &mut *group.slot_reads.lock().await).await;
        group.latest.borrow().clone().map(|(_, result)| result)
    }

    /// Like [`read`](Self::read), but does not wait for a read that is overdue.
    pub(crate) async fn read_for_page(&self, name: &str) -> Option<GroupReadResult> {
        let group = self.groups.lock().get(name).cloned()?;
        // The read has its own task, so that it goes on when the page stops waiting.
        let (this, read) = (self.clone(), Arc::clone(&group));
        let task = tokio::spawn(async move { this.refresh_unless_busy(&read).await });
        let until_read = async {
            _ = task.await;
            drop(group.slot_reads.lock().await);
        };

        group.progress.wait_for_page(Patience::GROUP, until_read).await;
        let no_response = || Err(unreadable_text(&ReadFailure::no_response(Instant::now())));
        Some(group.latest_result().unwrap_or_else(no_response))
    }

    /// Like [`read_for_page`](Self::read_for_page), for each group that has no recent read.
    pub(crate) async fn wait_for_unread(&self) {
        let unread: Vec<_> = self.groups.lock().values().filter(|group| !group.has_recent_read()).cloned().collect();
        futures::future::join_all(unread.iter().map(|group| self.read_for_page(&group.name))).await;
    }

    /// Starts a task that reads each group whose cached state is old. Dropping the handle does not cancel the task.
    pub(crate) fn refresh_due(&self) -> tokio::task::JoinHandle<()> {
        let this = self.clone();
        let groups: Vec<_> = self.groups.lock().values().cloned().collect();
        tokio::spawn(async move {
            futures::future::join_all(groups.iter().map(|group| this.refresh_unless_busy(group))).await;
        })
    }

    /// Like [`refresh_due`](Self::refresh_due), for one group.
    pub(super) fn refresh_soon(&self, name: &str) {
        let Some(group) = self.groups.lock().get(name).cloned() else { return };
        let this = self.clone();
        tokio::spawn(async move { this.refresh_unless_busy(&group).await });
    }

    /// Does nothing if another task is already reading the group.
    async fn refresh_unless_busy(&self, group: &TrackedGroup) {
        if let Ok(mut slot_reads) = group.slot_reads.try_lock() {
            self.refresh(group, &mut slot_reads).await;
        }
    }

    async fn refresh(&self, group: &TrackedGroup, slot_reads: &mut BTreeMap<u32, RecordRead>) {
        if group.latest.borrow().as_ref().is_some_and(|(at, _)| at.elapsed() < MAX_AGE) {
            return;
        }

        let in_flight = group.progress.begin(Patience::GROUP);
        let read = group.read(slot_reads).await.map(Arc::new).map_err(|error| ReadFailure::from(&error));
        let result = read.clone().map_err(|failure| unreadable_text(&failure));
        let before = group.latest.send_replace(Some((Instant::now(), result.clone())));
        in_flight.end(read.err());

        if before.is_none_or(|(at, before)| before != result || at.elapsed() > STALE_AFTER) {
            self.changed.send_modify(|count| *count += 1);
        }
    }
}

/// Returns `group` unchanged if no shard has an owner, or if any member is alive. Otherwise no member is left to evict
/// the dead members from the map, so the group is read again with [`read_verified`].
pub(crate) async fn verify_unless_member_alive(
    locks: &LockClient,
    group: Group,
    policy: WatchPolicy,
) -> Result<Group, Error> {
    if !group.has_owners() {
        return Ok(group);
    }

    let slots: Vec<_> = group.members.iter().map(|member| member.slot).collect();
    let is_alive = |(_, liveness): (u32, Liveness)| std::future::ready(liveness == Liveness::Alive);
    if watch_slots(locks, &group.name, slots, policy).try_any(is_alive).await? {
        return Ok(group);
    }
    read_verified(locks, &group.name, WatchPolicy::FOR_HEARTBEAT).await
}

/// Watches each member until it has sent a heartbeat or its lease has expired, and then reads the group.
pub(crate) async fn read_verified(locks: &LockClient, name: &str, policy: WatchPolicy) -> Result<Group, Error> {
    let admin = ShardAdmin::new(locks, name)?;
    let slots = admin.status().await?.members.into_iter().map(|member| member.slot);
    let liveness_by_slot: BTreeMap<_, _> = watch_slots(locks, name, slots, policy).try_collect().await?;

    let mut status = admin.status().await?;
    for member in &mut status.members {
        if liveness_by_slot.get(&member.slot) == Some(&Liveness::Silent) {
            member.is_expired = true;
        }
    }
    Ok(Group::new(name, &status))
}

fn watch_slots(
    locks: &LockClient,
    group: &str,
    slots: impl IntoIterator<Item = u32>,
    policy: WatchPolicy,
) -> FuturesUnordered<impl Future<Output = Result<(u32, Liveness), Error>>> {
    let watch_slot = |slot| async move {
        let key = Key::new(records::slot_name(group, slot));
        let read = RecordRead::watch(locks, &key, policy).await?;
        Ok::<_, Error>((slot, read.liveness()))
    };
    slots.into_iter().map(watch_slot).collect()
}

fn unreadable_text(failure: &ReadFailure) -> String {
    format!("The group can't be read, so its state is unknown: {failure}")
}

pub(crate) fn mark(result: &GroupReadResult) -> Mark {
    match result {
        Err(_) => Mark::Unknown,
        Ok(group) if !group.problems.is_empty() => Mark::Problem,
        Ok(group) if group.names("paused").is_some() => Mark::Paused,
        Ok(_) => Mark::Healthy,
    }
}

/// The group's most important problem, or the reason why the group could not be read.
pub(crate) fn problem(result: &GroupReadResult) -> Option<&String> {
    match result {
        Ok(group) => group.problems.first().map(|problem| &problem.what),
        Err(message) => Some(message),
    }
}
