//! Settings of a member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::group::{Group, check_name, check_size, invalid};
use super::local::{Local, Settings};
use super::plan::{Pace, Set};
use super::run::Shards;
use super::text::{MAX_SHARDS, MAX_WEIGHT};
use crate::error::Error;
use crate::lease::{WATCHDOG_PERIOD, obstacle};
use crate::lock::{LockClient, host_name};
use crate::store::{Key, check_text};
use crate::telemetry::{ShardEvent, ShardGauges};

/// Each heartbeat pays for the whole record.
const MAX_ADVERTISED_BYTES: usize = 512;
/// Shares are uneven for this long, so a longer delay is taken for a mistake.
const MAX_REBALANCE_DELAY: Duration = Duration::from_secs(86_400);
/// On a busy machine the watchdog may be fed this late.
const MIN_WATCHDOG_TIMEOUT: Duration = WATCHDOG_PERIOD.saturating_mul(4);

/// Builds a [`Shards`]. Set either a [`count`](Self::count) or [`initial_names`](Self::initial_names).
#[must_use = "a builder does nothing until it is built"]
pub struct ShardsBuilder {
    locks: LockClient,
    group: Key,
    count: Option<u32>,
    names: Option<BTreeSet<String>>,
    settings: Settings,
}

impl Shards {
    /// Builds a member of `group`. Processes that use the same name in one table share its shards.
    pub fn builder(locks: &LockClient, group: impl Into<Key>) -> ShardsBuilder {
        let (lease, poll) = (locks.timing().lease(), locks.timing().poll());
        let settings = Settings {
            name: host_name(),
            advertised: Vec::new(),
            weight: 1,
            max: None,
            pace: Pace { lease, poll, drain: Duration::from_secs(5), rebalance_delay: Duration::from_secs(10) },
            watchdog_timeout: Duration::from_secs(30),
        };
        ShardsBuilder { locks: locks.clone(), group: group.into(), count: None, names: None, settings }
    }
}

impl ShardsBuilder {
    /// Numbered shards, from 0 to `count - 1`. All members need the same count, and it never changes.
    pub fn count(mut self, count: u32) -> Self {
        self.count = Some(count);
        self
    }

    /// Named shards, which [`ShardAdmin`](super::ShardAdmin) adds and removes. These names count only if this process
    /// creates the group, so an old replica never undoes a change. The list may be empty.
    pub fn initial_names(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.names = Some(names.into_iter().map(Into::into).collect());
        self
    }

    /// Members get shards in proportion to their weights, from 1 to 1,000. Default: 1.
    pub fn weight(mut self, weight: u32) -> Self {
        self.settings.weight = weight;
        self
    }

    /// The most shards that this member takes. Shards for which no member has room do not run. Default: no limit.
    pub fn max_shards(mut self, max: u32) -> Self {
        self.settings.max = Some(max).filter(|max| *max as usize <= MAX_SHARDS);
        self
    }

    /// What others read as [`MemberStatus::advertised`](super::MemberStatus::advertised), usually an address. At most
    /// 512 bytes.
    pub fn advertise(mut self, data: impl Into<Vec<u8>>) -> Self {
        self.settings.advertised = data.into();
        self
    }

    /// The name under which operators see this member. At most 256 bytes. Default: the name of the host.
    pub fn member_name(mut self, name: impl Into<String>) -> Self {
        self.settings.name = name.into();
        self
    }

    /// How long work may wind down after it was cancelled. Then it is dropped. Default: 5 s.
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.settings.pace.drain = timeout;
        self
    }

    /// For how long this member takes only shards that need a new owner anyway. Default: 10 s.
    ///
    /// If a deploy stops an old process within this time of starting its replacement, each shard moves only once.
    pub fn rebalance_delay(mut self, delay: Duration) -> Self {
        self.settings.pace.rebalance_delay = delay;
        self
    }

    /// Gives the lease up if [`Shards::run`] is not polled for this long, as
    /// [`ElectorBuilder::watchdog_timeout`](crate::ElectorBuilder::watchdog_timeout). From 2 s. Default: 30 s.
    pub fn watchdog_timeout(mut self, time: Duration) -> Self {
        self.settings.watchdog_timeout = time;
        self
    }

    /// Checks the settings. Sends nothing.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`](crate::ErrorKind::InvalidInput) for a setting out of its range, for too many names,
    /// and for a lock client without fencing tokens or heartbeats.
    pub fn build(self) -> Result<Shards, Error> {
        self.check()?;
        let Self { locks, group, count, names, settings } = self;
        let set = match (count, names) {
            (Some(count), None) => Set::Numbered(count as usize),
            (None, Some(names)) => Set::Named(names.into_iter().map(Arc::from).collect()),
            _ => return Err(invalid("shards have either numbers or names: set one of count and initial_names")),
        };
        check_size(&set)?;
        let (label, group) = (group.to_string().into(), Group::new(&locks, group)?);
        let local = Local { group, label, set, settings, closing: CancellationToken::new(), known: Mutex::default() };
        local.report(ShardEvent::Gauges(ShardGauges::default()));
        Ok(Shards { local: Arc::new(local), running: Arc::default() })
    }

    fn check(&self) -> Result<(), Error> {
        let client = &self.locks.context().settings;
        let Settings { name, advertised, weight, max, pace, watchdog_timeout } = &self.settings;
        check_text("the member name", name)?;
        self.names.iter().flatten().try_for_each(|name| check_name(name))?;
        Err(invalid(if let Some(error) = obstacle(client.fencing, client.lease_format, true) {
            format!("shards need fencing tokens, and {error}")
        } else if !self.locks.renews() {
            "this lock client sends no heartbeats: build the member on one without heartbeats(false)".to_owned()
        } else if !(1..=MAX_WEIGHT).contains(weight) {
            format!("a member can't have the weight {weight}: choose 1 to {MAX_WEIGHT}")
        } else if *max == Some(0) {
            "a member with a limit of 0 shards would do nothing: choose 1 or more".to_owned()
        } else if advertised.len() > MAX_ADVERTISED_BYTES {
            format!("the member advertises {} bytes: at most {MAX_ADVERTISED_BYTES}", advertised.len())
        } else if pace.rebalance_delay > MAX_REBALANCE_DELAY {
            format!("a rebalance delay of {:?} leaves shares uneven for as long: at most a day", pace.rebalance_delay)
        } else if *watchdog_timeout < MIN_WATCHDOG_TIMEOUT {
            format!("a watchdog timeout of {watchdog_timeout:?} is too short: at least {MIN_WATCHDOG_TIMEOUT:?}")
        } else {
            return Ok(());
        }))
    }
}

impl std::fmt::Debug for ShardsBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Without the advertised data, which may be secret.
        f.debug_struct("ShardsBuilder").field("group", &self.group).finish_non_exhaustive()
    }
}
