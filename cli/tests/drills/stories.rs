//! What happens to a service in the rows of `incidents.rs`. Each story begins with replicas that have worked for a while.

use std::ops::{Deref, DerefMut};

use rustix::process::Signal;

use crate::operator::run;
use crate::recording::{LEADS, MAP_ERRORS, Recording};

pub(crate) const MINUTE: u32 = 60;
/// How long an incident lasts, unless its story says otherwise.
const INCIDENT: u32 = 13 * MINUTE;
/// The seconds that Kubernetes waits before each restart of a container that keeps exiting.
const BACKOFF: [u32; 7] = [10, 20, 40, 80, 160, 300, 300];
const REPLICAS: [&str; 2] = ["web-1", "web-2"];

const SHARDS: f64 = 2.0;
pub(crate) const OWNED: &str = "leader_election_shards_owned";
const IMBALANCE: &str = "leader_election_shards_imbalance";
const MEMBERS: &str = "leader_election_shard_members";
const FAILED_TERMS: &str = "leader_election_terms_ended_total work_failed";
const PAUSED: &str = "leader_election_paused";
pub(crate) const OPERATOR_PAUSED: &str = "leader_election_operator_paused_ratio";

/// It fails as long as the file `broken` exists, and once for the file `fail`. The file `finish` lets it succeed once.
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

    /// Starts or replaces a replica, and waits until it has read the table and could work.
    pub(crate) fn start(&mut self, owner: &'static str, options: &str) {
        let arguments = match self.kind {
            Kind::Election => format!("run billing {options} -- sh work"),
            Kind::Sidecar => format!("serve --name billing --check 'test ! -e broken' --check-every 1s {options}"),
            Kind::Crontab => format!("cron billing crontab {options}"),
            Kind::Shards => format!("run billing --shards {SHARDS} --rebalance-delay 0 {options} -- sh work"),
        };
        self.recording.start(owner, &arguments);

        let sign_of_life = if self.kind == Kind::Shards { MEMBERS } else { "leader_election_requests_total" };
        self.wait_until("a start", |it| it.value(owner, sign_of_life) > 0.0 || !it.is_running(owner));

        // A sidecar is paused until its first check has passed. A recording would stretch that moment over minutes.
        if self.kind == Kind::Sidecar {
            self.wait_until("the first check", |it| it.value(owner, PAUSED) < 1.0);
        }
    }

    /// Replaces the processes of both replicas at once.
    fn deploy(&mut self, options: &str) {
        self.stop_all();
        for owner in REPLICAS {
            self.start(owner, options);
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

    /// Kills the process alone, as for lack of memory.
    fn kill(&mut self, owner: &str) {
        self.site.process(owner).signal(Signal::KILL);
        self.site.process(owner).ended();
    }

    pub(crate) fn kill_all(&mut self) {
        for owner in self.owners().to_vec() {
            if self.is_running(owner) {
                self.kill(owner);
            }
        }
    }

    /// The metric that counts what a process works on, and its sum while all work is being done.
    fn work_metric(&self) -> (&'static str, f64) {
        if self.kind == Kind::Shards { (OWNED, SHARDS) } else { (LEADS, 1.0) }
    }

    fn wait_for_work(&mut self) {
        let (metric, all) = self.work_metric();
        self.wait_until("the work", |it| it.total(metric) >= all && it.total(IMBALANCE) < 1.0);
        if self.kind == Kind::Crontab {
            self.wait_until("the job", |it| it.total("scheduled_job_next_run_timestamp_seconds") > 0.0);
        }
    }

    fn wait_for_standstill(&mut self) {
        let (metric, _) = self.work_metric();
        self.wait_until("a standstill", |it| it.total(metric) + it.total("leader_election_draining") < 1.0);
    }

    /// Waits until all work is being done, which then goes on for so many seconds.
    pub(crate) fn work(&mut self, seconds: u32) {
        let (metric, all) = self.work_metric();
        loop {
            self.wait_for_work();
            self.hold(seconds);
            if self.recorded_total(metric) >= all && self.recorded_total(IMBALANCE) < 1.0 {
                return;
            }
            // The work has begun to move between the two scrapes.
            self.undo_hold();
        }
    }

    /// The replica that leads or owns a shard, and the other one.
    fn worker_and_other(&mut self) -> [&'static str; 2] {
        self.wait_for_work();
        let (metric, _) = self.work_metric();
        if self.value("web-1", metric) > 0.0 { ["web-1", "web-2"] } else { ["web-2", "web-1"] }
    }

    /// Runs `pause` or `resume` for all the work.
    fn instruct(&self, verb: &str) {
        let line = match (self.kind, verb) {
            (Kind::Shards, _) => format!("dynamo-elector shards billing {verb} 0 1"),
            (_, "pause") => "dynamo-elector pause billing --yes".to_owned(),
            _ => "dynamo-elector resume billing".to_owned(),
        };
        run(&self.site, &line).ok();
    }

    fn pause(&mut self) {
        self.instruct("pause");
        self.wait_for_standstill();
        self.wait_until("the pause", |it| it.total(OPERATOR_PAUSED) >= 2.0);
    }

    /// The counter of failed requests.
    fn failed_requests(&self) -> &'static str {
        match self.kind {
            Kind::Shards => MAP_ERRORS,
            _ => "leader_election_store_failures_total",
        }
    }

    /// Requests keep failing for the length of an incident.
    fn fail_requests(&mut self) {
        let failed_requests = self.failed_requests();
        self.repeat(INCIDENT, |it| {
            it.wait_for_more(failed_requests);
            it.hold(5);
        });
    }

    /// The table fails each request of the replicas. The operator can still reach it.
    fn begin_outage(&mut self) {
        self.has_faults = true;
        self.site.aws.fail(|call| call.signer.starts_with("web-").then_some("InternalServerError"));
        self.wait_for_standstill();
        self.wait_until("the loss of the table", |it| it.total(MEMBERS) + it.total(OPERATOR_PAUSED) < 1.0);
    }
}

