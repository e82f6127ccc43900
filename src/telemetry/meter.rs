//! Turns events into metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::catalog::{self, MetricLabels, Route};
use super::event::{ElectionLabels, Event, JobEvent, JobGauges, LockEvent, Name, ShardEvent};
use super::facade::Gauge;
use super::gauge_state::{ElectionState, GaugeState};

/// Belongs to the telemetry thread, which has one for each version of `metrics`: their recorders change independently.
pub(super) struct Meter {
    route: Route,
    gauges: Arc<GaugeState>,
    election_labels: ElectionLabels,
    /// The address of the recorder that has `reported` and `locks_held`.
    recorder: Option<usize>,
    /// What this client has added to the gauges so far. Other clients of the process may add to the same ones.
    reported: BTreeMap<Name, ElectionState>,
    /// What this client has set the gauges of scheduled jobs to.
    jobs: BTreeMap<Name, BTreeMap<Name, JobGauges>>,
    locks_held: u32,
    watchdog_ages: WatchdogAges,
}

/// The latest watchdog age of each election, and all ages in order.
#[derive(Default)]
struct WatchdogAges {
    ages: BTreeMap<Name, Duration>,
    ordered: BTreeSet<(Duration, Name)>,
}

impl WatchdogAges {
    fn set(&mut self, name: &Name, age: Option<Duration>) {
        if let Some(before) = self.ages.remove(name) {
            self.ordered.remove(&(before, Name::clone(name)));
        }
        if let Some(age) = age {
            self.ages.insert(Name::clone(name), age);
            self.ordered.insert((age, Name::clone(name)));
        }
    }

    fn highest(&self) -> Duration {
        self.ordered.last().map_or(Duration::ZERO, |(age, _)| *age)
    }
}

impl Meter {
    pub(super) fn new(route: Route, gauges: Arc<GaugeState>, election_labels: ElectionLabels) -> Self {
        Self {
            route,
            gauges,
            election_labels,
            recorder: None,
            reported: BTreeMap::new(),
            jobs: BTreeMap::new(),
            locks_held: 0,
            watchdog_ages: WatchdogAges::default(),
        }
    }

    /// Creates all series at the current recorder, unless it has them already.
    ///
    /// An application may install its recorder after it has built the client.
    pub(super) fn register(&mut self) {
        let address = self.route.facade.recorder();
        if self.recorder != Some(address) {
            self.recorder = Some(address);
            self.reported.clear();
            self.jobs.clear();
            self.locks_held = 0;
            catalog::register_client(&self.route);
            self.update_gauges();
        }
    }

    /// Counts lost events. The gauges get what those events had changed.
    pub(super) fn lost(&mut self, events: u64) {
        self.register();
        catalog::EVENTS_DROPPED.counter(client(&self.route), None).increment(events);
        self.update_gauges();
    }

    pub(super) fn record(&mut self, event: &Event) {
        self.register();
        if let Some(name) = event.election() {
            self.update_election(name);
        }
        if let Event::Job { name, job, .. } = event {
            self.update_job(name, job);
        }
        self.count(event);
    }

    pub(super) fn update_gauges(&mut self) {
        let mut names = self.gauges.names();
        names.extend(self.reported.keys().cloned());
        for name in names {
            self.update_election(&name);
        }
        let reported = self.jobs.iter().flat_map(|(name, jobs)| jobs.keys().map(|job| (name.clone(), job.clone())));
        for (name, job) in reported.chain(self.gauges.jobs()).collect::<BTreeSet<_>>() {
            self.update_job(&name, &job);
        }
        self.update_locks();
    }

