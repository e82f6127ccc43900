//! Trouble that lasts, on a network that is calm otherwise. Its oracle is the work that gets done meanwhile (O5).

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;

use super::ledger::Account;
use super::{Blow, Event, Input, Node, World, number};
use crate::shard_plan::{FailureHistory, GroupMap, ShardId, is_crash_loop};
use crate::shards::lasting::{Scenario, Trouble};

/// The group has settled by then.
const ONSET: u64 = 60_000;
const LENGTH: u64 = 600_000;
/// Work that gets something done saves its first checkpoint after this time.
const FIRST_SAVE: u64 = 1_000;
/// The write units that DynamoDB grants a partition each second.
const PARTITION_UNITS: u64 = 1_000;
/// A partition that is full for this many seconds in a row endangers the leases in it.
const FULL_SECONDS: usize = 3;

/// What has become of the shards that could have worked.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Outcome {
    /// The percentage of the time for which they ran: on average, and the worst of them.
    pub(crate) mean: f64,
    pub(crate) worst: f64,
    pub(crate) gap: u64,
    pub(crate) starts: u64,
    /// Of any shard.
    pub(crate) moves: u64,
    pub(crate) has_found_killer: bool,
    pub(crate) has_blamed_sound_shard: bool,
}

impl World {
    pub(crate) fn troubled(scenario: &Scenario, seed: u64, blames: bool, prints: bool) -> Self {
        let mut world = Self::new(seed, prints);
        let (bytes, length) = match scenario.troubles[..] {
            [Trouble::LargeDeploy { kilobytes }] => (kilobytes * 1_024, LENGTH / 5),
            _ => (0, LENGTH),
        };
        world.maps = vec![Arc::new(GroupMap { bytes, ..GroupMap::new(scenario.set()) })];
        world.nodes = (0..scenario.members).map(|_| Node { weight: 1, max: scenario.max, ..Node::default() }).collect();
        world.runs = vec![None; scenario.shards];
        world.accounts = vec![Account::default(); scenario.shards];
        world.timing.rebalance_delay = Duration::from_secs(10);
        world.faults.clear();
        world.loss = 0;
        world.saves = scenario.saves;
        world.blames = blames;
        world.end = ONSET + length;
        world.scenario = Some(Arc::new(scenario.clone()));
        // A generator of its own, so that the runs with and without blame get the same blows.
        let mut rng = Rng::with_seed(seed);
        scenario.troubles.iter().for_each(|trouble| world.plan(*trouble, scenario.restart, &mut rng));
        world
    }

    pub(crate) fn endure(mut self) -> Result<Outcome, String> {
        self.queue.push(ONSET, Event::Onset);
        self.play()?;
        self.judge()
    }

    /// Queues the blows that do not depend on what the group does.
    fn plan(&mut self, trouble: Trouble, restart: u64, rng: &mut Rng) {
        let (members, end) = (self.nodes.len(), self.end);
        let each = |period: u64| (0..).map(move |turn| ONSET + turn * period).take_while(move |at| *at < end);
        let mut blow = |at, node, blow| self.queue.push(at, Event::Blow(node, blow));
        match trouble {
            Trouble::TableOutages { up, down } | Trouble::FlakyNetwork { up, down } => {
                let hit = if matches!(trouble, Trouble::TableOutages { .. }) { members } else { 1 };
                each(up + down).for_each(|at| (0..hit).for_each(|node| blow(at, node, Blow::Cut { length: down })));
            }
            Trouble::SpotKills { every } => {
                each(every).for_each(|at| blow(at + rng.u64(..every), rng.usize(..members), Blow::Kill));
            }
            Trouble::KillDeploys { step, pause } => {
                for at in each(step * members as u64 + restart + pause) {
                    (0..members).for_each(|node| blow(at + step * node as u64, node, Blow::Kill));
                }
            }
            Trouble::BadRelease { step, dies_after, length } => {
                for node in 0..members {
                    let turn = step * node as u64;
                    if turn < length {
                        blow(ONSET + turn, node, Blow::Release { dies_after: Some(dies_after) });
                        blow(ONSET + length + turn / 4, node, Blow::Release { dies_after: None });
                    }
                }
            }
            Trouble::CrashLoop { up } => each(restart + up).for_each(|at| blow(at, 0, Blow::Kill)),
            _ => {}
        }
    }