/// The platform restarts both replicas with a growing backoff. `life` records them once, until they have ended.
fn crash_loop(service: &mut Service, options: &str, life: impl FnOnce(&mut Service)) {
    service.deploy(options);
    let start = service.now();
    life(service);
    let life = start..service.now();

    for backoff in BACKOFF {
        service.hold(backoff);
        service.relive(&life, &REPLICAS);
    }
}

pub(crate) fn processes_crash_at_once(service: &mut Service) {
    crash_loop(service, "", |service| {
        service.hold(3);
        service.kill_all();
    });
}

pub(crate) fn processes_crash_after_20_s_of_work(service: &mut Service) {
    crash_loop(service, "", |service| {
        for _ in REPLICAS {
            let [worker, _] = service.worker_and_other();
            service.hold(20);
            service.kill(worker);
        }
    });
}

/// `run` exits at its restart limit.
pub(crate) fn command_fails_at_once(service: &mut Service) {
    crash_loop(service, "--restart-limit 2/1h", |service| {
        service.wait_for_work();
        service.site.aws.write("broken", "");
        service.wait_until("a failure", |it| it.total(FAILED_TERMS) > 0.0 || !it.is_running("web-1"));
        service.hold(20);
        service.wait_until("the exits", |it| REPLICAS.iter().all(|owner| !it.is_running(owner)));
    });
}

/// `run` exits with its command, so no scrape sees a failure.
pub(crate) fn command_fails_after_20_s_and_run_exits(service: &mut Service) {
    crash_loop(service, "--restart never", |service| {
        for _ in REPLICAS {
            let [worker, _] = service.worker_and_other();
            service.hold(20);
            service.site.aws.write("fail", "");
            service.wait_until("an exit", |it| !it.is_running(worker));
        }
    });
}

