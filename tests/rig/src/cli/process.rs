//! `dynamo-elector` as a process, and its descendants.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// A shell script of three processes: the shell, a child, and a daemon in a session of its own. All ignore `SIGTERM`.
pub const TREE: &str = r#"trap "" TERM; setsid sleep 1000 & sleep 1000"#;
/// The timeout for events that happen quickly on an idle host.
const PATIENCE: Duration = Duration::from_secs(30);

/// The state of a thread that a signal has stopped.
pub(super) const STOPPED: char = 'T';
/// The state of a thread that has exited, and whose parent has not yet waited for it.
const ZOMBIE: char = 'Z';

/// The absolute path of the `dynamo-elector` binary that Cargo has built with the tests.
pub fn built_program() -> PathBuf {
    const VARIABLE: &str = "CARGO_BIN_EXE_dynamo-elector";

    if let Some(path) = std::env::var_os(VARIABLE) {
        return PathBuf::from(path);
    }

    // Some shells, and so `.cargo/runner`, drop a variable with a hyphen in its name. The program is in the folder of the
    // profile, and the test is somewhere below that folder.
    let test = std::env::current_exe().unwrap();
    let program = test.ancestors().map(|folder| folder.join("dynamo-elector")).find(|path| path.is_file());
    program.unwrap_or_else(|| panic!("there is no program in a folder above {}: set {VARIABLE}", test.display()))
}

/// Defines the shell function `copy_libraries PROGRAM ROOT`, which lets a program run in an otherwise empty root directory.
/// The libraries go into `/lib`, because the loader finds the host's other folders only through its cache.
pub const COPY_LIBRARIES: &str = r#"
    copy_libraries() {
        mkdir -p "$2/lib"
        ldd "$1" | awk '$2 == "=>" { print $3 }' | xargs cp --dereference -t "$2/lib"
        ldd "$1" | awk '$1 ~ "^/" { print $1 }' | xargs cp --dereference --parents -t "$2"
    }
"#;

/// Builds a `dynamo-elector` command that inherits no AWS or `DYNAMO_ELECTOR_` settings from this machine.
pub fn program() -> Command {
    program_at(&built_program())
}

pub(super) fn program_at(path: &Path) -> Command {
    let mut command = Command::new(path);

    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        let is_setting = name.starts_with("DYNAMO_ELECTOR_") || name.starts_with("AWS_");
        // `DYNAMO_ELECTOR_PORTABLE_GUARD` is kept, because CI sets it to run the same tests with the portable
        // implementation of the guard process.
        if is_setting && name != "DYNAMO_ELECTOR_PORTABLE_GUARD" {
            command.env_remove(name);
        }
    }

    // `HOME` is replaced so that the binary does not read the developer's `~/.aws`.
    command.env("HOME", "/nonexistent");
    command.env("AWS_EC2_METADATA_DISABLED", "true").stdin(Stdio::null());
    command
}

/// Makes `target` set and remove the same environment variables as `source`.
pub fn copy_environment(source: &Command, target: &mut Command) {
    for (name, value) in source.get_envs() {
        match value {
            Some(value) => target.env(name, value),
            None => target.env_remove(name),
        };
    }
}

/// A process that is killed when this value is dropped. The guard process that `dynamo-elector` has started then kills
/// the descendants.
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

    /// Sends a second signal, after a pause so long that the program does not treat it as a duplicate of the first.
    pub fn signal_again(&self, signal: Signal) {
        std::thread::sleep(Duration::from_millis(500));
        self.signal(signal);
    }

    /// Waits until the process has exited.
    #[track_caller]
    pub fn ended(&mut self) -> ExitStatus {
        wait_for("the end of the program", || self.0.try_wait().unwrap())
    }

    /// Waits until the process has exited, and returns its exit code. Fails the test if a signal killed the process.
    #[track_caller]
    pub fn code(&mut self) -> i32 {
        let status = self.ended();
        let Some(code) = status.code() else { panic!("the program has no exit code: {status}") };
        code
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have exited already.
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// Calls `ask` until it returns a value, or fails the test after 30 s. `what` names the event in the failure's message.
#[track_caller]
pub fn wait_for<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        let asked_at = Instant::now();
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(start.elapsed() < PATIENCE, "still waiting for {what} after {PATIENCE:?}");

        // `ask` may be expensive, for example if it starts a process. The pause grows with the time that `ask` took, so
        // that the polling does not starve the processes under test.
        let pause = 3 * asked_at.elapsed();
        std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_millis(300)));
    }
}

