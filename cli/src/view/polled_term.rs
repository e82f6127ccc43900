//! A term that `ui` or `top` knows from its own reads of the record.

use tokio::time::Instant;

use super::lease::{RemainingLease, Renewal};
use super::liveness::{Liveness, RecordRead};
use super::read_schedule::period;
use super::terms::{Term, age};

#[derive(Debug, Clone)]
pub(super) struct PolledTerm {
    first_read: Instant,
    /// The last read in which the term held the record.
    held: RecordRead,
    /// The read after that, once the term is over.
    after: Option<RecordRead>,
}

impl PolledTerm {
    /// `None` if the record is free, or if nothing shows yet whether its holder is alive.
    pub(super) fn new(look: &RecordRead) -> Option<Self> {
        if !look.is_active() && look.liveness() != Liveness::Silent {
            return None;
        }
        Some(Self { first_read: look.sent, held: look.clone(), after: None })
    }

    pub(super) fn is_open(&self) -> bool {
        self.after.is_none()
    }

    /// Takes the next read. Returns the heartbeat that it shows, unless another heartbeat may have come in between.
    pub(super) fn note(&mut self, look: &RecordRead) -> Option<Renewal> {
        let Some(record) = look.held().filter(|_| self.is_in(look)) else {
            self.after = Some(look.clone());
            return None;
        };
        let before = std::mem::replace(&mut self.held, look.clone());
        let is_renewed = before.held()?.version() != record.version();
        let is_consecutive = look.sent.duration_since(before.sent) < period(record) * 5 / 4;
        if !is_renewed || !is_consecutive {
            return None;
        }

        let interval = before.heartbeat_age().saturating_sub(look.heartbeat_age());
        let lease = RemainingLease { left: record.lease().saturating_sub(interval), full: record.lease() };
        Some(Renewal { at: look.sent, margin: lease.share() })
    }

    fn is_in(&self, look: &RecordRead) -> bool {
        let Some((own, other)) = self.held.held().zip(look.record.as_deref()) else { return false };
        own.owner() == other.owner() && own.fencing_token() == other.fencing_token()
    }

    /// `verdict` is the present one of the election.
    pub(super) fn term(&self, liveness: Liveness) -> Option<Term> {
        let mut term = Term::from_read(&self.held)?;
        term.is_alive = self.is_open() && liveness == Liveness::Alive;
        if term.acquired_at.is_none() {
            // Other lock clients write no times.
            term.began_ago = self.first_read.elapsed();
            term.is_time_doubtful = !self.held.has_changed();
        }
        term.seen_alive_ago = Some(self.held.heartbeat_age());

        // While this process did not read the record, more heartbeats may have come.
        let half_lease = self.held.held()?.lease() / 2;
        let is_end_seen = self.after.as_ref().is_some_and(|after| after.sent - self.held.sent < half_lease);
        if !is_end_seen && self.held.liveness() != Liveness::Silent {
            term.last_beat = None;
        }

        if let Some(after) = &self.after
            && let Some(released) = after.record.as_deref().filter(|_| self.is_in(after))
        {
            term.is_seen_released = true;
            term.end_reason = released.end_reason();
            term.ended_ago = age(released.ended_at()).map(|ended| ended.min(self.held.heartbeat_age()));
            term.is_end_known = term.ended_ago.is_some();
        }
        Some(term)
    }
}
