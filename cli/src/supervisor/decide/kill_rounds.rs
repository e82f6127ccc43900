//! Where to look for the processes that are still to be killed, and how often.
//!
//! The kernel's lists of children take microseconds, and also have the processes that `hidepid` hides. The process table
//! takes long on a machine with thousands of processes. At the end of a lease all guards kill at once, and if each read the
//! table, the last of them would get no processor before its deadline. But only the table shows which groups can be killed
//! as a whole, which is what stops processes that fork without end.

use std::collections::BTreeSet;
use std::time::Duration;

/// Between two rounds, at first.
const PAUSE: Duration = Duration::from_millis(1);
/// The same for processes that can't be killed.
const LONG_PAUSE: Duration = Duration::from_millis(250);
/// After this time, people should know what can't be killed.
const PATIENCE: Duration = Duration::from_secs(2);
/// A killed process is gone by then, even on a busy machine. So the lists may have missed one.
const STUCK: Duration = Duration::from_millis(100);
/// After so many rounds in a row with new processes, somebody forks faster than the lists can follow. The first round
/// finds only new ones, and the second may find one that was forked just then.
const FORKING: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessSource {
    ChildLists,
    ProcessTable,
}

/// What to think of the processes that a round has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SurvivorState {
    /// They may only need time.
    Dying,
    /// They have got the signal, and hang in the kernel, as on a dead disk. The lease is held for them.
    Stuck,
    /// They go on acting, or no lease covers them any more.
    Escaped,
}

impl SurvivorState {
    /// `is_refused`: the kernel has refused a signal of this round. `is_overdue`: the deadline of their lease has passed.
    pub(crate) fn of(now: Duration, is_refused: bool, is_overdue: bool) -> Self {
        let takes_long = now > PATIENCE;
        // While the lease lasts, a process that can't be signalled has a moment to end by itself.
        let cannot_wait = is_refused && is_overdue;
        match takes_long {
            _ if cannot_wait => Self::Escaped,
            true if is_refused || is_overdue => Self::Escaped,
            true => Self::Stuck,
            false => Self::Dying,
        }
    }
}

/// The rounds in which one process kills its descendants. Times count from the first round.
#[derive(Debug)]
pub(crate) struct KillRounds {
    has_lists: bool,
    /// What the last round has found.
    known: BTreeSet<i32>,
    rounds_with_new: u32,
    /// When the table was read last, and whether that was in the last round.
    table: (Duration, bool),
}

impl KillRounds {
    pub(crate) fn new(has_lists: bool) -> Self {
        Self { has_lists, known: BTreeSet::new(), rounds_with_new: 0, table: (Duration::ZERO, false) }
    }

    /// For the next round. Where both exist, the table is never read twice in a row, because it may hide processes.
    pub(crate) fn source(&mut self, now: Duration) -> ProcessSource {
        let (read_at, was_last) = self.table;
        let is_needed = self.rounds_with_new >= FORKING || now >= read_at + STUCK;
        let is_table = !was_last && (is_needed || !self.has_lists);
        self.table = (if is_table { now } else { read_at }, is_table);
        if is_table { ProcessSource::ProcessTable } else { ProcessSource::ChildLists }
    }

    /// A round has signalled these processes. Those that were signalled before only need time to die.
    pub(crate) fn pause_after(&mut self, found: BTreeSet<i32>, now: Duration) -> Duration {
        let has_new = !found.is_subset(&self.known);
        (self.known, self.rounds_with_new) = (found, if has_new { self.rounds_with_new.saturating_add(1) } else { 0 });
        match now {
            _ if now > PATIENCE => LONG_PAUSE,
            _ if has_new => PAUSE,
            _ => (now / 4).clamp(PAUSE, STUCK / 10),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds at which the table is read in the first 250, if each round finds these processes.
    fn table_reads(has_lists: bool, found: impl Fn(i32) -> Vec<i32>) -> Vec<u128> {
        let (mut hunt, mut now, mut reads) = (KillRounds::new(has_lists), Duration::ZERO, Vec::new());
        for round in 0.. {
            reads.extend((hunt.source(now) == ProcessSource::ProcessTable).then_some(now.as_millis()));
            now += hunt.pause_after(found(round).into_iter().collect(), now);
            if now.as_millis() >= 250 {
                break;
            }
        }
        reads
    }

    #[test]
    fn only_a_refusal_after_the_deadline_gets_no_patience() {
        use SurvivorState::{Dying, Escaped, Stuck};
        let cases = [(false, false), (true, false), (false, true), (true, true)];
        let verdicts = |now| cases.map(|(is_refused, is_overdue)| SurvivorState::of(now, is_refused, is_overdue));
        assert_eq!(verdicts(Duration::ZERO), [Dying, Dying, Dying, Escaped]);
        assert_eq!(verdicts(PATIENCE + PAUSE), [Stuck, Escaped, Escaped, Escaped]);
    }

    #[test]
    fn table_is_not_read_for_processes_that_take_time_to_die() {
        let reads = table_reads(true, |round| if round == 0 { vec![1] } else { vec![1, 2] });
        assert!(reads.len() == 2 && reads[0] >= 100 && reads[1] >= 200, "{reads:?}");
    }

    #[test]
    fn table_is_read_in_turn_while_processes_fork_or_without_lists() {
        assert_eq!(table_reads(true, |round| vec![round])[..3], [3, 5, 7]);
        assert_eq!(table_reads(false, |round| vec![round])[..3], [0, 2, 4]);
    }
}
