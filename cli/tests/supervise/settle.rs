//! What happens during `--settle` does not change how the command has ended.

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Fate, Place, Remote, Running, exit, wait_until};
use rustix::process::{Signal, test_kill_process};

use crate::support::{output, with_script};

/// Starts `run` with a `--settle` that does not end during a test.
fn start_run(remote: &Remote, options: &[&str], script: &str) -> Running {
    let arguments = [&["run", "e", "--settle", "1h"], options, &["--", "sh", "-c", script]].concat();
    remote.place.logged(remote.command(&arguments))
}

/// Waits for a line in the file `ends`, and then loses all requests until the process has lost its lease.
#[track_caller]
fn lose_lease_after_the_end(remote: &Remote) {
    remote.place.wait_for_line("ends", "");
    remote.rule(|_| Fate::RequestLost);
    remote.place.wait_for_line("output", "is lost");
    remote.rule(|_| Fate::Delivered);
}

#[test]
fn success_counts_after_an_outage() {
    let remote = Remote::start();
    let mut run = start_run(&remote, &["--on-success", "exit"], "echo >> ends");

    lose_lease_after_the_end(&remote);

    assert_eq!(run.code(), 0);
    assert_eq!(remote.place.lines("ends").len(), 1);
}

#[test]
fn failure_counts_after_an_outage() {
    for (options, status) in [(["--restart", "never"], 4), (["--restart-limit", "1/1h"], exit::GAVE_UP)] {
        let _case = case!(options);
        let remote = Remote::start();
        let mut run = start_run(&remote, &options, "echo >> ends; exit 4");

        lose_lease_after_the_end(&remote);

        assert_eq!(run.code(), status);
        assert_eq!(remote.place.lines("ends").len(), 1);
    }
}

#[test]
fn failed_check_counts_after_an_outage() {
    let remote = Remote::start();
    let options = ["--restart", "never", "--check", "! test -e began", "--check-every", "100ms"];
    let script = "trap 'echo >> ends; exit 5' TERM; : > began; while :; do sleep 0.05; done";
    let mut run = start_run(&remote, &options, script);

    lose_lease_after_the_end(&remote);

    assert_eq!(run.code(), 5);
    assert_eq!(remote.place.lines("ends").len(), 1);
}

#[test]
fn failed_hook_counts_after_an_outage() {
    let remote = Remote::start();
    let mut run = start_run(&remote, &["--restart", "never", "--on-elected", "echo >> ends; exit 3"], "true");

    lose_lease_after_the_end(&remote);

    assert_eq!(run.code(), exit::OWN_ERROR);
    assert_eq!(remote.place.lines("ends").len(), 1);
    assert_contains(output(&remote.place), "--on-elected has ended with exit code 3");
}

#[test]
fn command_that_an_outage_stops_runs_again() {
    let remote = Remote::start();
    let script = "echo $ELECTION_FENCING_TOKEN >> began; exec sleep 100";
    let mut run = start_run(&remote, &["--restart", "never"], script);
    remote.place.wait_for_line("began", "1");

    remote.rule(|_| Fate::RequestLost);
    remote.place.wait_for_line("output", "is lost");
    remote.rule(|_| Fate::Delivered);

    wait_until("the second run", || remote.place.lines("began").len() == 2);

    // The second signal ends `--settle`. If `run` were killed instead, its guard process would stay for that hour.
    run.signal(Signal::TERM);
    run.signal_again(Signal::TERM);
    run.ended();
}

#[test]
fn lock_exits_with_the_status_of_its_command_after_an_outage() {
    let remote = Remote::start();
    let lock = remote.command(&["lock", "k", "--settle", "1h", "--", "sh", "-c", "echo >> ends"]);
    let mut lock = remote.place.logged(lock);

    lose_lease_after_the_end(&remote);
    // The second signal ends `--settle`.
    lock.signal(Signal::TERM);
    lock.signal_again(Signal::TERM);

    assert_eq!(lock.code(), 0);
}

/// The key is stored after `--settle`, so another process may have run the command again.
#[test]
fn lock_with_once_reports_a_loss_before_its_key_is_stored() {
    let remote = Remote::start();
    let lock = remote.command(&["lock", "k", "--once", "v1", "--settle", "1h", "--", "sh", "-c", "echo >> ends"]);
    let mut lock = remote.place.logged(lock);

    lose_lease_after_the_end(&remote);
    // The second signal ends `--settle`.
    lock.signal(Signal::TERM);
    lock.signal_again(Signal::TERM);

    assert_eq!(lock.code(), exit::LEASE_LOST);
}

#[test]
fn stop_signal_keeps_the_status_of_a_command_that_has_ended() {
    let place = Place::new();
    let mut run = place.logged(with_script(&place, "run e --settle 1h", "echo $$ > pid; exit 4"));
    let command = place.pid_in("pid");
    wait_until("the end of the command", || test_kill_process(command).is_err());

    run.signal(Signal::TERM);
    run.signal_again(Signal::TERM);

    assert_eq!(run.code(), 4);
}
