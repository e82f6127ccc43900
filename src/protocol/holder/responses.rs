//! What an answer of the store says of the lease: won, still held, or lost. [`Holder::settle`] is where a lease becomes
//! held.

use std::time::Duration;

use super::super::end_reason::ReleaseOutcome;
use super::super::types::{
    Deadlines, Loss, Moment, ObservedRecord, ReadResult, Renewal, Response, Version, WriteKind, Writer,
};
use super::{Holder, Phase, WriteInFlight};

/// The first pause after a failed write. It doubles, up to a quarter of the heartbeat; for a release, which saves no
/// lease, up to the heartbeat.
const FIRST_BACKOFF: Duration = Duration::from_millis(50);

/// Lost responses and an operator's request explain so many refusals in a row. Further ones are retried as failures are.
const EXPLAINED_REFUSALS: u8 = 4;

impl Holder {
    /// The answer to the write of this version. `jitter`, in `0.0..1.0`, spreads the retries of many clients.
    pub(crate) fn on_response(&mut self, version: &Version, response: &Response, now: Moment, jitter: f64) {
        // The answer to a write that is not awaited any more is older than what is known.
        let Some(index) = self.in_flight.iter().position(|flight| flight.version == *version) else { return };
        let flight = self.in_flight.remove(index);
        self.expire(now);
        match response {
            Response::Applied => self.on_applied(&flight, now, jitter),
            // R4: one of two creating claims was applied. The record that refused the other one may have existed before
            // and have been deleted since. If it exists now, the next renewal finds it.
            Response::Refused(seen) if flight.creates && self.held_until().is_some() && !self.wrote(seen) => {}
            // R7: this release has overtaken a claim that creates the record. The next one leaves the record as the two
            // would have in their order, which refuses the claim however late it arrives.
            Response::Refused(ReadResult::Absent) if !flight.creates && self.takes_creation_back() => {
                (self.release_creates, self.release_tried, self.next_send) = (true, false, now);
            }
            Response::Refused(seen) => {
                self.on_evidence(seen, now, jitter);
                self.refusals = self.refusals.saturating_add(1);
                if self.refusals > EXPLAINED_REFUSALS && self.next_send <= now {
                    self.on_miss(true, now, jitter);
                }
            }
            Response::Unknown => {
                self.is_uncertain = true;
                self.on_miss(flight.late_at.is_some(), now, jitter);
            }
        }
        self.is_uncertain &= self.phase == Phase::Claiming;
        if self.in_flight.is_empty() {
            self.pending.forget_overwritten();
        }
    }

    /// The store has rejected every attempt at the write of this version. That is a miss, which has left nothing behind.
    pub(crate) fn on_rejection(&mut self, version: &Version, now: Moment, jitter: f64) {
        let was_uncertain = self.is_uncertain;
        self.on_response(version, &Response::Unknown, now, jitter);
        self.is_uncertain &= was_uncertain;
    }

    /// [`Step::Read`](super::Step::Read) is on its way.
    pub(crate) fn begin_read(&mut self) {
        self.reading = true;
    }

    /// What the read showed, `None` if it failed.
    pub(crate) fn on_read(&mut self, seen: Option<&ReadResult>, now: Moment, jitter: f64) {
        self.expire(now);
        if !std::mem::take(&mut self.reading) {
            return;
        }
        // After a read, conditions name only the latest writes. Earlier ones are still remembered, and a refusal that
        // shows one of them is adopted (R4).
        match seen {
            Some(ReadResult::Absent) if self.phase == Phase::Claiming && self.pending.expected().is_none() => {
                self.on_expected(now)
            }
            Some(seen) if self.phase == Phase::Claiming && self.shows_expected(seen) => self.on_expected(now),
            Some(seen) => self.on_evidence(seen, now, jitter),
            None => self.on_miss(true, now, jitter),
        }
    }

    fn on_applied(&mut self, flight: &WriteInFlight, now: Moment, jitter: f64) {
        if let Some(index) = self.pending.find(&flight.version) {
            self.settle(index, now, jitter);
        }
        self.misses = 0;
        self.refusals = 0;
        // An acquisition that was abandoned meanwhile has ended, and stays ended.
        if flight.kind == WriteKind::Release && self.phase == Phase::Releasing {
            self.phase = Phase::Ended(ReleaseOutcome::Released);
        }
    }

