//! Prints the output of many commands in whole lines, each with its origin.
//!
//! A slow reader blocks the command, and never the task that supervises it.

use std::io::{self, PipeWriter};
use std::pin::pin;
use std::sync::LazyLock;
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

static STDOUT: LazyLock<Mutex<Stdout>> = LazyLock::new(|| Mutex::new(tokio::io::stdout()));
static STDERR: LazyLock<Mutex<Stderr>> = LazyLock::new(|| Mutex::new(tokio::io::stderr()));

/// How a line shows its origin.
#[derive(Debug, Clone)]
pub(crate) enum Label {
    /// `prefix: line`, with the bytes of the command.
    Prefix(String),
    /// An object with these fields, `timestamp`, `stream` and `message`.
    Json(Map<String, Value>),
}

impl Label {
    fn mark(&self, stream: &str, line: &[u8]) -> Vec<u8> {
        match self {
            Self::Prefix(prefix) => [prefix.as_bytes(), b": ", line, b"\n"].concat(),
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

/// Gives `run` pipes for stdout and stderr. Returns when it is done and its lines are printed, or soon after `ended` if
/// they can't be.
pub(super) async fn with_pipes<F: Future<Output: Send> + Send>(
    label: &Label,
    ended: impl Future<Output = ()> + Send,
    run: impl FnOnce([PipeWriter; 2]) -> F + Send,
) -> io::Result<F::Output> {
    let ((out, stdout), (err, stderr), dead) = (io::pipe()?, io::pipe()?, CancellationToken::new());
    let out = copy(Receiver::from_owned_fd(out.into())?, &STDOUT, |line| label.mark("stdout", line), &dead);
    let err = copy(Receiver::from_owned_fd(err.into())?, &STDERR, |line| label.mark("stderr", line), &dead);
    let (mut printed, mut run) = (pin!(maybe_done(join(out, err))), pin!(run([stdout, stderr])));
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
    mark: impl Fn(&[u8]) -> Vec<u8> + Send,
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
        let (mut rest, mut batch) = (&text[..], Vec::new());
        while let Some((line, after)) = first_line(rest, is_last) {
            let line = mark(line);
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
    fn long_lines_are_split_between_characters() {
        let lengths = |text: String| first_line(text.as_bytes(), false).map(|(line, rest)| (line.len(), rest.len()));
        assert_eq!(lengths("x".repeat(LONGEST)), None);
        assert_eq!(lengths("x".repeat(LONGEST) + "\n"), Some((LONGEST, 0)));
        assert_eq!(lengths("x".repeat(LONGEST) + "y\n"), Some((LONGEST, 2)));
        assert_eq!(lengths("x".repeat(LONGEST - 1) + "€"), Some((LONGEST - 1, 3)));
    }
}
