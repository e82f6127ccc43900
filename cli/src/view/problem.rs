//! A problem that needs an operator's attention, with advice on how to solve it.

use std::fmt;

use crate::output::shell_quote;

/// Lists and titles show only `what`. The detail pages and the verbs also show the advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    /// Describes the problem in one short line, without a full stop.
    pub(crate) what: String,
    /// Tells the operator what to do, in whole sentences.
    pub(crate) advice: Option<String>,
}

impl Problem {
    pub(crate) fn new(what: impl Into<String>) -> Self {
        Self { what: what.into(), advice: None }
    }

    pub(crate) fn with_advice(what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { what: what.into(), advice: Some(advice.into()) }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.advice {
            Some(advice) => write!(f, "{}. {advice}", self.what),
            None => f.write_str(&self.what),
        }
    }
}

impl serde::Serialize for Problem {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The arguments of an `unlock` that releases only this term. All advice to unlock uses this form, because a new term
/// may have begun by the time the operator follows the advice.
pub(crate) fn unlock_command(name: &str, owner: &str, fencing_token: Option<u64>) -> String {
    match fencing_token {
        Some(token) => format!("unlock {} --fencing-token {token}", shell_quote(name)),
        None => format!("unlock {} --holder={}", shell_quote(name), shell_quote(owner)),
    }
}

/// The advice for a damaged record, which may also be an item of another program.
pub(crate) fn repair_advice(name: &str) -> String {
    format!(
        "If it is a lock or an election, stop the process that may hold it. Then run `repair {} --above TOKEN`, with the \
         largest fencing token that was ever given out.",
        shell_quote(name)
    )
}
