//! A table in a file, and processes that use it.

use std::collections::HashMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::Command;

use dynamo_elector::Embedded;
use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use nix::pty::{Winsize, openpty};
use serde_json::Value;
use tempfile::TempDir;

use crate::program::{Running, program, wait_for, wait_until};

/// A table of its own.
pub(crate) struct Table {
    folder: TempDir,
}

/// What a process has left.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Table {
    /// Without a file.
    pub(crate) fn missing() -> Self {
        Self { folder: TempDir::new().unwrap() }
    }

    pub(crate) fn new() -> Self {
        let table = Self::missing();
        table.run("table create").ok();
        table
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.folder.path().join("locks.db")
    }

    /// The program with these arguments. None of them has a blank.
    pub(crate) fn command(&self, arguments: &str) -> Command {
        let mut command = program();
        command.env("DYNAMO_ELECTOR_EMBEDDED", self.file()).args(arguments.split_whitespace());
        command
    }

    pub(crate) fn run(&self, arguments: &str) -> Done {
        finish(self.command(arguments))
    }

    /// Starts a process that leads `name` as `owner`, with the timing of three seconds.
    pub(crate) fn lead(&self, name: &str, owner: &str) -> Running {
        let options =
            format!("--timing aggressive --owner {owner} run --name {name} --id {owner} --advertise http://{owner}");
        // The record shows a leader before that process has seen its response.
        let sign = self.folder.path().join(format!("{owner}.leads"));
        let mut command = self.command(&format!("{options} -- sh -c"));
        command.arg(r#": > "$0"; exec sleep 600"#).arg(&sign);
        _ = std::fs::remove_file(&sign);
        let running = Running::start(command);
        wait_until("the leader's command", || sign.exists());
        running
    }

    /// A process has led `name` as `owner`, and was killed. Its lease goes on.
    pub(crate) fn lead_and_crash(&self, name: &str, owner: &str) {
        // No guard releases its lease.
        drop(self.serve(name, owner));
    }

    /// As [`lead`](Self::lead), without a command.
    pub(crate) fn serve(&self, name: &str, owner: &str) -> Running {
        let serve = format!("--timing aggressive --owner {owner} serve --name {name} --listen 127.0.0.1:0");
        let leader = Running::start(self.command(&serve));
        wait_until("the leader", || self.run(&format!("is-leader {name} --owner {owner}")).code == 0);
        leader
    }

    /// Writes an item, as any other program can.
    pub(crate) async fn put<V: Into<Attribute>>(&self, item: impl IntoIterator<Item = (&str, V)>) {
        let engine = Embedded::open(self.file()).unwrap();
        let item: HashMap<_, _> = item.into_iter().map(|(name, value)| (name.to_owned(), value.into().0)).collect();
        engine.client().put_item().table_name("locks").set_item(Some(item)).send().await.unwrap();
    }
}

pub(crate) fn finish(mut command: Command) -> Done {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Done { code: output.status.code().unwrap(), stdout: text(output.stdout), stderr: text(output.stderr) }
}

/// Starts a command on a terminal of the usual size. The file is its keyboard and its screen.
pub(crate) fn start_on_terminal(mut command: Command) -> (Running, File) {
    let terminal = openpty(&Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 }, None).unwrap();
    let end = || terminal.slave.try_clone().unwrap();
    command.env("TERM", "xterm").stdin(end()).stdout(end()).stderr(end());
    // Processes of other tests may inherit the other end, so a read would not return when this one has ended.
    rustix::io::ioctl_fionbio(&terminal.master, true).unwrap();
    (Running::start(command), terminal.master.into())
}

/// Reads the screen until the process has ended.
pub(crate) fn finish_on_terminal(mut process: Running, mut terminal: &File) -> Done {
    let mut screen = Vec::new();
    let status = wait_for("the end", || {
        let status = process.0.try_wait().unwrap();
        _ = terminal.read_to_end(&mut screen);
        status
    });
    Done { code: status.code().unwrap(), stdout: String::from_utf8_lossy(&screen).into(), stderr: String::new() }
}

/// Runs a command on a terminal, with `NO_COLOR` as given, and types a line.
pub(crate) fn on_terminal(table: &Table, no_color: &str, arguments: &str, typed: &str) -> Done {
    let mut command = table.command(arguments);
    command.env("NO_COLOR", no_color);
    let (process, mut terminal) = start_on_terminal(command);
    // It may have ended without a question.
    _ = writeln!(terminal, "{typed}");
    finish_on_terminal(process, &terminal)
}

pub(crate) fn text(text: &str) -> AttributeValue {
    AttributeValue::S(text.to_owned())
}

/// The value of an attribute.
pub(crate) struct Attribute(AttributeValue);

impl From<&str> for Attribute {
    fn from(value: &str) -> Self {
        Self(text(value))
    }
}

impl From<AttributeValue> for Attribute {
    fn from(value: AttributeValue) -> Self {
        Self(value)
    }
}

impl Done {
    #[track_caller]
    pub(crate) fn ok(self) -> Self {
        self.ends_with(0)
    }

    #[track_caller]
    pub(crate) fn ends_with(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }

    /// The document on stdout. Durations are replaced by 0.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        stable(&self.stdout)
    }

    /// The kind of the error on stderr.
    #[track_caller]
    pub(crate) fn error_kind(&self) -> String {
        let error = stable(&self.stderr);
        assert_eq!(error["schema"], 1);
        assert!(error["error"]["message"].as_str().is_some_and(|message| !message.is_empty()), "{error}");
        error["error"]["kind"].as_str().unwrap().to_owned()
    }
}

#[track_caller]
pub(crate) fn stable(line: &str) -> Value {
    assert_eq!(line.lines().count(), 1, "{line:?}");
    let mut document = serde_json::from_str(line).unwrap();
    without_ages(&mut document);
    document
}

fn without_ages(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let is_age = ["_ago", "unix_ms", "since_ms", "next_in_ms"].iter().any(|end| name.ends_with(end));
                if is_age && value.is_number() { *value = 0.into() } else { without_ages(value) }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(without_ages),
        _ => {}
    }
}
