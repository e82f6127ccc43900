//! Merges the output of concurrent commands into whole lines, and labels each line with its origin.
//!
//! If this program's output is read slowly, only the command blocks. The task that supervises the command never does.

use std::io::{self, PipeReader, PipeWriter};
use std::pin::pin;
use std::sync::{Arc, LazyLock, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join, maybe_done};
use serde_json::{Map, Value};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, Stderr, Stdout};
use tokio::net::unix::pipe::Receiver;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// A line with more bytes than this is split.
const MAX_LINE_LEN: usize = 16 * 1_024;
/// Writes to a pipe are atomic up to this size. That keeps lines whole if stdout, stderr and the log share a pipe.
const PIPE_BUF: usize = 4_096;
/// How long the printing of a command's remaining output may go on after its lease has ended.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of lines that [`OutputTail::lines`] returns.
const TAIL_LINES: usize = 20;

static STDOUT: LazyLock<Mutex<Stdout>> = LazyLock::new(|| Mutex::new(tokio::io::stdout()));
static STDERR: LazyLock<Mutex<Stderr>> = LazyLock::new(|| Mutex::new(tokio::io::stderr()));

/// How a line of output is marked with the command that has printed it.
#[derive(Debug, Clone)]
pub(crate) enum OutputLabel {
    /// Each line is printed as `prefix: line`, with the command's bytes unchanged.
    Prefix(String),
    /// Each line is printed as a JSON object with these fields, plus `timestamp`, `stream` and `message`.
    Json(Map<String, Value>),
    /// The output is not labelled or split into lines, but passed through as it arrives.
    Raw,
}

/// Keeps the last lines of a command's stdout and stderr, up to 4,096 bytes, as the input of a hook.
#[derive(Debug, Clone, Default)]
pub(crate) struct OutputTail(Arc<std::sync::Mutex<Vec<u8>>>);

impl OutputTail {
    fn add(&self, parts: &[&[u8]]) {
        let mut text = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for part in parts {
            text.extend_from_slice(&part[part.len().saturating_sub(PIPE_BUF)..]);
        }

        if text.len() > 2 * PIPE_BUF {
            let excess = text.len() - PIPE_BUF;
            text.drain(..excess);
        }
    }

    /// Returns the last lines as valid UTF-8. The start of the first line may be cut off.
    pub(crate) fn lines(&self) -> String {
        let text = String::from_utf8_lossy(&self.0.lock().unwrap_or_else(PoisonError::into_inner)).into_owned();
        let tail_len: usize = text.split_inclusive('\n').rev().take(TAIL_LINES).map(str::len).sum();
        let earliest_start = text.len() - tail_len.min(PIPE_BUF);
        let start = (earliest_start..text.len()).find(|at| text.is_char_boundary(*at));
        start.map_or("", |start| &text[start..]).to_owned()
    }
}

impl OutputLabel {
    fn format_line(&self, stream: &str, line: &[u8]) -> Vec<u8> {
        match self {
            Self::Prefix(prefix) => [prefix.as_bytes(), b": ", line, b"\n"].concat(),
            Self::Raw => line.to_vec(),
            Self::Json(fields) => {
                let mut object = Value::Object(fields.clone());
                object["timestamp"] = jiff::Timestamp::now().to_string().into();
                object["stream"] = stream.into();
                object["message"] = String::from_utf8_lossy(line).into();
                format!("{object}\n").into_bytes()
            }
        }
    }
}

/// Creates the pipes for a command's stdout and stderr, in that order.
pub(super) fn pipes() -> io::Result<([PipeReader; 2], [PipeWriter; 2])> {
    let (stdout_reader, stdout_writer) = io::pipe()?;
    let (stderr_reader, stderr_writer) = io::pipe()?;
    Ok(([stdout_reader, stderr_reader], [stdout_writer, stderr_writer]))
}

/// Awaits `run` while printing the command's output from its [`pipes`]. Returns when `run` is done and all output is
/// printed. If the printing is blocked, it is abandoned shortly after `ended` completes.
pub(super) async fn print_lines<F: Future<Output: Send> + Send>(
    [out, err]: [PipeReader; 2],
    label: &OutputLabel,
    tail: &OutputTail,
    ended: impl Future<Output = ()> + Send,
    run: F,
) -> io::Result<F::Output> {
    let dead = CancellationToken::new();
    let out = copy(Receiver::from_owned_fd(out.into())?, &STDOUT, "stdout", label, tail, &dead);
    let err = copy(Receiver::from_owned_fd(err.into())?, &STDERR, "stderr", label, tail, &dead);
    let mut printed = pin!(maybe_done(join(out, err)));
    let mut run = pin!(run);

    let output = tokio::select! { biased;
        output = &mut run => output,
        () = &mut printed => run.await,
    };

    dead.cancel();
    tokio::select! { biased;
        () = printed => {}
        () = ended.then(|()| tokio::time::sleep(FLUSH_TIMEOUT)) => {}
    }
    Ok(output)
}

