//! However a term of `run` ends, the command and its descendants have stopped before another replica leads.

use std::time::Duration;

use dynamo_elector_rig::cli::{Fate, Place, Remote, Running, WORKER, children, exit, guard_of, outlive, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{parse_pid, through_shell, with_script, wrapped};

const GUARD_NAME: &str = "elector-guard\n";

/// Returns the name of a process, followed by a newline. Returns an empty string if the process has ended.
fn process_name(pid: Pid) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default()
}

#[test]
fn killed_supervisor_takes_its_processes_with_it() {
    let place = Place::new();
    let [leader, _follower] = place.replicas();

    leader.signal(Signal::KILL);

    place.assert_takeover();
}

/// A suspended supervisor can neither renew its lease nor kill its command, so its guard process must kill the command.
#[test]
fn processes_of_stopped_supervisor_die_before_next_term() {
    let place = Place::new();
    let [leader, _follower] = place.replicas();

    place.suspend(&leader);
    place.wait_for_term(2);
    leader.signal(Signal::CONT);

    place.assert_takeover();
}

/// Only the leader is partitioned from the table, so the follower takes over as soon as the lease has expired.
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

/// A suspended guard can't kill the command, so the supervisor must kill the command when it shuts down.
#[test]
fn stopped_guard_does_not_save_its_processes() {
    let place = Place::new();
    let mut leader = place.supervise(&["--stop-timeout", "100ms"], WORKER);
    place.wait_for_term(1);

    kill_process(guard_of(&leader), Signal::STOP).unwrap();
    leader.signal(Signal::TERM);

    assert_eq!(leader.code(), exit::BY_SIGKILL);
    place.assert_quiet("journal");
}

/// By default, `systemctl stop` sends `SIGTERM` to all processes of a service, including the guard.
#[test]
fn command_has_time_to_stop_if_all_processes_are_terminated() {
    let place = Place::new();
    let script =
        "trap 'sleep 0.3; echo stopped >> log; exit 3' TERM; echo ready >> log; while true; do sleep 0.01; done";
    let mut leader = place.supervise(&[], script);
    place.wait_for_line("log", "ready");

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

/// The kernel keeps 15 bytes of a process's name, so the name may end within a UTF-8 character.
#[test]
fn daemon_dies_whatever_its_name_is() {
    let place = Place::new();
    let worker_with_invalid_name = WORKER.replace("act='", r#"act='printf "\321" > /proc/$$/comm; "#);
    let leader = place.supervise(&[], &worker_with_invalid_name);
    place.wait_for_term(1);
    let _follower = place.supervise(&[], WORKER);

    leader.signal(Signal::KILL);

    place.assert_takeover();
}

/// The worker ignores `SIGTERM`, so it is killed after the stop timeout.
#[test]
fn terminated_supervisor_stops_command_and_then_releases() {
    let place = Place::new();
    let mut leader = place.supervise(&["--stop-timeout", "300ms"], WORKER);
    place.wait_for_term(1);

    leader.signal(Signal::TERM);

    wait_until("the release", || place.state("e") == "released");
    place.assert_quiet("journal");
    assert_eq!(leader.code(), exit::BY_SIGKILL);
}

/// Each process starts two more processes and ends. To protect the host, the forking also stops at a limit, and when
/// the test's folder is gone.
#[test]
fn processes_that_fork_without_end_are_killed() {
    const LIMIT: usize = 3_000;
    let place = Place::new();
    let fork = format!("echo x >> forks || exit; sleep 0.1; test $(wc -l < forks) -lt {LIMIT} || exit; f & f &");
    let leader = place.supervise(&[], &format!("f() {{ {fork} }}; f; sleep 100"));
    wait_until("forks", || place.lines("forks").len() > 60);

    outlive(&[guard_of(&leader)], || leader.signal(Signal::KILL));

    place.assert_quiet("forks");
    let forks = place.lines("forks").len();
    assert!(forks < LIMIT, "the processes have stopped by themselves, after {forks} forks");
}

/// An operator releases the lease while the supervisor waits for its command to stop.
#[test]
fn lost_lease_cuts_the_time_to_stop() {
    let place = Place::new();
    let mut leader = place.supervise(&["--stop-timeout", "1h"], WORKER);
    place.wait_for_term(1);
    leader.signal(Signal::TERM);
    std::thread::sleep(Duration::from_millis(500));

    place.run("unlock e --yes --fencing-token 1").ok();

    assert_eq!(leader.code(), exit::BY_SIGKILL);
    place.assert_quiet("journal");
}

/// `pkill -STOP dynamo-elector` selects processes by their name, and must not suspend the guard too.
#[test]
fn guard_has_another_name() {
    let place = Place::new();
    let leader = place.supervise(&[], "sleep 100");
    let guard = guard_of(&leader);

    wait_until("the guard's name", || process_name(guard) == GUARD_NAME);
    assert_eq!(process_name(leader.pid()), "dynamo-elector\n");
}

/// Like the entry point of a container, a script starts a helper and then calls `exec` to become the supervisor. When
/// the guard dies, the supervisor kills the command's processes, but not the helper.
#[test]
fn processes_from_before_are_spared() {
    let place = Place::new();
    let run = place.command("run --name e --restart never -- sleep 100");
    let mut supervisor = Running::start(through_shell(&place, r#"sleep 20 & echo $! > helper; exec "$@""#, &run));
    wait_until("the guard", || children(supervisor.pid()).len() == 2);
    let guard = children(supervisor.pid())[1];

    kill_process(guard, Signal::KILL).unwrap();

    assert_ne!(supervisor.code(), 0);
    let helper = parse_pid(&place.lines("helper")[0]);
    kill_process(helper, Signal::KILL).expect("the helper must still exist");
}

/// A helper process that does not belong to the command becomes the supervisor's child while the command runs. The
/// helper is in the supervisor's process group, as an AWS `credential_process` would be.
#[test]
fn later_child_outlives_a_killed_guard() {
    let place = Place::new();
    let start_helper =
        "until test -e journal; do sleep 0.02; kill -0 $$ || exit; done; sleep 100 >&- 2>&- & echo $! > helper";
    let entry_point = format!(r#"({start_helper}) & exec "$@""#);
    // `setsid` removes the terminal, which the command would otherwise share with the tests.
    let wrapper = ["setsid", "sh", "-c", &entry_point, "sh"];
    let supervisor = Running::start(wrapped(&place, &wrapper, &with_script(&place, "run --name e", WORKER)));
    let helper = place.pid_in("helper");
    wait_until("the adoption of the helper", || children(supervisor.pid()).contains(&helper));

    let guard = children(supervisor.pid()).into_iter().find(|pid| process_name(*pid) == GUARD_NAME).unwrap();
    kill_process(guard, Signal::KILL).unwrap();

    place.assert_takeover();
    assert!(children(supervisor.pid()).contains(&helper), "the helper was killed with the command");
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
