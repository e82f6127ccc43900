//! Deprecated names of metrics. Each value is recorded under both names, so that existing alerts go on working.
//! The command line does not export the deprecated names.

/// The former name of a metric, if it had one.
pub(super) fn of_metric(name: &'static str) -> Option<&'static str> {
    Some(match name {
        "leader_election_watchdog_age_seconds" => "leader_election_beacon_age_seconds",
        "leader_election_no_leader_seconds" => "leader_election_leaderless_seconds",
        "leader_election_terms_ended_total" => "leader_election_lost_total",
        "leader_election_renewal_margin_seconds" => "leader_election_margin_seconds",
        "leader_election_term_duration_seconds" => "leader_election_tenure_seconds",
        "dynamodb_locks_held" => "locks_held",
        "dynamodb_locks_acquired_total" => "locks_acquired_total",
        "dynamodb_locks_ended_total" => "locks_ended_total",
        "dynamodb_locks_released_total" => "locks_released_total",
        "dynamodb_locks_renew_failures_total" => "locks_renew_failures_total",
        _ => return None,
    })
}

/// The former spelling of a label's value, which the metrics with former names keep using.
pub(super) fn of_value(value: &'static str) -> &'static str {
    match value {
        "handed_off" => "handed_over",
        "max_term" => "max_tenure",
        "unresponsive" => "silent",
        "table_incompatible" => "table_unfit",
        same => same,
    }
}
