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

pub(crate) use group::{Group, Member, Shard};

/// The pause between two readings of a group. Each reads the map and all members.
const MAX_AGE: Duration = Duration::from_millis(1_500);

/// A group, or why it is not known.
pub(crate) type Reading = Result<Arc<Group>, String>;

#[derive(Debug, Clone)]
pub(crate) struct Groups {
    followed: Arc<Mutex<BTreeMap<String, Arc<Followed>>>>,
    changed: watch::Sender<u64>,
}

#[derive(Debug)]
struct Followed {
    name: String,
    admin: ShardAdmin,
    /// Locked during a reading.
    read_at: tokio::sync::Mutex<Option<Instant>>,
    latest: watch::Sender<Option<Reading>>,
}

impl Groups {
    /// `changed` rises with each reading that differs from the one before.
    pub(super) fn new(changed: watch::Sender<u64>) -> Self {
        Self { followed: Arc::default(), changed }
    }

    /// Follows these groups and no others.
    pub(crate) fn set(&self, locks: &LockClient, groups: impl IntoIterator<Item = (String, Key)>) {
        let mut followed = self.lock();
        let follow = |(name, key): (String, Key)| {
            let admin = ShardAdmin::new(locks, key).ok()?;
            let new = Followed { name: name.clone(), admin, read_at: None.into(), latest: watch::Sender::new(None) };
            let group = followed.remove(&name).unwrap_or_else(|| Arc::new(new));
            Some((name, group))
        };
        *followed = groups.into_iter().filter_map(follow).collect();
    }

    /// Those that have been read, sorted by name.
    pub(crate) fn latest(&self) -> Vec<(String, Reading)> {
        self.lock().values().filter_map(|group| Some((group.name.clone(), group.latest.borrow().clone()?))).collect()
    }

    pub(crate) fn admin(&self, name: &str) -> Option<ShardAdmin> {
        self.lock().get(name).map(|group| group.admin.clone())
    }

    /// Waits for the table if the last reading is old. `None` if there is no such group.
    pub(crate) async fn read(&self, name: &str) -> Option<Reading> {
        let group = self.lock().get(name).cloned()?;
        self.refresh(&group, &mut *group.read_at.lock().await).await;
        group.latest.borrow().clone()
    }

    /// Reads the groups that are due. That goes on if the result is dropped.
    pub(crate) fn review(&self) -> tokio::task::JoinHandle<()> {
        let (groups, all) = (self.clone(), self.lock().values().cloned().collect::<Vec<_>>());
        tokio::spawn(async move {
            for group in all {
                if let Ok(mut read_at) = group.read_at.try_lock() {
                    groups.refresh(&group, &mut read_at).await;
                }
            }
        })
    }

    async fn refresh(&self, group: &Followed, read_at: &mut Option<Instant>) {
        if read_at.is_some_and(|at| at.elapsed() < MAX_AGE) {
            return;
        }
        let status = group.admin.status().await.map_err(|error| error.to_string());
        let reading = Some(status.map(|status| Arc::new(Group::new(&group.name, &status))));
        *read_at = Some(Instant::now());
        if group.latest.send_replace(reading.clone()) != reading {
            self.changed.send_modify(|number| *number += 1);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Followed>>> {
        self.followed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads a group after each member has sent a heartbeat, or its lease has expired. The client remembers that.
pub(crate) async fn verified(locks: &LockClient, name: &str) -> Result<Group, Error> {
    let admin = ShardAdmin::new(locks, name)?;
    let slots: Vec<_> = admin.status().await?.members.iter().map(|member| records::slot(name, member.slot)).collect();
    futures::future::try_join_all(slots.iter().map(|slot| super::verify::latest(locks, slot))).await?;
    Ok(Group::new(name, &admin.status().await?))
}

/// Adds a problem if no member sends a heartbeat. One is enough, since a member that lives evicts those that do not.
pub(crate) async fn check_life(locks: &LockClient, group: &mut Group) -> Result<(), Error> {
    if !group.problems.is_empty() || group.shards.iter().all(|shard| shard.slot.is_none()) {
        return Ok(());
    }
    let slots: Vec<_> = group.members.iter().map(|member| records::slot(&group.name, member.slot)).collect();
    let mut answers: FuturesUnordered<_> = slots.iter().map(|slot| super::verify::changes_soon(locks, slot)).collect();
    while let Some(has_changed) = answers.try_next().await? {
        if has_changed {
            return Ok(());
        }
    }
    group.problems.push("No member has sent a heartbeat for half a lease. Start a member.".to_owned());
    Ok(())
}

/// What matters most, if something is wrong.
pub(crate) fn problem(reading: &Reading) -> Option<&String> {
    reading.as_ref().map_or_else(Some, |group| group.problems.first())
}

/// Adds the groups to the headline of the elections, if there are any.
pub(crate) fn headline(of_elections: String, has_elections: bool, groups: &[(String, Reading)]) -> String {
    let troubled: Vec<_> = groups.iter().filter(|(_, reading)| problem(reading).is_some()).collect();
    let of_groups = match troubled[..] {
        [] if has_elections || groups.is_empty() => return of_elections,
        [] => "No shard needs attention".to_owned(),
        [(name, _)] => format!("The shards of {name} need attention"),
        _ => format!("{} groups of shards need attention", troubled.len()),
    };
    if has_elections { format!("{of_groups}. {of_elections}") } else { of_groups }
}
