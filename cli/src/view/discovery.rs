//! Decides when `ui` and `top` look for names that they don't know yet.
//!
//! A scan is the only way to find all names, and it is expensive on a large table. So only a small table is scanned more
//! often while somebody looks at it. On any table, a name that somebody has asked for is read directly.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::read_progress::{Patience, ReadProgress};
use super::scan::{MAX_EXTRA_RECORDS, Scanner};
use crate::output::format_duration;

/// A scan that consumes at most this many read units is cheap. Cheap scans stay within the budget of the regular scans.
const MAX_CHEAP_UNITS: f64 = 15.0;
/// While somebody looks, a cheap scan is repeated this many times as often as `--scan-every` says.
const SPEEDUP: u32 = 20;
pub(super) const MIN_SCAN_PERIOD: Duration = Duration::from_secs(1);
/// A cheap scan that has failed is repeated after this time at the latest, because the view is unknown until then.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Longer delays are shortened to this one, so that adding them to a time can't overflow.
const MAX_DELAY: Duration = Duration::from_secs(365 * 86_400);
/// Somebody counts as looking for this long after a request. An open page makes a request every second.
const LOOK_DURATION: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Discovery {
    pub(super) progress: ReadProgress,
    /// `None` until the first scan has ended, and in a view that does not scan.
    plan: watch::Sender<Option<ScanPlan>>,
    last_look: watch::Sender<Option<Instant>>,
    missing_names: Mutex<BTreeSet<String>>,
}

/// When the next scan is due.
#[derive(Debug, Clone, Copy)]
struct ScanPlan {
    due: Instant,
    /// An earlier time, which applies while somebody looks. `None` unless the last scan was cheap and has succeeded.
    due_if_watched: Option<Instant>,
    /// The read units of the last successful scan, and the regular delay between such scans.
    cost: Option<(f64, Duration)>,
    /// When the last successful scan has ended.
    succeeded: Option<Instant>,
}

impl Discovery {
    /// Notes that somebody looks at the view.
    pub(crate) fn look(&self) {
        self.last_look.send_replace(Some(Instant::now()));
    }

    /// Whether somebody looks at the view.
    pub(super) fn is_watched(&self) -> bool {
        is_recent(*self.last_look.borrow())
    }

    /// Like [`look`](Self::look), but also waits for the scan that this makes due, if any.
    pub(crate) async fn refresh(&self) {
        let mut plans = self.plan.subscribe();
        let due = plans.borrow().and_then(|plan| plan.due_if_watched);
        self.look();
        if due.is_some_and(|due| due <= Instant::now()) {
            _ = plans.changed().await;
        }
    }

    /// Notes that somebody waits for an election, a schedule or a group with this name.
    pub(crate) fn look_for(&self, name: &str) {
        let mut names = self.missing_names.lock();
        // The internal records have `#` in their names, and only a scan can tell them from a user's locks.
        if names.len() < MAX_EXTRA_RECORDS && !name.contains('#') {
            names.insert(name.to_owned());
        }
    }

    pub(super) fn take_missing_names(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.missing_names.lock())
    }

    /// Plans the scan after the one that `scanner` has just ended. `period` is the value of `--scan-every`.
    pub(super) fn plan_next_scan(&self, scanner: &mut Scanner, period: Duration, has_succeeded: bool) {
        let now = Instant::now();
        let regular_delay = scanner.pause(period);
        let is_cheap = scanner.units <= MAX_CHEAP_UNITS;

        let mut delay = scanner.next_recheck().map_or(regular_delay, |recheck| recheck.min(regular_delay));
        let mut due_if_watched = None;
        if is_cheap && has_succeeded {
            due_if_watched = now.checked_add((period / SPEEDUP).max(MIN_SCAN_PERIOD));
        } else if is_cheap {
            delay = delay.min(RETRY_DELAY);
        }

        let cost = if has_succeeded { Some((scanner.units, regular_delay)) } else { self.cost() };
        let succeeded = if has_succeeded { Some(now) } else { self.last_success() };
        self.plan.send_replace(Some(ScanPlan { due: now + delay.min(MAX_DELAY), due_if_watched, cost, succeeded }));
    }

    pub(super) async fn until_scan_is_due(&self) {
        let Some(plan) = *self.plan.borrow() else { return };
        let Some(due_if_watched) = plan.due_if_watched.filter(|early| *early < plan.due) else {
            return sleep_until(plan.due).await;
        };

        sleep_until(due_if_watched).await;
        let mut looks = self.last_look.subscribe();
        let somebody_looks = looks.wait_for(|look| is_recent(*look));
        drop(tokio::time::timeout_at(plan.due, somebody_looks).await);
    }

    /// After how long the next scan is overdue. The scan of a large table may take any time.
    pub(super) fn scan_patience(&self) -> Patience {
        let is_small = self.plan.borrow().is_some_and(|plan| plan.due_if_watched.is_some());
        if is_small { Patience::ONE_REQUEST } else { Patience::UNLIMITED }
    }

    /// A sentence that says how often the table is scanned, and what that costs. `None` if no scan has succeeded.
    pub(crate) fn scan_text(&self) -> Option<String> {
        let (units, delay) = self.cost()?;
        let per_day = units * 86_400.0 / delay.as_secs_f64();
        let period = format_duration(delay);
        let more_often = if units <= MAX_CHEAP_UNITS { ", and more often while a page is open" } else { "" };
        Some(format!(
            "New names and free locks are checked by a table scan every {period} ({per_day:.0} read units per day)\
             {more_often}."
        ))
    }

    fn cost(&self) -> Option<(f64, Duration)> {
        self.plan.borrow().and_then(|plan| plan.cost)
    }

    /// `None` if no scan has succeeded.
    pub(super) fn scan_age(&self) -> Option<Duration> {
        self.last_success().map(|at| at.elapsed())
    }

    fn last_success(&self) -> Option<Instant> {
        self.plan.borrow().and_then(|plan| plan.succeeded)
    }
}

fn is_recent(look: Option<Instant>) -> bool {
    look.is_some_and(|look| look.elapsed() < LOOK_DURATION)
}
