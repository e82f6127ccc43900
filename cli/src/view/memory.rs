//! What this process remembers of an election.

use std::collections::VecDeque;
use std::time::Duration;

use dynamo_elector::{EndReason, PastTerm, ReleaseOutcome, Role, Status, Transition};
use jiff::Timestamp;
use tokio::time::Instant;

use super::terms::{History, TermReport};

/// How many heartbeats are kept: ten minutes of the default timing.
const MAX_RENEWALS: usize = 240;
const MAX_EXPIRED: usize = 50;
/// A lease that ends this much later than before was renewed. Clocks are read at slightly different times.
const JITTER: Duration = Duration::from_millis(50);

/// A term, for people.
#[derive(Debug, Clone)]
pub(crate) struct Term {
    pub(crate) owner: String,
    pub(crate) fencing_token: Option<u64>,
    /// How long ago it began and ended.
    pub(crate) began: Duration,
    pub(crate) ended: Option<Duration>,
    pub(crate) end: Option<End>,
}

/// Why a term has ended, as far as this process knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Reason(EndReason),
    Released,
    /// The leader sent no more heartbeats.
    LeaseExpired,
}

impl End {
    /// Whether the leader did not choose it.
    pub(crate) fn is_forced(self) -> bool {
        match self {
            Self::Reason(reason) => reason.is_forced(),
            Self::LeaseExpired => true,
            Self::Released => false,
        }
    }

