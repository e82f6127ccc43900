//! For how long the caller of a [`Campaign`](crate::protocol::Campaign) waits.
//!
//! A new client has no earlier reads (R12), so a short wait could never take over from a dead holder. On request the
//! wait is therefore extended while the holder is silent. Only its end moves: the takeover is decided as always (R2).

use std::time::Duration;

use super::version_time::looks_alive;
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

/// Whether a wait goes on beyond its limit for a holder that may be dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Takeover {
    /// No: the lease must run out within the limit.
    WithinLimit,
    /// Until the holder shows life.
    IfDead,
    /// The same, unless the time in its version looks recent when the limit is reached.
    IfStale,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct WaitDeadline {
    /// Only a try has one.
    retry: Option<Retry>,
    /// Nothing is sent before this moment, for example the repetition of a try that DynamoDB has refused.
    resumes_at: Moment,
    end: Option<Moment>,
    takeover: Takeover,
    watch: WaitExtension,
}

/// Whether the wait is extended for a holder that may be dead.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum WaitExtension {
    Off,
    /// It begins as soon as the record is known.
    Wanted,
    /// The holder has written nothing since. `own_end`: when the wait would have ended.
    Silent {
        version: Version,
        own_end: Moment,
        /// When it ends instead.
        extended_end: Moment,
    },
}

impl WaitDeadline {
    /// A try is repeated until `retries_until` at most.
    pub(crate) fn new(wait: WaitPolicy, takeover: Takeover, retries_until: Moment) -> Self {
        Self {
            retry: (wait == WaitPolicy::Try).then(|| Retry::until(retries_until)),
            resumes_at: Moment::default(),
            end: if let WaitPolicy::Until(end) = wait { Some(end) } else { None },
            takeover,
            watch: if takeover == Takeover::WithinLimit { WaitExtension::Off } else { WaitExtension::Wanted },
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

    /// Begins with a pause, which leaves the caller half of its time at least.
    pub(crate) fn pause_first(&mut self, pause: Duration, now: Moment) {
        self.resumes_at = now.after(self.end.map_or(pause, |end| pause.min(end.since(now) / 2)));
    }

    /// The end of a pause, while it lasts.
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
        self.watch != WaitExtension::Off
    }

    /// Follows the holder. `is_current`: `known` was read during this wait. `wall`: the wall clock, as the time since 1970.
    ///
    /// Returns whether the holder has shown life, and the caller's own time is over.
    pub(crate) fn watch(
        &mut self,
        known: &Observation,
        is_current: bool,
        validity: Duration,
        wall: Duration,
        now: Moment,
    ) -> bool {
        if self.watch == WaitExtension::Wanted && is_current {
            self.begin_watch(known, validity, now);
        }
        let WaitExtension::Silent { version, own_end, extended_end } = &self.watch else { return false };
        let (own_end, extended_end) = (*own_end, *extended_end);
        // A release is a sign of life too: a try must not repeat the work that it found in progress.
        let Some((_, expires)) = known.expiring().filter(|(latest, _)| *latest == version) else {
            self.end = Some(own_end);
            self.watch = WaitExtension::Off;
            return self.is_over(now);
        };
        if self.takeover == Takeover::IfStale {
            // The guess is made once, and as late as possible: a holder that has just died looks dead only after a lease.
            if now < own_end {
                return false;
            }
            if !is_current {
                // The store fails, so the silence says nothing. The caller gets that failure in time.
                self.watch = WaitExtension::Off;
                return false;
            }
            let has_expired = now >= expires;
            if !has_expired && known.held().is_some_and(|(record, _)| looks_alive(record, wall)) {
                return true;
            }
            self.takeover = Takeover::IfDead;
        }
        self.end = Some(extended_end);
        false
    }

    /// The record is known. There is nothing to watch if nobody holds it, or if the caller waits for ever anyway.
    fn begin_watch(&mut self, known: &Observation, validity: Duration, now: Moment) {
        self.watch = WaitExtension::Off;
        let own_end = if self.is_try() { Some(now) } else { self.end };
        let (Some((version, expires)), Some(own_end)) = (known.expiring(), own_end) else { return };
        // The claim gets as long as its answer is of use.
        let extended_end = own_end.max(expires.max(now).after(validity));
        self.retry = None;
        self.end = Some(own_end);
        self.watch = WaitExtension::Silent { version: version.clone(), own_end, extended_end };
    }
}
