//! What metrics and traces get to know of a job.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use super::plan::{EditedGroup, JobState, MissReason, Occurrence, OpenRun, PastRun, RunOutcome, StateDiff};
use crate::clock::Clock;
use crate::error::{Error, ErrorKind};
use crate::lock::LockClient;
use crate::telemetry::{Event, JobEvent, JobGauges, Name, Telemetry, WarningLimit, Warnings};

#[derive(Debug, Clone)]
pub(super) struct JobTelemetry {
    telemetry: Telemetry,
    clock: Clock,
    /// The name of the election.
    election: Name,
    job: Name,
    log: Arc<Mutex<LogState>>,
    /// All jobs of the schedule share it, because an outage hits them all.
    outage_warnings: Arc<Mutex<WarningLimit>>,
}

/// What decides how something is logged.
#[derive(Debug, Default)]
struct LogState {
    store: Warnings,
    failed: WarningLimit,
    missed: WarningLimit,
    /// By how much the clock of this process was ahead of the store's when they were compared last.
    clock_ahead: SignedDuration,
    /// Until when the record was from the future when it was reported last.
    ahead_until: Option<Timestamp>,
    /// Why the latest attempts have failed, until the record shows what becomes of their runs.
    causes: BTreeMap<Occurrence, String>,
}

impl JobTelemetry {
    pub(super) fn new(
        locks: &LockClient,
        election: &str,
        job: &str,
        outage_warnings: Arc<Mutex<WarningLimit>>,
    ) -> Self {
        let context = locks.context();
        let (telemetry, clock) = (context.telemetry.clone(), context.clock);
        let reporter =
            Self { telemetry, clock, election: election.into(), job: job.into(), log: Arc::default(), outage_warnings };
        reporter.send(JobEvent::Registered);
        reporter
    }

