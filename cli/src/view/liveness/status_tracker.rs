//! Derives the liveness of a leader from successive statuses of an observer or an elector.
//!
//! A [`Status`] is made for candidates, which must assume the worst. It shows a leader for a whole lease after first
//! reading any version of the record, however old that version is. And it shows no leader once that time has passed,
//! even if the table could not be read meanwhile. So the tracker trusts a status only while the table keeps responding.
//! Otherwise it needs a direct [`RecordRead`].
//!
//! A *blackout* is a time of more than one lease in which this process got no response from the table.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{EndReason, LeaderInfo, ReleaseOutcome, Role, Status};
use tokio::time::Instant;

use super::{Liveness, RecordRead};

/// Two deadlines that differ by less than this count as equal, because they come from separate readings of the clock.
const CLOCK_JITTER: Duration = Duration::from_millis(50);
/// A response that arrives this soon after a blackout may have been in flight during the blackout, and so be stale.
const IN_FLIGHT: Duration = Duration::from_secs(1);
/// Followers read a held record at least this often, unless their poll period is longer.
const SLOWEST_READ_PERIOD: Duration = Duration::from_secs(5);
/// How late a response may be, beyond the period of the reads, before the table counts as unresponsive.
const RESPONSE_SLACK: Duration = Duration::from_secs(2);

/// The lease of one term, as this process has observed it.
#[derive(Debug, Clone)]
pub(crate) struct ObservedLease {
    pub(crate) leader: Arc<LeaderInfo>,
    pub(crate) first_seen: Instant,
    /// The term began at most this long before `first_seen`. `None` if this process was not reading the record then.
    pub(crate) began_within: Option<Duration>,
    /// When the lease expires according to the latest status.
    pub(crate) expires: Instant,
    /// The time of the latest heartbeat that this process noticed promptly.
    pub(crate) heartbeat: Option<Instant>,
    /// When the table last responded before `heartbeat` was noticed. The leader has written the record since.
    pub(crate) alive_at: Option<Instant>,
    /// Whether `heartbeat` is the leader's latest heartbeat. `false` if this process may have missed a later heartbeat.
    pub(crate) is_heartbeat_latest: bool,
    /// Whether this process holds the lease.
    pub(crate) is_own: bool,
    /// Why and when the status stopped showing the lease.
    pub(crate) end: Option<(LeaseEnd, Instant)>,
}

/// Why the status no longer shows a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseEnd {
    Released,
    /// A direct read has confirmed the expiry. The value is the time of the last write, if the record has a timestamp.
    Expired(Option<Instant>),
    /// The leader may have renewed the lease without this process noticing.
    Unknown,
}

impl ObservedLease {
    fn is_term(&self, owner: &str, fencing_token: Option<u64>) -> bool {
        self.leader.owner == owner && self.leader.fencing_token == fencing_token
    }

    /// Whether the record in `read` belongs to the same term as this lease.
    pub(crate) fn is_term_in(&self, read: &RecordRead) -> bool {
        read.record.as_ref().is_some_and(|record| self.is_term(record.owner(), record.fencing_token()))
    }
}

/// Compares successive statuses of one election to detect heartbeats, releases and blackouts.
#[derive(Debug, Clone)]
pub(crate) struct StatusTracker {
    /// How often the observer or elector reads a free record.
    poll_period: Duration,
    last_status: Option<Arc<Status>>,
    /// The latest lease, which may have ended.
    pub(crate) lease: Option<ObservedLease>,
    /// When a blackout was last noticed.
    last_blackout: Option<Instant>,
    /// Set while the status can't be trusted. Only a direct read that was sent after this time is evidence then.
    in_doubt_since: Option<Instant>,
}

impl StatusTracker {
    pub(crate) fn new(poll_period: Duration) -> Self {
        Self { poll_period, last_status: None, lease: None, last_blackout: None, in_doubt_since: None }
    }

