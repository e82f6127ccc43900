//! The holder's side of one acquisition: claim, renew, stop in time, release.
//!
//! The driver asks [`Holder::step`] what to do, sends what [`Holder::begin`] makes, and hands every answer back. The
//! three parts of this file decide when to write, what an answer proves, and how the lease is given up. The invariants are
//! at its end.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::end_reason::ReleaseOutcome;
use super::follower::Claimable;
use super::instructions::{Instruction, Instructions};
use super::invariant::invariant;
use super::pending_writes::PendingWrites;
use super::retry::Backoff;
use super::types::{
    Deadlines, HolderTiming, Loss, Moment, ObservedRecord, Plan, PollRequest, ReadResult, Renewal, Response, SentAt,
    Version, Write, WriteKind, Writer,
};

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

impl Phase {
    /// Whether one input may lead from this phase to `next`. R8: no way leads back to a lease that is held.
    fn may_become(self, next: Self) -> bool {
        match self {
            _ if self == next => true,
            Self::Claiming => next != Self::Draining,
            Self::Holding => !matches!(next, Self::Claiming | Self::Refused),
            Self::Draining => matches!(next, Self::Lost(_) | Self::Releasing | Self::Ended(_)),
            Self::Lost(_) => matches!(next, Self::Releasing | Self::Ended(_)),
            Self::Releasing => matches!(next, Self::Ended(_)),
            // A release that is late, or is tried again.
            Self::Ended(_) => next == Self::Releasing,
            Self::Refused => false,
        }
    }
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

/// Proof that the work under a lease of this client has ended, and that its holder writes no more: see
/// [`Holder::replaceable`].
#[derive(Debug, Clone)]
pub(super) struct OwnLease {
    version: Version,
    lease: Duration,
}

impl OwnLease {
    /// The version that the latest acknowledged write has left in the record.
    pub(super) fn version(&self) -> &Version {
        &self.version
    }

    pub(super) fn lease(&self) -> Duration {
        self.lease
    }
}

/// One acquisition, from its claim to its release.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Holder {
    timing: HolderTiming,
    fencing_token: u64,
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
    /// When the write that is due but can't leave becomes a miss. [`Moment::NEVER`] if there is none.
    unsent_late_at: Moment,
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
    /// How often followers are to read, at least, and when the claim began.
    poll_interval: Option<(PollRequest, Moment)>,
    /// R15: renewals are refused if an operator has asked this holder to step down. That costs nothing until then.
    listens: bool,
    /// What an operator has asked for.
    asked: Option<Arc<Instructions>>,
    /// R15: a pause after so many refuses the claim, also after the resume.
    pauses: u64,
}

