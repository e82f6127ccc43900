//! A folder with a table, and the processes that run in it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::Embedded;
use rustix::process::{Pid, Signal};
use tempfile::TempDir;

use super::done::{Done, finish};
use super::process::{Running, STOPPED, built_program, program_at, thread_states, wait_for, wait_until};
use crate::simulated::support::{put, text};

/// Lets a test that needs all processors run alone. That test takes the write lock, and every other test holds a read
/// lock through its [`Place`].
static MACHINE: RwLock<()> = RwLock::new(());

/// The timing preset of most tests. After a leader's last heartbeat, its command is dead within 2.7 s, and another
/// process leads within 3 s.
pub const TIMING: &str = "aggressive";

/// The subcommands that run without [`TIMING`]. They hold no lease, so the preset's only effect would be that their
/// requests time out on a busy host.
const QUERIES: [&str; 6] = ["history", "jobs", "list", "shards", "status", "unlock"];

/// The arguments of a command: either a list, or a string that is split at whitespace.
pub trait Arguments {
    fn words(&self) -> Vec<&str>;
}

impl Arguments for str {
    fn words(&self) -> Vec<&str> {
        self.split_whitespace().collect()
    }
}

impl Arguments for String {
    fn words(&self) -> Vec<&str> {
        self.as_str().words()
    }
}

impl Arguments for [&str] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<const N: usize> Arguments for [&str; N] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl Arguments for Vec<&str> {
    fn words(&self) -> Vec<&str> {
        self.clone()
    }
}

/// A test's temporary working directory with the table file `locks.db`, and the `dynamo-elector` binary to run there.
pub struct Place {
    path: PathBuf,
    program: PathBuf,
    /// The value of `--timing`. With `None`, commands get no such option.
    timing: Option<&'static str>,
    /// Deletes the folder when dropped. `None` if another `Place` owns the folder.
    folder: Option<TempDir>,
    _machine: Option<RwLockReadGuard<'static, ()>>,
}

impl Place {
    /// An empty folder for competing processes with the timing [`TIMING`]. The first process creates the table.
    #[allow(clippy::new_without_default, reason = "it creates a folder, and may wait")]
    pub fn new() -> Self {
        let machine = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
        Self::create(Some(machine))
    }

    /// Creates an empty folder. Its commands run without `--timing`, just as an operator would run a query.
    pub fn without_table() -> Self {
        let mut place = Self::new();
        place.timing = None;
        place
    }

    /// Like [`without_table`](Self::without_table), but the folder has an empty table.
    pub fn with_table() -> Self {
        let place = Self::without_table();
        place.run("table create").ok();
        place
    }

    /// Waits until no other test has a `Place`, and creates `number` of them. [`Place::new`] blocks in other tests
    /// until the returned guard is dropped.
    pub fn alone(number: usize) -> (RwLockWriteGuard<'static, ()>, Vec<Self>) {
        let machine = MACHINE.write().unwrap();
        let places = (0..number).map(|_| Self::create(None)).collect();
        (machine, places)
    }

    fn create(machine: Option<RwLockReadGuard<'static, ()>>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let program = built_program();
        Self { path: folder.path().to_owned(), program, timing: Some(TIMING), folder: Some(folder), _machine: machine }
    }

    /// Returns a `Place` that shares this folder and table, but runs the binary at the absolute path `program`. The
    /// folder exists only as long as `self`.
    pub fn with_program(&self, program: impl Into<PathBuf>) -> Self {
        Self { path: self.path.clone(), program: program.into(), timing: self.timing, folder: None, _machine: None }
    }

