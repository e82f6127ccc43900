//! Decides how an attempt has ended, from the facts that are known when it returns (S7).
//!
//! What becomes of the run is a second question, which [`JobTerm::on_run_end`](super::JobTerm::on_run_end) answers from
//! the job's policy and the state of the term.

/// The failure message for [`RunEnd::MayHaveFinished`].
pub(crate) const MAY_HAVE_FINISHED: &str =
    "it returned `Ok` after it was told to stop, and may have finished: call `Run::finished` if all its work is done";
/// The failure message for [`Returned::TimedOut`].
pub(crate) const TIMED_OUT: &str = "it exceeded its timeout and was dropped";
/// The failure message for [`Returned::NotHeld`] if the term goes on.
const HEARTBEATS_MISSING: &str = "it has stopped because heartbeats were missing";

/// What the job's handler has returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Returned {
    Ok,
    /// The error of a check of the lease, while the term was ending or heartbeats were missing.
    NotHeld,
    /// Any other error, or a panic, with its message.
    Error(String),
    /// Nothing, because the attempt was dropped at its time limit.
    TimedOut,
}

/// All that decides how an attempt has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RunFacts {
    pub(crate) returned: Returned,
    /// The handler has called `Run::finished`.
    pub(crate) is_finished: bool,
    /// The handler has called `Run::own_failure`.
    pub(crate) has_own_failure: bool,
    /// The handler has seen a cancellation, or has a cancellation token that has fired.
    pub(crate) was_told: bool,
    /// A check of the lease has failed, because heartbeats were missing or the term was ending.
    pub(crate) has_run_short: bool,
    /// `ensure` has failed, because it has asked for more time than even a healthy lease has.
    pub(crate) has_asked_too_much: bool,
    /// Heartbeats were missing when the handler last asked how much of its lease remains. Only the handler knows whether
    /// that was too little, so this may explain an error, but casts no doubt on an `Ok`.
    pub(crate) has_seen_short_lease: bool,
    /// The handler may have learned that the term is ending, from `cancelled`, `ensure` or `leadership`.
    pub(crate) may_have_seen_term_end: bool,
    /// The handler has left work in the background that is still in progress or was interrupted.
    pub(crate) has_background_work: bool,
    /// A heartbeat has succeeded during the [wait for one](Self::awaits_heartbeat), and the term goes on.
    pub(crate) has_term_survived: bool,
}

/// How an attempt has ended. The strings are error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RunEnd {
    Succeeded,
    /// The attempt has succeeded, and has left work that continues until
    /// [`JobTerm::on_background_end`](super::JobTerm::on_background_end).
    LeftBackgroundWork,
    /// The attempt has not succeeded, perhaps only because it was told to stop.
    Stopped(Option<String>),
    /// The attempt has returned an error after a check of its lease had failed. Heartbeats were missing, unless the
    /// term is ending.
    RanShort(String),
    /// The attempt has returned `Ok` after it was told to stop, so it is unknown whether its work is complete.
    MayHaveFinished {
        /// Whether the attempt has only asked for more time than a healthy lease has, as each repetition would.
        needs_longer_lease: bool,
    },
    /// The attempt has returned an error without having noticed that the term is ending. The shutdown of the process
    /// may still have caused the error.
    AmbiguousError(String),
    /// The attempt has failed for a reason that is unrelated to the end of the term.
    Failed(String),
}

impl RunFacts {
    /// Whether the attempt's end must wait until a heartbeat succeeds or the term ends.
    ///
    /// A run may stop because the lease is about to expire, and a late heartbeat may then save the term. The wait shows
    /// whether this leader or the next one must deal with the run, and keeps a repetition out of the outage.
    pub(crate) fn awaits_heartbeat(&self, is_repeatable: bool) -> bool {
        let may_be_repeated = is_repeatable && self.has_run_short && !self.is_finished;
        self.returned == Returned::NotHeld || may_be_repeated
    }

    pub(crate) fn end(&self) -> RunEnd {
        let had_reason_to_stop = self.was_told || self.has_run_short || self.has_asked_too_much;
        let needs_longer_lease = self.has_asked_too_much && !self.was_told && !self.has_run_short;

        match &self.returned {
            Returned::Ok if had_reason_to_stop && !self.is_finished => RunEnd::MayHaveFinished { needs_longer_lease },
            Returned::Ok if self.has_background_work => RunEnd::LeftBackgroundWork,
            Returned::Ok => RunEnd::Succeeded,
            // The error itself shows the outage, even if the check that has failed was not one of this run.
            Returned::NotHeld if self.has_term_survived => self.end_by_error(HEARTBEATS_MISSING, !needs_longer_lease),
            Returned::NotHeld => RunEnd::Stopped(None),
            Returned::Error(why) => self.end_by_error(why, self.has_run_short),
            Returned::TimedOut => RunEnd::Failed(TIMED_OUT.to_owned()),
        }
    }

    /// Classifies an error by whether an outage or the end of the term may have caused it.
    fn end_by_error(&self, why: &str, has_run_short: bool) -> RunEnd {
        let why = why.to_owned();
        let may_be_outage = has_run_short || self.has_seen_short_lease;

        if self.has_own_failure {
            RunEnd::Failed(why)
        } else if may_be_outage && !self.is_finished {
            RunEnd::RanShort(why)
        } else if self.may_have_seen_term_end {
            RunEnd::Stopped(Some(why))
        } else {
            RunEnd::AmbiguousError(why)
        }
    }
}

impl RunEnd {
    pub(crate) fn error(&self) -> Option<&str> {
        match self {
            Self::Succeeded | Self::LeftBackgroundWork => None,
            Self::Stopped(error) => error.as_deref(),
            Self::RanShort(error) | Self::AmbiguousError(error) | Self::Failed(error) => Some(error),
            Self::MayHaveFinished { .. } => Some(MAY_HAVE_FINISHED),
        }
    }
}
