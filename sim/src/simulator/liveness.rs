//! The bound of I6: how soon after the last fault there must be a leader.
//!
//! The bound follows from the scenario's settings, and not from the state machines. It includes a wait only if the
//! scenario can cause that wait, so that a protocol which waits too long fails the check.

use std::time::Duration;

use super::scenario::{DRAIN, EXTENSION, FAST_RESTART, Fault, OVERTIME, Scenario};
use crate::protocol::MOST_PAUSE;
use crate::timing::Timing;

/// The longest time for which candidates let a nominated successor go first.
const SUCCESSOR_HEAD_START: Duration = Duration::from_secs(2);
/// The longest time for which a process waits for its crash file and for the children of its predecessor.
const CRASH_RECOVERY: Duration = Duration::from_millis(460);
/// The longest round trip without a slow message, including the delay of the timer that starts it.
const ROUND_TRIP: Duration = Duration::from_millis(35);

impl Scenario {
    /// The longest time from the end of the faults until there is a leader.
    ///
    /// The after-effects of the faults pass. Then a candidate reads the last version that was written, waits for the
    /// end of that term, and claims.
    pub(crate) fn liveness_bound(&self) -> Duration {
        // Nodes measure their waits on their own clocks, so the slowest clock stretches them.
        let waits = self.usual_waits() + self.further_waits();
        let stretched_waits = waits.mul_f64(self.slowest_clock_factor());

        // Four requests: the read, the claim, the release and one more. A slow store responds late to each.
        let round_trips = (Duration::from_nanos(self.responses_late.end) + ROUND_TRIP) * 4;

        self.after_effects() + stretched_waits + round_trips
    }

    /// How long faults still have effects after they have stopped, in true time.
    fn after_effects(&self) -> Duration {
        let mut time = Duration::ZERO;

        if self.slow > 0.0 {
            // A slow message is still in the network, and its duplicate may take as long again.
            time += self.max_delay;
            if self.duplicate > 0.0 {
                time += self.max_delay;
            }
        }

        // A process restarts, or has to notice that its clock went back.
        if self.has(Fault::Crash) || self.has(Fault::SetBack) || self.aborts {
            time += FAST_RESTART;
        }

        time
    }

    /// The waits that a candidate may have in every scenario.
    fn usual_waits(&self) -> Duration {
        let poll_interval = self.longest(Timing::poll);
        let until_next_read = if self.phase_locked {
            poll_interval.max(self.longest(Timing::heartbeat).min(MOST_PAUSE))
        } else {
            poll_interval
        };

        // At most one request gets no response, and only until its next attempt. A failed request is repeated after a
        // poll interval.
        let for_failed_request = self.longest(Timing::attempt_timeout) + poll_interval;
        let claim_delay = self.settings.iter().map(|setting| setting.delay).max().unwrap_or_default();

        until_next_read + self.longest_rest_of_term() + for_failed_request + claim_delay
    }

    /// The waits that only some faults and settings cause.
    fn further_waits(&self) -> Duration {
        let poll_interval = self.longest(Timing::poll);
        let operation_timeout = self.longest(Timing::operation_timeout);
        let configured_lease = self.longest(Timing::lease);
        let mut waits = Duration::ZERO;

        // After a handoff, the last leader lets the other candidates go first.
        if self.hands_off || self.asks_to_step_down() {
            waits += configured_lease;
        }
        if self.has(Fault::Nominate) {
            waits += SUCCESSOR_HEAD_START;
        }

        // One attempt at a claim is refused, and another attempt creates the record again after a deletion. That record
        // has no holder, so its lease has to expire.
        if self.deletes && self.responses_late.end > 0 {
            waits += self.longest_lease_to_wait();
        }

        // A restarted process waits for its crash recovery, and for its first check of fitness. A process that was
        // unfit checks again after a lease.
        if self.has_startup {
            waits += CRASH_RECOVERY + operation_timeout;
            if self.has(Fault::Deny) {
                waits += configured_lease;
            }
        }

        // A read of the fence record, a seal, and the pause of a candidate that could not seal.
        if self.fence {
            waits += operation_timeout * 2 + poll_interval * 10;
        }

        // Candidates poll ten times more slowly after an error that only an operator can repair, and while the table
        // refuses writes.
        let slows_polls = self.has(Fault::RefuseWrites) || self.has(Fault::Deny) || self.has(Fault::Damage);
        if slows_polls || self.operator_writes_record() {
            waits += poll_interval * 10;
        }

        waits
    }

    /// How long the last term may go on: until its lease expires, or until a voluntary end was announced and work has
    /// drained. If work ignores its cancellation there is no release, and the lease has to expire after the drain.
    fn longest_rest_of_term(&self) -> Duration {
        let lease = self.longest_lease_to_wait();
        let may_end_voluntarily = self.has(Fault::Resign) || self.asks_to_step_down() || self.ends_at_first_miss;
        if !may_end_voluntarily {
            return lease;
        }

        let guard_time = self.longest(Timing::guard);
        let notice =
            if self.phase_locked { MOST_PAUSE.min(self.longest(Timing::heartbeat) * 2) } else { Duration::ZERO };
        let voluntary_end = notice + DRAIN + guard_time;

        if self.stubborn > 0.0 {
            // An abort takes less than another guard time.
            let after_drain = if self.aborts { guard_time } else { OVERTIME };
            voluntary_end + after_drain + lease
        } else {
            voluntary_end.max(lease)
        }
    }

    /// The longest time for which a follower must see the same version before it takes over.
    fn longest_lease_to_wait(&self) -> Duration {
        // Followers wait a quarter longer for the record of a third-party client (R14), and a forged record may be one.
        let margin = if self.third_parties > 0 || self.has(Fault::ForgeRecord) { 1.25 } else { 1.0 };
        let extension = if self.has(Fault::Extend) { EXTENSION } else { 1 };
        self.longest(Timing::lease).mul_f64(margin) * extension
    }

    /// How many seconds of true time one second on the slowest clock takes. The result is at least 1.
    #[allow(clippy::cast_precision_loss, reason = "parts per million")]
    fn slowest_clock_factor(&self) -> f64 {
        let drifts = self.settings.iter().map(|setting| setting.drift);
        let slowest_drift = drifts.chain([self.third_party_drift]).fold(0, i64::min);
        1.0 / (1.0 + slowest_drift as f64 / 1e6)
    }

    /// Whether an operator may have asked the last leader to step down.
    fn asks_to_step_down(&self) -> bool {
        self.has(Fault::AskToStepDown) || self.has(Fault::Nominate)
    }

    /// The largest value of one parameter, among all timings of the scenario.
    fn longest(&self, parameter: fn(&Timing) -> Duration) -> Duration {
        self.timings().map(|timing| parameter(&timing)).max().unwrap_or_default()
    }
}