    /// Processes the next status. `full_lease` is the time that a lease has left just after a heartbeat. If a new term
    /// has begun, returns the lease of the previous term.
    pub(crate) fn on_status(&mut self, status: &Arc<Status>, full_lease: Duration) -> Option<ObservedLease> {
        // The previous status measures the time without contact, because it uses the library's clock. Unlike `Instant`,
        // that clock keeps running while the machine is suspended.
        let previous = self.last_status.replace(Arc::clone(status));
        // The first response sets the time of contact slightly before it sets the role and the leader. So the time of
        // contact counts only once the status has a role.
        let has_role = |status: &&Arc<Status>| matches!(status.role, Role::Follower | Role::Leader);
        let without_contact = previous.as_ref().filter(has_role).and_then(|previous| previous.last_contact());
        // Ask the previous status first, so that a delay between these two lines can't look like a renewal.
        let previously_left = previous.and_then(|previous| previous.leader_expires_in());
        let left = status.leader_expires_in().filter(|left| !left.is_zero());
        let now = Instant::now();

        let is_blackout = without_contact.is_some_and(|time| time > full_lease);
        if is_blackout {
            self.on_blackout(now);
        }
        // An upper bound on the age of any change that this status shows. There is no bound just after a blackout.
        let max_change_age =
            without_contact.filter(|time| self.last_blackout.is_none_or(|at| now - at > *time + IN_FLIGHT));

        let is_own = status.role == Role::Leader;
        // After a forced end, the record still names this process as the leader. That term is over all the same.
        let is_own_past_term = |leader: &LeaderInfo| !is_own && self.lease_of(leader).is_some_and(|lease| lease.is_own);
        let leader = status.leader.clone().filter(|leader| !is_own_past_term(leader));
        let (Some(leader), Some(left)) = (leader, left) else {
            self.on_no_leader(status, is_blackout, now);
            return None;
        };

        let expires = now + left;
        let is_fresh = is_own || max_change_age.is_some();
        let heartbeat = if is_fresh { expires.checked_sub(full_lease.max(left)) } else { None };
        let alive_at = if is_own { heartbeat } else { max_change_age.and_then(|age| now.checked_sub(age)) };
        let in_doubt_since = if is_fresh { None } else { Some(now) };

        // Third-party clients have no fencing tokens, so only a release separates two terms of one owner.
        let is_same_term =
            self.lease_of(&leader).is_some_and(|lease| !matches!(lease.end, Some((LeaseEnd::Released, _))));
        if is_same_term && let Some(lease) = &mut self.lease {
            // All statuses of an own term report the same live deadline, so comparing two of them shows no renewal.
            let is_renewed = if is_own { expires > lease.expires + CLOCK_JITTER } else { Some(left) > previously_left };
            if is_renewed {
                lease.heartbeat = heartbeat.or(lease.heartbeat);
                lease.alive_at = alive_at.or(lease.alive_at);
                lease.is_heartbeat_latest = is_fresh;
                self.in_doubt_since = in_doubt_since;
            }
            lease.leader = leader;
            lease.expires = expires;
            lease.end = None;
            return None;
        }

        self.in_doubt_since = in_doubt_since;
        self.lease.replace(ObservedLease {
            leader,
            first_seen: now,
            began_within: max_change_age,
            expires,
            heartbeat,
            alive_at,
            is_heartbeat_latest: is_fresh,
            is_own,
            end: None,
        })
    }

    /// The latest lease, if it belongs to the term of `leader`.
    fn lease_of(&self, leader: &LeaderInfo) -> Option<&ObservedLease> {
        self.lease.as_ref().filter(|lease| lease.is_term(&leader.owner, leader.fencing_token))
    }

    fn on_blackout(&mut self, now: Instant) {
        self.last_blackout = Some(now);
        self.in_doubt_since = Some(now);
        if let Some(lease) = &mut self.lease
            && !lease.is_own
        {
            lease.is_heartbeat_latest = false;
        }
    }

