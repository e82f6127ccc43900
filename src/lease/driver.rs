//! Drives one [`Holder`]: sends its requests and gives it their answers. Decides nothing itself.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use smallvec::SmallVec;

use super::context::Context;
use super::control::LeaseChange;
use super::crash_file::ReleaseFiles;
use super::event::{FailedRequest, LeaseEvent, LeaseObserver, NoopObserver};
use super::fencing::FencingTokens;
use super::record_content::{RecordChanges, RecordContent, SentData};
use super::sleep::sleep_until;
use super::state::LeaseState;
use super::sweep::sweep_after;
use crate::clock::Clock;
use crate::error::{Error, ErrorKind};
use crate::protocol::{
    Consistency, CreatingWrites, EndReason, Holder, Moment, ObserveOutcome, ObservedRecord, Phase, Rank, ReadResult,
    ReceivedAt, ReleaseOutcome, ReleasePolicy, Response, Sealing, SentAt, Step, Urgency, Version, Write, WriteKind,
    Writer,
};
use crate::store::{
    DataChange, Key, PastTerm, Permit, RecordFields, RecordedEnd, StoredItem, TokenChange, Use, Written,
};

/// Randomness is missing only for moments at boot. The lease may expire meanwhile, which is safe.
const NO_RANDOMNESS_PAUSE: Duration = Duration::from_millis(100);

/// One acquisition, from its claim to its release. Passed on in a box: every future on the way would reserve its size.
pub(crate) struct LeaseDriver {
    context: Arc<Context>,
    key: Key,
    holder: Holder,
    /// Whether the record that was claimed guarantees that the token is new (R6).
    fencing_token_trusted: bool,
    record: RecordChanges,
    observer: Arc<dyn LeaseObserver>,
    in_flight: RequestsInFlight,
    rank: Rank,
    /// For the write that is due, from one call of `advance` to the next. Boxed: few writes must wait.
    granted: Option<Box<Permit>>,
    /// By how much the clock had gone back in total at the last check.
    clock_set_back: u64,
    /// Set while the fencing token is being sealed. Boxed: most locks seal nothing.
    sealing: Option<Box<Sealing>>,
    /// Has the release for the case that this process dies.
    release_file: Option<Box<ReleaseFiles>>,
    /// Only where records may be deleted.
    creating: Option<Box<CreatingWrites>>,
    /// The last error, until the driver's owner takes it.
    pub(super) last_error: Option<Error>,
    pub(super) last_observed: ObserveOutcome,
    /// The result of the last renewal, and when it was sent.
    pub(super) last_renewal: Option<(SentAt, Result<(), Error>)>,
}

impl LeaseDriver {
    pub(super) fn new(
        context: Arc<Context>,
        key: Key,
        holder: Holder,
        fencing_token_trusted: bool,
        fields: RecordFields,
        observer: Arc<dyn LeaseObserver>,
    ) -> Self {
        Self {
            clock_set_back: context.clock.total_set_back(),
            creating: (context.settings.fencing == FencingTokens::Disabled).then(Box::default),
            context,
            key,
            holder,
            fencing_token_trusted,
            record: RecordChanges::new(fields),
            observer,
            in_flight: RequestsInFlight::default(),
            rank: Rank::Lock,
            granted: None,
            sealing: None,
            release_file: None,
            last_error: None,
            last_observed: ObserveOutcome::Changed,
            last_renewal: None,
        }
    }

    pub(super) fn with_release_files(self, files: Option<&ReleaseFiles>) -> Self {
        Self { release_file: files.filter(|files| !files.is_empty()).cloned().map(Box::new), ..self }
    }

    pub(super) fn with_rank(self, rank: Rank) -> Self {
        Self { rank, ..self }
    }

    /// Of a request that the lease needs besides its own writes.
    pub(super) fn urgency(&self) -> Urgency {
        let now = self.context.clock.now();
        self.holder.held_until().map_or(Urgency::Normal, |until| Urgency::Lease(self.rank, until.since(now)))
    }

    pub(super) fn fencing_token_is_trusted(&self) -> bool {
        self.fencing_token_trusted
    }

    pub(super) fn acquired_at(&self) -> &str {
        &self.record.fields().acquired_at
    }

