//! A folder with a table, and the processes that run in it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::Embedded;
use rustix::process::Signal;
use tempfile::TempDir;

use super::done::{Done, finish};
use super::process::{Running, built_program, program_at, thread_states, wait_for, wait_until};
use crate::simulated::support::{put, text};

/// Each place shares it. A test that takes all processors has it alone.
static MACHINE: RwLock<()> = RwLock::new(());

/// With this timing, another process leads at most 3 s after the last heartbeat, and everything is dead after 2.7 s.
pub const TIMING: &str = "aggressive";

/// These verbs hold no lease, so [`TIMING`] would only let their requests time out on a busy host.
const QUERIES: [&str; 6] = ["history", "jobs", "list", "shards", "status", "unlock"];

/// The arguments of a command: a list of words, or a line whose words have no blanks.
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

/// A temporary folder for the table `locks.db`, and the program that runs in it.
pub struct Place {
    path: PathBuf,
    program: PathBuf,
    /// `None` leaves the timing to the program.
    timing: Option<&'static str>,
    /// `None` if the folder belongs to another place.
    folder: Option<TempDir>,
    _machine: Option<RwLockReadGuard<'static, ()>>,
}

impl Place {
    /// An empty folder for processes that compete. They have the timing [`TIMING`], and the first one creates the table.
    #[allow(clippy::new_without_default, reason = "it creates a folder, and may wait")]
    pub fn new() -> Self {
        Self::create(Some(MACHINE.read().unwrap_or_else(PoisonError::into_inner)))
    }

    /// An empty folder in which commands get no `--timing`, as queries on an operator's machine.
    pub fn without_table() -> Self {
        let mut place = Self::new();
        place.timing = None;
        place
    }

    /// The same with an empty table.
    pub fn with_table() -> Self {
        let place = Self::without_table();
        place.run("table create").ok();
        place
    }

    /// Waits until no other test runs.
    pub fn alone(number: usize) -> (RwLockWriteGuard<'static, ()>, Vec<Self>) {
        (MACHINE.write().unwrap(), (0..number).map(|_| Self::create(None)).collect())
    }

    fn create(machine: Option<RwLockReadGuard<'static, ()>>) -> Self {
        let (folder, program) = (tempfile::tempdir().unwrap(), built_program());
        Self { path: folder.path().to_owned(), program, timing: Some(TIMING), folder: Some(folder), _machine: machine }
    }

    /// The same folder and table for another build of the program, by its absolute path. The folder lasts as long as `self`.
    pub fn with_program(&self, program: impl Into<PathBuf>) -> Self {
        Self { path: self.path.clone(), program: program.into(), timing: self.timing, folder: None, _machine: None }
    }

    /// The same folder and table for processes with another timing. The folder lasts as long as `self`.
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

    /// The program with these arguments, in this folder.
    pub fn command(&self, arguments: &(impl Arguments + ?Sized)) -> Command {
        let mut command = program_at(&self.program);
        command.args(["--embedded", "locks.db"]);

        let words = arguments.words();
        let is_query = words.first().is_some_and(|verb| QUERIES.contains(verb));
        match self.timing {
            Some(TIMING) if is_query => {}
            Some(timing) => _ = command.args(["--timing", timing]),
            None => {}
        }
        command.args(words).current_dir(self.path());
        command
    }

    /// Runs the program to its end.
    pub fn run(&self, arguments: &(impl Arguments + ?Sized)) -> Done {
        finish(self.command(arguments))
    }

    /// Runs a shell script whenever it leads.
    pub fn supervise(&self, options: &[&str], script: &str) -> Running {
        Running::start(self.candidate(options, script))
    }

    /// The same beside a leader. Returns when it waits.
    pub fn follow(&self, options: &[&str], script: &str) -> Running {
        let follower = self.logged(self.candidate(options, script));
        self.wait_for_line("output", "waiting: ");
        follower
    }

    /// Starts a command whose stdout and stderr go to a new file `output`.
    pub fn logged(&self, mut command: Command) -> Running {
        _ = std::fs::remove_file(self.path().join("output"));
        let output = File::create(self.path().join("output")).unwrap();
        command.stdout(output.try_clone().unwrap()).stderr(output);
        Running::start(command)
    }

    /// `cron` on the file `crontab`, with its output in `output`.
    pub fn cron(&self, options: &[&str]) -> Running {
        self.logged(self.command(&[&["cron", "--name", "e", "crontab"], options].concat()))
    }

