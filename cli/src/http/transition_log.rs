//! The latest changes of all elections, in order.
//!
//! Readers have a position and no queue. So a slow reader costs no memory, and delays no one. It misses what is no
//! longer here.
//!
//! A position looks like `17-c926d908e5793192`. The number counts the changes that this process has seen, over all its
//! elections, and the rest identifies the process.

use std::collections::VecDeque;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dynamo_elector::Transition;
use tokio::sync::watch;

/// How many changes are kept.
const CAPACITY: usize = 4_096;
/// How many a reader gets at a time.
const BATCH: usize = 64;

/// One change of one election.
#[derive(Debug, Clone)]
pub(super) struct LoggedTransition {
    pub(super) election: usize,
    /// The epoch of this election after the change.
    pub(super) epoch: u64,
    /// The sum of the epochs of all elections.
    sum: u64,
    pub(super) transition: Transition,
}

/// Which elections a reader is interested in: one, or all.
pub(super) type ElectionFilter = Option<usize>;

/// What a reader gets.
#[derive(Debug, Default)]
pub(super) struct TransitionBatch {
    /// How many changes are no longer here.
    pub(super) missed: u64,
    pub(super) changes: Vec<LoggedTransition>,
}

#[derive(Debug)]
pub(super) struct TransitionLog {
    /// Tells this process apart from an earlier one, whose epochs mean something else.
    process: String,
    kept: Mutex<TransitionBuffer>,
    /// Wakes readers. `true`: no further change will come.
    pub(super) changed: watch::Sender<bool>,
}

#[derive(Debug)]
struct TransitionBuffer {
    changes: VecDeque<LoggedTransition>,
    latest: ElectionEpochs,
    /// The epochs of the latest changes that were dropped.
    dropped: ElectionEpochs,
}

/// The epoch of each election.
#[derive(Debug, Clone)]
struct ElectionEpochs(Vec<u64>);

impl ElectionEpochs {
    /// For all elections it is the sum. So with one election both are the same.
    fn of(&self, filter: ElectionFilter) -> u64 {
        filter.map_or_else(|| self.0.iter().sum(), |election| self.0[election])
    }
}

impl LoggedTransition {
    pub(super) fn number(&self, filter: ElectionFilter) -> u64 {
        if filter.is_some() { self.epoch } else { self.sum }
    }
}

impl TransitionLog {
    pub(super) fn new(elections: usize) -> Self {
        let epochs = ElectionEpochs(vec![0; elections]);
        let kept = TransitionBuffer { changes: VecDeque::new(), latest: epochs.clone(), dropped: epochs };
        // The standard library seeds it at random.
        let process = format!("{:016x}", RandomState::new().hash_one(()));
        Self { process, kept: Mutex::new(kept), changed: watch::Sender::new(false) }
    }

    fn kept(&self) -> MutexGuard<'_, TransitionBuffer> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, election: usize, transition: Transition) {
        let mut kept = self.kept();
        let epoch = match &transition {
            Transition::Missed(missed) => kept.latest.0[election] + missed,
            transition => epoch(transition).unwrap_or(kept.latest.0[election] + 1),
        };
        kept.latest.0[election] = epoch;
        let sum = kept.latest.of(None);
        kept.changes.push_back(LoggedTransition { election, epoch, sum, transition });
        if kept.changes.len() > CAPACITY
            && let Some(oldest) = kept.changes.pop_front()
        {
            kept.dropped.0[oldest.election] = oldest.epoch;
        }
        drop(kept);
        self.changed.send_modify(|_| ());
    }

    /// The number of the latest change.
    pub(super) fn latest(&self, filter: ElectionFilter) -> u64 {
        self.kept().latest.of(filter)
    }

    /// The changes after a number, oldest first.
    pub(super) fn after(&self, filter: ElectionFilter, number: u64) -> TransitionBatch {
        let kept = self.kept();
        let is_next = |change: &&LoggedTransition| {
            filter.is_none_or(|only| change.election == only) && change.number(filter) > number
        };
        // Readers are close to the end, as a rule.
        let start = if filter.is_none() { kept.changes.partition_point(|change| change.sum <= number) } else { 0 };
        TransitionBatch {
            missed: kept.dropped.of(filter).saturating_sub(number),
            changes: kept.changes.range(start..).filter(is_next).take(BATCH).cloned().collect(),
        }
    }

    /// The position after a change, as a text for clients.
    pub(super) fn position(&self, number: u64) -> String {
        format!("{number}-{}", self.process)
    }

    /// The number in a position. `None` if it belongs to another process, or to nothing.
    pub(super) fn number(&self, filter: ElectionFilter, position: &str) -> Option<u64> {
        let (number, process) = position.split_once('-').unwrap_or((position, &self.process));
        let number = number.parse().ok()?;
        (process == self.process && number <= self.latest(filter)).then_some(number)
    }
}

fn epoch(transition: &Transition) -> Option<u64> {
    match transition {
        Transition::Elected { epoch, .. }
        | Transition::Demoted { epoch, .. }
        | Transition::Released { epoch, .. }
        | Transition::LeaderChanged { epoch, .. }
        | Transition::Stopped { epoch, .. } => Some(*epoch),
        _ => None,
    }
}

/// The name of a transition, as in its JSON.
pub(super) struct TransitionName<'a>(pub(super) &'a Transition);

impl fmt::Display for TransitionName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Transition::Elected { .. } => "elected",
            Transition::Demoted { .. } => "demoted",
            Transition::Released { .. } => "released",
            Transition::LeaderChanged { .. } => "leader_changed",
            Transition::Stopped { .. } => "stopped",
            Transition::Missed(_) => "missed",
            _ => "changed",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two elections, in turn.
    fn journal(changes: u64) -> TransitionLog {
        let journal = TransitionLog::new(2);
        for number in 0..changes {
            journal.add((number % 2) as usize, Transition::Missed(1));
        }
        journal
    }

    #[test]
    fn reader_gets_each_change_once() {
        let journal = journal(300);
        for (filter, expected) in [(None, 300), (Some(0), 150), (Some(1), 150)] {
            let (mut number, mut count) = (0, 0);
            loop {
                let batch = journal.after(filter, number);
                assert_eq!(batch.missed, 0);
                let Some(last) = batch.changes.last() else { break };
                assert!(batch.changes.iter().map(|change| change.number(filter)).eq(number + 1..=last.number(filter)));
                (number, count) = (last.number(filter), count + batch.changes.len() as u64);
            }
            assert_eq!((number, count), (expected, expected));
        }
    }

    #[test]
    fn slow_reader_learns_what_it_missed() {
        let journal = journal(CAPACITY as u64 + 100);
        let batch = journal.after(None, 10);
        assert_eq!((batch.missed, batch.changes[0].number(None)), (90, 101));
        assert_eq!(journal.after(Some(1), 10).missed, 40);
    }

    #[test]
    fn positions_of_other_processes_are_refused() {
        let journal = journal(4);
        assert_eq!(journal.number(None, &journal.position(3)), Some(3));
        assert_eq!(journal.number(None, "4"), Some(4));
        for wrong in ["5", "3-00000000", "", "-", "x", "-1"] {
            assert_eq!(journal.number(None, wrong), None, "{wrong}");
        }
    }
}
