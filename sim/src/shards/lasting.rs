//! The kinds of lasting trouble, and the scenario that each seed of the sweep draws. Times are in milliseconds.

use std::sync::Arc;

use fastrand::Rng;

use crate::shard_plan::ShardSet;

pub(super) const MAX_MEMBERS: usize = 8;

/// Trouble that affects one member affects node 0. After a process has died, a new process starts on its node after
/// [`Scenario::restart_delay`].
#[derive(Debug, Clone, Copy)]
pub(super) enum Trouble {
    /// All members are cut off from the table, again and again.
    TableOutages { up: u64, down: u64 },
    /// One member is cut off from the table, again and again.
    FlakyNetwork { up: u64, down: u64 },
    /// A random process is killed once in each period, as when spot instances are reclaimed.
    SpotKills { every: u64 },
    /// All processes are killed, `step` apart. After `pause` the next deploy begins.
    KillDeploys { step: u64, pause: u64 },
    /// A release whose processes die after `dies_after` is deployed to one node after the other, `step` apart. After
    /// `length` it is rolled back.
    BadRelease { step: u64, dies_after: u64, length: u64 },
    /// The process on one node dies whenever it has run for `up`.
    CrashLoop { up: u64 },
    /// Work fails on one node. With `spares_one`, one shard on that node has no traffic, and so does not fail. With
    /// `is_silent`, the failing work returns `Ok` without having saved a checkpoint.
    BrokenHost { fails_after: u64, spares_one: bool, is_silent: bool },
    /// The work of one shard kills each process that runs it, for example by exhausting its memory.
    Killer { shard: usize, kills_after: u64 },
    /// The work of one shard returns an error on every node.
    Poison { shard: usize, fails_after: u64 },
    /// All work fails at once for a while, because a service that it depends on is down.
    WorkOutage { length: u64 },
    /// The work of each shard is productive, but fails whenever it has run for this time.
    RareFailures { every: u64 },
    /// All members are replaced at once, with a map of this size.
    LargeDeploy { kilobytes: usize },
}

/// The names of the kinds of trouble. A kind is identified by its index here.
pub(super) const KINDS: [&str; 13] = [
    "table outages",
    "flaky network",
    "spot kills",
    "deploys by SIGKILL",
    "bad release",
    "crash loop",
    "broken host",
    "shard that kills",
    "poison shard",
    "shared outage",
    "rare failures",
    "two kinds",
    "three kinds",
];
/// The kinds from this index on are mixtures of several troubles.
const FIRST_MIXED_KIND: usize = 11;
/// Mixtures are drawn from this many of the first kinds.
const MIXABLE_KINDS: usize = 8;

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(super) members: usize,
    pub(super) shards: usize,
    pub(super) names: Names,
    /// The limit on the shards of each member.
    pub(super) max_shards: Option<u32>,
    pub(super) saves_checkpoints: bool,
    pub(super) restart_delay: u64,
    pub(super) troubles: Vec<Trouble>,
}

/// The pattern of the shards' names, which determines their order in the map.
#[derive(Debug, Clone, Copy)]
pub(super) enum Names {
    Numbers,
    /// `tenant/kind`, with this many kinds of shard for each tenant.
    TenantFirst(usize),
    /// `kind/tenant`, with this many kinds of shard for each tenant.
    KindFirst(usize),
}

/// Draws from a log-uniform distribution, so that each order of magnitude is tried equally often.
#[allow(clippy::cast_possible_truncation, reason = "all values are below a million")]
fn log_uniform(rng: &mut Rng, min: u32, max: u32) -> u32 {
    let ratio = f64::from(max) / f64::from(min);
    (f64::from(min) * ratio.powf(rng.f64())).round() as u32
}

/// A period or a delay, from 2 to 120 s.
fn time(rng: &mut Rng) -> u64 {
    log_uniform(rng, 2_000, 120_000).into()
}

/// As [`time`], but one in four is between `min` and 2 s, because programs often fail at once, and are restarted at
/// once.
fn delay(rng: &mut Rng, min: u32) -> u64 {
    if rng.u8(..4) == 0 { log_uniform(rng, min, 2_000).into() } else { time(rng) }
}

