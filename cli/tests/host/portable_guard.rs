//! The limits of `--portable-guard`, which kills a command's processes without Linux-only features. The script
//! `.ci/guards` runs the general tests of supervision with that guard too.

use std::fs::File;

use dynamo_elector_rig::checks::{assert_contains, assert_lacks};
use dynamo_elector_rig::cli::{Place, Running, guard_of, outlive, start_on_controlling_terminal};
use rustix::process::{Signal, kill_process};

use crate::support::wrap;

#[test]
fn process_that_leaves_the_group_survives_and_does_not_keep_the_lock() {
    let place = Place::new();
    let script = "setsid sh -c 'echo $$ > daemon; exec sleep 100' & until test -s daemon; do sleep 0.01; done";
    let mut lock = place.logged(place.command(&["lock", "k", "--portable-guard", "--", "sh", "-c", script]));
    assert_eq!(lock.code(), 0);
    assert_eq!(place.state("k"), "released");

    kill_process(place.pid_in("daemon"), Signal::KILL).expect("the daemon should have survived");
}

/// A container's first process is often `sleep infinity`, which never reaps the orphans that it adopts.
#[test]
fn zombies_that_nobody_reaps_do_not_keep_the_lock() {
    let place = Place::new();
    let lock = place.command(&["lock", "k", "--portable-guard", "--", "sh", "-c", "sleep 100 & exit 3"]);
    let first_process = wrap(&place, &["sh", "-c", r#"("$@"; echo $? > code) & exec sleep 100"#, "sh"], &lock);
    let unshare = ["unshare", "--user", "--map-root-user", "--pid", "--kill-child", "--mount-proc"];
    let _container = Running::start(wrap(&place, &unshare, &first_process));

    assert_eq!(place.wait_for_line("code", ""), "3");
    assert_eq!(place.state("k"), "released");
}

#[test]
fn doctor_states_the_weaker_guarantee() {
    let place = Place::with_table();

    assert_contains(place.run("doctor --portable-guard").stdout, "can outlive the lease");
    assert_lacks(place.run("doctor").stdout, "can outlive the lease");
}

/// A job that ignores the signals that ask it to stop, and writes until its folder is removed.
const STUBBORN: &str = "trap '' TERM HUP; while echo work >> log; do sleep 0.05; done";

/// Starts `lock` at a terminal, because only at a terminal does the command start in a process group whose leader is
/// another process.
fn lock_at_terminal(place: &Place, stop_timeout: &str, command: &str) -> (Running, File) {
    let lock = place.command(&format!("lock k --portable-guard --stop-timeout {stop_timeout} -- {command}"));
    start_on_controlling_terminal(lock)
}

fn kill_guard(_: &Place, lock: &Running) {
    kill_process(guard_of(lock), Signal::KILL).unwrap();
}

/// Runs the job in a process group that the command creates itself, and injects the fault. The job must be dead before
/// the next holder of the lock starts.
#[track_caller]
fn assert_own_group_dies_before_next_holder(job: &str, stop_timeout: &str, fault: impl Fn(&Place, &Running)) {
    for command in ["timeout 100 sh job", "setsid sh job"] {
        let place = Place::new();
        place.write("job", job);
        let (lock, _terminal) = lock_at_terminal(&place, stop_timeout, command);
        place.wait_for_line("log", "work");

        fault(&place, &lock);
        place.run(&["lock", "k", "--", "sh", "-c", "echo next >> log"]).ok();
        place.assert_quiet("log");
        assert_eq!(place.lines("log").last().unwrap(), "next", "{command}");
    }
}

#[test]
fn own_group_of_the_command_dies_after_sigterm() {
    assert_own_group_dies_before_next_holder(STUBBORN, "100ms", |_, lock| lock.signal(Signal::TERM));
}

#[test]
fn own_group_of_the_command_dies_with_the_program() {
    assert_own_group_dies_before_next_holder(STUBBORN, "1h", |_, lock| lock.signal(Signal::KILL));
}

#[test]
fn own_group_of_the_command_dies_in_an_outage() {
    assert_own_group_dies_before_next_holder(STUBBORN, "1h", |place, lock| {
        let guard = guard_of(lock);
        let _outage = place.block_table();
        outlive(&[guard], || {});
    });
}

#[test]
fn own_group_of_the_command_dies_at_the_deadline() {
    assert_own_group_dies_before_next_holder(STUBBORN, "1h", |place, lock| place.suspend(lock));
}

#[test]
fn own_group_of_the_command_dies_after_its_guard() {
    // The `sleep` gives the guard time to tell the supervisor that the command has started.
    let job = format!("sleep 0.3; {STUBBORN}");
    assert_own_group_dies_before_next_holder(&job, "1h", kill_guard);
}

#[test]
fn leftovers_in_the_own_group_of_the_command_die_before_the_release() {
    // The job ends without any fault, and leaves a background process.
    let job = format!("({STUBBORN}) & until test -e log; do sleep 0.01; done");
    assert_own_group_dies_before_next_holder(&job, "100ms", |_, _| {});

    // The guard process, which supervises the job, is killed while it waits for such a background process.
    let job = format!("(sleep 0.5; {STUBBORN}) &");
    assert_own_group_dies_before_next_holder(&job, "1h", kill_guard);
}