    pub(super) fn strike(&mut self, node: usize, blow: Blow) {
        match blow {
            Blow::Kill => self.kill(node),
            Blow::Dies(process) if process == self.nodes[node].process => self.kill(node),
            Blow::Dies(_) => {}
            Blow::Cut { length } => {
                let until = self.nodes[node].cut_until.max(self.now + length);
                self.nodes[node].cut_until = until;
                self.silence(node, until);
            }
            Blow::Release { dies_after } => {
                self.nodes[node].dies_after = dies_after;
                self.kill(node);
            }
        }
    }

    /// Kills a process, which starts again.
    pub(super) fn kill(&mut self, node: usize) {
        let restart_at = self.now + self.scenario.as_ref().map_or(0, |scenario| scenario.restart);
        self.crash(node, restart_at);
        let Node { dies_after, process, .. } = self.nodes[node];
        if let Some(after) = dies_after {
            // No two processes live for exactly the same time.
            self.queue.push(restart_at + after + self.rng.u64(..=after / 10), Event::Blow(node, Blow::Dies(process)));
        }
    }

    pub(super) fn begin_trouble(&mut self) {
        self.accounts.iter_mut().for_each(|account| (account.starts, account.moves) = (0, 0));
        if matches!(self.troubles(), [Trouble::LargeDeploy { .. }]) {
            for old in 0..self.nodes.len() {
                self.nodes.push(Node { weight: 1, ..Node::default() });
                self.within(0, self.nodes.len() - 1, Input::Join);
                self.send(self.now + 5_000, old, Input::Shutdown);
            }
        }
        let map = Arc::clone(self.map());
        for shard in (0..map.shards.len()).map(|index| map.id(index)) {
            let owner = self.runs[number(&shard)].filter(|run| !run.is_cancelled).map(|run| run.owner);
            let runs_it = |node: &Node| node.term.as_ref().is_some_and(|term| Some(term.id) == owner);
            if let Some(node) = self.nodes.iter().position(runs_it) {
                self.afflict(node, &shard);
            }
        }
    }

    fn troubles(&self) -> &[Trouble] {
        self.scenario.as_ref().map_or(&[], |scenario| &scenario.troubles)
    }

    /// Decides what becomes of the work that runs for a shard.
    pub(super) fn afflict(&mut self, node: usize, shard: &ShardId) {
        let (index, scenario) = (number(shard), self.scenario.clone().filter(|_| self.now >= ONSET));
        let start = self.runs[index].expect("it has started").number;
        let fails = |has_failed| Input::Returns { shard: shard.clone(), start, has_failed };
        let mut is_futile = false;
        for trouble in scenario.iter().flat_map(|scenario| &scenario.troubles) {
            let (after, input, gets_nothing_done) = match *trouble {
                Trouble::BrokenHost { fails_after, spares, is_silent } if node == 0 => {
                    if spares && *self.spared.get_or_insert(index) == index {
                        continue;
                    }
                    (fails_after, fails(!is_silent), true)
                }
                Trouble::Killer { shard: bad, kills_after } if bad == index => {
                    (kills_after, Input::Kills(shard.clone(), start), false)
                }
                Trouble::Poison { shard: bad, fails_after } if bad == index => (fails_after, fails(true), true),
                Trouble::WorkOutage { length } if self.now < ONSET + length => (self.rng.u64(..50), fails(true), true),
                Trouble::RareFailures { every } => (every, fails(true), false),
                _ => continue,
            };
            is_futile |= gets_nothing_done;
            self.send(self.now + after, node, input);
        }
        self.note_work(index, !is_futile);
        if self.saves && !is_futile {
            self.send(self.now + FIRST_SAVE, node, Input::Saves(shard.clone(), start));
        }
    }