    fn update_election(&mut self, name: &Name) {
        let current = self.gauges.election(name);
        let route = self.route.clone();
        let labels = labels(&route, self.election_labels, name);
        if !self.reported.contains_key(name) {
            if current.is_none() {
                return;
            }
            catalog::register_election(labels);
        }
        let reported = self.reported.entry(Name::clone(name)).or_default();
        let state = current.unwrap_or_default();
        update(&mut reported.leading, state.leading, || catalog::MASTER_STATUS.gauge(labels, None));
        update(&mut reported.draining, state.draining, || catalog::DRAINING.gauge(labels, None));
        update(&mut reported.paused, state.paused, || catalog::PAUSED.gauge(labels, None));
        // In a series for several elections, the pause of one would silence the alerts of all.
        if labels.name.is_some() {
            let gauge = || catalog::OPERATOR_PAUSED.gauge(labels, None);
            update(&mut reported.operator_paused, state.operator_paused, gauge);
        }
        if current.is_none() {
            self.reported.remove(name);
            self.jobs.remove(name);
            self.watchdog(name, None);
        }
    }

    fn update_job(&mut self, name: &Name, job: &Name) {
        let known = self.gauges.job(name, job);
        if known.is_none() && !self.jobs.get(name).is_some_and(|jobs| jobs.contains_key(job)) {
            return;
        }
        // A removed job must not look overdue.
        let current = known.unwrap_or_default();
        let route = self.route.clone();
        let labels = MetricLabels { job: Some(job), ..labels(&route, self.election_labels, name) };
        let jobs = self.jobs.entry(Name::clone(name)).or_default();
        if !jobs.contains_key(job) {
            catalog::register_job(labels);
        }
        let reported = jobs.entry(Name::clone(job)).or_default();
        if *reported != current && labels.name.is_some() {
            catalog::JOB_NEXT_RUN.gauge(labels, None).set(current.next_run);
            catalog::JOB_LAST_SUCCESS.gauge(labels, None).set(current.last_success);
            catalog::JOB_FAILURES.gauge(labels, None).set(current.failures);
            catalog::JOB_BEHIND.gauge(labels, None).set(u8::from(current.is_behind));
            catalog::JOB_PAUSED.gauge(labels, None).set(u8::from(current.is_paused));
        }
        *reported = current;
        if known.is_none() {
            jobs.remove(job);
        }
    }

    fn update_locks(&mut self) {
        let current = self.gauges.locks_held();
        update(&mut self.locks_held, current, || catalog::LOCKS_HELD.gauge(client(&self.route), None));
    }

    /// Elections without labels share one gauge. It shows the highest age, so that one blocked runtime is not hidden by
    /// many others.
    fn watchdog(&mut self, name: &Name, age: Option<Duration>) {
        let labels = labels(&self.route, self.election_labels, name);
        self.watchdog_ages.set(name, age);
        let age = if labels.name.is_some() { age.unwrap_or_default() } else { self.watchdog_ages.highest() };
        catalog::WATCHDOG_AGE.gauge(labels, None).set(age.as_secs_f64());
    }

