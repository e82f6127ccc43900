//! Groups of shards. A group is read only while somebody looks at it.

mod group;
pub(crate) mod records;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::shards::ShardAdmin;
use dynamo_elector::{Error, Key, LockClient};
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::Instant;

use super::liveness::{Liveness, RecordRead, WatchPolicy};
use super::problem::Problem;
pub(crate) use group::{Group, Member, Shard};

/// The pause between two readings of a group. Each reads the map and all members.
const MAX_AGE: Duration = Duration::from_millis(1_500);
/// An older reading says nothing about the present.
const STALE: Duration = Duration::from_secs(6);

/// A group, or why it is not known.
pub(crate) type GroupReadResult = Result<Arc<Group>, String>;

#[derive(Debug, Clone)]
pub(crate) struct TrackedGroups {
    followed: Arc<Mutex<BTreeMap<String, Arc<TrackedGroup>>>>,
    changed: watch::Sender<u64>,
}

#[derive(Debug)]
struct TrackedGroup {
    name: String,
    key: Key,
    locks: LockClient,
    admin: ShardAdmin,
    /// The last look at each member's slot. Locked during a reading.
    looks: tokio::sync::Mutex<BTreeMap<u32, RecordRead>>,
    latest: watch::Sender<Option<(Instant, GroupReadResult)>>,
}

impl TrackedGroup {
    async fn read(&self, looks: &mut BTreeMap<u32, RecordRead>) -> Result<Group, Error> {
        let (began, mut status) = (Instant::now(), self.admin.status().await?);
        // This process may have been suspended with old answers, in which leases would seem expired.
        if began.elapsed() > MAX_AGE && status.members.iter().any(|member| member.is_expired) {
            status = self.admin.status().await?;
        }
        let mut group = Group::new(&self.name, &status);
        if !group.problems.is_empty() || !group.has_owners() {
            return Ok(group);
        }
        // One member is enough, since a member that lives evicts those that do not.
        for &Member { slot, .. } in &group.members {
            let key = records::beside(&self.key, &records::slot(self.key.partition(), slot));
            let look = RecordRead::fetch(&self.locks, &key, looks.get(&slot)).await?;
            looks.insert(slot, look.clone());
            if look.liveness() == Liveness::Alive {
                return Ok(group);
            }
        }
        group.problems.push(Problem::new("No heartbeat of a member was seen, so all may be dead"));
        Ok(group)
    }
}

impl TrackedGroups {
    /// `changed` rises with each reading that differs from the one before.
    pub(super) fn new(changed: watch::Sender<u64>) -> Self {
        Self { followed: Arc::default(), changed }
    }

    /// Follows these groups and no others.
    pub(crate) fn set(&self, locks: &LockClient, groups: impl IntoIterator<Item = (String, Key)>) {
        let mut followed = self.lock();
        let follow = |(name, key): (String, Key)| {
            let (admin, locks) = (ShardAdmin::new(locks, key.clone()).ok()?, locks.clone());
            let (looks, latest) = (BTreeMap::new().into(), watch::Sender::new(None));
            let new = TrackedGroup { name: name.clone(), key, locks, admin, looks, latest };
            let group = followed.remove(&name).unwrap_or_else(|| Arc::new(new));
            Some((name, group))
        };
        *followed = groups.into_iter().filter_map(follow).collect();
    }

    /// Those that have been read, sorted by name.
    pub(crate) fn latest(&self) -> Vec<(String, GroupReadResult)> {
        let latest = |group: &Arc<TrackedGroup>| {
            let (at, reading) = group.latest.borrow().clone()?;
            let stale =
                || Err(format!("It was last read {}, so its state is unknown.", crate::output::ago(at.elapsed())));
            Some((group.name.clone(), if at.elapsed() > STALE && reading.is_ok() { stale() } else { reading }))
        };
        self.lock().values().filter_map(latest).collect()
    }

    pub(crate) fn admin(&self, name: &str) -> Option<ShardAdmin> {
        self.lock().get(name).map(|group| group.admin.clone())
    }

    /// Waits for the table if the last reading is old. `None` if there is no such group.
    pub(crate) async fn read(&self, name: &str) -> Option<GroupReadResult> {
        let group = self.lock().get(name).cloned()?;
        self.refresh(&group, &mut *group.looks.lock().await).await;
        group.latest.borrow().clone().map(|(_, reading)| reading)
    }

    /// Reads the groups that are due. That goes on if the result is dropped.
    pub(crate) fn refresh_due(&self) -> tokio::task::JoinHandle<()> {
        let (groups, all) = (self.clone(), self.lock().values().cloned().collect::<Vec<_>>());
        tokio::spawn(async move {
            let mut readings = Vec::new();
            for group in &all {
                if let Ok(mut looks) = group.looks.try_lock() {
                    let groups = &groups;
                    readings.push(async move { groups.refresh(group, &mut looks).await });
                }
            }
            futures::future::join_all(readings).await;
        })
    }

    async fn refresh(&self, group: &TrackedGroup, looks: &mut BTreeMap<u32, RecordRead>) {
        if group.latest.borrow().as_ref().is_some_and(|(at, _)| at.elapsed() < MAX_AGE) {
            return;
        }
        let reading = group.read(looks).await.map(Arc::new).map_err(|error| error.to_string());
        let before = group.latest.send_replace(Some((Instant::now(), reading.clone())));
        if before.is_none_or(|(at, before)| before != reading || at.elapsed() > STALE) {
            self.changed.send_modify(|number| *number += 1);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<TrackedGroup>>> {
        self.followed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The group as it was read, if `watch` finds a member alive. Otherwise nobody evicts the dead, so it is [`read_verified`].
pub(crate) async fn verify_unless_member_alive(
    locks: &LockClient,
    group: Group,
    watch: WatchPolicy,
) -> Result<Group, Error> {
    let is_alive = |(_, liveness): (u32, Liveness)| std::future::ready(liveness == Liveness::Alive);
    let slots: Vec<_> = group.members.iter().map(|member| member.slot).collect();
    if !group.has_owners() || watch_slots(locks, &group.name, slots, watch).try_any(is_alive).await? {
        return Ok(group);
    }
    read_verified(locks, &group.name, WatchPolicy::FOR_HEARTBEAT).await
}

/// Reads a group after each member has sent a heartbeat, or its lease has expired.
pub(crate) async fn read_verified(locks: &LockClient, name: &str, watch: WatchPolicy) -> Result<Group, Error> {
    let admin = ShardAdmin::new(locks, name)?;
    let slots = admin.status().await?.members.into_iter().map(|member| member.slot);
    let verdicts: BTreeMap<_, _> = watch_slots(locks, name, slots, watch).try_collect().await?;
    let mut status = admin.status().await?;
    for member in &mut status.members {
        member.is_expired |= verdicts.get(&member.slot) == Some(&Liveness::Silent);
    }
    Ok(Group::new(name, &status))
}

fn watch_slots(
    locks: &LockClient,
    group: &str,
    slots: impl IntoIterator<Item = u32>,
    watch: WatchPolicy,
) -> FuturesUnordered<impl Future<Output = Result<(u32, Liveness), Error>>> {
    let liveness = |slot| async move {
        Ok::<_, Error>((slot, RecordRead::watch(locks, &Key::new(records::slot(group, slot)), watch).await?.liveness()))
    };
    slots.into_iter().map(liveness).collect()
}

/// What matters most, if something is wrong.
pub(crate) fn problem(reading: &GroupReadResult) -> Option<&String> {
    reading.as_ref().map_or_else(Some, |group| group.problems.first().map(|problem| &problem.what))
}
