//! The kinds of trouble that last, and the account of the work that gets done meanwhile.

use fastrand::Rng;

pub(super) const MAX_SHARDS: usize = 20;

/// Process 0 is the bad member, and shard 0 the bad shard.
#[derive(Debug, Clone, Copy)]
pub(super) enum Trouble {
    CrashLoop {
        up: u64,
        down: u64,
    },
    /// With `spares`, one of its shards has no traffic, and does not fail.
    BrokenHost {
        fails_after: u64,
        spares: bool,
    },
    Poison {
        fails_after: u64,
    },
    Killer {
        kills_after: u64,
        down: u64,
    },
    /// What all work depends on is down.
    Outage {
        length: u64,
    },
    RareFailures {
        every: u64,
    },
    FleetRestarts {
        times: u64,
        down: u64,
    },
    /// Sixty members with a map of this size are replaced at once.
    LargeDeploy {
        kilobytes: usize,
    },
}

pub(super) const KINDS: [&str; 8] = [
    "crash loop",
    "broken host",
    "poison shard",
    "shard that kills",
    "shared outage",
    "rare failures",
    "fleet restarts",
    "large deploy",
];

impl Trouble {
    #[allow(clippy::cast_possible_truncation, reason = "all times are below an hour")]
    pub(super) fn choose(kind: usize, rng: &mut Rng) -> Self {
        // As many below a second as above a minute.
        let mut time = |shortest: f64, longest: f64| (shortest * (longest / shortest).powf(rng.f64())).round() as u64;
        match kind {
            0 => Self::CrashLoop { up: time(200.0, 300e3), down: time(200.0, 60e3) },
            1 => Self::BrokenHost { fails_after: time(1.0, 12e3), spares: rng.bool() },
            2 => Self::Poison { fails_after: time(1.0, 30e3) },
            3 => Self::Killer { kills_after: time(1.0, 100e3), down: time(200.0, 10e3) },
            4 => Self::Outage { length: time(1e3, 300e3) },
            5 => Self::RareFailures { every: time(12e3, 100e3) },
            6 => Self::FleetRestarts { down: time(200.0, 5e3), times: rng.u64(1..=3) },
            _ => Self::LargeDeploy { kilobytes: rng.usize(20..=60) },
        }
    }
}

/// What has happened since the onset.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) worked: [u64; MAX_SHARDS],
    pub(super) idle_since: [Option<u64>; MAX_SHARDS],
    pub(super) longest_gap: [u64; MAX_SHARDS],
    pub(super) starts: [u64; MAX_SHARDS],
    pub(super) moves: [u64; MAX_SHARDS],
    pub(super) spared: Option<usize>,
    /// The write units that the map has used in each second.
    pub(super) units: Vec<u64>,
}
