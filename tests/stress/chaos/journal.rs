//! What a replica records about itself, with the clock that all processes of a host share.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap()
}

pub(crate) fn seconds(nanos: u64) -> f64 {
    Duration::from_nanos(nanos).as_secs_f64()
}

/// One process of a replica. `number` counts its restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Process {
    pub(crate) replica: usize,
    pub(crate) number: usize,
}

impl std::fmt::Display for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "replica-{}.{}", self.replica, self.number)
    }
}

impl Process {
    pub(crate) fn file(self, folder: &Path, kind: &str) -> PathBuf {
        folder.join(format!("{self}.{kind}"))
    }
}

/// The time for which a process certainly considered itself the leader: from after the first check that returned `true`
/// to before the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Belief {
    pub(crate) process: Process,
    pub(crate) token: u64,
    pub(crate) from: u64,
    pub(crate) until: u64,
}

/// Beliefs are stored in slots of equal size. Each check rewrites the last slot, so a kill loses only the last check.
const SLOT: usize = 64;

/// The two journal files of one process.
pub(crate) struct Journal {
    events: Mutex<File>,
    beliefs: File,
}

impl Journal {
    pub(crate) fn create(folder: &Path, process: Process) -> Self {
        let events = OpenOptions::new().create(true).append(true).open(process.file(folder, "events")).unwrap();
        let beliefs = File::create(process.file(folder, "beliefs")).unwrap();
        Self { events: Mutex::new(events), beliefs }
    }

    /// Writes an event as one line with one write, so that a kill cannot split it.
    pub(crate) fn record(&self, event: &str) {
        let mut events = self.events.lock().unwrap();
        events.write_all(format!("{event}\n").as_bytes()).unwrap();
    }

    pub(crate) fn believe(&self, index: u64, token: u64, from: u64, until: u64) {
        let slot = format!("{:<width$}\n", format!("{token} {from} {until}"), width = SLOT - 1);
        self.beliefs.write_all_at(slot.as_bytes(), index * SLOT as u64).unwrap();
    }
}

/// All beliefs of a process, in the order of their beginning.
pub(crate) fn beliefs(text: &str, process: Process) -> Vec<Belief> {
    let belief = |line: &str| {
        let mut numbers = line.split_whitespace().map(|word| word.parse::<u64>().unwrap());
        let mut next = || numbers.next().unwrap();
        Belief { process, token: next(), from: next(), until: next() }
    };
    text.lines().map(belief).collect()
}

/// The last belief of a process, to find the current leader.
pub(crate) fn last_belief(folder: &Path, process: Process) -> Option<Belief> {
    let file = File::open(process.file(folder, "beliefs")).ok()?;
    let slots = file.metadata().ok()?.len() / SLOT as u64;
    let mut slot = [0; SLOT];
    file.read_exact_at(&mut slot, slots.checked_sub(1)? * SLOT as u64).ok()?;
    beliefs(std::str::from_utf8(&slot).ok()?, process).pop()
}

/// The other events that a process records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    /// The work of a term has begun.
    Term { token: u64, at: u64 },
    /// The term's token has fired. `by` is the task or the thread that has waited for it.
    Cancelled { token: u64, at: u64, by: String },
    /// The work of a term has ended.
    Ended { token: u64, at: u64, reason: String },
    /// A call of `is_valid()` after a pause, or the first one of a term that returned `false`. The token is 0 if there
    /// was no leadership, and `last` is the end of the previous check.
    Check { token: u64, last: u64, from: u64, until: u64, valid: bool },
    /// A fenced write: when it was sent and answered, and its outcome.
    Effect { token: u64, sent: u64, done: u64, outcome: String },
    /// A run of a scheduled job has begun. `due` is its time, in seconds since 1970.
    Run { token: u64, at: u64, job: String, due: u64, attempt: u32 },
}

pub(crate) fn events(text: &str) -> Vec<Event> {
    text.lines().map(event).collect()
}

fn event(line: &str) -> Event {
    let words: Vec<&str> = line.split(' ').collect();
    let number = |index: usize| words[index].parse::<u64>().unwrap_or_else(|_| panic!("{line}"));
    let word = |index: usize| words[index].to_owned();
    match words[0] {
        "term" => Event::Term { token: number(1), at: number(2) },
        "cancelled" => Event::Cancelled { token: number(1), at: number(2), by: word(3) },
        "ended" => Event::Ended { token: number(1), at: number(2), reason: word(3) },
        "check" => Event::Check {
            token: number(1),
            last: number(2),
            from: number(3),
            until: number(4),
            valid: words[5] == "true",
        },
        "effect" => Event::Effect { token: number(1), sent: number(2), done: number(3), outcome: word(4) },
        "run" => Event::Run {
            token: number(1),
            at: number(2),
            job: word(3),
            due: number(4),
            attempt: words[5].parse().unwrap(),
        },
        other => panic!("unknown event: {other}"),
    }
}

impl std::fmt::Display for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Term { token, at } => write!(f, "term {token} {at}"),
            Self::Cancelled { token, at, by } => write!(f, "cancelled {token} {at} {by}"),
            Self::Ended { token, at, reason } => write!(f, "ended {token} {at} {reason}"),
            Self::Check { token, last, from, until, valid } => write!(f, "check {token} {last} {from} {until} {valid}"),
            Self::Effect { token, sent, done, outcome } => write!(f, "effect {token} {sent} {done} {outcome}"),
            Self::Run { token, at, job, due, attempt } => write!(f, "run {token} {at} {job} {due} {attempt}"),
        }
    }
}
