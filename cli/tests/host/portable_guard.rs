//! The limits of the portable guard. `.ci/guards` tests what it shares with the guard for Linux.

use std::process::Command;

use dynamo_elector_rig::cli::{Place, Running};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn process_that_leaves_the_group_survives_and_does_not_keep_the_lock() {
    let place = Place::new();
    let script = "setsid sh -c 'echo $$ > daemon; exec sleep 100' & until test -s daemon; do sleep 0.01; done";
    let mut lock = place.logged(place.command(&["lock", "k", "--portable-guard", "--", "sh", "-c", script]));
    assert_eq!(lock.code(), 0);
    assert_eq!(place.state("k"), "released");

    let daemon = Pid::from_raw(place.lines("daemon")[0].parse().unwrap()).unwrap();
    kill_process(daemon, Signal::KILL).unwrap();
}

/// A container's first process is often `sleep infinity`, which never reaps the orphans that it adopts.
#[test]
fn zombies_that_nobody_reaps_do_not_keep_the_lock() {
    let place = Place::new();
    let lock = place.command(&["lock", "k", "--portable-guard", "--", "sh", "-c", "sleep 100 & exit 3"]);
    let mut container = Command::new("unshare");
    container.args(["--user", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]);
    container.args(["sh", "-c", r#"("$@"; echo $? > code) & exec sleep 100"#, "sh"]);
    container.arg(lock.get_program()).args(lock.get_args()).current_dir(place.path());
    let _container = Running::start(container);

    assert_eq!(place.wait_for_line("code", ""), "3");
    assert_eq!(place.state("k"), "released");
}

#[test]
fn doctor_states_the_weaker_guarantee() {
    let place = Place::with_table();
    assert!(place.run("doctor --portable-guard").stdout.contains("can outlive the lease"));
    assert!(!place.run("doctor").stdout.contains("can outlive the lease"));
}