/// Copies one stream of a command to `target`, until the pipe closes or all of the command's processes are dead.
async fn copy(
    mut pipe: Receiver,
    target: &Mutex<impl AsyncWrite + Unpin + Send>,
    stream: &str,
    label: &OutputLabel,
    tail: &OutputTail,
    dead: &CancellationToken,
) {
    let mut text = Vec::new();
    let mut is_last = false;
    while !is_last {
        text.reserve(PIPE_BUF);
        is_last = tokio::select! { biased;
            () = dead.cancelled() => {
                // Read only the bytes that are in the pipe now. The pipe may never close, for example because `ssh` has
                // passed it to the process of a shared connection.
                let available = rustix::io::ioctl_fionread(&pipe).map_or(0, |size| size.try_into().unwrap_or(0));
                text.reserve(available);
                _ = rustix::io::read(&pipe, rustix::buffer::spare_capacity(&mut text));
                true
            }
            read = pipe.read_buf(&mut text) => !matches!(read, Ok(1..)),
        };

        if matches!(label, OutputLabel::Raw) {
            tail.add(&[&text]);
            print(target, &std::mem::take(&mut text)).await;
        }

        let mut rest = &text[..];
        let mut batch = Vec::new();
        while let Some((line, after)) = split_first_line(rest, is_last) {
            tail.add(&[line, b"\n"]);
            let line = label.format_line(stream, line);
            if batch.len() + line.len() > PIPE_BUF {
                print(target, &std::mem::take(&mut batch)).await;
            }
            batch.extend(line);
            rest = after;
        }
        print(target, &batch).await;
        text.drain(..text.len() - rest.len());
    }
}

/// Splits `text` into its first line, without the newline, and the rest. Returns `None` if the line is incomplete.
/// `is_last` means that no more text will follow.
fn split_first_line(text: &[u8], is_last: bool) -> Option<(&[u8], &[u8])> {
    match text.iter().take(MAX_LINE_LEN + 1).position(|byte| *byte == b'\n') {
        Some(end) => Some((&text[..end], &text[end + 1..])),
        None if text.len() > MAX_LINE_LEN => {
            let begins_character = |at: &usize| text[*at] & 0xc0 != 0x80;
            let end = (MAX_LINE_LEN - 3..=MAX_LINE_LEN).rfind(begins_character).unwrap_or(MAX_LINE_LEN);
            Some(text.split_at(end))
        }
        None if is_last && !text.is_empty() => Some((text, &[])),
        None => None,
    }
}

/// Ignores write errors, so that commands keep running if this program's output is a closed pipe.
async fn print(target: &Mutex<impl AsyncWrite + Unpin + Send>, lines: &[u8]) {
    if !lines.is_empty() {
        let mut target = target.lock().await;
        _ = target.write_all(lines).await;
        _ = target.flush().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_has_the_last_lines_and_a_limited_size() {
        let tail = OutputTail::default();
        for number in 1..=5_000 {
            tail.add(&[number.to_string().as_bytes(), b"\n"]);
        }
        assert_eq!(tail.lines(), (4_981..=5_000).map(|number| format!("{number}\n")).collect::<String>());

        tail.add(&[&[0xff; 3 * PIPE_BUF], b"end\n"]);
        assert!(tail.lines().len() <= PIPE_BUF);
        assert!(tail.lines().ends_with("\u{fffd}end\n"));
    }

    #[test]
    fn long_lines_are_split_between_characters() {
        let lengths =
            |text: String| split_first_line(text.as_bytes(), false).map(|(line, rest)| (line.len(), rest.len()));
        assert_eq!(lengths("x".repeat(MAX_LINE_LEN)), None);
        assert_eq!(lengths("x".repeat(MAX_LINE_LEN) + "\n"), Some((MAX_LINE_LEN, 0)));
        assert_eq!(lengths("x".repeat(MAX_LINE_LEN) + "y\n"), Some((MAX_LINE_LEN, 2)));
        assert_eq!(lengths("x".repeat(MAX_LINE_LEN - 1) + "€"), Some((MAX_LINE_LEN - 1, 3)));
    }
}
