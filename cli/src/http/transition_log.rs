//! A bounded log of the latest transitions of this process's elections.
//!
//! A subscriber has only a position in the log, and no queue of its own. So a slow subscriber costs no memory and
//! delays no other subscriber, but it misses the transitions that the log has evicted.
//!
//! A *position* looks like `17-c926d908e5793192`. The first part is a *sequence number*, which counts the transitions
//! of the elections that the subscriber follows. The second part is a random ID of this process.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

use dynamo_elector::Transition;
use parking_lot::Mutex;
use tokio::sync::watch;

/// How many transitions the log keeps.
const CAPACITY: usize = 4_096;
/// The maximum number of transitions that one read returns.
const MAX_BATCH_LEN: usize = 64;

/// One entry of the log.
#[derive(Debug, Clone)]
pub(super) struct LoggedTransition {
    /// The index of the election in the server's list of elections.
    pub(super) election_index: usize,
    /// The epoch of that election after the transition.
    pub(super) epoch: u64,
    /// The sum of the epochs of all elections after the transition.
    epoch_sum: u64,
    pub(super) transition: Transition,
}

/// The index of the only election that a subscriber follows, or `None` if the subscriber follows all elections.
pub(super) type ElectionFilter = Option<usize>;

/// The result of one read of the log.
#[derive(Debug, Default)]
pub(super) struct TransitionBatch {
    /// How many transitions were evicted before the subscriber could read them.
    pub(super) missed: u64,
    pub(super) transitions: Vec<LoggedTransition>,
}

#[derive(Debug)]
pub(super) struct TransitionLog {
    /// A random ID that is part of each position. Epochs begin anew after a restart, so the positions of an earlier
    /// process must be rejected.
    process_id: String,
    buffer: Mutex<TransitionBuffer>,
    /// Wakes the subscribers after each new transition. The value becomes `true` when no more transitions will come.
    pub(super) is_finished: watch::Sender<bool>,
}

#[derive(Debug)]
struct TransitionBuffer {
    transitions: VecDeque<LoggedTransition>,
    /// For each election, the epoch of its latest transition.
    latest: ElectionEpochs,
    /// For each election, the epoch of its latest transition that was evicted.
    evicted: ElectionEpochs,
}

/// One epoch for each election, by the election's index.
#[derive(Debug, Clone)]
struct ElectionEpochs(Vec<u64>);

impl ElectionEpochs {
    /// The epoch of the election that `filter` selects, or the sum of all epochs if `filter` selects all elections.
    fn sequence(&self, filter: ElectionFilter) -> u64 {
        match filter {
            Some(election_index) => self.0[election_index],
            None => self.0.iter().sum(),
        }
    }
}

impl LoggedTransition {
    /// The sequence number of this transition for a subscriber with `filter`.
    pub(super) fn sequence(&self, filter: ElectionFilter) -> u64 {
        if filter.is_some() { self.epoch } else { self.epoch_sum }
    }
}

impl TransitionLog {
    pub(super) fn new(election_count: usize) -> Self {
        let epochs = ElectionEpochs(vec![0; election_count]);
        let buffer = TransitionBuffer { transitions: VecDeque::new(), latest: epochs.clone(), evicted: epochs };
        // `RandomState` has a random seed, so the hash of any value is a random number.
        let process_id = format!("{:016x}", RandomState::new().hash_one(()));
        Self { process_id, buffer: Mutex::new(buffer), is_finished: watch::Sender::new(false) }
    }

    pub(super) fn append(&self, election_index: usize, transition: Transition) {
        let mut buffer = self.buffer.lock();
        let previous_epoch = buffer.latest.0[election_index];
        let epoch = match &transition {
            Transition::Missed(missed) => previous_epoch + missed,
            transition => epoch_of(transition).unwrap_or(previous_epoch + 1),
        };
        buffer.latest.0[election_index] = epoch;
        let epoch_sum = buffer.latest.sequence(None);
        buffer.transitions.push_back(LoggedTransition { election_index, epoch, epoch_sum, transition });

        if buffer.transitions.len() > CAPACITY
            && let Some(oldest) = buffer.transitions.pop_front()
        {
            buffer.evicted.0[oldest.election_index] = oldest.epoch;
        }
        drop(buffer);

        // Wake the subscribers without changing the value.
        self.is_finished.send_modify(|_| ());
    }

