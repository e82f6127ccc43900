//! Tells from successive reads of a record how a leader reacts to a request to step down.

use dynamo_elector::LockRecord;
use jiff::Timestamp;
use tokio::time::Instant;

use crate::output::store_time;
use crate::view::liveness::Liveness;
use crate::view::record::title_of;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaderReaction {
    /// The leader has not seen the request yet, or its work is draining.
    Pending,
    Released,
    /// Another process has released the record, so the leader may keep working until its lease expires.
    Unlocked,
    Expired,
    Ignores,
    /// The record shows a later term.
    Replaced,
}

/// Follows the term of a leader that was asked to step down.
pub(super) struct StepDownTracker {
    fencing_token: Option<u64>,
    version: String,
    /// How many heartbeats the leader has sent while the request was in the record.
    heartbeats: usize,
    was_expired: bool,
    released_since: Option<Instant>,
}

impl StepDownTracker {
    pub(super) fn new(record: &LockRecord) -> Self {
        let version = record.version().to_owned();
        Self { fencing_token: record.fencing_token(), version, heartbeats: 0, was_expired: false, released_since: None }
    }

    pub(super) fn observe(&mut self, record: &LockRecord) -> LeaderReaction {
        if record.is_released() {
            return self.after_release(record);
        }
        if record.fencing_token() != self.fencing_token {
            return LeaderReaction::Replaced;
        }

        if record.version() != self.version {
            self.version = record.version().to_owned();
            self.was_expired = false;
            if record.step_down_request().is_some() {
                self.heartbeats += 1;
            }
        }

        // An expiry is trusted only after a second read, because the first response may be stale if this process was
        // suspended while receiving it.
        if self.was_expired {
            return LeaderReaction::Expired;
        }
        self.was_expired = record.is_expired();

        if self.is_ignoring(record) { LeaderReaction::Ignores } else { LeaderReaction::Pending }
    }

    /// Tells a leader's own release from an `unlock`, which does not stop the leader's work. Only the leader's own
    /// release records the time at which the work ended.
    fn after_release(&mut self, record: &LockRecord) -> LeaderReaction {
        if record.ended_at().is_some() || record.candidate_name().is_none() {
            return LeaderReaction::Released;
        }
        let Some(heartbeat) = record.written_at().and_then(|time| Timestamp::try_from(time).ok()) else {
            return LeaderReaction::Released;
        };

        let watched = self.released_since.get_or_insert_with(Instant::now).elapsed();
        let silence = store_time::age(heartbeat).unwrap_or_default().max(watched);
        if silence < record.lease() { LeaderReaction::Unlocked } else { LeaderReaction::Expired }
    }

    fn is_ignoring(&self, record: &LockRecord) -> bool {
        // A third-party client writes no fencing token, and respects neither requests nor pauses.
        if record.fencing_token().is_none() {
            return true;
        }
        // The holder of a plain lock reads no requests, so only its death would end its work.
        if record.candidate_name().is_none() {
            return self.heartbeats > 0 || Liveness::of(record) == Liveness::Alive;
        }
        // A leader that obeys announces its end in a heartbeat (R15). It may send one ordinary heartbeat before that
        // announcement, so only a second ordinary heartbeat shows that it ignores the request.
        record.ending().is_none() && self.heartbeats > 1
    }
}

/// Explains to the operator why the holder [ignores](LeaderReaction::Ignores) the request, and what to do.
pub(super) fn why_ignored(record: &LockRecord) -> String {
    let holder = title_of(record);
    if record.fencing_token().is_none() {
        format!("{holder} uses another lock client, which ignores the request: stop that process")
    } else if record.candidate_name().is_none() {
        format!("{holder} holds a plain lock, and ignores the request: let its work finish, or stop that process")
    } else {
        format!("{holder} ignores the request and keeps running: stop that process")
    }
}
