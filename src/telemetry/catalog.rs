//! All metrics: kind, name, labels, unit and meaning. A test compares them with `docs/observability.md`.
//!
//! Some details are too long for the help texts:
//!
//! - The time without a leader starts at the release, at the loss of this process' own term, or when a dead leader's
//!   lease expires.
//! - A claim is `refused` if another candidate was faster, and `failed` if no usable response came.
//! - A heartbeat that counts as failed because it was slow still renews the lease when its response arrives.
//! - The label `callback` has the name of the callback, or `run` for the work that is passed to `Elector::run`.
//! - A run of a job counts once, when its last attempt has ended. Its duration is measured on the last attempt, and its
//!   lateness on the first. A run that an operator requests is never late.
//! - A run is `interrupted` if its leader crashed or lost the lease.

use smallvec::SmallVec;

use super::event::{CALLBACKS, MISSED, Name, RUN_OUTCOMES};
use super::facade::{Counter, Facade, Gauge, Histogram, Kind, Series, Text, Unit};
use crate::error::ErrorKind;
use crate::protocol::{EndReason, ReleaseOutcome};
use crate::store::Op;

/// The possible values of a label. All are known in advance, so every series exists at 0 from the start.
/// Otherwise Prometheus' `increase()` would miss the first event of a series.
#[derive(Debug, Clone, Copy)]
enum LabelValues {
    Reasons,
    Outcomes,
    /// The error kinds of failed requests.
    RequestKinds,
    /// The error kinds of failed requests and of unusable records.
    StoreKinds,
    Ops,
    Callbacks,
    Roles,
    Claims,
    Resolutions,
    RunOutcomes,
    Missed,
}

impl LabelValues {
    fn all(self) -> Vec<&'static str> {
        let requests = ErrorKind::OF_REQUESTS.iter().map(|kind| kind.as_str());
        match self {
            Self::Reasons => EndReason::ALL.iter().map(|reason| reason.as_str()).collect(),
            Self::Outcomes => ReleaseOutcome::ALL.iter().map(|outcome| outcome.as_str()).collect(),
            Self::RequestKinds => requests.collect(),
            Self::StoreKinds => requests.chain(ErrorKind::OF_RECORDS.iter().map(|kind| kind.as_str())).collect(),
            Self::Ops => Op::ALL.iter().map(|op| op.as_str()).collect(),
            Self::Callbacks => CALLBACKS.to_vec(),
            Self::Roles => vec!["leader", "follower", "stopped"],
            Self::Claims => vec!["acquired", "refused", "failed"],
            Self::Resolutions => vec!["applied"],
            Self::RunOutcomes => RUN_OUTCOMES.to_vec(),
            Self::Missed => MISSED.to_vec(),
        }
    }
}

/// Whether a metric describes a client, an election or a job. The scope decides which labels the metric has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Client,
    /// The metric has the label `name`.
    Election,
    /// The metric has the labels `name` and `job_name`. The second is not called `job`, because Prometheus sets that label.
    Job,
}

