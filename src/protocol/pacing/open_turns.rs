//! Keeps clients with a high latency to DynamoDB from starving on a contended lock.
//!
//! A free lock goes to the client whose claim arrives first, so busy nearby clients would always beat a distant one.
//! They can't see that client, because waiters write nothing. And if only one of them waited, another would win. So
//! every sixth acquisition is an *open turn*, at which all frequent winners delay their claims. They recognise it by
//! the record alone. If nobody uses the open turns, they become so rare that they cost about 3 % of the time.

use std::time::Duration;

use crate::protocol::follower::Observation;
use crate::protocol::types::Moment;

/// One in this many acquisitions is left open for distant clients.
const OPEN_EVERY: u64 = 6;
/// A client waits at open turns if it has won at least this many of the last 64 acquisitions, not counting open turns.
/// With that many wins it is not starving itself.
const MIN_WINS: u32 = 4;
/// The length of an open turn, in round trips of the waiting client. A client with four times the latency needs eight
/// of them for a read and a claim.
const ROUND_TRIPS: u32 = 9;
/// After this many consecutive unused open turns, the distant client is assumed to be gone. It may well miss a single
/// one.
const UNUSED_IN_A_ROW: u8 = 4;
/// While nobody uses the open turns, the time between two of them is this multiple of their length.
const COOLDOWN_FACTOR: u32 = 32;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct OpenTurns {
    /// One bit for each of the last 64 acquisitions. It is set if this client won, unless that was an open turn.
    wins: u64,
    /// The lock's next fencing token when `wins` was last shifted. The difference gives the number of acquisitions
    /// since.
    counted_token: u64,
    /// Whether the acquisition after the latest release is an open turn.
    is_open: bool,
    /// How many more open turns may stay unused before they become rare.
    unused_turns_left: u8,
    not_before: Moment,
}

impl OpenTurns {
    /// How long a frequent winner delays its claim at an open turn. `pause` is the time between two reads of a waiter.
    pub(super) fn length(round_trip: Duration, pause: Duration) -> Duration {
        round_trip.saturating_mul(ROUND_TRIPS).saturating_add(pause.saturating_mul(3))
    }

    /// Shifts `wins` because the lock has a new holder. Without fencing tokens, unseen acquisitions can't be counted.
    pub(super) fn count_turn(&mut self, known: &Observation) {
        let next_fencing_token = known.next_fencing_token();
        let turns = next_fencing_token.saturating_sub(self.counted_token).max(1);
        self.counted_token = next_fencing_token;
        self.wins = if turns < u64::from(u64::BITS) { self.wins << turns } else { 0 };
    }

    /// Records that this client has acquired the lock. Returns whether it did so at an open turn.
    pub(super) fn won(&mut self, known: &Observation, length: Duration, now: Moment) -> bool {
        self.count_turn(known);
        if self.wins == 0 && self.unused_turns_left == 0 {
            // This client has only just started winning. A short burst starves nobody, so it ignores open turns at
            // first.
            self.not_before = now.after(length.saturating_mul(COOLDOWN_FACTOR));
        }
        self.wins |= u64::from(!self.is_open);
        std::mem::take(&mut self.is_open)
    }

    /// Records a release of the lock. Returns whether this client should delay its claim, because an open turn follows.
    pub(super) fn released(&mut self, known: &Observation, now: Moment) -> bool {
        self.is_open = known.turn_number().is_multiple_of(OPEN_EVERY);
        self.holds_back(known.turn_number(), now)
    }

    /// Clears the wins of a client that has turned out to be distant, so that it uses open turns instead of waiting at
    /// them.
    pub(super) fn forget_wins(&mut self) {
        self.wins = 0;
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(super) fn holds_back(&self, turn_number: u64, now: Moment) -> bool {
        turn_number.is_multiple_of(OPEN_EVERY) && self.wins.count_ones() >= MIN_WINS && now >= self.not_before
    }

    /// Records the end of an open turn at which this client has waited. `is_used` says whether another client took the
    /// lock.
    pub(super) fn held_back(&mut self, is_used: bool, length: Duration, now: Moment) {
        self.unused_turns_left = if is_used { UNUSED_IN_A_ROW } else { self.unused_turns_left.saturating_sub(1) };
        if self.unused_turns_left == 0 {
            self.not_before = now.after(length.saturating_mul(COOLDOWN_FACTOR));
        }
    }
}
