//! Merges the output of concurrent commands into whole lines, and labels each line with its origin.
//!
//! If this program's output is read slowly, only the command blocks. Neither the task that supervises the command nor
//! the command's result waits for the reader. [`command_output`](crate::output::command_output) has the limits.

use std::io::{self, PipeReader, PipeWriter};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, maybe_done};
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tokio::net::unix::pipe::Receiver;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::output::command_output::{CommandPrinter, CommandProgress, OutputQueue};

/// A line with more bytes than this is split.
const MAX_LINE_LEN: usize = 16 * 1_024;
/// A raw line with more bytes than this takes several writes. A pipe holds this much by default.
const MAX_RAW_LINE_LEN: usize = 64 * 1_024;
/// Writes to a pipe are atomic up to this size. That keeps lines whole if stdout, stderr and the log share a pipe.
const PIPE_BUF: usize = 4_096;
/// How long a command's remaining output may wait for room in a full queue after its lease has ended.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a command's result waits for its output, so that the output usually precedes the log line about the result.
const ORDER_TIMEOUT: Duration = Duration::from_millis(50);
/// The maximum number of lines that [`OutputTail::lines`] returns.
const TAIL_LINES: usize = 20;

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
pub(crate) struct OutputTail(Arc<Mutex<Vec<u8>>>);

impl OutputTail {
    fn add(&self, parts: &[&[u8]]) {
        let mut text = self.0.lock();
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
        let text = String::from_utf8_lossy(&self.0.lock()).into_owned();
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

/// Where the output of one command goes, and how it is marked.
pub(super) struct OutputRoute<'a> {
    /// The command's name in the log.
    pub(super) name: String,
    pub(super) label: &'a OutputLabel,
    pub(super) tail: &'a OutputTail,
    /// The queues for the command's stdout and stderr.
    pub(super) queues: [&'static OutputQueue; 2],
}

/// Awaits `run` while printing the command's output from its [`pipes`]. Returns when `run` is done and all output is
/// queued. Output that still finds no room shortly after `ended` completes is dropped.
pub(super) async fn print_lines<F: Future<Output: Send> + Send>(
    [out, err]: [PipeReader; 2],
    route: OutputRoute<'_>,
    ended: impl Future<Output = ()> + Send,
    run: F,
) -> io::Result<F::Output> {
    let progress = CommandProgress::default();
    let [out_printer, err_printer] = route.queues.map(|queue| CommandPrinter::new(queue, &route.name, &progress));
    let out = copy(Receiver::from_owned_fd(out.into())?, out_printer, "stdout", &route, &progress.dead);
    let err = copy(Receiver::from_owned_fd(err.into())?, err_printer, "stderr", &route, &progress.dead);
    let mut queued = pin!(maybe_done(join(out, err)));
    let mut run = pin!(run);

    let output = tokio::select! { biased;
        output = &mut run => output,
        () = &mut queued => run.await,
    };

    progress.dead.cancel();
    let out_of_time = async {
        ended.await;
        sleep(QUEUE_TIMEOUT).await;
        progress.out_of_time.cancel();
    };
    tokio::select! { biased;
        () = &mut queued => {}
        () = out_of_time => queued.await,
    }

    _ = timeout(ORDER_TIMEOUT, progress.all_written()).await;
    Ok(output)
}

/// Copies one stream of a command to `printer`, until the pipe closes or all of the command's processes are dead.
async fn copy(
    pipe: Receiver,
    mut printer: CommandPrinter<'_>,
    stream: &str,
    OutputRoute { label, tail, .. }: &OutputRoute<'_>,
    dead: &CancellationToken,
) {
    let is_raw = matches!(label, OutputLabel::Raw);
    let mut text = Vec::new();
    let mut is_last = false;
    while !is_last {
        is_last = read_more(&pipe, &mut text, dead).await;

        let mut rest = &text[..];
        let mut batch = Vec::new();
        while let Some((piece, after)) = if is_raw { split_raw(rest) } else { split_first_line(rest, is_last) } {
            tail.add(&[piece, if is_raw { b"" } else { b"\n" }]);
            let printed = label.format_line(stream, piece);
            if batch.len() + printed.len() > PIPE_BUF {
                print_and_yield(&mut printer, std::mem::take(&mut batch)).await;
            }
            batch.extend(printed);
            rest = after;
        }
        print_and_yield(&mut printer, batch).await;
        text.drain(..text.len() - rest.len());
    }
}

/// A command that floods its pipe must not keep the runtime's only thread from supervising other commands. Labels can
/// make one read of short lines into megabytes, so each batch yields.
async fn print_and_yield(printer: &mut CommandPrinter<'_>, batch: Vec<u8>) {
    printer.print(batch).await;
    tokio::task::yield_now().await;
}

/// Waits for output, and appends all that the pipe has to `text`. Returns `true` if no more will be read.
async fn read_more(pipe: &Receiver, text: &mut Vec<u8>, dead: &CancellationToken) -> bool {
    let is_dead = dead.run_until_cancelled(pipe.readable()).await.is_none();

    let available = rustix::io::ioctl_fionread(pipe).map_or(0, |size| size.try_into().unwrap_or(0));
    text.reserve(available.max(PIPE_BUF));
    if is_dead {
        // Read only the bytes that are in the pipe now. The pipe may never close, for example because `ssh` has passed
        // it to the process of a shared connection.
        _ = rustix::io::read(pipe, rustix::buffer::spare_capacity(text));
        return true;
    }

    match pipe.try_read_buf(text) {
        Ok(bytes) => bytes == 0,
        Err(error) => error.kind() != io::ErrorKind::WouldBlock,
    }
}

/// Splits `text` into the bytes for one write, and the rest. The bytes end with a line if they can, so that the lines of
/// concurrent commands do not mix. Raw output does not wait for the end of a line.
fn split_raw(text: &[u8]) -> Option<(&[u8], &[u8])> {
    if text.is_empty() {
        return None;
    }

    let is_newline = |byte: &u8| *byte == b'\n';
    let last_that_fits = text[..text.len().min(PIPE_BUF)].iter().rposition(is_newline);
    let newline = last_that_fits.or_else(|| text.iter().take(MAX_RAW_LINE_LEN).position(is_newline));
    Some(text.split_at(newline.map_or(text.len().min(MAX_RAW_LINE_LEN), |at| at + 1)))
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

    #[tokio::test]
    async fn flood_of_short_lines_yields_after_a_few_kilobytes() {
        use std::io::Write;

        use crate::output::command_output::STDOUT;

        let (reader, mut writer) = io::pipe().unwrap();
        for number in 1..=1_000 {
            writeln!(writer, "{number}").unwrap();
        }
        let (label, tail, progress) =
            (OutputLabel::Json(Map::new()), OutputTail::default(), CommandProgress::default());
        let route = OutputRoute { name: String::new(), label: &label, tail: &tail, queues: [&STDOUT; 2] };
        let printer = CommandPrinter::new(&STDOUT, "", &progress);
        let pipe = Receiver::from_owned_fd(reader.into()).unwrap();
        let mut copy = pin!(copy(pipe, printer, "stdout", &route, &progress.dead));

        while tail.lines().is_empty() {
            assert!(futures::poll!(&mut copy).is_pending());
            tokio::task::yield_now().await;
        }

        let formatted: usize = tail.lines().lines().last().unwrap().parse().unwrap();
        assert!(formatted < 100, "{formatted} lines were formatted at a stretch");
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
