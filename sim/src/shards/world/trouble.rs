//! Simulates lasting trouble on a network without other faults, and measures the work that gets done meanwhile (O5).

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;

use super::shard_stats::ShardStats;
use super::{Event, HostFault, Input, Node, WorkEvent, World, shard_number};
use crate::shard_plan::{FailureHistory, GroupMap, ShardId, is_crash_loop};
use crate::shards::lasting::{Scenario, Trouble};

/// When the trouble begins. The group has settled by then.
const TROUBLE_START: u64 = 60_000;
const TROUBLE_LENGTH: u64 = 600_000;
/// Productive work saves its first checkpoint after this time.
const FIRST_SAVE: u64 = 1_000;
/// The write units that DynamoDB grants a partition each second.
const PARTITION_UNITS: u64 = 1_000;
/// A partition that is full for this many seconds in a row endangers the leases in it.
const FULL_SECONDS: usize = 3;

/// How the sound shards have fared. All shards are sound, except one that fails everywhere or kills its process.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Outcome {
    /// The percentage of the time for which the average sound shard was productive.
    pub(crate) mean: f64,
    /// The percentage of the time for which the worst sound shard was productive.
    pub(crate) worst: f64,
    /// The longest time for which a sound shard was not productive.
    pub(crate) longest_gap: u64,
    /// The starts of all sound shards together.
    pub(crate) starts: u64,
    /// The most moves of a single shard, sound or not.
    pub(crate) max_moves: u64,
    pub(crate) has_blamed_bad_shard: bool,
    pub(crate) has_blamed_sound_shard: bool,
}

impl World {
    pub(crate) fn with_trouble(scenario: &Scenario, seed: u64, blames: bool, prints: bool) -> Self {
        let (bytes, length) = match scenario.troubles[..] {
            [Trouble::LargeDeploy { kilobytes }] => (kilobytes * 1_024, TROUBLE_LENGTH / 5),
            _ => (0, TROUBLE_LENGTH),
        };
        let node = |_| Node { weight: 1, max_shards: scenario.max_shards, ..Node::default() };

        let mut world = Self::new(seed, prints);
        world.maps = vec![Arc::new(GroupMap { bytes, ..GroupMap::new(scenario.shard_set()) })];
        world.nodes = (0..scenario.members).map(node).collect();
        world.runs = vec![None; scenario.shards];
        world.shard_stats = vec![ShardStats::default(); scenario.shards];
        world.timing.rebalance_delay = Duration::from_secs(10);
        world.faults.clear();
        world.network_fault_rate = 0;
        world.saves_checkpoints = scenario.saves_checkpoints;
        world.blames = blames;
        world.end = TROUBLE_START + length;
        world.scenario = Some(Arc::new(scenario.clone()));

        // The faults have their own generator, so that the runs with and without blame get the same faults.
        let mut rng = Rng::with_seed(seed);
        for trouble in &scenario.troubles {
            world.plan_host_faults(*trouble, scenario.restart_delay, &mut rng);
        }
        world
    }

    /// Returns the outcome of the seed, or its first violation.
    pub(crate) fn run_trouble(mut self) -> Result<Outcome, String> {
        self.queue.push(TROUBLE_START, Event::BeginTrouble);
        self.run_events()?;

        self.check_no_false_crash_loop()?;
        self.check_write_capacity()?;
        Ok(self.into_outcome())
    }

    /// Queues the faults whose times do not depend on what the group does.
    fn plan_host_faults(&mut self, trouble: Trouble, restart_delay: u64, rng: &mut Rng) {
        let members = self.nodes.len();
        let end = self.end;
        let times = |period: u64| (0..).map(move |turn| TROUBLE_START + turn * period).take_while(move |at| *at < end);
        let mut plan = |at, node, fault| self.queue.push(at, Event::HostFault(node, fault));

        match trouble {
            Trouble::TableOutages { up, down } => {
                for at in times(up + down) {
                    for node in 0..members {
                        plan(at, node, HostFault::Partition { length: down });
                    }
                }
            }
            Trouble::FlakyNetwork { up, down } => {
                for at in times(up + down) {
                    plan(at, 0, HostFault::Partition { length: down });
                }
            }
            Trouble::SpotKills { every } => {
                for at in times(every) {
                    let delay = rng.u64(..every);
                    let node = rng.usize(..members);
                    plan(at + delay, node, HostFault::Kill);
                }
            }
            Trouble::KillDeploys { step, pause } => {
                for at in times(step * members as u64 + restart_delay + pause) {
                    for node in 0..members {
                        plan(at + step * node as u64, node, HostFault::Kill);
                    }
                }
            }
            Trouble::BadRelease { step, dies_after, length } => {
                // The rollout stops when the rollback begins, and the rollback is four times as fast.
                for node in 0..members {
                    let delay = step * node as u64;
                    if delay < length {
                        plan(TROUBLE_START + delay, node, HostFault::Deploy { dies_after: Some(dies_after) });
                        plan(TROUBLE_START + length + delay / 4, node, HostFault::Deploy { dies_after: None });
                    }
                }
            }
            Trouble::CrashLoop { up } => {
                for at in times(restart_delay + up) {
                    plan(at, 0, HostFault::Kill);
                }
            }
            _ => {}
        }
    }

