//! The result of an operator's request, which the verbs, the HTTP API, the pages and `top` all render.

use dynamo_elector::{Error, ErrorKind};
use serde::Serialize;

use crate::exit;
use crate::output::ErrorText;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OutcomeKind {
    /// The effect has happened. For a request that stops work, that work has stopped.
    Done,
    /// The work has stopped, but the pause in force is that of another request.
    AlreadyPaused,
    /// The request is stored, and its effect is not waited for. A backfill is an example.
    Accepted,
    /// The request stays in force, but its effect has not happened yet.
    InProgress,
    /// Something else happened instead: the wrong candidate leads, or another operator has undone the request.
    Overtaken,
    /// A lock is paused. Its holder goes on, as the holder of a lock always does.
    #[serde(rename = "refused")]
    HolderGoesOn,
    /// The request is stored, but it does not reach all the work that it is meant for.
    #[serde(rename = "refused")]
    PartlyDone,
    /// The effect will not happen.
    Refused,
    /// An error leaves it unknown whether the effect will happen.
    Failed,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct RequestOutcome {
    #[serde(rename = "outcome")]
    pub(crate) status: OutcomeKind,
    pub(crate) message: String,
    /// The kind of the error behind a refusal or a failure.
    #[serde(skip)]
    error_kind: Option<&'static str>,
}

impl RequestOutcome {
    pub(crate) fn new(status: OutcomeKind, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), error_kind: None }
    }

    pub(super) fn done(message: impl Into<String>) -> Self {
        Self::new(OutcomeKind::Done, message)
    }

    pub(super) fn in_progress(message: impl Into<String>) -> Self {
        Self::new(OutcomeKind::InProgress, message)
    }

    pub(super) fn pause_ended() -> Self {
        Self::new(OutcomeKind::Overtaken, "somebody has ended the pause, so the work goes on")
    }

    pub(super) fn refused(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { status: OutcomeKind::Refused, message: message.into(), error_kind: Some(kind.as_str()) }
    }

    /// For a request that is stored, although work goes on. Scripts see a refusal, because they must not rely on a stop.
    pub(super) fn incomplete(status: OutcomeKind, message: impl Into<String>) -> Self {
        Self { status, ..Self::refused(ErrorKind::Refused, message) }
    }

    pub(crate) fn failed(error: &anyhow::Error) -> Self {
        let ErrorText { kind, message } = error.into();
        Self { status: OutcomeKind::Failed, message, error_kind: Some(kind) }
    }

    pub(crate) fn error(&self) -> Option<ErrorText> {
        self.error_kind.map(|kind| ErrorText { kind, message: self.message.clone() })
    }

    /// Whether the effect has happened, through this request or an earlier one.
    pub(super) fn is_in_effect(&self) -> bool {
        matches!(self.status, OutcomeKind::Done | OutcomeKind::AlreadyPaused)
    }

    pub(crate) fn is_problem(&self) -> bool {
        matches!(
            self.status,
            OutcomeKind::Overtaken | OutcomeKind::PartlyDone | OutcomeKind::Refused | OutcomeKind::Failed
        )
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self.status {
            OutcomeKind::Done | OutcomeKind::Accepted => 0,
            OutcomeKind::AlreadyPaused => exit::ALREADY_PAUSED,
            OutcomeKind::Overtaken | OutcomeKind::HolderGoesOn | OutcomeKind::PartlyDone | OutcomeKind::Refused => {
                exit::UNCHANGED
            }
            OutcomeKind::InProgress | OutcomeKind::Failed => exit::UNKNOWN,
        }
    }

    /// The kind of outcome and the message in one line, for the pages and `top`.
    pub(crate) fn text(&self) -> String {
        let status = match self.status {
            OutcomeKind::Done => "Done",
            OutcomeKind::AlreadyPaused => "Not your pause",
            OutcomeKind::Accepted => "Accepted",
            OutcomeKind::InProgress => "In progress",
            OutcomeKind::Overtaken => "Not done",
            OutcomeKind::HolderGoesOn => "Stored",
            OutcomeKind::PartlyDone => "Partly done",
            OutcomeKind::Refused => "Refused",
            OutcomeKind::Failed => "Unknown",
        };
        format!("{status}: {}", self.message)
    }
}

/// Whether an operator's change may be in the table, although it has failed with `error`.
///
/// Even a denial proves nothing. It may answer the retry of a write whose response was lost, or a read after the write.
pub(crate) fn may_have_been_applied(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unavailable
            | ErrorKind::Throttled
            | ErrorKind::AccessDenied
            | ErrorKind::Credentials
            | ErrorKind::TableNotReady
    )
}

/// The error of an operator's change. It says so if the change [may have been applied](may_have_been_applied).
pub(crate) fn change_error(error: Error) -> anyhow::Error {
    if may_have_been_applied(&error) {
        anyhow::Error::new(error).context("it may have been done, in spite of this error")
    } else {
        error.into()
    }
}
