//! The oracle of the holder: rules R1 and R3 to R8, applied to the history of all writes of one acquisition.

use super::input::*;
use crate::transitions::*;

/// What is known about the effect of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteState {
    /// The write may have been applied, or may still be.
    Pending,
    /// The write is the latest one that is known to be applied.
    Current,
    /// A later write is known to be applied, so this write can't be applied any more.
    Superseded,
}

/// One entry in the history of writes.
#[derive(Debug, Clone)]
pub(super) struct SentWrite {
    pub(super) version: Version,
    pub(super) sent_at: Moment,
    lease_length: LeaseLength,
    pub(super) kind: WriteKind,
    /// Whether the write creates the record if there is none.
    may_create: bool,
    state: WriteState,
    /// Whether the holder still needs the response to this write.
    pub(super) is_awaited: bool,
    /// Whether the write has been counted as a miss, because it had no response in time.
    is_late: bool,
    /// Whether the write was sent after the last response that showed which version is current.
    is_unresolved: bool,
}

impl SentWrite {
    /// When the lease that this write sets is over.
    fn lease_end(&self) -> Moment {
        self.sent_at.after(self.lease_length.timing().lease)
    }

    /// When the write counts as a miss if it still has no response.
    fn late_at(&self) -> Moment {
        self.sent_at.after(ms(A))
    }
}

/// A kind of request to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    Write,
    Read,
}

/// Which kind of response has shown the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShownBy {
    Read,
    Refusal,
}

/// The state that the rules demand of a holder after the inputs so far.
#[derive(Debug, Clone)]
pub(super) struct Rules {
    pub(super) phase: Phase,
    /// The length of the lease that further writes set.
    pub(super) lease_length: LeaseLength,
    pub(super) renewal: Renewal,
    /// The version that the claim is to replace. `None` if the claim creates the record.
    claimed_version: Option<Version>,
    /// All writes of the acquisition, oldest first.
    pub(super) writes: Vec<SentWrite>,
    /// Overwritten versions that the response to a write in flight may still show.
    overwritten: Vec<Version>,
    pub(super) is_reading: bool,
    pub(super) misses: u32,
    /// The hard deadline at the moment of the loss.
    hard_deadline_at_loss: Option<Moment>,
    /// When the lease in the record is over at the latest. A release is retried until then.
    pub(super) lease_over: Moment,
    /// Whether the release has had the one try that it gets even after the lease is over.
    has_tried_release: bool,
    /// Whether a release has found no record, because it arrived before the claim that creates the record.
    pub(super) has_release_overtaken_claim: bool,
    /// When the next request is due, unless the requests in flight hold it back.
    next_request: Moment,
    /// When the next heartbeat of the fixed schedule is due.
    next_heartbeat: Moment,
}

/// The state that the rules expect of a holder, derived from the writes and responses so far.
impl Rules {
    pub(super) fn new(claimed_version: Option<Version>, renewal: Renewal, now: Moment) -> Self {
        Self {
            phase: Phase::Claiming,
            lease_length: LeaseLength::Usual,
            renewal,
            claimed_version,
            writes: Vec::new(),
            overwritten: Vec::new(),
            is_reading: false,
            misses: 0,
            hard_deadline_at_loss: None,
            lease_over: now,
            has_tried_release: false,
            has_release_overtaken_claim: false,
            next_request: now,
            next_heartbeat: now,
        }
    }

    fn current_write(&self) -> Option<&SentWrite> {
        self.writes.iter().find(|write| write.state == WriteState::Current)
    }

    pub(super) fn last_superseded_write(&self) -> Option<&SentWrite> {
        self.writes.iter().rfind(|write| write.state == WriteState::Superseded)
    }

    pub(super) fn pending_writes(&self) -> impl DoubleEndedIterator<Item = &SentWrite> {
        self.writes.iter().filter(|write| write.state == WriteState::Pending)
    }

    pub(super) fn has_pending_write(&self) -> bool {
        self.pending_writes().next().is_some()
    }

    fn is_pending(&self, version: &Version) -> bool {
        self.pending_writes().any(|write| write.version == *version)
    }

    /// The last acknowledged version. Until the claim is acknowledged, the version that the claim is to replace.
    pub(super) fn expected_version(&self) -> Option<&Version> {
        match self.current_write() {
            Some(write) => Some(&write.version),
            None => self.claimed_version.as_ref(),
        }
    }

