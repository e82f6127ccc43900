//! The backoff of a candidate whose work keeps failing, and how it helps other candidates to take over quickly.
//!
//! Followers read once per heartbeat, so on average they notice an unannounced release half a heartbeat late. If the
//! work fails every five seconds, that wastes a third of the time. So after a failure, the candidate's next term asks
//! followers to poll faster. The candidate then also has to wait less long for them to take over.
//!
//! If that term turns out to be healthy, the request expires after about 500 reads per follower.

use std::time::Duration;

use crate::protocol::retry::Backoff;
use crate::protocol::types::PollRequest;

/// The maximum backoff, in poll intervals.
const MAX_PAUSE_POLLS: u32 = 64;
/// After a failure, followers are asked to read this many times per poll interval.
const READS_PER_POLL: u32 = 4;
/// For how many poll intervals followers are asked to read faster. If a term lasts longer, noticing its end late wastes
/// at most 2 % of its length.
const FAST_POLLING_POLLS: u32 = 128;

/// The backoff state after consecutive terms whose work has failed. The default value means no failure.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct WorkFailures {
    /// The backoff before the next claim, without jitter. It is zero if the latest work has not failed.
    pause: Duration,
    /// Whether the latest term ended while followers were polling faster because of an earlier failure.
    ended_during_fast_polling: bool,
}

impl WorkFailures {
    /// Returns the state after one more failure, of work that had run for `ran`.
    pub(crate) fn after_failure(self, ran: Duration, poll_interval: Duration) -> Self {
        let backoff = Backoff { first: poll_interval, longest: poll_interval.saturating_mul(MAX_PAUSE_POLLS) };
        Self {
            // If the work fails immediately, even the first backoff is two poll intervals, so that another replica can
            // claim.
            pause: backoff.after_work(self.pause.max(poll_interval), ran),
            ended_during_fast_polling: self
                .poll_request(poll_interval, None)
                .is_some_and(|request| ran < request.lasting),
        }
    }

    /// The poll interval that the next term asks its followers to use. `usual` is the period that the user has
    /// configured.
    pub(crate) fn poll_request(self, poll_interval: Duration, usual: Option<Duration>) -> Option<PollRequest> {
        let every = poll_interval / READS_PER_POLL;
        let is_usual_enough = self.pause.is_zero() || usual.is_some_and(|usual| usual <= every);
        if is_usual_enough {
            return usual.map(PollRequest::for_the_whole_term);
        }
        Some(PollRequest { every, lasting: poll_interval.saturating_mul(FAST_POLLING_POLLS), afterwards: usual })
    }

    /// The backoff before the next claim. `jitter`, in `0.0..1.0`, scales it to between 50 % and 100 %.
    pub(crate) fn pause(self, jitter: f64) -> Duration {
        self.pause.mul_f64(0.5 + 0.5 * jitter)
    }

    /// How soon followers notice the latest release, if they were polling faster. This allows two of their poll
    /// intervals, because one read may just have missed the release, and the next one takes time.
    pub(crate) fn seen_within(self, poll_interval: Duration) -> Option<Duration> {
        if self.ended_during_fast_polling { Some(poll_interval / READS_PER_POLL * 2) } else { None }
    }
}
