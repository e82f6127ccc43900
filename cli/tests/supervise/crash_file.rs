//! `--crash-file` with real processes. The lease of 30 s shows whether anybody has waited for it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Running, descendants, guard_of, outlive, wait_until};
use rustix::process::{Signal, kill_process};
use tempfile::TempDir;

const WORK: &str = "echo $ELECTION_OWNER >> starts; exec sleep 100";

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

    /// Its log is `output`.
    fn start(&self, owner: &str, file: &str, verb: &str, script: &str) -> Running {
        let line = format!("--lease 30s --owner {owner} {verb} --crash-file {}", self.file(file).display());
        let mut command = self.place.command(&line);
        if verb.starts_with("run") {
            command.args(["--", "sh", "-c", script]);
        }
        self.place.logged(command)
    }

    /// Waits until these processes have worked, for less than the lease.
    #[track_caller]
    fn expect(&self, owners: &[&str]) {
        let start = Instant::now();
        wait_until("the next leader", || self.place.lines("starts").len() >= owners.len());
        assert!(self.place.lines("starts") == owners && start.elapsed() < Duration::from_secs(20), "{owners:?}");
    }
}

/// As the kernel ends a container: no guard is left to release the lease.
fn crash(mut program: Running) {
    program.signal(Signal::STOP);
    let all = descendants(program.pid());
    outlive(&all, || all.iter().for_each(|pid| _ = kill_process(*pid, Signal::KILL)));
    program.signal(Signal::KILL);
    program.ended();
}

#[test]
#[ignore = "long: the gate runs it"]
fn restarted_process_does_not_wait_for_the_lease_of_its_predecessor() {
    for verb in ["run e", "run e --shards 1", "cron --name e crontab --on-elected sh<note"] {
        let host = Host::new();
        host.place.write("crontab", "@manually true\n");
        host.place.write("note", "echo $ELECTION_OWNER >> starts");
        let first = host.start("first", "a", verb, WORK);
        host.expect(&["first"]);
        crash(first);
        let _second = host.start("second", "a", verb, WORK);
        host.expect(&["first", "second"]);
    }
}

#[test]
fn restarted_sidecar_waits_for_what_its_predecessor_has_promised() {
    let host = Host::new();
    let file = host.file("a");
    let serve = |owner, drain| {
        host.place
            .serve(owner, &["--lease", "30s", "--name", "e", "--drain", drain, "--crash-file", file.to_str().unwrap()])
    };
    let mut first = serve("first", "3s");
    first.wait_for_status("/leader", 200);
    let asked = Instant::now();
    let promised = Duration::from_millis(first.server.get("/leader").json()["valid_for_ms"].as_u64().unwrap());
    first.signal(Signal::KILL);
    first.ended();
    serve("second", "0s").wait_for_status("/leader", 200);
    assert!((promised..Duration::from_secs(20)).contains(&asked.elapsed()), "{:?}", asked.elapsed());
}

#[test]
fn nothing_is_released_while_the_holder_lives() {
    let host = Host::new();
    let first = host.start("first", "a", "run e", WORK);
    host.expect(&["first"]);
    host.place.suspend(&first);
    let rival = |file| {
        let _rival = host.start("rival", file, "run e", WORK);
        host.place.wait_for_line("output", "waiting: first leads");
        assert_eq!(host.place.state("e"), "held", "{file}");
    };
    rival("a");
    assert!(host.place.lines("output").concat().contains("another process has the crash file"));
    for copy in ["copy", "replacement"] {
        std::fs::copy(host.file("a"), host.file(copy)).unwrap();
    }
    std::fs::rename(host.file("replacement"), host.file("a")).unwrap();
    // The second rival finds what the first one has left.
    ["copy", "copy", "a", "a"].into_iter().for_each(rival);
    host.expect(&["first"]);
}

#[test]
fn nothing_is_released_while_a_process_of_the_command_lives() {
    let host = Host::new();
    let script = format!("setsid sh -c 'while test -e hold; do sleep 0.05; done' & {WORK}");
    host.place.write("hold", "");
    let mut first = host.start("first", "a", "run e", &script);
    host.expect(&["first"]);
    host.place.suspend(&first);
    let guard = guard_of(&first);
    outlive(&[guard], || kill_process(guard, Signal::KILL).unwrap());
    first.signal(Signal::KILL);
    first.ended();
    let _second = host.start("second", "a", "run e", WORK);
    host.place.wait_for_line("output", "waiting: first leads");
    assert_eq!(host.place.state("e"), "held");
}

#[test]
fn process_in_a_crash_loop_leaves_the_lead_to_a_healthy_one() {
    let host = Host::new();
    let first = host.start("first", "a", "run e", WORK);
    host.expect(&["first"]);
    crash(first);
    let second = host.start("second", "a", "run e", WORK);
    host.expect(&["first", "second"]);
    let healthy = host.start("healthy", "b", "run e", WORK);
    host.place.wait_for_line("output", "waiting: second leads");
    // It is slower than a process that claims right after its release.
    host.place.suspend(&healthy);
    crash(second);
    let _third = host.start("third", "a", "run e", WORK);
    wait_until("the release", || host.place.state("e") == "released");
    healthy.signal(Signal::CONT);
    host.expect(&["first", "second", "healthy"]);
}

#[test]
fn unsuitable_file_is_refused_and_left_as_it_is() {
    use std::os::unix::fs::{PermissionsExt, symlink};
    let host = Host::new();
    std::fs::write(host.file("data"), "precious").unwrap();
    symlink(host.file("data"), host.file("link")).unwrap();
    std::fs::File::create(host.file("open")).unwrap().set_permissions(PermissionsExt::from_mode(0o666)).unwrap();
    for (file, cause) in
        [("data", "other content"), ("link", "can't open"), ("open", "another user"), ("/dev/null", "tmpfs")]
    {
        assert_eq!(host.start("first", file, "run e", WORK).code(), 125);
        host.place.wait_for_line("output", cause);
    }
    assert_eq!(std::fs::read_to_string(host.file("data")).unwrap(), "precious");
}
