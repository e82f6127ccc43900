//! The definition of a job.

use std::time::Duration;

use super::plan::{CatchUp, Delivery, Overlap, Policy, Retries, Timetable, translate};
use crate::error::{Error, ErrorKind};
use crate::store::truncated;

/// The longest name of a job, in bytes. It is part of keys, ids and metrics.
const MAX_NAME: usize = 100;

/// When a job runs, and what happens when it can't.
///
/// Mistakes are reported by [`ScheduleBuilder::build`](super::ScheduleBuilder::build).
#[derive(Debug, Clone)]
#[must_use = "a job runs only as part of a schedule"]
pub struct Job {
    pub(super) name: String,
    times: Times,
    delivery: Option<Delivery>,
    catch_up: CatchUp,
    overlap: Overlap,
    retries: Retries,
    timeout: Option<Duration>,
    /// A setting that the job can't have.
    misfit: Option<&'static str>,
}

#[derive(Debug, Clone)]
enum Times {
    Cron { expression: String, time_zone: Option<String> },
    Every { period: Duration, offset: Duration },
}

/// A job whose settings are valid.
#[derive(Debug, Clone)]
pub(super) struct CheckedJob {
    pub(super) name: String,
    pub(super) timetable: Timetable,
    /// Why its author may have meant other times.
    pub(super) doubt: Option<&'static str>,
    pub(super) policy: Policy,
    pub(super) timeout: Option<Duration>,
}

impl Job {
    fn new(name: String, times: Times) -> Self {
        let retries = Retries { at_most: 0, pause: Duration::from_secs(10) };
        let (catch_up, overlap) = (CatchUp::default(), Overlap::default());
        Self { name, times, delivery: None, catch_up, overlap, retries, timeout: None, misfit: None }
    }

    /// Runs at the times of a cron expression, by default in UTC.
    ///
    /// It has five fields (minute, hour, day of the month, month, day of the week), or six with seconds first. If both
    /// day fields are set, either may match; `+MON` demands both.
    ///
    /// `@daily`, `@every 5m`, a prefix `CRON_TZ=Europe/Berlin`, `cron(0 2 * * ? *)` and `rate(5 minutes)` work too.
    pub fn cron(name: impl Into<String>, expression: impl Into<String>) -> Self {
        Self::new(name.into(), Times::Cron { expression: expression.into(), time_zone: None })
    }

    /// Runs once in each `period`, counted from 1970. So all replicas agree on the times, whenever they were started.
    pub fn every(name: impl Into<String>, period: Duration) -> Self {
        Self::new(name.into(), Times::Every { period, offset: Duration::ZERO })
    }

    /// Reads the cron expression in an IANA time zone, such as `Europe/Berlin`.
    ///
    /// When clocks go forward, a time that does not exist runs right after the gap. When they go back, a time that
    /// exists twice runs once, the first time. Expressions with `*` or a step in their hours, minutes or seconds run by
    /// elapsed time instead. An interval has no time zone.
    pub fn time_zone(mut self, name: impl Into<String>) -> Self {
        match &mut self.times {
            Times::Cron { time_zone, .. } => *time_zone = Some(name.into()),
            Times::Every { .. } => self.misfit = Some("has an interval, which has no time zone"),
        }
        self
    }

    /// Moves the times of an interval, for example so that many jobs do not start at once. Default: none.
    ///
    /// A cron expression has no offset.
    pub fn offset(mut self, time: Duration) -> Self {
        match &mut self.times {
            Times::Every { offset, .. } => *offset = time,
            Times::Cron { .. } => self.misfit = Some("has a cron expression, which has no offset"),
        }
        self
    }

    /// Sets what happens to a run that was interrupted. Each job needs this choice.
    pub fn delivery(mut self, delivery: Delivery) -> Self {
        self.delivery = Some(delivery);
        self
    }

    /// [`Delivery::AtMostOnce`].
    pub fn at_most_once(self) -> Self {
        self.delivery(Delivery::AtMostOnce)
    }

    /// [`Delivery::AtLeastOnce`]. A run that returns an error is repeated only by [`retry`](Self::retry).
    pub fn at_least_once(self) -> Self {
        self.delivery(Delivery::AtLeastOnce)
    }

    /// Sets which occurrences run late. Default: the latest one.
    pub fn catch_up(mut self, catch_up: CatchUp) -> Self {
        self.catch_up = catch_up;
        self
    }

    /// Sets what happens while an earlier run goes on. Default: [`Overlap::Skip`].
    pub fn overlap(mut self, overlap: Overlap) -> Self {
        self.overlap = overlap;
        self
    }

    /// Tries a failed run again, up to this many times. The first pause is `pause`; it doubles each time, up to an hour.
    /// Default: no retry.
    ///
    /// An interrupted attempt counts, too. With [`at_most_once`](Self::at_most_once), retry only if an error means that
    /// nothing has happened.
    pub fn retry(mut self, at_most: u32, pause: Duration) -> Self {
        self.retries = Retries { at_most, pause };
        self
    }

    /// Drops an attempt that takes longer, which then has failed. Default: no limit. Code that blocks its thread can't be
    /// dropped.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    pub(super) fn check(self) -> Result<CheckedJob, Error> {
        let name = self.name;
        let invalid = |why: String| {
            Error::new(
                ErrorKind::InvalidInput,
                format!("the job {:?} {}", truncated(&name, MAX_NAME), truncated(&why, 1_000)),
            )
        };
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if name.is_empty() || name.len() > MAX_NAME || !name.chars().all(plain) {
            return Err(invalid(format!("has no valid name: use 1 to {MAX_NAME} letters, digits, '-', '_' or '.'")));
        }
        if let Some(misfit) = self.misfit {
            return Err(invalid(misfit.into()));
        }
        let timetable = match &self.times {
            Times::Cron { expression, time_zone } => translate(expression, time_zone.as_deref()),
            Times::Every { period, offset } => Timetable::every(*period, *offset).map(|timetable| (timetable, None)),
        };
        let (timetable, doubt) = timetable.map_err(|error| invalid(format!("can't be scheduled: {error}")))?;
        let Some(delivery) = self.delivery else {
            return Err(invalid("needs at_most_once() or at_least_once(): may an interrupted run be repeated?".into()));
        };
        let policy = Policy { delivery, catch_up: self.catch_up, overlap: self.overlap, retries: self.retries };
        Ok(CheckedJob { name, timetable, doubt, policy, timeout: self.timeout })
    }
}