    pub(super) fn phase(&self) -> Phase {
        self.holder.phase()
    }

    /// The outcome for users, once nothing is left to do.
    pub(super) fn outcome(&self) -> Option<ReleaseOutcome> {
        match self.phase() {
            Phase::Ended(outcome) => Some(outcome),
            Phase::Refused => Some(ReleaseOutcome::AlreadyGone),
            Phase::Claiming | Phase::Holding | Phase::Draining | Phase::Releasing | Phase::Lost(_) => None,
        }
    }

    pub(super) fn holder(&mut self) -> &mut Holder {
        &mut self.holder
    }

    pub(super) fn context(&self) -> &Arc<Context> {
        &self.context
    }

    pub(super) fn observer(&self) -> &Arc<dyn LeaseObserver> {
        &self.observer
    }

    pub(super) fn clock(&self) -> Clock {
        self.context.clock
    }

    /// Whether another write may be in flight (R11).
    pub(super) fn can_send_write(&self) -> bool {
        self.holder.can_send_write()
    }

    /// What the record contains besides the lease. Handles share it.
    pub(super) fn content(&self) -> &Arc<ArcSwap<RecordContent>> {
        self.record.content()
    }

    /// Publishes the lease to those who share it. Expires it first if its deadline has passed (R8).
    pub(super) fn publish(&mut self, state: &LeaseState, now: Moment) {
        self.holder.expire(now);
        state.publish(self.holder.held_until(), self.holder.hard_deadline());
        if self.holder.held_until().is_some() {
            state.set_at_risk(self.holder.misses() > 0);
            state.set_overdue_at(self.holder.overdue_at());
        }
    }

    /// Changes what later writes set in the record. `false` if the lease has ended, so that no heartbeat follows.
    pub(super) fn change(&mut self, data: Option<DataChange>, lease: Option<LeaseChange>) -> bool {
        if self.holder.held_until().is_none() {
            return false;
        }
        if let Some(data) = data {
            self.record.set_data(data);
        }
        if let Some(timing) = lease.and_then(|lease| lease.timing(self.holder.timing().lease)) {
            self.holder.set_timing(self.context.settings.holder_timing(timing));
        }
        true
    }

    /// What the release changes in the record besides the lease. `false` if a release without this is on its way.
    pub(super) fn set_release(&mut self, data: DataChange, delete: bool) -> bool {
        let is_open = !matches!(self.phase(), Phase::Releasing | Phase::Ended(_));
        if is_open {
            self.record.set_release(data, delete);
        }
        is_open
    }

    pub(super) fn release_policy(&self) -> ReleasePolicy {
        let fields = self.record.fields();
        ReleasePolicy {
            poll_interval: self.context.settings.timing.poll(),
            is_plain: !fields.delete_on_release && fields.data == DataChange::Keep,
            fencing_token: (fields.token_change == TokenChange::Set).then(|| self.holder.fencing_token()),
        }
    }

    /// The lease ends now. `None`: it was never handed out.
    pub(super) fn record_end(&mut self, reason: Option<EndReason>) {
        self.record.set_end(RecordedEnd { reason, at: self.context.wall_text() });
    }

    pub(super) fn record_end_of_drain(&mut self) {
        self.record.set_end_of_drain(self.context.wall_text());
    }

    /// The term that this lease was, once it is released.
    pub(super) fn ended_term(&self) -> Option<PastTerm> {
        PastTerm::of_holder(self.record.fields(), self.holder.fencing_token())
    }

    /// The claim is taken back. Its release stores no data, because the caller never had the lock.
    pub(super) fn never_handed_out(&mut self) {
        self.record.set_data(DataChange::Keep);
        self.record_end(None);
    }

    pub(super) fn sealing(&mut self) -> &mut Option<Box<Sealing>> {
        &mut self.sealing
    }

    /// Replaces the claim's token by the one that was sealed in the fence record.
    pub(super) fn set_sealed_fencing_token(&mut self, token: u64) {
        if token != self.holder.fencing_token() {
            self.record.set_sealed_fencing_token(token);
        }
        self.holder.set_fencing_token(token);
    }

