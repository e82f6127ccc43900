//! What the status of an observer or an elector proves.
//!
//! A status is made for candidates, which must assume the worst. It shows a leader for a lease from the first sight of any
//! version, however old that is. And it shows none as soon as that time has passed, even if the table was not read
//! meanwhile. So a witness believes a status only while the table keeps answering, and otherwise needs a [`RecordRead`].

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{EndReason, LeaderInfo, ReleaseOutcome, Role, Status};
use tokio::time::Instant;

use super::{Liveness, RecordRead};

/// Two times that are this close may be the same: clocks are read one after the other.
const JITTER: Duration = Duration::from_millis(50);
/// Answers that come this soon after a blind time may have waited through it.
const IN_FLIGHT: Duration = Duration::from_secs(1);
/// Followers read a held record at least this often, unless their poll period is longer.
const SLOWEST: Duration = Duration::from_secs(5);
/// What an answer may take beyond the time between two reads.
const SLACK: Duration = Duration::from_secs(2);

/// The lease of one term, as it was seen.
#[derive(Debug, Clone)]
pub(crate) struct ObservedLease {
    pub(crate) leader: Arc<LeaderInfo>,
    pub(crate) first_seen: Instant,
    /// The term began at most this long before that. `None`: this process did not see the time before.
    pub(crate) began_within: Option<Duration>,
    /// When the status lets it end.
    pub(crate) until: Instant,
    /// When the latest heartbeat came that this process has seen coming.
    pub(crate) beat: Option<Instant>,
    /// That is the last one in the record, as far as anybody could have seen.
    pub(crate) is_beat_last: bool,
    pub(crate) is_own: bool,
    pub(crate) end: Option<(LeaseEnd, Instant)>,
}

/// Why a status shows a lease no more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseEnd {
    Released,
    /// A read has shown that it ran out. With the time of its last write, if the record has one.
    Expired(Option<Instant>),
    /// It may have gone on.
    Unknown,
}

impl ObservedLease {
    pub(crate) fn is_term(&self, owner: &str, fencing_token: Option<u64>) -> bool {
        (self.leader.owner.as_str(), self.leader.fencing_token) == (owner, fencing_token)
    }

    pub(crate) fn is_in(&self, look: &RecordRead) -> bool {
        look.record.as_ref().is_some_and(|record| self.is_term(record.owner(), record.fencing_token()))
    }
}

#[derive(Debug, Clone)]
pub(crate) struct StatusTracker {
    /// How often a free record is read.
    poll: Duration,
    before: Option<Arc<Status>>,
    /// The latest lease, also when it is over.
    pub(crate) lease: Option<ObservedLease>,
    /// When the table had last been silent for longer than a lease.
    blind: Option<Instant>,
    /// Since when the status proves nothing. Only a later look does.
    doubt: Option<Instant>,
}

impl StatusTracker {
    pub(crate) fn new(poll: Duration) -> Self {
        Self { poll, before: None, lease: None, blind: None, doubt: None }
    }

    /// Takes the next status. `full` is what is left of a lease just after a heartbeat. Returns the lease that another
    /// term has replaced.
    pub(crate) fn sample(&mut self, status: &Arc<Status>, full: Duration) -> Option<ObservedLease> {
        // A status reads the library's clock, which also counts the time in which this machine slept.
        let before = self.before.replace(Arc::clone(status));
        // The first answer sets the time of the contact a moment before the role and the leader.
        let has_read = |status: &&Arc<Status>| matches!(status.role, Role::Follower | Role::Leader);
        let silence = before.as_ref().filter(has_read).and_then(|before| before.last_contact());
        // In this order, so that a delay between the two never looks like a heartbeat.
        let left_before = before.and_then(|before| before.leader_expires_in());
        let left = status.leader_expires_in().filter(|left| !left.is_zero());
        let now = Instant::now();

        let is_blind = silence.is_some_and(|silence| silence > full);
        if is_blind {
            (self.blind, self.doubt) = (Some(now), Some(now));
            self.lease.iter_mut().filter(|lease| !lease.is_own).for_each(|lease| lease.is_beat_last = false);
        }
        // How old a change in this status is at most.
        let news_age = silence.filter(|silence| self.blind.is_none_or(|blind| now - blind > *silence + IN_FLIGHT));

        let is_own = status.role == Role::Leader;
        let is_latest = |leader: &LeaderInfo| {
            self.lease.as_ref().filter(|lease| lease.is_term(&leader.owner, leader.fencing_token))
        };
        // After a forced end, a process still finds its own term in the record.
        let is_own_past = |leader: &LeaderInfo| !is_own && is_latest(leader).is_some_and(|lease| lease.is_own);
        let Some((leader, left)) = status.leader.clone().filter(|leader| !is_own_past(leader)).zip(left) else {
            self.note_no_leader(status, is_blind, now);
            return None;
        };
        // Third-party clients have no fencing tokens, so only a release separates two terms of one owner.
        let goes_on = is_latest(&leader).is_some_and(|lease| !matches!(lease.end, Some((LeaseEnd::Released, _))));
        let (until, is_fresh) = (now + left, is_own || news_age.is_some());
        let beat = until.checked_sub(full.max(left)).filter(|_| is_fresh);
        let Some(lease) = self.lease.as_mut().filter(|_| goes_on) else {
            self.doubt = (!is_fresh).then_some(now);
            let (first_seen, began_within) = (now, news_age);
            let seen = ObservedLease {
                leader,
                first_seen,
                began_within,
                until,
                beat,
                is_beat_last: is_fresh,
                is_own,
                end: None,
            };
            return self.lease.replace(seen);
        };
        // All statuses of an own term share its deadline.
        let is_renewed = if is_own { until > lease.until + JITTER } else { Some(left) > left_before };
        if is_renewed {
            (lease.beat, lease.is_beat_last) = (beat.or(lease.beat), is_fresh);
            self.doubt = (!is_fresh).then_some(now);
        }
        (lease.leader, lease.until, lease.end) = (leader, until, None);
        None
    }