    /// Whether one is a copy of the other. A job that was removed returns with a new reporter.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.log, &other.log)
    }

    fn send(&self, what: JobEvent) {
        self.telemetry.send(Event::Job { name: Name::clone(&self.election), job: Name::clone(&self.job), what });
    }

    /// Other schedulers read the job's expression differently.
    pub(super) fn doubtful(&self, why: &'static str) {
        self.send(JobEvent::Doubtful { why });
    }

    /// The schedule no longer has the job.
    pub(super) fn removed(&self) {
        self.send(JobEvent::Removed);
    }

    /// The record of a former name has moved, if there was one.
    pub(super) fn replaced(&self, former: &str, job: &str) {
        let what = JobEvent::Replaces { former: former.to_owned() };
        self.telemetry.send(Event::Job { name: Name::clone(&self.election), job: job.into(), what });
    }

    /// The leader takes a job for one that was removed, with these effects.
    pub(super) fn guessed(&self, former: &str, job: &str, effects: String) {
        let what = JobEvent::Guessed { former: former.to_owned(), effects };
        self.telemetry.send(Event::Job { name: Name::clone(&self.election), job: job.into(), what });
    }

    /// The leader takes the new lines of this group for its old ones, and gives them the occurrences `after` this time.
    pub(super) fn grouped(&self, group: &EditedGroup, after: Timestamp) {
        let effects = format!("they get the occurrences after {after:.0}, but no history, pause or retry");
        self.send(JobEvent::Grouped { jobs: group.new.join(","), former: group.old.join(","), effects });
    }

    /// The job waits for the runs of removed ones, at most until then.
    pub(super) fn stands_by(&self, until: Timestamp) {
        self.send(JobEvent::StandsBy { until: format!("{until:.0}") });
    }

    /// The term is over, and the record may not show that this run has succeeded.
    pub(super) fn unrecorded(&self, run: Occurrence) {
        self.send(JobEvent::Unrecorded { run: run.to_string() });
    }

    /// This process runs the job from now on.
    pub(super) fn led(&self) {
        self.log.lock().causes.clear();
        self.send(JobEvent::Led);
    }

    /// The record of the job was read or written. `before`: what it had last time, or `None` if this term begins.
    /// `next`: when the job is due next. `ahead`: until when it stands still, if the record is from the future.
    pub(super) fn changed(
        &self,
        before: Option<&JobState>,
        after: &JobState,
        next: Option<Timestamp>,
        ahead: Option<Timestamp>,
    ) {
        // Reads may work while writes are throttled or denied, so only a change shows that the record can be used.
        if before.is_some_and(|before| before != after) {
            self.store_answered();
        }
        let (mut log, now) = (self.log.lock(), self.clock.now());
        self.send(JobEvent::Recorded(JobGauges {
            next_run: next.filter(|_| !after.is_paused).map_or(0.0, seconds),
            last_success: after.last_success().map_or(0.0, seconds),
            failures: after.failures,
            is_behind: after.is_behind() || ahead.is_some(),
            is_paused: after.is_paused,
        }));
        let reported = std::mem::replace(&mut log.ahead_until, ahead);
        if let Some(until) = ahead.filter(|_| reported != ahead) {
            self.send(JobEvent::Ahead { until: format!("{until:.0}") });
        }
        let Some(before) = before else { return };
        let StateDiff { ended, stopped, retried, missed } = StateDiff::between(before, after);
        for work in stopped {
            let (outcome, first) = (RunOutcome::Interrupted.as_str(), log.failed.allows(now));
            self.send(JobEvent::Ended {
                run: work.0.to_string(),
                outcome,
                took: None,
                why: after.failure.clone(),
                first,
            });
        }
        for OpenRun { occurrence: run, at, .. } in retried {
            let why = log.causes.remove(&run);
            let first = why.is_some() && log.failed.allows(now);
            self.send(JobEvent::Retried { run: run.to_string(), why, until: format!("{at:.0}"), first });
        }
        for PastRun { occurrence, outcome, started, ended, .. } in ended {
            let is_interrupted = outcome == RunOutcome::Interrupted;
            let has_failed = is_interrupted || outcome == RunOutcome::Failed;
            let cause = log.causes.remove(&occurrence).unwrap_or_else(|| "its leader has not finished it".to_owned());
            let took = Duration::try_from(ended.duration_since(started)).unwrap_or_default();
            self.send(JobEvent::Ended {
                run: occurrence.to_string(),
                outcome: outcome.as_str(),
                // The next leader notices the end of an interrupted run some time after it.
                took: (!is_interrupted).then_some(took),
                why: has_failed.then_some(cause),
                first: has_failed && log.failed.allows(now),
            });
        }
        for (reason, number) in missed {
            // Operators and deployments cause the others on purpose.
            let first = matches!(reason, MissReason::Late | MissReason::Overlap) && log.missed.allows(now);
            self.send(JobEvent::Missed { reason: reason.as_str(), number, first });
        }
    }

    pub(super) fn started(&self, run: &OpenRun) {
        let is_first = run.attempt == 1 && matches!(run.occurrence, Occurrence::Scheduled(_));
        let late = Duration::try_from(run.at.duration_since(run.occurrence.time())).unwrap_or_default();
        self.send(JobEvent::Started { run: run.occurrence.to_string(), late: is_first.then_some(late) });
    }

    /// One attempt has failed, perhaps because it was told to stop. The record will show what that means for its run.
    pub(super) fn failed(&self, occurrence: Occurrence, why: &str) {
        self.log.lock().causes.insert(occurrence, why.to_owned());
        self.send(JobEvent::AttemptFailed { run: occurrence.to_string(), why: why.to_owned() });
    }

    /// The clock was ahead by so much, and jobs follow the store's. 0: it is right.
    pub(super) fn clock_corrected(&self, ahead: SignedDuration) {
        let before = std::mem::replace(&mut self.log.lock().clock_ahead, ahead);
        if !ahead.is_zero() || !before.is_zero() {
            self.send(JobEvent::ClockCorrected { ahead: ahead.as_secs_f64(), first: before.is_zero() });
        }
    }

    /// A record was read or written.
    pub(super) fn store_answered(&self) {
        if self.log.lock().store.recovered() {
            self.send(JobEvent::Recovered);
        }
    }

    /// A record could not be read or written.
    pub(super) fn store_failed(&self, error: &Error) {
        let kind = error.kind();
        // The client was shut down, or has failed. Its elections report that.
        if matches!(kind, ErrorKind::ShutDown | ErrorKind::KeeperFailed) {
            return;
        }

        let now = self.clock.now();
        let warnings = &mut self.log.lock().store;
        let mut first = warnings.failed(kind, now);
        if first && kind.is_transient() && !self.outage_warnings.lock().allows(now) {
            // Another job has reported the outage, and will report its end.
            warnings.recovered();
            first = false;
        }
        self.send(JobEvent::StoreFailed { kind, why: error.to_string(), first });
    }
}

#[allow(clippy::cast_precision_loss, reason = "exact for all times of people")]
fn seconds(time: Timestamp) -> f64 {
    time.as_millisecond() as f64 / 1_000.0
}