/// Each term lasts so many seconds, and then ends because of `file`. The processes stay.
fn short_terms(service: &mut Service, options: &str, seconds: u32, file: &str) {
    service.deploy(&format!("--restart-limit 100/1s {options}"));
    let next_term = |it: &mut Recording| {
        let terms = "leader_election_transitions_total leader\"";
        let before = it.total(terms);
        it.site.aws.write(file, "");
        it.wait_until("the next term", |it| it.total(terms) > before && it.total(LEADS) > 0.0);
    };

    // A cycle must begin with a fencing token in each process that will lead in it.
    service.wait_for_work();
    next_term(service);
    service.repeat(INCIDENT, |it| {
        for _ in REPLICAS {
            next_term(it);
            it.hold(seconds);
        }
    });
}

pub(crate) fn command_fails_after_20_s(service: &mut Service) {
    short_terms(service, "", 20, "fail");
}

pub(crate) fn command_succeeds_after_20_s(service: &mut Service) {
    short_terms(service, "", 20, "finish");
}

pub(crate) fn check_of_run_fails(service: &mut Service) {
    short_terms(service, "--check '! rm sick' --check-every 1s --check-failures 1", 15, "sick");
}

pub(crate) fn check_of_serve_fails(service: &mut Service) {
    service.site.aws.write("broken", "");
    service.wait_until("both checks", |it| it.total(PAUSED) >= 2.0);
    service.wait_for_standstill();
    service.hold(INCIDENT);
}

/// The job is due each minute.
fn failing_runs(service: &mut Service, runs: u32) {
    service.site.aws.write("crontab", "#: name=invoices\n@every 1s test ! -e broken && ! rm fail\n");
    service.deploy("");
    service.work(MINUTE);
    for _ in 0..runs {
        let failures = "scheduled_job_runs_total failed";
        let before = service.total(failures);
        service.site.aws.write(if runs == 1 { "fail" } else { "broken" }, "");
        service.wait_until("a failed run", |it| it.total(failures) > before);
        service.hold(MINUTE);
    }
}

pub(crate) fn job_always_fails(service: &mut Service) {
    failing_runs(service, 7);
}

pub(crate) fn job_fails_once(service: &mut Service) {
    failing_runs(service, 1);
    service.wait_until("a successful run", |it| it.total("scheduled_job_consecutive_failures") < 1.0);
    service.hold(INCIDENT);
}

/// The state of the group lasts once `metric` has counted all its shards.
fn failing_shards(service: &mut Service, metric: &str) {
    service.wait_until(metric, |it| it.total(metric) >= SHARDS);
    service.repeat(INCIDENT, |it| {
        it.wait_for_more("leader_election_shard_failures_total");
        it.hold(20);
    });
}

pub(crate) fn shards_fail_at_once(service: &mut Service) {
    service.site.aws.write("broken", "");
    failing_shards(service, "leader_election_shards_stalled");
}

/// A member treats all failures after 10 s to a minute alike.
pub(crate) fn shards_fail_after_a_while(service: &mut Service) {
    service.site.aws.write("work", "sleep 11; exit 3");
    service.deploy("");
    service.work(20);
    failing_shards(service, "leader_election_shards_failing");
}

pub(crate) fn check_of_shards_fails(service: &mut Service) {
    service.deploy("--check false --check-every 11s --check-failures 1");
    service.work(15);
    failing_shards(service, "leader_election_shards_failing");
}

pub(crate) fn all_replicas_are_gone(service: &mut Service) {
    service.stop_all();
    service.hold(20 * MINUTE);
}

pub(crate) fn outage(service: &mut Service) {
    service.begin_outage();
    service.fail_requests();
}

/// The replicas can't see the pause.
pub(crate) fn outage_and_then_pause(service: &mut Service) {
    service.begin_outage();
    service.instruct("pause");
    service.fail_requests();
}

/// The replicas can't see the end of the pause.
pub(crate) fn pause_and_then_outage(service: &mut Service) {
    service.pause();
    service.hold(30);
    service.begin_outage();
    service.instruct("resume");
    service.fail_requests();
}

