//! Turns at a lock that the usual winners leave to clients that are further from the table.
//!
//! A free lock goes to the client whose claim arrives first, so near clients that want it all the time would never let
//! a distant one have it. They can't see that client, because waiters write nothing. And one of them holding back would
//! only help the others. So all of them hold back at the same turns, which they recognise by the record alone. If
//! nobody makes use of that, they do it so rarely that it costs about 3 % of the time.

use std::time::Duration;

use crate::protocol::follower::Observation;
use crate::protocol::types::Moment;

/// One turn in so many is open.
const EVERY: u64 = 6;
/// A client holds back if it has won so many of the last 64 turns, besides open ones. That is a share on which it does
/// not starve.
const USUAL_WINNER: u32 = 4;
/// An open turn lasts for so many round trips of the client that holds back. A client at four times its distance needs
/// eight of them for a read and a claim.
const ROUND_TRIPS: u32 = 9;
/// A distant client misses some of its turns, so only this many in a row show that it has gone.
const UNUSED_IN_A_ROW: u8 = 4;
/// After open turns that nobody has used, so many times their length passes until the next one.
const REST: u32 = 32;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct OpenTurns {
    /// A bit for each of the latest turns, which is set if this client has won it and it was not open.
    wins: u64,
    /// The next token, when the turns were counted last.
    counted: u64,
    /// Whether the turn is open that follows the latest release.
    is_open: bool,
    /// How many more open turns may stay unused before they become rare.
    credit: u8,
    not_before: Moment,
}

impl OpenTurns {
    /// `pause` is the time between the reads of a waiter.
    pub(super) fn length(round_trip: Duration, pause: Duration) -> Duration {
        round_trip.saturating_mul(ROUND_TRIPS).saturating_add(pause.saturating_mul(3))
    }

    /// The lock has a new holder. Without tokens, turns that this client has not seen are not counted.
    pub(super) fn count_turn(&mut self, known: &Observation) {
        let turns = known.next_token().saturating_sub(std::mem::replace(&mut self.counted, known.next_token())).max(1);
        self.wins = u32::try_from(turns).ok().and_then(|turns| self.wins.checked_shl(turns)).unwrap_or(0);
    }

    /// This client has got the lock. Returns whether it was an open turn.
    pub(super) fn won(&mut self, known: &Observation, length: Duration, now: Moment) -> bool {
        self.count_turn(known);
        if self.wins == 0 && self.credit == 0 {
            // A few acquisitions in a row starve nobody.
            self.not_before = now.after(length.saturating_mul(REST));
        }
        self.wins |= u64::from(!self.is_open);
        std::mem::take(&mut self.is_open)
    }

    /// The lock was released. Returns whether this client holds back.
    pub(super) fn released(&mut self, known: &Observation, now: Moment) -> bool {
        self.is_open = known.turn_number().is_multiple_of(EVERY);
        self.holds_back(known.turn_number(), now)
    }

    /// This client is a distant one, whatever it has won when the others paused.
    pub(super) fn forget_wins(&mut self) {
        self.wins = 0;
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(super) fn holds_back(&self, turn_number: u64, now: Moment) -> bool {
        turn_number.is_multiple_of(EVERY) && self.wins.count_ones() >= USUAL_WINNER && now >= self.not_before
    }

    /// A turn of this `length` is over, at which this client has held back.
    pub(super) fn held_back(&mut self, is_used: bool, length: Duration, now: Moment) {
        self.credit = if is_used { UNUSED_IN_A_ROW } else { self.credit.saturating_sub(1) };
        if self.credit == 0 {
            self.not_before = now.after(length.saturating_mul(REST));
        }
    }
}
