//! A term that `ui` or `top` observes by polling the record.

use tokio::time::Instant;

use super::lease::{RemainingLease, Renewal};
use super::liveness::{Liveness, RecordRead};
use super::read_schedule::heartbeat_period;
use super::terms::{Term, age};

#[derive(Debug, Clone)]
pub(super) struct PolledTerm {
    first_read: Instant,
    /// The last read that found the record held by this term.
    last_held: RecordRead,
    /// The first read that found this term over.
    after_end: Option<RecordRead>,
}

impl PolledTerm {
    /// `None` if the record is free, or if there is no evidence yet whether its holder is alive or dead.
    pub(super) fn new(read: &RecordRead) -> Option<Self> {
        if !read.is_active() && read.liveness() != Liveness::Silent {
            return None;
        }
        Some(Self { first_read: read.sent, last_held: read.clone(), after_end: None })
    }

    pub(super) fn is_open(&self) -> bool {
        self.after_end.is_none()
    }

    /// Processes the next read, and returns the new heartbeat that it shows. Returns `None` if the two reads are so far
    /// apart that a heartbeat between them may have been missed.
    pub(super) fn on_read(&mut self, read: &RecordRead) -> Option<Renewal> {
        let record = match read.held_record() {
            Some(record) if self.is_term_in(read) => record,
            _ => {
                self.after_end = Some(read.clone());
                return None;
            }
        };

        let before = std::mem::replace(&mut self.last_held, read.clone());
        let is_renewed = before.held_record()?.version() != record.version();
        let is_consecutive = read.sent.duration_since(before.sent) < heartbeat_period(record) * 5 / 4;
        if !is_renewed || !is_consecutive {
            return None;
        }

        let interval = before.heartbeat_age().saturating_sub(read.heartbeat_age());
        let lease = RemainingLease { left: record.lease().saturating_sub(interval), full: record.lease() };
        Some(Renewal::heartbeat(read.sent, lease))
    }

    /// Whether the record in `read` belongs to this term.
    fn is_term_in(&self, read: &RecordRead) -> bool {
        let Some((own, other)) = self.last_held.held_record().zip(read.record.as_deref()) else { return false };
        own.owner() == other.owner() && own.fencing_token() == other.fencing_token()
    }

    /// `liveness` describes the election's current holder, which may belong to a later term.
    pub(super) fn to_term(&self, liveness: Liveness) -> Option<Term> {
        let mut term = Term::from_read(&self.last_held)?;
        term.is_alive = self.is_open() && liveness == Liveness::Alive;
        if term.acquired_at.is_none() {
            // Third-party clients write no timestamps, so the term counts from the first read that showed it.
            term.began_ago = self.first_read.elapsed();
            term.is_time_doubtful = !self.last_held.has_changed();
        }

        // The last heartbeat that was read is known to be the term's last only if the next read came soon after, or
        // the lease expired.
        let half_lease = self.last_held.held_record()?.lease() / 2;
        let is_end_seen = self.after_end.as_ref().is_some_and(|after| after.sent - self.last_held.sent < half_lease);
        if !is_end_seen && self.last_held.liveness() != Liveness::Silent {
            term.last_heartbeat_ago = None;
        }

        if let Some(after) = &self.after_end
            && self.is_term_in(after)
            && let Some(released) = &after.record
        {
            term.is_seen_released = true;
            term.end_reason = released.end_reason();
            term.ended_ago = age(released.ended_at()).map(|ended| ended.min(self.last_held.heartbeat_age()));
            term.is_end_known = term.ended_ago.is_some();
        }
        Some(term)
    }
}
