//! Queues the output of jobs for two threads, which write it to stdout and stderr.
//!
//! A running command waits for room in the queue, so a slow reader slows it down and loses nothing. The output that an
//! ended command has left in its pipe gets a larger reserve, so that the command's result does not wait for the reader.
//! Output that finds no room is dropped and counted once the reader has taken nothing for [`STALL_TIMEOUT`].

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::stream::Stream;

/// How many bytes of running commands each queue takes.
const ROOM_BYTES: usize = 1 << 20;
/// How many further bytes of ended commands each queue takes.
const RESERVE_BYTES: usize = 16 << 20;
/// An estimate of the memory that a chunk needs beside its text.
const CHUNK_OVERHEAD_BYTES: usize = 128;
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// While the output of a command keeps being dropped, the dropped lines are counted in the log this often.
const COUNT_PERIOD: Duration = Duration::from_secs(10);
/// While writes keep failing, their error is logged this often.
const ERROR_PERIOD: Duration = Duration::from_hours(1);
/// How often the exit of this program checks whether a queue is written.
const FINISH_POLL: Duration = Duration::from_millis(5);

pub(crate) static STDOUT: OutputQueue = OutputQueue::new(Stream::Stdout);
pub(crate) static STDERR: OutputQueue = OutputQueue::new(Stream::Stderr);

#[derive(Debug)]
pub(crate) struct OutputQueue {
    stream: Stream,
    chunks: OnceLock<Sender<Chunk>>,
    /// Has a permit for each free byte of [`ROOM_BYTES`].
    room: Semaphore,
    /// Has a permit for each free byte of [`RESERVE_BYTES`].
    reserve: Semaphore,
    unwritten_lines: AtomicUsize,
}

/// Text for one write. Dropping it frees its place in the queue.
#[derive(Debug)]
struct Chunk {
    text: Box<[u8]>,
    _place: SemaphorePermit<'static>,
    _unwritten: TaskTrackerToken,
}

/// Starts the threads. They are started in advance, because the jobs may later use up the limit on processes.
pub(crate) fn start() -> std::io::Result<()> {
    STDOUT.start()?;
    STDERR.start()
}

/// Waits until all output is written, or its reader has stalled, or `give_up` completes. Counts the rest in the log.
pub(crate) async fn finish(give_up: impl Future<Output = ()> + Send) {
    tokio::select! { biased;
        _ = futures::future::join(STDOUT.written_or_stalled(), STDERR.written_or_stalled()) => {}
        () = give_up => {}
    }

    for queue in [&STDOUT, &STDERR] {
        queue.log_dropped("the jobs", queue.unwritten_lines.load(Ordering::Relaxed));
    }
}

impl OutputQueue {
    const fn new(stream: Stream) -> Self {
        Self {
            stream,
            chunks: OnceLock::new(),
            room: Semaphore::const_new(ROOM_BYTES),
            reserve: Semaphore::const_new(RESERVE_BYTES),
            unwritten_lines: AtomicUsize::new(0),
        }
    }

    fn start(&'static self) -> std::io::Result<()> {
        let (sender, chunks) = channel::<Chunk>();
        std::thread::Builder::new().name(self.stream.name().to_owned()).spawn(move || {
            let mut error_logged_at: Option<Instant> = None;
            for chunk in chunks {
                // Commands keep running if this program's output is a closed pipe, or a full disk.
                if let Err(error) = self.stream.write_all(&chunk.text)
                    && error_logged_at.is_none_or(|at| at.elapsed() >= ERROR_PERIOD)
                {
                    error_logged_at = Some(Instant::now());
                    tracing::error!("output of jobs is lost, because {} can't be written: {error}", self.stream.name());
                }
                self.unwritten_lines.fetch_sub(count_lines(&chunk.text), Ordering::Relaxed);
            }
        })?;
        _ = self.chunks.set(sender);
        Ok(())
    }