impl Scope {
    const fn of(label: &str) -> Self {
        match label.as_bytes() {
            b"name" => Self::Election,
            b"job_name" => Self::Job,
            _ => Self::Client,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Metric {
    kind: Kind,
    name: &'static str,
    scope: Scope,
    /// The name and the possible values of the label that this metric has in addition to the labels of its scope.
    label: Option<(&'static str, LabelValues)>,
    unit: Unit,
    help: &'static str,
}

macro_rules! catalog {
    ($($metric:ident: $kind:ident $name:literal [$($scope:ident)? $(; $label:ident = $values:ident)?] $unit:ident, $help:literal;)+) => {
        $(pub(super) const $metric: Metric = Metric {
            kind: Kind::$kind,
            name: $name,
            scope: Scope::of(stringify!($($scope)?)),
            label: [$(Some((stringify!($label), LabelValues::$values)),)? None][0],
            unit: Unit::$unit,
            help: $help,
        };)+
        const ALL: &[Metric] = &[$($metric),+];
    };
}

catalog! {
    MASTER_STATUS: Gauge "leader_election_master_status" [name] Count, "1 while this process leads, else 0";
    DRAINING: Gauge "leader_election_draining" [name] Count, "1 from a planned end of this process's term until its release, else 0";
    FENCING_TOKEN: Gauge "leader_election_fencing_token" [name] Count, "Fencing token of the latest term of this process; 0 before its first";
    PAUSED: Gauge "leader_election_paused" [name] Count, "1 while this process is paused, else 0";
    OPERATOR_PAUSED: Gauge "leader_election_operator_paused_ratio" [name] Count, "Share of the work that an operator has paused: 1 for an election, from 0 to 1 for shards; 0 while this process cannot read the table";
    WATCHDOG_AGE: Gauge "leader_election_watchdog_age_seconds" [name] Seconds, "Time since the runtime that runs the work last made progress";
    TRANSITIONS: Counter "leader_election_transitions_total" [name; to = Roles] Count, "Changes of role, by new role";
    TERMS_ENDED: Counter "leader_election_terms_ended_total" [name; reason = Reasons] Count, "Terms that ended, by reason";
    RELEASE: Counter "leader_election_release_total" [name; outcome = Outcomes] Count, "Releases, by outcome";
    ACQUIRE_ATTEMPTS: Counter "leader_election_acquire_attempts_total" [name; outcome = Claims] Count, "Claims, by outcome";
    RENEW_FAILURES: Counter "leader_election_renew_failures_total" [name; kind = RequestKinds] Count, "Heartbeats that failed or were late, by kind of failure";
    STORE_FAILURES: Counter "leader_election_store_failures_total" [name; kind = StoreKinds] Count, "Failed requests, including heartbeats, and unusable records, by kind";
    AMBIGUOUS_WRITES: Counter "leader_election_ambiguous_writes_total" [name; resolved = Resolutions] Count, "Writes without a response whose result was found later, by result";
    SLOWPATH: Counter "leader_election_slowpath_total" [name] Count, "Reads that were needed because too many writes had no response";
    TOKEN_REGRESSIONS: Counter "leader_election_token_regressions_total" [name] Count, "How often the record's fencing token was found to have decreased";
    CALLBACK_FAILURES: Counter "leader_election_callback_failures_total" [name; callback = Callbacks] Count, "Work and callbacks that failed, panicked or did not return in time";
    RENEW_DURATION: Histogram "leader_election_renew_duration_seconds" [name] Seconds, "From the send of a successful heartbeat to its response";
    RENEWAL_MARGIN: Histogram "leader_election_renewal_margin_seconds" [name] Seconds, "Validity left when a heartbeat succeeded";
    TERM_DURATION: Histogram "leader_election_term_duration_seconds" [name] Seconds, "Length of an ended term";
    DRAIN: Histogram "leader_election_drain_seconds" [name] Seconds, "From the end of a term to the end of its release";
    NO_LEADER: Histogram "leader_election_no_leader_seconds" [name] Seconds, "Time between two leaders, as this process observed it";
    REQUESTS: Counter "leader_election_requests_total" [; op = Ops] Count, "Requests that had a response, by operation";
    CAPACITY_UNITS: Gauge "leader_election_capacity_units_total" [; op = Ops] Count, "Capacity units consumed, by operation; only rises";
    EVENTS_DROPPED: Counter "leader_election_events_dropped_total" [] Count, "Events missing from a metric or a trace, because a recorder or subscriber was too slow or panicked";
    LOCKS_HELD: Gauge "dynamodb_locks_held" [] Count, "Plain locks that this process holds";
    LOCKS_ACQUIRED: Counter "dynamodb_locks_acquired_total" [] Count, "Plain locks acquired";
    LOCKS_ENDED: Counter "dynamodb_locks_ended_total" [; reason = Reasons] Count, "Plain locks that ended, by reason";
    LOCKS_RELEASED: Counter "dynamodb_locks_released_total" [; outcome = Outcomes] Count, "Releases of plain locks, by outcome";
    LOCKS_RENEW_FAILURES: Counter "dynamodb_locks_renew_failures_total" [; kind = RequestKinds] Count, "Heartbeats of plain locks that failed or were late, by kind of failure";
    SHARDS: Gauge "leader_election_shards" [name] Count, "Shards of the group";
    SHARDS_OWNED: Gauge "leader_election_shards_owned" [name] Count, "Shards that this process owns";
    SHARDS_UNOWNED: Gauge "leader_election_shards_unowned" [name] Count, "Shards of the group that have no owner and are not paused";
    SHARDS_IMBALANCE: Gauge "leader_election_shards_imbalance" [name] Count, "Shards of the group that their owners still have to give away";
    SHARDS_FAILING: Gauge "leader_election_shards_failing" [name] Count, "Shards of this process whose work has failed, and has neither succeeded nor run for a minute since";
    SHARDS_STALLED: Gauge "leader_election_shards_stalled" [name] Count, "Shards of this process that fail soon after each start, keep crashing their owners, or have exceeded the stall timeout";
    SHARD_MEMBER_LIMITED: Gauge "leader_election_shard_member_limited" [name] Count, "1 while this process takes fewer shards, because work has kept failing on it";
    SHARD_CRASH_LOOP: Gauge "leader_election_shard_crash_loop" [name] Count, "1 while members of the group keep crashing";
    SHARD_MEMBERS: Gauge "leader_election_shard_members" [name] Count, "Members of the group; 0 while this process is none";
    SHARD_MAP_BYTES: Gauge "leader_election_shard_map_bytes" [name] Bytes, "Size of the map, 65,536 at most";
    SHARD_STARTS: Counter "leader_election_shard_starts_total" [name] Count, "Starts of work, after a move or in place";
    SHARD_FAILURES: Counter "leader_election_shard_failures_total" [name] Count, "Work that failed or panicked before it was cancelled";
    SHARD_EVICTIONS: Counter "leader_election_shard_evictions_total" [name] Count, "Members that this process removed after the end of their leases";
    SHARD_MAP_ERRORS: Counter "leader_election_shard_map_errors_total" [name] Count, "Failed requests for the map or a slot, and unusable maps";
    JOB_RUNS: Counter "scheduled_job_runs_total" [job_name; outcome = RunOutcomes] Count, "Runs of a scheduled job that ended, by outcome";
    JOB_MISSED: Counter "scheduled_job_missed_total" [job_name; reason = Missed] Count, "Occurrences that never run, by reason";
    JOB_STORE_FAILURES: Counter "scheduled_job_store_failures_total" [job_name; kind = StoreKinds] Count, "Failed requests for the record of a job, by kind";
    JOB_LATENESS: Histogram "scheduled_job_lateness_seconds" [job_name] Seconds, "Time between the due time of an occurrence and its start";
    JOB_RUN_DURATION: Histogram "scheduled_job_run_duration_seconds" [job_name] Seconds, "Length of the last attempt of an ended run, unless it was interrupted";
    JOB_LAST_SUCCESS: Gauge "scheduled_job_last_success_timestamp_seconds" [job_name] Seconds, "When the last successful run ended, as this process knows from its terms; 0 if it knows none";
    JOB_FAILURES: Gauge "scheduled_job_consecutive_failures" [job_name] Count, "Runs in a row that have not succeeded, as this process knew it when it led last";
    JOB_BEHIND: Gauge "scheduled_job_behind" [job_name] Count, "1 if an occurrence was late or overlapping and no run has succeeded since, as this process knew it when it led last";
    JOB_PAUSED: Gauge "scheduled_job_paused" [job_name] Count, "1 if the job is paused; 0 unless this process leads and can read the schedule";
    JOB_CLOCK_ERROR: Gauge "scheduled_job_clock_error_seconds" [name] Seconds, "How far this host's clock was ahead of the store's when this process led last; 0 if less than 2 s";
    JOB_NEXT_RUN: Gauge "scheduled_job_next_run_timestamp_seconds" [job_name] Seconds, "When the job is due next, as this process knew it when it led last; 0 while scheduled_job_paused is 1";
}

/// The table of the client whose metrics a meter records, and the version of the crate `metrics` that the meter reports to.
#[derive(Debug, Clone)]
pub(super) struct Route {
    pub(super) table: Name,
    pub(super) facade: Facade,
}

/// The labels of a value. `name` is absent for metrics of the client, and where elections have no labels.
#[derive(Debug, Clone, Copy)]
pub(super) struct MetricLabels<'a> {
    pub(super) route: &'a Route,
    pub(super) name: Option<&'a Name>,
    pub(super) job: Option<&'a Name>,
}

impl Metric {
    fn series<'a>(self, labels: MetricLabels<'a>, value: Option<&'static str>) -> Series<'a> {
        let mut pairs = SmallVec::new();
        if self.scope != Scope::Client
            && let Some(election) = labels.name
        {
            pairs.push(("name", Text::Shared(election)));
        }
        if self.scope == Scope::Job
            && let Some(job) = labels.job
        {
            pairs.push(("job_name", Text::Shared(job)));
        }
        if let (Some((label, _)), Some(value)) = (self.label, value) {
            pairs.push((label, Text::Fixed(value)));
        }

        // Every series has the label `table`, because elections with the same name in two tables are unrelated.
        pairs.push(("table", Text::Shared(&labels.route.table)));
        Series { facade: labels.route.facade, name: self.name, labels: pairs }
    }

    fn is_of_group(self) -> bool {
        self.name.starts_with("leader_election_shard")
    }

    pub(super) fn counter<'a>(self, labels: MetricLabels<'a>, value: Option<&'static str>) -> Counter<'a> {
        Counter(self.series(labels, value))
    }

    pub(super) fn gauge<'a>(self, labels: MetricLabels<'a>, value: Option<&'static str>) -> Gauge<'a> {
        Gauge(self.series(labels, value))
    }

    pub(super) fn histogram(self, labels: MetricLabels<'_>) -> Histogram<'_> {
        Histogram(self.series(labels, None))
    }

    /// Creates all series of this metric. It adds 0 to them instead of setting them to 0, because another client of this
    /// process may already have recorded values in the same series.
    fn register(self, labels: MetricLabels<'_>) {
        let values: Vec<_> = match self.label {
            Some((_, values)) => values.all().into_iter().map(Some).collect(),
            None => vec![None],
        };
        for value in values {
            match self.kind {
                Kind::Counter => self.counter(labels, value).increment(0),
                Kind::Gauge => self.gauge(labels, value).increment(0.0),
                Kind::Histogram => self.histogram(labels).create(),
            }
        }
    }
}

/// Describes all metrics, and creates the series of a client.
pub(super) fn register_client(route: &Route) {
    let labels = MetricLabels { route, name: None, job: None };
    for metric in ALL {
        route.facade.describe(metric.name, metric.kind, metric.unit, metric.help);
    }
    register_where(labels, |metric| metric.scope == Scope::Client);
}

/// Creates the series of an election.
pub(super) fn register_election(labels: MetricLabels<'_>) {
    register_where(labels, |metric| match metric.name {
        // Without the label `name`, all elections would share one series, whose value would be meaningless.
        name if name == FENCING_TOKEN.name || name == OPERATOR_PAUSED.name => labels.name.is_some(),
        // `register_job` creates this series, because most elections have no schedule.
        name if name == JOB_CLOCK_ERROR.name => false,
        _ => metric.scope == Scope::Election && !metric.is_of_group(),
    });
}

/// Creates the series of a group of shards.
pub(super) fn register_group(labels: MetricLabels<'_>) {
    register_where(labels, |metric| metric.is_of_group());
}

/// Creates the series of a scheduled job, and the clock error series of the job's schedule.
pub(super) fn register_job(labels: MetricLabels<'_>) {
    JOB_CLOCK_ERROR.register(labels);

    // Without the label `name`, jobs have no gauges, because jobs of several elections would overwrite each other's values.
    let has_gauges = labels.name.is_some();
    register_where(labels, |metric| metric.scope == Scope::Job && (has_gauges || metric.kind != Kind::Gauge));
}

/// Creates the series of each metric that `is_selected` accepts.
fn register_where(labels: MetricLabels<'_>, is_selected: impl Fn(&Metric) -> bool) {
    for metric in ALL {
        if is_selected(metric) {
            metric.register(labels);
        }
    }
}