    fn count(&mut self, event: &Event) {
        let (route, election_labels) = (self.route.clone(), self.election_labels);
        let labels = |name| labels(&route, election_labels, name);
        let client = client(&route);
        match event {
            Event::Requests { op, count, units } => count_requests(client, op.as_str(), *count, *units),
            Event::Lock { what, .. } => self.count_lock(what),
            Event::Job { name, job, what } => count_job(MetricLabels { job: Some(job), ..labels(name) }, what),
            Event::Shards { name, what } => count_shards(MetricLabels { name: Some(name), ..client }, what),
            Event::Elected { name, token, .. } => {
                if labels(name).name.is_some() {
                    #[allow(clippy::cast_precision_loss, reason = "a gauge is a float; exact up to 2^53 terms")]
                    catalog::FENCING_TOKEN.gauge(labels(name), None).set(*token as f64);
                }
                catalog::TRANSITIONS.counter(labels(name), Some("leader")).increment(1);
            }
            Event::Ended { name, reason, length } => {
                catalog::TERMS_ENDED.counter(labels(name), Some(reason.as_str())).increment(1);
                catalog::TERM_DURATION.histogram(labels(name)).record(length.as_secs_f64());
            }
            Event::Released { name, outcome, drain } => {
                catalog::RELEASE.counter(labels(name), Some(outcome.as_str())).increment(1);
                catalog::DRAIN.histogram(labels(name)).record(drain.as_secs_f64());
            }
            Event::Renewed { name, took, margin } => {
                catalog::RENEW_DURATION.histogram(labels(name)).record(took.as_secs_f64());
                catalog::RENEWAL_MARGIN.histogram(labels(name)).record(margin.as_secs_f64());
            }
            Event::Failed { name, kind, renewal, .. } => {
                catalog::STORE_FAILURES.counter(labels(name), Some(kind.as_str())).increment(1);
                if *renewal {
                    catalog::RENEW_FAILURES.counter(labels(name), Some(kind.as_str())).increment(1);
                }
            }
            Event::ForcedRead { name } => catalog::SLOWPATH.counter(labels(name), None).increment(1),
            Event::Ambiguous { name, resolved } => {
                catalog::AMBIGUOUS_WRITES.counter(labels(name), Some(resolved)).increment(1);
            }
            Event::Claimed { name, outcome } => {
                catalog::ACQUIRE_ATTEMPTS.counter(labels(name), Some(outcome)).increment(1);
            }
            Event::Follower { name } => catalog::TRANSITIONS.counter(labels(name), Some("follower")).increment(1),
            Event::Stopped { name } => {
                catalog::TRANSITIONS.counter(labels(name), Some("stopped")).increment(1);
                self.watchdog(name, None);
            }
            Event::Leaderless { name, time } => catalog::NO_LEADER.histogram(labels(name)).record(time.as_secs_f64()),
            Event::TokenRegressed { name, .. } => catalog::TOKEN_REGRESSIONS.counter(labels(name), None).increment(1),
            Event::CallbackFailed { name, callback, .. } => {
                catalog::CALLBACK_FAILURES.counter(labels(name), Some(callback)).increment(1);
            }
            Event::Watchdog { name, age } => self.watchdog(name, Some(*age)),
            Event::Flush { .. }
            | Event::Registered { .. }
            | Event::Gone { .. }
            | Event::ForceReleased { .. }
            | Event::Advice { .. }
            | Event::Paused { .. }
            | Event::OperatorPause { .. }
            | Event::Aborting { .. }
            | Event::Instructed { .. }
            | Event::TermNotRecorded { .. }
            | Event::Recovered { .. }
            | Event::LeaderChanged { .. }
            | Event::CheckPostponed { .. }
            | Event::TableUnchecked { .. }
            | Event::TableExpires { .. }
            | Event::TableIncompatible { .. }
            | Event::CredentialsFailed { .. } => {}
        }
    }

    /// Locks have no label for their key: there may be as many keys as orders or files.
    fn count_lock(&mut self, what: &LockEvent) {
        self.update_locks();
        let client = client(&self.route);
        match what {
            LockEvent::Acquired { .. } => catalog::LOCKS_ACQUIRED.counter(client, None).increment(1),
            LockEvent::Ended { reason, .. } => {
                catalog::LOCKS_ENDED.counter(client, Some(reason.as_str())).increment(1);
            }
            LockEvent::Released { outcome } => {
                catalog::LOCKS_RELEASED.counter(client, Some(outcome.as_str())).increment(1);
            }
            LockEvent::Failed { kind, renewal: true, .. } => {
                catalog::LOCKS_RENEW_FAILURES.counter(client, Some(kind.as_str())).increment(1);
            }
            LockEvent::Failed { renewal: false, .. } | LockEvent::Recovered => {}
        }
    }
}

fn count_requests(client: MetricLabels<'_>, operation: &'static str, count: u64, units: f64) {
    catalog::REQUESTS.counter(client, Some(operation)).increment(count);
    // Counters are whole numbers, but an eventually consistent read costs half a unit. `rate()` works for a gauge that
    // only rises, too.
    catalog::CAPACITY_UNITS.gauge(client, Some(operation)).increment(units);
}

