//! The events that metrics and traces are made of.

use std::sync::Arc;
use std::time::Duration;

use crate::error::ErrorKind;
use crate::protocol::{EndReason, ReleaseOutcome};
use crate::store::Op;
use crate::wake::CompletionGuard;

/// The name of an election, as a label.
pub(crate) type Name = Arc<str>;

/// Whether the metrics of elections have the label `name`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ElectionLabels {
    /// Each election has its own series.
    Each,
    /// All elections of a client share one series.
    Together,
}

/// User code that can fail: the work of `run`, and the callbacks.
pub(crate) const CALLBACKS: [&str; 5] = ["run", "on_elected", "on_demoted", "on_released", "on_leader_changed"];

/// How the runs of scheduled jobs end.
pub(crate) const RUN_OUTCOMES: [&str; 4] = ["succeeded", "failed", "cancelled", "interrupted"];
/// Why occurrences of scheduled jobs never run.
pub(crate) const MISSED: [&str; 4] = ["overlap", "late", "paused", "rescheduled"];

#[derive(Debug, Clone)]
pub(crate) enum Event {
    /// Records nothing. It is dropped when all earlier events are recorded.
    Flush {
        _until: Arc<CompletionGuard>,
    },
    Requests {
        op: Op,
        count: u64,
        units: f64,
    },
    CheckPostponed {
        why: String,
    },
    TableUnchecked {
        why: String,
    },
    TableExpires {
        attribute: String,
    },
    /// The table was changed, and can no longer keep a second holder out.
    TableIncompatible {
        why: String,
    },
    /// A provider failed. Requests use the previous credentials while they are valid.
    CredentialsFailed {
        why: String,
    },
    /// An event of a plain lock.
    Lock {
        key: Name,
        what: LockEvent,
    },
    /// An event of a scheduled job.
    #[cfg_attr(not(feature = "schedule"), expect(dead_code, reason = "only schedules have jobs"))]
    Job {
        name: Name,
        job: Name,
        what: JobEvent,
    },
    #[cfg_attr(not(feature = "shards"), expect(dead_code, reason = "only groups have shards"))]
    Shards {
        name: Name,
        what: ShardEvent,
    },
    /// An elector was built.
    Registered {
        name: Name,
    },
    /// The last handle of an elector was dropped, and its last term is over.
    Gone {
        name: Name,
    },
    /// An elector was shut down.
    Stopped {
        name: Name,
    },
    Paused {
        name: Name,
        paused: bool,
    },
    /// The table has shown that an operator has paused the election, or no longer shows that.
    OperatorPause {
        name: Name,
        is_confirmed: bool,
    },
    /// The time since the runtime of the work last made progress.
    Watchdog {
        name: Name,
        age: Duration,
    },
    /// The term of the leader that this process followed was released by force, so that leader may still be working.
    ForceReleased {
        name: Name,
        leader: String,
    },
    /// Nothing has failed, but the configuration or the work is probably not as intended.
    Advice {
        name: Name,
        why: &'static str,
    },
    /// One of [`CALLBACKS`] returned an error, panicked or did not return in time.
    CallbackFailed {
        name: Name,
        callback: &'static str,
        why: String,
    },
    Elected {
        name: Name,
        owner: Arc<str>,
        token: u64,
    },
    Ended {
        name: Name,
        reason: EndReason,
        length: Duration,
    },
    Released {
        name: Name,
        outcome: ReleaseOutcome,
        drain: Duration,
    },
    Renewed {
        name: Name,
        took: Duration,
        margin: Duration,
    },
    Failed {
        name: Name,
        kind: ErrorKind,
        why: String,
        renewal: bool,
        first: bool,
    },
    Recovered {
        name: Name,
    },
    ForcedRead {
        name: Name,
    },
    Ambiguous {
        name: Name,
        resolved: &'static str,
    },
    Claimed {
        name: Name,
        outcome: &'static str,
    },
    /// The history of the election lacks the term before this one.
    TermNotRecorded {
        name: Name,
        why: String,
    },
    Follower {
        name: Name,
    },
    LeaderChanged {
        name: Name,
        leader: Option<String>,
    },
    Leaderless {
        name: Name,
        time: Duration,
    },
    /// An operator has written an instruction into the record. For `resume`, `by` and `reason` are those of the pause.
    Instructed {
        name: Name,
        what: &'static str,
        by: Option<String>,
        reason: Option<String>,
    },
    /// Work did not stop within its drain timeout, and the process is about to abort.
    Aborting {
        name: Name,
    },
    TokenRegressed {
        name: Name,
        floor: u64,
        found: u64,
    },
}

