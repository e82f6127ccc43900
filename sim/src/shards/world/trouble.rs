//! Trouble that lasts, on a calm network. Its oracle is the work that gets done meanwhile (O5).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{Event, Input, MAX_SHARDS, NEVER, Node, World, number};
use crate::shard_plan::{Map, Set, ShardId};
use crate::shards::lasting::{Ledger, Trouble};

/// The group has settled by then.
const ONSET: u64 = 60_000;
const LENGTH: u64 = 600_000;
const SAMPLE: u64 = 100;
/// The write units that DynamoDB grants a partition each second.
const PARTITION_UNITS: u64 = 1_000;
/// A partition that is full for this many seconds in a row endangers the leases in it.
const FULL_SECONDS: usize = 3;

/// The worst that has happened to a shard that could have worked.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Harm {
    /// In thousandths of the time in which it could have worked.
    lost: u64,
    gap: u64,
    /// Of any shard.
    moves: u64,
}

impl Harm {
    pub(crate) fn add(&mut self, other: &Self) {
        *self =
            Self { lost: self.lost.max(other.lost), gap: self.gap.max(other.gap), moves: self.moves.max(other.moves) };
    }
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (share, gap) = ((1_000 - self.lost) as f64 / 10.0, self.gap as f64 / 1e3);
        write!(f, "each shard ran {share} % of the time, stood for {gap:.1} s, and moved {} times at worst", self.moves)
    }
}

impl World {
    /// Four members with 4 to 20 shards, unless the trouble needs others.
    pub(crate) fn troubled(kind: usize, seed: u64, prints: bool) -> Self {
        let mut world = Self::new(seed, prints);
        let trouble = Trouble::choose(kind, &mut world.rng);
        let (members, fewest, bytes) = match trouble {
            Trouble::LargeDeploy { kilobytes } => (60, MAX_SHARDS, kilobytes * 1_024),
            _ => (4, 4, 0),
        };
        let set = Set::Numbered(world.rng.usize(fewest..=MAX_SHARDS));
        world.maps = vec![Arc::new(Map { bytes, ..Map::new(set) })];
        world.nodes = (0..members).map(|_| Node { weight: 1, ..Node::default() }).collect();
        world.pace.rebalance_delay = Duration::from_secs(10);
        (world.faults, world.loss, world.trouble) = (Vec::new(), 0, Some(trouble));
        world.end = ONSET + if members > 4 { LENGTH / 5 } else { LENGTH };
        world
    }

    pub(crate) fn endure(mut self) -> Result<Harm, String> {
        let trouble = self.trouble.expect("made by `troubled`");
        self.queue.push(ONSET, Event::Onset);
        self.queue.push(ONSET, Event::Sample);
        self.play().and_then(|()| self.judge(trouble)).map_err(|broken| format!("{broken}, in {trouble:?}"))
    }

    pub(super) fn begin_trouble(&mut self) {
        self.ledger = Ledger::default();
        match self.trouble {
            Some(Trouble::CrashLoop { .. }) => self.queue.push(self.now, Event::Kill(0)),
            Some(Trouble::FleetRestarts { times, .. }) => {
                for (time, node) in (0..times).flat_map(|time| (0..4).map(move |node| (time, node))) {
                    self.queue.push(self.now + time * 40_000, Event::Kill(node));
                }
            }
            Some(Trouble::LargeDeploy { .. }) => {
                for old in 0..self.nodes.len() {
                    self.nodes.push(Node { weight: 1, ..Node::default() });
                    self.within(0, self.nodes.len() - 1, Input::Join);
                    self.send(self.now + 5_000, old, Input::Shutdown);
                }
            }
            _ => {}
        }
        for (shard, run) in self.healthy().collect::<Vec<_>>() {
            let runs_it = |node: &Node| node.term.as_ref().is_some_and(|term| term.id == run.owner);
            let node = self.nodes.iter().position(runs_it).expect("its lease goes on");
            self.afflict(node, ShardId::Number(shard));
        }
    }

    /// Decides what becomes of the work that runs for a shard.
    pub(super) fn afflict(&mut self, node: usize, shard: ShardId) {
        let Some(trouble) = self.trouble.filter(|_| self.now >= ONSET) else { return };
        let index = number(&shard);
        let (after, is_futile) = match trouble {
            Trouble::BrokenHost { fails_after, spares } if node == 0 => {
                if spares && *self.ledger.spared.get_or_insert(index) == index {
                    return;
                }
                (fails_after, true)
            }
            Trouble::Poison { fails_after: after } | Trouble::Killer { kills_after: after, .. } if index == 0 => {
                (after, true)
            }
            Trouble::Outage { length } if self.now < ONSET + length => (self.rng.u64(..50), true),
            Trouble::RareFailures { every } => (every, false),
            _ => return,
        };
        let run = self.runs[index].as_mut().expect("it has started");
        run.is_futile = is_futile;
        let kills = matches!(trouble, Trouble::Killer { .. });
        let input = if kills { Input::Kills(shard, run.number) } else { Input::Fails(shard, run.number) };
        self.send(self.now + after, node, input);
    }