    /// Completes when the reader has taken nothing for [`STALL_TIMEOUT`].
    async fn stalled(&self) {
        while let Some(time_left) = STALL_TIMEOUT.checked_sub(self.stream.stalled_for()) {
            sleep(time_left).await;
        }
    }

    async fn written_or_stalled(&self) {
        while self.unwritten_lines.load(Ordering::Relaxed) > 0 && self.stream.stalled_for() < STALL_TIMEOUT {
            sleep(FINISH_POLL).await;
        }
    }

    /// This is an error so that it appears with `-q`, because nothing else shows the loss.
    fn log_dropped(&self, command: &str, lines: usize) {
        if lines > 0 {
            let stream = self.stream.name();
            tracing::error!("{lines} lines of output of {command} were dropped, because {stream} was not read in time");
        }
    }
}

/// An incomplete line counts as a line.
fn count_lines(text: &[u8]) -> usize {
    text.split_inclusive(|byte| *byte == b'\n').count()
}

/// How far one command has got, which decides how its output waits for room.
#[derive(Debug, Default)]
pub(crate) struct CommandProgress {
    /// Cancel this when all of the command's processes are dead.
    pub(crate) dead: CancellationToken,
    /// Cancel this when the command's output may wait no longer, even for a reader that makes progress.
    pub(crate) out_of_time: CancellationToken,
    unwritten_chunks: TaskTracker,
}

impl CommandProgress {
    pub(crate) async fn all_written(&self) {
        self.unwritten_chunks.close();
        self.unwritten_chunks.wait().await;
    }
}

/// Queues one stream of one command, and counts the lines that it drops.
#[derive(Debug)]
pub(crate) struct CommandPrinter<'a> {
    queue: &'static OutputQueue,
    /// The command's name in the log.
    name: &'a str,
    progress: &'a CommandProgress,
    dropped_lines: usize,
    counted_at: Instant,
}

impl<'a> CommandPrinter<'a> {
    pub(crate) fn new(queue: &'static OutputQueue, name: &'a str, progress: &'a CommandProgress) -> Self {
        Self { queue, name, progress, dropped_lines: 0, counted_at: Instant::now() }
    }

    /// Queues `text` for a single write, or drops it. The text must be far smaller than [`ROOM_BYTES`].
    pub(crate) async fn print(&mut self, text: Vec<u8>) {
        if text.is_empty() {
            return;
        }

        let lines = count_lines(&text);
        let place = self.wait_for_place(text.len()).await;
        let Some((place, chunks)) = place.zip(self.queue.chunks.get()) else {
            self.dropped_lines += lines;
            if self.counted_at.elapsed() >= COUNT_PERIOD {
                self.count_dropped_lines();
            }
            return;
        };

        self.queue.unwritten_lines.fetch_add(lines, Ordering::Relaxed);
        // The send can't fail, because the thread never ends.
        _ = chunks.send(Chunk { text: text.into(), _place: place, _unwritten: self.progress.unwritten_chunks.token() });
    }

    async fn wait_for_place(&self, bytes: usize) -> Option<SemaphorePermit<'static>> {
        let queue = self.queue;
        let permits = u32::try_from(bytes + CHUNK_OVERHEAD_BYTES).ok()?;
        let place_in_reserve = async {
            self.progress.dead.cancelled().await;
            queue.reserve.acquire_many(permits).await
        };
        let place = async {
            tokio::select! { biased;
                place = queue.room.acquire_many(permits) => place.ok(),
                place = place_in_reserve => place.ok(),
                () = queue.stalled() => None,
                () = self.progress.out_of_time.cancelled() => None,
            }
        };

        // If the task has used up its budget, tokio makes a semaphore pend although it has room.
        tokio::task::coop::unconstrained(place).await
    }

    fn count_dropped_lines(&mut self) {
        self.counted_at = Instant::now();
        self.queue.log_dropped(self.name, std::mem::take(&mut self.dropped_lines));
    }
}

impl Drop for CommandPrinter<'_> {
    fn drop(&mut self) {
        self.count_dropped_lines();
    }
}
