//! Decides from successive reads of a record what a leader does about a request to step down.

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
    /// Somebody else has released the term, so the leader may work until its lease is over.
    Unlocked,
    Expired,
    Ignores,
    /// The record shows a later term.
    Replaced,
}

/// The term that was asked to end.
pub(super) struct StepDownTracker {
    fencing_token: Option<u64>,
    version: String,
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

        // Expiry takes a second read, because this process may have been suspended while an old response waited for it.
        if self.was_expired {
            return LeaderReaction::Expired;
        }
        self.was_expired = record.is_expired();

        if self.is_ignoring(record) { LeaderReaction::Ignores } else { LeaderReaction::Pending }
    }

    /// A leader that releases its own term records when its work ended. `unlock` records no such time, and stops no work.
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
        // Another lock client writes no fencing token, and respects neither requests nor pauses.
        if record.fencing_token().is_none() {
            return true;
        }
        // The holder of a plain lock reads no requests, so only its death would end its work.
        if record.candidate_name().is_none() {
            return self.heartbeats > 0 || Liveness::of(record) == Liveness::Alive;
        }
        // A leader announces its end with a heartbeat (R15). One other heartbeat may come before that announcement.
        record.ending().is_none() && self.heartbeats > 1
    }
}

/// Explains [`LeaderReaction::Ignores`].
pub(super) fn why_ignored(record: &LockRecord) -> String {
    let holder = title_of(record);
    if record.fencing_token().is_none() {
        format!("{holder} uses another lock client, which ignores the request: stop that process")
    } else if record.candidate_name().is_none() {
        format!("{holder} holds a plain lock, and ignores the request: let its work finish, or stop that process")
    } else {
        format!("{holder} ignores the request and keeps running, as older versions do: stop that process")
    }
}
