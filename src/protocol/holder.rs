//! The holder's side of one acquisition: claim, renew, stop in time, release.
//!
//! The driver asks [`Holder::poll`] what to do, sends what [`Holder::begin`] makes, and hands every answer back. The
//! schedule and the ends are decided here. What an answer proves is decided in `holder/responses.rs`: whether the lease
//! is won, still held, or lost.

mod ends;
mod responses;

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::end_reason::ReleaseOutcome;
use super::instructions::{Instruction, Instructions};
use super::pending_writes::PendingWrites;
use super::types::{Deadlines, HolderTiming, Loss, Moment, Plan, Renewal, SentAt, Version, Write, WriteKind};

/// R11: writes of one lease in flight at once. With one, a store that answers after `D` costs no lease while `2 D < V`.
/// With two, while `D < min(V - H, (V + H) / 2)`, and an attempt on a dead connection only costs the pause before the
/// next write.
const MAX_IN_FLIGHT: usize = 2;

/// The state of an acquisition. Only this module changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    /// The claim is not acknowledged yet.
    Claiming,
    /// The claim was refused: another candidate was faster. Final.
    Refused,
    /// The lease is held, by this clock, until the deadline.
    Holding,
    /// A voluntary end: the token is cancelled, and renewals go on while work drains (R7).
    Draining,
    /// A forced end: no renewals, and work drains until the hard deadline (R7). Never revived (R8).
    Lost(Loss),
    /// Work has ended; the release is on its way.
    Releasing,
    /// Final.
    Ended(ReleaseOutcome),
}

/// What the driver does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Make a fresh version, read the clock, call [`Holder::begin`], send what it returns.
    Send,
    /// Read the record strongly consistent and hand it to [`Holder::on_read`].
    Read,
    /// Nothing to send before this moment. Call again then, or when an answer arrives.
    Wait(Moment),
    /// Nothing until an input.
    Idle,
}

/// A write that was sent and is not answered yet.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct WriteInFlight {
    version: Version,
    kind: WriteKind,
    /// It may create the record.
    creates: bool,
    sent: SentAt,
    /// When it becomes a miss; `None` once it has.
    late_at: Option<Moment>,
}

/// One acquisition, from its claim to its release.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Holder {
    timing: HolderTiming,
    token: u64,
    phase: Phase,
    pending: PendingWrites,
    deadlines: Option<Deadlines>,
    /// When the last write that extends the lease was sent.
    last_sent: Option<SentAt>,
    /// When the last write was sent that has extended the lease.
    renewed: Option<SentAt>,
    /// When the last lease is over that the record may show. A release is retried until then.
    lease_over: Moment,
    in_flight: SmallVec<[WriteInFlight; MAX_IN_FLIGHT]>,
    /// The read that resolves too many unanswered writes is in flight.
    reading: bool,
    next_send: Moment,
    /// The next heartbeat of the absolute schedule: send to send, however long the responses take.
    scheduled: Moment,
    misses: u32,
    /// Writes that were refused since the last one that was applied.
    refusals: u8,
    /// A write of the claim has failed, and may have been applied.
    is_uncertain: bool,
    release_tried: bool,
    /// A release has found no record, which the claim may still create.
    release_creates: bool,
    /// When the lease is given up, once that was announced.
    ends: Option<Moment>,
    /// How often followers are to read, at least.
    poll: Option<Duration>,
    /// R15: renewals are refused if an operator has asked this holder to step down. That costs nothing until then.
    listens: bool,
    /// What an operator has asked for.
    asked: Option<Arc<Instructions>>,
    /// R15: a pause after so many refuses the claim, also after the resume.
    pauses: u64,
}

impl Holder {
    /// Claims a record that was seen absent (`expected` is `None`), released, or expired at version `expected`.
    pub(crate) fn claim(expected: Option<Version>, token: u64, timing: HolderTiming, now: Moment) -> Self {
        Self {
            timing,
            token,
            phase: Phase::Claiming,
            pending: PendingWrites::new(expected),
            deadlines: None,
            last_sent: None,
            renewed: None,
            lease_over: now,
            in_flight: SmallVec::new(),
            reading: false,
            next_send: now,
            scheduled: now,
            misses: 0,
            refusals: 0,
            is_uncertain: false,
            release_tried: false,
            release_creates: false,
            ends: None,
            poll: None,
            listens: false,
            asked: None,
            pauses: 0,
        }
    }

    /// Claims a record that was paused and resumed so many times.
    pub(crate) fn after_pauses(self, pauses: u64) -> Self {
        Self { pauses, ..self }
    }

    /// Steps down when an operator asks for it.
    pub(crate) fn listening(self) -> Self {
        Self { listens: true, ..self }
    }

