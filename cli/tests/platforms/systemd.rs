//! The systemd unit and its drop-ins on two machines, installed with the commands in their opening comments.

use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks};

use crate::life::{FIRST_RELEASE, NEW_CRONTAB, REPLICAS, Replicas, Template, run_life_cycle};
use crate::machine::Machine;
use crate::site::Site;
use crate::{read, run_concurrently, wait_until};

const UNIT: &str = "dynamo-elector@nightly-billing";
const UNIT_FILE: &str = "packaging/dynamo-elector@.service";
const CRONTAB_FILE: &str = "/etc/dynamo-elector/nightly-billing.crontab";
const LEASE: Duration = Duration::from_secs(10);

struct Units {
    template: Template,
    machines: [Machine; REPLICAS],
}

/// Installs a unit or a drop-in by running the commands in the file's comment.
fn install(machine: &Machine, file: &str) {
    let text = read(file);
    let commands: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("#     ")).collect();
    let script = commands.join("\n").replace("=REGION", "=eu-west-1");
    machine.run(&format!("cd /repository\n{script}"));
}

/// Tells all systemd services of the machine where the test serves the table and receives their reports of work.
fn connect(machine: &Machine, site: &Site) {
    let variables = site.listen_in(&machine.network());
    let assignments: Vec<_> = variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
    machine.run(&format!("systemctl set-environment {}", assignments.join(" ")));
}

fn unit_property(machine: &Machine, name: &str) -> String {
    machine.run(&format!("systemctl show --value --property {name} {UNIT}"))
}

impl Replicas for Units {
    fn deploy(&mut self, release: u32) {
        for machine in &self.machines {
            machine.run(&format!("systemctl set-environment RELEASE={release}"));

            if release == FIRST_RELEASE {
                machine.run(&format!("install -D -m 644 /app/crontab {CRONTAB_FILE}"));
                if self.template != Template::Worker {
                    install(machine, &format!("packaging/{}/systemd.conf", self.template.name()));
                }
                install(machine, UNIT_FILE);
            } else {
                machine.run(&format!("systemctl restart {UNIT}"));
            }

            if self.template == Template::Sidecar {
                machine.run("systemctl stop app || true; systemd-run --collect --unit app /app/service");
            }
        }
    }

    fn kill(&mut self, host: &str) {
        let machine = self.machines.iter().find(|machine| machine.name == host).unwrap();
        machine.run(&format!("systemctl kill --kill-whom main --signal KILL {UNIT}"));
    }

    fn reload(&self) {
        for machine in &self.machines {
            machine.write(CRONTAB_FILE, NEW_CRONTAB);
            machine.run(&format!("systemctl reload {UNIT}"));
        }
    }

    fn stop(&mut self) {
        for machine in &self.machines {
            machine.run(&format!("systemctl stop --no-block {UNIT}"));
        }
        for machine in &self.machines {
            machine.run(&format!("systemctl stop {UNIT}"));
            assert_ne!(unit_property(machine, "Result"), "timeout");
        }
    }
}

impl Drop for Units {
    fn drop(&mut self) {
        for machine in &self.machines {
            machine.print_on_failure("journalctl --lines 60 --output short-monotonic");
        }
    }
}

#[test]
#[ignore = "needs .ci/platforms"]
fn each_unit_lives_on_systemd() {
    run_concurrently("systemd", Template::ALL, |template| {
        let site = Site::new();
        let mut units = Units { template, machines: ["one", "two"].map(Machine::boot) };
        for machine in &units.machines {
            connect(machine, &site);
        }

        let failover = run_life_cycle(template, &site, &mut units);

        // A failover within 3/4 of a lease proves that the killed leader's lease was released, because waiting for its
        // expiry takes at least that long.
        if template == Template::Worker {
            assert_in_range("the time without work after the kill", failover, ..LEASE * 3 / 4);
        }

        // journald must know the priority of each log line, so that filtering by priority works.
        let query = format!("journalctl --quiet --priority warning --unit {UNIT} --identifier dynamo-elector");
        let warnings: String = units.machines.iter().map(|machine| machine.run(&query)).collect();
        assert_contains(&warnings, " WARN ");
        assert_lacks(&warnings, " INFO ");
    });
}

