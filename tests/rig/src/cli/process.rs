//! `dynamo-elector` as a process, and the processes below it.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// The command, its child and a daemon in a session of its own. All ignore `SIGTERM`.
pub const TREE: &str = r#"trap "" TERM; setsid sleep 1000 & sleep 1000"#;
/// For what happens soon on an idle machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// The absolute path of the program of this build.
pub fn built_program() -> PathBuf {
    const VARIABLE: &str = "CARGO_BIN_EXE_dynamo-elector";
    // Cargo sets the variable when it runs a test. A test program that is started by hand is in `deps/`, below the program.
    let beside_tests = || std::env::current_exe().unwrap().parent().unwrap().with_file_name("dynamo-elector");
    let path = std::env::var_os(VARIABLE).map_or_else(beside_tests, PathBuf::from);
    assert!(path.exists(), "there is no program at {}: set {VARIABLE}", path.display());
    path
}

/// The program of this build, without the settings of this machine.
pub fn program() -> Command {
    program_at(&built_program())
}

pub(super) fn program_at(path: &Path) -> Command {
    let mut command = Command::new(path);
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let settings = names.filter(|name| name.starts_with("DYNAMO_ELECTOR_") || name.starts_with("AWS_"));
    // The gate sets this variable to run the same tests with the other guard.
    let settings = settings.filter(|name| name != "DYNAMO_ELECTOR_PORTABLE_GUARD");
    settings.for_each(|name| _ = command.env_remove(name));
    // The developer's home may have a folder `.aws`.
    command.env("HOME", "/nonexistent");
    command.env("AWS_EC2_METADATA_DISABLED", "true").stdin(Stdio::null());
    command
}

/// A process that is killed with its test. The guard of `dynamo-elector` kills the rest.
#[derive(Debug)]
pub struct Running(pub Child);

impl Running {
    pub fn start(mut command: Command) -> Self {
        Self(command.spawn().unwrap())
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Sends a second signal, so late that the program does not take it for an echo of the first.
    pub fn signal_again(&self, signal: Signal) {
        std::thread::sleep(Duration::from_millis(500));
        self.signal(signal);
    }

    /// Waits for its end.
    pub fn ended(&mut self) -> ExitStatus {
        wait_for("the end of the program", || self.0.try_wait().unwrap())
    }

    /// Waits for its end, which no signal may have caused.
    pub fn code(&mut self) -> i32 {
        self.ended().code().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended.
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// Waits until `ask` returns a value.
#[track_caller]
pub fn wait_for<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        let asked = Instant::now();
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(start.elapsed() < PATIENCE, "{what}: not in time");
        // A question that starts a process must leave the processor to those that it waits for.
        std::thread::sleep((3 * asked.elapsed()).clamp(Duration::from_millis(10), Duration::from_millis(300)));
    }
}

/// Waits until the condition holds.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}

/// The children of a process, the oldest first.
pub fn children(pid: Pid) -> Vec<Pid> {
    if cfg!(not(target_os = "linux")) {
        let listed = Command::new("pgrep").args(["-P", &pid.to_string()]).output().unwrap();
        let listed = String::from_utf8(listed.stdout).unwrap();
        return listed.lines().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect();
    }

    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let children = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
    let children: Vec<String> = children.collect();
    let pids = children.iter().flat_map(|pids| pids.split_whitespace());
    pids.filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
}

pub fn descendants(pid: Pid) -> Vec<Pid> {
    let children = children(pid);
    let below = children.iter().flat_map(|child| descendants(*child)).collect::<Vec<_>>();
    children.into_iter().chain(below).collect()
}

/// The guard, and the four processes that it guards.
pub fn tree_of(program: &Running) -> Vec<Pid> {
    let mut tree = Vec::new();
    wait_until("the processes", || {
        tree = descendants(program.pid());
        let names = tree.iter().map(|pid| std::fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero())));
        names.filter(|name| name.as_ref().is_ok_and(|name| name == "sleep\n")).count() == 2
    });
    tree
}

/// Calls `end`, and waits until these processes are dead.
pub fn outlive(tree: &[Pid], end: impl FnOnce()) {
    end();

    let start = Instant::now();
    for pid in tree {
        while thread_states(*pid).iter().any(|state| *state != 'Z') {
            assert!(start.elapsed() < 2 * PATIENCE, "process {pid} lives on");
            // Benchmarks measure this wait.
            std::thread::sleep(Duration::from_micros(200));
        }
    }
}

/// The letters that `ps` shows, such as `T` for a stopped thread. There are none if the process is gone.
pub(super) fn thread_states(pid: Pid) -> Vec<char> {
    if cfg!(not(target_os = "linux")) {
        let listed = Command::new("ps").args(["-o", "state=", "-p", &pid.to_string()]).output().unwrap();
        return String::from_utf8_lossy(&listed.stdout).trim().chars().take(1).collect();
    }

    let mut states = Vec::new();
    for thread in std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        let stat = std::fs::read(thread.path().join("stat")).unwrap_or_default();
        if let Some((_, after_name)) = String::from_utf8_lossy(&stat).rsplit_once(") ") {
            states.extend(after_name.chars().next());
        }
    }
    states
}

pub fn guard_of(program: &Running) -> Pid {
    wait_for("the guard", || children(program.pid()).first().copied())
}

/// The words that run a program without root.
pub fn without_root() -> &'static [&'static str] {
    if rustix::process::geteuid().is_root() {
        &["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    } else {
        &["env"]
    }
}
