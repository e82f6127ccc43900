//! When a request is repeated after a transient failure, or after another write came first.
//!
//! A failure often has a cause that all processes share, such as a table without capacity, and it may last for an hour.
//! So the pauses double, which keeps retries from adding to the load, and they are scattered, so that processes that
//! failed together do not return together. The limit is a deadline and not a number of tries, because the caller knows
//! how long the result is of use, but not how many requests that takes.

use std::time::Duration;

use super::types::Moment;

/// A pause grows to at most 1,024 times the first pause.
const MAX_DOUBLINGS: u32 = 10;

/// Pauses that double from `first` up to `longest`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Backoff {
    pub(crate) first: Duration,
    pub(crate) longest: Duration,
}

impl Backoff {
    /// The backoff of a request whose caller waits. It starts short, because a conflict with another write is over
    /// within a few round trips. It ends at 1 s, because DynamoDB grants capacity by the second.
    pub(crate) const PROMPT: Self = Self { first: Duration::from_millis(50), longest: Duration::from_secs(1) };

    /// The pause after `doublings` earlier pauses. `jitter`, in `0.0..1.0`, scales the pause to between half and all of
    /// its length. Shorter pauses are left out, so that the rate of requests has a limit that does not depend on luck.
    pub(crate) fn pause(self, doublings: u32, jitter: f64) -> Duration {
        let pause = self.first.saturating_mul(1 << doublings.min(MAX_DOUBLINGS)).min(self.longest);
        pause.mul_f64(0.5 + 0.5 * jitter.clamp(0.0, 1.0))
    }

    /// The pause before restarting work that has failed after running for `ran`. `last` is the pause before that run.
    ///
    /// The pause doubles, because work that fails at once only burdens what it depends on. But work that runs for a
    /// while gets something done, and a long pause would cost more than the failure. So the longest pause halves with
    /// each three quarters of `first` that the work has run. The pause changes smoothly with the length of the run.
    ///
    /// With pauses from 1 to 64 s, work that runs for 1.5 s each time ends up pausing for 16 s, work that runs for 3 s
    /// for 4 s, and work that runs for 4.5 s or more for 1 s.
    pub(crate) fn after_work(self, last: Duration, ran: Duration) -> Duration {
        let halving_seconds = (0.75 * self.first.as_secs_f64()).max(f64::MIN_POSITIVE);
        let halvings = ran.as_secs_f64() / halving_seconds;
        let longest_seconds = self.longest.as_secs_f64() / halvings.exp2();
        let longest = Duration::try_from_secs_f64(longest_seconds).unwrap_or(self.longest);

        last.saturating_mul(2).min(longest).max(self.first)
    }
}

/// Schedules the retries of one request. A request may be retried only if applying it twice does no harm, or if it is
/// known not to have been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Retry {
    backoff: Backoff,
    deadline: Moment,
    failures: u32,
}

impl Retry {
    /// Retries with [`Backoff::PROMPT`]. No retry begins at or after `deadline`, but a request in flight may end later.
    pub(crate) fn until(deadline: Moment) -> Self {
        Self { backoff: Backoff::PROMPT, deadline, failures: 0 }
    }

    pub(crate) fn with_backoff(self, backoff: Backoff) -> Self {
        Self { backoff, ..self }
    }

    /// Moves the deadline to `deadline`, if that is earlier.
    #[allow(dead_code, reason = "only the feature `shards` needs it")]
    pub(crate) fn end_by(&mut self, deadline: Moment) {
        self.deadline = self.deadline.min(deadline);
    }

    /// When to retry a request that has failed at `now`. `None` if the caller must give up at once, with that error.
    ///
    /// The last pause is not shortened to fit, because all processes with the same deadline would then retry together.
    pub(crate) fn after_failure(&mut self, now: Moment, jitter: f64) -> Option<Moment> {
        let next = now.after(self.backoff.pause(self.failures, jitter));
        self.failures = self.failures.saturating_add(1);
        if next < self.deadline { Some(next) } else { None }
    }
}

/// A source of random numbers in `0.0..1.0`, which the state machines draw only when they need one.
pub(crate) trait Jitter {
    /// A number that spreads the pause after a failure.
    fn backoff(&self) -> f64;
    /// A number that spreads the early reads of a waiter for a lock.
    fn contention(&self) -> f64 {
        self.backoff()
    }
}

/// A fixed number that serves every draw, for drivers that draw once for each input.
impl Jitter for f64 {
    fn backoff(&self) -> f64 {
        *self
    }
}
