//! Checks how the shipped alerts, dashboard and alarms react to whole incidents and to normal operation.
//!
//! An alert should page only if work has stopped although no operator has paused it. Each row of the table below tests
//! a story, which is a scenario from `stories.rs`.

use std::sync::{Condvar, Mutex};

use crate::cloudwatch::fired_alarms;
use crate::replay::Verdict::{self, NoPage, Pages, Quiet, Warns};
use crate::replay::{assert_verdict, recommended_alerts};
use crate::site::REPLICAS;
use crate::stories::Kind::{self, Crontab, Election, Shards, Sidecar};
use crate::stories::{self, MINUTE, Service};

const NO_LEADER: &str = "LeaderElectionNoLeader";
const NOT_RUNNING: &str = "ShardsNotRunning";
const NO_STANDBY: Verdict = Warns("LeaderElectionNoStandby");
const ONE_FAILED: Verdict = Warns("LeaderElectionCallbackFailing");
const MEMBER_LIMITED: Verdict = Warns("ShardMemberLimited");
const REFUSED: Verdict = Warns("LeaderElectionRefused");
const PAUSED_FOR_LONG: Verdict = Warns("LeaderElectionPausedForLong");

const LEADERS_ARE_GONE: Verdict =
    Pages { alert: NO_LEADER, summary: "billing has no lasting leader. Its processes restart, or are gone." };
const WORK_FAILS: Verdict = Pages { alert: NO_LEADER, summary: "billing has no lasting leader. Its work fails." };
const WORK_FAILS_AND_EXITS: Verdict = Pages {
    alert: NO_LEADER,
    summary: "billing has no lasting leader. Its work fails. Its processes restart, or are gone.",
};
const CHECK_FAILS: Verdict = Pages {
    alert: NO_LEADER,
    summary: "billing has no lasting leader. A candidate is paused, or its --check fails. Its work fails.",
};
const TABLE_FAILS: Verdict =
    Pages { alert: NO_LEADER, summary: "billing has no lasting leader. Requests fail: unavailable." };
const JOB_FAILS: Verdict =
    Pages { alert: "ScheduledJobKeepsFailing", summary: "invoices of billing fails in one run after another." };
const MEMBERS_ARE_GONE: Verdict = Pages {
    alert: NOT_RUNNING,
    summary: "No process keeps a shard of billing running. Its processes restart, or are gone.",
};
const SHARDS_FAIL: Verdict =
    Pages { alert: NOT_RUNNING, summary: "No process keeps a shard of billing running. Its work fails." };
const MAP_FAILS: Verdict =
    Pages { alert: NOT_RUNNING, summary: "No process keeps a shard of billing running. Requests fail." };

macro_rules! table {
    ($($test:ident: $replicas:literal $kind:ident, $story:ident => $verdict:expr, $alarms:expr;)+) => {$(
        #[test]
        fn $test() {
            judge(stringify!($test), $kind, $replicas, stories::$story, $verdict, &$alarms);
        }
    )+};
}