    /// The end of the lease was reported. Drops its requests, and reports nothing more.
    pub(super) fn detach(&mut self) {
        self.in_flight = RequestsInFlight::default();
        self.observer = Arc::new(NoopObserver);
        // It may belong to the next term by then.
        self.release_file = None;
    }

    /// Begins the release of an abandoned lease.
    pub(super) fn release_late(&mut self, data: DataChange, delete: bool) {
        self.record.set_release(data, delete);
        self.holder.release_late(self.context.clock.now());
    }

    /// Runs until the release is over.
    pub(super) async fn finish(&mut self) -> ReleaseOutcome {
        loop {
            match self.outcome() {
                Some(outcome) => return outcome,
                None => self.advance().await,
            }
        }
    }

    /// R9: ends the lease if the clock has gone back since the last call. Returns whether it has.
    pub(super) fn notice_clock_set_back(&mut self) -> bool {
        let set_back = self.context.clock.total_set_back();
        if set_back == self.clock_set_back {
            return false;
        }

        self.clock_set_back = set_back;
        self.holder.clock_went_back(self.context.clock.now());
        true
    }

    /// Runs until an answer was processed, the deadline or the next heartbeat is due, or the clock jumped.
    ///
    /// Cancel safe: requests in flight stay in flight.
    pub(super) async fn advance(&mut self) {
        self.in_flight.drop_settled(&self.holder);
        let before = self.phase();
        if self.notice_clock_set_back() {
            return;
        }
        let (mut granted, mut waiting) = (self.granted.take(), None);
        let until = loop {
            let (now, misses) = (self.context.clock.now(), self.holder.misses());
            let is_held_up = self.holder.is_unsent_write_late(now);
            let step = self.holder.step(now);
            if self.holder.misses() > misses {
                // R5: a write is late. The caller acts on that before it awaits anything; the write stays in flight.
                return self.on_late_write(is_held_up.then_some(SentAt(now)));
            }
            match step {
                Step::Send => {
                    let urgency = Urgency::of_next_write(&self.holder, self.rank, now);
                    let allowed_from = self.context.heartbeat_priority.lock().allows_from(urgency);
                    if now < allowed_from {
                        break Some(self.holder.on_send_delayed(now).min(allowed_from));
                    }
                    let permit = granted.take().map_or_else(|| self.context.store.request_permit(urgency), |its| *its);
                    if permit.is_waiting() {
                        waiting = Some(Box::new(permit));
                        break Some(self.holder.on_send_delayed(now));
                    }
                    let before = (self.holder.held_until(), self.holder.hard_deadline());
                    if !self.send(permit) {
                        break Some(self.context.clock.now().after(NO_RANDOMNESS_PAUSE));
                    }
                    if self.holder.held_until() < before.0 || self.holder.hard_deadline() < before.1 {
                        // R1: this write shortens the lease, so the earlier deadline is published before it leaves.
                        // Its future is polled for the first time in the next call.
                        return;
                    }
                }
                Step::Read => self.read(),
                Step::Wait(until) => break Some(until),
                Step::Idle => break None,
            }
        };
        drop(granted);
        if self.phase() != before {
            // The deadline has just passed: the caller acts on that before it awaits anything.
            return;
        }
        if self.in_flight.is_empty() && until.is_none() {
            // Only an input from outside can change anything now.
            return std::future::pending().await;
        }
        let mut jumped = self.context.jumped.subscribe();
        // R8: the deadline comes first, because an answer that arrives together with it is too late.
        let answer = tokio::select! { biased;
            () = sleep_until(self.context.clock, until) => None,
            _ = jumped.changed() => None,
            answer = self.in_flight.next() => Some(answer),
            Some(()) = OptionFuture::from(waiting.as_deref().map(Permit::granted)) => None,
        };
        self.granted = waiting.filter(|permit| !permit.is_waiting());
        if let Some((sent, answer)) = answer {
            self.on_answer(sent, answer);
        }
    }

