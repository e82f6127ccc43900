//! Which failures are logged as warnings or errors: a store that fails again and again, or in several ways, must not
//! flood the log.

use std::time::Duration;

use crate::error::ErrorKind;
use crate::protocol::Moment;

/// The minimum time between two warnings, unless the second failure is of a more serious kind.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Limits the rate of warnings about failed requests.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    /// The error kind and the time of the latest warning.
    latest: Option<(ErrorKind, Moment)>,
    /// Whether a warning was logged, and the recovery from its failure was not logged yet.
    is_open: bool,
}

impl Warnings {
    /// Notes a failure, and returns whether to log it as a warning.
    pub(crate) fn failed(&mut self, kind: ErrorKind, now: Moment) -> bool {
        let should_warn = match self.latest {
            // Soon after a warning about a transient failure, only a failure that needs an operator gets another one.
            Some((warned, at)) if now.since(at) < WARN_EVERY => warned.is_transient() && !kind.is_transient(),
            // Later, each failure gets a warning, unless the failure of the latest warning still lasts.
            Some((warned, _)) => !self.is_open || warned != kind,
            None => true,
        };

        if should_warn {
            self.latest = Some((kind, now));
            self.is_open = true;
        }
        should_warn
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

    #[test]
    fn recurring_failure_is_logged_once_a_minute() {
        let mut warnings = Warnings::default();
        let reported =
            |warnings: &mut Warnings, at| (warnings.failed(ErrorKind::AccessDenied, second(at)), warnings.recovered());
        assert_eq!(reported(&mut warnings, 0), (true, true));
        assert_eq!(reported(&mut warnings, 30), (false, false));
        assert_eq!(reported(&mut warnings, 60), (true, true));
        // The failure returns soon after, and lasts.
        assert!(!warnings.failed(ErrorKind::AccessDenied, second(61)));
        assert!(warnings.failed(ErrorKind::AccessDenied, second(120)));
        assert!(!warnings.failed(ErrorKind::AccessDenied, second(500)), "the same failure still lasts");
    }

    #[test]
    fn failure_needing_operator_is_logged_immediately() {
        let mut warnings = Warnings::default();
        let kinds = [ErrorKind::Throttled, ErrorKind::AccessDenied, ErrorKind::Unavailable, ErrorKind::Throttled];
        let reported: Vec<bool> = (0..4).map(|at| warnings.failed(kinds[at], second(at as u64))).collect();
        assert_eq!(reported, [true, true, false, false]);
    }
}
