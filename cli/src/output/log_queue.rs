//! Queues log lines for a thread that writes them to stderr.
//!
//! A write blocks while nobody reads stderr, and that must not block the code that holds a lease. `tracing-appender`
//! has a similar writer, but it drops lines whatever their level, and may print to stdout at shutdown, which can block.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::escape::mask_session_tokens;
use super::journald;
use super::library_phrases::replace_library_phrases;
use super::log_options::LogFormat;
use super::stderr_line::{format_message, print, write_to_stderr};
use super::stream::Stream;

/// How many bytes of log lines are queued while stderr is blocked.
const MAX_QUEUED_BYTES: usize = 1 << 20;
/// While the queue keeps overflowing, the dropped lines are counted in the log this often.
const COUNT_PERIOD: Duration = Duration::from_secs(1);
/// The longest time for which the exit of this program waits for a slow reader of the log.
const MAX_FINISH_TIME: Duration = Duration::from_secs(10);

/// The queue is `None` in a process without a log.
static QUEUE: Mutex<Option<LogQueue>> = Mutex::new(None);
static LINE_QUEUED: Condvar = Condvar::new();

#[derive(Debug, Default)]
struct LogQueue {
    /// The lines of each level, oldest first, each with its number in the log. The most severe level sorts first.
    lines: BTreeMap<Level, VecDeque<(u64, Vec<u8>)>>,
    next_number: u64,
    bytes: usize,
    /// How many lines were dropped since the last count in the log.
    dropped: u64,
    counted_at: Option<Instant>,
    /// Whether the thread has taken a line that it has not written yet.
    is_writing: bool,
}

impl LogQueue {
    /// Adds a line. If the queue overflows, it drops the latest lines of its lowest level.
    fn push(&mut self, level: Level, line: Vec<u8>) {
        self.bytes += line.len();
        self.lines.entry(level).or_default().push_back((self.next_number, line));
        self.next_number += 1;

        while self.bytes > MAX_QUEUED_BYTES
            && let Some((_, dropped)) = self.lines.values_mut().rev().find_map(VecDeque::pop_back)
        {
            self.bytes -= dropped.len();
            self.dropped += 1;
        }
    }

    /// Takes the next line to write, which is the oldest line or a count of the dropped lines.
    fn pop(&mut self) -> Option<Vec<u8>> {
        let is_count_due = self.bytes == 0 || self.counted_at.is_none_or(|at| at.elapsed() >= COUNT_PERIOD);
        if self.dropped > 0 && is_count_due {
            self.counted_at = Some(Instant::now());
            let dropped = std::mem::take(&mut self.dropped);
            let text = format!("{dropped} log lines were dropped, because stderr was not read in time");
            return Some(format!("{}\n", format_message(Level::WARN, text)).into_bytes());
        }

        let levels_with_lines = self.lines.values_mut().filter(|lines| !lines.is_empty());
        let (_, line) = levels_with_lines.min_by_key(|lines| lines[0].0)?.pop_front()?;
        self.bytes -= line.len();
        Some(line)
    }

    fn is_written(&self) -> bool {
        self.bytes == 0 && self.dropped == 0 && !self.is_writing
    }
}

/// Queues a line, which must end with a newline. Returns `false` if this process has no log.
pub(super) fn queue_line(level: Level, line: Vec<u8>) -> bool {
    let mut queue = QUEUE.lock();
    let Some(queue) = &mut *queue else { return false };
    queue.push(level, line);
    LINE_QUEUED.notify_one();
    true
}

pub(super) fn queue_or_print(level: Level, line: String) {
    let is_queued = queue_line(level, format!("{line}\n").into_bytes());
    if !is_queued {
        print(line);
    }
}

fn write_queued_lines() {
    let mut locked = QUEUE.lock();
    while let Some(queue) = &mut *locked {
        let line = queue.pop();
        queue.is_writing = line.is_some();

        match line {
            Some(line) => {
                drop(locked);
                write_to_stderr(&line);
                locked = QUEUE.lock();
            }
            None => LINE_QUEUED.wait(&mut locked),
        }
    }
}

/// Waits until all queued lines are written. Gives up if the reader has taken nothing for `patience`, or is too slow.
pub(crate) fn finish_log(patience: Duration) {
    let start = Instant::now();
    while QUEUE.lock().as_ref().is_some_and(|queue| !queue.is_written()) {
        let stalled_for = Stream::Stderr.stalled_for().min(start.elapsed());
        if stalled_for >= patience || start.elapsed() >= MAX_FINISH_TIME {
            return;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Passes the events of a subscriber to the queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogWriter {
    level: Level,
}

impl LogWriter {
    /// Starts the log's thread. Call this only once, and [`finish_log`] before the process exits.
    pub(crate) fn start() -> std::io::Result<Self> {
        let mut queue = QUEUE.lock();
        std::thread::Builder::new().name("log".to_owned()).spawn(write_queued_lines)?;
        *queue = Some(LogQueue::default());
        Ok(Self { level: Level::INFO })
    }
}

impl MakeWriter<'_> for LogWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self { level: *event.level() }
    }
}

impl Write for LogWriter {
    /// Queues one log line. The subscriber passes each line in a single call.
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        // The AWS SDK logs the refusals of STS as they are.
        let text = mask_session_tokens(&String::from_utf8_lossy(line));
        let text = match LogFormat::chosen() {
            // The JSON log has the library's events verbatim, so their advice is reworded here. Replacing text in the
            // serialized line is safe, because none of the phrases has a character that JSON escapes.
            LogFormat::Json => replace_library_phrases(&text),
            LogFormat::Text => text,
        };

        queue_line(self.level, [journald::priority_prefix(self.level).as_bytes(), text.as_bytes()].concat());
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEVELS: [Level; 4] = [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG];
    const LINE_LEN: usize = 1_024;
    const CAPACITY: usize = MAX_QUEUED_BYTES / LINE_LEN;

    #[test]
    fn full_queue_keeps_the_most_severe_lines_in_order_and_counts_the_rest() {
        let line = |number: usize| format!("{number:LINE_LEN$}").into_bytes();

        for seed in 0..20 {
            let mut random = fastrand::Rng::with_seed(seed);
            let total = random.usize(CAPACITY + 1..5 * CAPACITY);
            let levels: Vec<Level> = (0..total).map(|_| LEVELS[random.usize(..LEVELS.len())]).collect();
            let mut expected: Vec<usize> = (0..total).collect();
            expected.sort_by_key(|number| levels[*number]);
            expected.truncate(CAPACITY);
            expected.sort_unstable();

            let mut queue = LogQueue::default();
            for (number, level) in levels.iter().enumerate() {
                queue.push(*level, line(number));
            }

            let count = String::from_utf8(queue.pop().unwrap()).unwrap();
            assert!(count.contains(&format!(" {} log lines were dropped", total - CAPACITY)), "seed {seed}: {count}");
            for number in expected {
                assert_eq!(queue.pop(), Some(line(number)), "seed {seed}");
            }
            assert_eq!(queue.pop(), None, "seed {seed}");
        }
    }
}
