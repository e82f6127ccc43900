//! The clock of one simulated machine. It starts at any value, drifts by some parts per million, and may stop.
//!
//! *True time* is the time of the simulation, in nanoseconds. No simulated process can read it.

use std::time::Duration;

use crate::protocol::Moment;

const MILLION: u64 = 1_000_000;

/// A clock that stands still until `runs_from`, as if a hypervisor had stopped it, and then runs at a constant rate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalClock {
    /// The true time at which the clock starts or resumes.
    runs_from: u64,
    /// The nanoseconds that the clock shows until `runs_from`.
    start_value: u64,
    /// How many nanoseconds the clock counts in a million true nanoseconds.
    rate: u64,
}

impl LocalClock {
    /// A running clock that is fast by `drift` parts per million, or slow if `drift` is negative.
    pub(crate) fn new(start_value: u64, drift: i64) -> Self {
        Self { runs_from: 0, start_value, rate: MILLION.saturating_add_signed(drift) }
    }

    /// The moment that the clock shows at `true_time`, rounded down to a nanosecond.
    pub(crate) fn local(self, true_time: u64) -> Moment {
        let elapsed = true_time.saturating_sub(self.runs_from);
        // This is `elapsed * rate / MILLION`, in two parts because that product would overflow.
        let counted = elapsed / MILLION * self.rate + elapsed % MILLION * self.rate / MILLION;
        Moment::from_nanos(self.start_value.saturating_add(counted))
    }

    /// The first true time at which the running clock has reached `moment`.
    pub(crate) fn true_time(self, moment: Moment) -> u64 {
        let counted = moment.nanos().saturating_sub(self.start_value);
        // This is `counted * MILLION / rate`, rounded up, in two parts because that product would overflow.
        let whole = (counted / self.rate).saturating_mul(MILLION);
        let remainder = (counted % self.rate * MILLION).div_ceil(self.rate);
        self.runs_from.saturating_add(whole.saturating_add(remainder))
    }

    /// How much true time passes while the running clock counts `length`.
    pub(crate) fn span(self, length: Duration) -> u64 {
        let start = Moment::from_nanos(self.start_value);
        self.true_time(start.after(length)) - self.runs_from
    }

    /// The true time at which the clock starts, or resumes after its last stop.
    pub(crate) fn runs_from(self) -> u64 {
        self.runs_from
    }

    /// Stops the clock from the true time `now` until `until`. An earlier stop that lasts longer stays in force.
    pub(crate) fn stop(&mut self, now: u64, until: u64) {
        self.start_value = self.local(now).nanos();
        self.runs_from = until.max(self.runs_from);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_time_converts_back_to_true_time() {
        for drift in [-110_000, -200, -1, 0, 1, 200, 96_000] {
            let clock = LocalClock::new(77, drift);
            for time in [0, 1, 999_999, 1_000_000, 123_456_789_012, 7_200_000_000_001] {
                let shown = clock.local(time);
                let back = clock.true_time(shown);
                assert!(back <= time && clock.local(back) == shown, "{drift} {time}: {back}");
                assert!(back == 0 || clock.local(back - 1) < shown, "{drift} {time}: not the first");
            }
        }
    }

    #[test]
    fn stopped_clock_resumes_where_it_stopped() {
        let mut clock = LocalClock::new(5, 0);
        clock.stop(100, 1_000);
        assert_eq!([90, 100, 999, 1_000, 1_010].map(|time| clock.local(time).nanos()), [105, 105, 105, 105, 115]);
        assert_eq!(clock.true_time(Moment::from_nanos(115)), 1_010);
    }
}
