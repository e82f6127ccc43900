//! The settings of a job as users write them, and their validation.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;

use super::plan::{
    CatchUp, Delivery, JobIdentity, Overlap, Policy, Retries, Timetable, TimetableError, parse_expression,
};
use super::time::system_time;
use crate::error::{Error, ErrorKind};
use crate::store::truncated;

/// A job's name has at most this many bytes, because the name is part of keys, run ids and metric labels.
const MAX_NAME: usize = 100;

/// The settings of a job: when it runs, and what happens when a run is late, overlaps another run or fails.
///
/// Mistakes are reported by [`validate`](Self::validate) and [`ScheduleBuilder::build`](super::ScheduleBuilder::build).
///
/// A name has 1 to 100 letters, digits, `-`, `_` or `.`. An interval has whole seconds, from one second to 366 days.
#[derive(Debug, Clone)]
#[must_use = "a job runs only as part of a schedule"]
pub struct Job {
    name: String,
    times: TimetableSpec,
    delivery: Option<Delivery>,
    catch_up: CatchUp,
    overlap: Overlap,
    retries: Retries,
    timeout: Option<Duration>,
    replaces: Option<String>,
    has_derived_name: bool,
    /// The error for a setting that does not apply to this kind of job, such as a time zone for an interval. Setters
    /// can't fail, so validation reports the error.
    misfit: Option<&'static str>,
}

/// A job's times as the user gave them. Validation turns them into a [`Timetable`].
#[derive(Debug, Clone)]
enum TimetableSpec {
    Cron { expression: String, time_zone: Option<String> },
    Every { period: Duration, offset: Duration },
    Once(SystemTime),
    OnTrigger,
}

#[derive(Debug, Clone)]
pub(super) struct ValidatedJob {
    pub(super) name: String,
    pub(super) timetable: Timetable,
    /// Set if other schedulers interpret the job's cron expression differently.
    pub(super) warning: Option<&'static str>,
    pub(super) policy: Policy,
    pub(super) timeout: Option<Duration>,
    pub(super) replaces: Option<String>,
    pub(super) has_derived_name: bool,
}

impl ValidatedJob {
    pub(super) fn identity(&self) -> JobIdentity<'_> {
        JobIdentity {
            name: &self.name,
            timetable: self.timetable.as_str(),
            replaces: self.replaces.as_deref(),
            is_derived: self.has_derived_name,
        }
    }
}

impl Job {
    fn new(name: String, times: TimetableSpec) -> Self {
        Self {
            name,
            times,
            delivery: None,
            catch_up: CatchUp::default(),
            overlap: Overlap::default(),
            retries: Retries { at_most: 0, pause: Duration::from_secs(10) },
            timeout: None,
            replaces: None,
            has_derived_name: false,
            misfit: None,
        }
    }

    /// Runs at the times of a cron expression, by default in UTC.
    ///
    /// The expression has five fields (minute, hour, day of the month, month, day of the week), six with seconds first,
    /// or seven with the year last. If both day fields are set, either may match; `+MON` demands both.
    ///
    /// Three forms are refused, because schedulers disagree on their days. The error has a spelling for each meaning.
    ///
    /// - Six fields that restrict both day fields without `+`, as in `0 0 9 1-7 * MON`.
    /// - Six fields with numbers for weekdays, none of which is 0, as in `0 0 9 * * 1-5`.
    /// - Five fields that restrict both day fields without `+`, if one begins with `*`, as in `0 9 */2 * MON`.
    ///
    /// `@daily`, `@every 5m`, a prefix `CRON_TZ=Europe/Berlin`, `cron(0 2 * * ? *)` and `rate(5 minutes)` work too.
    pub fn cron(name: impl Into<String>, expression: impl Into<String>) -> Self {
        Self::new(name.into(), TimetableSpec::Cron { expression: expression.into(), time_zone: None })
    }

    /// Runs once per `period`, counted from the Unix epoch. So all replicas agree on the times, whenever they were
    /// started.
    pub fn every(name: impl Into<String>, period: Duration) -> Self {
        Self::new(name.into(), TimetableSpec::Every { period, offset: Duration::ZERO })
    }

    /// Runs once. If the time has passed when a leader first sees the job, it runs as [`catch_up`](Self::catch_up)
    /// allows: by default immediately.
    ///
    /// Give all replicas the same time, because a later time counts as another occurrence.
    pub fn once(name: impl Into<String>, at: SystemTime) -> Self {
        Self::new(name.into(), TimetableSpec::Once(at))
    }

    /// Runs only when it is [triggered](super::ScheduleAdmin::trigger).
    pub fn on_trigger(name: impl Into<String>) -> Self {
        Self::new(name.into(), TimetableSpec::OnTrigger)
    }