    pub(super) fn inject_host_fault(&mut self, node: usize, fault: HostFault) {
        match fault {
            HostFault::Kill => self.kill(node),
            HostFault::KillProcess(process) if process == self.nodes[node].process => self.kill(node),
            HostFault::KillProcess(_) => {}
            HostFault::Partition { length } => {
                let until = self.nodes[node].partitioned_until.max(self.now + length);
                self.nodes[node].partitioned_until = until;
                self.stop_heartbeats(node, until);
            }
            HostFault::Deploy { dies_after } => {
                self.nodes[node].dies_after = dies_after;
                self.kill(node);
            }
        }
    }

    /// Kills the process on a node. A new process starts after the scenario's restart delay.
    pub(super) fn kill(&mut self, node: usize) {
        let restart_at = self.now + self.scenario.as_ref().map_or(0, |scenario| scenario.restart_delay);
        self.crash(node, restart_at);

        let Node { dies_after, process, .. } = self.nodes[node];
        if let Some(lifetime) = dies_after {
            // Real processes of a bad release do not all live for exactly the same time.
            let jitter = self.rng.u64(..=lifetime / 10);
            self.queue.push(restart_at + lifetime + jitter, Event::HostFault(node, HostFault::KillProcess(process)));
        }
    }

    pub(super) fn begin_trouble(&mut self) {
        for stats in &mut self.shard_stats {
            stats.starts = 0;
            stats.moves = 0;
        }

        // In a large deploy, all new processes start at once, and all old processes shut down 5 s later.
        if matches!(self.troubles(), [Trouble::LargeDeploy { .. }]) {
            for old_node in 0..self.nodes.len() {
                self.nodes.push(Node { weight: 1, ..Node::default() });
                self.send_within(0, self.nodes.len() - 1, Input::Join);
                self.send_at(self.now + 5_000, old_node, Input::Shutdown);
            }
        }

        // The trouble also affects the work that is already running.
        let map = Arc::clone(self.map());
        for shard in (0..map.shards.len()).map(|index| map.id(index)) {
            let Some(run) = self.runs[shard_number(&shard)] else { continue };
            let is_owner = |node: &Node| node.term.as_ref().is_some_and(|term| term.id == run.owner);
            if !run.is_cancelled
                && let Some(node) = self.nodes.iter().position(is_owner)
            {
                self.plan_work_events(node, &shard);
            }
        }
    }

    fn troubles(&self) -> &[Trouble] {
        self.scenario.as_ref().map_or(&[], |scenario| &scenario.troubles)
    }

    /// Queues what will happen to the running work of a shard: its failures under the trouble, and its first
    /// checkpoint.
    pub(super) fn plan_work_events(&mut self, node: usize, shard: &ShardId) {
        let number = shard_number(shard);
        let start = self.runs[number].expect("the shard has started").number;
        let input = |event| Input::Work { shard: shard.clone(), start, event };
        let fails = WorkEvent::Returns { has_failed: true };
        let scenario = if self.now >= TROUBLE_START { self.scenario.clone() } else { None };

        let mut is_productive = true;
        for trouble in scenario.iter().flat_map(|scenario| &scenario.troubles) {
            let (delay, event) = match *trouble {
                Trouble::BrokenHost { fails_after, spares_one, is_silent } if node == 0 => {
                    if spares_one && self.spared_shard.is_none() {
                        self.spared_shard = Some(number);
                    }
                    if spares_one && self.spared_shard == Some(number) {
                        continue;
                    }
                    is_productive = false;
                    (fails_after, WorkEvent::Returns { has_failed: !is_silent })
                }
                Trouble::Poison { shard: bad_shard, fails_after } if bad_shard == number => {
                    is_productive = false;
                    (fails_after, fails)
                }
                Trouble::WorkOutage { length } if self.now < TROUBLE_START + length => {
                    is_productive = false;
                    (self.rng.u64(..50), fails)
                }
                Trouble::Killer { shard: bad_shard, kills_after } if bad_shard == number => {
                    (kills_after, WorkEvent::KillsProcess)
                }
                Trouble::RareFailures { every } => (every, fails),
                _ => continue,
            };
            self.send_at(self.now + delay, node, input(event));
        }

        self.set_productive(number, is_productive);
        if self.saves_checkpoints && is_productive {
            self.send_at(self.now + FIRST_SAVE, node, input(WorkEvent::SavesCheckpoint));
        }
    }

