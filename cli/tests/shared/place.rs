//! A folder with a table, and the processes that run in it.

#![allow(dead_code, reason = "each program uses a part of it")]

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};
use tempfile::TempDir;

use crate::program::{Running, program, wait_for, wait_until};

/// Each place shares it. A test that takes all processors has it alone.
static MACHINE: RwLock<()> = RwLock::new(());

/// The command, its child and a daemon in a session of its own. All ignore `SIGTERM`.
pub(crate) const TREE: &str = r#"trap "" TERM; setsid sleep 1000 & sleep 1000"#;
/// With this timing, another process leads at most 3 s after the last heartbeat, and everything is dead after 2.7 s.
pub(crate) const TIMING: &str = "aggressive";

/// A folder with the table and the journal.
pub(crate) struct Place(TempDir, Option<RwLockReadGuard<'static, ()>>);

impl Place {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap(), Some(MACHINE.read().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Waits until no other test runs.
    pub(crate) fn alone(number: usize) -> (RwLockWriteGuard<'static, ()>, Vec<Self>) {
        (MACHINE.write().unwrap(), (0..number).map(|_| Self(tempfile::tempdir().unwrap(), None)).collect())
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// The program with these arguments, in this folder.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = program();
        command.args(["--embedded", "locks.db", "--timing", TIMING]).args(arguments).current_dir(self.path());
        command
    }

    /// Runs a shell script whenever it leads.
    pub(crate) fn run(&self, options: &[&str], script: &str) -> Running {
        Running::start(self.candidate(options, script))
    }

    /// The same beside a leader. Returns when it waits.
    pub(crate) fn follow(&self, options: &[&str], script: &str) -> Running {
        let follower = self.logged(self.candidate(options, script));
        self.wait_for_line("output", "waiting: ");
        follower
    }

    /// Starts a command whose stdout and stderr go to a new file `output`.
    pub(crate) fn logged(&self, mut command: Command) -> Running {
        _ = std::fs::remove_file(self.path().join("output"));
        let output = File::create(self.path().join("output")).unwrap();
        command.stdout(output.try_clone().unwrap()).stderr(output);
        Running::start(command)
    }

    /// `cron` on the file `crontab`, with its output in `output`.
    pub(crate) fn cron(&self, options: &[&str]) -> Running {
        self.logged(self.command(&[&["cron", "--name", "e", "crontab"], options].concat()))
    }

    fn candidate(&self, options: &[&str], script: &str) -> Command {
        let program = self.command(&[&["run", "--name", "e"], options, &["--", "sh", "-c", script]].concat());
        // The tests may run under `nohup`, and then their children would ignore SIGHUP.
        let mut command = Command::new("env");
        command.arg("--default-signal=HUP").arg(program.get_program()).args(program.get_args());
        command.current_dir(self.path()).stdin(Stdio::null());
        command
    }

    /// Its exit code, and what it has printed on stdout and stderr.
    pub(crate) fn output(&self, arguments: &[&str]) -> (i32, String, String) {
        let output = self.command(arguments).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }

    /// The state of a record. A lease that runs out is never `released`.
    pub(crate) fn state(&self, name: &str) -> String {
        let status: serde_json::Value = serde_json::from_str(&self.output(&["status", name, "--json"]).1).unwrap();
        status["state"].as_str().unwrap().to_owned()
    }

    /// No write succeeds until the result is dropped.
    pub(crate) fn block_table(&self) -> rusqlite::Connection {
        self.try_block_table(Duration::from_secs(30)).unwrap()
    }

    pub(crate) fn try_block_table(&self, time: Duration) -> rusqlite::Result<rusqlite::Connection> {
        let table = rusqlite::Connection::open(self.path().join("locks.db"))?;
        table.busy_timeout(time)?;
        table.execute_batch("BEGIN EXCLUSIVE")?;
        Ok(table)
    }

    /// Suspends a program between two writes. Within one, it would block the file for all.
    pub(crate) fn suspend(&self, program: &Running) {
        wait_until("a moment without a write", || {
            program.signal(Signal::STOP);
            wait_until("all threads", || {
                let threads = std::fs::read_dir(format!("/proc/{}/task", program.pid())).unwrap().flatten();
                threads
                    .flat_map(|thread| std::fs::read_to_string(thread.path().join("stat")))
                    .all(|stat| stat.contains(") T "))
            });
            let is_free = File::open(self.path().join("locks.db-wal")).unwrap().try_lock().is_ok();
            let is_free = is_free && self.try_block_table(Duration::ZERO).is_ok();
            if !is_free {
                program.signal(Signal::CONT);
            }
            is_free
        });
    }

    /// Opens the folder to all users, and copies the program to `./program`.
    pub(crate) fn install(&self) {
        // If this process wrote the copy, a child of another test could inherit it, and the kernel would not execute it.
        let mut copy = Command::new("sh");
        copy.args(["-c", r#"cp "$0" program && chmod 777 . program"#]).arg(program().get_program());
        assert!(copy.current_dir(self.path()).status().unwrap().success());
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        std::fs::write(self.path().join(file), text).unwrap();
    }

    /// Waits for a line with this text.
    #[track_caller]
    pub(crate) fn wait_for_line(&self, file: &str, text: &str) -> String {
        wait_for(&format!("{text:?} in {file}"), || self.lines(file).into_iter().find(|line| line.contains(text)))
    }

    /// No process writes to this file any more.
    #[track_caller]
    pub(crate) fn assert_quiet(&self, file: &str) {
        let lines = self.lines(file).len();
        std::thread::sleep(Duration::from_millis(200));
        assert!(lines > 0 && self.lines(file).len() == lines, "{file} had {lines} lines");
    }

    /// The lines of a file, without one that is not complete.
    pub(crate) fn lines(&self, file: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.path().join(file)).unwrap_or_default();
        text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.lines("output").join("\n"));
        }
    }
}

/// The children of a process, the oldest first.
pub(crate) fn children(pid: Pid) -> Vec<Pid> {
    let pid = pid.as_raw_nonzero();
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let children = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
    let children: Vec<String> = children.collect();
    let pids = children.iter().flat_map(|pids| pids.split_whitespace());
    pids.filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
}

pub(crate) fn descendants(pid: Pid) -> Vec<Pid> {
    let children = children(pid);
    let below = children.iter().flat_map(|child| descendants(*child)).collect::<Vec<_>>();
    children.into_iter().chain(below).collect()
}

/// The guard, and the four processes that it guards.
pub(crate) fn tree_of(program: &Running) -> Vec<Pid> {
    let mut tree = Vec::new();
    wait_until("the processes", || {
        tree = descendants(program.pid());
        let names = tree.iter().map(|pid| std::fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero())));
        names.filter(|name| name.as_ref().is_ok_and(|name| name == "sleep\n")).count() == 2
    });
    tree
}

/// Calls `end`, and waits until these processes are dead.
pub(crate) fn outlive(tree: &[Pid], end: impl FnOnce()) {
    // Some may be dead already.
    let processes: Vec<_> = tree.iter().filter_map(|pid| pidfd_open(*pid, PidfdFlags::empty()).ok()).collect();
    end();
    for process in &processes {
        let limit = Timespec { tv_sec: 60, tv_nsec: 0 };
        assert_eq!(poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&limit)).unwrap(), 1, "a process lives on");
    }
}

pub(crate) fn guard_of(program: &Running) -> Pid {
    wait_for("the guard", || children(program.pid()).first().copied())
}

/// The words that run a program without root.
pub(crate) fn without_root() -> &'static [&'static str] {
    if rustix::process::geteuid().is_root() {
        &["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    } else {
        &["env"]
    }
}
