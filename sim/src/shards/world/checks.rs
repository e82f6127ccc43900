//! The checks of O1 to O4 and O6 (see `docs/internals/rules.md`). They judge by the work that really runs.

use super::{Event, FAULTS_END, NEVER, Run, World, shard_number};
use crate::shard_plan::{DesiredState, MemberEntry, MemberState, ShardId};

/// O3: all shards run within this time of the last fault.
const MAX_RECOVERY: u64 = 45_000;
/// G13: a poison shard, which seems to kill its process, starts this much later.
const QUARANTINE: u64 = 60_000;
/// Each member has read the map within this time of a write.
const MAX_READ_DELAY: u64 = 2_000;
/// O4: no shard starts in this last part of a seed.
const SETTLED_TIME: u64 = 20_000;
/// O4: within this time of the last fault, no member or shard is blamed any more.
const MAX_BLAME_TIME: u64 = 35 * 60_000;

/// The number of shards that one member runs, beside its weight and its limit.
struct Load {
    shards: u32,
    weight: u32,
    max_shards: u32,
}

impl Load {
    /// Whether this member keeps its limit, and no other member should give it a shard.
    fn is_fair_among(&self, all: &[Self]) -> bool {
        if self.shards >= self.max_shards {
            return self.shards == self.max_shards;
        }

        // With one more shard, this member would have at least as many shards per weight as any member has now.
        all.iter().all(|other| (self.shards + 1) * other.weight >= other.shards * self.weight)
    }
}

impl World {
    pub(super) fn record_and_check_start(
        &mut self,
        node: usize,
        shard: &ShardId,
        fencing_token: u64,
    ) -> Result<(), String> {
        let term = self.nodes[node].term.as_ref().expect("only a member starts shards");
        self.counts.starts += 1;
        let run = Run {
            number: self.counts.starts,
            owner: term.id,
            fencing_token,
            is_cancelled: false,
            leaks_handle: self.rng.u8(..4) == 0,
            is_blocking: false,
            over_at: term.hard_deadline,
        };
        let previous = self.runs[shard_number(shard)].replace(run);

        let has_moved = previous.is_some_and(|previous| previous.owner != run.owner);
        let stats = &mut self.shard_stats[shard_number(shard)];
        stats.starts += 1;
        stats.moves += u64::from(has_moved);

        // O1: a shard starts only under a valid lease, and only when its previous work is over.
        if self.now >= term.valid_until {
            return Err(format!("O1: {shard} starts without a lease"));
        }
        if let Some(previous) = previous {
            if previous.over_at > self.now {
                return Err(format!("O1: {shard} starts as {run:?} beside {previous:?}"));
            }

            // O2: the fencing token never falls, and it rises with each new owner.
            let min_fencing_token = previous.fencing_token + u64::from(has_moved);
            if fencing_token < min_fencing_token {
                return Err(format!("O2: {shard} starts as {run:?} after {previous:?}"));
            }
        }

        // O4: the group has settled before the seed ends. In the sweep, trouble lasts until the end.
        if self.scenario.is_none() && self.now > self.end - SETTLED_TIME {
            return Err(format!("O4: {shard} still moves"));
        }
        Ok(())
    }

    /// The work that is not cancelled and whose owner's heartbeats succeed, with the number of its shard.
    fn healthy_runs(&self) -> impl Iterator<Item = (usize, Run)> {
        let runs = self.runs.iter().enumerate().filter_map(|(number, run)| Some((number, (*run)?)));
        runs.filter(|(_, run)| !run.is_cancelled && run.over_at == NEVER)
    }

    /// Whether exactly those shards run that operators want to run.
    fn do_wanted_shards_run(&self) -> bool {
        let map = self.map();
        let wanted = (0..map.shards.len()).filter(|index| map.shards[*index].desired == DesiredState::Run);
        let wanted = wanted.map(|index| shard_number(&map.id(index)));
        let running = self.healthy_runs().map(|(number, _)| number);
        wanted.eq(running)
    }

