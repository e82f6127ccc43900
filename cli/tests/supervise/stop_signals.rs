//! Tests how `dynamo-elector` stops when another process sends it a signal, and what it logs about stopping.

use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, exit};
use rustix::process::Signal;

use crate::support::{output, through_shell, with_script};

const IGNORES_SIGTERM: &str = "trap '' TERM; echo ready >> log; sleep 100";

/// A wrapper may forward a signal that `dynamo-elector` has also received directly. The duplicate must not count as a
/// second request to stop, which would kill the command.
#[test]
fn forwarded_signal_is_no_second_request() {
    let script = "trap 'sleep 0.5; exit 7' TERM; echo ready >> log; while :; do sleep 0.05; done";
    for (verb, first) in [("lock", Signal::TERM), ("run", Signal::TERM), ("lock", Signal::QUIT)] {
        let place = Place::new();
        let line = format!("{verb} k --stop-timeout 1h --stop-signal TERM");
        let mut program = place.logged(with_script(&place, &line, script));
        place.wait_for_line("log", "ready");

        program.signal(first);
        std::thread::sleep(Duration::from_millis(30));
        program.signal(Signal::TERM);
        assert_eq!(program.code(), 7, "{verb} {first:?}");
    }
}

#[test]
fn second_signal_kills_and_is_logged() {
    let place = Place::new();
    let script = "trap 'echo asked >> log' TERM; echo ready >> log; while :; do sleep 0.05; done";
    let mut lock = place.logged(with_script(&place, "lock k --stop-timeout 1h", script));
    place.wait_for_line("log", "ready");

    lock.signal(Signal::TERM);
    place.wait_for_line("log", "asked");
    lock.signal_again(Signal::TERM);

    assert_eq!(lock.code(), exit::BY_SIGKILL);
    assert_contains(output(&place), "second signal");
}

/// A signal that a CI runner ignores is also ignored in the job that it starts. For example, a job that a script starts
/// with `&` begins with SIGINT ignored.
#[test]
fn cancelled_ci_job_stops_its_command_and_releases() {
    let exits_with_success = "trap 'exit 0' TERM;";
    for (runners_trap, commands_trap, signal, status) in [
        ("", "", Signal::TERM, exit::BY_SIGTERM),
        ("", "", Signal::INT, exit::BY_SIGTERM),
        ("", exits_with_success, Signal::INT, exit::BY_SIGINT),
        ("trap '' INT QUIT;", exits_with_success, Signal::INT, exit::BY_SIGINT),
        ("trap '' TERM;", "", Signal::TERM, exit::BY_SIGTERM),
    ] {
        let _case = case!(runners_trap, commands_trap, signal);
        let place = Place::new();
        let lock = with_script(&place, "lock k", &format!("{commands_trap} while echo >> alive; do sleep 0.05; done"));
        let mut job = place.logged(through_shell(&place, &format!(r#"{runners_trap} exec "$@""#), &lock));
        place.wait_for_line("alive", "");

        job.signal(signal);

        assert_eq!(job.code(), status);
        assert_eq!(place.state("k"), "released");
        place.assert_quiet("alive");
    }
}

#[test]
fn killed_job_is_named() {
    let place = Place::new();
    place.write("crontab", &format!("#: name=backup\n@every 1s {IGNORES_SIGTERM}\n"));
    let cron = place.cron(&["--drain", "0s", "--stop-timeout", "100ms"]);
    place.wait_for_line("log", "ready");

    cron.signal(Signal::TERM);

    assert_contains(place.wait_for_line("output", "has not stopped in time"), "job backup has not");
}

#[test]
fn killed_shard_and_its_failed_check_are_named() {
    let place = Place::new();
    let mut command = place.command("run e --shards 1 --stop-timeout 100ms --check-every 200ms --check-failures 1");
    command.args(["--check", "test ! -e log", "--", "sh", "-c", IGNORES_SIGTERM]);
    let _member = place.logged(command);

    assert_contains(place.wait_for_line("output", "has not stopped in time"), "shard 0 has not");
    place.wait_for_line("output", "shard 0: --check has ended with exit code 1");
}
