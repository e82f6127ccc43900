//! However a term ends, nothing of it is active when another process leads.

use std::process::Command;
use std::time::Duration;

use dynamo_elector_rig::cli::{Fate, Place, Remote, Running, WORKER, children, guard_of, outlive, wait_until};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn killed_supervisor_takes_its_processes_with_it() {
    let place = Place::new();
    let [leader, _follower] = place.replicas();
    leader.signal(Signal::KILL);
    place.assert_takeover();
}

/// It can't renew its lease, and can't kill anything.
#[test]
fn processes_of_stopped_supervisor_die_before_next_term() {
    let place = Place::new();
    let [leader, _follower] = place.replicas();
    place.suspend(&leader);
    place.wait_for_term(2);
    leader.signal(Signal::CONT);
    place.assert_takeover();
}

/// Only the leader loses the table, so the follower takes over as soon as the lease allows.
#[test]
fn processes_of_partitioned_supervisor_die_before_next_term() {
    let remote = Remote::start();
    let place = remote.place.with_timing("aggressive");
    let _leader = Running::start(remote.command(&["run", "e", "--", "sh", "-c", WORKER]));
    place.wait_for_term(1);
    let _follower = place.follow(&[], WORKER);

    remote.rule(|_| Fate::RequestLost);
    place.assert_takeover();
}

/// The guard can't kill anything, and the supervisor is asked to stop.
#[test]
fn stopped_guard_does_not_save_its_processes() {
    let place = Place::new();
    let mut leader = place.supervise(&["--stop-timeout", "100ms"], WORKER);
    place.wait_for_term(1);
    kill_process(guard_of(&leader), Signal::STOP).unwrap();
    leader.signal(Signal::TERM);
    assert_eq!(leader.code(), 128 + 9);
    place.assert_quiet("journal");
}

/// As `systemctl stop` does by default.
#[test]
fn command_has_time_to_stop_if_all_processes_are_terminated() {
    let place = Place::new();
    let script =
        "trap 'sleep 0.3; echo stopped >> log; exit 3' TERM; echo ready >> log; while true; do sleep 0.01; done";
    let mut leader = place.supervise(&[], script);
    wait_until("the command", || !place.lines("log").is_empty());
    kill_process(guard_of(&leader), Signal::TERM).unwrap();
    leader.signal(Signal::TERM);
    assert_eq!(leader.code(), 3);
    assert_eq!(place.lines("log"), ["ready", "stopped"]);
}

#[test]
fn killed_guard_takes_command_with_it_and_supervisor_kills_the_rest() {
    let place = Place::new();
    let [leader, _follower] = place.replicas();
    kill_process(guard_of(&leader), Signal::KILL).unwrap();
    place.assert_takeover();
}