    pub(super) fn set_productive(&mut self, shard: usize, is_productive: bool) {
        let measured_from = self.measured_from();
        self.shard_stats[shard].set_productive(is_productive, self.now, measured_from);
    }

    /// When the measurement begins. An outage of all work is left out, because no group could do any work during it.
    fn measured_from(&self) -> u64 {
        match self.troubles() {
            [Trouble::WorkOutage { length }] => TROUBLE_START + length,
            _ => TROUBLE_START,
        }
    }

    /// The map that the table stores for a write. To switch blame off, this drops all notes of crashes (G13). It also
    /// marks each failing shard as one that has moved often, so that G9 delays its next move beyond the end of the
    /// seed.
    pub(super) fn map_to_store(&self, map: Arc<GroupMap>) -> Arc<GroupMap> {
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

    /// Charges a write to the capacity of the map's partition, or returns `false` if this second's capacity is used up.
    /// As in DynamoDB, a write is charged even if its condition then fails.
    pub(super) fn try_use_write_capacity(&mut self, map: &GroupMap) -> bool {
        let second = usize::try_from(self.now / 1_000).unwrap_or(usize::MAX);
        self.write_units.resize(second + 1, 0);
        if self.write_units[second] >= PARTITION_UNITS {
            return false;
        }

        self.write_units[second] += map.bytes.div_ceil(1_024) as u64;
        true
    }

    /// The numbers of the shards that any revision of the map has blamed for crashes.
    pub(super) fn blamed_shards(&self) -> impl Iterator<Item = usize> {
        self.maps.iter().filter(|map| map.crashes.is_some()).flat_map(|map| {
            let blamed = (0..map.shards.len()).filter(|index| map.shards[*index].history.is_poison());
            blamed.map(|index| shard_number(&map.id(index)))
        })
    }

    /// O6: if the trouble kills no process, no revision of the map blames a shard or shows a crash loop.
    fn check_no_false_crash_loop(&self) -> Result<(), String> {
        if self.troubles().iter().any(|trouble| trouble.kills_processes()) {
            return Ok(());
        }

        if self.blamed_shards().next().is_some() || self.maps.iter().any(|map| is_crash_loop(map)) {
            return Err("O6: the map tells of a crash loop, although no process has died".to_owned());
        }
        Ok(())
    }

    /// O5: writes of the map do not fill their partition for so long that the members' leases could be lost.
    fn check_write_capacity(&self) -> Result<(), String> {
        let mut full_periods = self.write_units.split(|used| *used < PARTITION_UNITS);
        if full_periods.any(|seconds| seconds.len() >= FULL_SECONDS) {
            return Err("O5: the map leaves no capacity for heartbeats".to_owned());
        }
        Ok(())
    }

    fn into_outcome(mut self) -> Outcome {
        let measured_from = self.measured_from();
        for stats in &mut self.shard_stats {
            stats.finish(self.end, measured_from);
        }

        let bad_shard = self.scenario.as_ref().and_then(|scenario| scenario.bad_shard());
        let sound = self.shard_stats.iter().enumerate().filter(|(shard, _)| Some(*shard) != bad_shard);
        let sound: Vec<&ShardStats> = sound.map(|(_, stats)| stats).collect();
        let measured_time = (self.end - measured_from) as f64;
        let percentages = || sound.iter().map(|stats| stats.productive_time as f64 * 100.0 / measured_time);

        Outcome {
            mean: if sound.is_empty() { 100.0 } else { percentages().sum::<f64>() / sound.len() as f64 },
            worst: percentages().fold(100.0, f64::min),
            longest_gap: sound.iter().map(|stats| stats.longest_gap).max().unwrap_or(0),
            starts: sound.iter().map(|stats| stats.starts).sum(),
            max_moves: self.shard_stats.iter().map(|stats| stats.moves).max().unwrap_or(0),
            has_blamed_bad_shard: self.blamed_shards().any(|shard| Some(shard) == bad_shard),
            has_blamed_sound_shard: self.blamed_shards().any(|shard| Some(shard) != bad_shard),
        }
    }
}