#[test]
#[ignore = "needs .ci/platforms"]
fn unit_has_a_home_outlasts_errors_and_leaves_no_orphan() {
    let site = Site::new();
    let machine = Machine::boot("one");
    connect(&machine, &site);

    // The worker is missing, so the unit fails, and systemd restarts it after a pause.
    machine.run("mv /app/worker /app/real");
    install(&machine, UNIT_FILE);
    wait_until("a restart", || unit_property(&machine, "NRestarts") != "0");
    let restarts: u32 = unit_property(&machine, "NRestarts").parse().unwrap();
    assert_in_range("the restarts, which need a pause between them", restarts, 1..=2);

    // The machine has no memory controller, so the test can only read this setting.
    assert_eq!(unit_property(&machine, "OOMPolicy"), "continue");

    // The new worker writes to its home directory, and then works in a session of its own.
    machine.write("/app/new", "#!/bin/sh\nset -e\ntouch \"$HOME/.cache\"\nsetsid /app/real &\nwait\n");
    machine.run("chmod 755 /app/new; mv /app/new /app/worker");
    let first_token = site.wait_for_work("a worker that can write to its home").fencing_token;

    // The program and its guard die together, so only systemd can end the worker before the next term.
    let main_pid = unit_property(&machine, "MainPID");
    machine.run(&format!("guard=$(pgrep --parent {main_pid}); kill -STOP $guard; kill -KILL {main_pid} $guard"));
    site.wait_for_report("the next term", |report| report.fencing_token > first_token);
    site.wait_for_report("more work", |report| report.fencing_token > first_token);
    site.assert_no_overlap_or_denial();
}

/// A unit without `KillMode`, so that a stop sends SIGTERM to all its processes.
const PLAIN_UNIT: &str = "[Service]\nExecStart=/usr/local/bin/dynamo-elector cron nightly-billing /crontab\n";

/// Each job logs its attempts, and works until the file `/go` exists. The jobs differ in how SIGTERM ends them.
const JOBS: [(&str, &str); 3] = [("succeeds", "trap 'exit 0' TERM"), ("fails", "trap 'exit 1' TERM"), ("dies", "true")];

#[test]
#[ignore = "needs .ci/platforms"]
fn at_least_once_jobs_are_repeated_after_a_stop_with_the_default_kill_mode() {
    let site = Site::new();
    let machine = Machine::boot("one");
    connect(&machine, &site);
    let work = "echo $JOB_RUN_ID $JOB_ATTEMPT >> /$JOB_NAME; until test -e /go; do sleep 0.1; done";
    let lines = JOBS.map(|(name, trap)| format!("#: name={name} delivery=at-least-once\n@every 5s {trap}; {work}\n"));
    machine.write("/crontab", &lines.concat());
    machine.write("/etc/systemd/system/plain.service", PLAIN_UNIT);
    let attempts = |job: &str| machine.try_run(&format!("cat /{job}")).stdout;

    machine.run("systemctl start plain");
    assert_eq!(machine.run("systemctl show --value --property KillMode plain"), "control-group");
    wait_until("the first runs", || JOBS.iter().all(|(job, _)| !attempts(job).is_empty()));
    machine.run("systemctl stop plain; touch /go; systemctl start plain");

    for (job, _) in JOBS {
        wait_until("the next run", || attempts(job).lines().count() >= 2);
        let attempts = attempts(job);
        let (first_run, _) = attempts.split_once(' ').unwrap();
        assert_contains(&attempts, &format!("{first_run} 1\n{first_run} 2\n"));
    }
}
