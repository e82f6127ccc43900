//! Formats one of this program's messages, and writes it to stderr as a whole line.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::Level;

use super::escape::escape_json;
use super::journald;
use super::log_options::LogFormat;
use super::stream::Stream;

static STARTS_LINES_WITH_NEWLINE: AtomicBool = AtomicBool::new(false);

/// Writes a newline before each later line on stderr. This is for log collectors that parse each line and drop empty
/// lines.
///
/// Commands and hooks write to the same stderr directly. If their last line is incomplete, this process's next line
/// would otherwise be appended to it.
pub(crate) fn start_lines_with_newline() {
    STARTS_LINES_WITH_NEWLINE.store(true, Ordering::Relaxed);
}

/// Prints a line on stderr, and blocks while nobody reads it. Unlike `eprintln`, it does not panic if the pipe is closed,
/// because the caller may still have to kill processes or release a lease.
pub(crate) fn print(line: impl Display) {
    write_to_stderr(format!("{line}\n").as_bytes());
}

/// Writes the line with a single system call, so that a command's output can't land in the middle of the line.
pub(super) fn write_to_stderr(line: &[u8]) {
    let prefix: &[u8] = if STARTS_LINES_WITH_NEWLINE.load(Ordering::Relaxed) { b"\n" } else { b"" };
    _ = Stream::Stderr.write_all(&[prefix, line].concat());
}

pub(super) fn format_message(level: Level, text: impl Display) -> String {
    let priority = journald::priority_prefix(level);
    match LogFormat::chosen() {
        LogFormat::Text if level == Level::WARN => format!("{priority}dynamo-elector: warning: {text}"),
        LogFormat::Text => format!("{priority}dynamo-elector: {text}"),
        LogFormat::Json => {
            let timestamp = format!("{:.6}", jiff::Timestamp::now());
            let level = level.as_str();
            let line = serde_json::json!({ "timestamp": timestamp, "level": level, "message": text.to_string() });
            format!("{priority}{}", escape_json(&line.to_string()))
        }
    }
}
