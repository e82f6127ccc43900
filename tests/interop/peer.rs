//! A lock client as a process that is controlled through its standard input and output. `tests/interop/PROTOCOL.md`
//! describes the commands.

use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use dynamo_elector_rig::peer::{JAVA_BUILD, Process, Settings, java_jar};

/// The kind of client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Ours,
    /// The captured requests of the Go client, in the order of its algorithm.
    ScriptedGo,
    /// A command that implements the protocol. `java` tells whether it writes leases as milliseconds.
    Command {
        command: String,
        java: bool,
    },
}

impl Kind {
    /// The real Java client.
    fn java() -> Self {
        let jar = java_jar();
        assert!(jar.exists(), "build the Java peer first: {JAVA_BUILD}");
        Self::Command { command: format!("java -jar {} interop", jar.display()), java: true }
    }

    /// The client in `INTEROP_PEER`. Set `INTEROP_PEER_TEXT=java` if it writes leases as milliseconds.
    pub(crate) fn chosen() -> Self {
        let java = std::env::var("INTEROP_PEER_TEXT").is_ok_and(|text| text == "java");
        match std::env::var("INTEROP_PEER").as_deref().unwrap_or("go") {
            "go" => Self::ScriptedGo,
            "java" => Self::java(),
            command => Self::Command { command: command.to_owned(), java },
        }
    }

    /// Whether it writes leases as milliseconds.
    pub(crate) fn writes_millis(&self) -> bool {
        matches!(self, Self::Command { java: true, .. })
    }

    /// Whether its acquisitions keep unknown attributes. (The Java client replaces the whole record.)
    pub(crate) fn keeps_attributes(&self) -> bool {
        !self.writes_millis()
    }

    fn command(&self) -> Command {
        let own = |kind: &str| {
            let mut command = Command::new(std::env::current_exe().unwrap());
            // With several threads, the test runner writes a warning to the output after a minute.
            command.args(["--exact", "peer_process", "--ignored", "--nocapture", "-q", "--test-threads=1"]);
            command.env("PEER_KIND", kind);
            command
        };
        match self {
            Self::Ours => own("ours"),
            Self::ScriptedGo => own("go"),
            Self::Command { command, .. } => {
                let mut words = command.split_whitespace();
                let mut command = Command::new(words.next().expect("a command"));
                command.args(words);
                command
            }
        }
    }
}

/// Longer than any step takes, even on a slow machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// A running peer. Dropping it kills the process.
pub(crate) struct Peer {
    process: Process,
    lines: Receiver<String>,
    pub(crate) name: String,
}

impl Peer {
    /// Starts the peer and waits until it is ready.
    pub(crate) fn start(kind: &Kind, settings: &Settings, more: &[(&str, &str)]) -> Self {
        let (mut command, (sender, lines)) = (kind.command(), channel());
        command.envs(more.iter().copied());
        // The test may have dropped the peer.
        let process = Process::start(command, settings, move |line| drop(sender.send(line.to_owned())));
        let process = process.unwrap_or_else(|error| panic!("{kind:?} can't be started: {error}"));
        let mut peer = Self { process, lines, name: String::new() };
        peer.name = loop {
            let line = peer.line(STEP_TIMEOUT).unwrap_or_else(|| panic!("{kind:?} did not get ready"));
            // The test runner of this program's own peers may write before this, even on the same line.
            if let Some((_, name)) = line.split_once("ready ") {
                break name.to_owned();
            }
        };
        peer
    }

    pub(crate) fn send(&mut self, command: &str) {
        self.process.send(command).unwrap_or_else(|error| panic!("{} is gone: {error}", self.name));
    }

    /// The next line, or `None` after the timeout.
    pub(crate) fn line(&self, timeout: Duration) -> Option<String> {
        self.lines.recv_timeout(timeout).ok()
    }

    pub(crate) fn answer(&self) -> String {
        self.line(STEP_TIMEOUT).unwrap_or_else(|| panic!("{} does not answer", self.name))
    }

    pub(crate) fn ask(&mut self, command: &str) -> String {
        self.send(command);
        self.answer()
    }

    /// Kills the process with `SIGKILL`, so that it releases nothing.
    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
    }

    /// The output that was not read yet. After `kill` this is all of it.
    pub(crate) fn rest(&self) -> Vec<String> {
        std::iter::from_fn(|| self.line(Duration::from_millis(200))).collect()
    }
}