    /// Returns a `Place` that shares this folder and table, but passes another `--timing` preset. The folder exists
    /// only as long as `self`.
    pub fn with_timing(&self, timing: &'static str) -> Self {
        let mut place = self.with_program(&self.program);
        place.timing = Some(timing);
        place
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The file of the table.
    pub fn file(&self) -> PathBuf {
        self.path.join("locks.db")
    }

    /// Builds a `dynamo-elector` command that runs in this folder and uses the folder's table.
    pub fn command(&self, arguments: &(impl Arguments + ?Sized)) -> Command {
        let mut command = program_at(&self.program);
        command.args(["--embedded", "locks.db"]);

        let words = arguments.words();
        let is_query = words.first().is_some_and(|verb| QUERIES.contains(verb));
        if let Some(timing) = self.timing
            && !(is_query && timing == TIMING)
        {
            command.args(["--timing", timing]);
        }

        command.args(words).current_dir(self.path());
        command
    }

    /// Runs the program until it exits.
    pub fn run(&self, arguments: &(impl Arguments + ?Sized)) -> Done {
        finish(self.command(arguments))
    }

    /// Starts a candidate in the election `e`, which runs the shell script while it leads.
    pub fn supervise(&self, options: &[&str], script: &str) -> Running {
        Running::start(self.candidate(options, script))
    }

    /// Starts a candidate like [`supervise`](Self::supervise), for an election that already has a leader. Returns when
    /// the new candidate has reported in the file `output` that it is waiting.
    pub fn follow(&self, options: &[&str], script: &str) -> Running {
        let follower = self.logged(self.candidate(options, script));
        self.wait_for_line("output", "waiting: ");
        follower
    }

    /// Starts a command whose stdout and stderr go to a new file `output`.
    pub fn logged(&self, mut command: Command) -> Running {
        let path = self.path().join("output");
        // The old file is removed instead of truncated, because an earlier process may still write to it.
        _ = std::fs::remove_file(&path);
        let output = File::create(path).unwrap();

        command.stdout(output.try_clone().unwrap()).stderr(output);
        Running::start(command)
    }

    /// Starts `cron` with the jobs in the file `crontab`. The process writes to the file `output`.
    pub fn cron(&self, options: &[&str]) -> Running {
        self.logged(self.command(&[&["cron", "--name", "e", "crontab"], options].concat()))
    }

    fn candidate(&self, options: &[&str], script: &str) -> Command {
        let program = self.command(&[&["run", "--name", "e"], options, &["--", "sh", "-c", script]].concat());
        // Only GNU's `env` has the option `--default-signal`, and only tests for Linux need it.
        if cfg!(not(target_os = "linux")) {
            return program;
        }

        // `env` restores the default action of SIGHUP, because the candidate would ignore that signal if the tests run
        // under `nohup`.
        let mut command = Command::new("env");
        command.arg("--default-signal=HUP").arg(program.get_program()).args(program.get_args());
        command.current_dir(self.path()).stdin(Stdio::null());
        command
    }

    /// Starts `run` as `owner` with the timing [`TIMING`], and waits until the process leads the election `name`.
    pub fn lead(&self, name: &str, owner: &str) -> Running {
        // The record names a leader before that leader has received the response to its claim. So the leader's command
        // creates a file, and this function waits for the file.
        let marker = self.path().join(format!("{owner}.leads"));
        _ = std::fs::remove_file(&marker);

        let options = format!("--owner {owner} run --name {name} --id {owner} --advertise http://{owner}");
        let mut command = self.with_timing(TIMING).command(&format!("{options} -- sh -c"));
        command.arg(r#": > "$0"; exec sleep 600"#).arg(&marker);
        let leader = Running::start(command);

        wait_until("the leader's command", || marker.exists());
        leader
    }

    /// Lets a process lead `name` as `owner`, and kills the process. The lease is not released.
    pub fn lead_and_crash(&self, name: &str, owner: &str) {
        // This uses `serve`, because `run` starts a guard process that would release the lease after the kill.
        drop(self.lead_without_command(name, owner));
    }

    /// Like [`lead`](Self::lead), but starts `serve` instead of `run`.
    pub fn lead_without_command(&self, name: &str, owner: &str) -> Running {
        let serve = format!("--owner {owner} serve --name {name} --listen 127.0.0.1:0");
        let leader = Running::start(self.with_timing(TIMING).command(&serve));
        wait_until("the leader", || self.run(&format!("is-leader {name} --owner {owner}")).code == 0);
        leader
    }

    /// Writes an item directly to the table, as a third-party client could.
    pub async fn put(&self, item: &[(&str, AttributeValue)]) {
        put(&Embedded::open(self.file()).unwrap(), item).await;
    }

    /// Writes an item whose attributes are all strings.
    pub async fn put_texts(&self, item: &[(&str, &str)]) {
        let item: Vec<_> = item.iter().map(|(name, value)| (*name, text(value))).collect();
        self.put(&item).await;
    }

    /// The state that `status` reports for a record. An expired lease counts as `held`, so that the result does not
    /// depend on how late the test asks.
    pub fn state(&self, name: &str) -> String {
        let status = self.run(&["status", name, "--json"]).json();
        status["state"].as_str().unwrap().replace("expired", "held")
    }

    /// Locks the table's file, so that no write succeeds until the returned connection is dropped.
    pub fn block_table(&self) -> rusqlite::Connection {
        self.try_block_table(Duration::from_secs(30)).unwrap()
    }

    /// Like [`block_table`](Self::block_table), but returns an error if a writer keeps the file locked for `time`.
    pub fn try_block_table(&self, time: Duration) -> rusqlite::Result<rusqlite::Connection> {
        let table = rusqlite::Connection::open(self.file())?;
        table.busy_timeout(time)?;
        table.execute_batch("BEGIN EXCLUSIVE")?;
        Ok(table)
    }

    /// Stops a process with `SIGSTOP` between two of its writes. A process that is stopped during a write would keep
    /// the table's file locked for all other processes.
    pub fn suspend(&self, program: &Running) {
        wait_until("a moment without a write", || {
            program.signal(Signal::STOP);
            wait_until("the stop of all threads", || {
                thread_states(program.pid()).iter().all(|state| *state == STOPPED)
            });

            let is_between_writes = self.is_table_unlocked();
            if !is_between_writes {
                program.signal(Signal::CONT);
            }
            is_between_writes
        });
    }

    /// Whether both the file lock on the write-ahead log and SQLite's own write lock are free.
    fn is_table_unlocked(&self) -> bool {
        let is_log_unlocked = File::open(self.path().join("locks.db-wal")).unwrap().try_lock().is_ok();
        is_log_unlocked && self.try_block_table(Duration::ZERO).is_ok()
    }

    /// Makes the folder writable for all users, and copies the binary to `./program`.
    pub fn install(&self) {
        // A shell makes the copy. If this process wrote the file, a child of another test could inherit the open
        // descriptor, and the kernel refuses to execute a file that is open for writing.
        let mut copy = Command::new("sh");
        copy.args(["-c", r#"cp "$0" program && chmod 777 . program"#]).arg(&self.program);
        let status = copy.current_dir(self.path()).status().unwrap();
        assert!(status.success(), "could not copy the program: {status}");
    }

    pub fn write(&self, file: &str, text: &str) {
        let path = self.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Waits until the file has a line that contains `text`, and returns the first such line.
    #[track_caller]
    pub fn wait_for_line(&self, file: &str, text: &str) -> String {
        wait_for(&format!("{text:?} in {file}"), || self.lines(file).into_iter().find(|line| line.contains(text)))
    }

    /// Waits until a file has a line, and returns the process id in that line.
    #[track_caller]
    pub fn pid_in(&self, file: &str) -> Pid {
        Pid::from_raw(self.wait_for_line(file, "").parse().unwrap()).unwrap()
    }

    /// Checks that a process has written to the file, and that the file has stopped growing.
    #[track_caller]
    pub fn assert_quiet(&self, file: &str) {
        let lines_before = self.lines(file).len();
        assert!(lines_before > 0, "no process has written to {file}");

        std::thread::sleep(Duration::from_millis(200));
        assert_eq!(self.lines(file).len(), lines_before, "a process still writes to {file}");
    }

    /// The complete lines of a file. A missing file has no lines.
    pub fn lines(&self, file: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.path().join(file)).unwrap_or_default();
        text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if self.folder.is_some() && std::thread::panicking() {
            println!("{}", self.lines("output").join("\n"));
        }
    }
}