    /// Asks followers to read the record at least this often, so that they notice a release without an announcement.
    pub(crate) fn polled_every(self, poll: Option<Duration>) -> Self {
        // A longer one asks for nothing, and may be larger than the record can hold.
        let poll = poll.map(|poll| poll.min(self.timing.lease));
        Self { poll, ..self }
    }

    /// What an operator has asked this holder for.
    pub(crate) fn asked(&self) -> Option<&Instruction> {
        self.asked.as_ref()?.step_down.as_ref()
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn token(&self) -> u64 {
        self.token
    }

    /// The token of the term, where it does not come from the claim. Only before the lease is handed out.
    pub(crate) fn set_token(&mut self, token: u64) {
        self.token = token;
    }

    /// Until when this clock may believe in the lease; `None` once it is over, for good (R8).
    pub(crate) fn held_until(&self) -> Option<Moment> {
        match self.phase {
            Phase::Holding | Phase::Draining => self.deadlines.map(|until| until.held.moment()),
            Phase::Claiming | Phase::Refused | Phase::Lost(_) | Phase::Releasing | Phase::Ended(_) => None,
        }
    }

    /// The last moment at which work may still run after a forced end (R7).
    pub(crate) fn hard_deadline(&self) -> Option<Moment> {
        self.deadlines.map(|until| until.hard.moment())
    }

    /// Heartbeats in a row that failed or were not answered in time. The first one puts the lease at risk (R5).
    pub(crate) fn misses(&self) -> u32 {
        self.misses
    }

    /// Whether a claim that is given up may have been applied, and must be released.
    pub(crate) fn may_be_applied(&self) -> bool {
        self.pending.may_be_applied()
    }

    /// Whether the answer to this write still matters. It does not once a later write, whose condition does not name
    /// it, is acknowledged.
    pub(crate) fn awaits(&self, version: &Version) -> bool {
        self.in_flight.iter().any(|flight| flight.version == *version)
    }

    /// The last write that was late.
    pub(crate) fn last_late(&self) -> Option<SentAt> {
        self.in_flight.iter().filter(|flight| flight.late_at.is_none()).map(|flight| flight.sent).max()
    }

    /// Whether the answer to the read still matters. It does not once a write was settled after the read was sent.
    pub(crate) fn awaits_read(&self) -> bool {
        self.reading
    }

    /// What every further write promises.
    pub(crate) fn timing(&self) -> HolderTiming {
        self.timing
    }

    /// Until now or later no heartbeat is missing: the next one is due, and has its time to be answered. `None` if
    /// nothing is sent without a request.
    pub(crate) fn overdue_at(&self) -> Option<Moment> {
        let due = self.renewed?.0.after(self.timing.heartbeat);
        (self.timing.renewal == Renewal::Scheduled).then(|| due.after(self.timing.late))
    }

    /// Whether another write may be sent beside those in flight (R11).
    pub(crate) fn has_room(&self) -> bool {
        self.in_flight.len() < MAX_IN_FLIGHT
    }

    /// Until when the answer to such a write, sent at `sent`, is of use. A later answer extends nothing.
    pub(crate) fn useful_until(&self, kind: WriteKind, sent: SentAt) -> Moment {
        let validity = sent.0.after(self.timing.validity);
        match kind {
            WriteKind::Claim { .. } | WriteKind::Renew => validity,
            // A release that is sent when the lease is already over may be answered too.
            WriteKind::Release => validity.min(self.lease_over.max(sent.0.after(self.timing.late))),
        }
    }

    /// What to do now. Ends the lease itself when the deadline has passed.
    pub(crate) fn poll(&mut self, now: Moment) -> Step {
        self.expire(now);
        self.note_late(now);
        match self.phase {
            Phase::Claiming | Phase::Holding | Phase::Draining => {
                let blocked = self.reading || !self.has_room();
                if blocked || now < self.next_send {
                    let next_send = if blocked { None } else { Some(self.next_send) };
                    self.wait_for(next_send)
                } else if self.pending.is_full() {
                    Step::Read
                } else {
                    Step::Send
                }
            }
            Phase::Releasing => self.poll_release(now),
            Phase::Refused | Phase::Lost(_) | Phase::Ended(_) => Step::Idle,
        }
    }

    /// Until the clock decides something: a write is due, a write is late, or the lease ends.
    fn wait_for(&self, next_send: Option<Moment>) -> Step {
        let late = self.in_flight.iter().filter_map(|flight| flight.late_at);
        late.chain(next_send).chain(self.held_until()).min().map_or(Step::Idle, Step::Wait)
    }

    /// R7: a release is retried until it is confirmed or the lease is over. It is tried at least once, however late,
    /// because its condition names only versions of this acquisition.
    fn poll_release(&mut self, now: Moment) -> Step {
        if self.release_tried && self.in_flight.is_empty() && now >= self.lease_over {
            self.phase = Phase::Ended(ReleaseOutcome::Unknown);
            Step::Idle
        } else if !self.has_room() || (self.release_tried && now >= self.lease_over) {
            self.wait_for(None)
        } else if now < self.next_send {
            self.wait_for(Some(self.next_send))
        } else {
            Step::Send
        }
    }

    /// R5: a write that is not answered in time is a miss, and neither a loss nor a success.
    fn note_late(&mut self, now: Moment) {
        for flight in &mut self.in_flight {
            if flight.late_at.is_some_and(|at| now >= at) {
                flight.late_at = None;
                self.misses = self.misses.saturating_add(1);
            }
        }
    }

    /// R8: a lease is over at its deadline, whatever an answer says later.
    pub(crate) fn expire(&mut self, now: Moment) {
        let live = matches!(self.phase, Phase::Holding | Phase::Draining);
        if live && self.deadlines.is_some_and(|until| now >= until.held.moment()) {
            self.phase = Phase::Lost(Loss::Deadline);
        }
    }

    /// The clock went back, and how much time has passed is unknown. No deadline can be trusted, so nothing is held, work
    /// has no time left, and no answer to a write in flight changes that (R8, R9).
    pub(crate) fn clock_went_back(&mut self, now: Moment) {
        match self.phase {
            Phase::Holding | Phase::Draining => self.phase = Phase::Lost(Loss::ClockWentBack),
            // The claim may be in the record, and no work depends on it yet.
            Phase::Claiming if self.may_be_applied() => self.phase = Phase::Releasing,
            Phase::Claiming | Phase::Refused | Phase::Lost(_) | Phase::Releasing | Phase::Ended(_) => {}
        }
        self.deadlines = self.deadlines.map(|_| Deadlines::passed(now));
        self.next_send = now;
        self.lease_over = now.after(self.timing.lease);
    }

    /// Makes the write that [`Step::Send`] asked for. `version` must never have been used before.
    pub(crate) fn begin(&mut self, sent: SentAt, version: Version) -> Write {
        let kind = match self.phase {
            Phase::Claiming => WriteKind::Claim { token: self.token },
            Phase::Holding | Phase::Draining => WriteKind::Renew,
            Phase::Releasing | Phase::Refused | Phase::Lost(_) | Phase::Ended(_) => WriteKind::Release,
        };
        let or_absent = self.pending.expected().is_none() && (kind != WriteKind::Release || self.release_creates);
        let withdrawn_token = (or_absent && kind == WriteKind::Release).then_some(self.token);
        let names = self.pending.begin(&version, sent, self.timing);
        self.sent(WriteInFlight {
            version: version.clone(),
            kind,
            creates: or_absent,
            sent,
            late_at: Some(sent.0.after(self.timing.late)),
        });
        match kind {
            WriteKind::Release => self.release_tried = true,
            WriteKind::Claim { .. } | WriteKind::Renew => {
                self.last_sent = Some(sent);
                self.lease_over = self.lease_over.max(sent.0.after(self.timing.lease));
                // R1: a shorter lease counts from its send, since it may be applied although its answer is lost.
                if let Some(until) = &mut self.deadlines {
                    *until = until.earlier(Deadlines::from_send(sent, self.timing));
                }
            }
        }
        let plan = Plan {
            heartbeat: (self.timing.renewal == Renewal::Scheduled).then_some(self.timing.heartbeat),
            // While work drains, followers read often, because a release is near.
            ending: match self.phase {
                Phase::Draining => Some(Duration::ZERO),
                _ => self.ends.map(|ends| ends.since(sent.0)),
            },
            poll: self.poll,
        };
        // R15: once it was heard, a request refuses nothing more. Otherwise the lease could not be renewed.
        let unless_asked = self.listens && self.asked.is_none() && kind == WriteKind::Renew;
        let (pauses, lease) = (self.pauses, self.timing.lease);
        Write { kind, version, names, or_absent, withdrawn_token, unless_asked, pauses, lease, plan }
    }

    /// A write leaves. The next one follows on schedule, whether or not this one is answered by then (R11).
    fn sent(&mut self, flight: WriteInFlight) {
        let sent = flight.sent.0;
        self.in_flight.push(flight);
        self.next_send = match (self.phase, self.timing.renewal) {
            (Phase::Holding | Phase::Draining, Renewal::OnDemand) => Moment::NEVER,
            (Phase::Holding | Phase::Draining, Renewal::Scheduled) => {
                self.scheduled = self.scheduled.next_after(sent, self.timing.heartbeat);
                self.scheduled
            }
            _ => sent.after(self.timing.heartbeat),
        };
    }

    /// What every further write promises. A shorter lease counts from its first send, a longer one from its
    /// acknowledgement (R1).
    pub(crate) fn set_timing(&mut self, timing: HolderTiming) {
        self.timing = timing;
    }

    /// Sends the next heartbeat now instead of on schedule.
    pub(crate) fn beat_now(&mut self, now: Moment) {
        self.next_send = self.next_send.min(now);
    }
}
