//! Decides where and how often to search for the descendants that are still to be killed.
//!
//! There are two sources. The kernel's lists of children take microseconds to read, and include the processes that
//! `hidepid` hides. The process table is slow to read on a machine with thousands of processes. At the end of a lease
//! all guards kill concurrently, and if each guard read the table, the last guard would get no CPU time before its
//! deadline. But only the table shows which process groups can be killed as a whole, which is how a fork bomb is
//! stopped.

use std::collections::BTreeSet;
use std::time::Duration;

/// The shortest pause between two rounds.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// The pause between two rounds once the remaining processes count as unkillable.
const UNKILLABLE_PAUSE: Duration = Duration::from_millis(250);
/// Processes that are still alive after this time count as unkillable, and are reported to the user.
const UNKILLABLE_AFTER: Duration = Duration::from_secs(2);
/// A killed process is gone after this time, even on a busy machine. If processes remain, the lists of children may
/// have missed a process, so the process table is read.
const TABLE_READ_INTERVAL: Duration = Duration::from_millis(100);
/// If this many consecutive rounds find new processes, the command forks faster than the lists of children can follow.
/// Two such rounds are normal: all processes are new in the first, and the second may find a child forked meanwhile.
const FORK_BOMB_ROUNDS: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessSource {
    ChildLists,
    ProcessTable,
}

/// Classifies the processes that are still alive after a round of SIGKILL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SurvivorState {
    /// The processes may only need more time to exit.
    Dying,
    /// The processes have received the signal but are blocked in the kernel, for example on a dead disk. The lease is
    /// held until they exit.
    Stuck,
    /// The processes can't be signalled and keep running, or they have outlived their lease.
    Escaped,
}

impl SurvivorState {
    /// `elapsed` counts from the first round. `is_refused` means that the kernel has refused a signal in this round,
    /// and `is_overdue` that the lease's deadline has passed.
    pub(crate) fn of(elapsed: Duration, is_refused: bool, is_overdue: bool) -> Self {
        if is_refused && is_overdue {
            Self::Escaped
        } else if elapsed <= UNKILLABLE_AFTER {
            // While the lease lasts, even a process that can't be signalled gets a moment to exit by itself.
            Self::Dying
        } else if is_refused || is_overdue {
            Self::Escaped
        } else {
            Self::Stuck
        }
    }
}

/// Paces the rounds in which a process finds and kills its descendants. Times count from the first round.
#[derive(Debug)]
pub(crate) struct KillRounds {
    has_child_lists: bool,
    /// The process ids that the previous round has found.
    known: BTreeSet<i32>,
    /// The number of consecutive rounds that have found new processes.
    rounds_with_new: u32,
    table_read_at: Duration,
    last_round_read_table: bool,
}

impl KillRounds {
    pub(crate) fn new(has_child_lists: bool) -> Self {
        Self {
            has_child_lists,
            known: BTreeSet::new(),
            rounds_with_new: 0,
            table_read_at: Duration::ZERO,
            last_round_read_table: false,
        }
    }

    /// Chooses the source for the next round. The process table is never chosen twice in a row, because `hidepid` may
    /// hide processes there.
    pub(crate) fn source(&mut self, now: Duration) -> ProcessSource {
        let is_fork_bomb = self.rounds_with_new >= FORK_BOMB_ROUNDS;
        let needs_table = is_fork_bomb || now >= self.table_read_at + TABLE_READ_INTERVAL || !self.has_child_lists;

        if needs_table && !self.last_round_read_table {
            self.table_read_at = now;
            self.last_round_read_table = true;
            ProcessSource::ProcessTable
        } else {
            self.last_round_read_table = false;
            ProcessSource::ChildLists
        }
    }

    /// Records the processes that a round has signalled, and returns the pause before the next round. The pause grows
    /// while no new process appears, because the known processes only need time to exit.
    pub(crate) fn pause_after(&mut self, found: BTreeSet<i32>, now: Duration) -> Duration {
        let has_new = !found.is_subset(&self.known);
        self.known = found;
        self.rounds_with_new = if has_new { self.rounds_with_new.saturating_add(1) } else { 0 };

        if now > UNKILLABLE_AFTER {
            UNKILLABLE_PAUSE
        } else if has_new {
            MIN_PAUSE
        } else {
            (now / 4).clamp(MIN_PAUSE, TABLE_READ_INTERVAL / 10)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs rounds for 250 ms, and returns the times in milliseconds at which the process table is read. `found` gives
    /// the process ids that each round finds.
    fn table_reads(has_child_lists: bool, found: impl Fn(i32) -> Vec<i32>) -> Vec<u128> {
        let mut rounds = KillRounds::new(has_child_lists);
        let mut now = Duration::ZERO;
        let mut reads = Vec::new();
        for round in 0.. {
            if rounds.source(now) == ProcessSource::ProcessTable {
                reads.push(now.as_millis());
            }
            now += rounds.pause_after(found(round).into_iter().collect(), now);
            if now.as_millis() >= 250 {
                break;
            }
        }
        reads
    }

    #[test]
    fn only_a_refused_signal_after_the_deadline_is_an_immediate_escape() {
        use SurvivorState::{Dying, Escaped, Stuck};
        let cases = [(false, false), (true, false), (false, true), (true, true)];
        let states = |now| cases.map(|(is_refused, is_overdue)| SurvivorState::of(now, is_refused, is_overdue));
        assert_eq!(states(Duration::ZERO), [Dying, Dying, Dying, Escaped]);
        assert_eq!(states(UNKILLABLE_AFTER + MIN_PAUSE), [Stuck, Escaped, Escaped, Escaped]);
    }

    #[test]
    fn process_table_is_rarely_read_while_known_processes_die() {
        let reads = table_reads(true, |round| if round == 0 { vec![1] } else { vec![1, 2] });
        assert_eq!(reads.len(), 2, "{reads:?}");
        assert!(reads[0] >= 100, "{reads:?}");
        assert!(reads[1] >= 200, "{reads:?}");
    }

    #[test]
    fn process_table_is_read_every_other_round_during_forking_or_without_child_lists() {
        assert_eq!(table_reads(true, |round| vec![round])[..3], [3, 5, 7]);
        assert_eq!(table_reads(false, |round| vec![round])[..3], [0, 2, 4]);
    }
}