    /// Sends a write. `false` if the operating system provides no randomness for its version.
    fn send(&mut self, permit: Permit) -> bool {
        let Some(version) = self.context.random.version_at(self.context.version_time()) else { return false };
        // R1: the lease counts from here. The clock is read before the request is built, and before it leaves.
        let sent = SentAt(self.context.clock.now());
        if let Some(sealing) = &mut self.sealing {
            sealing.on_write_sent(&version);
        }
        let write = Box::new(self.holder.begin(sent, version.clone()));
        if let Some(creating) = &mut self.creating {
            creating.sent(&write, sent, self.record.fields().delete_on_release);
        }
        if write.withdrawn_fencing_token.is_some() {
            // R7: only a record refuses the late claim.
            self.record.keep_record();
        }
        self.store_last_will(&write);
        let useful_until = self.holder.useful_until(write.kind, sent);
        let (context, key) = (Arc::clone(&self.context), self.key.clone());
        let (fields, revision) = (Arc::clone(self.record.fields()), self.record.revision());
        let request = async move {
            let result = tokio::select! { biased;
                result = context.store.write(permit, &key, &write, &fields) => result,
                () = context.clock.sleep_until(useful_until) => Err(context.store.no_response_error(write.kind, &fields)),
            };
            StoreResponse::Write(write, SentData { data: fields.data.clone(), revision }, result)
        };
        self.in_flight.push(Some(version), sent, request.boxed());
        true
    }

    /// Stores how to release the lease if this process dies after this write has left. A release needs none: either it is
    /// applied, or the last one still names what is in the record.
    fn store_last_will(&self, write: &Write) {
        let Some(file) = self.release_file.as_ref().filter(|_| write.kind != WriteKind::Release) else { return };
        // As new as the version of the write.
        let version = Version::new(format!("{}-released", write.version.as_str()));
        if let Some(release) = self.holder.crash_release(version) {
            file.store(&self.key, &release, self.record.fields());
        }
    }

    fn read(&mut self) {
        self.observer.on_event(LeaseEvent::ForcedRead);
        let sent = SentAt(self.context.clock.now());
        self.holder.begin_read();
        let urgency = self.urgency();
        let (context, key) = (Arc::clone(&self.context), self.key.clone());
        let request = async move { StoreResponse::Read(context.store.read(&key, Consistency::Strong, urgency).await) };
        self.in_flight.push(None, sent, request.boxed());
    }
}

/// What the answers of the store mean for the lease.
impl LeaseDriver {
    /// Gives an answer to the holder, and reports what it means.
    fn on_answer(&mut self, sent: SentAt, answer: StoreResponse) {
        let now = self.context.clock.now();
        let jitter = self.context.random.jitter();
        if let (Some(creating), StoreResponse::Write(write, _, Ok(_))) = (&mut self.creating, &answer) {
            creating.on_response(&write.version, self.context.settings.timing.attempt_timeout(), now);
        }
        match answer {
            StoreResponse::Write(write, data, Ok(Written::Applied(record))) => {
                self.record.applied(record.as_ref(), &data);
                self.on_applied(&write, record.as_ref(), sent, now, jitter);
            }
            StoreResponse::Write(write, _, Ok(Written::Refused(found))) => {
                self.on_refused(&write, &found, sent, now, jitter);
            }
            StoreResponse::Write(write, data, Err(error)) => self.on_failed(&write, &data, error, sent, now, jitter),
            StoreResponse::Read(Ok(found)) => {
                self.observe(&found, sent, now);
                self.hear(&found, |holder| holder.on_read(Some(&found.seen()), now, jitter));
            }
            StoreResponse::Read(Err(error)) => {
                self.holder.on_read(None, now, jitter);
                // No renewal is sent without this read, so its error answers requested heartbeats.
                self.last_renewal = Some((sent, Err(error.clone())));
                self.report_failure(error, None);
            }
        }
        let is_over = matches!(self.outcome(), Some(ReleaseOutcome::Released | ReleaseOutcome::AlreadyGone));
        if let Some(file) = self.release_file.as_ref().filter(|_| is_over) {
            file.clear();
        }
        if let Some(creating) = self.creating.take_if(|_| is_over) {
            sweep_after(&self.context, &self.key, *creating);
        }
    }