// Each row is a test. Its columns are the test's name, the number and kind of the replicas, and a scenario from
// `stories.rs`. After the arrow follow the expected alerts of Prometheus, and the expected alarms of CloudWatch.
table! {
    election_crash_at_once:     2 Election, processes_crash_at_once                => LEADERS_ARE_GONE,     ["no-leader"];
    election_crash_after_20_s:  2 Election, processes_crash_after_20_s_of_work     => LEADERS_ARE_GONE,     ["no-leader"];
    election_fails_at_once:     2 Election, command_fails_at_once                  => WORK_FAILS_AND_EXITS, ["no-leader"];
    election_exits_after_20_s:  2 Election, command_fails_after_20_s_and_run_exits => LEADERS_ARE_GONE,     ["no-leader"];
    election_fails_after_20_s:  2 Election, command_fails_after_20_s               => WORK_FAILS,           ["work-failing"];
    election_check_fails:       2 Election, check_of_run_fails                     => WORK_FAILS,           ["work-failing"];
    sidecar_check_fails:        2 Sidecar,  check_of_serve_fails                   => CHECK_FAILS,          ["no-leader"];
    election_gone:              2 Election, all_replicas_are_gone                  => LEADERS_ARE_GONE,     ["no-leader"];
    election_outage:            2 Election, outage                                 => TABLE_FAILS,          ["no-leader"];
    election_pause_in_outage:   2 Election, outage_and_then_pause                  => TABLE_FAILS,          ["no-leader"];
    election_outage_in_pause:   2 Election, pause_and_then_outage                  => TABLE_FAILS,          ["no-leader"];
    election_one_crashes:       2 Election, one_replica_keeps_crashing             => NO_STANDBY,           [];
    election_one_fails:         2 Election, work_fails_on_one_replica              => ONE_FAILED,           [];
    election_one_denied:        2 Election, one_replica_is_denied                  => REFUSED,              [];
    election_standby_gone:      2 Election, last_standby_is_gone                   => NO_STANDBY,           [];
    election_forgotten_pause:   2 Election, forgotten_pause                        => PAUSED_FOR_LONG,      ["paused"];
    election_planned_pause:     2 Election, planned_pause                          => Quiet,                [];
    election_rolling_deploy:    2 Election, rolling_deploy                         => Quiet,                [];
    election_deploy_with_gap:   2 Election, deploy_with_a_gap                      => Quiet,                [];
    election_failover:          2 Election, failover                               => Quiet,                [];
    election_of_one_replica:    1 Election, only_replica_is_deployed               => Quiet,                [];
    election_of_short_work:     2 Election, command_succeeds_after_20_s            => NoPage,               [];

    crontab_crash_at_once:      2 Crontab,  processes_crash_at_once                => LEADERS_ARE_GONE,     ["no-leader"];
    crontab_crash_after_20_s:   2 Crontab,  processes_crash_after_20_s_of_work     => LEADERS_ARE_GONE,     ["no-leader"];
    crontab_job_always_fails:   2 Crontab,  job_always_fails                       => JOB_FAILS,            ["job-failing"];
    crontab_outage:             2 Crontab,  outage                                 => TABLE_FAILS,          ["no-leader"];
    crontab_outage_in_pause:    2 Crontab,  pause_and_then_outage                  => TABLE_FAILS,          ["no-leader"];
    crontab_one_crashes:        2 Crontab,  one_replica_keeps_crashing             => NO_STANDBY,           [];
    crontab_standby_gone:       2 Crontab,  last_standby_is_gone                   => NO_STANDBY,           [];
    crontab_forgotten_pause:    2 Crontab,  forgotten_pause                        => PAUSED_FOR_LONG,      ["paused"];
    crontab_planned_pause:      2 Crontab,  planned_pause                          => Quiet,                [];
    crontab_rolling_deploy:     2 Crontab,  rolling_deploy                         => Quiet,                [];
    crontab_failover:           2 Crontab,  failover                               => Quiet,                [];
    crontab_of_one_replica:     1 Crontab,  only_replica_is_deployed               => Quiet,                [];
    crontab_job_fails_once:     2 Crontab,  job_fails_once                         => NoPage,               ["job-failing"];
    crontab_job_paused:         2 Crontab,  paused_job_and_then_short_outage       => NoPage,               [];

    shards_crash_at_once:       2 Shards,   processes_crash_at_once                => MEMBERS_ARE_GONE,     ["no-leader"];
    shards_crash_after_20_s:    2 Shards,   processes_crash_after_20_s_of_work     => MEMBERS_ARE_GONE,     ["no-leader"];
    shards_fail_at_once:        2 Shards,   shards_fail_at_once                    => SHARDS_FAIL,          ["work-failing"];
    shards_fail_after_a_while:  2 Shards,   shards_fail_after_a_while              => SHARDS_FAIL,          ["work-failing"];
    shards_check_fails:         2 Shards,   check_of_shards_fails                  => SHARDS_FAIL,          ["work-failing"];
    shards_gone:                2 Shards,   all_replicas_are_gone                  => MEMBERS_ARE_GONE,     ["no-leader"];
    shards_outage:              2 Shards,   outage                                 => MAP_FAILS,            ["no-leader"];
    shards_outage_in_pause:     2 Shards,   pause_and_then_outage                  => MAP_FAILS,            ["no-leader"];
    shards_one_crashes:         2 Shards,   one_replica_keeps_crashing             => NO_STANDBY,           [];
    shards_one_fails:           2 Shards,   work_fails_on_one_replica              => MEMBER_LIMITED,       [];
    shards_one_denied:          2 Shards,   one_replica_is_denied                  => NO_STANDBY,           [];
    shards_standby_gone:        2 Shards,   last_standby_is_gone                   => NO_STANDBY,           [];
    shards_forgotten_pause:     2 Shards,   forgotten_pause                        => PAUSED_FOR_LONG,      ["paused"];
    shards_planned_pause:       2 Shards,   planned_pause                          => Quiet,                [];
    shards_rolling_deploy:      2 Shards,   rolling_deploy                         => Quiet,                [];
    shards_deploy_with_gap:     2 Shards,   deploy_with_a_gap                      => Quiet,                [];
    shards_failover:            2 Shards,   failover                               => Quiet,                [];
    shards_of_one_replica:      1 Shards,   only_replica_is_deployed               => Quiet,                [];
}

