//! The scenarios that `incidents.rs` tests. Each scenario begins with replicas that have worked for a while.
//!
//! All durations are simulated seconds: a [`Recording`] scrapes the metrics of real processes, and treats the values as
//! lasting for the given duration.

use std::ops::{Deref, DerefMut};

use rustix::process::Signal;

use crate::operator::run;
use crate::recording::{LEADS, MAP_ERRORS, NEXT_RUN, Recording};
use crate::site::REPLICAS;

pub(crate) const MINUTE: u32 = 60;
/// The default length of an incident, in simulated seconds.
const INCIDENT: u32 = 13 * MINUTE;
/// The seconds that Kubernetes waits before each restart of a container that keeps exiting.
const BACKOFF: [u32; 7] = [10, 20, 40, 80, 160, 300, 300];

/// The number of shards in a group. It is a float because it is compared with metric values.
const SHARD_COUNT: f64 = 2.0;
/// The sum of a gauge that is 1 in both replicas.
const BOTH_REPLICAS: f64 = 2.0;

// Selectors for `Recording::value` and `Recording::total`.
pub(crate) const SHARDS_OWNED: &str = "leader_election_shards_owned";
pub(crate) const OPERATOR_PAUSED: &str = "leader_election_operator_paused_ratio";
const IMBALANCE: &str = "leader_election_shards_imbalance";
const MEMBERS: &str = "leader_election_shard_members";
const PAUSED: &str = "leader_election_paused";
const DRAINING: &str = "leader_election_draining";
const STARTED_TERMS: &str = "leader_election_transitions_total leader\"";
const FAILED_TERMS: &str = "leader_election_terms_ended_total work_failed";
const FAILED_RUNS: &str = "scheduled_job_runs_total failed";
const PAUSED_JOBS: &str = "scheduled_job_paused";

/// The script `work`. It fails as long as the file `broken` exists. The file `fail` makes it fail once, and the file
/// `finish` makes it succeed once.
const WORK: &str = r#"
until [ -e broken ] || { [ -e fail ] && rm fail; }; do
  [ -e finish ] && rm finish && exit 0
  sleep 0.5
done
exit 3
"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Election,
    Sidecar,
    Crontab,
    Shards,
}

pub(crate) struct Service {
    kind: Kind,
    recording: Recording,
}

/// The owner names of the replica that is doing work, and of the other replica.
struct Roles {
    /// The replica that leads, or owns a shard.
    active: &'static str,
    other: &'static str,
}

impl Deref for Service {
    type Target = Recording;

    fn deref(&self) -> &Recording {
        &self.recording
    }
}

impl DerefMut for Service {
    fn deref_mut(&mut self) -> &mut Recording {
        &mut self.recording
    }
}

impl Service {
    pub(crate) fn new(kind: Kind) -> Self {
        let recording = Recording::new();
        recording.site.aws.write("work", WORK);
        recording.site.aws.write("crontab", "#: name=invoices\n@every 1m true\n");
        Self { kind, recording }
    }

    pub(crate) fn start(&mut self, owner: &'static str) {
        self.start_with(owner, "");
    }

    /// Starts or replaces a replica, and waits until it has read the table and could work.
    fn start_with(&mut self, owner: &'static str, options: &str) {
        let arguments = match self.kind {
            Kind::Election => format!("run billing {options} -- sh work"),
            Kind::Sidecar => format!("serve --name billing --check 'test ! -e broken' --check-every 1s {options}"),
            Kind::Crontab => format!("cron billing crontab {options}"),
            Kind::Shards => format!("run billing --shards {SHARD_COUNT} --rebalance-delay 0 {options} -- sh work"),
        };
        self.recording.start(owner, &arguments);

        let sign_of_life = if self.kind == Kind::Shards { MEMBERS } else { "leader_election_requests_total" };
        self.wait_until("a start", |live| live.value(owner, sign_of_life) > 0.0 || !live.is_running(owner));

        // A sidecar reports a pause until its `--check` command first succeeds. Wait for that success, because a scrape
        // taken earlier would record the pause for minutes of simulated time.
        if self.kind == Kind::Sidecar {
            self.wait_until("the first check", |live| live.value(owner, PAUSED) < 1.0);
        }
    }

