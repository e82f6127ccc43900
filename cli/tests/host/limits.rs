//! Tests `dynamo-elector` under resource limits on processes and files, and on a kernel that lacks a system call.

use std::process::Command;
use std::time::Duration;

use dynamo_elector_rig::checks::assert_contains;
use dynamo_elector_rig::cli::{
    Place, Running, WORKER, built_program, descendants, exit, guard_of, outlive, without_root,
};
use rustix::process::{Signal, kill_process};
use tokio::net::TcpSocket;

use crate::support::{run_script, wrap};

/// The supervisor can't start a thread, as if its command had started as many processes as the user may have.
#[test]
fn supervisor_kills_what_a_dead_guard_has_left_without_a_new_thread() {
    let place = Place::new();
    place.install();
    // The limit of processes does not apply to root.
    let as_user = without_root();
    let run = place.command(&["run", "--name", "e", "--", "sh", "-c", WORKER]);
    let mut command = Command::new(as_user[0]);
    command.args(&as_user[1..]).arg("./program").args(run.get_args()).current_dir(place.path());
    let leader = Running::start(command);
    place.wait_for_term(1);

    run_script(&place, &format!("{} prlimit --nproc=0 --pid {}", as_user.join(" "), leader.pid()));

    outlive(&descendants(leader.pid()), || kill_process(guard_of(&leader), Signal::KILL).unwrap());
}

/// If the guard process between `run` and its command dies, `run` must find the command's processes in `/proc` to kill
/// them. That search opens files, so `run` must hold the lease until it can open files again.
#[test]
fn lease_is_held_while_no_file_can_be_opened() {
    let place = Place::new();
    let [leader, _follower] = place.replicas();
    let limit_open_files =
        |limit: u32| run_script(&place, &format!("prlimit --nofile={limit}: --pid {}", leader.pid()));
    let guard = guard_of(&leader);

    limit_open_files(3);
    kill_process(guard, Signal::KILL).unwrap();
    std::thread::sleep(Duration::from_secs(2));
    limit_open_files(1_000);

    place.wait_for_term(2);
    place.assert_no_overlap();
}

/// The kernel kills a process that writes beyond its file size limit, even to a file in memory. The embedded table is a
/// file too, so the candidate instead uses an endpoint that refuses connections.
#[test]
fn limit_of_file_sizes_does_not_kill_candidate() {
    let place = Place::new();
    let unconnectable = TcpSocket::new_v4().unwrap();
    unconnectable.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let endpoint = format!("http://{}", unconnectable.local_addr().unwrap());

    let mut run = Command::new(built_program());
    run.args(["--region", "eu-west-1", "--endpoint-url", &endpoint, "run", "--name", "e", "--", "true"]);
    let mut limited = wrap(&place, &["sh", "-c", r#"ulimit -f 1; exec "$@" 2> /dev/null"#, "sh"], &run);
    limited.envs([("AWS_ACCESS_KEY_ID", "x"), ("AWS_SECRET_ACCESS_KEY", "x"), ("AWS_EC2_METADATA_DISABLED", "true")]);
    let mut candidate = Running::start(limited);
    std::thread::sleep(Duration::from_secs(2));

    candidate.signal(Signal::TERM);
    assert_eq!(candidate.code(), exit::BY_SIGTERM);
}

#[test]
fn kernel_without_a_needed_call_is_refused_before_campaigning() {
    let place = Place::new();

    for (missing_call, verb) in [
        ("prctl", "run --name e --restart never -- true"),
        ("prctl", "serve --name e --listen 127.0.0.1:0 --on-lost true"),
        ("timerfd_create", "lock e -- true"),
        ("prctl", "lock e -- true"),
    ] {
        let injection = format!("inject={missing_call}:error=ENOSYS");
        let strace = ["strace", "-f", "-o", "trace", "-e", missing_call, "-e", &injection];

        let exit_status = place.logged(wrap(&place, &strace, &place.command(verb))).code();

        assert_eq!(exit_status, exit::OWN_ERROR, "{verb}");
        assert_eq!(place.state("e"), "absent", "{verb}");
        assert_contains(place.wait_for_line("output", missing_call), "--portable-guard");
    }
}