/// The kernel keeps 15 bytes of a name, which may end within a character.
#[test]
fn daemon_dies_whatever_its_name_is() {
    let place = Place::new();
    let worker = WORKER.replace("act='", r#"act='printf "\321" > /proc/$$/comm; "#);
    let leader = place.supervise(&[], &worker);
    place.wait_for_term(1);
    let _follower = place.supervise(&[], WORKER);
    leader.signal(Signal::KILL);
    place.assert_takeover();
}

/// The worker ignores `SIGTERM`, so it is killed after its time.
#[test]
fn terminated_supervisor_stops_command_and_then_releases() {
    let place = Place::new();
    let mut leader = place.supervise(&["--stop-timeout", "300ms"], WORKER);
    place.wait_for_term(1);
    leader.signal(Signal::TERM);
    wait_until("the release", || place.state("e") == "released");
    place.assert_quiet("journal");
    assert_eq!(leader.code(), 128 + 9);
}

/// Each process starts two and ends, until the folder of the test is gone.
#[test]
fn processes_that_fork_without_end_are_killed() {
    let place = Place::new();
    let script =
        "f() { echo x >> forks || exit; sleep 0.1; test $(wc -l < forks) -lt 3000 || exit; f & f & }; f; sleep 100";
    let leader = place.supervise(&[], script);
    wait_until("forks", || place.lines("forks").len() > 60);
    outlive(&[guard_of(&leader)], || leader.signal(Signal::KILL));
    place.assert_quiet("forks");
    assert!(place.lines("forks").len() < 3_000, "they have ended by themselves");
}

/// It is lost during the time that the command has to stop.
#[test]
fn lost_lease_cuts_the_time_to_stop() {
    let place = Place::new();
    let mut leader = place.supervise(&["--stop-timeout", "1h"], WORKER);
    place.wait_for_term(1);
    leader.signal(Signal::TERM);
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(place.run(&["unlock", "e", "--yes"]).code, 0);
    assert_eq!(leader.code(), 128 + 9);
    place.assert_quiet("journal");
}

/// As `pkill -STOP dynamo-elector` does, which compares the names of processes.
#[test]
fn guard_has_another_name() {
    let place = Place::new();
    let leader = place.supervise(&[], "sleep 100");
    let guard = guard_of(&leader);
    let name = |pid: Pid| std::fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero())).unwrap();
    wait_until("the name", || name(guard) == "elector-guard\n");
    assert_eq!(name(leader.pid()), "dynamo-elector\n");
}

/// The script of a container starts a helper, and then becomes this program.
#[test]
fn processes_from_before_are_spared() {
    let place = Place::new();
    let program = place.command(&["run", "--name", "e", "--restart", "never", "--", "sleep", "100"]);
    let mut shell = Command::new("sh");
    shell.args(["-c", "sleep 20 & echo $! > helper; exec \"$@\"", "sh"]).arg(program.get_program());
    let mut program = Running(shell.args(program.get_args()).current_dir(place.path()).spawn().unwrap());
    wait_until("the guard", || children(program.pid()).len() == 2);
    kill_process(children(program.pid())[1], Signal::KILL).unwrap();
    assert_ne!(program.code(), 0);
    let helper = Pid::from_raw(place.lines("helper")[0].parse().unwrap()).unwrap();
    kill_process(helper, Signal::KILL).unwrap();
}

/// As a `credential_process`, it becomes a child while the command runs, and is in the process group of this program.
#[test]
fn later_child_outlives_a_killed_guard() {
    let place = Place::new();
    let program = place.command(&["run", "--name", "e", "--", "sh", "-c", WORKER]);
    let helper =
        "until test -e journal; do sleep 0.02; kill -0 $$ || exit; done; sleep 100 >&- 2>&- & echo $! > helper";
    // Without a terminal, which the command would share with the tests.
    let mut shell = Command::new("setsid");
    shell.args(["sh", "-c", &format!("({helper}) & exec \"$@\""), "sh"]).arg(program.get_program());
    let program = Running(shell.args(program.get_args()).current_dir(place.path()).spawn().unwrap());
    let helper = Pid::from_raw(place.wait_for_line("helper", "").parse().unwrap()).unwrap();
    wait_until("the adoption", || children(program.pid()).contains(&helper));
    let is_guard = |pid: &Pid| place.lines(&format!("/proc/{pid}/comm")) == ["elector-guard"];
    kill_process(children(program.pid()).into_iter().find(is_guard).unwrap(), Signal::KILL).unwrap();
    place.assert_takeover();
    assert!(children(program.pid()).contains(&helper), "it was killed with the command");
    kill_process(helper, Signal::KILL).unwrap();
}

#[test]
fn lease_of_killed_supervisor_is_released_after_its_processes() {
    let place = Place::new();
    let leader = place.supervise(&["--timing", "economy"], WORKER);
    place.wait_for_term(1);
    leader.signal(Signal::KILL);
    wait_until("the release", || place.state("e") == "released");
    place.assert_quiet("journal");
}