    fn redeploy(&mut self) {
        self.redeploy_with("");
    }

    /// Stops all replicas, and then starts both [`REPLICAS`] with these options.
    fn redeploy_with(&mut self, options: &str) {
        self.stop_all();
        for owner in REPLICAS {
            self.start_with(owner, options);
        }
    }

    fn stop(&mut self, owner: &str) {
        if self.is_running(owner) {
            self.site.stop(owner);
        }
    }

    fn stop_all(&mut self) {
        for owner in self.owners().to_vec() {
            self.stop(owner);
        }
    }

    /// Kills a replica but not its guard process, as the kernel does when memory runs out.
    fn kill(&mut self, owner: &str) {
        let process = self.site.process(owner);
        process.signal(Signal::KILL);
        process.ended();
    }

    pub(crate) fn kill_all(&mut self) {
        for owner in self.owners().to_vec() {
            if self.is_running(owner) {
                self.kill(owner);
            }
        }
    }

    /// The gauge that shows whether a process has work: its number of shards, or whether it leads.
    fn work_metric(&self) -> &'static str {
        if self.kind == Kind::Shards { SHARDS_OWNED } else { LEADS }
    }

    /// The sum of the [`work_metric`](Self::work_metric) while all work is being done.
    fn all_work(&self) -> f64 {
        if self.kind == Kind::Shards { SHARD_COUNT } else { 1.0 }
    }

    fn wait_for_work(&mut self) {
        let metric = self.work_metric();
        let all_work = self.all_work();
        self.wait_until("the work", |live| live.total(metric) >= all_work && live.total(IMBALANCE) < 1.0);
        if self.kind == Kind::Crontab {
            self.wait_until("the job", |live| live.total(NEXT_RUN) > 0.0);
        }
    }

    fn wait_for_standstill(&mut self) {
        let metric = self.work_metric();
        self.wait_until("a standstill", |live| live.total(metric) + live.total(DRAINING) < 1.0);
    }

    /// Waits until all work is being done, and records that state for `seconds`.
    pub(crate) fn work_for(&mut self, seconds: u32) {
        loop {
            self.wait_for_work();
            self.record_for(seconds);
            if self.recorded_total(self.work_metric()) >= self.all_work() && self.recorded_total(IMBALANCE) < 1.0 {
                return;
            }
            // A handoff or a rebalance began between the wait and the scrape, so discard the scrape and retry.
            self.forget_last_span();
        }
    }

    fn wait_for_roles(&mut self) -> Roles {
        self.wait_for_work();
        let metric = self.work_metric();
        if self.value("web-1", metric) > 0.0 {
            Roles { active: "web-1", other: "web-2" }
        } else {
            Roles { active: "web-2", other: "web-1" }
        }
    }

    fn request_pause(&self) {
        let line = match self.kind {
            Kind::Shards => "dynamo-elector shards billing pause 0 1",
            _ => "dynamo-elector pause billing --yes",
        };
        run(&self.site, line).ok();
    }

    fn request_resume(&self) {
        let line = match self.kind {
            Kind::Shards => "dynamo-elector shards billing resume 0 1",
            _ => "dynamo-elector resume billing",
        };
        run(&self.site, line).ok();
    }

    /// Pauses all work, and waits until both replicas report the pause.
    fn pause(&mut self) {
        self.request_pause();
        self.wait_for_standstill();
        self.wait_until("the pause", |live| live.total(OPERATOR_PAUSED) >= BOTH_REPLICAS);
    }

    /// Records the metrics for [`INCIDENT`] seconds, during which the replicas' requests to the table keep failing.
    fn record_failing_requests(&mut self) {
        let failed_requests = match self.kind {
            Kind::Shards => MAP_ERRORS,
            _ => "leader_election_store_failures_total",
        };
        self.repeat_for(INCIDENT, |live| {
            live.wait_for_increase(failed_requests);
            live.record_for(5);
        });
    }

    /// Makes the table fail each request of the replicas. The operator can still reach the table.
    fn begin_outage(&mut self) {
        self.has_faults = true;
        self.site.aws.fail(|call| call.signer.starts_with("web-").then_some("InternalServerError"));
        self.wait_for_standstill();
        self.wait_until("the loss of the table", |live| live.total(MEMBERS) + live.total(OPERATOR_PAUSED) < 1.0);
    }
}

