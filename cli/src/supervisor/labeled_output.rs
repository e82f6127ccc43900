//! Prints the output of many commands in whole lines, each with its origin.
//!
//! A slow reader blocks the command, and never the task that supervises it.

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

/// Longer lines are split.
const LONGEST: usize = 16 * 1_024;
/// A pipe keeps a write of this size in one piece. Stdout, stderr and the log may share one.
const ATOMIC: usize = 4_096;
/// How long the last lines of a command may delay the end of its lease.
const LAST_LINES: Duration = Duration::from_secs(1);
/// How many lines a [`OutputTail`] has at most.
const TAIL_LINES: usize = 20;

static STDOUT: LazyLock<Mutex<Stdout>> = LazyLock::new(|| Mutex::new(tokio::io::stdout()));
static STDERR: LazyLock<Mutex<Stderr>> = LazyLock::new(|| Mutex::new(tokio::io::stderr()));

/// How a line shows its origin.
#[derive(Debug, Clone)]
pub(crate) enum OutputLabel {
    /// `prefix: line`, with the bytes of the command.
    Prefix(String),
    /// An object with these fields, `timestamp`, `stream` and `message`.
    Json(Map<String, Value>),
    /// It does not. The bytes are passed on as they come.
    Raw,
}

/// The end of what a command has printed, on both streams. It fits into a pipe.
#[derive(Debug, Clone, Default)]
pub(crate) struct OutputTail(Arc<std::sync::Mutex<Vec<u8>>>);

impl OutputTail {
    fn add(&self, parts: &[&[u8]]) {
        let mut text = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        text.extend(parts.iter().flat_map(|part| &part[part.len().saturating_sub(ATOMIC)..]));
        if text.len() > 2 * ATOMIC {
            let old = text.len() - ATOMIC;
            text.drain(..old);
        }
    }

    /// The last lines, as valid UTF-8. The first one may have lost its start.
    pub(crate) fn lines(&self) -> String {
        let text = String::from_utf8_lossy(&self.0.lock().unwrap_or_else(PoisonError::into_inner)).into_owned();
        let lines: usize = text.split_inclusive('\n').rev().take(TAIL_LINES).map(str::len).sum();
        let start = (text.len() - lines.min(ATOMIC)..text.len()).find(|at| text.is_char_boundary(*at));
        start.map_or("", |start| &text[start..]).to_owned()
    }
}

impl OutputLabel {
    fn mark(&self, stream: &str, line: &[u8]) -> Vec<u8> {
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

/// The pipes for stdout and stderr of a command.
pub(super) fn pipes() -> io::Result<([PipeReader; 2], [PipeWriter; 2])> {
    let ((out, stdout), (err, stderr)) = (io::pipe()?, io::pipe()?);
    Ok(([out, err], [stdout, stderr]))
}

/// Prints what comes from the [`pipes`] of `run`. Returns when it is done and its lines are printed, or soon after `ended`
/// if they can't be.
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
    let (mut printed, mut run) = (pin!(maybe_done(join(out, err))), pin!(run));
    let done = tokio::select! { biased;
        done = &mut run => done,
        () = &mut printed => run.await,
    };
    dead.cancel();
    tokio::select! { biased;
        () = printed => {}
        () = ended.then(|()| tokio::time::sleep(LAST_LINES)) => {}
    }
    Ok(done)
}

async fn copy(
    mut pipe: Receiver,
    target: &Mutex<impl AsyncWrite + Unpin + Send>,
    stream: &str,
    label: &OutputLabel,
    tail: &OutputTail,
    dead: &CancellationToken,
) {
    let (mut text, mut is_last) = (Vec::new(), false);
    while !is_last {
        text.reserve(ATOMIC);
        is_last = tokio::select! { biased;
            () = dead.cancelled() => {
                // The pipe may never close: `ssh` passes it to a shared connection.
                text.reserve(rustix::io::ioctl_fionread(&pipe).map_or(0, |size| size.try_into().unwrap_or(0)));
                _ = rustix::io::read(&pipe, rustix::buffer::spare_capacity(&mut text));
                true
            }
            read = pipe.read_buf(&mut text) => !matches!(read, Ok(1..)),
        };
        if matches!(label, OutputLabel::Raw) {
            tail.add(&[&text]);
            print(target, &std::mem::take(&mut text)).await;
        }
        let (mut rest, mut batch) = (&text[..], Vec::new());
        while let Some((line, after)) = first_line(rest, is_last) {
            tail.add(&[line, b"\n"]);
            let line = label.mark(stream, line);
            if batch.len() + line.len() > ATOMIC {
                print(target, &std::mem::take(&mut batch)).await;
            }
            batch.extend(line);
            rest = after;
        }
        print(target, &batch).await;
        text.drain(..text.len() - rest.len());
    }
}

/// The first line without its end, and what follows. `None` if more must be read.
fn first_line(text: &[u8], is_last: bool) -> Option<(&[u8], &[u8])> {
    match text.iter().take(LONGEST + 1).position(|byte| *byte == b'\n') {
        Some(end) => Some((&text[..end], &text[end + 1..])),
        None if text.len() > LONGEST => {
            let begins_character = |at: &usize| text[*at] & 0xc0 != 0x80;
            Some(text.split_at((LONGEST - 3..=LONGEST).rfind(begins_character).unwrap_or(LONGEST)))
        }
        None => (is_last && !text.is_empty()).then_some((text, &[])),
    }
}

/// Commands go on if the reader is gone.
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
    fn tail_has_the_last_lines_and_fits_into_a_pipe() {
        let tail = OutputTail::default();
        (1..=5_000).for_each(|number| tail.add(&[number.to_string().as_bytes(), b"\n"]));
        assert_eq!(tail.lines(), (4_981..=5_000).map(|number| format!("{number}\n")).collect::<String>());
        tail.add(&[&[0xff; 3 * ATOMIC], b"end\n"]);
        assert!(tail.lines().len() <= ATOMIC && tail.lines().ends_with("\u{fffd}end\n"));
    }

    #[test]
    fn long_lines_are_split_between_characters() {
        let lengths = |text: String| first_line(text.as_bytes(), false).map(|(line, rest)| (line.len(), rest.len()));
        assert_eq!(lengths("x".repeat(LONGEST)), None);
        assert_eq!(lengths("x".repeat(LONGEST) + "\n"), Some((LONGEST, 0)));
        assert_eq!(lengths("x".repeat(LONGEST) + "y\n"), Some((LONGEST, 2)));
        assert_eq!(lengths("x".repeat(LONGEST - 1) + "€"), Some((LONGEST - 1, 3)));
    }
}