    fn on_no_leader(&mut self, status: &Status, is_blackout: bool, now: Instant) {
        let Some(lease) = self.lease.as_mut().filter(|lease| lease.end.is_none()) else { return };
        let is_released = if lease.is_own {
            status.role != Role::Leader
                && status.last_release == Some(ReleaseOutcome::Released)
                && !status.last_end.is_some_and(EndReason::is_forced)
        } else {
            // If the lease disappears before its expiry, a read has found the record either released or damaged. A
            // damaged record also sets `last_error`.
            let has_ended_early = lease.expires > now + CLOCK_JITTER;
            status.role == Role::Follower && status.last_error.is_none() && !is_blackout && has_ended_early
        };

        if is_released {
            lease.end = Some((LeaseEnd::Released, now));
            self.in_doubt_since = None;
        } else {
            lease.end = Some((LeaseEnd::Unknown, now));
            self.in_doubt_since = Some(now);
        }
    }

    /// Processes a direct read of the record, which can confirm that a lease with an unknown end has expired.
    pub(crate) fn on_read(&mut self, read: &RecordRead) {
        if let Some(lease) = self.lease.as_mut().filter(|lease| lease.is_term_in(read))
            && let Some((end @ LeaseEnd::Unknown, _)) = &mut lease.end
            && read.liveness() == Liveness::Silent
        {
            let last_write = read.alive_ago().and_then(|age| Instant::now().checked_sub(age));
            *end = LeaseEnd::Expired(last_write);
        }
    }

    /// Combines the latest status with `read`, the latest direct read of the record.
    pub(crate) fn liveness(&self, read: Option<&RecordRead>) -> Liveness {
        match &self.lease {
            Some(lease) if lease.end.is_none() => self.liveness_with_lease(lease, read),
            _ => self.liveness_without_lease(read),
        }
    }

    fn liveness_with_lease(&self, lease: &ObservedLease, read: Option<&RecordRead>) -> Liveness {
        if lease.is_own {
            return Liveness::Alive;
        }
        // The status keeps showing a long lease during an outage, although the leader may have released it meanwhile.
        if !self.has_contact_within(self.poll_period.max(SLOWEST_READ_PERIOD)) {
            return Liveness::Unknown;
        }
        if lease.is_heartbeat_latest {
            return Liveness::Alive;
        }

        let Some(read) = read.filter(|read| lease.is_term_in(read)) else { return Liveness::Unknown };
        match read.liveness() {
            Liveness::Alive => Liveness::Alive,
            Liveness::Silent if Some(read.sent) >= self.in_doubt_since => Liveness::Silent,
            _ => Liveness::Unknown,
        }
    }

    fn liveness_without_lease(&self, read: Option<&RecordRead>) -> Liveness {
        let is_follower = self.last_status.as_ref().is_some_and(|status| status.role == Role::Follower);
        let is_polling = is_follower && self.has_contact();
        if is_polling && self.in_doubt_since.is_none() {
            return Liveness::Free;
        }

        let Some(read) = read else { return Liveness::Unknown };
        let lease_ended = self.lease.as_ref().and_then(|lease| lease.end).map(|(_, at)| at);
        let is_recent = read.sent.elapsed() < RESPONSE_SLACK + IN_FLIGHT && Some(read.sent) >= lease_ended;
        // An older read stays valid while the follower polls, because the status would have shown any later leader.
        let is_still_valid = is_polling && Some(read.sent) >= self.in_doubt_since;

        let liveness = read.liveness();
        if liveness.is_vacant() && (is_recent || is_still_valid) { liveness } else { Liveness::Unknown }
    }

    /// For how long the status has been untrustworthy. `None` while the status can be trusted.
    pub(crate) fn in_doubt_for(&self) -> Option<Duration> {
        self.in_doubt_since.map(|since| since.elapsed())
    }

    /// Whether the table responds regularly enough for this process to notice a change of leader promptly.
    pub(crate) fn has_contact(&self) -> bool {
        self.has_contact_within(self.poll_period)
    }

    fn has_contact_within(&self, read_period: Duration) -> bool {
        let last_contact = self.last_status.as_ref().and_then(|status| status.last_contact());
        last_contact.is_some_and(|age| age < read_period + RESPONSE_SLACK)
    }

    /// Whether this process saw the latest term begin, and still trusts the status. If not, a change that the status
    /// has just reported may have happened long ago.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.began_within.is_some()) && self.in_doubt_since.is_none()
    }
}