    fn note_no_leader(&mut self, status: &Status, is_blind: bool, now: Instant) {
        let Some(lease) = self.lease.as_mut().filter(|lease| lease.end.is_none()) else { return };
        let is_released = if lease.is_own {
            status.role != Role::Leader
                && status.last_release == Some(ReleaseOutcome::Released)
                && !status.last_end.is_some_and(EndReason::is_forced)
        } else {
            // Only an answer of the table ends a lease early. A damaged record does so too, with an error.
            status.role == Role::Follower && status.last_error.is_none() && !is_blind && lease.until > now + JITTER
        };
        lease.end = Some((if is_released { LeaseEnd::Released } else { LeaseEnd::Unknown }, now));
        self.doubt = (!is_released).then_some(now);
    }

    /// Takes the latest read of the record.
    pub(crate) fn note(&mut self, look: &RecordRead) {
        if let Some(lease) = self.lease.as_mut().filter(|lease| lease.is_in(look))
            && let Some((ending @ LeaseEnd::Unknown, _)) = &mut lease.end
            && look.liveness() == Liveness::Silent
        {
            *ending = LeaseEnd::Expired(look.written_ago().and_then(|age| Instant::now().checked_sub(age)));
        }
    }

    /// By the latest sample and the latest look.
    pub(crate) fn liveness(&self, look: Option<&RecordRead>) -> Liveness {
        let contact = self.before.as_ref().and_then(|status| status.last_contact());
        let has_answered = |period: Duration| contact.is_some_and(|age| age < period + SLACK);
        if let Some(lease) = self.lease.as_ref().filter(|lease| lease.end.is_none()) {
            let look = look.filter(|look| lease.is_in(look));
            // A long lease outlasts an outage, in which it may have been released.
            let is_followed = has_answered(self.poll.max(SLOWEST));
            return match look.map(|look| (look.liveness(), Some(look.sent) >= self.doubt)) {
                _ if lease.is_own || is_followed && lease.is_beat_last => Liveness::Alive,
                Some((Liveness::Alive, _)) if is_followed => Liveness::Alive,
                Some((Liveness::Silent, true)) if is_followed => Liveness::Silent,
                _ => Liveness::Unknown,
            };
        }
        let is_following = self.before.as_ref().is_some_and(|status| status.role == Role::Follower);
        let is_followed = is_following && has_answered(self.poll);
        if is_followed && self.doubt.is_none() {
            return Liveness::Free;
        }
        let ended = self.lease.as_ref().and_then(|lease| lease.end).map(|(_, at)| at);
        let is_current = |look: &&RecordRead| {
            let is_recent = look.sent.elapsed() < SLACK + IN_FLIGHT && Some(look.sent) >= ended;
            // The status would have shown a leader that came after the look.
            is_recent || is_followed && Some(look.sent) >= self.doubt
        };
        look.filter(is_current)
            .map(RecordRead::liveness)
            .filter(|liveness| liveness.is_vacant())
            .unwrap_or(Liveness::Unknown)
    }

    /// For how long only a look could have helped.
    pub(crate) fn in_doubt_for(&self) -> Option<Duration> {
        self.doubt.map(|since| since.elapsed())
    }

    /// Whether the table answers so regularly that a change would be seen in time.
    pub(crate) fn has_sight(&self) -> bool {
        let contact = self.before.as_ref().and_then(|status| status.last_contact());
        contact.is_some_and(|age| age < self.poll + SLACK)
    }

    /// Whether a change that the status has reported in the last moments is as new as it looks.
    pub(crate) fn has_seen_all(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.began_within.is_some()) && self.doubt.is_none()
    }
}