    pub(super) fn note_work(&mut self, shard: usize, works: bool) {
        let counts_from = self.counts_from();
        self.accounts[shard].note(works, self.now, counts_from);
    }

    /// From when on the healthy members could have done all work.
    fn counts_from(&self) -> u64 {
        ONSET + if let [Trouble::WorkOutage { length }] = self.troubles() { *length } else { 0 }
    }

    /// The map that the table keeps of a write. To switch blame off, it drops all notes of crashes (G13), and gives each
    /// failing shard the patience of one that has moved often (G9). That is longer than a seed.
    pub(super) fn stored(&self, map: Arc<GroupMap>) -> Arc<GroupMap> {
        if self.blames {
            return map;
        }
        let mut map = GroupMap { crashes: None, ..Arc::unwrap_or_clone(map) };
        for cell in &mut map.shards {
            let FailureHistory { fails, moves, .. } = cell.history;
            cell.history = FailureHistory {
                fails,
                moves: if fails { FailureHistory::MAX_MOVES } else { moves },
                ..FailureHistory::default()
            };
        }
        Arc::new(map)
    }

    /// Whether the partition of the map has capacity for a write. One that is refused by its condition costs as much.
    pub(super) fn admits(&mut self, map: &GroupMap) -> bool {
        let (second, units) =
            (usize::try_from(self.now / 1_000).unwrap_or(usize::MAX), map.bytes.div_ceil(1_024) as u64);
        self.write_units.resize(second + 1, 0);
        let admits = self.write_units[second] < PARTITION_UNITS;
        self.write_units[second] += if admits { units } else { 0 };
        admits
    }

    /// The shards that were blamed for crashes, in any revision.
    pub(super) fn blamed(&self) -> impl Iterator<Item = usize> {
        self.maps.iter().filter(|map| map.crashes.is_some()).flat_map(|map| {
            let killers = (0..map.shards.len()).filter(|index| map.shards[*index].history.is_poison());
            killers.map(|index| number(&map.id(index)))
        })
    }

    fn judge(mut self) -> Result<Outcome, String> {
        let has_deaths = self.troubles().iter().any(|trouble| trouble.kills_processes());
        if !has_deaths && (self.blamed().next().is_some() || self.maps.iter().any(|map| is_crash_loop(map))) {
            return Err("O6: the map tells of a crash loop, although no process has died".to_owned());
        }
        if self.write_units.split(|used| *used < PARTITION_UNITS).any(|full| full.len() >= FULL_SECONDS) {
            return Err("O5: the map leaves no capacity for heartbeats".to_owned());
        }
        let (from, end) = (self.counts_from(), self.end);
        self.accounts.iter_mut().for_each(|account| account.close(end, from));
        let bad = self.scenario.as_ref().and_then(|scenario| scenario.bad_shard());
        let sound = || self.accounts.iter().enumerate().filter(|(shard, _)| Some(*shard) != bad).map(|(_, it)| it);
        let shares = || sound().map(|account| account.worked as f64 * 100.0 / (end - from) as f64);
        Ok(Outcome {
            mean: if sound().count() == 0 { 100.0 } else { shares().sum::<f64>() / sound().count() as f64 },
            worst: shares().fold(100.0, f64::min),
            gap: sound().map(|account| account.longest_gap).max().unwrap_or(0),
            starts: sound().map(|account| account.starts).sum(),
            moves: self.accounts.iter().map(|account| account.moves).max().unwrap_or(0),
            has_found_killer: self.blamed().any(|shard| Some(shard) == bad),
            has_blamed_sound_shard: self.blamed().any(|shard| Some(shard) != bad),
        })
    }
}