/// Simulates a platform that restarts both replicas with a growing backoff. `record_life` records the replicas until
/// both have exited, and each restart replays that recording.
fn crash_loop(service: &mut Service, record_life: impl FnOnce(&mut Service)) {
    let start = service.now();
    record_life(service);
    let life = start..service.now();

    for backoff in BACKOFF {
        service.record_for(backoff);
        service.replay(&life, &REPLICAS);
    }
}

pub(crate) fn processes_crash_at_once(service: &mut Service) {
    service.redeploy();
    crash_loop(service, |service| {
        service.record_for(3);
        service.kill_all();
    });
}

pub(crate) fn processes_crash_after_20_s_of_work(service: &mut Service) {
    service.redeploy();
    crash_loop(service, |service| {
        for _ in REPLICAS {
            let active = service.wait_for_roles().active;
            service.record_for(20);
            service.kill(active);
        }
    });
}

/// The supervised command fails at each start, until `dynamo-elector run` reaches its restart limit and exits.
pub(crate) fn command_fails_at_once(service: &mut Service) {
    service.redeploy_with("--restart-limit 2/1h");
    crash_loop(service, |service| {
        service.wait_for_work();
        service.site.aws.write("broken", "");
        service.wait_until("a failure", |live| live.total(FAILED_TERMS) > 0.0 || !live.is_running("web-1"));
        service.record_for(20);
        service.wait_until("the exits", |live| REPLICAS.iter().all(|owner| !live.is_running(owner)));
    });
}

/// `dynamo-elector run` exits as soon as its command fails, so no scrape of its metrics sees the failure.
pub(crate) fn command_fails_after_20_s_and_run_exits(service: &mut Service) {
    service.redeploy_with("--restart never");
    crash_loop(service, |service| {
        for _ in REPLICAS {
            let active = service.wait_for_roles().active;
            service.record_for(20);
            service.site.aws.write("fail", "");
            service.wait_until("an exit", |live| !live.is_running(active));
        }
    });
}

/// An incident in which one term follows another, while the processes keep running.
struct ShortTerms {
    options: &'static str,
    term_seconds: u32,
    /// The file whose creation ends a term.
    ending_file: &'static str,
}

impl ShortTerms {
    fn record(&self, service: &mut Service) {
        service.redeploy_with(&format!("--restart-limit 100/1s {}", self.options));

        // `repeat_for` runs its closure once, and extrapolates the rise of each process's fencing token. So each
        // process that leads in the closure must already have a fencing token before the closure runs.
        service.wait_for_work();
        self.begin_next_term(service);

        service.repeat_for(INCIDENT, |live| {
            for _ in REPLICAS {
                self.begin_next_term(live);
                live.record_for(self.term_seconds);
            }
        });
    }

    fn begin_next_term(&self, recording: &mut Recording) {
        let before = recording.total(STARTED_TERMS);
        recording.site.aws.write(self.ending_file, "");
        recording.wait_until("the next term", |live| live.total(STARTED_TERMS) > before && live.total(LEADS) > 0.0);
    }
}

pub(crate) fn command_fails_after_20_s(service: &mut Service) {
    ShortTerms { options: "", term_seconds: 20, ending_file: "fail" }.record(service);
}

pub(crate) fn command_succeeds_after_20_s(service: &mut Service) {
    ShortTerms { options: "", term_seconds: 20, ending_file: "finish" }.record(service);
}

pub(crate) fn check_of_run_fails(service: &mut Service) {
    let options = "--check '! rm sick' --check-every 1s --check-failures 1";
    ShortTerms { options, term_seconds: 15, ending_file: "sick" }.record(service);
}

