//! The facts that an elector or observer knows, and the one function that derives its error, readiness and gauges.
//!
//! Each fact is set by one kind of failure, and ends when there is evidence against that failure. A success of another
//! kind proves nothing, because DynamoDB throttles and denies reads and writes separately. Nothing here does I/O or reads
//! a clock.

use crate::error::{Error, ErrorKind};
use crate::lease::{FailedRequest, LeaseEvent, WriteFailures};
use crate::protocol::{EndReason, Moment, WriteAccess};
use crate::status::StoreError;
use crate::telemetry::CandidateGauges;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Participant {
    #[default]
    Candidate,
    /// An observer never writes, and has no gauges.
    Observer,
}

/// Whether the keeper follows the record for this process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Activity {
    /// Before the first campaign, or between two calls of `campaign`.
    #[default]
    Idle,
    /// The process observes, campaigns, or runs one term after the other.
    Following,
    Stopped,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum TermPhase {
    /// Before the first term, or after a release.
    #[default]
    None,
    Leading,
    /// The cancellation token has fired, and the release is not over.
    Ending(EndReason),
}

/// What a response has shown about the record.
#[derive(Debug, Clone, Copy)]
pub(super) struct SeenRecord {
    pub(super) is_paused: bool,
    pub(super) has_other_leader: bool,
    /// Whether another process has written the record since this process last saw it.
    pub(super) was_written_by_another: bool,
}

#[derive(Debug, Default)]
pub(super) struct Facts {
    participant: Participant,
    activity: Activity,
    term: TermPhase,
    /// Whether the user has paused this candidate.
    pub(super) is_paused: bool,
    /// Whether the latest read has succeeded, and has shown an operator's pause.
    has_read_pause: bool,

    /// Why the latest request failed, unless it was a write of the lease. Any response ends this.
    request_error: Option<StoreError>,
    /// Why the latest write of the lease failed. It counts for as long as `write_failures` last.
    write_error: Option<StoreError>,
    write_failures: WriteFailures,
    /// Why this process may not write. Only a write or probe of this process ends this, because the writes of others say
    /// nothing about its permissions.
    denial: Option<StoreError>,
    /// Why this candidate has not won a free record. This ends when it no longer tries to: when a process leads, or
    /// during a pause.
    claim_error: Option<StoreError>,
    /// Why the record in the latest read must not be taken over.
    record_error: Option<StoreError>,
    /// Why the table does not guarantee mutual exclusion.
    pub(super) table_error: Option<StoreError>,
    /// Why this process can't do the leader's work.
    pub(super) unfit: Option<StoreError>,
}

/// What follows from the [`Facts`].
pub(super) struct Report<'a> {
    /// The errors that still apply, the most immediate one first.
    errors: [Option<&'a StoreError>; 7],
    /// Since when writes have been failing, and the latest of their errors.
    pub(super) failing_writes: Option<(Moment, &'a StoreError)>,
    pub(super) gauges: CandidateGauges,
}

impl<'a> Report<'a> {
    /// The error that the status shows.
    pub(super) fn error(&self) -> Option<&'a StoreError> {
        self.errors.into_iter().flatten().next()
    }

    /// The errors that make a candidate unready at once. Most transient errors pass by themselves, but missing credentials
    /// may need a fix.
    pub(super) fn errors_needing_action(&self) -> impl Iterator<Item = &'a StoreError> + use<'a> {
        let needs_action = |error: &&StoreError| !error.kind.is_transient() || error.kind == ErrorKind::Credentials;
        self.errors.into_iter().flatten().filter(needs_action)
    }
}

impl Facts {
    pub(super) fn new(participant: Participant) -> Self {
        Self { participant, ..Self::default() }
    }

    pub(super) fn report(&self) -> Report<'_> {
        let failing_writes = self.write_failures.since().zip(self.write_error.as_ref());
        let errors = [
            self.request_error.as_ref(),
            self.record_error.as_ref(),
            self.unfit.as_ref(),
            failing_writes.map(|(_, error)| error),
            self.denial.as_ref(),
            self.claim_error.as_ref(),
            self.table_error.as_ref(),
        ];

