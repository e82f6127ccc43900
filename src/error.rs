//! The error type of the crate: what happened, and what the caller can do.

use std::fmt;
use std::sync::Arc;

/// Any error that your work may return.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;

/// The kind of an [`Error`], which decides what a caller can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting or an argument is invalid: either nothing was sent, or DynamoDB rejected the data. Change the input.
    InvalidInput,
    /// The table does not exist. Create a first table, but restore a deleted one from its backup.
    TableMissing,
    /// The table's keys differ from the client's settings, or it is a global table with eventual consistency (MREC),
    /// which can't guarantee mutual exclusion.
    TableIncompatible,
    /// The table is being created or deleted, or DynamoDB can't use its KMS key. Retry later.
    TableNotReady,
    /// The IAM policy does not permit the request, or DynamoDB will never accept these credentials. Correct the policy
    /// or the credentials: a retry alone does not help.
    AccessDenied,
    /// The credentials provider is slow or fails, or its credentials have expired. The client retries it automatically.
    Credentials,
    /// DynamoDB is throttling requests. Retry later.
    Throttled,
    /// DynamoDB did not respond in time, could not be reached, or reported a server error. Retry later.
    Unavailable,
    /// The record under this key is damaged, or is not a lock record. No client takes it over, so repair it.
    MalformedRecord,
    /// A newer version of this crate wrote the record. It is never taken over: upgrade.
    NewerFormat,
    /// The wait for the lock timed out. [`Error::holder`] says who holds it.
    Timeout,
    /// There is no record under this key, and the call needs one.
    NoRecord,
    /// The lock is held, and the call needs a released one. Wait for its release, or stop its holder.
    Held,
    /// Fencing tokens are unavailable with these settings: they are disabled, records are deleted on release, or the
    /// table is shared with third-party clients that drop them. See [`FencingTokens`](crate::FencingTokens). Also
    /// returned if the fence record has lost its fencing token: see [`Fence::transact`](crate::Fence::transact).
    FencingUnavailable,
    /// The lock or the leadership is not held, or is no longer held.
    NotHeld,
    /// A leader or a candidate has not followed the instruction of an operator, and will not. The message says why.
    Refused,
    /// The work of [`Acquire::run`](crate::Acquire::run) returned an error, or an elector's work failed or panicked
    /// while [`stop_after_failure`](crate::ElectorBuilder::stop_after_failure) is set. The source is the work's error,
    /// which `{:#}` and `{:?}` print too.
    WorkFailed,
    /// The elector already runs, or an earlier [`Leadership`](crate::Leadership) of it still exists.
    Busy,
    /// The lock client or the elector was shut down.
    ShutDown,
    /// The keeper thread could not be started, or has failed. Build a new lock client.
    KeeperFailed,
}

impl ErrorKind {
    /// The kinds of error that a failed request can have.
    pub(crate) const OF_REQUESTS: &[Self] = &[
        Self::InvalidInput,
        Self::TableMissing,
        Self::TableIncompatible,
        Self::TableNotReady,
        Self::AccessDenied,
        Self::Credentials,
        Self::Throttled,
        Self::Unavailable,
    ];

    /// The kinds of error that an unusable record can cause.
    pub(crate) const OF_RECORDS: &[Self] = &[Self::MalformedRecord, Self::NewerFormat, Self::FencingUnavailable];

    /// Whether the same call can succeed later, with nothing changed.
    pub fn is_transient(self) -> bool {
        matches!(
            self,
            Self::TableNotReady
                | Self::Credentials
                | Self::Throttled
                | Self::Unavailable
                | Self::Timeout
                | Self::Held
                | Self::Busy
        )
    }

    /// The text used in metric labels and trace fields.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::InvalidInput => "invalid_input",
            Self::TableMissing => "table_missing",
            Self::TableIncompatible => "table_incompatible",
            Self::TableNotReady => "table_not_ready",
            Self::AccessDenied => "access_denied",
            Self::Credentials => "credentials",
            Self::Throttled => "throttled",
            Self::Unavailable => "unavailable",
            Self::MalformedRecord => "malformed_record",
            Self::NewerFormat => "newer_format",
            Self::Timeout => "timeout",
            Self::NoRecord => "no_record",
            Self::Held => "held",
            Self::FencingUnavailable => "fencing_unavailable",
            Self::NotHeld => "not_held",
            Self::Refused => "refused",
            Self::WorkFailed => "work_failed",
            Self::Busy => "busy",
            Self::ShutDown => "shut_down",
            Self::KeeperFailed => "keeper_failed",
        }
    }
}