pub(crate) fn check_of_serve_fails(service: &mut Service) {
    service.site.aws.write("broken", "");
    service.wait_until("both checks", |live| live.total(PAUSED) >= BOTH_REPLICAS);
    service.wait_for_standstill();
    service.record_for(INCIDENT);
}

/// Deploys a job that fails while the file `broken` exists, and once when the file `fail` is created. The job runs each
/// real second, which the recorded metrics show as one run per simulated minute.
fn deploy_fallible_job(service: &mut Service) {
    service.site.aws.write("crontab", "#: name=invoices\n@every 1s test ! -e broken && ! rm fail\n");
    service.redeploy();
    service.work_for(MINUTE);
}

/// Creates the file that makes the job fail, and records the minute after the next failed run.
fn record_failed_run(service: &mut Service, file: &str) {
    let before = service.total(FAILED_RUNS);
    service.site.aws.write(file, "");
    service.wait_until("a failed run", |live| live.total(FAILED_RUNS) > before);
    service.record_for(MINUTE);
}

pub(crate) fn job_always_fails(service: &mut Service) {
    deploy_fallible_job(service);
    for _ in 0..7 {
        record_failed_run(service, "broken");
    }
}

pub(crate) fn job_fails_once(service: &mut Service) {
    deploy_fallible_job(service);
    record_failed_run(service, "fail");
    service.wait_until("a successful run", |live| live.total("scheduled_job_consecutive_failures") < 1.0);
    service.record_for(INCIDENT);
}

/// Waits until the gauge `metric` reaches [`SHARD_COUNT`]. Then records the metrics for [`INCIDENT`] seconds, during
/// which the shards keep failing.
fn record_failing_shards(service: &mut Service, metric: &str) {
    service.wait_until(metric, |live| live.total(metric) >= SHARD_COUNT);
    service.repeat_for(INCIDENT, |live| {
        live.wait_for_increase("leader_election_shard_failures_total");
        live.record_for(20);
    });
}

pub(crate) fn shards_fail_at_once(service: &mut Service) {
    service.site.aws.write("broken", "");
    record_failing_shards(service, "leader_election_shards_stalled");
}

/// Each shard's work fails after 11 s. This covers any failure after 10 to 60 s, because such work has run too long to
/// count as stalled, and too briefly to count as healthy.
pub(crate) fn shards_fail_after_a_while(service: &mut Service) {
    service.site.aws.write("work", "sleep 11; exit 3");
    service.redeploy();
    service.work_for(20);
    record_failing_shards(service, "leader_election_shards_failing");
}

pub(crate) fn check_of_shards_fails(service: &mut Service) {
    service.redeploy_with("--check false --check-every 11s --check-failures 1");
    service.work_for(15);
    record_failing_shards(service, "leader_election_shards_failing");
}

pub(crate) fn all_replicas_are_gone(service: &mut Service) {
    service.stop_all();
    service.record_for(20 * MINUTE);
}

pub(crate) fn outage(service: &mut Service) {
    service.begin_outage();
    service.record_failing_requests();
}

/// The operator pauses the work during an outage of the table, so the replicas can't see the pause.
pub(crate) fn outage_and_then_pause(service: &mut Service) {
    service.begin_outage();
    service.request_pause();
    service.record_failing_requests();
}

/// The operator resumes the work during an outage of the table, so the replicas can't see that the pause has ended.
pub(crate) fn pause_and_then_outage(service: &mut Service) {
    service.pause();
    service.record_for(30);

    service.begin_outage();
    service.request_resume();
    service.record_failing_requests();
}

/// A job is paused for so long that it would otherwise be overdue. Then an outage of 90 s keeps the replicas from
/// confirming that the job is still paused.
pub(crate) fn paused_job_and_then_short_outage(service: &mut Service) {
    run(&service.site, "dynamo-elector jobs billing pause invoices --reason maintenance").ok();
    service.wait_until("the pause", |live| live.total(PAUSED_JOBS) > 0.0);
    service.record_for(10 * MINUTE);

    service.begin_outage();
    service.record_for(90);

    service.site.aws.fail(|_| None);
    service.wait_until("the pause", |live| live.total(PAUSED_JOBS) > 0.0);
    service.record_for(6 * MINUTE);
}

