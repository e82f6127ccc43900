//! What people and scripts read: lines, tables, JSON and errors.
//!
//! Records contain text of other clients. Everything that goes through this module is escaped, so that no record can
//! send control characters to a terminal.

mod durations;
mod escape;
mod journald;
mod log_options;
pub(crate) mod store_time;
mod table_location;
mod text_log;

use std::fmt::Display;
use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use clap::Args;
use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use crate::exit;
pub(crate) use durations::{ago, format_duration, format_live_duration, millis, ms_between, ms_since, time_until};
use escape::escape_json;
pub(crate) use escape::{escape, shell_quote};
pub(crate) use log_options::{LogFormat, LogOptions};
pub(crate) use table_location::TableLocation;
pub(crate) use text_log::TextLogFormatter;

/// The version of all JSON documents. A field never changes its meaning in one version.
const SCHEMA: u32 = 1;

/// How many lines of the log may wait for a reader. Later ones are lost.
const LOG_LINES: usize = 1_000;
/// How long the last lines may take.
const LAST_LINES: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct OutputOptions {
    /// Prints JSON, for errors too.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_JSON")]
    json: bool,
}

static BREAKS_LINE_FIRST: AtomicBool = AtomicBool::new(false);

/// From now on, each line on stderr begins with a line break, for a reader that parses lines and drops empty ones.
///
/// Commands and hooks write to the same stderr directly, so this process can't know whether their last line is complete.
pub(crate) fn start_lines_with_newline() {
    BREAKS_LINE_FIRST.store(true, Ordering::Relaxed);
}

/// Prints a line on stderr. Unlike `eprintln`, it does not panic if the reader is gone: whoever kills processes or holds a
/// lease must go on.
pub(crate) fn print(line: impl Display) {
    write_to_stderr(format!("{line}\n").as_bytes());
}

/// Uses one write, so that the output of a command does not land inside the line.
fn write_to_stderr(line: &[u8]) {
    let start: &[u8] = if BREAKS_LINE_FIRST.load(Ordering::Relaxed) { b"\n" } else { b"" };
    _ = std::io::stderr().write_all(&[start, line].concat());
}

/// Prints an error of this program on stderr, at once and in the format of the log.
pub(crate) fn report(text: impl Display) {
    say(Level::ERROR, "", text);
}

/// The same for a doubt.
pub(crate) fn warn(text: impl Display) {
    say(Level::WARN, "warning: ", text);
}

/// The same for news.
pub(crate) fn inform(text: impl Display) {
    say(Level::INFO, "", text);
}

fn say(level: Level, mark: &str, text: impl Display) {
    let (priority, level) = (journald::priority(level), level.as_str());
    match LogFormat::chosen() {
        LogFormat::Text => print(format_args!("{priority}dynamo-elector: {mark}{text}")),
        LogFormat::Json => {
            let timestamp = format!("{:.6}", jiff::Timestamp::now());
            let line = serde_json::json!({ "timestamp": timestamp, "level": level, "message": text.to_string() });
            print(format_args!("{priority}{}", escape_json(&line.to_string())));
        }
    }
}

/// The same for those who must go on: if the reader stands still, it takes for ever.
pub(crate) fn report_in_background(text: impl Display + Send + 'static) {
    report_with_timeout(text, Duration::ZERO);
}

/// The same for a process that is about to end: it waits until the line is written, but only for this time.
pub(crate) fn report_with_timeout(text: impl Display + Send + 'static, time: Duration) {
    let (writing, written) = sync_channel::<()>(0);
    _ = std::thread::Builder::new().spawn(move || {
        report(text);
        drop(writing);
    });
    _ = written.recv_timeout(time);
}

/// Writes the log to stderr, in a thread: a reader that stands still blocks each write, and must not block who holds a
/// lease. `tracing-appender` does the same, but it may print to stdout at the end, and that can block too.
#[derive(Debug, Clone)]
pub(crate) struct LogWriter {
    lines: SyncSender<Vec<u8>>,
    /// How many are not written yet.
    waiting: Arc<AtomicUsize>,
    /// What each line begins with.
    priority: &'static str,
}

impl LogWriter {
    pub(crate) fn start() -> std::io::Result<Self> {
        let (lines, queue) = sync_channel::<Vec<u8>>(LOG_LINES);
        let log = Self { lines, waiting: Arc::default(), priority: "" };
        let waiting = Arc::clone(&log.waiting);
        std::thread::Builder::new().name("log".to_owned()).spawn(move || {
            for line in queue {
                write_to_stderr(&line);
                waiting.fetch_sub(1, Ordering::Release);
            }
        })?;
        Ok(log)
    }