impl Event {
    /// The election it belongs to.
    pub(super) fn election(&self) -> Option<&Name> {
        match self {
            Self::Registered { name }
            | Self::Gone { name }
            | Self::Stopped { name }
            | Self::Paused { name, .. }
            | Self::OperatorPause { name, .. }
            | Self::Watchdog { name, .. }
            | Self::ForceReleased { name, .. }
            | Self::Advice { name, .. }
            | Self::CallbackFailed { name, .. }
            | Self::Elected { name, .. }
            | Self::Ended { name, .. }
            | Self::Released { name, .. }
            | Self::Renewed { name, .. }
            | Self::Failed { name, .. }
            | Self::Recovered { name }
            | Self::ForcedRead { name }
            | Self::Ambiguous { name, .. }
            | Self::Claimed { name, .. }
            | Self::TermNotRecorded { name, .. }
            | Self::Follower { name }
            | Self::Aborting { name }
            | Self::Instructed { name, .. }
            | Self::LeaderChanged { name, .. }
            | Self::Leaderless { name, .. }
            | Self::TokenRegressed { name, .. } => Some(name),
            Self::Flush { .. }
            | Self::Requests { .. }
            | Self::CheckPostponed { .. }
            | Self::TableUnchecked { .. }
            | Self::TableExpires { .. }
            | Self::TableIncompatible { .. }
            | Self::CredentialsFailed { .. }
            | Self::Job { .. }
            | Self::Shards { .. }
            | Self::Lock { .. } => None,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) enum LockEvent {
    Acquired { token: u64 },
    Ended { reason: EndReason, held: Duration, last_error: Option<Box<str>> },
    Released { outcome: ReleaseOutcome },
    Failed { kind: ErrorKind, why: String, renewal: bool, first: bool },
    Recovered,
}

/// What the record of a scheduled job shows. Times are in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct JobGauges {
    /// When the job is due next. 0: it is paused.
    pub(crate) next_run: f64,
    /// When its last successful run ended. 0: none is known.
    pub(crate) last_success: f64,
    /// Runs in a row that have not succeeded.
    pub(crate) failures: u32,
    /// It has missed an occurrence, and no run has succeeded since.
    pub(crate) is_behind: bool,
    pub(crate) is_paused: bool,
}

#[derive(Debug, Clone)]
#[cfg_attr(not(feature = "schedule"), expect(dead_code, reason = "only schedules have jobs"))]
pub(crate) enum JobEvent {
    /// A schedule has got the job.
    Registered,
    Removed,
    /// Other schedulers read its expression differently.
    Doubtful {
        why: &'static str,
    },
    /// It has taken over the record of this name.
    Replaces {
        former: String,
    },
    /// The leader guesses that it replaces the job of this name.
    Guessed {
        former: String,
        effects: String,
    },
    /// The leader guesses that these jobs replace those, without knowing which is which.
    Grouped {
        jobs: String,
        former: String,
        effects: String,
    },
    /// It is new, and waits for the runs of removed jobs.
    StandsBy {
        until: String,
    },
    /// Its record is from the future.
    Ahead {
        until: String,
    },
    /// A run has succeeded, and the term has ended before the record showed it.
    Unrecorded {
        run: String,
    },
    /// A leader begins to run the job.
    Led,
    /// A leader has read or written the record of the job.
    Recorded(JobGauges),
    Started {
        run: String,
        /// The time since it was due, for the first attempt at an occurrence.
        late: Option<Duration>,
    },
    /// What becomes of the run follows.
    AttemptFailed {
        run: String,
        why: String,
    },
    /// The record showed an attempt as started, but it has not begun, and now waits again.
    Postponed {
        run: String,
    },
    /// A run waits for its next attempt.
    Retried {
        run: String,
        /// `None` if its leader has not finished it.
        why: Option<String>,
        /// When its backoff ends.
        until: String,
        first: bool,
    },
    Ended {
        run: String,
        /// One of [`RUN_OUTCOMES`].
        outcome: &'static str,
        /// `None` for an interrupted run: nobody knows when it ended.
        took: Option<Duration>,
        /// Why it has not succeeded. `None` if it has, and if it made way for a newer one.
        why: Option<String>,
        first: bool,
    },
    Missed {
        /// One of [`MISSED`].
        reason: &'static str,
        number: u64,
        first: bool,
    },
    /// The record of the job could not be read or written.
    StoreFailed {
        kind: ErrorKind,
        why: String,
        first: bool,
    },
    Recovered,
    /// The clock of this process differs from the store's by so many seconds, and jobs follow the store's.
    ClockCorrected {
        /// 0: it is right again.
        ahead: f64,
        first: bool,
    },
}

/// A group of shards, as one member knows it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ShardGauges {
    pub(crate) shards: usize,
    pub(crate) owned: usize,
    pub(crate) unowned: usize,
    pub(crate) imbalance: usize,
    /// The share of the shards that an operator has paused.
    pub(crate) paused_ratio: f64,
    pub(crate) failing: usize,
    pub(crate) stalled: usize,
    pub(crate) is_limited: bool,
    pub(crate) has_crash_loop: bool,
    pub(crate) members: usize,
    pub(crate) map_bytes: usize,
}

/// What happens to a member of a group. Shards are counted together, since an event for each would fill the queue.
#[derive(Debug, Clone)]
#[cfg_attr(not(feature = "shards"), expect(dead_code, reason = "only groups have shards"))]
pub(crate) enum ShardEvent {
    Gauges(ShardGauges),
    Joined { key: String },
    Left { reason: EndReason },
    Started { number: usize },
    Failed { number: usize, why: String, first: bool },
    Dropped { number: usize },
    Hung { number: usize, first: String },
    Limited(bool),
    Missing { names: Vec<String> },
    Evicted { number: usize },
    StoreFailed { kind: ErrorKind, why: String, first: bool },
    Recovered,
}