#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}

/// The children of a process, the oldest first.
pub fn children(pid: Pid) -> Vec<Pid> {
    if cfg!(not(target_os = "linux")) {
        let listed = Command::new("pgrep").args(["-P", &pid.to_string()]).output().unwrap();
        let listed = String::from_utf8(listed.stdout).unwrap();
        return listed.lines().filter_map(parse_pid).collect();
    }

    let mut children = Vec::new();
    for thread in thread_folders(pid) {
        let listed = std::fs::read_to_string(thread.join("children")).unwrap_or_default();
        children.extend(listed.split_whitespace().filter_map(parse_pid));
    }
    children
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok()?)
}

/// The folder in `/proc` of each thread of a process. There are no folders if the process is gone.
fn thread_folders(pid: Pid) -> Vec<PathBuf> {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return Vec::new() };
    threads.flatten().map(|thread| thread.path()).collect()
}

/// The children of a process, followed by the descendants of each child.
pub fn descendants(pid: Pid) -> Vec<Pid> {
    let children = children(pid);

    let mut found = children.clone();
    for child in children {
        found.extend(descendants(child));
    }
    found
}

/// Waits until both `sleep` processes of [`TREE`] run, and returns all descendants of the program, including its guard.
#[track_caller]
pub fn tree_of(program: &Running) -> Vec<Pid> {
    let is_sleep = |pid: Pid| std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "sleep\n");

    wait_for("the processes of the command", || {
        let tree = descendants(program.pid());
        let sleeping = tree.iter().filter(|pid| is_sleep(**pid)).count();
        (sleeping == 2).then_some(tree)
    })
}

/// Calls `end`, and waits until all processes in `tree` are dead.
#[track_caller]
pub fn outlive(tree: &[Pid], end: impl FnOnce()) {
    end();

    let start = Instant::now();
    for pid in tree {
        while thread_states(*pid).iter().any(|state| *state != ZOMBIE) {
            assert!(start.elapsed() < 2 * PATIENCE, "process {pid} is still alive");
            // The pause is short, because benchmarks measure this wait.
            std::thread::sleep(Duration::from_micros(200));
        }
    }
}

/// The state of each thread of a process, as the letter that `ps` shows. The list is empty if the process is gone.
pub(super) fn thread_states(pid: Pid) -> Vec<char> {
    if cfg!(not(target_os = "linux")) {
        let listed = Command::new("ps").args(["-o", "state=", "-p", &pid.to_string()]).output().unwrap();
        return String::from_utf8_lossy(&listed.stdout).trim().chars().take(1).collect();
    }

    let mut states = Vec::new();
    for thread in thread_folders(pid) {
        let stat = std::fs::read(thread.join("stat")).unwrap_or_default();
        // The state follows the thread's name, which is in parentheses and may contain any byte.
        if let Some((_, after_name)) = String::from_utf8_lossy(&stat).rsplit_once(") ") {
            states.extend(after_name.chars().next());
        }
    }
    states
}

/// Waits for the program's first child: the guard process, which kills the supervised command if the program dies.
#[track_caller]
pub fn guard_of(program: &Running) -> Pid {
    wait_for("the guard", || children(program.pid()).first().copied())
}

/// The prefix of a command line that runs a program as a user other than root.
pub fn without_root() -> &'static [&'static str] {
    if rustix::process::geteuid().is_root() {
        &["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    } else {
        &["env"]
    }
}