    /// Waits for the last lines, but not for ever.
    pub(crate) fn finish(&self) {
        let end = Instant::now() + LAST_LINES;
        while self.waiting.load(Ordering::Acquire) > 0 && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl MakeWriter<'_> for LogWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self { priority: journald::priority(*event.level()), ..self.clone() }
    }
}

impl Write for LogWriter {
    /// Gets a whole line.
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let text = match (LogFormat::chosen(), str::from_utf8(line)) {
            // These are the library's events as they are. None of the words needs an escape in JSON.
            (LogFormat::Json, Ok(line)) => without_library_names(line).into_bytes(),
            _ => line.to_vec(),
        };
        self.waiting.fetch_add(1, Ordering::Relaxed);
        if self.lines.try_send([self.priority.as_bytes(), &text].concat()).is_err() {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Where the output goes, and in which form.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Output {
    pub(crate) json: bool,
    has_colour: bool,
    /// Of a terminal.
    columns: Option<u16>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Colour {
    Green,
    Yellow,
    Red,
}

#[derive(Serialize)]
struct VersionedJson<'a, T> {
    schema: u32,
    #[serde(flatten)]
    content: &'a T,
}

#[derive(Serialize)]
struct JsonErrorReport {
    error: ErrorText,
}

/// An error, as JSON has it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct ErrorText {
    pub(crate) kind: &'static str,
    pub(crate) message: String,
}

/// A setting or an argument that can't work.
#[derive(Debug)]
pub(crate) struct InvalidInput(pub(crate) String);

impl std::fmt::Display for InvalidInput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for InvalidInput {}

/// The AWS settings yield no credentials until a person acts.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NoCredentials(pub(crate) String);

impl Output {
    pub(crate) fn new(options: OutputOptions) -> Self {
        let stdout = std::io::stdout();
        let is_terminal = stdout.is_terminal();
        let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let size = is_terminal.then(|| rustix::termios::tcgetwinsize(&stdout).ok()).flatten();
        Self {
            json: options.json,
            has_colour: is_terminal && !is_dumb && !is_set("NO_COLOR"),
            columns: size.map(|size| size.ws_col).filter(|columns| *columns > 0),
        }
    }

    /// Prints one JSON document in one line.
    pub(crate) fn document(self, content: &impl Serialize) -> anyhow::Result<()> {
        write(&json(content)?)
    }

    /// Prints one line for people.
    pub(crate) fn line(self, text: &str) -> anyhow::Result<()> {
        write(&escape(text))
    }

    /// Prints a line that starts with a coloured word.
    pub(crate) fn marked_line(self, mark: &str, colour: Colour, text: &str) -> anyhow::Result<()> {
        write(&format!("{} {}", self.paint(colour, mark), escape(text)))
    }

    /// Prints a table for people. The header may be empty.
    pub(crate) fn table<const N: usize>(self, header: [&str; N], rows: Vec<[String; N]>) -> anyhow::Result<()> {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        if header.iter().any(|title| !title.is_empty()) {
            table.set_header(header);
        }
        table.add_rows(rows.into_iter().map(|row| row.map(|cell| escape(&cell))));
        table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 2)));
        if let Some(columns) = self.columns {
            table.set_content_arrangement(ContentArrangement::Dynamic).set_width(columns);
        }
        write(&table.trim_fmt())
    }

    /// Prints a line for people on stderr, beside the result.
    pub(crate) fn note(self, text: &str) {
        if !self.json {
            print(escape(text));
        }
    }

    fn paint(self, colour: Colour, text: &str) -> String {
        let code = match colour {
            Colour::Green => 32,
            Colour::Yellow => 33,
            Colour::Red => 31,
        };
        if self.has_colour { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text.to_owned() }
    }

    /// Reports an error on stderr, and returns the exit code. `failed` is the code for errors.
    pub(crate) fn finish(self, done: anyhow::Result<u8>, failed: u8) -> u8 {
        let error = match done {
            Ok(code) => return code,
            Err(error) => error,
        };
        let is_closed = |error: &std::io::Error| error.kind() == std::io::ErrorKind::BrokenPipe;
        if error.downcast_ref().is_some_and(is_closed) {
            // The reader has seen enough, as `head` does.
            return exit::SIGNAL + 13;
        }
        let text = ErrorText::from(&error);
        if self.json {
            // Serializing two texts can't fail.
            print(json(&JsonErrorReport { error: text }).unwrap_or_default());
        } else {
            report(escape(&text.message));
        }
        failed
    }
}