/// The number of tests from the table above that are running now.
static RUNNING_ROWS: Mutex<usize> = Mutex::new(0);
static ROW_ENDED: Condvar = Condvar::new();
/// Limits how many tests of `table!` run concurrently. These tests rarely sleep, so more of them would overload a slow
/// machine and make replicas lose their leases.
const MAX_RUNNING_ROWS: usize = 6;

/// Each running test of `table!` holds one of [`MAX_RUNNING_ROWS`] permits.
struct Permit;

impl Permit {
    fn acquire() -> Self {
        let running = RUNNING_ROWS.lock().unwrap();
        let mut running = ROW_ENDED.wait_while(running, |running| *running >= MAX_RUNNING_ROWS).unwrap();
        *running += 1;
        Self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *RUNNING_ROWS.lock().unwrap() -= 1;
        ROW_ENDED.notify_one();
    }
}

/// Records the metrics of a service that is healthy, goes through the scenario `story`, and recovers. Checks that
/// Prometheus alerts as `verdict` says, and that exactly `alarms` fire in CloudWatch.
fn judge(row: &str, kind: Kind, replicas: usize, story: fn(&mut Service), verdict: Verdict, alarms: &[&str]) {
    let _permit = Permit::acquire();
    let mut service = Service::new(kind);
    for owner in &REPLICAS[..replicas] {
        service.start(owner);
    }
    service.work_for(3 * MINUTE);
    let healthy_seconds = 0..service.now();
    // `LeaderElectionNoStandby` warns only if the service has had a second replica for ten minutes. The alerts that
    // page need no such history.
    let further_healthy_time = if matches!(verdict, Pages { .. }) { 2 * MINUTE } else { 8 * MINUTE };
    service.record_for(further_healthy_time);

    let story_start = service.now();
    story(&mut service);
    let story_seconds = story_start..service.now();

    // An alert that pages must stop firing when healthy replicas are back.
    service.kill_all();
    service.replay(&healthy_seconds, &REPLICAS);

    assert_verdict(row, &service, &story_seconds, verdict);
    assert_eq!(Vec::from_iter(fired_alarms(&service, &story_seconds)), alarms);
}

#[test]
fn alerts_that_the_manual_recommends_first_are_those_that_page() {
    let recommended = recommended_alerts();

    for verdict in [LEADERS_ARE_GONE, JOB_FAILS, MEMBERS_ARE_GONE] {
        let Pages { alert, .. } = verdict else { panic!("{verdict:?} is no page") };
        assert!(recommended.iter().any(|name| name == alert), "{alert} is not among {recommended:?}");
    }
}