        let gauges = match self.participant {
            Participant::Observer => CandidateGauges::default(),
            Participant::Candidate if self.activity == Activity::Stopped => CandidateGauges::default(),
            Participant::Candidate => CandidateGauges {
                is_leading: self.term == TermPhase::Leading,
                is_draining: matches!(self.term, TermPhase::Ending(reason) if reason.is_planned()),
                is_paused: self.is_paused,
                // This gauge silences alerts. So unlike the status, it forgets a pause that no read confirms.
                is_operator_paused: self.has_read_pause && self.is_following(),
            },
        };
        Report { errors, failing_writes, gauges }
    }

    pub(super) fn is_following(&self) -> bool {
        self.activity == Activity::Following
    }

    /// What the campaign must know to decide whether it probes.
    pub(super) fn write_access(&self) -> WriteAccess {
        if self.denial.is_some() {
            WriteAccess::Denied
        } else if self.write_failures.since().is_some() {
            WriteAccess::Failing
        } else {
            WriteAccess::Working
        }
    }

    pub(super) fn begin_following(&mut self) {
        if self.activity == Activity::Idle {
            self.activity = Activity::Following;
            self.has_read_pause = false;
        }
    }

    pub(super) fn end_following(&mut self) {
        if self.activity == Activity::Following {
            self.activity = Activity::Idle;
        }
    }

    pub(super) fn stop(&mut self) {
        self.activity = Activity::Stopped;
    }

    pub(super) fn begin_term(&mut self) {
        self.term = TermPhase::Leading;
        self.claim_error = None;
        // R14, R15: a record that is damaged or paused can't be claimed.
        self.record_error = None;
        self.has_read_pause = false;
    }

    pub(super) fn end_term(&mut self, reason: EndReason) {
        self.term = TermPhase::Ending(reason);
    }

    pub(super) fn end_release(&mut self) {
        self.term = TermPhase::None;
    }

    /// Notes the result of a request. `now` is called only for a failed write.
    pub(super) fn note(&mut self, event: &LeaseEvent<'_>, now: impl FnOnce() -> Moment) {
        self.write_failures.note(event, now);

        match *event {
            LeaseEvent::StoreResponded { has_written } => {
                self.request_error = None;
                if has_written {
                    self.denial = None;
                }
            }
            LeaseEvent::Failed { error, request } => self.note_failure(error, request),
            LeaseEvent::MayClaim(denial) => self.denial = denial.map(StoreError::of),
            LeaseEvent::Obstacle(error) => self.record_error = error.map(StoreError::of),

            LeaseEvent::ClaimPrevented(error) => self.claim_error = Some(StoreError::of(error)),
            // The release that takes the claim back may succeed, although the next claim will fail again.
            LeaseEvent::Claimed { outcome: "failed" } if self.write_failures.since().is_some() => {
                self.claim_error.clone_from(&self.write_error);
            }
            _ => {}
        }
    }

    fn note_failure(&mut self, error: &Error, request: FailedRequest) {
        let error = StoreError::of(error);

        // A denied read counts too, because a corrected policy may allow reads and still deny writes.
        let puts_writes_in_doubt = self.participant == Participant::Candidate && error.kind == ErrorKind::AccessDenied;
        if puts_writes_in_doubt {
            self.denial = Some(error.clone());
        }

        match request {
            FailedRequest::Heartbeat | FailedRequest::ClaimOrRelease => self.write_error = Some(error),
            FailedRequest::Read => {
                self.request_error = Some(error);
                self.has_read_pause = false;
            }
            FailedRequest::Other => self.request_error = Some(error),
        }
    }

    pub(super) fn note_record(&mut self, record: SeenRecord) {
        self.has_read_pause = record.is_paused;

        if record.was_written_by_another {
            self.write_failures.end();
        }
        if record.has_other_leader || record.is_paused || self.is_paused {
            self.claim_error = None;
        }
    }
}