    /// The versions of the writes in flight, oldest first.
    pub(super) fn awaited_versions(&self) -> Vec<Version> {
        self.writes.iter().filter(|write| write.is_awaited).map(|write| write.version.clone()).collect()
    }

    /// Whether the record has the expected version, or that of a pending write.
    fn is_own_record(&self, seen: &ReadResult) -> bool {
        let ReadResult::Record(found) = seen else { return false };
        self.is_pending(&found.version) || self.expected_version() == Some(&found.version)
    }

    pub(super) fn is_held(&self) -> bool {
        matches!(self.phase, Phase::Holding | Phase::Draining)
    }

    /// R1: the earliest moment at which `limit` has passed since the send of a write that may be in the record. Those
    /// are the current write and all pending claims and renewals.
    fn earliest_end(&self, limit: fn(HolderTiming) -> Duration) -> Option<Moment> {
        let current = self.current_write()?;
        let lease_writes = self.pending_writes().chain([current]).filter(|write| write.kind != WriteKind::Release);
        lease_writes.map(|write| write.sent_at.after(limit(write.lease_length.timing()))).min()
    }

    /// The end of the validity, whether or not the lease is still held.
    pub(super) fn deadline(&self) -> Option<Moment> {
        self.earliest_end(|timing| timing.validity)
    }

    pub(super) fn held_until(&self) -> Option<Moment> {
        if self.is_held() { self.deadline() } else { None }
    }

    pub(super) fn hard_deadline(&self) -> Option<Moment> {
        if self.is_held() { self.earliest_end(|timing| timing.hard_limit) } else { self.hard_deadline_at_loss }
    }

    /// R3: a condition accepts the expected version, those of the latest pending writes, and the write's `own` version.
    /// It accepts four versions at most.
    pub(super) fn accepted_versions(&self, own: &Version) -> Vec<Version> {
        let expected: Vec<Version> = self.expected_version().cloned().into_iter().collect();

        let latest_pending = self.pending_writes().rev().take(3 - expected.len());
        let mut pending: Vec<Version> = latest_pending.map(|write| write.version.clone()).collect();
        pending.reverse();

        [expected, pending, vec![own.clone()]].concat()
    }

    /// The request that the holder must send if one is due at `now`. `None` if the holder may send nothing.
    pub(super) fn allowed_request(&self, now: Moment) -> Option<Request> {
        let can_send_write = self.awaited_versions().len() < 2;
        match self.phase {
            Phase::Claiming | Phase::Holding | Phase::Draining => {
                let unresolved_writes = self.pending_writes().filter(|write| write.is_unresolved).count();
                if self.is_reading || !can_send_write {
                    None
                } else if unresolved_writes >= 3 {
                    Some(Request::Read)
                } else {
                    Some(Request::Write)
                }
            }
            Phase::Releasing if !can_send_write || self.is_release_out_of_time(now) => None,
            Phase::Releasing => Some(Request::Write),
            Phase::Lost(_) | Phase::Refused | Phase::Ended(_) => None,
        }
    }

    fn is_release_out_of_time(&self, now: Moment) -> bool {
        self.has_tried_release && now >= self.lease_over
    }

    /// The result that [`Holder::step`] must have at `now`. Call [`on_step`](Self::on_step) first.
    pub(super) fn expected_step(&self, now: Moment) -> Step {
        if matches!(self.phase, Phase::Lost(_) | Phase::Refused | Phase::Ended(_)) {
            return Step::Idle;
        }

        let request = self.allowed_request(now);
        match request {
            Some(Request::Write) if now >= self.next_request => return Step::Send,
            Some(Request::Read) if now >= self.next_request => return Step::Read,
            Some(_) | None => {}
        }

        // The holder must wake when a write becomes late, when the next request is due, and at its deadline.
        let timely_writes = self.writes.iter().filter(|write| write.is_awaited && !write.is_late);
        let mut timers: Vec<Moment> = timely_writes.map(SentWrite::late_at).collect();
        if request.is_some() && self.next_request < Moment::NEVER {
            timers.push(self.next_request);
        }
        timers.extend(self.held_until());

        timers.into_iter().min().map_or(Step::Idle, Step::Wait)
    }
}

/// How time and sent writes change the state.
impl Rules {
    /// R8: a lease is over at its deadline.
    pub(super) fn expire(&mut self, now: Moment) {
        if self.held_until().is_some_and(|until| now >= until) {
            self.lose(Loss::Deadline);
        }
    }

    fn lose(&mut self, loss: Loss) {
        self.hard_deadline_at_loss = self.hard_deadline();
        self.phase = Phase::Lost(loss);
    }