    fn on_applied(&mut self, write: &Write, record: Option<&StoredItem>, sent: SentAt, now: Moment, jitter: f64) {
        self.found_version(&write.version);
        self.observe_own_write(write, record.map(StoredItem::seen), sent, now);
        self.observer.on_event(LeaseEvent::StoreResponded { has_written: true });
        // The margin of this renewal, taken before its answer extends the lease.
        let margin = self.holder.held_until().map_or(Duration::ZERO, |until| until.since(now));
        let jitter = match write.kind {
            WriteKind::Claim { .. } => {
                let (heartbeat, held) = (self.holder.timing().heartbeat, self.context.held.count());
                self.context.heartbeat_groups.lock().jitter(sent.0, heartbeat, held).unwrap_or(jitter)
            }
            WriteKind::Renew | WriteKind::Release => jitter,
        };
        self.holder.on_response(&write.version, &Response::Applied, now, jitter);
        if write.kind == WriteKind::Renew {
            self.last_renewal = Some((sent, Ok(())));
            self.observer.on_event(LeaseEvent::Renewed { took: now.since(sent.0), margin });
        }
    }

    fn on_refused(&mut self, write: &Write, found: &StoredItem, sent: SentAt, now: Moment, jitter: f64) {
        self.observe(found, sent, now);
        let before = self.holder.phase();
        self.hear(found, |holder| holder.on_response(&write.version, &Response::Refused(found.seen()), now, jitter));
        let holds = matches!(self.holder.phase(), Phase::Holding | Phase::Draining);
        if let StoredItem::Record(record) = found
            && holds
        {
            // R4: an earlier write of this lease was applied and its answer lost, so the record is its own.
            self.record.observed(record);
        }
        if !holds || before != self.holder.phase() {
            return;
        }
        match found {
            // R15: the request has refused the renewal, which is how this holder hears of it.
            StoredItem::Record(record) if write.unless_asked && record.step_down_request().is_some() => {}
            _ => self.observer.on_event(LeaseEvent::Ambiguous { resolved: "applied" }),
        }
    }

    /// Shows the holder what was found, and reports a request to step down that it hears then (R15).
    fn hear(&mut self, found: &StoredItem, show: impl FnOnce(&mut Holder)) {
        let was_asked = self.holder.step_down_request().is_some();
        show(&mut self.holder);
        if let StoredItem::Record(record) = found
            && let Some(request) = record.step_down_request()
            && !was_asked
            && self.holder.step_down_request().is_some()
        {
            self.observer.on_event(LeaseEvent::Asked { request });
        }
    }

    fn on_failed(&mut self, write: &Write, data: &SentData, error: Error, sent: SentAt, now: Moment, jitter: f64) {
        if error.kind() == ErrorKind::InvalidInput {
            // Data that the table refuses must cost neither the lease nor its release: the table would refuse every
            // further write too.
            self.record.stop_sending(data);
        }
        let misses = self.holder.misses();
        if error.was_never_applied() {
            self.holder.on_rejection(&write.version, now, jitter);
        } else {
            self.holder.on_response(&write.version, &Response::Unknown, now, jitter);
        }
        if write.kind == WriteKind::Renew && error.kind() == ErrorKind::Throttled {
            let (misses, heartbeat) = (self.holder.misses(), self.holder.timing().heartbeat);
            self.context.heartbeat_priority.lock().throttled(self.rank, misses, heartbeat, now);
        }
        // A write that was late has been reported already.
        if self.holder.misses() > misses || error.kind() != ErrorKind::Unavailable {
            self.report_failure(error, (write.kind == WriteKind::Renew).then_some(sent));
        } else {
            self.last_error = Some(error);
        }
    }

    /// R5: a write without an answer for the operation timeout is a miss. So is one that is still `unsent` then.
    fn on_late_write(&mut self, unsent: Option<SentAt>) {
        let kind = match self.phase() {
            Phase::Claiming => WriteKind::Claim { fencing_token: self.holder.fencing_token() },
            Phase::Holding | Phase::Draining => WriteKind::Renew,
            Phase::Releasing | Phase::Refused | Phase::Lost(_) | Phase::Ended(_) => WriteKind::Release,
        };
        let store = &self.context.store;
        let error = if unsent.is_some() {
            store.no_permit_error()
        } else {
            store.no_response_error(kind, self.record.fields())
        };
        let renewal = unsent.or(self.holder.last_late()).filter(|_| kind == WriteKind::Renew);
        self.report_failure(error, renewal);
    }