    fn candidate(&self, options: &[&str], script: &str) -> Command {
        let program = self.command(&[&["run", "--name", "e"], options, &["--", "sh", "-c", script]].concat());
        // Only GNU's `env` can reset a signal, and only tests for Linux need that.
        if cfg!(not(target_os = "linux")) {
            return program;
        }

        // The tests may run under `nohup`, and then their children would ignore SIGHUP.
        let mut command = Command::new("env");
        command.arg("--default-signal=HUP").arg(program.get_program()).args(program.get_args());
        command.current_dir(self.path()).stdin(Stdio::null());
        command
    }

    /// Starts a process that leads `name` as `owner`, with the timing of three seconds.
    pub fn lead(&self, name: &str, owner: &str) -> Running {
        let options = format!("--owner {owner} run --name {name} --id {owner} --advertise http://{owner}");
        // The record shows a leader before that process has seen its response.
        let sign = self.path().join(format!("{owner}.leads"));
        let mut command = self.with_timing(TIMING).command(&format!("{options} -- sh -c"));
        command.arg(r#": > "$0"; exec sleep 600"#).arg(&sign);
        _ = std::fs::remove_file(&sign);
        let running = Running::start(command);
        wait_until("the leader's command", || sign.exists());
        running
    }

    /// A process has led `name` as `owner`, and was killed. Its lease goes on.
    pub fn lead_and_crash(&self, name: &str, owner: &str) {
        // No guard releases its lease.
        drop(self.lead_without_command(name, owner));
    }

    /// As [`lead`](Self::lead), by `serve`.
    pub fn lead_without_command(&self, name: &str, owner: &str) -> Running {
        let serve = format!("--owner {owner} serve --name {name} --listen 127.0.0.1:0");
        let leader = Running::start(self.with_timing(TIMING).command(&serve));
        wait_until("the leader", || self.run(&format!("is-leader {name} --owner {owner}")).code == 0);
        leader
    }

    /// Writes an item, as any other program can.
    pub async fn put(&self, item: &[(&str, AttributeValue)]) {
        put(&Embedded::open(self.file()).unwrap(), item).await;
    }

    /// The same for an item of texts.
    pub async fn put_texts(&self, item: &[(&str, &str)]) {
        self.put(&item.iter().map(|(name, value)| (*name, text(value))).collect::<Vec<_>>()).await;
    }

    /// The state of a record. A lease that runs out stays `held`, however late the test asks.
    pub fn state(&self, name: &str) -> String {
        self.run(&["status", name, "--json"]).json()["state"].as_str().unwrap().replace("expired", "held")
    }

    /// No write succeeds until the result is dropped.
    pub fn block_table(&self) -> rusqlite::Connection {
        self.try_block_table(Duration::from_secs(30)).unwrap()
    }

    pub fn try_block_table(&self, time: Duration) -> rusqlite::Result<rusqlite::Connection> {
        let table = rusqlite::Connection::open(self.file())?;
        table.busy_timeout(time)?;
        table.execute_batch("BEGIN EXCLUSIVE")?;
        Ok(table)
    }

    /// Suspends a program between two writes. Within one, it would block the file for all.
    pub fn suspend(&self, program: &Running) {
        wait_until("a moment without a write", || {
            program.signal(Signal::STOP);
            wait_until("all threads", || thread_states(program.pid()).iter().all(|state| *state == 'T'));
            let is_free = File::open(self.path().join("locks.db-wal")).unwrap().try_lock().is_ok();
            let is_free = is_free && self.try_block_table(Duration::ZERO).is_ok();
            if !is_free {
                program.signal(Signal::CONT);
            }
            is_free
        });
    }

    /// Opens the folder to all users, and copies the program to `./program`.
    pub fn install(&self) {
        // If this process wrote the copy, a child of another test could inherit it, and the kernel would not execute it.
        let mut copy = Command::new("sh");
        copy.args(["-c", r#"cp "$0" program && chmod 777 . program"#]).arg(&self.program);
        assert!(copy.current_dir(self.path()).status().unwrap().success());
    }

    pub fn write(&self, file: &str, text: &str) {
        let path = self.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Waits for a line with this text.
    #[track_caller]
    pub fn wait_for_line(&self, file: &str, text: &str) -> String {
        wait_for(&format!("{text:?} in {file}"), || self.lines(file).into_iter().find(|line| line.contains(text)))
    }

    /// No process writes to this file any more.
    #[track_caller]
    pub fn assert_quiet(&self, file: &str) {
        let lines = self.lines(file).len();
        std::thread::sleep(Duration::from_millis(200));
        assert!(lines > 0 && self.lines(file).len() == lines, "{file} had {lines} lines");
    }

    /// The lines of a file, without one that is not complete.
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
