//! How a holder gives its lease up: announced or not, with work that ends in time or does not.

use std::time::Duration;

use super::super::end_reason::ReleaseOutcome;
use super::super::types::{Loss, Moment, Renewal, Version, Write};
use super::{Holder, Phase};

/// Followers have read a heartbeat this long after it was sent, unless their reads fail.
const READ_BY: Duration = Duration::from_millis(250);

impl Holder {
    /// Announces a planned end: every further write carries it, so that followers are ready when the lease is released.
    /// Returns when to [`resign`](Self::resign), after `most` at the latest. Nothing else changes.
    ///
    /// By then each follower has read the record: one that polls within a `poll`, one that follows heartbeats after the
    /// next heartbeat. Returns `None` if no lease is held, or if heartbeats fail at present: then the announcement
    /// would reach no follower.
    pub(crate) fn announce(&mut self, now: Moment, poll: Duration, most: Duration) -> Option<Moment> {
        let is_slow = self.in_flight.iter().any(|flight| now.since(flight.sent.0) > self.timing.late / 2);
        if self.phase != Phase::Holding || self.misses > 0 || is_slow || most.is_zero() {
            return None;
        }
        let scheduled = match self.timing.renewal {
            Renewal::OnDemand => now,
            // A heartbeat in flight does not carry the announcement yet.
            Renewal::Scheduled => self.scheduled.next_after(now, self.timing.heartbeat),
        };
        let ends = scheduled.max(now.after(poll)).after(READ_BY).min(now.after(most));
        self.ends = Some(ends);
        Some(ends)
    }

    /// Begins a voluntary end: the token is cancelled now, and renewals go on until work has ended (R7).
    pub(crate) fn resign(&mut self) {
        if self.phase == Phase::Holding {
            self.phase = Phase::Draining;
        }
    }

    /// Work has ended or was dropped. Nothing of this lease is valid from here on (R8), so it is released (I5). A claim
    /// that is given up ends here too.
    pub(crate) fn work_ended(&mut self, now: Moment) {
        match self.phase {
            Phase::Claiming if !self.may_be_applied() => self.phase = Phase::Refused,
            // The record holds nothing of this acquisition any more.
            Phase::Lost(Loss::TakenOver | Loss::RecordGone | Loss::ReleasedByAnother | Loss::TokenRegressed) => {
                self.phase = Phase::Ended(ReleaseOutcome::AlreadyGone);
            }
            Phase::Claiming | Phase::Holding | Phase::Draining | Phase::Lost(Loss::Deadline | Loss::ClockWentBack) => {
                self.begin_release(now);
            }
            Phase::Releasing | Phase::Refused | Phase::Ended(_) => {}
        }
    }

    /// Gives up a claim that was not handed out. A store that rejects writes gets no release of a claim that it has
    /// rejected.
    pub(crate) fn take_back(&mut self, now: Moment) {
        let is_waiting = !self.in_flight.is_empty() || self.reading;
        if self.phase == Phase::Claiming && !is_waiting && !self.is_uncertain {
            return self.abandon();
        }
        self.work_ended(now);
    }

    /// The work of an [abandoned](Self::abandon) lease has ended after all. The release spares the next new client a
    /// whole lease of waiting. It changes nothing after a takeover, since it names only versions of this acquisition.
    pub(crate) fn release_late(&mut self, now: Moment) {
        if self.phase == Phase::Ended(ReleaseOutcome::Expired) {
            self.begin_release(now);
        }
    }

    fn begin_release(&mut self, now: Moment) {
        self.phase = Phase::Releasing;
        // A release names the writes in flight and needs no answer to them. They must not be sent again.
        self.in_flight.clear();
        self.reading = false;
        self.next_send = now;
        self.misses = 0;
    }

    /// The release for the case that this process dies. Whoever buries the process and its work sends it, once.
    ///
    /// It names only versions that this acquisition may have installed, as every release does. So it changes nothing if
    /// another one holds the record by then, however late it arrives. Ask for it after each [`begin`](Self::begin), and
    /// store it before that write leaves: a write that it does not name would make it useless, but not harmful.
    pub(crate) fn last_will(&self, version: Version) -> Option<Write> {
        let may_hold = !matches!(self.phase, Phase::Refused | Phase::Ended(_));
        may_hold.then(|| {
            let names = self.pending.names(&version);
            Write::release(version, names, self.timing.lease)
        })
    }

    /// Work did not end in time and could not be dropped. No release is sent: the lease expires (R7).
    pub(crate) fn abandon(&mut self) {
        if !matches!(self.phase, Phase::Refused | Phase::Ended(_)) {
            self.phase = Phase::Ended(ReleaseOutcome::Expired);
        }
    }

    /// Retries a release that was never confirmed. Safe at any time: its condition names only versions of this
    /// acquisition (R7).
    pub(crate) fn release_again(&mut self, now: Moment) {
        if self.phase == Phase::Ended(ReleaseOutcome::Unknown) {
            self.phase = Phase::Releasing;
            self.release_tried = false;
            self.next_send = now;
            self.misses = 0;
        }
    }
}