    pub(super) fn latest_sequence(&self, filter: ElectionFilter) -> u64 {
        self.buffer.lock().latest.sequence(filter)
    }

    /// Returns the next transitions after the sequence number `sequence`, oldest first.
    pub(super) fn read_after(&self, filter: ElectionFilter, sequence: u64) -> TransitionBatch {
        let buffer = self.buffer.lock();
        // Most subscribers are near the end of the log. Without a filter, a binary search skips the older entries.
        let start = match filter {
            None => buffer.transitions.partition_point(|logged| logged.epoch_sum <= sequence),
            Some(_) => 0,
        };
        let unread = buffer
            .transitions
            .range(start..)
            .filter(|logged| filter.is_none_or(|only| logged.election_index == only))
            .filter(|logged| logged.sequence(filter) > sequence);

        TransitionBatch {
            missed: buffer.evicted.sequence(filter).saturating_sub(sequence),
            transitions: unread.take(MAX_BATCH_LEN).cloned().collect(),
        }
    }

    /// Formats a sequence number as a position, from which a client can resume later.
    pub(super) fn position(&self, sequence: u64) -> String {
        format!("{sequence}-{}", self.process_id)
    }

    /// Returns the sequence number in a client's `position`, which may also be a bare number. Returns `None` if the
    /// position is malformed, is from another process, or lies beyond the end of the log.
    pub(super) fn parse_position(&self, filter: ElectionFilter, position: &str) -> Option<u64> {
        let (sequence, process_id) = position.split_once('-').unwrap_or((position, &self.process_id));
        let sequence = sequence.parse().ok()?;
        if process_id != self.process_id || sequence > self.latest_sequence(filter) {
            return None;
        }
        Some(sequence)
    }
}

fn epoch_of(transition: &Transition) -> Option<u64> {
    match transition {
        Transition::Elected { epoch, .. }
        | Transition::Demoted { epoch, .. }
        | Transition::Released { epoch, .. }
        | Transition::LeaderChanged { epoch, .. }
        | Transition::Stopped { epoch, .. } => Some(*epoch),
        _ => None,
    }
}

/// The name of the server-sent event for `transition`. The transition's JSON uses the same name.
pub(super) const fn transition_name(transition: &Transition) -> &'static str {
    match transition {
        Transition::Elected { .. } => "elected",
        Transition::Demoted { .. } => "demoted",
        Transition::Released { .. } => "released",
        Transition::LeaderChanged { .. } => "leader_changed",
        Transition::Stopped { .. } => "stopped",
        Transition::Missed(_) => "missed",
        _ => "changed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log with `count` transitions, which alternate between two elections.
    fn log_of_two_elections(count: u64) -> TransitionLog {
        let log = TransitionLog::new(2);
        for number in 0..count {
            log.append((number % 2) as usize, Transition::Missed(1));
        }
        log
    }

    #[test]
    fn subscriber_gets_each_transition_once() {
        let log = log_of_two_elections(300);
        for (filter, expected) in [(None, 300), (Some(0), 150), (Some(1), 150)] {
            let mut sequence = 0;
            let mut count = 0;
            loop {
                let batch = log.read_after(filter, sequence);
                assert_eq!(batch.missed, 0);
                let Some(last) = batch.transitions.last() else { break };

                let sequences = batch.transitions.iter().map(|logged| logged.sequence(filter));
                assert!(sequences.eq(sequence + 1..=last.sequence(filter)));
                sequence = last.sequence(filter);
                count += batch.transitions.len() as u64;
            }
            assert_eq!(sequence, expected);
            assert_eq!(count, expected);
        }
    }

    #[test]
    fn slow_subscriber_learns_how_many_transitions_were_evicted() {
        let log = log_of_two_elections(CAPACITY as u64 + 100);
        let batch = log.read_after(None, 10);
        assert_eq!(batch.missed, 90);
        assert_eq!(batch.transitions[0].sequence(None), 101);
        assert_eq!(log.read_after(Some(1), 10).missed, 40);
    }

    #[test]
    fn positions_of_other_processes_are_refused() {
        let log = log_of_two_elections(4);
        assert_eq!(log.parse_position(None, &log.position(3)), Some(3));
        assert_eq!(log.parse_position(None, "4"), Some(4));
        for invalid in ["5", "3-00000000", "", "-", "x", "-1"] {
            assert_eq!(log.parse_position(None, invalid), None, "{invalid}");
        }
    }
}