    /// The pending write at `index` is, or was, the record's current version: the lease is won or extended by it.
    fn settle(&mut self, index: usize, now: Moment, jitter: f64) {
        let is_later = |flight: &WriteInFlight| self.pending.find(&flight.version).is_some_and(|place| place > index);
        let awaited = self.in_flight.iter().any(is_later);
        let Some(settled) = self.pending.settle(index, awaited) else { return };
        // Earlier writes can't be applied any more. A read in flight may show a version that is overwritten by now,
        // which must not be taken for another client's.
        let pending = &self.pending;
        self.in_flight.retain(|flight| pending.find(&flight.version).is_some());
        self.reading = false;
        // R1: the deadline counts from the send of the write, never from its answer.
        let until = Deadlines::from_send(settled.sent, settled.timing);
        match self.phase {
            Phase::Claiming | Phase::Holding | Phase::Draining => {
                // R1: later writes may still be applied, and may promise a shorter lease.
                let open = self.pending.open().iter();
                let until = open.fold(until, |until, open| until.earlier(Deadlines::from_send(open.sent, open.timing)));
                self.deadlines = Some(until);
                self.renewed = Some(settled.sent);
                let open = self.pending.open().iter().map(|open| open.sent.0.after(open.timing.lease));
                self.lease_over = open.fold(settled.sent.0.after(settled.timing.lease), Moment::max);
                self.schedule_heartbeat(now, jitter);
                if self.phase == Phase::Claiming {
                    // R1: a claim whose validity is over when it is answered is not handed out. No work depends on it,
                    // so it is released at once.
                    self.phase = if now < until.held.moment() { Phase::Holding } else { Phase::Releasing };
                    self.next_send = if self.phase == Phase::Holding { self.next_send } else { now };
                }
                self.expire(now);
            }
            // R8: a late answer to a heartbeat shows which version to release, and revives nothing.
            Phase::Lost(_) | Phase::Releasing | Phase::Refused | Phase::Ended(_) => {}
        }
    }

    /// The next heartbeat of the absolute schedule `t0 + k H` that lies in the future.
    fn schedule_heartbeat(&mut self, now: Moment, jitter: f64) {
        if self.timing.renewal == Renewal::OnDemand {
            self.next_send = Moment::NEVER;
            return;
        }
        if self.phase == Phase::Claiming {
            // Locks acquired at the same moment must not renew at the same moment for ever. So the first heartbeat
            // comes up to half a period early, but not before a slow claim has been answered.
            let sent = self.last_sent.map_or(now, |sent| sent.0);
            let left = self.timing.heartbeat.saturating_sub(now.since(sent).saturating_add(Duration::from_nanos(1)));
            let early = self.timing.heartbeat.mul_f64(0.5 * jitter.clamp(0.0, 1.0)).min(left);
            self.scheduled = sent.before(early).next_after(sent, self.timing.heartbeat);
        }
        // After the claim only sends move the schedule. A heartbeat off the schedule leaves the next one where it is:
        // otherwise a few of them would put it off past the deadline. A heartbeat that had to wait for room is overdue,
        // and sent at once.
        self.next_send = self.scheduled;
    }

