//! Which failures are logged as warnings: a store that fails again and again, or in several ways, must not flood the
//! log.

use std::time::Duration;

use crate::error::ErrorKind;
use crate::protocol::Moment;

/// At most one warning in this time, unless a more serious kind of failure follows.
const WARN_EVERY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Warnings {
    latest: Option<(ErrorKind, Moment)>,
    /// A warning was logged, and the recovery from it was not.
    is_open: bool,
}

impl Warnings {
    /// Whether to log this failure as a warning.
    ///
    /// It is one if there has been none lately, or if it needs an operator and the latest warning did not.
    pub(crate) fn failed(&mut self, kind: ErrorKind, now: Moment) -> bool {
        let is_new = match self.latest {
            Some((known, at)) if now.since(at) < WARN_EVERY => known.is_transient() && !kind.is_transient(),
            Some((known, _)) => !self.is_open || known != kind,
            None => true,
        };
        if is_new {
            self.latest = Some((kind, now));
            self.is_open = true;
        }
        is_new
    }

    /// Whether to log the recovery: only after a warning.
    pub(crate) fn recovered(&mut self) -> bool {
        std::mem::take(&mut self.is_open)
    }
}

/// The same for one kind of event that may come again and again.
#[derive(Debug, Default)]
#[cfg(any(feature = "schedule", feature = "shards"))]
pub(crate) struct WarningLimit {
    latest: Option<Moment>,
}

#[cfg(any(feature = "schedule", feature = "shards"))]
impl WarningLimit {
    /// Whether to log this one as a warning.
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
