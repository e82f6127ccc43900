//! What the answers of the store mean for a lease.

use std::time::Duration;

use super::LeaseDriver;
use crate::error::{Error, ErrorKind};
use crate::lease::event::LeaseEvent;
use crate::lease::in_flight::StoreResponse;
use crate::lease::record_content::SentData;
use crate::protocol::{
    Consistency, Holder, Moment, ObservedRecord, Phase, ReadResult, ReceivedAt, ReleaseOutcome, Response, SentAt,
    Version, Write, WriteKind, Writer,
};
use crate::store::{StoredItem, TokenChange, Written};

impl LeaseDriver {
    /// Gives an answer to the holder, and reports what it means.
    pub(super) fn on_answer(&mut self, sent: SentAt, answer: StoreResponse) {
        let now = self.context.clock.now();
        let jitter = self.context.random.jitter();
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
    }

    fn on_applied(&mut self, write: &Write, record: Option<&StoredItem>, sent: SentAt, now: Moment, jitter: f64) {
        self.found_version(&write.version);
        self.observe_own_write(write, record.map(StoredItem::seen), sent, now);
        self.observer.on_event(LeaseEvent::StoreAnswered);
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
        let was_asked = self.holder.asked().is_some();
        show(&mut self.holder);
        if let StoredItem::Record(record) = found
            && let Some(request) = record.step_down_request()
            && !was_asked
            && self.holder.asked().is_some()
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
        // A write that was late has been reported already.
        if self.holder.misses() > misses || error.kind() != ErrorKind::Unavailable {
            self.report_failure(error, (write.kind == WriteKind::Renew).then_some(sent));
        } else {
            self.last_error = Some(error);
        }
    }

    /// R5: a write without an answer for the operation timeout is a miss.
    pub(super) fn on_late_write(&mut self) {
        let kind = match self.phase() {
            Phase::Claiming => WriteKind::Claim { token: self.holder.token() },
            Phase::Holding | Phase::Draining => WriteKind::Renew,
            Phase::Releasing | Phase::Refused | Phase::Lost(_) | Phase::Ended(_) => WriteKind::Release,
        };
        let error = self.context.store.unanswered(kind, self.record.fields());
        let renewal = self.holder.last_late().filter(|_| kind == WriteKind::Renew);
        self.report_failure(error, renewal);
    }

    /// `renewal`: when it was sent, if the request was one.
    fn report_failure(&mut self, error: Error, renewal: Option<SentAt>) {
        self.observer.on_event(LeaseEvent::Failed { error: &error, renewal: renewal.is_some() });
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
            sealing.finds(version);
        }
    }

    /// R12: a write of this client is an observation too. Renewals are left out: only followers need them.
    fn observe_own_write(&self, write: &Write, returned: Option<ReadResult>, sent: SentAt, now: Moment) {
        let fields = self.record.fields();
        let result = match write.kind {
            WriteKind::Renew => return,
            WriteKind::Claim { token } => returned.unwrap_or_else(|| own_record(write, Some(token), false)),
            WriteKind::Release if fields.delete_on_release => ReadResult::Absent,
            WriteKind::Release => {
                own_record(write, (fields.token == TokenChange::Set).then(|| self.holder.token()), true)
            }
        };
        self.context.observe_write(&self.key, result, sent, ReceivedAt(now));
    }
}

/// The record as this write has left it.
fn own_record(write: &Write, token: Option<u64>, released: bool) -> ReadResult {
    ReadResult::Record(ObservedRecord {
        version: write.version.clone(),
        lease: write.lease,
        released,
        writer: Writer::Ours,
        token,
        plan: write.plan,
        instructions: None,
    })
}
