//! For how long the caller of a [`Campaign`](crate::protocol::Campaign) waits.
//!
//! A new client has no earlier reads (R12), so a short wait could never take over from a dead holder. On request the
//! wait is therefore extended while the holder is silent. Only its end moves: the takeover is decided as always (R2).

use std::time::Duration;

use crate::protocol::follower::Observation;
use crate::protocol::retry::Retry;
use crate::protocol::types::{Moment, Version};

/// How long an acquisition waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum WaitPolicy {
    /// One read and one claim, and no waiting for a holder.
    Try,
    /// Until this moment.
    Until(Moment),
    /// For ever. An error that needs an operator ends the wait for a lock, but an elector survives every error.
    Unlimited,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Patience {
    /// Only a try has one.
    retry: Option<Retry>,
    /// A try that DynamoDB has refused begins again at this moment.
    resumes_at: Moment,
    end: Option<Moment>,
    watch: Watch,
}

/// Whether the wait is extended for a holder that may be dead.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Watch {
    Off,
    /// It begins as soon as the record is known.
    Wanted,
    /// The holder has written nothing since. `own_end`: when the wait would have ended.
    Silent {
        version: Version,
        own_end: Moment,
    },
}

impl Patience {
    /// A try is repeated until `retries_until` at most.
    pub(crate) fn new(wait: WaitPolicy, takes_over_if_dead: bool, retries_until: Moment) -> Self {
        Self {
            retry: (wait == WaitPolicy::Try).then(|| Retry::until(retries_until)),
            resumes_at: Moment::default(),
            end: if let WaitPolicy::Until(end) = wait { Some(end) } else { None },
            watch: if takes_over_if_dead { Watch::Wanted } else { Watch::Off },
        }
    }

    /// Whether the caller waits for one read and one claim only.
    pub(crate) fn is_try(&self) -> bool {
        self.retry.is_some()
    }

    /// Plans the repetition of a try. Returns `false` if there is no time for one.
    pub(crate) fn plan_retry(&mut self, now: Moment, jitter: f64) -> bool {
        let next = self.retry.as_mut().and_then(|retry| retry.after_failure(now, jitter));
        self.resumes_at = next.unwrap_or_default();
        next.is_some()
    }

    /// The end of the pause before the repetition of a try, while it lasts.
    pub(crate) fn pauses_until(&self, now: Moment) -> Option<Moment> {
        Some(self.resumes_at).filter(|at| now < *at)
    }

    /// When the caller's time is over.
    pub(crate) fn end(&self) -> Option<Moment> {
        self.end
    }

    pub(crate) fn is_over(&self, now: Moment) -> bool {
        self.end.is_some_and(|end| now >= end)
    }

    /// A try has no end of its own, but does not wait for a request beyond this moment.
    pub(crate) fn limit_try(&mut self, end: Moment) {
        if self.is_try() {
            self.end = Some(end);
        }
    }

    /// Whether each read of the record concerns this caller, even if another one has sent it.
    pub(crate) fn watches(&self) -> bool {
        self.watch != Watch::Off
    }

    /// Follows the holder. `is_current`: `known` was read during this wait.
    ///
    /// Returns whether the holder has shown life after the caller's own time was over.
    pub(crate) fn watch(&mut self, known: &Observation, is_current: bool, validity: Duration, now: Moment) -> bool {
        match &self.watch {
            Watch::Off => {}
            Watch::Wanted if !is_current => {}
            Watch::Wanted => {
                self.watch = Watch::Off;
                let own_end = if self.is_try() { Some(now) } else { self.end };
                if let (Some((version, expires)), Some(own_end)) = (known.expiring(), own_end) {
                    // The claim gets as long as its answer is of use.
                    self.end = Some(own_end.max(expires.max(now).after(validity)));
                    (self.retry, self.watch) = (None, Watch::Silent { version: version.clone(), own_end });
                }
            }
            Watch::Silent { version, .. } if known.expiring().is_some_and(|(latest, _)| latest == version) => {}
            // A release is a sign of life too: a try must not repeat the work that it found in progress.
            Watch::Silent { own_end, .. } => {
                (self.end, self.watch) = (Some(*own_end), Watch::Off);
                return self.is_over(now);
            }
        }
        false
    }
}