    /// O3: all shards run soon after the last fault. The check repeats each second until they do.
    pub(super) fn check_recovery(&mut self) -> Result<(), String> {
        self.undrain_members();
        self.counts.slowest_recovery = self.now - FAULTS_END;
        if self.do_wanted_shards_run() {
            return Ok(());
        }
        self.queue.push(self.now + 1_000, Event::CheckRecovery);

        let poison_shards = self.map().shards.iter().filter(|cell| cell.history.is_poison());
        let poison_owners: Vec<_> = poison_shards.map(|cell| cell.owner).collect();
        if poison_owners != self.poison_owners {
            self.poison_owners = poison_owners;
            self.poison_owners_changed_at = self.now;
        }

        // The quarantine of a poison shard begins anew when the shard moves. Such a move is needed for the balance if a
        // member has only poison shards.
        let mut deadline = FAULTS_END + MAX_RECOVERY;
        let has_had_poison = self.maps.iter().any(|map| map.shards.iter().any(|cell| cell.history.is_poison()));
        if has_had_poison {
            deadline = deadline.max(self.poison_owners_changed_at + MAX_READ_DELAY) + QUARANTINE;
        }

        if self.now >= deadline {
            return Err(format!("O3: not all shards run of {:?}", self.map()));
        }
        Ok(())
    }

    /// O4: the measures of G9 and G13 come to an end. The check repeats every 5 s, and extends the seed until a minute
    /// after that end, which is when O4 promises even shares.
    pub(super) fn check_measures_end(&mut self) -> Result<(), String> {
        self.queue.push(self.now + 5_000, Event::CheckMeasuresEnd);

        let map = self.map();
        let has_lowered_limit =
            self.nodes.iter().filter_map(|node| node.term.as_ref()).any(|term| term.member.is_limited());
        let has_failing_shard = map.shards.iter().any(|cell| cell.history.fails);
        // Each member is new for a while. A member that is still new after the recovery is kept in that state by G13.
        let has_distrusted_member =
            self.now > FAULTS_END + MAX_RECOVERY && map.members.iter().any(|entry| entry.state == MemberState::New);
        if has_lowered_limit || has_failing_shard || has_distrusted_member || map.crashes.is_some() {
            self.end = self.end.max(self.now + 60_000);
        }

        if self.now >= FAULTS_END + MAX_BLAME_TIME {
            return Err(format!("O4: {:?} is still troubled", self.map()));
        }
        Ok(())
    }

    /// O6: where no process has ended, no shard is blamed for a crash.
    pub(super) fn check_blame(&self) -> Result<(), String> {
        if !self.has_process_ended
            && let Some(shard) = self.blamed_shards().next()
        {
            return Err(format!("O6: shard {shard} is blamed, although no process has died"));
        }
        Ok(())
    }

    /// O3 and O4 at the end of the seed: all shards run, all processes are members, and their shares are even.
    pub(super) fn check_final_state(&self) -> Result<(), String> {
        let map = self.map();
        if !self.do_wanted_shards_run() {
            return Err(format!("O3: at the end not all shards run of {map:?}"));
        }

        let load = |entry: &MemberEntry| Load {
            shards: self.healthy_runs().filter(|(_, run)| run.owner == entry.term).map(|_| 1).sum(),
            weight: entry.weight,
            max_shards: entry.max.unwrap_or(u32::MAX),
        };
        let loads: Vec<Load> = map.members.iter().map(load).collect();
        let are_all_members = loads.len() == self.nodes.len();
        let is_balanced = loads.iter().all(|load| load.is_fair_among(&loads));

        // G7: paused shards have lost their owners, and removed shards have left the map.
        let is_cleaned_up = map.shards.iter().all(|cell| match cell.desired {
            DesiredState::Run => true,
            DesiredState::Paused => cell.owner.is_none(),
            DesiredState::Removed => false,
        });

        if are_all_members && is_balanced && is_cleaned_up {
            Ok(())
        } else {
            Err(format!("O4: {map:?} has not settled"))
        }
    }
}