    /// Applies the changes that a call of [`Holder::step`] must make at `now`.
    pub(super) fn on_step(&mut self, now: Moment) {
        self.expire(now);

        // R5: a late write counts as one miss.
        for write in &mut self.writes {
            if write.is_awaited && !write.is_late && now >= write.late_at() {
                write.is_late = true;
                self.misses += 1;
            }
        }

        // R7: a release is given up when every lease that may be in the record is over.
        if self.phase == Phase::Releasing && self.is_release_out_of_time(now) && self.awaited_versions().is_empty() {
            self.phase = Phase::Ended(ReleaseOutcome::Unknown);
        }
    }

    pub(super) fn renew_now(&mut self, now: Moment) {
        self.next_request = self.next_request.min(now);
    }

    /// Adds the write of `version`, which is sent at `now`, to the history.
    pub(super) fn on_send(&mut self, version: Version, now: Moment) {
        let kind = match self.phase {
            Phase::Claiming => WriteKind::Claim { fencing_token: FENCING_TOKEN },
            Phase::Holding | Phase::Draining => WriteKind::Renew,
            _ => WriteKind::Release,
        };
        let is_claim = matches!(kind, WriteKind::Claim { .. });
        let write = SentWrite {
            version,
            sent_at: now,
            lease_length: self.lease_length,
            kind,
            may_create: self.expected_version().is_none() && (is_claim || self.has_release_overtaken_claim),
            state: WriteState::Pending,
            is_awaited: true,
            is_late: false,
            is_unresolved: true,
        };

        if kind == WriteKind::Release {
            self.has_tried_release = true;
        } else {
            self.lease_over = self.lease_over.max(write.lease_end());
        }
        self.writes.push(write);

        if self.is_held() {
            // Heartbeats follow a fixed schedule, so an extra heartbeat does not postpone the next scheduled one.
            while self.renewal == Renewal::Scheduled && self.next_heartbeat <= now {
                self.next_heartbeat = self.next_heartbeat.after(ms(H));
            }
            self.wait_for_next_heartbeat();
        } else {
            // A claim or a release that has no response is repeated after one heartbeat period.
            self.next_request = now.after(ms(H));
        }
    }

    fn wait_for_next_heartbeat(&mut self) {
        self.next_request = match self.renewal {
            Renewal::Scheduled => self.next_heartbeat,
            Renewal::OnDemand => Moment::NEVER,
        };
    }

    pub(super) fn clock_went_back(&mut self, now: Moment) {
        match self.phase {
            Phase::Holding | Phase::Draining => self.phase = Phase::Lost(Loss::ClockWentBack),
            Phase::Claiming if self.has_pending_write() => self.phase = Phase::Releasing,
            _ => {}
        }

        // The elapsed time is unknown, so the work gets no time to drain, and the record may have a whole lease left.
        self.hard_deadline_at_loss = Some(now);
        self.lease_over = now.after(self.lease_length.timing().lease);
        self.next_request = now;
    }
}

/// How responses change the state.
impl Rules {
    /// Handles the response to the write of `version`.
    pub(super) fn on_response(&mut self, version: &Version, response: &Response, now: Moment) {
        let awaited = self.writes.iter().position(|write| write.version == *version && write.is_awaited);
        let Some(index) = awaited else { return };
        self.writes[index].is_awaited = false;
        self.expire(now);

        match response {
            Response::Applied => {
                self.settle(version, now);
                self.misses = 0;
                if self.writes[index].kind == WriteKind::Release && self.phase == Phase::Releasing {
                    self.phase = Phase::Ended(ReleaseOutcome::Released);
                }
            }
            Response::Refused(seen) => self.on_refused(index, seen, now),
            // The write was counted as a miss when it became late.
            Response::Unknown if self.writes[index].is_late => self.schedule_retry(now),
            Response::Unknown => self.on_miss(now),
        }

        if self.awaited_versions().is_empty() {
            self.overwritten.clear();
        }
    }

    /// Handles the result of a read. `seen` is `None` if the read failed.
    pub(super) fn on_read(&mut self, seen: Option<&ReadResult>, now: Moment) {
        self.expire(now);
        if !self.is_reading {
            return;
        }
        self.is_reading = false;

        match seen {
            Some(seen) => self.on_record_seen(seen, ShownBy::Read, now),
            None => self.on_miss(now),
        }
    }