    /// The record as it is, shown by a refused write or by a read.
    fn on_evidence(&mut self, seen: &ReadResult, now: Moment, jitter: f64) {
        let found = match seen {
            ReadResult::Absent if self.pending.expected().is_none() && self.phase == Phase::Claiming => {
                return self.on_miss(true, now, jitter);
            }
            ReadResult::Absent | ReadResult::Malformed => return self.on_other_holder(Loss::RecordGone),
            ReadResult::Record(found) => found,
        };
        let mine = self.pending.find(&found.version);
        if mine.is_some() || self.pending.expected() == Some(&found.version) {
            self.hear(found);
        }
        match mine {
            // The answer to this acquisition's own release was lost.
            Some(_) if found.released && self.phase == Phase::Releasing => {
                self.phase = Phase::Ended(ReleaseOutcome::Released)
            }
            // R3: another client marked the record released, which forces this holder to step down.
            Some(_) if found.released => self.on_other_holder(Loss::ReleasedByAnother),
            // R4: a failed condition is no proof of loss. This acquisition wrote the version, so it is adopted.
            Some(index) => {
                self.settle(index, now, jitter);
                // R7: a release that did not name this version was no try, even if the lease is over.
                self.release_tried &= self.refusals > EXPLAINED_REFUSALS;
                // A renewal in flight does what this one was to do.
                if self.in_flight.is_empty() || self.phase == Phase::Releasing {
                    self.next_send = now;
                }
            }
            None if self.pending.expected() == Some(&found.version) => match self.phase {
                // R15: an operator has paused the record. That refuses every copy of this claim, however late.
                Phase::Claiming if found.is_paused() || found.pauses() > self.pauses => self.phase = Phase::Refused,
                Phase::Claiming => self.on_miss(true, now, jitter),
                _ if found.released => self.on_other_holder(Loss::ReleasedByAnother),
                _ => self.on_expected(now),
            },
            // R4: this acquisition wrote that version too and has overwritten it since. The answer is older than what
            // is known.
            None if self.pending.has_overwritten(&found.version) => {}
            None if self.is_of_an_earlier_term(found) => self.on_other_holder(Loss::TokenRegressed),
            None => self.on_other_holder(Loss::TakenOver),
        }
    }

    /// R15: a request under a version of this acquisition was written during its term, because its claim has removed all
    /// earlier ones. A claim that is not acknowledged may still show one for the term before.
    fn hear(&mut self, found: &ObservedRecord) {
        if self.listens && self.asked.is_none() && self.held_until().is_some() {
            self.asked = found.instructions.clone().filter(|_| found.step_down().is_some());
        }
    }

    fn takes_creation_back(&self) -> bool {
        self.phase == Phase::Releasing && self.pending.expected().is_none()
    }

    /// Whether this acquisition wrote what was found.
    fn wrote(&self, seen: &ReadResult) -> bool {
        let ReadResult::Record(found) = seen else { return false };
        self.pending.find(&found.version).is_some() || self.pending.expected() == Some(&found.version)
    }

    /// R6: tokens rise with every takeover. A lower one, written by this crate, was restored by hand.
    fn is_of_an_earlier_term(&self, found: &ObservedRecord) -> bool {
        found.writer == Writer::Ours && found.token.is_some_and(|token| token < self.token)
    }

    /// The record is not this acquisition's any more.
    fn on_other_holder(&mut self, loss: Loss) {
        self.phase = match self.phase {
            Phase::Claiming => Phase::Refused,
            Phase::Holding | Phase::Draining => Phase::Lost(loss),
            Phase::Releasing => Phase::Ended(ReleaseOutcome::AlreadyGone),
            phase @ (Phase::Lost(_) | Phase::Refused | Phase::Ended(_)) => phase,
        };
    }

    /// R5: a write without an answer is neither lost nor applied. It is retried soon, and the deadline stays where it
    /// was. `counts`: it was not counted as late before.
    fn on_miss(&mut self, counts: bool, now: Moment, jitter: f64) {
        self.misses = self.misses.saturating_add(u32::from(counts));
        let cap = if self.phase == Phase::Releasing { self.timing.heartbeat } else { self.timing.heartbeat / 4 };
        let pause = FIRST_BACKOFF.saturating_mul(1 << self.misses.min(10)).min(cap);
        self.next_send = now.after(pause.mul_f64(0.5 + 0.5 * jitter.clamp(0.0, 1.0)));
    }

    fn shows_expected(&self, seen: &ReadResult) -> bool {
        matches!(seen, ReadResult::Record(found) if self.pending.expected() == Some(&found.version))
    }

    /// The expected version is current: no pending write was applied so far, so the next one is sent at once.
    fn on_expected(&mut self, now: Moment) {
        self.pending.expected_is_current();
        self.next_send = now;
    }
}
