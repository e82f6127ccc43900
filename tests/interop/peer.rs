//! A lock client as a process that is controlled through its standard input and output. `tests/interop/PROTOCOL.md`
//! describes the commands.

use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use dynamo_elector::{FencingTokens, LeaseFormat};
use dynamo_elector_rig::peer::{JAVA_BUILD, Process, Settings, java_jar};

use super::ours::{FENCING_TOKENS_VARIABLE, LEASE_FORMAT_VARIABLE};

/// How long a test waits for a response. No command takes as long, even on a slow machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The lock client that a peer process runs.
#[derive(Debug, Clone)]
pub(crate) enum Kind {
    Ours {
        lease_format: LeaseFormat,
        fencing_tokens: FencingTokens,
    },
    /// An imitation of the Go client dynamolock, which replays requests that were captured from the real client.
    ScriptedGo,
    /// Any program that implements `tests/interop/PROTOCOL.md`.
    External {
        command_line: String,
        lease_format: LeaseFormat,
    },
}

impl Kind {
    /// The client that `INTEROP_PEER` names. `INTEROP_PEER_TEXT=java` says that its leases are in milliseconds.
    pub(crate) fn from_env() -> Self {
        let lease_format = match std::env::var("INTEROP_PEER_TEXT").as_deref() {
            Ok("java") => LeaseFormat::Milliseconds,
            _ => LeaseFormat::GoDuration,
        };
        match std::env::var("INTEROP_PEER").as_deref().unwrap_or("go") {
            "go" => Self::ScriptedGo,
            "java" => Self::java(),
            command_line => Self::External { command_line: command_line.to_owned(), lease_format },
        }
    }

    fn java() -> Self {
        let jar = java_jar();
        assert!(jar.exists(), "build the Java peer first: {JAVA_BUILD}");
        let command_line = format!("java -jar {} interop", jar.display());
        Self::External { command_line, lease_format: LeaseFormat::Milliseconds }
    }

    pub(crate) fn lease_format(&self) -> LeaseFormat {
        match self {
            Self::Ours { lease_format, .. } | Self::External { lease_format, .. } => *lease_format,
            Self::ScriptedGo => LeaseFormat::GoDuration,
        }
    }

    /// A peer that writes leases as milliseconds is expected to behave like the Java client.
    pub(crate) fn is_like_java(&self) -> bool {
        self.lease_format() == LeaseFormat::Milliseconds
    }

    /// Whether the client's acquisitions keep unknown attributes. The Java client replaces the whole record.
    pub(crate) fn keeps_attributes(&self) -> bool {
        !self.is_like_java()
    }

    fn command(&self) -> Command {
        match self {
            Self::Ours { lease_format, fencing_tokens } => {
                let mut command = this_binary_as_peer("ours");
                command.env(LEASE_FORMAT_VARIABLE, format!("{lease_format:?}"));
                command.env(FENCING_TOKENS_VARIABLE, format!("{fencing_tokens:?}"));
                command
            }
            Self::ScriptedGo => this_binary_as_peer("go"),
            Self::External { command_line, .. } => {
                let mut words = command_line.split_whitespace();
                let mut command = Command::new(words.next().expect("INTEROP_PEER is empty"));
                command.args(words);
                command
            }
        }
    }
}

fn this_binary_as_peer(kind: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    // With several threads, the test runner would write a warning to the output after a minute.
    command.args(["--exact", "peer_process", "--ignored", "--nocapture", "-q", "--test-threads=1"]);
    command.env("PEER_KIND", kind);
    command
}

/// A running peer. Dropping it kills the process.
pub(crate) struct Peer {
    process: Process,
    lines: Receiver<String>,
    /// The name and the version that the client has reported.
    pub(crate) name: String,
}

impl Peer {
    /// Starts the peer and waits until it is ready.
    pub(crate) fn start(kind: &Kind, settings: &Settings) -> Self {
        let (sender, lines) = channel();
        let on_line = move |line: &str| {
            // The send fails if the test has dropped the peer.
            let _ = sender.send(line.to_owned());
        };
        let process = Process::start(kind.command(), settings, on_line);
        let process = process.unwrap_or_else(|error| panic!("{kind:?} can't be started: {error}"));

        loop {
            let line = lines.recv_timeout(RESPONSE_TIMEOUT).unwrap_or_else(|_| panic!("{kind:?} did not get ready"));
            // If the peer is this binary, the test runner writes to the output first, even on the same line.
            if let Some((_, name)) = line.split_once("ready ") {
                return Self { process, lines, name: name.to_owned() };
            }
        }
    }

    /// Sends a command without waiting for its response.
    pub(crate) fn send(&mut self, command: &str) {
        self.process.send(command).unwrap_or_else(|error| panic!("{} is gone: {error}", self.name));
    }

    /// The next line, or `None` after the timeout.
    pub(crate) fn line_within(&self, timeout: Duration) -> Option<String> {
        self.lines.recv_timeout(timeout).ok()
    }

    #[track_caller]
    pub(crate) fn response(&self) -> String {
        match self.line_within(RESPONSE_TIMEOUT) {
            Some(line) => line,
            None => panic!("{} does not respond", self.name),
        }
    }

    /// Sends a command and returns its response.
    #[track_caller]
    pub(crate) fn ask(&mut self, command: &str) -> String {
        self.send(command);
        self.response()
    }

    /// Kills the process with `SIGKILL`, so that it releases nothing.
    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
    }
}