fn count_job(labels: MetricLabels<'_>, what: &JobEvent) {
    match what {
        JobEvent::Started { late, .. } => {
            if let Some(late) = late {
                catalog::JOB_LATENESS.histogram(labels).record(late.as_secs_f64());
            }
        }
        JobEvent::Ended { outcome, took, .. } => {
            catalog::JOB_RUNS.counter(labels, Some(outcome)).increment(1);
            if let Some(took) = took {
                catalog::JOB_RUN_DURATION.histogram(labels).record(took.as_secs_f64());
            }
        }
        JobEvent::Missed { reason, number, .. } => catalog::JOB_MISSED.counter(labels, Some(reason)).increment(*number),
        JobEvent::StoreFailed { kind, .. } => {
            catalog::JOB_STORE_FAILURES.counter(labels, Some(kind.as_str())).increment(1);
        }
        JobEvent::ClockCorrected { ahead, .. } => catalog::JOB_CLOCK_ERROR.gauge(labels, None).set(*ahead),
        JobEvent::Registered
        | JobEvent::Removed
        | JobEvent::Doubtful { .. }
        | JobEvent::Replaces { .. }
        | JobEvent::Guessed { .. }
        | JobEvent::Grouped { .. }
        | JobEvent::StandsBy { .. }
        | JobEvent::Ahead { .. }
        | JobEvent::Unrecorded { .. }
        | JobEvent::Led
        | JobEvent::Recorded(_)
        | JobEvent::AttemptFailed { .. }
        | JobEvent::Postponed { .. }
        | JobEvent::Retried { .. }
        | JobEvent::Recovered => {}
    }
}

#[allow(clippy::cast_precision_loss, reason = "all are below 2^20")]
fn count_shards(labels: MetricLabels<'_>, what: &ShardEvent) {
    let add = |metric: catalog::Metric, number: usize| metric.counter(labels, None).increment(number as u64);
    match what {
        ShardEvent::Gauges(gauges) => {
            // Each time, since a recorder may have been installed meanwhile.
            catalog::register_group(labels);
            for (metric, value) in [
                (catalog::SHARDS, gauges.shards),
                (catalog::SHARDS_OWNED, gauges.owned),
                (catalog::SHARDS_UNOWNED, gauges.unowned),
                (catalog::SHARDS_IMBALANCE, gauges.imbalance),
                (catalog::SHARDS_FAILING, gauges.failing),
                (catalog::SHARDS_STALLED, gauges.stalled),
                (catalog::SHARD_MEMBER_LIMITED, gauges.is_limited.into()),
                (catalog::SHARD_CRASH_LOOP, gauges.has_crash_loop.into()),
                (catalog::SHARD_MEMBERS, gauges.members),
                (catalog::SHARD_MAP_BYTES, gauges.map_bytes),
            ] {
                metric.gauge(labels, None).set(value as f64);
            }
            catalog::OPERATOR_PAUSED.gauge(labels, None).set(gauges.paused_ratio);
        }
        ShardEvent::Started { number } => add(catalog::SHARD_STARTS, *number),
        ShardEvent::Failed { number, .. } => add(catalog::SHARD_FAILURES, *number),
        ShardEvent::Evicted { number } => add(catalog::SHARD_EVICTIONS, *number),
        ShardEvent::StoreFailed { .. } => add(catalog::SHARD_MAP_ERRORS, 1),
        ShardEvent::Joined { .. }
        | ShardEvent::Left { .. }
        | ShardEvent::Dropped { .. }
        | ShardEvent::Hung { .. }
        | ShardEvent::Limited(_)
        | ShardEvent::Missing { .. }
        | ShardEvent::Recovered => {}
    }
}

/// Adds to a gauge what has changed. `reported` follows afterwards, since a recorder that panics has not taken the
/// change.
fn update<'a, T: Copy + PartialEq + Into<f64>>(reported: &mut T, current: T, gauge: impl FnOnce() -> Gauge<'a>) {
    if *reported != current {
        gauge().increment(current.into() - (*reported).into());
        *reported = current;
    }
}

fn client(route: &Route) -> MetricLabels<'_> {
    MetricLabels { route, name: None, job: None }
}

fn labels<'a>(route: &'a Route, election_labels: ElectionLabels, name: &'a Name) -> MetricLabels<'a> {
    MetricLabels { route, name: Some(name).filter(|_| election_labels == ElectionLabels::Each), job: None }
}

#[cfg(test)]
mod tests;