    pub(crate) fn text(self) -> String {
        match self {
            Self::Reason(reason) => reason.as_str().replace('_', " "),
            Self::LeaseExpired => "lease expired".to_owned(),
            Self::Released => "released".to_owned(),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Lease {
    pub(crate) left: Duration,
    /// What is left just after a heartbeat.
    pub(crate) full: Duration,
}

impl Lease {
    /// The age of the last heartbeat.
    pub(crate) fn age(self) -> Duration {
        self.full.saturating_sub(self.left)
    }

    /// What is left, from 0 to 1.
    pub(crate) fn share(self) -> f64 {
        (self.left.as_secs_f64() / self.full.as_secs_f64().max(0.001)).min(1.0)
    }
}

/// A heartbeat that was seen.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Renewal {
    pub(crate) at: Instant,
    /// How much of the lease was left, from 0 to 1. Leaders and followers count it from different times.
    pub(crate) margin: f64,
}

/// A lease, as it was seen last.
#[derive(Debug, Clone, PartialEq)]
struct Seen {
    owner: String,
    fencing_token: Option<u64>,
    until: Instant,
    /// When the last heartbeat was seen.
    beat: Instant,
}

/// An election without a leader.
#[derive(Debug, Clone)]
pub(super) struct Vacancy {
    /// Who has led last.
    pub(super) owner: Option<String>,
    pub(super) since: Instant,
    /// The last leader has released its lease. Otherwise, it has run out.
    pub(super) is_released: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Memory {
    history: History,
    renewals: VecDeque<Renewal>,
    /// How many heartbeats and changes of leaders were seen.
    pub(super) beats: u64,
    seen: Option<Seen>,
    pub(super) vacancy: Option<Vacancy>,
    /// Of the latest term.
    pub(super) fencing_token: Option<u64>,
    /// The latest leases that have expired.
    expired: VecDeque<Seen>,
}

impl Memory {
    pub(super) fn add(&mut self, owner: &str, status: &Status, transition: &Transition) {
        self.history.add(owner, status.leader.as_deref(), transition);
    }

    /// Notes a leader that led before this process followed the election. There is no transition for it.
    pub(super) fn begin(&mut self, status: &Status) {
        if let Some(leader) = status.leader.as_ref().filter(|_| self.history.is_empty()) {
            self.history.see(leader);
        }
    }

    /// Looks at the lease. `full` is what is left of it just after a heartbeat, and `now` is when the status was read.
    pub(super) fn sample(&mut self, status: &Status, full: Duration, now: Instant) {
        let left = status.leader_expires_in().filter(|left| !left.is_zero());
        let Some((leader, left)) = status.leader.as_ref().zip(left) else {
            if let Some(seen) = self.seen.take() {
                let is_released = seen.until > now + JITTER;
                let since = if is_released { now } else { seen.beat };
                self.vacancy = Some(Vacancy { owner: Some(seen.owner.clone()), since, is_released });
                self.note_end(seen, now);
            }
            if matches!(status.role, Role::Follower | Role::Leader) {
                _ = self.vacancy.get_or_insert(Vacancy { owner: None, since: now, is_released: false });
            }
            return;
        };
        let (until, full) = (now + left, full.max(left));
        let seen = Seen {
            owner: leader.owner.clone(),
            fencing_token: leader.fencing_token,
            until,
            beat: until.checked_sub(full).unwrap_or(now),
        };
        (self.vacancy, self.fencing_token) = (None, leader.fencing_token);
        let Some(before) = self.seen.replace(seen) else {
            self.beats += 1;
            return;
        };
        if (&before.owner, before.fencing_token) != (&leader.owner, leader.fencing_token) {
            self.beats += 1;
            self.note_end(before, now);
        } else if until > before.until + JITTER {
            self.beats += 1;
            let at = now.checked_sub(status.last_contact().unwrap_or_default()).unwrap_or(now);
            let lease = Lease { left: before.until.saturating_duration_since(at), full };
            keep(&mut self.renewals, Renewal { at, margin: lease.share() }, MAX_RENEWALS);
        }
    }

    /// A lease that was not over yet was released.
    fn note_end(&mut self, seen: Seen, now: Instant) {
        if seen.until <= now + JITTER {
            keep(&mut self.expired, seen, MAX_EXPIRED);
        }
    }

    /// Oldest first.
    pub(super) fn renewals(&self) -> Vec<Renewal> {
        self.renewals.iter().copied().collect()
    }

    /// Latest first. `recorded`: the ended terms in the table.
    pub(super) fn terms(&self, recorded: &[PastTerm]) -> Vec<Term> {
        let terms = self.history.report("", recorded).terms;
        let first_seen = terms.iter().rposition(|term| term.is_seen);
        let terms = terms.into_iter().enumerate();
        let last_beat = |term: &Term| {
            let is_same = |seen: &&Seen| (&seen.owner, seen.fencing_token) == (&term.owner, term.fencing_token);
            self.expired.iter().rfind(is_same).map(|seen| seen.beat.elapsed())
        };
        terms
            .map(|(number, term)| {
                let (reason, has_expired) = (term.end_reason, term.release == Some(ReleaseOutcome::Expired));
                let mut term = Term::new(term, Some(number) == first_seen);
                term.end = match (term.ended, reason) {
                    (None, _) => None,
                    (_, Some(reason)) => Some(End::Reason(reason)),
                    (Some(ended), None) => Some(match last_beat(&term) {
                        Some(beat) => {
                            // Nobody knows how long it has led after that.
                            term.ended = Some(beat.min(term.began).max(ended));
                            End::LeaseExpired
                        }
                        None if has_expired => End::LeaseExpired,
                        None => End::Released,
                    }),
                };
                term
            })
            .collect()
    }
}

fn keep<T>(latest: &mut VecDeque<T>, item: T, capacity: usize) {
    if latest.len() == capacity {
        latest.pop_front();
    }
    latest.push_back(item);
}

impl Term {
    /// The first one may have begun long before it was seen. Only the clock of its leader can tell.
    fn new(term: TermReport, is_first_seen: bool) -> Self {
        let acquired = term.acquired_at.filter(|_| is_first_seen).and_then(|time| time.parse::<Timestamp>().ok());
        let acquired = acquired.and_then(|time| Timestamp::now().duration_since(time).try_into().ok());
        Self {
            owner: term.owner,
            fencing_token: term.fencing_token,
            began: Duration::from_millis(term.seen_ms_ago).max(acquired.unwrap_or_default()),
            ended: term.ended_ms_ago.map(Duration::from_millis),
            end: None,
        }
    }
}
