//! I6: how soon after the last fault there is a leader.

use std::time::Duration;

use super::scenario::{DRAIN, EXTENSION, FAST_RESTART, Fault, Scenario};
use crate::protocol::MOST_PAUSE;
use crate::timing::Timing;

/// How long candidates let the successor of a term go first, at most.
const YIELD: Duration = Duration::from_secs(2);
/// How long a process waits for its crash file and for the children of its predecessor, at most.
const SUCCESSION: Duration = Duration::from_millis(460);
/// The longest round trip with its timer, where nothing is slow.
const ROUND_TRIP: Duration = Duration::from_millis(35);

impl Scenario {
    /// The bound on the time until there is a leader, once faults have stopped:
    ///
    /// `settle + (read + max(lease, end) + lost + pause + delay + …) / (1 - rho) + answers`
    ///
    /// A candidate reads the last version that was written, waits for the end of its lease, and claims. At most one
    /// request has no answer, and only until the next attempt. A voluntary end takes the place of a lease that expires.
    /// The rest is added where it can happen.
    pub(crate) fn liveness_bound(&self) -> Duration {
        let longest = |of: fn(&Timing) -> Duration| self.timings().map(|timing| of(&timing)).max().unwrap_or_default();
        let when = |is: bool, takes: Duration| if is { takes } else { Duration::ZERO };
        let slowest = self.settings.iter().map(|setting| -setting.drift).chain([-self.third_party_drift, 0]).max();
        #[allow(clippy::cast_precision_loss, reason = "parts per million")]
        let slowness = 1.0 / (1.0 - slowest.unwrap_or_default() as f64 / 1e6);
        let (poll, operation) = (longest(Timing::poll), longest(Timing::operation_timeout));
        let extended = if self.has(Fault::Extend) { EXTENSION } else { 1 };
        let margin = if self.third_parties > 0 || self.has(Fault::ForgeRecord) { 1.25 } else { 1.0 };
        let lease = longest(Timing::lease).mul_f64(margin) * extended;
        let rarely = [Fault::RefuseWrites, Fault::Deny, Fault::Damage];
        let read = if self.phase_locked { poll.max(longest(Timing::heartbeat).min(MOST_PAUSE)) } else { poll };
        let counted = read
            + self.longest_end(lease)
            + longest(Timing::attempt_timeout)
            // After a request that failed.
            + poll
            + self.settings.iter().map(|setting| setting.delay).max().unwrap_or_default()
            // After a handoff the last leader lets others go first, and all let a successor go first.
            + when(self.hands_off || self.is_asked(), longest(Timing::lease))
            + when(self.has(Fault::Nominate), YIELD)
            // One attempt at a claim is refused, and another one creates the record again after a deletion. It has no
            // holder, and its lease has to pass.
            + when(self.deletes && self.responses_late.end > 0, lease)
            // A restarted process waits for its crash file, for the children of the last one, and for its first check. One
            // that was unfit checks again after a lease.
            + when(self.has_startup, SUCCESSION + operation + when(self.has(Fault::Deny), longest(Timing::lease)))
            // A read of the fence record, a seal, and the pause of a candidate that could not seal.
            + when(self.fence, operation * 2 + poll * 10)
            // Candidates poll ten times as rarely what only an operator can repair, and a table that takes no writes.
            + when(self.operator_writes_record() || rarely.into_iter().any(|fault| self.has(fault)), poll * 10);
        // A message that is still in the network, its duplicate, and a process that restarts or has to notice that its
        // clock went back.
        let slow = when(self.slow > 0.0, self.max_delay);
        let restarts = self.has(Fault::Crash) || self.has(Fault::SetBack) || self.aborts;
        let settle = slow + when(self.duplicate > 0.0, slow) + when(restarts, FAST_RESTART);
        // The read, the claim, the release and one more request are answered late by a slow store.
        settle + counted.mul_f64(slowness) + (Duration::from_nanos(self.responses_late.end) + ROUND_TRIP) * 4
    }

    /// Whether an operator may have asked the last leader to step down.
    fn is_asked(&self) -> bool {
        self.has(Fault::AskToStepDown) || self.has(Fault::Nominate)
    }

    /// How long the last term may go on: until its lease expires, or until a voluntary end was announced and work has
    /// drained. If work ignores its end there is no release, and the lease has to expire after that.
    fn longest_end(&self, lease: Duration) -> Duration {
        let longest = |of: fn(&Timing) -> Duration| self.timings().map(|timing| of(&timing)).max().unwrap_or_default();
        if !self.has(Fault::Resign) && !self.is_asked() && !self.ends_at_first_miss {
            return lease;
        }
        let announced = if self.phase_locked { MOST_PAUSE.min(longest(Timing::heartbeat) * 2) } else { Duration::ZERO };
        let end = announced + DRAIN + longest(Timing::guard);
        if self.stubborn > 0.0 {
            // An abort takes less than another guard time.
            end + longest(Timing::guard) + lease
        } else {
            end.max(lease)
        }
    }
}
