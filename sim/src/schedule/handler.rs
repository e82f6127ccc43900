//! What a job's handler really does in one attempt, and which facts the schedule gets to see of that.

use crate::plan::{Returned, RunEnd, RunFacts};

/// An attempt that has returned `Ok`, and has used nothing of its `Run`.
const PLAIN_OK: RunFacts = RunFacts {
    returned: Returned::Ok,
    is_finished: false,
    has_own_failure: false,
    was_told: false,
    has_run_short: false,
    has_asked_too_much: false,
    has_seen_short_lease: false,
    may_have_seen_term_end: false,
    has_background_work: false,
    has_term_survived: false,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handler {
    Completes,
    /// A check of the lease fails. The handler waits, does the rest of its work, and calls `Run::finished`.
    CompletesAfterOutage,
    LeavesBackgroundWork,
    /// The handler returns an error, and has used nothing of its `Run`.
    Fails,
    /// The handler returns an error that it has marked with `Run::own_failure`.
    FailsByItself,
    /// The handler is told to stop, and returns the error of its guard.
    Stops,
    /// The handler is told to stop, and returns `Ok`.
    StopsWithOk,
    /// A check of the lease fails in an outage that the term survives, and the handler returns that error.
    StopsForOutage,
    /// As `StopsForOutage`, but the handler returns `Ok`.
    StopsForOutageWithOk,
}

impl Handler {
    /// The end of the attempt, as the crate decides it.
    pub(super) fn end(self) -> RunEnd {
        self.facts().end()
    }

    fn facts(self) -> RunFacts {
        let failed = RunFacts { returned: Returned::Error("exit code 1".to_owned()), ..PLAIN_OK };
        let told = RunFacts { was_told: true, may_have_seen_term_end: true, ..PLAIN_OK };
        let short = RunFacts { has_run_short: true, may_have_seen_term_end: true, has_term_survived: true, ..PLAIN_OK };

        match self {
            Self::Completes => PLAIN_OK,
            Self::CompletesAfterOutage => RunFacts { is_finished: true, ..short },
            Self::LeavesBackgroundWork => RunFacts { has_background_work: true, ..PLAIN_OK },
            Self::Fails => failed,
            Self::FailsByItself => RunFacts { has_own_failure: true, may_have_seen_term_end: true, ..failed },
            Self::Stops => RunFacts { returned: Returned::NotHeld, ..told },
            Self::StopsWithOk => told,
            Self::StopsForOutage => RunFacts { returned: Returned::NotHeld, ..short },
            Self::StopsForOutageWithOk => short,
        }
    }
}