    /// Handles the refusal of the write at `index` by the record `seen`.
    fn on_refused(&mut self, index: usize, seen: &ReadResult, now: Moment) {
        let may_create = self.writes[index].may_create;

        // R4: two claims were to create the record, and the other claim has won the lease. The record that refused this
        // claim may have been deleted before that, so it proves no loss.
        if may_create && self.is_held() && !self.is_own_record(seen) {
            return;
        }

        // R7: a release has arrived before the claim that creates the record. The release is sent again at once, and
        // may then create a released record.
        let is_releasing_creating_claim = self.phase == Phase::Releasing && self.expected_version().is_none();
        if *seen == ReadResult::Absent && is_releasing_creating_claim && !may_create {
            self.has_release_overtaken_claim = true;
            self.has_tried_release = false;
            self.next_request = now;
            return;
        }

        self.on_record_seen(seen, ShownBy::Refusal, now);
    }

    fn on_record_seen(&mut self, seen: &ReadResult, shown_by: ShownBy, now: Moment) {
        let is_claiming = self.phase == Phase::Claiming;
        match seen {
            ReadResult::Absent if is_claiming && self.expected_version().is_none() => {
                self.on_claim_still_possible(shown_by, now);
            }
            ReadResult::Absent | ReadResult::Malformed => self.on_record_lost(Loss::RecordGone),

            ReadResult::Record(found) if self.is_pending(&found.version) => self.on_pending_version_seen(found, now),
            ReadResult::Record(found) if self.expected_version() == Some(&found.version) => {
                if is_claiming {
                    self.on_claim_still_possible(shown_by, now);
                } else if found.released {
                    self.on_record_lost(Loss::ReleasedByAnother);
                } else {
                    self.on_record_unchanged(now);
                }
            }
            // R4: this acquisition has overwritten that version since, so the response is out of date.
            ReadResult::Record(found) if self.overwritten.contains(&found.version) => {}

            ReadResult::Record(found) => {
                // R6: if this crate wrote the record with a lower fencing token, somebody has restored an old copy.
                let is_lower = found.fencing_token.is_some_and(|fencing_token| fencing_token < FENCING_TOKEN);
                let is_restored = found.writer == Writer::Ours && is_lower;
                self.on_record_lost(if is_restored { Loss::TokenRegressed } else { Loss::TakenOver });
            }
        }
    }

    /// The record is as the claim expects. After a read, the claim is sent again at once. A refusal counts as a miss
    /// instead, so that refusals can't cause a tight loop.
    fn on_claim_still_possible(&mut self, shown_by: ShownBy, now: Moment) {
        match shown_by {
            ShownBy::Read => self.on_record_unchanged(now),
            ShownBy::Refusal => self.on_miss(now),
        }
    }

    /// The record has the version of a pending write, which was therefore applied.
    fn on_pending_version_seen(&mut self, found: &ObservedRecord, now: Moment) {
        if found.released {
            if self.phase == Phase::Releasing {
                self.phase = Phase::Ended(ReleaseOutcome::Released);
            } else {
                self.on_record_lost(Loss::ReleasedByAnother);
            }
            return;
        }

        self.settle(&found.version, now);
        self.has_tried_release = false;

        // The next write is due at once, unless a renewal is in flight already. A release is always sent again.
        if self.awaited_versions().is_empty() || self.phase == Phase::Releasing {
            self.next_request = now;
        }
    }

    /// R4: makes the pending write of `version` the current write, which wins or extends the lease.
    fn settle(&mut self, version: &Version, now: Moment) {
        let is_settled_write = |write: &SentWrite| write.version == *version && write.state == WriteState::Pending;
        let Some(index) = self.writes.iter().position(is_settled_write) else { return };
        self.supersede_writes_before(index);
        self.mark_all_resolved();
        self.is_reading = false;

        // R7: a release is retried for as long as the lease of the current write or of a pending write may last.
        if self.phase == Phase::Claiming || self.is_held() {
            let pending_ends = self.pending_writes().map(SentWrite::lease_end);
            self.lease_over = pending_ends.fold(self.writes[index].lease_end(), Moment::max);
        }

        let was_claiming = self.phase == Phase::Claiming;
        if was_claiming {
            // The schedule of heartbeats begins with the claim that was sent last.
            self.next_heartbeat = self.writes.last().map_or(now, |write| write.sent_at.after(ms(H)));
            // R1: a lease whose validity is already over is released instead of handed out.
            let is_over = self.deadline().is_some_and(|until| now >= until);
            self.phase = if is_over { Phase::Releasing } else { Phase::Holding };
            self.next_request = now;
        }

        // R11: a heartbeat on demand that is due stays due.
        if self.is_held() && (was_claiming || self.renewal == Renewal::Scheduled) {
            self.wait_for_next_heartbeat();
        }
        self.expire(now);
    }

