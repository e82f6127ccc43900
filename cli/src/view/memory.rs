//! What this process remembers of an election.

use std::collections::VecDeque;
use std::time::Duration;

use dynamo_elector::{PastTerm, ReleaseOutcome, Role, Status, Transition};
use tokio::time::Instant;

use super::terms::{History, Term, age};

/// How many heartbeats are kept: ten minutes of the default timing.
const MAX_RENEWALS: usize = 240;
const MAX_EXPIRED: usize = 50;
/// A lease that ends this much later than before was renewed. Clocks are read at slightly different times.
const JITTER: Duration = Duration::from_millis(50);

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
    /// `false`: the first read has found that heartbeat, which may be much older.
    is_beat_known: bool,
}

/// An election without a leader.
#[derive(Debug, Clone)]
pub(super) struct Vacancy {
    /// Who has led last.
    pub(super) owner: Option<String>,
    pub(super) since: Instant,
    /// `false`: it may have begun before this process followed the election.
    pub(super) is_since_known: bool,
    /// The last leader has released its lease. Otherwise, it has run out.
    pub(super) is_released: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Memory {
    pub(super) history: History,
    renewals: VecDeque<Renewal>,
    /// How many heartbeats and changes of leaders were seen.
    pub(super) beats: u64,
    /// When the last transition was seen.
    pub(super) changed: Option<Instant>,
    seen: Option<Seen>,
    pub(super) vacancy: Option<Vacancy>,
    /// Of the latest term.
    pub(super) fencing_token: Option<u64>,
    /// The latest leases that have expired.
    expired: VecDeque<Seen>,
}

impl Memory {
    pub(super) fn add(&mut self, owner: &str, status: &Status, transition: &Transition) {
        self.changed = Some(Instant::now());
        self.history.add(owner, status.leader.as_deref(), transition);
    }

    /// Notes a leader that an observer has found before anybody took its transitions.
    pub(super) fn begin(&mut self, status: &Status) {
        if let Some(leader) = &status.leader {
            self.changed = Some(Instant::now());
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
                self.vacancy = Some(Vacancy {
                    owner: Some(seen.owner.clone()),
                    since,
                    is_since_known: is_released || seen.is_beat_known,
                    is_released,
                });
                self.note_end(seen, now);
            }
            if matches!(status.role, Role::Follower | Role::Leader) {
                _ = self.vacancy.get_or_insert(Vacancy {
                    owner: None,
                    since: now,
                    is_since_known: false,
                    is_released: false,
                });
            }
            return;
        };
        let (until, full) = (now + left, full.max(left));
        let seen = Seen {
            owner: leader.owner.clone(),
            fencing_token: leader.fencing_token,
            until,
            beat: until.checked_sub(full).unwrap_or(now),
            is_beat_known: match &self.seen {
                Some(before) => before.is_beat_known || until > before.until + JITTER,
                None => self.vacancy.is_some(),
            },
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
        let mut terms = self.history.terms(recorded);
        // The first one may have begun long before it was seen. Only the clock of its leader can tell.
        if let Some(first) = terms.iter_mut().rfind(|term| term.is_seen) {
            first.began = first.began.max(age(first.acquired_at.as_deref()).unwrap_or_default());
        }
        for term in terms.iter_mut().filter(|term| term.end_reason.is_none()) {
            let is_same = |seen: &&Seen| (&seen.owner, seen.fencing_token) == (&term.owner, term.fencing_token);
            if let Some((seen, ended)) = self.expired.iter().rfind(is_same).zip(term.ended) {
                // Nobody knows how long it has led after its last heartbeat.
                term.ended = Some(seen.beat.elapsed().min(term.began).max(ended));
                (term.release, term.is_end_known) = (Some(ReleaseOutcome::Expired), seen.is_beat_known);
            }
        }
        terms
    }
}

fn keep<T>(latest: &mut VecDeque<T>, item: T, capacity: usize) {
    if latest.len() == capacity {
        latest.pop_front();
    }
    latest.push_back(item);
}
