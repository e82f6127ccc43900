//! Limits of processes, files and system calls.

use std::process::Command;
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Running, WORKER, descendants, guard_of, outlive, without_root};
use rustix::process::{Signal, kill_process};

/// As if the command had started as many processes as its user may have. This program can't start a thread then, either.
#[test]
fn supervisor_kills_what_a_dead_guard_has_left_without_a_new_thread() {
    let place = Place::new();
    // The limit does not hold for root.
    let user = without_root();
    place.install();
    let program = place.command(&["run", "--name", "e", "--", "sh", "-c", WORKER]);
    let mut command = Command::new(user[0]);
    command.args(&user[1..]).arg("./program").args(program.get_args()).current_dir(place.path());
    let leader = Running::start(command);
    place.wait_for_term(1);
    let limit = ["prlimit", "--nproc=0", "--pid", &leader.0.id().to_string()];
    assert!(Command::new(user[0]).args(&user[1..]).args(limit).status().unwrap().success());
    outlive(&descendants(leader.pid()), || kill_process(guard_of(&leader), Signal::KILL).unwrap());
}

/// It can't find them, so it holds the lease until it can.
#[test]
fn lease_is_held_while_no_file_can_be_opened() {
    let place = Place::new();
    let [leader, _follower] = place.replicas();
    let limit = |files: &str| {
        let pid = leader.0.id().to_string();
        assert!(Command::new("prlimit").args([files, "--pid", &pid]).status().unwrap().success());
    };
    let guard = guard_of(&leader);
    limit("--nofile=3:");
    kill_process(guard, Signal::KILL).unwrap();
    std::thread::sleep(Duration::from_secs(2));
    limit("--nofile=1000:");
    place.wait_for_term(2);
    place.assert_no_overlap();
}

/// The kernel kills whoever writes beyond the limit, also in memory. No table answers here, since that of a test is a file.
#[test]
fn limit_of_file_sizes_does_not_kill_leader() {
    let place = Place::new();
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -f 1; exec \"$@\" 2> /dev/null", "sh"]).arg(env!("CARGO_BIN_EXE_dynamo-elector"));
    shell.args(["--region", "eu-west-1", "--endpoint-url", "http://127.0.0.1:9", "run", "--name", "e", "--", "true"]);
    shell.env("AWS_EC2_METADATA_DISABLED", "true");
    shell.envs([("AWS_ACCESS_KEY_ID", "x"), ("AWS_SECRET_ACCESS_KEY", "x")]).current_dir(place.path());
    let mut program = Running::start(shell);
    std::thread::sleep(Duration::from_secs(2));
    program.signal(Signal::TERM);
    assert_eq!(program.code(), 128 + 15);
}

#[test]
fn kernel_without_a_needed_call_is_refused_before_campaigning() {
    let place = Place::new();
    for (call, verb) in [
        ("prctl", "run --name e --restart never -- true"),
        ("prctl", "serve --name e --listen 127.0.0.1:0 --on-lost true"),
        ("timerfd_create", "lock e -- true"),
        ("prctl", "lock e -- true"),
    ] {
        let program = place.command(&verb.split(' ').collect::<Vec<_>>());
        let mut strace = Command::new("strace");
        strace.args(["-f", "-o", "trace", "-e", call, "-e", &format!("inject={call}:error=ENOSYS")]);
        strace.arg(program.get_program()).args(program.get_args()).current_dir(place.path());
        assert_eq!((place.logged(strace).code(), place.state("e").as_str()), (125, "absent"), "{verb}");
        let error = place.wait_for_line("output", call);
        assert!(error.contains("--portable-guard"), "{error}");
    }
}