    /// Marks the write at `index` as current, and all earlier writes as superseded.
    fn supersede_writes_before(&mut self, index: usize) {
        // The response to a later write may still show one of the versions that are overwritten now.
        let has_later_in_flight = self.writes[index + 1..].iter().any(|write| write.is_awaited);
        if has_later_in_flight {
            let expected = self.expected_version().cloned();
            let earlier_pending = self.writes[..index].iter().filter(|write| write.state == WriteState::Pending);
            self.overwritten.extend(expected);
            self.overwritten.extend(earlier_pending.map(|write| write.version.clone()));
        }

        for write in &mut self.writes[..index] {
            write.state = WriteState::Superseded;
            write.is_awaited = false;
        }
        self.writes[index].state = WriteState::Current;
        self.writes[index].is_awaited = false;
    }

    /// The record shows that no pending write has been applied so far, so the next write is due at once.
    fn on_record_unchanged(&mut self, now: Moment) {
        self.mark_all_resolved();
        self.next_request = now;
    }

    fn mark_all_resolved(&mut self) {
        for write in &mut self.writes {
            write.is_unresolved = false;
        }
    }

    /// Ends the claim, the lease or the release, because the record does not belong to this acquisition.
    fn on_record_lost(&mut self, loss: Loss) {
        match self.phase {
            Phase::Claiming => self.phase = Phase::Refused,
            Phase::Holding | Phase::Draining => self.lose(loss),
            Phase::Releasing => self.phase = Phase::Ended(ReleaseOutcome::AlreadyGone),
            Phase::Lost(_) | Phase::Refused | Phase::Ended(_) => {}
        }
    }

    fn on_miss(&mut self, now: Moment) {
        self.misses += 1;
        self.schedule_retry(now);
    }

    /// R5: the pause is 50 ms after the first miss, and doubles with each further miss. Its limit is an eighth of the
    /// heartbeat period, or half of that period for a release. These are the shortest pauses, because the test's jitter
    /// is 0.
    fn schedule_retry(&mut self, now: Moment) {
        let longest = if self.phase == Phase::Releasing { ms(H) / 2 } else { ms(H) / 8 };
        let pause = ms(25 << self.misses.min(10)).min(longest);
        self.next_request = now.after(pause);
    }
}

/// How the lease is given up. Each method is the counterpart of the [`Holder`] method of the same name.
impl Rules {
    pub(super) fn resign(&mut self) {
        if self.phase == Phase::Holding {
            self.phase = Phase::Draining;
        }
    }

    pub(super) fn work_ended(&mut self, now: Moment) {
        match self.phase {
            Phase::Claiming if !self.has_pending_write() => self.phase = Phase::Refused,
            Phase::Claiming | Phase::Holding | Phase::Draining | Phase::Lost(Loss::Deadline | Loss::ClockWentBack) => {
                self.begin_release(now);
            }
            Phase::Lost(_) => self.phase = Phase::Ended(ReleaseOutcome::AlreadyGone),
            Phase::Releasing | Phase::Refused | Phase::Ended(_) => {}
        }
    }

    /// Makes the release due at once. The responses to earlier requests are no longer needed.
    fn begin_release(&mut self, now: Moment) {
        self.phase = Phase::Releasing;
        self.next_request = now;
        self.misses = 0;

        self.is_reading = false;
        for write in &mut self.writes {
            write.is_awaited = false;
        }
    }

    pub(super) fn abandon(&mut self) {
        if !matches!(self.phase, Phase::Refused | Phase::Ended(_)) {
            self.phase = Phase::Ended(ReleaseOutcome::Expired);
        }
    }

    /// An abandoned lease is released in the same way as a lease whose work has ended in time.
    pub(super) fn release_late(&mut self, now: Moment) {
        if self.phase == Phase::Ended(ReleaseOutcome::Expired) {
            self.begin_release(now);
        }
    }

    pub(super) fn release_again(&mut self, now: Moment) {
        if self.phase == Phase::Ended(ReleaseOutcome::Unknown) {
            self.phase = Phase::Releasing;
            self.has_tried_release = false;
            self.misses = 0;
            self.next_request = now;
        }
    }
}