    /// Kills a process, which starts again.
    pub(super) fn kill(&mut self, node: usize) {
        let Some(Trouble::CrashLoop { down, .. } | Trouble::Killer { down, .. } | Trouble::FleetRestarts { down, .. }) =
            self.trouble
        else {
            return;
        };
        self.crash(node, self.now + down);
        if let Some(Trouble::CrashLoop { up, .. }) = self.trouble {
            self.queue.push(self.now + down + up, Event::Kill(node));
        }
    }

    /// Whether the partition of the map has capacity for a write. One that is refused by its condition costs as much.
    pub(super) fn admits(&mut self, map: &Map) -> bool {
        let (second, units) =
            (usize::try_from(self.now / 1_000).unwrap_or(usize::MAX), map.bytes.div_ceil(1_024) as u64);
        self.ledger.units.resize(second + 1, 0);
        let admits = self.ledger.units[second] < PARTITION_UNITS;
        self.ledger.units[second] += if admits { units } else { 0 };
        admits
    }

    pub(super) fn sample(&mut self) {
        self.queue.push(self.now + SAMPLE, Event::Sample);
        if self.now < self.possible_from() {
            return;
        }
        for shard in 0..self.map().cells.len() {
            let ledger = &mut self.ledger;
            if self.runs[shard].is_some_and(|run| !run.is_cancelled && !run.is_futile && run.over_at == NEVER) {
                ledger.worked[shard] += SAMPLE;
                ledger.idle_since[shard] = None;
            } else {
                let gap = self.now + SAMPLE - *ledger.idle_since[shard].get_or_insert(self.now);
                ledger.longest_gap[shard] = ledger.longest_gap[shard].max(gap);
            }
        }
    }

    /// From when on the healthy members could have done all work.
    fn possible_from(&self) -> u64 {
        ONSET + if let Some(Trouble::Outage { length }) = self.trouble { length } else { 0 }
    }

    fn judge(&self, trouble: Trouble) -> Result<Harm, String> {
        let Ledger { worked, longest_gap, starts, moves, units, .. } = &self.ledger;
        let has_bad_shard = matches!(trouble, Trouble::Poison { .. } | Trouble::Killer { .. });
        let (good, possible) = (usize::from(has_bad_shard)..self.map().cells.len(), self.end - self.possible_from());
        let most = |values: &[u64]| values.iter().copied().max().unwrap_or(0);
        let least_worked = worked[good.clone()].iter().copied().min().unwrap_or(0);
        let lost = possible.saturating_sub(least_worked) * 1_000 / possible;
        let harm = Harm { lost, gap: most(&longest_gap[good.clone()]), moves: most(moves) };
        let limit = match trouble {
            Trouble::CrashLoop { .. } | Trouble::Killer { .. } => Harm { lost: 200, gap: 60_000, moves: 25 },
            Trouble::BrokenHost { .. } => Harm { lost: 200, gap: 60_000, moves: 8 },
            Trouble::Poison { .. } => Harm { lost: 0, gap: 0, moves: 5 },
            Trouble::Outage { .. } => Harm { lost: 20, gap: 5_000, moves: 0 },
            Trouble::RareFailures { .. } => Harm { lost: 100, gap: 2_000, moves: 0 },
            Trouble::FleetRestarts { .. } => Harm { lost: 120, gap: 30_000, moves: 8 },
            Trouble::LargeDeploy { .. } => Harm { lost: 250, gap: 30_000, moves: 8 },
        };
        if harm.lost > limit.lost || harm.gap > limit.gap || harm.moves > limit.moves {
            Err(format!("O5: {harm}"))
        } else if matches!(trouble, Trouble::Poison { .. }) && most(&starts[good]) > 0 {
            Err("O5: a good shard has started again".to_owned())
        } else if units.split(|used| *used < PARTITION_UNITS).any(|full| full.len() >= FULL_SECONDS) {
            Err("O5: the map leaves no capacity for heartbeats".to_owned())
        } else {
            Ok(harm)
        }
    }
}
