//! An estimate of the table's time of day, for a host whose wall clock may be wrong. No lease depends on this time.
//!
//! Jobs are due by this time, records are stamped with it, and views count ages from it. Between responses the estimate
//! advances by the monotonic clock, so a jump of the wall clock counts only once the table agrees. Otherwise a leader
//! whose clock jumps an hour ahead would run or skip the occurrences of that hour, and no later leader could run them.

/// The wall clock counts as wrong if it differs from the table's time by more than this. The table reports whole
/// seconds, so the difference is known only to about one second.
const TOLERATED_MILLIS: i64 = 2_000;
/// The largest error that slow responses are assumed to have caused in an estimate.
const MAX_ERROR_MILLIS: i64 = 5_000;

/// What the clocks of a host show, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockReading {
    /// The wall clock, counted from 1970.
    pub(crate) wall: i64,
    pub(crate) monotonic: i64,
}

/// The table's time of day, as an offset from this host's monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TableTime {
    /// The table's time when the monotonic clock showed 0, in milliseconds since 1970.
    pub(crate) origin: i64,
}

impl TableTime {
    /// The estimate that assumes that the wall clock is right.
    pub(crate) fn of_wall_clock(clocks: ClockReading) -> Self {
        Self { origin: clocks.wall.saturating_sub(clocks.monotonic) }
    }

    /// The estimate after a response with this `date`, in seconds since 1970. `known` is the previous estimate, and
    /// `sent` is the monotonic time of the request.
    ///
    /// The table has read its clock at some moment between the send and the receipt. The estimate departs from the wall
    /// clock only as far as that interval demands, so a right clock is never corrected, however slow the response is.
    pub(crate) fn after_response(known: Option<Self>, sent: i64, date: i64, received: ClockReading) -> Self {
        // The true origin lies between `earliest` and `latest`.
        let date = date.saturating_mul(1_000);
        let earliest = date.saturating_sub(received.monotonic);
        let latest = date.saturating_add(1_000).saturating_sub(sent);
        let misses_by = |time: Self| earliest.saturating_sub(time.origin).max(time.origin.saturating_sub(latest));
        let wall = Self::of_wall_clock(received);

        // A correction that is about right is kept, so that the time does not jump between two stamps of one term. But
        // a small correction is dropped once the wall clock agrees with a response.
        if let Some(known) = known {
            let correction = known.ahead(received).saturating_abs();
            let is_about_right = misses_by(known) <= TOLERATED_MILLIS;
            let is_needless = misses_by(wall) <= 0 && correction <= MAX_ERROR_MILLIS;
            if correction > 0 && is_about_right && !is_needless {
                return known;
            }
        }

        Self { origin: wall.origin.max(earliest).min(latest) }
    }

    /// By how many milliseconds the wall clock is ahead if it is wrong, and 0 if it is right.
    pub(crate) fn ahead(self, clocks: ClockReading) -> i64 {
        let ahead = Self::of_wall_clock(clocks).origin.saturating_sub(self.origin);
        if ahead.saturating_abs() > TOLERATED_MILLIS { ahead } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The true time at which the monotonic clock shows 0.
    const BOOT: i64 = 1_800_000_000_000;

    fn clocks(monotonic: i64, offset: i64) -> ClockReading {
        ClockReading { wall: BOOT + monotonic + offset, monotonic }
    }

    /// The estimate after one request of a host whose wall clock is `offset` ahead.
    fn exchange(known: Option<TableTime>, offset: i64, [sent, dated, received]: [i64; 3]) -> TableTime {
        TableTime::after_response(known, sent, (BOOT + dated) / 1_000, clocks(received, offset))
    }

    /// Round trips of 0 to 3 s, with the delay on the way there, on the way back, or on both.
    fn round_trips() -> Vec<[i64; 3]> {
        let mut all = Vec::new();
        for sent in [0, 1, 400, 999] {
            for delay in (0..=3_000).step_by(100) {
                all.extend([0, delay / 2, delay].map(|there| [sent, sent + there, sent + delay]));
            }
        }
        all
    }

    #[test]
    fn right_clock_is_never_blamed_even_if_it_was_wrong_before() {
        for trip in round_trips() {
            let earlier = [-300_000, 0, 300_000].map(|offset| Some(exchange(None, offset, trip)));
            for known in earlier.into_iter().chain([None]) {
                assert_eq!(exchange(known, 0, trip).ahead(clocks(5_000, 0)), 0, "{known:?} {trip:?}");
            }
        }
    }

    #[test]
    fn wrong_clock_is_corrected_to_a_second_plus_the_round_trip() {
        for offset in [-900_000, -300_000, -7_500, 7_500, 300_000, 900_000] {
            for trip @ [sent, _, received] in round_trips() {
                let error = exchange(None, offset, trip).ahead(clocks(5_000, offset)) - offset;
                assert!(error.abs() <= 1_000 + received - sent, "{offset} {trip:?}: {error}");
            }
        }
    }

    #[test]
    fn response_after_a_long_freeze_does_not_undo_a_correction() {
        let known = exchange(None, 300_000, [0, 5, 10]);
        assert_eq!(exchange(Some(known), 300_000, [20, 25, 600_000]).origin, known.origin);
    }

    #[test]
    fn corrected_time_does_not_jump_with_later_responses() {
        for offset in [-300_000, 300_000] {
            let known = exchange(None, offset, [-500, -495, -490]);
            for trip in round_trips() {
                assert_eq!(exchange(Some(known), offset, trip).origin, known.origin, "{offset} {trip:?}");
            }
        }
    }

    #[test]
    fn step_of_the_wall_clock_does_not_move_the_time() {
        let known = exchange(None, 0, [0, 5, 10]);
        assert_eq!(known.ahead(clocks(20, 3_600_000)), 3_600_000);
    }
}
