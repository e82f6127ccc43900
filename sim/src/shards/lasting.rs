//! The trouble that lasts, as one seed of the sweep draws it. Times are in milliseconds.

use std::sync::Arc;

use fastrand::Rng;

use crate::shard_plan::ShardSet;

pub(super) const MAX_MEMBERS: usize = 8;

/// Process 0 is the bad member. A process that has died starts again on its host, after [`Scenario::restart`].
#[derive(Debug, Clone, Copy)]
pub(super) enum Trouble {
    /// All members are cut off from the table, again and again.
    TableOutages {
        up: u64,
        down: u64,
    },
    /// One member is.
    FlakyNetwork {
        up: u64,
        down: u64,
    },
    /// Any process is killed, this often on average.
    SpotKills {
        every: u64,
    },
    /// All processes are killed, `step` apart. After `pause` the next deploy begins.
    KillDeploys {
        step: u64,
        pause: u64,
    },
    /// Processes are replaced, `step` apart, by those that die after a while. After `length` that is rolled back.
    BadRelease {
        step: u64,
        dies_after: u64,
        length: u64,
    },
    CrashLoop {
        up: u64,
    },
    /// With `spares`, one of its shards has no traffic, and does not fail. Silent work returns `Ok`.
    BrokenHost {
        fails_after: u64,
        spares: bool,
        is_silent: bool,
    },
    Killer {
        shard: usize,
        kills_after: u64,
    },
    Poison {
        shard: usize,
        fails_after: u64,
    },
    /// What all work depends on is down.
    WorkOutage {
        length: u64,
    },
    RareFailures {
        every: u64,
    },
    /// All members are replaced at once, with a map of this size.
    LargeDeploy {
        kilobytes: usize,
    },
}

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
/// The kinds before this position are single ones.
const MIXED: usize = 11;
/// Mixtures are made of the kinds before this position.
const INGREDIENTS: usize = 8;

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(super) members: usize,
    pub(super) shards: usize,
    pub(super) names: Names,
    /// The limit of each member.
    pub(super) max: Option<u32>,
    /// Whether work saves checkpoints.
    pub(super) saves: bool,
    pub(super) restart: u64,
    pub(super) troubles: Vec<Trouble>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Names {
    Numbers,
    /// Each tenant has this many kinds of shard.
    TenantFirst(usize),
    KindFirst(usize),
}

/// As many in the first doubling as in the last.
#[allow(clippy::cast_possible_truncation, reason = "all values are below a million")]
fn spread(rng: &mut Rng, least: u32, most: u32) -> u32 {
    (f64::from(least) * (f64::from(most) / f64::from(least)).powf(rng.f64())).round() as u32
}

/// A period or a delay, from 2 to 120 s.
fn time(rng: &mut Rng) -> u64 {
    spread(rng, 2_000, 120_000).into()
}

/// The same, but every fourth is shorter: programs often fail at once, and are restarted at once.
fn delay(rng: &mut Rng, least: u32) -> u64 {
    if rng.u8(..4) == 0 { spread(rng, least, 2_000).into() } else { time(rng) }
}

impl Scenario {
    /// The seeds go through the numbers of members in turn.
    pub(super) fn draw(kind: usize, seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed.wrapping_mul(KINDS.len() as u64).wrapping_add(kind as u64));
        let members = 1 + usize::try_from(seed % MAX_MEMBERS as u64).unwrap_or(0);
        let each = spread(rng, 1, 64);
        let shards = members * each as usize;
        let mut kinds = vec![kind];
        if kind >= MIXED {
            kinds = (0..INGREDIENTS).collect();
            rng.shuffle(&mut kinds);
            kinds.truncate(2 + kind - MIXED);
        }
        let (period, saves) = (rng.usize(2..=8), rng.bool());
        Self {
            members,
            shards,
            names: [Names::Numbers, Names::Numbers, Names::TenantFirst(period), Names::KindFirst(period)]
                [rng.usize(..4)],
            max: [None, None, None, None, Some(each), Some(each * 2)][rng.usize(..6)],
            saves,
            restart: delay(rng, 200),
            troubles: kinds.into_iter().map(|kind| Trouble::draw(kind, shards, saves, rng)).collect(),
        }
    }

    /// Sixty members, so that the writes of the map could fill its partition.
    pub(super) fn large_deploy(seed: u64) -> Self {
        let troubles = vec![Trouble::LargeDeploy { kilobytes: Rng::with_seed(seed).usize(20..=60) }];
        Self { members: 60, shards: 20, names: Names::Numbers, max: None, saves: false, restart: 0, troubles }
    }

    /// A name ends with the number of its shard.
    pub(super) fn set(&self) -> ShardSet {
        let name = |number: usize| match self.names {
            Names::Numbers => None,
            Names::TenantFirst(kinds) => Some(format!("{:03}/{}#{number}", number / kinds, number % kinds)),
            Names::KindFirst(kinds) => Some(format!("{}/{:03}#{number}", number % kinds, number / kinds)),
        };
        let names: Option<Vec<Arc<str>>> = (0..self.shards).map(|number| name(number).map(Arc::from)).collect();
        names.map_or(ShardSet::Numbered(self.shards), |mut names| {
            names.sort();
            ShardSet::Named(names)
        })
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
    fn draw(kind: usize, shards: usize, saves: bool, rng: &mut Rng) -> Self {
        let step = if rng.u8(..3) == 0 { 0 } else { time(rng) };
        match kind {
            0 => Self::TableOutages { up: time(rng), down: time(rng) },
            1 => Self::FlakyNetwork { up: time(rng), down: time(rng) },
            2 => Self::SpotKills { every: time(rng) },
            3 => Self::KillDeploys { step, pause: time(rng) },
            4 => Self::BadRelease { step, dies_after: time(rng), length: rng.u64(60_000..400_000) },
            5 => Self::CrashLoop { up: delay(rng, 200) },
            6 => Self::BrokenHost { fails_after: delay(rng, 1), spares: rng.bool(), is_silent: saves && rng.bool() },
            7 => Self::Killer { shard: rng.usize(..shards), kills_after: delay(rng, 1) },
            8 => Self::Poison { shard: rng.usize(..shards), fails_after: delay(rng, 1) },
            9 => Self::WorkOutage { length: spread(rng, 2_000, 300_000).into() },
            _ => Self::RareFailures { every: time(rng) },
        }
    }

    pub(super) fn kills_processes(self) -> bool {
        use Trouble::{BadRelease, CrashLoop, KillDeploys, Killer, SpotKills};
        matches!(self, SpotKills { .. } | KillDeploys { .. } | BadRelease { .. } | CrashLoop { .. } | Killer { .. })
    }
}
