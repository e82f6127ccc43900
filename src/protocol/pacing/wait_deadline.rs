//! Decides when the caller of a [`Campaign`](crate::protocol::Campaign) stops waiting.
//!
//! To take over from a dead holder, a client must see the record unchanged for a whole lease. A new client with a
//! shorter timeout could never do that (R12). So a caller may extend its wait while the holder sends no heartbeat.
//! Only the caller's deadline moves: the rule for the takeover stays the same (R2).

use std::time::Duration;

use super::version_time::{looks_alive, looks_dead};
use crate::protocol::follower::Observation;
use crate::protocol::retry::Retry;
use crate::protocol::types::{Moment, Version};

/// How far away the expiry of a lease may be for [`Takeover::IfStaleSoon`]. That is enough for the default lease, and
/// keeps a try from blocking for a lease of minutes.
const MAX_DEFAULT_EXTENSION: Duration = Duration::from_secs(13);

/// How long an acquisition waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum WaitPolicy {
    /// One read and one claim, and no waiting for a holder.
    Try,
    /// Wait until this deadline.
    Until(Moment),
    /// Wait for ever. An error that needs an operator ends the wait for a lock, but an elector survives every error.
    Unlimited,
}

/// Whether a caller waits beyond its deadline in order to take over from a holder that may be dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Takeover {
    /// Never extend the wait. A takeover happens only if the holder's lease expires before the deadline.
    WithinLimit,
    /// Extend the wait until the lease can be taken over, or a write shows that the holder is alive.
    IfDead,
    /// Like `IfDead`, but give up at the deadline if the holder's last heartbeat has a recent timestamp.
    IfStale,
    /// Extend the wait only if the holder's last heartbeat has an old timestamp, and its lease expires within
    /// [`MAX_DEFAULT_EXTENSION`]. Otherwise like `WithinLimit`. This is the default for the locks of users.
    IfStaleSoon,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct WaitDeadline {
    /// The retries of a [`WaitPolicy::Try`]. `None` for the other policies.
    retry: Option<Retry>,
    /// No request is sent before this moment, for example during the backoff after a throttled try.
    resumes_at: Moment,
    end: Option<Moment>,
    takeover: Takeover,
    extension: WaitExtension,
}

/// Whether the wait is extended for a holder that may be dead.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum WaitExtension {
    Off,
    /// The caller has asked for an extension, but the record has not been read yet.
    Wanted,
    /// [`Takeover::IfStaleSoon`] has not decided yet. `first_version` is the first one that this wait has seen.
    Undecided {
        first_version: Option<Version>,
    },
    /// The holder looks dead, but its lease expires too late for [`Takeover::IfStaleSoon`].
    TooLong,
    /// The holder has written nothing since `version`. Without the extension, the wait would end at `original_end`.
    HolderSilent {
        version: Version,
        original_end: Moment,
        /// The extended deadline, which leaves time for the lease to expire and for a claim.
        extended_end: Moment,
    },
}

impl WaitDeadline {
    /// `retries_until` limits how long a [`WaitPolicy::Try`] is retried.
    pub(crate) fn new(wait: WaitPolicy, takeover: Takeover, retries_until: Moment) -> Self {
        let extension = match takeover {
            Takeover::WithinLimit => WaitExtension::Off,
            Takeover::IfStaleSoon if wait == WaitPolicy::Unlimited => WaitExtension::Off,
            Takeover::IfStaleSoon => WaitExtension::Undecided { first_version: None },
            Takeover::IfDead | Takeover::IfStale => WaitExtension::Wanted,
        };

        Self {
            retry: if wait == WaitPolicy::Try { Some(Retry::until(retries_until)) } else { None },
            resumes_at: Moment::default(),
            end: if let WaitPolicy::Until(end) = wait { Some(end) } else { None },
            takeover,
            extension,
        }
    }

    /// Whether the caller waits for one read and one claim only.
    pub(crate) fn is_try(&self) -> bool {
        self.retry.is_some()
    }

    /// Schedules a retry of a [`WaitPolicy::Try`]. Returns `false` if no time is left for one.
    pub(crate) fn plan_retry(&mut self, now: Moment, jitter: f64) -> bool {
        let next = self.retry.as_mut().and_then(|retry| retry.after_failure(now, jitter));
        self.resumes_at = next.unwrap_or_default();
        next.is_some()
    }

    /// Delays the first request by `pause`, but by no more than half of the time until the caller's deadline.
    pub(crate) fn pause_first(&mut self, pause: Duration, now: Moment) {
        self.resumes_at = now.after(self.end.map_or(pause, |end| pause.min(end.since(now) / 2)));
    }

    /// When requests may be sent again, or `None` if they may be sent now.
    pub(crate) fn pauses_until(&self, now: Moment) -> Option<Moment> {
        if now < self.resumes_at { Some(self.resumes_at) } else { None }
    }

