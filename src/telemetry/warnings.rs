//! Which failures are logged as warnings or errors: a store that fails again and again, or in several ways, must not
//! flood the log.

use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::protocol::Moment;
use crate::store::is_awaiting_credentials;

/// The minimum time between two warnings, unless the second failure is of a more serious kind.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// How long an endpoint may take to respond for the first time, because a proxy beside the process may start later.
const FIRST_CONTACT_TIME: Duration = Duration::from_secs(5);

/// The level at which a failed request is logged. Only errors are printed if the program has no subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogLevel {
    /// The failure repeats one that was logged.
    Debug,
    /// The failure will probably pass by itself.
    Warning,
    /// The failure needs an operator.
    Error,
}

/// Whether the table has ever served a request of this client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contact {
    Never,
    Made,
}

/// Limits the rate of warnings and errors about failed requests.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    /// The latest warning or error.
    latest: Option<Logged>,
    /// Whether a failure was logged, and the recovery from it was not logged yet.
    is_open: bool,
}

#[derive(Debug, Clone, Copy)]
struct Logged {
    kind: ErrorKind,
    level: LogLevel,
    at: Moment,
}

impl Warnings {
    /// Notes a failure, and returns the level at which to log it.
    pub(crate) fn failed(&mut self, error: &Error, contact: Contact, now: Moment) -> LogLevel {
        let kind = error.kind();
        let level = if self.needs_operator(error, contact, now) { LogLevel::Error } else { LogLevel::Warning };

        let should_log = match self.latest {
            None => true,
            Some(latest) if level > latest.level => true,
            // Soon after a transient failure was logged, only a failure that is not transient is logged too.
            Some(latest) if now.since(latest.at) < WARN_EVERY => latest.kind.is_transient() && !kind.is_transient(),
            // Later, each failure is logged, unless the latest logged failure still lasts.
            Some(latest) => !self.is_open || latest.kind != kind,
        };
        if !should_log {
            return LogLevel::Debug;
        }

        self.latest = Some(Logged { kind, level, at: now });
        self.is_open = true;
        level
    }

    /// A wrong endpoint and missing credentials look like an outage, except that no request has ever succeeded.
    fn needs_operator(&self, error: &Error, contact: Contact, now: Moment) -> bool {
        match error.kind() {
            ErrorKind::Unavailable => {
                let is_overdue = self.latest.is_some_and(|latest| now.since(latest.at) >= FIRST_CONTACT_TIME);
                contact == Contact::Never && is_overdue
            }
            ErrorKind::Credentials if contact == Contact::Never && !is_awaiting_credentials(error) => true,
            // A provider replaces expired credentials in seconds, if it can.
            ErrorKind::Credentials => self.has_lasted(ErrorKind::Credentials, now),
            kind => !kind.is_transient(),
        }
    }

    /// Whether a failure of this kind was logged at least [`WARN_EVERY`] ago, and has not ended since.
    fn has_lasted(&self, kind: ErrorKind, now: Moment) -> bool {
        self.is_open && self.latest.is_some_and(|latest| latest.kind == kind && now.since(latest.at) >= WARN_EVERY)
    }

    /// Notes a success, and returns whether to log it as a recovery. Only the first success after a warning is logged.
    pub(crate) fn recovered(&mut self) -> bool {
        std::mem::take(&mut self.is_open)
    }
}

/// Limits the warnings about one kind of recurring event to one per [`WARN_EVERY`].
#[derive(Debug, Default)]
#[cfg(any(feature = "schedule", feature = "shards"))]
pub(crate) struct WarningLimit {
    latest: Option<Moment>,
}

#[cfg(any(feature = "schedule", feature = "shards"))]
impl WarningLimit {
    /// Returns whether to log the event that happens `now` as a warning. If so, the next interval begins.
    pub(crate) fn allows(&mut self, now: Moment) -> bool {
        let is_due = self.latest.is_none_or(|at| now.since(at) >= WARN_EVERY);
        if is_due {
            self.latest = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(second: u64) -> Moment {
        Moment::from_nanos(second * 1_000_000_000)
    }

    fn fail(warnings: &mut Warnings, kind: ErrorKind, at: u64) -> LogLevel {
        warnings.failed(&Error::new(kind, "injected"), Contact::Made, second(at))
    }

    #[test]
    fn recurring_failure_is_logged_once_a_minute() {
        let mut warnings = Warnings::default();
        let reported =
            |warnings: &mut Warnings, at| (fail(warnings, ErrorKind::AccessDenied, at), warnings.recovered());
        assert_eq!(reported(&mut warnings, 0), (LogLevel::Error, true));
        assert_eq!(reported(&mut warnings, 30), (LogLevel::Debug, false));
        assert_eq!(reported(&mut warnings, 60), (LogLevel::Error, true));
        // The failure returns soon after, and lasts.
        assert_eq!(fail(&mut warnings, ErrorKind::AccessDenied, 61), LogLevel::Debug);
        assert_eq!(fail(&mut warnings, ErrorKind::AccessDenied, 120), LogLevel::Error);
        assert_eq!(fail(&mut warnings, ErrorKind::AccessDenied, 500), LogLevel::Debug, "the same failure still lasts");
    }

    #[test]
    fn failure_needing_operator_is_logged_immediately() {
        let mut warnings = Warnings::default();
        let kinds = [ErrorKind::Throttled, ErrorKind::AccessDenied, ErrorKind::Unavailable, ErrorKind::Throttled];
        let levels: Vec<LogLevel> = (0..4).map(|at| fail(&mut warnings, kinds[at], at as u64)).collect();
        assert_eq!(levels, [LogLevel::Warning, LogLevel::Error, LogLevel::Debug, LogLevel::Debug]);
    }

    #[test]
    fn credentials_that_expire_each_hour_are_no_error() {
        let mut warnings = Warnings::default();
        for hour in 0..3 {
            assert_eq!(fail(&mut warnings, ErrorKind::Credentials, hour * 3_600), LogLevel::Warning);
            warnings.recovered();
        }
    }
}