/// For 90 s, no replica can confirm the pause of a job that would be long overdue without it.
pub(crate) fn paused_job_and_then_short_outage(service: &mut Service) {
    run(&service.site, "dynamo-elector jobs billing pause invoices --reason maintenance").ok();
    service.wait_until("the pause", |it| it.total("scheduled_job_paused") > 0.0);
    service.hold(10 * MINUTE);

    service.begin_outage();
    service.hold(90);

    service.site.aws.fail(|_| None);
    service.wait_until("the pause", |it| it.total("scheduled_job_paused") > 0.0);
    service.hold(6 * MINUTE);
}

/// Two of its restarts are real, because a group of shards needs two crashes to see a loop.
pub(crate) fn one_replica_keeps_crashing(service: &mut Service) {
    let [bad, _] = service.worker_and_other();
    service.kill(bad);

    let mut life = 0..0;
    for backoff in &BACKOFF[..2] {
        service.work(*backoff);
        service.start(bad, "");
        service.hold(20);
        life = service.now() - 20..service.now();
        service.kill(bad);
    }
    for backoff in &BACKOFF[2..] {
        service.work(*backoff);
        service.relive(&life, &[bad]);
    }
}

/// The bad replica has the work first.
pub(crate) fn work_fails_on_one_replica(service: &mut Service) {
    service.stop_all();
    service.start("web-1", "--check 'test ! -e sick' --check-every 1s --check-failures 1");
    service.work(15);
    service.start("web-2", "");

    let (metric, all) = service.work_metric();
    service.site.aws.write("sick", "");
    service.wait_until("the takeover", |it| it.value("web-2", metric) >= all && it.value("web-1", metric) < 1.0);
    service.work(12 * MINUTE);
}

pub(crate) fn one_replica_is_denied(service: &mut Service) {
    let [_, bad] = service.worker_and_other();
    service.has_faults = true;
    service.site.aws.rule(move |call| call.signer != bad);
    service.wait_until("the loss of its shard", |it| it.value(bad, OWNED) < 1.0);
    service.wait_for_work();
    service.fail_requests();
}

pub(crate) fn last_standby_is_gone(service: &mut Service) {
    let [_, standby] = service.worker_and_other();
    service.stop(standby);
    service.work(INCIDENT);
}

pub(crate) fn planned_pause(service: &mut Service) {
    service.pause();
    service.hold(10 * MINUTE);
    service.deploy("");
    service.wait_until("the pause", |it| it.total(OPERATOR_PAUSED) >= 2.0);
    service.hold(10 * MINUTE);
    service.instruct("resume");
    service.hold(5);
    service.work(6 * MINUTE);
}

pub(crate) fn forgotten_pause(service: &mut Service) {
    service.pause();
    service.hold(62 * MINUTE);
}

/// New replicas have new addresses, and start before the old ones stop.
pub(crate) fn rolling_deploy(service: &mut Service) {
    for (old, new) in service.worker_and_other().into_iter().zip(["web-3", "web-4"]) {
        service.start(new, "");
        service.work(20);
        service.stop(old);
        service.hold(2);
        service.work(25);
    }
    service.work(INCIDENT);
}

/// The old replicas stop before the new ones start.
pub(crate) fn deploy_with_a_gap(service: &mut Service) {
    service.stop_all();
    service.hold(90);
    service.deploy("");
    service.work(INCIDENT);
}

/// A machine dies, and is back after two minutes.
pub(crate) fn failover(service: &mut Service) {
    let [dying, _] = service.worker_and_other();
    service.site.crash(dying);
    service.hold(13);
    service.work(2 * MINUTE);
    service.start(dying, "");
    service.work(INCIDENT);
}

/// A service of one replica has two while it is deployed.
pub(crate) fn only_replica_is_deployed(service: &mut Service) {
    service.start("web-2", "");
    service.work(6 * MINUTE);
    service.stop("web-1");
    service.work(INCIDENT);
}