    /// Reads the cron expression in an IANA time zone, such as `Europe/Berlin`.
    ///
    /// When clocks go forward, a time that does not exist runs right after the skipped period. When they go back, a
    /// time that exists twice runs once, the first time. Expressions with `*` or a step in their hours, minutes or
    /// seconds run by elapsed time instead. An interval has no time zone.
    pub fn time_zone(mut self, name: impl Into<String>) -> Self {
        match &mut self.times {
            TimetableSpec::Cron { time_zone, .. } => *time_zone = Some(name.into()),
            TimetableSpec::Every { .. } => self.misfit = Some("has an interval, which has no time zone"),
            _ => self.misfit = Some("has no cron expression, and so no time zone"),
        }
        self
    }

    /// Shifts the times of an interval job, for example so that many jobs do not start simultaneously. Default: none.
    ///
    /// A cron expression has no offset.
    pub fn offset(mut self, time: Duration) -> Self {
        match &mut self.times {
            TimetableSpec::Every { offset, .. } => *offset = time,
            TimetableSpec::Cron { .. } => self.misfit = Some("has a cron expression, which has no offset"),
            _ => self.misfit = Some("has no interval, and so no offset"),
        }
        self
    }

    /// Sets what happens to a run that was interrupted. Each job needs this choice.
    pub fn delivery(mut self, delivery: Delivery) -> Self {
        self.delivery = Some(delivery);
        self
    }

    /// Sets the delivery to [`Delivery::AtMostOnce`].
    pub fn at_most_once(self) -> Self {
        self.delivery(Delivery::AtMostOnce)
    }

    /// Sets the delivery to [`Delivery::AtLeastOnce`]. A run is repeated if the end of the term or an outage
    /// [stops it early](super::Run#stopping-early). A run that fails by itself is repeated only by
    /// [`retry`](Self::retry).
    pub fn at_least_once(self) -> Self {
        self.delivery(Delivery::AtLeastOnce)
    }

    /// Sets which missed occurrences are run late. Default: the latest one.
    ///
    /// The chosen occurrences run one after the other, even with `Overlap::Skip`. Those that become due meanwhile
    /// follow the overlap policy, except with [`CatchUp::All`]. A pause does not drop the occurrences that were waiting
    /// before it.
    ///
    /// While chosen occurrences wait for a run, that run gets as much time as if it had started on time. Then
    /// [`Overlap::Cancel`] cancels it, and [`Overlap::Skip`] reports the occurrences that were not chosen as missed.
    /// But with [`CatchUp::All`], later occurrences keep waiting too. And if no due occurrence may start any more,
    /// `Overlap::Cancel` lets the run finish.
    ///
    /// If the previous leader's drain has delayed an occurrence, the time of that drain and up to one further minute do
    /// not count as lateness.
    pub fn catch_up(mut self, catch_up: CatchUp) -> Self {
        self.catch_up = catch_up;
        self
    }

    /// Sets what happens when an occurrence is due while an earlier run is still in progress. Default:
    /// [`Overlap::Skip`].
    ///
    /// Runs that an operator has triggered, and runs that wait for a retry, count as running too. The default suits
    /// most jobs, because they are written to run alone.
    pub fn overlap(mut self, overlap: Overlap) -> Self {
        self.overlap = overlap;
        self
    }

    /// Retries a failed run up to `at_most` times. The backoff starts at `pause`, and doubles each time, up to an hour.
    /// Default: no retry.
    ///
    /// An interrupted attempt also counts towards the limit. With [`at_most_once`](Self::at_most_once), retry only if
    /// an error means that the attempt had no effect.
    ///
    /// If a crash interrupts a retry, the next attempt also waits for the backoff.
    pub fn retry(mut self, at_most: u32, pause: Duration) -> Self {
        self.retries = Retries { at_most, pause };
        self
    }

    /// Drops an attempt that takes longer than `timeout`, and counts it as failed. Default: no limit.
    ///
    /// A thread of [`guard_blocking`](crate::LeadershipView::guard_blocking) can't be dropped. If it outlives an attempt
    /// that has not succeeded, its `ensure` fails and its `token` fires. Unless the job allows overlapping runs, a retry
    /// or the next occurrence waits for the thread, for up to 60 s.
    ///
    /// Anything else that the attempt has started [goes on](crate#what-can-outlive-a-lease), beside a retry or the next
    /// occurrence.
    ///
    /// ```
    /// use std::time::Duration;
    /// use dynamo_elector::{WorkResult, schedule::Run};
    ///
    /// async fn export(run: Run) -> WorkResult {
    ///     let write_pages = |view: dynamo_elector::LeadershipView| -> WorkResult {
    ///         for page in 0..100 {
    ///             view.ensure(Duration::from_secs(1))?;
    ///             println!("writing page {page}");
    ///         }
    ///         Ok(())
    ///     };
    ///     run.leadership().guard_blocking(write_pages).await?
    /// }
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Renames a job. If this job is added in the same change that removes `former`, it takes over that job's runs in
    /// progress, overdue occurrences, history and pause. A run that has begun keeps its [id](super::Run::id), and
    /// later runs have ids with the new name. To roll the rename back, let the old job replace the new one.
    pub fn replaces(mut self, former: impl Into<String>) -> Self {
        self.replaces = Some(former.into());
        self
    }

