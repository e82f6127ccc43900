//! Records what a scheduled run has learned about having to stop. The `Ok` of a run that was told to stop does not prove
//! that its work is done.

use parking_lot::Mutex;

use crate::lease::Shortfall;

/// A run shares this with its views of the leadership.
pub(crate) type SharedStopSigns = Mutex<StopSigns>;

/// What a run has learned from its `Run` and from its views of the leadership. The schedule's `RunFacts` say what each
/// sign means for the run's result.
#[derive(Debug, Default, Clone, Copy)]
#[cfg_attr(not(feature = "schedule"), allow(dead_code, reason = "only a schedule reads the signs"))]
pub(crate) struct StopSigns {
    pub(crate) awareness: Awareness,
    pub(crate) was_told: bool,
    pub(crate) has_run_short: bool,
    pub(crate) has_asked_too_much: bool,
    pub(crate) has_seen_short_lease: bool,
}

/// How much a run may know of the end of its term. Each level includes those before it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "schedule"), allow(dead_code, reason = "only a schedule has runs"))]
pub(crate) enum Awareness {
    #[default]
    None,
    /// The run has asked whether it must stop, so it can learn that in a last poll (R9).
    HasAsked,
    /// The run has a view of its leadership, or has got a signal that may mean the end of the term.
    MaySeeTermEnd,
    /// The run's looks at a cancellation token can't be observed, so the run counts as told once that token has fired.
    HasToken,
}

impl StopSigns {
    pub(crate) fn raise_awareness(&mut self, awareness: Awareness) {
        self.awareness = self.awareness.max(awareness);
    }

    /// S7: no later check undoes this, because that check may be of another worker, or precede only a clean-up.
    pub(super) fn note_failed_check(&mut self, shortfall: Shortfall) {
        match shortfall {
            Shortfall::Ending => self.has_run_short = true,
            Shortfall::OnlyCertainFor(_) => self.has_asked_too_much = true,
        }
    }
}
