//! The life cycle that each deployment template in `packaging/` goes through on each platform, such as systemd.

use std::time::{Duration, Instant};

use crate::print_measurement;
use crate::site::{Partition, Report, Site, uptime};

/// The releases of the application. The worker of the second release ignores SIGTERM.
pub(crate) const FIRST_RELEASE: u32 = 1;
pub(crate) const SECOND_RELEASE: u32 = 2;

/// The number of replicas in each deployment template in `packaging/`.
pub(crate) const REPLICAS: usize = 2;

/// The number of shards that the deployment template `packaging/shards` configures.
const SHARDS: usize = 16;

/// A crontab whose job writes [`Report`]s in which `work` is `reloaded`.
pub(crate) const NEW_CRONTAB: &str = "* * * * * * * JOB=reloaded /app/worker 10";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Template {
    Worker,
    Cron,
    Shards,
    Sidecar,
}

impl Template {
    pub(crate) const ALL: [Self; 4] = [Self::Worker, Self::Cron, Self::Shards, Self::Sidecar];

    /// The template's name, which is also its folder in `packaging/`. The files of `Worker` are in `packaging/` itself.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Cron => "cron",
            Self::Shards => "shards",
            Self::Sidecar => "sidecar",
        }
    }

    /// How many workers are active concurrently across all replicas: one per shard, or only the leader's.
    fn work_units(self) -> usize {
        if self == Self::Shards { SHARDS } else { 1 }
    }
}

/// The replicas that a platform, such as systemd or Kubernetes, runs from a deployment template.
pub(crate) trait Replicas {
    /// Starts a release, which replaces any earlier release. Returns when the platform considers the rollout complete.
    fn deploy(&mut self, release: u32);
    /// Sends SIGKILL to `dynamo-elector` on this host. The platform then restarts the replica.
    fn kill(&mut self, host: &str);
    /// Makes each replica load [`NEW_CRONTAB`].
    fn reload(&self);
    /// Stops all replicas, and returns when they have ended.
    fn stop(&mut self);
}

/// Takes the replicas through a start, a rollout, `kill -9`, a network partition, a crontab reload and a stop. Returns
/// how long the kill interrupted the work.
pub(crate) fn run_life_cycle(template: Template, site: &Site, replicas: &mut impl Replicas) -> Duration {
    let work_units = template.work_units();
    replicas.deploy(FIRST_RELEASE);
    site.wait_for_reports("the first release", work_units, |_| true);

    let rollout_at = uptime();
    let rollout = Instant::now();
    replicas.deploy(SECOND_RELEASE);
    let before_kill =
        site.wait_for_reports("the second release", work_units, |report| report.release == SECOND_RELEASE);
    let length = rollout.elapsed();
    print_measurement(&format!(
        "rollout in {length:.1?}, at most {:?} without work",
        site.longest_gap_since(rollout_at)
    ));

    let killed_at = uptime();
    let killed_host = &before_kill[0].host;
    replicas.kill(killed_host);
    let is_of_killed_term = |report: &Report| {
        let mut killed_terms = before_kill.iter().filter(|old| old.host == *killed_host);
        killed_terms.any(|old| old.work == report.work && old.fencing_token == report.fencing_token)
    };
    let after_kill = site.wait_for_reports("new terms", work_units, |report| !is_of_killed_term(report));
    let failover = site.longest_gap_since(killed_at);
    print_measurement(&format!("kill -9, {failover:?} without work"));

    let partitioned_at = uptime();
    let partitioned = after_kill[0].origin;
    site.set_partition(Partition::Replica(partitioned));
    site.wait_for_reports("the other replica", work_units, |report| report.origin != partitioned);
    site.set_partition(Partition::None);
    print_measurement(&format!("cut from the table, {:?} without work", site.longest_gap_since(partitioned_at)));

    if template == Template::Cron {
        replicas.reload();
        site.wait_for_report("the new job", |report| report.work == "reloaded");
    }

    let stop = Instant::now();
    replicas.stop();
    print_measurement(&format!("stop in {:.1?}", stop.elapsed()));

    site.assert_no_overlap_or_denial();
    assert_leases_were_released(template, site);
    failover
}

/// Checks that the platform's grace period was long enough to release the leases, although the worker ignores SIGTERM.
#[track_caller]
fn assert_leases_were_released(template: Template, site: &Site) {
    // An election has one lease, whereas each member of a group of shards has its own.
    let leases = if template == Template::Shards { REPLICAS } else { 1 };

    let listed = site.aws.table.run("list --all --json").ok().json();
    let released = listed["records"].as_array().unwrap().iter().filter(|record| record["state"] == "released").count();
    assert!(released >= leases, "{released} of {leases} leases were released: {listed}");
}