    /// The caller's current deadline, if it has one.
    pub(crate) fn end(&self) -> Option<Moment> {
        self.end
    }

    pub(crate) fn is_over(&self, now: Moment) -> bool {
        self.end.is_some_and(|end| now >= end)
    }

    /// Gives a [`WaitPolicy::Try`] a deadline, so that it does not wait indefinitely for a response.
    pub(crate) fn limit_try(&mut self, end: Moment) {
        if self.is_try() {
            self.end = Some(end);
        }
    }

    /// Whether this caller is watching for the holder's heartbeats, and so needs the results of other callers' reads
    /// too.
    pub(crate) fn watches(&self) -> bool {
        matches!(self.extension, WaitExtension::Wanted | WaitExtension::HolderSilent { .. })
    }

    /// Whether the caller does not wait for a holder that looks dead, only because the holder's lease is too long.
    pub(crate) fn is_extension_too_long(&self) -> bool {
        self.extension == WaitExtension::TooLong
    }

    /// Decides whether [`Takeover::IfStaleSoon`] extends the wait. Call this before [`watch`](Self::watch), if `known`
    /// was read during this wait.
    ///
    /// `wall_at_read` is the wall clock at the latest such read. The present time would make a live holder look dead
    /// whenever reads are rare or hang.
    pub(crate) fn extend_for_stale_holder(
        &mut self,
        known: &Observation,
        validity: Duration,
        wall_at_read: Duration,
        now: Moment,
    ) {
        let is_due = self.is_try() || self.is_over(now);
        let WaitExtension::Undecided { first_version } = &mut self.extension else { return };

        // A heartbeat or a release during the wait shows that the holder was alive, whatever the clocks say.
        let Some((version, expires)) = known.expiring() else {
            self.extension = WaitExtension::Off;
            return;
        };
        if first_version.get_or_insert_with(|| version.clone()) != version {
            self.extension = WaitExtension::Off;
            return;
        }

        // A holder that has just died looks alive for another lease, so decide as late as possible: at the deadline, or
        // before the claim, which the deadline would otherwise cut short.
        let has_expired = now >= expires;
        if !is_due && !has_expired {
            return;
        }

        let is_stale = known.held().is_some_and(|(record, _)| looks_dead(record, wall_at_read));
        // A try has no deadline for its claim, so it needs no extension once the lease has expired.
        if !is_stale || (self.is_try() && has_expired) {
            self.extension = WaitExtension::Off;
        } else if expires.since(now) > MAX_DEFAULT_EXTENSION {
            self.extension = WaitExtension::TooLong;
        } else {
            self.begin_watch(known, validity, now);
        }
    }

    /// Extends the deadline while the holder is silent, and restores it when the holder writes. Returns `true` if the
    /// caller should give up, because the holder seems alive and the original deadline has passed.
    ///
    /// `is_current` says whether `known` was read during this wait. `wall` is the wall clock, as the time since 1970.
    pub(crate) fn watch(
        &mut self,
        known: &Observation,
        is_current: bool,
        validity: Duration,
        wall: Duration,
        now: Moment,
    ) -> bool {
        if self.extension == WaitExtension::Wanted && is_current {
            self.begin_watch(known, validity, now);
        }
        let WaitExtension::HolderSilent { ref version, original_end, extended_end } = self.extension else {
            return false;
        };

        // A release also shows that the holder was alive. A caller whose deadline has passed then gives up although the
        // lock is free, so that it does not repeat the work that the holder has just finished.
        let Some((_, expires)) = known.expiring().filter(|(latest, _)| *latest == version) else {
            self.end = Some(original_end);
            self.extension = WaitExtension::Off;
            return self.is_over(now);
        };

        if self.takeover == Takeover::IfStale {
            // Check the timestamp only at the deadline, because a holder that has just died looks alive for another
            // lease.
            if now < original_end {
                return false;
            }
            if !is_current {
                // Reads are failing, so heartbeats could not be seen. Let the caller get the error at its original
                // deadline.
                self.extension = WaitExtension::Off;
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

    /// Starts watching the holder after the first read. No extension is needed if the lock is free, or if the caller
    /// waits for ever anyway.
    fn begin_watch(&mut self, known: &Observation, validity: Duration, now: Moment) {
        self.extension = WaitExtension::Off;
        let original_end = if self.is_try() { Some(now) } else { self.end };
        let Some(original_end) = original_end else { return };
        let Some((version, expires)) = known.expiring() else { return };

        // After the lease expires, allow `validity` for the claim. A later response would grant a lease that is already
        // over.
        let extended_end = original_end.max(expires.max(now).after(validity));
        self.retry = None;
        self.end = Some(original_end);
        self.extension = WaitExtension::HolderSilent { version: version.clone(), original_end, extended_end };
    }
}