impl std::fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An error of this crate, with its [kind](Error::kind), a message that explains what to do, and its cause as the
/// source.
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    message: String,
    source: Option<Arc<dyn std::error::Error + Send + Sync + 'static>>,
    /// Whether the failed write has certainly changed nothing, and never will.
    never_applied: bool,
    /// Why the lock was not available, if this is the timeout of a wait for a lock.
    occupant: Option<Occupant>,
    /// The owner name of the lock's holder, if this is the timeout of a wait for a lock.
    holder: Option<Box<str>>,
    /// The key of the record, if this error is about a record that can't be decoded. The key is stored as its parts,
    /// because `Key` belongs to a higher layer, which this module must not use.
    record: Option<Arc<KeyParts>>,
}

/// The reason why a caller did not have the lock when its wait timed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occupant {
    Pause,
    ThisClient,
    /// Another client held the lock during the wait, and another caller of this client has acquired it since.
    ThisClientAfterOther,
    OtherClient,
    /// The lock has become free too late for this caller.
    Nobody,
}

/// A partition key and the value of a sort key.
pub(crate) type KeyParts = (Arc<str>, Option<Arc<str>>);

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        // A message may quote input of any length, so a long message is shortened. Its middle is cut out, because it begins
        // with what happened and ends with what to do. The kept beginning has room for the longest key.
        const KEPT_BEGINNING: usize = 3_500;
        const KEPT_END: usize = 500;

        let mut message: String = message.into();
        if message.len() > KEPT_BEGINNING + KEPT_END {
            let cut_start = message.floor_char_boundary(KEPT_BEGINNING);
            let cut_end = message.ceil_char_boundary(message.len() - KEPT_END);
            message.replace_range(cut_start..cut_end, "…");
        }

        Self { kind, message, source: None, never_applied: false, occupant: None, holder: None, record: None }
    }

    /// The error for a wait for the lock `key` that has timed out.
    pub(crate) fn not_free(key: impl fmt::Display, occupant: Occupant) -> Self {
        let why = match occupant {
            Occupant::Pause => "is paused by an operator: resume it",
            Occupant::ThisClient => {
                "is still held by this client: other tasks keep it busy, or the waiting task holds it itself"
            }
            Occupant::ThisClientAfterOther => {
                "was held by somebody else during the wait, and another task of this client has acquired it since: try again"
            }
            Occupant::OtherClient => "is still held by somebody else",
            Occupant::Nobody => "was held during the wait, and has been released or has expired since: try again",
        };
        Self { occupant: Some(occupant), ..Self::new(ErrorKind::Timeout, format!("lock {key} {why}")) }
    }

    pub(crate) fn held_by(self, holder: Option<&str>) -> Self {
        Self { holder: holder.map(Into::into), ..self }
    }

    /// Adds to the message that the caller waited for any of `locks` locks, of which this error describes one.
    pub(crate) fn of_several(mut self, locks: usize) -> Self {
        self.message.insert_str(0, &format!("none of {locks} locks was free; for example, "));
        self
    }

    /// Adds advice to the timeout of a wait that was shorter than the lease. If another client holds the lock, such a wait
    /// can't find out whether that client is dead.
    pub(crate) fn after_short_wait(mut self) -> Self {
        if self.occupant == Some(Occupant::OtherClient) {
            self.message +=
                ", who may be dead: a wait that is shorter than the lease needs take_over_if_dead() to find out";
        }
        self
    }

    /// Adds to the message that the user's write may have been applied in spite of this error.
    pub(crate) fn with_unknown_outcome(mut self) -> Self {
        self.message += "; the write may have been applied, so read the item before you repeat it";
        self
    }

    /// Marks the failed write as certainly not applied.
    pub(crate) fn never_applied(mut self) -> Self {
        self.never_applied = true;
        self
    }

    /// Marks the failed write as possibly applied, because another attempt of the same write has had no response.
    pub(crate) fn maybe_applied(mut self) -> Self {
        self.never_applied = false;
        self
    }

    /// Whether the failed write was certainly not applied. `false` if that is unknown.
    pub(crate) fn was_never_applied(&self) -> bool {
        self.never_applied
    }

    pub(crate) fn with_source(mut self, source: impl Into<BoxError>) -> Self {
        self.source = Some(source.into().into());
        self
    }

    pub(crate) fn with_record(mut self, key: KeyParts) -> Self {
        self.record = Some(Arc::new(key));
        self
    }

    pub(crate) fn record(&self) -> Option<&KeyParts> {
        self.record.as_deref()
    }

    /// The kind of this error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether this is the [`Timeout`](ErrorKind::Timeout) of a wait for a lock that an operator has paused.
    pub fn is_paused(&self) -> bool {
        self.occupant == Some(Occupant::Pause)
    }

    /// Who held the lock when a wait ended with a [`Timeout`](ErrorKind::Timeout): the first 100 characters of the
    /// owner name that this client last read. `None` if the lock has no holder, and for all other errors.
    pub fn holder(&self) -> Option<&str> {
        self.holder.as_deref()
    }

    /// The text of the work's error with its causes, if work has failed. Unlike other messages, that of failed work
    /// leaves its cause to the source, because `anyhow` and loggers would print the same text twice.
    fn work_failure(&self) -> Option<String> {
        if self.kind != ErrorKind::WorkFailed {
            return None;
        }
        std::error::Error::source(self).map(error_chain)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if f.alternate()
            && let Some(failure) = self.work_failure()
        {
            write!(f, ": {failure}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.message)?;
        if let Some(failure) = self.work_failure() {
            write!(f, " ({failure})")?;
        } else if let Some(source) = &self.source {
            write!(f, " ({})", without_session_token(&source.to_string()))?;
        }
        Ok(())
    }
}

/// An error and its sources, at full length, but [without the session token](without_session_token).
pub(crate) fn error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    // Enough to reach the innermost error of a chain of credentials providers, which names the cause.
    const MAX_ERRORS: usize = 8;

    let chain = std::iter::successors(Some(error), |error| error.source());
    let messages = chain.take(MAX_ERRORS).map(|error| without_session_token(&error.to_string()));
    let mut messages: Vec<String> = messages.collect();
    messages.dedup();
    messages.join(": ")
}

