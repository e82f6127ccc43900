//! Leftovers: processes that are still working when the script that started them has ended.

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, Running, exit};
use rustix::process::Signal;

use crate::support::{output, with_script};

/// A script whose background process writes to `log` 0.3 s after the script has ended.
const LATE_HELPER: &str = "(while kill -0 $$ 2>/dev/null; do sleep 0.05; done; sleep 0.3; echo helper >> log) &";
/// A script whose background process starts to write to `log` after the script has ended, and survives `SIGTERM`.
const DAEMON: &str = "(trap 'echo >> asked' TERM; while kill -0 $$ 2>/dev/null; do sleep 0.05; done; sleep 0.3
    while echo daemon >> log; do sleep 0.05; done) &";

fn start(place: &Place, verb: &str, script: &str) -> Running {
    place.logged(with_script(place, verb, script))
}

#[test]
fn helper_finishes_before_the_program_exits() {
    for (verb, code) in [("lock k", 0), ("lock k", 3), ("run k --on-success exit", 0)] {
        let place = Place::new();
        let mut program = start(&place, &format!("-q {verb} --stop-timeout 1h"), &format!("{LATE_HELPER} exit {code}"));

        assert_eq!(program.code(), code, "{verb}");
        assert_eq!(place.lines("log"), ["helper"], "{verb}");
        assert_eq!(output(&place), "", "{verb}");
    }
}

#[test]
fn helper_of_a_shard_finishes() {
    let place = Place::new();
    let _member = start(&place, "run k --shards 1 --stop-timeout 1h", LATE_HELPER);
    place.wait_for_line("log", "helper");
}

#[test]
fn helpers_of_hooks_finish_also_during_a_shutdown() {
    let place = Place::new();
    let mut command = place.command("serve --name e --listen 127.0.0.1:0 --drain 0s --token-file token");
    command.args(["--on-elected", LATE_HELPER, "--on-lost", LATE_HELPER]);
    let mut serve = place.logged(command);
    place.wait_for_line("token", "1");

    serve.signal(Signal::TERM);
    assert_eq!(serve.code(), 0);
    assert_eq!(place.lines("log"), ["helper", "helper"]);
}

#[test]
fn hook_succeeds_although_its_daemon_is_killed() {
    let place = Place::new();
    let mut command = place.command("run e --restart never --stop-timeout 1h --hook-timeout 3s");
    command.args(["--on-elected", "tail -f /dev/null &", "--", "sh", "-c", "exit 7"]);

    assert_eq!(place.logged(command).code(), 7);
    place.wait_for_line("output", "--on-elected has ended, and its background processes were killed");
}

#[test]
fn killed_leftovers_are_named_despite_quiet() {
    let place = Place::new();
    let mut lock = start(&place, "-q lock k --stop-timeout 1s", "tail -f /dev/null & echo $! > pid; exit 3");

    assert_eq!(lock.code(), 3);
    let line = place.wait_for_line("output", "background processes were killed");
    assert_contains(line, &format!("tail ({})", place.lines("pid")[0]));
}

#[test]
fn leftover_that_only_waits_is_no_error() {
    let place = Place::new();
    let script = "sleep 100 &";
    let mut lock = start(&place, "lock k --stop-timeout 1s", script);

    assert_eq!(lock.code(), 0);
    assert_contains(place.wait_for_line("output", "sleep ("), "INFO");
}

#[test]
fn failed_service_waits_only_briefly_for_its_leftovers() {
    let place = Place::new();
    let mut run = start(&place, "run e --restart never --stop-timeout 1h", "sleep 1000 & exit 3");

    assert_eq!(run.code(), 3);
    place.wait_for_line("output", "background processes were killed");
}

/// The script pipes its output through a background process. When the script fails, that process is stopped like any
/// other background process, but must have the time to log the script's last line.
#[test]
fn last_words_of_a_failed_service_pass_its_filter() {
    let script = "mkfifo pipe; (trap '' TERM; read -r line; sleep 0.05; echo $line >> log) < pipe &
        exec > pipe; echo out of memory; exit 3";
    for verb in ["run e --restart never", "run e --shards 1"] {
        let place = Place::new();
        let _run = start(&place, verb, &format!("rm -f pipe; {script}"));
        assert_eq!(place.wait_for_line("log", ""), "out of memory", "{verb}");
    }
}

#[test]
fn leftovers_get_sigterm_before_they_are_killed() {
    let place = Place::new();
    place.write("crontab", "#: background=kill\n@every 1s sh job\n");
    place.write("fails", "sh job; exit 1");
    // The daemon survives SIGTERM, and is suspended when SIGTERM arrives.
    let job = "(trap 'echo >> asked' TERM; echo > ready; while echo >> log; do sleep 0.05; done) &
        until test -e ready; do sleep 0.01; done; rm ready; kill -STOP $!";
    place.write("job", job);

    for arguments in [
        &["lock", "a", "--stop-timeout", "100ms", "--", "sh", "job"][..],
        &["lock", "b", "--stop-timeout", "0s", "--stop-signal", "INT", "--", "sh", "fails"],
        &["run", "c", "--restart", "never", "--", "sh", "fails"],
        &["run", "d", "--check", "sh job", "--check-every", "100ms", "--", "sleep", "100"],
        &["cron", "e", "crontab", "--drain", "0s"],
    ] {
        let _case = case!(arguments);
        let mut program = place.logged(place.command(arguments));
        place.wait_for_line("asked", "");

        program.signal(Signal::TERM);
        program.ended();
        for file in ["asked", "ready"] {
            _ = std::fs::remove_file(place.path().join(file));
        }
    }
    place.assert_quiet("log");
}

#[test]
fn stopped_leftovers_are_no_success() {
    let place = Place::new();
    let mut lock = start(&place, "lock k --once v1 --stop-timeout 1h", DAEMON);
    place.wait_for_line("log", "daemon");

    lock.signal(Signal::TERM);
    place.wait_for_line("asked", "");
    lock.signal_again(Signal::TERM);

    assert_eq!(lock.code(), exit::BY_SIGTERM);
    assert_eq!(place.run("lock k --once v1 -- echo again").stdout, "again\n");
}

/// Injects `fault` while `lock` waits for a [`DAEMON`]. Checks that the daemon writes nothing after the lock's next
/// holder has run.
#[track_caller]
fn assert_daemon_dies_before_next_holder(stop_timeout: &str, fault: impl Fn(&Place, &mut Running)) {
    let place = Place::new();
    let mut lock = start(&place, &format!("lock k --stop-timeout {stop_timeout}"), DAEMON);
    place.wait_for_line("log", "daemon");

    fault(&place, &mut lock);
    place.run(&["lock", "k", "--", "sh", "-c", "echo next >> log"]).ok();

    place.assert_quiet("log");
    assert_eq!(place.lines("log").last().unwrap(), "next");
}

#[test]
fn leftovers_die_before_the_release() {
    assert_daemon_dies_before_next_holder("3s", |_, _| {});
}

#[test]
fn leftovers_die_with_the_program() {
    assert_daemon_dies_before_next_holder("1h", |_, lock| lock.signal(Signal::KILL));
}

#[test]
fn leftovers_of_a_suspended_program_die_at_the_deadline() {
    assert_daemon_dies_before_next_holder("1h", |place, lock| place.suspend(lock));
}

#[test]
fn leftovers_die_in_an_outage() {
    assert_daemon_dies_before_next_holder("1h", |place, lock| {
        let _outage = place.block_table();
        assert_eq!(lock.code(), exit::LEASE_LOST);
    });
}