impl Scenario {
    /// Consecutive seeds have 1, 2 … [`MAX_MEMBERS`] members, so that the sweep tries each size equally often.
    pub(super) fn draw(kind: usize, seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed.wrapping_mul(KINDS.len() as u64).wrapping_add(kind as u64));
        let members = 1 + usize::try_from(seed % MAX_MEMBERS as u64).unwrap_or(0);
        let shards_per_member = log_uniform(rng, 1, 64);
        let shards = members * shards_per_member as usize;

        let mut kinds = vec![kind];
        if kind >= FIRST_MIXED_KIND {
            kinds = (0..MIXABLE_KINDS).collect();
            rng.shuffle(&mut kinds);
            kinds.truncate(2 + kind - FIRST_MIXED_KIND);
        }

        let per_tenant = rng.usize(2..=8);
        let saves_checkpoints = rng.bool();
        let patterns = [Names::Numbers, Names::Numbers, Names::TenantFirst(per_tenant), Names::KindFirst(per_tenant)];
        let limits = [None, None, None, None, Some(shards_per_member), Some(shards_per_member * 2)];

        Self {
            members,
            shards,
            names: patterns[rng.usize(..4)],
            max_shards: limits[rng.usize(..6)],
            saves_checkpoints,
            restart_delay: delay(rng, 200),
            troubles: kinds.into_iter().map(|kind| Trouble::draw(kind, shards, saves_checkpoints, rng)).collect(),
        }
    }

    /// Sixty members, so that the writes of the map could fill its partition.
    pub(super) fn large_deploy(seed: u64) -> Self {
        let troubles = vec![Trouble::LargeDeploy { kilobytes: Rng::with_seed(seed).usize(20..=60) }];
        Self {
            members: 60,
            shards: 20,
            names: Names::Numbers,
            max_shards: None,
            saves_checkpoints: false,
            restart_delay: 0,
            troubles,
        }
    }

    /// Each name ends with `#` and the number of its shard, by which the simulator identifies the shard.
    pub(super) fn shard_set(&self) -> ShardSet {
        let name = |number: usize| match self.names {
            Names::Numbers => None,
            Names::TenantFirst(kinds) => Some(format!("{:03}/{}#{number}", number / kinds, number % kinds)),
            Names::KindFirst(kinds) => Some(format!("{}/{:03}#{number}", number % kinds, number / kinds)),
        };
        let names: Option<Vec<Arc<str>>> = (0..self.shards).map(|number| name(number).map(Arc::from)).collect();

        let Some(mut names) = names else { return ShardSet::Numbered(self.shards) };
        names.sort();
        ShardSet::Named(names)
    }

    /// The shard that can't work anywhere.
    pub(super) fn bad_shard(&self) -> Option<usize> {
        self.troubles.iter().find_map(|trouble| match trouble {
            Trouble::Killer { shard, .. } | Trouble::Poison { shard, .. } => Some(*shard),
            _ => None,
        })
    }
}

impl Trouble {
    fn draw(kind: usize, shards: usize, saves_checkpoints: bool, rng: &mut Rng) -> Self {
        // A third of the deploys replace all processes at once.
        let step = if rng.u8(..3) == 0 { 0 } else { time(rng) };

        match kind {
            0 => Self::TableOutages { up: time(rng), down: time(rng) },
            1 => Self::FlakyNetwork { up: time(rng), down: time(rng) },
            2 => Self::SpotKills { every: time(rng) },
            3 => Self::KillDeploys { step, pause: time(rng) },
            4 => Self::BadRelease { step, dies_after: time(rng), length: rng.u64(60_000..400_000) },
            5 => Self::CrashLoop { up: delay(rng, 200) },
            6 => Self::BrokenHost {
                fails_after: delay(rng, 1),
                spares_one: rng.bool(),
                is_silent: saves_checkpoints && rng.bool(),
            },
            7 => Self::Killer { shard: rng.usize(..shards), kills_after: delay(rng, 1) },
            8 => Self::Poison { shard: rng.usize(..shards), fails_after: delay(rng, 1) },
            9 => Self::WorkOutage { length: log_uniform(rng, 2_000, 300_000).into() },
            _ => Self::RareFailures { every: time(rng) },
        }
    }

    pub(super) fn kills_processes(self) -> bool {
        use Trouble::{BadRelease, CrashLoop, KillDeploys, Killer, SpotKills};
        matches!(self, SpotKills { .. } | KillDeploys { .. } | BadRelease { .. } | CrashLoop { .. } | Killer { .. })
    }
}