/// Cuts a message off after the name of the header that carries the AWS session token. A refusal of a signature repeats
/// the signed headers.
pub(crate) fn without_session_token(message: &str) -> String {
    const HEADER: &str = "x-amz-security-token";

    match message.to_ascii_lowercase().find(HEADER) {
        Some(start) => format!("{}…", &message[..start + HEADER.len()]),
        None => message.to_owned(),
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.source.as_deref().map(|source| source as _)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Metrics have a series for each kind in `OF_REQUESTS` and `OF_RECORDS`. The match is exhaustive, so a new kind does
    /// not compile until its author has decided whether it belongs in one of these lists.
    #[test]
    fn error_kinds_counted_by_metrics_are_complete() {
        let of_a_request = |kind: ErrorKind| match kind {
            ErrorKind::InvalidInput
            | ErrorKind::TableMissing
            | ErrorKind::TableIncompatible
            | ErrorKind::TableNotReady
            | ErrorKind::AccessDenied
            | ErrorKind::Credentials
            | ErrorKind::Throttled
            | ErrorKind::Unavailable => Some(true),
            ErrorKind::MalformedRecord | ErrorKind::NewerFormat | ErrorKind::FencingUnavailable => Some(false),
            ErrorKind::Timeout
            | ErrorKind::NoRecord
            | ErrorKind::Held
            | ErrorKind::NotHeld
            | ErrorKind::Refused
            | ErrorKind::WorkFailed
            | ErrorKind::Busy
            | ErrorKind::ShutDown
            | ErrorKind::KeeperFailed => None,
        };
        assert!(ErrorKind::OF_REQUESTS.iter().all(|kind| of_a_request(*kind) == Some(true)));
        assert!(ErrorKind::OF_RECORDS.iter().all(|kind| of_a_request(*kind) == Some(false)));
        assert_eq!((ErrorKind::OF_REQUESTS.len(), ErrorKind::OF_RECORDS.len()), (8, 3));
    }
}