    /// Declares that the job's name is derived from its work, and so changes when the work does. The name consists of a
    /// stem, `-`, and eight hexadecimal digits of a hash.
    ///
    /// The leader guesses that such a job [replaces](Self::replaces) the job that has a name of that form and the same
    /// schedule. If several removed jobs match, the leader picks the one with the same stem. It logs which state the
    /// new job inherits. Triggers and backfills are not inherited, and an inherited pause is
    /// [marked](super::PauseStatus::inherited_from). If the stems don't show which new job replaces which removed job,
    /// the new jobs inherit only the due occurrences that none of the removed jobs has started.
    ///
    /// If such a job is removed without a replacement, its runs in progress delay new jobs for up to ten minutes,
    /// because any new job may be the same work. If the job is added again, it starts like a new job, and does not
    /// catch up.
    #[doc(hidden)]
    pub fn derived_name(mut self) -> Self {
        self.has_derived_name = true;
        self
    }

    /// The job's name, which identifies its record, its pause and its runs.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Checks the job without a schedule. Returns a warning if other schedulers read its expression differently.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] for an invalid name, expression, time zone, interval or time, and without a
    /// [`Delivery`].
    pub fn validate(&self) -> Result<Option<&'static str>, Error> {
        self.to_validated().map(|job| job.warning)
    }

    /// The times after `time` at which the job is due, in order.
    ///
    /// ```
    /// use std::time::{Duration, UNIX_EPOCH};
    ///
    /// let job = dynamo_elector::schedule::Job::cron("billing", "0 2 * * *");
    /// assert_eq!(job.times_after(UNIX_EPOCH)?.nth(1), Some(UNIX_EPOCH + Duration::from_secs(26 * 3_600)));
    /// # Ok::<(), dynamo_elector::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] for an invalid expression, time zone, interval or time.
    pub fn times_after(&self, time: SystemTime) -> Result<impl Iterator<Item = SystemTime> + Send + use<>, Error> {
        let (timetable, _) = self.timetable()?;
        let time = Timestamp::try_from(time)
            .map_err(|_| self.invalid("has no occurrences after a time that is not a valid date"))?;
        let first = timetable.next_after(time);
        Ok(std::iter::successors(first, move |last| timetable.next_after(*last)).map(system_time))
    }

    fn invalid(&self, why: &str) -> Error {
        let why = format!("the job {:?} {}", truncated(&self.name, MAX_NAME), truncated(why, 1_000));
        Error::new(ErrorKind::InvalidInput, why)
    }

    /// Returns the job's timetable, and a warning if other schedulers interpret its expression differently.
    fn timetable(&self) -> Result<(Timetable, Option<&'static str>), Error> {
        if let Some(misfit) = self.misfit {
            return Err(self.invalid(misfit));
        }

        let without_warning = |timetable| (timetable, None);
        let result = match &self.times {
            TimetableSpec::Cron { expression, time_zone } => parse_expression(expression, time_zone.as_deref()),
            TimetableSpec::Every { period, offset } => Timetable::every(*period, *offset).map(without_warning),
            TimetableSpec::Once(at) => match Timestamp::try_from(*at) {
                Ok(at) => Timetable::once(at).map(without_warning),
                Err(_) => Err(TimetableError::Time),
            },
            TimetableSpec::OnTrigger => Ok(without_warning(Timetable::on_trigger())),
        };
        result.map_err(|error| self.invalid(&format!("can't be scheduled: {error}")))
    }

    pub(super) fn to_validated(&self) -> Result<ValidatedJob, Error> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if self.name.is_empty() || self.name.len() > MAX_NAME || !self.name.chars().all(is_allowed) {
            let why = format!("has no valid name: use 1 to {MAX_NAME} letters, digits, '-', '_' or '.'");
            return Err(self.invalid(&why));
        }
        let (timetable, warning) = self.timetable()?;
        let Some(delivery) = self.delivery else {
            return Err(self.invalid("needs at_most_once() or at_least_once(): may an interrupted run be repeated?"));
        };

        Ok(ValidatedJob {
            name: self.name.clone(),
            timetable,
            warning,
            policy: Policy { delivery, catch_up: self.catch_up, overlap: self.overlap, retries: self.retries },
            timeout: self.timeout,
            replaces: self.replaces.clone(),
            has_derived_name: self.has_derived_name,
        })
    }
}