/// When to write, and what.
impl Holder {
    /// Claims a record that was seen absent, released or expired.
    pub(crate) fn claim(claimable: &Claimable, timing: HolderTiming, now: Moment) -> Self {
        Self {
            timing,
            fencing_token: claimable.fencing_token(),
            phase: Phase::Claiming,
            pending: PendingWrites::new(claimable.expected().cloned()),
            deadlines: None,
            last_sent: None,
            renewed: None,
            lease_over: now,
            in_flight: SmallVec::new(),
            reading: false,
            next_send: now,
            unsent_late_at: Moment::NEVER,
            scheduled: now,
            misses: 0,
            refusals: 0,
            is_uncertain: false,
            release_tried: false,
            release_creates: false,
            ends: None,
            poll_interval: None,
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
    pub(crate) fn accepting_step_down(self) -> Self {
        Self { listens: true, ..self }
    }

    /// Asks followers to read the record at least this often, so that they notice a release without an announcement.
    pub(crate) fn polled_every(self, request: Option<PollRequest>, now: Moment) -> Self {
        Self { poll_interval: request.map(|request| (request, now)), ..self }
    }

    fn poll_at(&self, now: Moment) -> Option<Duration> {
        let (request, since) = self.poll_interval?;
        let every = if now.since(since) < request.lasting { Some(request.every) } else { request.afterwards };
        // A longer one asks for nothing, and may be larger than the record can hold.
        every.map(|every| every.min(self.timing.lease))
    }

    /// What an operator has asked this holder for.
    pub(crate) fn step_down_request(&self) -> Option<&Instruction> {
        self.asked.as_ref()?.step_down.as_ref()
    }

    /// Whether the election was paused when this holder was asked to step down, so that no successor can follow.
    pub(crate) fn is_asked_by_pause(&self) -> bool {
        self.asked.as_ref().is_some_and(|asked| asked.pause.is_some())
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn fencing_token(&self) -> u64 {
        self.fencing_token
    }

    /// The token of the term, where it does not come from the claim. Only before the lease is handed out.
    pub(crate) fn set_fencing_token(&mut self, fencing_token: u64) {
        self.fencing_token = fencing_token;
    }

    /// Until when this clock may believe in the lease; `None` once it is over, for good (R8).
    pub(crate) fn held_until(&self) -> Option<Moment> {
        match self.phase {
            Phase::Holding | Phase::Draining => self.deadline(),
            Phase::Claiming | Phase::Refused | Phase::Lost(_) | Phase::Releasing | Phase::Ended(_) => None,
        }
    }

    /// The deadline of the lease, also once it is over. `None` if it was never held.
    pub(super) fn deadline(&self) -> Option<Moment> {
        self.deadlines.map(|until| until.held.moment())
    }

    /// The deadline that the latest claim or renewal would give. Nothing may be believed until then.
    pub(super) fn deadline_if_applied(&self) -> Option<Moment> {
        self.last_sent.map(|sent| sent.0.after(self.timing.validity))
    }

    pub(super) fn has_write_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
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
    pub(crate) fn can_send_write(&self) -> bool {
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

    /// The write that [`Step::Send`] asked for can't leave yet. Returns when to [`step`](Self::step) again at the
    /// latest. Its lease will count from the moment at which it does leave, so the wait shortens only the lease before.
    pub(crate) fn on_send_delayed(&mut self, now: Moment) -> Moment {
        self.unsent_late_at = self.unsent_late_at.min(now.after(self.timing.late));
        self.timers().fold(self.unsent_late_at, Moment::min)
    }

    /// Whether a write has been held up until it is late.
    pub(crate) fn is_unsent_write_late(&self, now: Moment) -> bool {
        now >= self.unsent_late_at
    }

    /// What to do now. Ends the lease itself when the deadline has passed.
    pub(crate) fn step(&mut self, now: Moment) -> Step {
        let before = self.phase;
        self.expire(now);
        self.note_late(now);
        let step = match self.phase {
            Phase::Claiming | Phase::Holding | Phase::Draining => {
                let blocked = self.reading || !self.can_send_write();
                if blocked || now < self.next_send {
                    let next_send = if blocked { None } else { Some(self.next_send) };
                    self.wait_for(next_send)
                } else if self.pending.is_full() {
                    Step::Read
                } else {
                    Step::Send
                }
            }
            Phase::Releasing => self.step_release(now),
            Phase::Refused | Phase::Lost(_) | Phase::Ended(_) => Step::Idle,
        };
        if step != Step::Send {
            self.unsent_late_at = Moment::NEVER;
        }
        self.check(before);
        step
    }

    /// Until the clock decides something: a write is due, a write is late, or the lease ends.
    fn wait_for(&self, next_send: Option<Moment>) -> Step {
        self.timers().chain(next_send).min().map_or(Step::Idle, Step::Wait)
    }

    fn timers(&self) -> impl Iterator<Item = Moment> {
        self.in_flight.iter().filter_map(|flight| flight.late_at).chain(self.held_until())
    }

    /// R7: a release is retried until it is confirmed or the lease is over. It is tried at least once, however late,
    /// because its condition names only versions of this acquisition.
    fn step_release(&mut self, now: Moment) -> Step {
        if self.release_tried && self.in_flight.is_empty() && now >= self.lease_over {
            self.phase = Phase::Ended(ReleaseOutcome::Unknown);
            Step::Idle
        } else if !self.can_send_write() || (self.release_tried && now >= self.lease_over) {
            self.wait_for(None)
        } else if now < self.next_send {
            self.wait_for(Some(self.next_send))
        } else {
            Step::Send
        }
    }

    /// R5: a write that is not answered in time is a miss, and neither a loss nor a success.
    fn note_late(&mut self, now: Moment) {
        if self.is_unsent_write_late(now) {
            self.unsent_late_at = Moment::NEVER;
            self.misses = self.misses.saturating_add(1);
            // Otherwise a release that never leaves would have no end.
            self.release_tried |= self.phase == Phase::Releasing;
        }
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
        let before = self.phase;
        match self.phase {
            Phase::Holding | Phase::Draining => self.phase = Phase::Lost(Loss::ClockWentBack),
            // The claim may be in the record, and no work depends on it yet.
            Phase::Claiming if self.may_be_applied() => self.phase = Phase::Releasing,
            Phase::Claiming | Phase::Refused | Phase::Lost(_) | Phase::Releasing | Phase::Ended(_) => {}
        }
        self.deadlines = self.deadlines.map(|_| Deadlines::passed(now));
        self.next_send = now;
        self.lease_over = now.after(self.timing.lease);
        self.check(before);
    }

    /// Makes the write that [`Step::Send`] asked for. `version` must never have been used before.
    pub(crate) fn begin(&mut self, sent: SentAt, version: Version) -> Write {
        let kind = match self.phase {
            Phase::Claiming => WriteKind::Claim { fencing_token: self.fencing_token },
            Phase::Holding | Phase::Draining => WriteKind::Renew,
            Phase::Releasing => WriteKind::Release,
            Phase::Refused | Phase::Lost(_) | Phase::Ended(_) => {
                invariant!(false, "a holder that was refused, or has lost or ended its lease, asks for no write");
                WriteKind::Release
            }
        };
        let or_absent = self.pending.expected().is_none() && (kind != WriteKind::Release || self.release_creates);
        let withdrawn_fencing_token = (or_absent && kind == WriteKind::Release).then_some(self.fencing_token);
        let accepted_versions = self.pending.begin(&version, sent, self.timing);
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
            poll_interval: self.poll_at(sent.0),
        };
        // R15: once it was heard, a request refuses nothing more. Otherwise the lease could not be renewed.
        let unless_asked = self.listens && self.asked.is_none() && kind == WriteKind::Renew;
        let (pauses, lease) = (self.pauses, self.timing.lease);
        invariant!(accepted_versions.contains(&version), "R3: the condition of a write names its own version");
        self.check(self.phase);
        Write {
            kind,
            version,
            accepted_versions,
            or_absent,
            withdrawn_fencing_token,
            unless_asked,
            pauses,
            lease,
            plan,
        }
    }

    /// A write leaves. The next one follows on schedule, whether or not this one is answered by then (R11).
    fn sent(&mut self, flight: WriteInFlight) {
        let sent = flight.sent.0;
        self.in_flight.push(flight);
        self.unsent_late_at = Moment::NEVER;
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
    pub(crate) fn renew_now(&mut self, now: Moment) {
        self.next_send = self.next_send.min(now);
    }
}

/// The first pause after a failed write. It doubles, up to a quarter of the heartbeat; for a release, which saves no
/// lease, up to the heartbeat.
const FIRST_BACKOFF: Duration = Duration::from_millis(50);

/// Lost responses and an operator's request explain so many refusals in a row. Further ones are retried as failures are.
const EXPLAINED_REFUSALS: u8 = 4;

/// What an answer of the store says of the lease: won, still held, or lost. [`Holder::settle`] is where a lease becomes
/// held.
impl Holder {
    /// The answer to the write of this version. `jitter`, in `0.0..1.0`, spreads the retries of many clients.
    pub(crate) fn on_response(&mut self, version: &Version, response: &Response, now: Moment, jitter: f64) {
        // The answer to a write that is not awaited any more is older than what is known.
        let Some(index) = self.in_flight.iter().position(|flight| flight.version == *version) else { return };
        let flight = self.in_flight.remove(index);
        let before = self.phase;
        self.expire(now);
        match response {
            Response::Applied => self.on_applied(&flight, now, jitter),
            // R4: one of two creating claims was applied. The record that refused the other one may have existed before
            // and have been deleted since. If it exists now, the next renewal finds it.
            Response::Refused(seen) if flight.creates && self.held_until().is_some() && !self.wrote(seen) => {}
            // R7: this release has overtaken a claim that creates the record. The next one leaves the record as the two
            // would have in their order, which refuses the claim however late it arrives.
            Response::Refused(ReadResult::Absent) if !flight.creates && self.takes_creation_back() => {
                self.release_creates = true;
                self.release_tried = false;
                self.next_send = now;
            }
            Response::Refused(seen) => {
                self.on_record_seen(seen, now, jitter);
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
        self.check(before);
    }

    /// The store has rejected every attempt at the write of this version. That is a miss, which has left nothing behind.
    pub(crate) fn on_rejection(&mut self, version: &Version, now: Moment, jitter: f64) {
        let was_uncertain = self.is_uncertain;
        self.on_response(version, &Response::Unknown, now, jitter);
        self.is_uncertain &= was_uncertain;
    }

    /// [`Step::Read`] is on its way.
    pub(crate) fn begin_read(&mut self) {
        self.reading = true;
    }

    /// What the read showed, `None` if it failed.
    pub(crate) fn on_read(&mut self, seen: Option<&ReadResult>, now: Moment, jitter: f64) {
        self.expire(now);
        if !std::mem::take(&mut self.reading) {
            return;
        }
        let before = self.phase;
        // After a read, conditions name only the latest writes. Earlier ones are still remembered, and a refusal that
        // shows one of them is adopted (R4).
        match seen {
            Some(ReadResult::Absent) if self.phase == Phase::Claiming && self.pending.expected().is_none() => {
                self.on_expected(now)
            }
            Some(seen) if self.phase == Phase::Claiming && self.shows_expected(seen) => self.on_expected(now),
            Some(seen) => self.on_record_seen(seen, now, jitter),
            None => self.on_miss(true, now, jitter),
        }
        self.check(before);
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
    fn on_record_seen(&mut self, seen: &ReadResult, now: Moment, jitter: f64) {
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
        found.writer == Writer::Ours
            && found.fencing_token.is_some_and(|fencing_token| fencing_token < self.fencing_token)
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
        self.next_send = now.after(Backoff { first: FIRST_BACKOFF, longest: cap }.pause(self.misses, jitter));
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

/// Followers have read a heartbeat this long after it was sent, unless their reads fail.
const READ_BY: Duration = Duration::from_millis(250);

/// How a holder gives its lease up: announced or not, with work that ends in time or does not.
impl Holder {
    /// Announces a planned end: every further write carries it, so that followers are ready when the lease is released.
    /// Returns when to [`resign`](Self::resign), after `most` at the latest. Nothing else changes.
    ///
    /// By then each follower has read the record: one that polls within a `poll`, one that follows heartbeats after the
    /// next heartbeat. If this holder has asked for more frequent reads, their period is enough. Returns `None` if no lease is held, or if heartbeats fail at present: then the announcement
    /// would reach no follower.
    pub(crate) fn announce(&mut self, now: Moment, poll_interval: Duration, most: Duration) -> Option<Moment> {
        let is_slow = self.in_flight.iter().any(|flight| now.since(flight.sent.0) > self.timing.late / 2);
        if self.phase != Phase::Holding || self.misses > 0 || is_slow || most.is_zero() {
            return None;
        }
        let scheduled = match self.timing.renewal {
            Renewal::OnDemand => now,
            // A heartbeat in flight does not carry the announcement yet.
            Renewal::Scheduled => self.scheduled.next_after(now, self.timing.heartbeat),
        };
        let all_have_read = match self
            .poll_at(now)
            .map(|asked| asked.max(Plan::MIN_POLL_INTERVAL))
            .filter(|asked| *asked < poll_interval)
        {
            Some(asked) => now.after(asked),
            None => scheduled.max(now.after(poll_interval)),
        };
        let ends = all_have_read.after(READ_BY).min(now.after(most));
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
        let before = self.phase;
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
        self.check(before);
    }

    /// R7: the version that a claim of this client may replace instead of the release. The work has ended while the lease
    /// was valid, and no write of this acquisition can change the record any more.
    pub(super) fn replaceable(&self, now: Moment) -> Option<OwnLease> {
        let is_valid = self.deadlines.is_some_and(|until| now < until.held.moment());
        let is_replaceable = self.phase == Phase::Releasing && is_valid && !self.may_be_applied();
        let version = self.pending.expected().filter(|_| is_replaceable)?;
        Some(OwnLease { version: version.clone(), lease: self.timing.lease })
    }

    /// The release is sent at this moment, if it has not been sent yet.
    pub(super) fn release_at(&mut self, at: Moment) {
        if self.phase == Phase::Releasing && !self.release_tried {
            self.next_send = at;
        }
    }

    /// A claim of this client has replaced the [`replaceable`](Self::replaceable) version, as it would have a release.
    pub(super) fn replaced(&mut self) {
        invariant!(
            matches!(self.phase, Phase::Releasing | Phase::Ended(_)),
            "R7: only a lease that has ended is passed on"
        );
        self.phase = Phase::Ended(ReleaseOutcome::Released);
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
        self.unsent_late_at = Moment::NEVER;
        self.misses = 0;
    }

    /// The release for the case that this process dies. Whoever buries the process and its work sends it, once.
    ///
    /// It names only versions that this acquisition may have installed, as every release does. So it changes nothing if
    /// another one holds the record by then, however late it arrives. Ask for it after each [`begin`](Self::begin), and
    /// store it before that write leaves: a write that it does not name would make it useless, but not harmful.
    pub(crate) fn crash_release(&self, version: Version) -> Option<Write> {
        let may_hold = !matches!(self.phase, Phase::Refused | Phase::Ended(_));
        may_hold.then(|| {
            let accepted_versions = self.pending.accepted_versions(&version);
            Write::release(version, accepted_versions, self.timing.lease)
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

impl Holder {
    /// What is true after each input. `before` is the phase in which that input came.
    fn check(&self, before: Phase) {
        invariant!(before.may_become(self.phase), "R8: a lease goes through its phases in order, and is never revived");
        invariant!(self.in_flight.len() <= MAX_IN_FLIGHT, "R11: a lease has two writes in flight at most");
        invariant!(self.phase != Phase::Claiming || self.deadlines.is_none(), "R1: a claim has no deadline yet");
        if !matches!(self.phase, Phase::Holding | Phase::Draining) {
            return;
        }
        invariant!(self.pending.expected().is_some(), "R3: a held lease has an acknowledged version");
        let Some(Deadlines { held, hard }) = self.deadlines else {
            invariant!(false, "R1: a held lease has a deadline");
            return;
        };
        invariant!(held <= hard, "R7: validity ends no later than the time that work has to stop");
        invariant!(hard.moment() <= self.lease_over, "R1: work must stop before the lease in the record is over");
        invariant!(
            self.pending.open().iter().all(|open| held <= Deadlines::from_send(open.sent, open.timing).held),
            "R1: the deadline allows for each write that may still be applied"
        );
    }
}
