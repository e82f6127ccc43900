//! Signals that other processes send, and what the log says about the stop.

use std::process::Command;
use std::time::Duration;

use dynamo_elector_rig::cli::Place;
use rustix::process::Signal;

const IGNORES_SIGTERM: &str = "trap '' TERM; echo ready >> log; sleep 100";

#[test]
fn forwarded_signal_is_no_second_request() {
    let script = "trap 'sleep 0.5; exit 7' TERM; echo ready >> log; while :; do sleep 0.05; done";
    for (verb, first) in [("lock", Signal::TERM), ("run", Signal::TERM), ("lock", Signal::QUIT)] {
        let place = Place::new();
        let mut command = place.command(&format!("{verb} k --stop-timeout 1h --stop-signal TERM -- sh -c"));
        command.arg(script);
        let mut program = place.logged(command);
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
    let mut lock = place.logged(place.command(&["lock", "k", "--stop-timeout", "1h", "--", "sh", "-c", script]));
    place.wait_for_line("log", "ready");

    lock.signal(Signal::TERM);
    place.wait_for_line("log", "asked");
    lock.signal_again(Signal::TERM);
    assert_eq!(lock.code(), 137);
    assert!(place.lines("output").concat().contains("second signal"));
}

/// A runner that starts its job with `&` passes an ignored SIGINT on.
#[test]
fn cancelled_ci_job_stops_its_command_and_releases() {
    let polite = "trap 'exit 0' TERM;";
    for (runner, trap, signal, code) in [
        ("", "", Signal::TERM, 143),
        ("", "", Signal::INT, 143),
        ("", polite, Signal::INT, 130),
        ("trap '' INT QUIT;", polite, Signal::INT, 130),
        ("trap '' TERM;", "", Signal::TERM, 143),
    ] {
        let place = Place::new();
        let lock = place.command(&["lock", "k", "--", "sh", "-c"]);
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{runner} exec \"$@\""), "sh"]).arg(lock.get_program()).args(lock.get_args());
        shell.arg(format!("{trap} while echo >> alive; do sleep 0.05; done")).current_dir(place.path());
        let mut job = place.logged(shell);
        place.wait_for_line("alive", "");

        job.signal(signal);
        assert_eq!(job.code(), code, "{runner} {trap} {signal:?}");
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
    let line = place.wait_for_line("output", "has not stopped in time");
    assert!(line.contains("job backup has not"), "{line}");
}

#[test]
fn killed_shard_and_its_failed_check_are_named() {
    let place = Place::new();
    let mut command = place.command("run e --shards 1 --stop-timeout 100ms --check-every 200ms --check-failures 1");
    command.args(["--check", "test ! -e log", "--", "sh", "-c", IGNORES_SIGTERM]);
    let _member = place.logged(command);

    let line = place.wait_for_line("output", "has not stopped in time");
    assert!(line.contains("shard 0 has not"), "{line}");
    place.wait_for_line("output", "shard 0: --check has ended with exit code 1");
}
