//! `dynamo-elector run` starts its command and each health check under a guard process, which kills them if `run` dies.
//! The guard processes then release the lease promptly, but never while a process that they supervise is alive.

use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Running, children, wait_until};
use rustix::process::{Pid, Signal, kill_process};

/// Starts a leader whose lease of 30 s outlasts the test, and waits for its command.
fn start_leader(place: &Place, options: &[&str]) -> Running {
    let leader = place.supervise(&[&["--timing", "economy"], options].concat(), "echo >> started; sleep 1000");
    place.wait_for_line("started", "");
    leader
}

/// Starts a leader whose health check sleeps for `seconds`, and waits until the first check has started.
fn start_leader_with_slow_check(place: &Place, seconds: u32) -> Running {
    let check = format!("echo >> checks; sleep {seconds}");
    let leader = start_leader(place, &["--check", &check, "--check-every", "100ms", "--check-timeout", "1h"]);
    place.wait_for_line("checks", "");
    leader
}

#[track_caller]
fn guard_of_check(leader: &Running) -> Pid {
    let guards = children(leader.pid());
    assert_eq!(guards.len(), 2, "the leader must have a guard for its command, and a younger guard for its check");
    guards[1]
}

#[track_caller]
fn assert_lease_stays_held(place: &Place) {
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(place.state("e"), "held");
}

#[track_caller]
fn wait_for_release(place: &Place) {
    wait_until("the release", || place.state("e") == "released");
}

/// A process that is stopped until this value is dropped, so that a failed test leaves no stopped process behind.
struct Stopped(Pid);

impl Stopped {
    fn new(process: Pid) -> Self {
        kill_process(process, Signal::STOP).unwrap();
        Self(process)
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        // The process may have ended.
        _ = kill_process(self.0, Signal::CONT);
    }
}

/// The command and the health check each run under a guard process. After the leader is killed, the command's guard
/// finds that the health check still runs, and leaves the release of the lease to the other guard.
#[test]
fn release_waits_for_all_process_trees() {
    let place = Place::new();
    let leader = start_leader_with_slow_check(&place, 1_000);
    let stopped_guard = Stopped::new(guard_of_check(&leader));

    leader.signal(Signal::KILL);
    assert_lease_stays_held(&place);

    drop(stopped_guard);
    wait_for_release(&place);
}

/// The guard process that supervises the health check is killed, and the health check runs on for some seconds. So the
/// command's guard process must not release the lease.
#[test]
fn killed_guard_prevents_release() {
    let place = Place::new();
    let leader = start_leader_with_slow_check(&place, 8);
    let guard = guard_of_check(&leader);

    // Unless suspended, the leader would kill the health check as soon as the process `guard` dies.
    place.suspend(&leader);
    kill_process(guard, Signal::KILL).unwrap();
    leader.signal(Signal::KILL);

    assert_lease_stays_held(&place);
}

#[test]
fn stopped_leader_keeps_its_lease() {
    let place = Place::new();
    let leader = start_leader(&place, &[]);

    place.suspend(&leader);
    assert_lease_stays_held(&place);

    // The guard process that supervises a suspended leader's command exits only when the lease is about to expire. So
    // that process is still there to release the lease.
    leader.signal(Signal::KILL);
    wait_for_release(&place);
}

/// Each run of the health check is supervised by its own guard process. If the leader dies while it starts a check, the
/// guard processes can't know whether the check runs, and let the lease expire. So the test kills the leader during the
/// fourth check, which hangs.
#[test]
fn trees_of_ended_checks_do_not_prevent_release() {
    let place = Place::new();
    let check = "echo >> checks; test $(wc -l < checks) -lt 4 || sleep 100";
    let leader = start_leader(&place, &["--check", check, "--check-every", "50ms"]);
    wait_until("the fourth check", || place.lines("checks").len() >= 4);

    leader.signal(Signal::KILL);

    wait_for_release(&place);
}

#[test]
fn settle_delays_release_after_kill() {
    let place = Place::new();
    let leader = start_leader(&place, &["--settle", "3500ms"]);

    leader.signal(Signal::KILL);

    assert_lease_stays_held(&place);
    wait_for_release(&place);
}