    /// `renewal`: when it was sent, if the request was one.
    fn report_failure(&mut self, error: Error, renewal: Option<SentAt>) {
        if error.kind() == ErrorKind::AccessDenied {
            // The next campaign probes until the permission is back.
            self.context.with_cached(&self.key, |cached| cached.known.may_claim = false);
        }
        let request = if renewal.is_some() { FailedRequest::Heartbeat } else { FailedRequest::ClaimOrRelease };
        self.observer.on_event(LeaseEvent::Failed { error: &error, request });
        if let Some(sent) = renewal {
            self.last_renewal = Some((sent, Err(error.clone())));
        }
        self.last_error = Some(error);
    }

    fn observe(&mut self, found: &StoredItem, sent: SentAt, now: Moment) {
        self.last_observed = self.context.observe(&self.key, found, sent, now, Consistency::Strong, &*self.observer);
        if let StoredItem::Record(record) = found
            && !record.is_released()
        {
            self.found_version(&record.observed().version);
        }
    }

    /// Sealing waits until a write of its own is known to have been applied.
    fn found_version(&mut self, version: &Version) {
        if let Some(sealing) = &mut self.sealing {
            sealing.on_version_seen(version);
        }
    }

    /// R12: a write of this client is an observation too. Renewals are left out: only followers need them.
    fn observe_own_write(&self, write: &Write, returned: Option<ReadResult>, sent: SentAt, now: Moment) {
        let fields = self.record.fields();
        let result = match write.kind {
            WriteKind::Renew => return,
            WriteKind::Claim { fencing_token: token } => {
                returned.unwrap_or_else(|| own_record(write, Some(token), false))
            }
            WriteKind::Release if fields.delete_on_release => ReadResult::Absent,
            WriteKind::Release => {
                own_record(write, (fields.token_change == TokenChange::Set).then(|| self.holder.fencing_token()), true)
            }
        };
        self.context.observe_write(&self.key, Use::of(fields.candidate.is_some()), result, sent, ReceivedAt(now));
    }
}

/// The record as this write has left it.
fn own_record(write: &Write, token: Option<u64>, released: bool) -> ReadResult {
    ReadResult::Record(ObservedRecord {
        version: write.version.clone(),
        lease: write.lease,
        released,
        writer: Writer::Ours,
        fencing_token: token,
        plan: write.plan,
        instructions: None,
    })
}

enum StoreResponse {
    Write(Box<Write>, SentData, Result<Written, Error>),
    Read(Result<StoredItem, Error>),
}

struct RequestInFlight {
    /// Of a write; the one read has none.
    version: Option<Version>,
    sent: SentAt,
    request: BoxFuture<'static, StoreResponse>,
}

/// The requests that one lease has in flight (R11).
#[derive(Default)]
struct RequestsInFlight(SmallVec<[RequestInFlight; 2]>);

impl RequestsInFlight {
    /// `version`: of a write; `None` for the read.
    fn push(&mut self, version: Option<Version>, sent: SentAt, request: BoxFuture<'static, StoreResponse>) {
        self.0.push(RequestInFlight { version, sent, request });
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the requests whose answers the holder no longer needs, and with them all further attempts.
    fn drop_settled(&mut self, holder: &Holder) {
        self.0.retain(|flight| match &flight.version {
            // R7: no attempt renews a lease that has ended.
            Some(_) if matches!(holder.phase(), Phase::Lost(_)) => false,
            Some(version) => holder.awaits(version),
            None => holder.awaits_read(),
        });
    }

    /// Waits for the first answer, with the time at which its request was sent. Cancel safe.
    async fn next(&mut self) -> (SentAt, StoreResponse) {
        std::future::poll_fn(|context| {
            for index in 0..self.0.len() {
                if let Poll::Ready(answer) = self.0[index].request.poll_unpin(context) {
                    return Poll::Ready((self.0.remove(index).sent, answer));
                }
            }
            Poll::Pending
        })
        .await
    }
}
