//! The properties that a process's status, callbacks, health and gauges must have, and for how long each property may
//! be violated.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use tokio::time::Instant;

use crate::support::{millis, seconds};

/// How often the test checks every [`Property`].
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Property {
    /// A task that waits for status changes has seen the current status, including `is_leader()`, at its last wake-up.
    WatcherHasSeenStatus,
    /// A task that waits for status changes is not woken without a change, for example by a heartbeat.
    WatcherSleepsInCalm,
    /// The transitions that a process reports are numbered consecutively by `epoch`, and applying them in order gives
    /// the process's current status.
    TransitionsReplayToStatus,
    /// Each term calls `on_elected`, `on_demoted` and `on_released` once, in that order.
    CallbacksPairUp,
    /// The latest call of `on_leader_changed` has named the leader in the status.
    CallbackKnowsLeader,
    /// `leader_elsewhere()` never names the address of the process itself.
    NoRedirectToItself,
    /// A process's gauges for its own term, pause and shards agree with its status.
    GaugesMatchStatus,
    /// A process that can't read an operator's pause from the table does not report that pause.
    UnconfirmedPauseIsNotReported,
    /// A process that can read the table reports a pause exactly if the table records one.
    ReadablePauseIsReported,
    /// A pause that a process has reported stays reported while the process can read the pause, even if its writes
    /// fail.
    PauseDoesNotFlicker,
    /// A follower whose reads fail reports an error. If that follower is a candidate, it also reports that it is not
    /// ready.
    FailingReadsAreReported,
    /// A candidate reports an error and is not ready for as long as its writes fail with "access denied".
    DeniedWritesAreReported,
    /// After the faults have ended and the processes have had time to recover, no process reports an error, and each
    /// candidate is ready.
    ErrorsClearInCalm,
    /// After the faults have ended and the processes have had time to recover, each process reports the leader that the
    /// table records, and its gauges agree with the table.
    ReportsMatchTableInCalm,
}

impl Property {
    /// For how long the property may be violated without interruption. All times follow from the default timing.
    fn tolerance(self) -> Duration {
        match self {
            // A check may run between a change and the task that the change wakes.
            Self::WatcherHasSeenStatus
            | Self::TransitionsReplayToStatus
            | Self::CallbackKnowsLeader
            | Self::GaugesMatchStatus
            | Self::DeniedWritesAreReported => millis(50),
            Self::WatcherSleepsInCalm
            | Self::CallbacksPairUp
            | Self::NoRedirectToItself
            | Self::PauseDoesNotFlicker => Duration::ZERO,
            // The leader may change even without faults, and followers learn of that only when they next poll the
            // table.
            Self::ErrorsClearInCalm | Self::ReportsMatchTableInCalm => seconds(4),
            // A process reads the table again within 10 s even after "access denied", and a read without a response
            // fails after 8 s.
            Self::UnconfirmedPauseIsNotReported | Self::ReadablePauseIsReported | Self::FailingReadsAreReported => {
                seconds(19)
            }
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CheckedValue {
    process: String,
    property: Property,
    what: &'static str,
}

/// Collects the event log and the property violations of the simulation of one seed.
pub(crate) struct Checker {
    began: Instant,
    /// What has happened, and the first violation of each property.
    story: Vec<String>,
    /// For each value that is currently wrong, the time at which it became wrong.
    violated_since: BTreeMap<CheckedValue, Instant>,
    /// The properties that were violated for longer than their tolerance.
    failed: BTreeSet<Property>,
}

impl Checker {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), story: Vec::new(), violated_since: BTreeMap::new(), failed: BTreeSet::new() }
    }

    /// Adds a timestamped line to the event log that a failed test prints.
    pub(crate) fn note(&mut self, event: &str) {
        self.story.push(format!("{:6.1} s  {event}", self.began.elapsed().as_secs_f64()));
    }

    /// Begins the checks of one property for one process.
    pub(crate) fn of<'a>(&'a mut self, process: &'a str, property: Property) -> Checks<'a> {
        Checks { checker: self, process, property, applies: true }
    }

    /// Fails if a property was violated. The error lists the violated properties, followed by the event log.
    pub(crate) fn result(self) -> Result<(), String> {
        if self.failed.is_empty() {
            return Ok(());
        }
        Err(format!("violated: {:?}\n{}", self.failed, self.story.join("\n")))
    }
}

/// The checks of one property for one process, at one moment.
pub(crate) struct Checks<'a> {
    checker: &'a mut Checker,
    process: &'a str,
    property: Property,
    applies: bool,
}

impl Checks<'_> {
    /// Makes the following checks pass unless `condition` holds.
    pub(crate) fn when(self, condition: bool) -> Self {
        Self { applies: condition, ..self }
    }

    /// Notes whether the value called `what` is as expected now. Call this method at every check, because
    /// a violation ends only with a call that passes.
    pub(crate) fn expect<T: PartialEq + Debug>(self, what: &'static str, reported: T, expected: T) -> Self {
        let key = CheckedValue { process: self.process.to_owned(), property: self.property, what };
        if !self.applies || reported == expected {
            self.checker.violated_since.remove(&key);
            return self;
        }

        let lasted = self.checker.violated_since.entry(key).or_insert_with(Instant::now).elapsed();
        if lasted < self.property.tolerance() {
            return self;
        }

        let is_first_failure = self.checker.failed.insert(self.property);
        if is_first_failure {
            let Self { process, property, .. } = self;
            self.checker.note(&format!(
                "VIOLATED {property:?} on {process}, for {lasted:?}: {what} is {reported:?}, and should be {expected:?}"
            ));
        }
        self
    }
}
