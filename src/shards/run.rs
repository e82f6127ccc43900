//! A process in a group: one membership after the other, until it is shut down.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::Mutex;

use super::admin::ShardAdmin;
use super::driver::Driver;
use super::join::join;
use super::local::Local;
use super::plan::{Exit, Rejoin};
use super::shard::Shard;
use super::status::{LocalStatus, ShardMap};
use super::tasks::Work;
use crate::elector::{WorkResult, at_signal};
use crate::error::{Error, ErrorKind};
use crate::lease::{Watchdog, current_runtime};
use crate::telemetry::ShardEvent;

/// A member of a group of shards. Cheap to clone; all clones are the same member.
///
/// The members of a group share its shards evenly. When one joins, leaves or dies, shards move, and the old owner of a
/// [`Shard`] stops before the new one starts. `docs/shards.md` of [the manual](crate#the-manual) has times and limits.
///
/// # Examples
///
/// ```
/// # async fn example(locks: dynamo_elector::LockClient) -> Result<(), dynamo_elector::Error> {
/// use dynamo_elector::shards::Shards;
///
/// let shards = Shards::builder(&locks, "orders").count(256).build()?;
/// shards.shutdown_on_signal()?;
/// shards.run(|shard| async move {
///     println!("this process owns shard {}", shard.name());
///     shard.cancelled().await; // your work, until then
///     Ok(())
/// }).await
/// # }
/// ```
#[derive(Clone)]
pub struct Shards {
    pub(super) local: Arc<Local>,
    /// Locked while it runs.
    pub(super) running: Arc<Mutex<()>>,
}

impl Shards {
    /// Joins the group, and spawns `work` as a task for each shard that this process gets. Returns after a
    /// [shutdown](Self::shutdown) of the member or its lock client. A member that loses its lease joins again.
    ///
    /// Work should go on until its shard is [cancelled](Shard::cancelled). If it returns `Ok` earlier, it starts again
    /// after 1 s. After errors and panics that pause doubles, up to a minute. A member whose shards have all failed
    /// three times in a row leaves them to the others, and joins again later.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::InvalidInput`] if the group has another count, or outside of a tokio runtime.
    /// - [`ErrorKind::Busy`] if this member already runs, and [`ErrorKind::KeeperFailed`].
    /// - At the start, what needs an operator: [`ErrorKind::Refused`] if the group is full,
    ///   [`ErrorKind::MalformedRecord`], [`ErrorKind::NewerFormat`], [`ErrorKind::AccessDenied`] and the like. Later
    ///   it retries, and reports them in its [status](Self::status).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops all work without a drain. The lease is released when the last [`Shard`] is gone, and
    /// the others take over within about a heartbeat.
    pub async fn run<F, Fut>(&self, work: F) -> Result<(), Error>
    where
        F: Fn(Shard) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = WorkResult> + Send + 'static,
    {
        current_runtime("the work of shards runs on a tokio runtime: call run inside of one")?;
        if self.local.closing.is_cancelled() {
            return Ok(());
        }
        let busy = |_| Error::new(ErrorKind::Busy, "this member already runs: build another one to join twice");
        let _running = self.running.try_lock().map_err(busy)?;
        let work: Work = Arc::new(move |shard| work(shard).boxed());
        let watchdog = Arc::new(Watchdog::new(self.local.clock()));
        let result = tokio::select! { biased;
            never = watchdog.feed() => match never {},
            result = self.run_memberships(&work, &watchdog).boxed() => result,
        };
        self.local.group.locks.recorded().await;
        result
    }

    async fn run_memberships(&self, work: &Work, watchdog: &Arc<Watchdog>) -> Result<(), Error> {
        let (local, mut rejoin, mut pause) = (&*self.local, Rejoin::default(), Duration::ZERO);
        loop {
            let (lock, member) = tokio::select! { biased;
                () = local.closing.cancelled() => return Ok(()),
                () = local.group.locks.context().closing.cancelled(), if local.group.locks.is_alive() => return Ok(()),
                joined = tokio::time::sleep(pause).then(|()| join(local, watchdog)) => match joined {
                    Err(error) if error.kind() == ErrorKind::ShutDown => return Ok(()),
                    joined => joined?,
                },
            };
            local.report(ShardEvent::Joined { key: lock.key().to_string() });
            let exit = Driver::new(local, work, &lock, member).drive().await;
            local.report(ShardEvent::Left { reason: exit.reason() });
            if exit == Exit::Regressed {
                let message = format!("the map of {} was deleted or restored: all shards start again", local.label);
                local.store_failed(Error::new(ErrorKind::MalformedRecord, message));
            }
            pause = rejoin.pause(exit, lock.held_for(), local.settings.pace);
            lock.release().await?;
        }
    }

    /// Leaves the group, and waits until [`run`](Self::run) is over. Work goes on for about one poll, so that the next
    /// owners are ready. Then it is cancelled, and each shard moves as soon as it has drained.
    ///
    /// The future of `run` must be polled meanwhile. The work of a shard must not await this: it would wait for itself.
    ///
    /// # Cancel safety
    ///
    /// After the first poll, the member leaves even if the future is dropped.
    pub async fn shutdown(&self) {
        self.local.closing.cancel();
        drop(self.running.lock().await);
    }

    /// [Leaves the group](Self::shutdown) at the first SIGTERM or SIGINT, so that [`run`](Self::run) returns. Otherwise
    /// as [`Elector::shutdown_on_signal`](crate::Elector::shutdown_on_signal).
    ///
    /// # Errors
    ///
    /// As [`termination`](crate::termination).
    ///
    /// # Panics
    ///
    /// As [`termination`](crate::termination).
    pub fn shutdown_on_signal(&self) -> Result<(), Error> {
        let closing = self.local.closing.clone();
        at_signal(closing.clone(), async move || closing.cancel())
    }

    /// What this process does in the group. Sends nothing.
    pub fn status(&self) -> LocalStatus {
        let known = self.local.known.lock();
        LocalStatus {
            slot: known.entry.map(|entry| entry.term.slot.into()),
            state: known.entry.map(|entry| entry.state),
            running: known.running.iter().map(ToString::to_string).collect(),
            failing: known.failing.iter().map(ToString::to_string).collect(),
            last_error: known.last_error.clone(),
        }
    }

    /// The latest map that this member has read, usually within the last poll. Sends nothing.
    pub fn map(&self) -> Option<ShardMap> {
        self.local.known.lock().map.clone()
    }

    /// Reads and changes this group, for example to add named shards.
    pub fn admin(&self) -> ShardAdmin {
        ShardAdmin { group: self.local.group.clone() }
    }
}

impl std::fmt::Debug for Shards {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shards").field("group", &self.local.label).finish_non_exhaustive()
    }
}
