//! `--crash-file` with real processes. The lease lasts 30 s, so a process that leads sooner has not waited for its
//! expiry.

use std::fs::File;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, case};
use dynamo_elector_rig::cli::{Place, Running, descendants, exit, guard_of, outlive, wait_until};
use rustix::process::{Signal, kill_process};
use tempfile::TempDir;

use crate::support::{output, signal_survivors};

const WORK: &str = "echo $ELECTION_OWNER >> starts; exec sleep 100";
const LESS_THAN_THE_LEASE: Duration = Duration::from_secs(20);

/// A table, and a folder in memory for crash files.
struct Host {
    place: Place,
    memory: TempDir,
}

impl Host {
    fn new() -> Self {
        Self { place: Place::with_table(), memory: tempfile::tempdir_in("/dev/shm").unwrap() }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.memory.path().join(name)
    }

    /// Starts `run` with the command [`WORK`].
    fn run(&self, owner: &str, crash_file: &str) -> Running {
        self.start(owner, crash_file, "run e", WORK)
    }

    /// Starts a process that logs to the file `output`. `script` is used only if the verb is `run`.
    fn start(&self, owner: &str, crash_file: &str, verb: &str, script: &str) -> Running {
        let line = format!("--lease 30s --owner {owner} {verb} --crash-file {}", self.file(crash_file).display());
        let mut command = self.place.command(&line);
        if verb.starts_with("run") {
            command.args(["--", "sh", "-c", script]);
        }
        self.place.logged(command)
    }

    /// Checks that exactly these owners have started their work, and that the last owner has not waited for the
    /// previous lease to expire.
    #[track_caller]
    fn assert_leaders(&self, owners: &[&str]) {
        let began = Instant::now();
        wait_until("the next leader", || self.place.lines("starts").len() >= owners.len());

        assert_eq!(self.place.lines("starts"), owners);
        assert_in_range("the wait for the next leader", began.elapsed(), ..LESS_THAN_THE_LEASE);
    }
}

/// Kills a program and all its descendants, as the kernel does when a container ends, so that no helper process is left
/// to release the lease.
fn crash(mut program: Running) {
    program.signal(Signal::STOP);
    let processes = descendants(program.pid());
    outlive(&processes, || signal_survivors(&processes, Signal::KILL));
    program.signal(Signal::KILL);
    program.ended();
}

#[test]
#[ignore = "long: the gate runs it"]
fn restarted_process_does_not_wait_for_the_lease_of_its_predecessor() {
    for verb in ["run e", "run e --shards 1", "cron --name e crontab --on-elected sh<note"] {
        let _case = case!(verb);
        let host = Host::new();
        host.place.write("crontab", "@manually true\n");
        host.place.write("note", "echo $ELECTION_OWNER >> starts");
        let first = host.start("first", "a", verb, WORK);
        host.assert_leaders(&["first"]);

        crash(first);
        let _second = host.start("second", "a", verb, WORK);

        host.assert_leaders(&["first", "second"]);
    }
}

#[test]
fn restarted_sidecar_waits_for_what_its_predecessor_has_promised() {
    let host = Host::new();
    let crash_file = host.file("a");
    let serve = |owner, drain| {
        let options = ["--lease", "30s", "--name", "e", "--drain", drain, "--crash-file", crash_file.to_str().unwrap()];
        host.place.serve(owner, &options)
    };
    let mut first = serve("first", "3s");
    first.wait_for_status("/leader", 200);
    let sent_at = Instant::now();
    let promise = Duration::from_millis(first.server.get("/leader").json()["valid_for_ms"].as_u64().unwrap());

    first.signal(Signal::KILL);
    first.ended();
    serve("second", "0s").wait_for_status("/leader", 200);

    assert_in_range("the time until the next term", sent_at.elapsed(), promise..LESS_THAN_THE_LEASE);
}

#[test]
fn nothing_is_released_while_the_holder_lives() {
    let host = Host::new();
    let first = host.run("first", "a");
    host.assert_leaders(&["first"]);
    host.place.suspend(&first);
    let assert_rival_waits = |crash_file| {
        let _rival = host.run("rival", crash_file);
        host.place.wait_for_line("output", "waiting: first leads");
        assert_eq!(host.place.state("e"), "held", "a rival with the crash file {crash_file} has released the lease");
    };

    assert_rival_waits("a");
    assert_contains(output(&host.place), "another process has the crash file");

    // The holder's file lock does not cover a copy of the crash file, whether the copy has another name or replaces the
    // original. Even so, a rival must not release the lease.
    std::fs::copy(host.file("a"), host.file("copy")).unwrap();
    std::fs::copy(host.file("a"), host.file("replacement")).unwrap();
    std::fs::rename(host.file("replacement"), host.file("a")).unwrap();
    // Each file is used twice, so that the second rival reads what the first rival has left in the file.
    for crash_file in ["copy", "copy", "a", "a"] {
        assert_rival_waits(crash_file);
    }
    host.assert_leaders(&["first"]);
}

#[test]
fn nothing_is_released_while_a_process_of_the_command_lives() {
    let host = Host::new();
    // The daemon lives until the test's folder is removed.
    let with_daemon = format!("setsid sh -c 'while test -e hold; do sleep 0.05; done' & {WORK}");
    host.place.write("hold", "");
    let mut first = host.start("first", "a", "run e", &with_daemon);
    host.assert_leaders(&["first"]);

    // `run` and its `__guard` child both die before either can kill the daemon.
    host.place.suspend(&first);
    let guard = guard_of(&first);
    outlive(&[guard], || kill_process(guard, Signal::KILL).unwrap());
    first.signal(Signal::KILL);
    first.ended();
    let _second = host.run("second", "a");

    host.place.wait_for_line("output", "waiting: first leads");
    assert_eq!(host.place.state("e"), "held");
}

#[test]
fn process_in_a_crash_loop_leaves_the_lead_to_a_healthy_one() {
    let host = Host::new();
    let first = host.run("first", "a");
    host.assert_leaders(&["first"]);
    crash(first);
    let second = host.run("second", "a");
    host.assert_leaders(&["first", "second"]);
    let healthy = host.run("healthy", "b");
    host.place.wait_for_line("output", "waiting: second leads");

    // `healthy` is suspended, so `third` would win the election if it campaigned immediately after releasing the lease
    // of the crashed `second`.
    host.place.suspend(&healthy);
    crash(second);
    let _third = host.run("third", "a");
    wait_until("the release", || host.place.state("e") == "released");
    healthy.signal(Signal::CONT);

    host.assert_leaders(&["first", "second", "healthy"]);
}

#[test]
fn unsuitable_file_is_refused_and_left_as_it_is() {
    let host = Host::new();
    std::fs::write(host.file("data"), "precious").unwrap();
    symlink(host.file("data"), host.file("link")).unwrap();
    File::create(host.file("open")).unwrap().set_permissions(PermissionsExt::from_mode(0o666)).unwrap();

    for (crash_file, cause) in
        [("data", "other content"), ("link", "can't open"), ("open", "another user"), ("/dev/null", "tmpfs")]
    {
        assert_eq!(host.run("first", crash_file).code(), exit::OWN_ERROR, "{crash_file}");
        host.place.wait_for_line("output", cause);
    }

    assert_eq!(std::fs::read_to_string(host.file("data")).unwrap(), "precious");
}