impl From<&anyhow::Error> for ErrorText {
    fn from(error: &anyhow::Error) -> Self {
        let mut messages = Vec::new();
        for cause in error.chain() {
            messages.push(cause.to_string());
            if let Some(error) = cause.downcast_ref::<dynamo_elector::Error>() {
                // Its message names its causes too.
                return Self { kind: error.kind().as_str(), message: in_options(&messages.join(": ")) };
            }
        }
        let kind = match error {
            _ if error.is::<InvalidInput>() => "invalid_input",
            _ if error.is::<NoCredentials>() => dynamo_elector::ErrorKind::Credentials.as_str(),
            _ => "failed",
        };
        Self { kind, message: messages.join(": ") }
    }
}

impl From<&dynamo_elector::Error> for ErrorText {
    fn from(error: &dynamo_elector::Error) -> Self {
        Self { kind: error.kind().as_str(), message: in_options(&error.to_string()) }
    }
}

/// A message of the library, for users of the command line.
fn in_options(message: &str) -> String {
    const MISSING_TABLE: &str =
        "no such table; check the Region and the name first, and create it only if both are right";
    let message = without_library_names(message);
    match TableLocation::missing_table_advice() {
        Some(advice) => message.replace(MISSING_TABLE, &advice),
        None => message,
    }
}

/// The library names its own methods. Here, options and commands do the same.
fn without_library_names(message: &str) -> String {
    let words = [
        (
            "build the elector on one without delete_on_release or FencingTokens::Disabled, and use \
             FencingTokens::FenceRecord if Java clients share the record",
            "add --fence-record to --lease-format java",
        ),
        ("fencing_tokens(FencingTokens::FenceRecord)", "--fence-record"),
        ("Repair::above", "--above"),
        ("Repair::newer_format", "--newer-format"),
        (
            "the work keeps returning immediately, which ends the term each time: keep it running until \
             cancelled() fires, or use stop_after_success(true) for a one-time job",
            "the command keeps exiting immediately, and runs again each time: for a single run, add --on-success exit",
        ),
        (
            "the work ignored its cancellation token, and was dropped at the drain deadline: return when cancelled() \
             fires, or raise drain_timeout",
            "the lease ran out before this process had finished cleaning up",
        ),
        (
            "something still held a Leadership, a view of it or a guard at the drain deadline, so no release was \
             written: drop them when cancelled() fires, or use abort_on_drain_timeout(true)",
            "the lease ran out before this process could release it",
        ),
        (
            "a wait that is shorter than the lease needs take_over_if_dead() to find out",
            "only a wait of a whole lease finds out",
        ),
        ("sort_key_value is set, but the client has no sort_key_name", "--sort-value is set, but --sort-key is not"),
        ("a newer version of this crate", "a newer version of dynamo-elector"),
        // This program ends instead.
        ("; it is asked again", "; check your AWS credentials and --profile"),
    ];
    words.iter().fold(message.to_owned(), |message, (library, here)| message.replace(library, here))
}

fn json(content: &impl Serialize) -> anyhow::Result<String> {
    Ok(escape_json(&serde_json::to_string(&VersionedJson { schema: SCHEMA, content })?))
}

fn write(line: &str) -> anyhow::Result<()> {
    let mut stdout = std::io::stdout().lock();
    writeln!(stdout, "{line}")?;
    Ok(stdout.flush()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words must stay those of the library, or nothing is replaced.
    #[test]
    fn advice_of_the_elector_names_no_function_of_the_library() {
        let sources = [include_str!("../../src/elector/run.rs"), include_str!("../../src/elector/status_publisher.rs")];
        let calls = sources.iter().flat_map(|source| source.split(".advise(").skip(1));
        let literals =
            calls.map(|call| call.split('"').nth(1).unwrap().split("\\\n").map(str::trim_start).collect::<String>());
        // This program has one elector for each election.
        let advice: Vec<_> =
            literals.filter(|text| !text.contains("another elector")).map(|text| in_options(&text)).collect();
        assert!(advice.len() >= 3 && !advice.concat().contains(['(', '_']), "{advice:#?}");
    }
}