/// The first two restarts use real processes, because a group of shards needs two crashes to detect a crash loop. Later
/// restarts are replayed from the recording.
pub(crate) fn one_replica_keeps_crashing(service: &mut Service) {
    let crashing = service.wait_for_roles().active;
    service.kill(crashing);

    let (real_restarts, replayed_restarts) = BACKOFF.split_at(2);
    let mut last_life = 0..0;
    for backoff in real_restarts {
        service.work_for(*backoff);
        service.start(crashing);
        let started_at = service.now();
        service.record_for(20);
        last_life = started_at..service.now();
        service.kill(crashing);
    }

    for backoff in replayed_restarts {
        service.work_for(*backoff);
        service.replay(&last_life, &[crashing]);
    }
}

/// `web-1` leads, or owns all shards, when its `--check` command begins to fail.
pub(crate) fn work_fails_on_one_replica(service: &mut Service) {
    service.stop_all();
    service.start_with("web-1", "--check 'test ! -e sick' --check-every 1s --check-failures 1");
    service.work_for(15);
    service.start("web-2");

    let metric = service.work_metric();
    let all_work = service.all_work();
    service.site.aws.write("sick", "");
    service.wait_until("the takeover", |live| {
        live.value("web-2", metric) >= all_work && live.value("web-1", metric) < 1.0
    });
    service.work_for(12 * MINUTE);
}

pub(crate) fn one_replica_is_denied(service: &mut Service) {
    let denied = service.wait_for_roles().other;
    service.has_faults = true;
    service.site.aws.rule(move |call| call.signer != denied);

    service.wait_until("the loss of the denied replica's shard", |live| live.value(denied, SHARDS_OWNED) < 1.0);
    service.wait_for_work();
    service.record_failing_requests();
}

pub(crate) fn last_standby_is_gone(service: &mut Service) {
    let standby = service.wait_for_roles().other;
    service.stop(standby);
    service.work_for(INCIDENT);
}

/// An operator pauses the work for 20 minutes, and deploys in the middle of the pause.
pub(crate) fn planned_pause(service: &mut Service) {
    service.pause();
    service.record_for(10 * MINUTE);

    service.redeploy();
    service.wait_until("the pause", |live| live.total(OPERATOR_PAUSED) >= BOTH_REPLICAS);
    service.record_for(10 * MINUTE);

    service.request_resume();
    service.record_for(5);
    service.work_for(6 * MINUTE);
}

pub(crate) fn forgotten_pause(service: &mut Service) {
    service.pause();
    service.record_for(62 * MINUTE);
}

/// New replicas have new addresses, and start before the old replicas stop.
pub(crate) fn rolling_deploy(service: &mut Service) {
    let roles = service.wait_for_roles();
    for (old, new) in [(roles.active, "web-3"), (roles.other, "web-4")] {
        service.start(new);
        service.work_for(20);
        service.stop(old);
        service.record_for(2);
        service.work_for(25);
    }
    service.work_for(INCIDENT);
}

/// The old replicas stop before the new replicas start.
pub(crate) fn deploy_with_a_gap(service: &mut Service) {
    service.stop_all();
    service.record_for(90);
    service.redeploy();
    service.work_for(INCIDENT);
}

/// A machine dies, and is back after two minutes.
pub(crate) fn failover(service: &mut Service) {
    let dying = service.wait_for_roles().active;
    service.site.crash(dying);
    service.record_for(13);
    service.work_for(2 * MINUTE);

    service.start(dying);
    service.work_for(INCIDENT);
}

/// A service that normally has one replica briefly has two during a rolling deploy.
pub(crate) fn only_replica_is_deployed(service: &mut Service) {
    service.start("web-2");
    service.work_for(6 * MINUTE);
    service.stop("web-1");
    service.work_for(INCIDENT);
}
