//! What a replica records about itself. All times are nanoseconds of the clock that the processes of a host share.

use std::fmt::{self, Display};
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

pub(crate) const MILLISECOND: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1_000 * MILLISECOND;

pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap()
}

pub(crate) fn seconds(nanos: u64) -> f64 {
    Duration::from_nanos(nanos).as_secs_f64()
}

/// One process of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Process {
    pub(crate) replica: usize,
    /// The replica's first process has the number 1, and each restart adds 1.
    pub(crate) number: usize,
}

impl Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replica-{}.{}", self.replica, self.number)
    }
}

impl Process {
    pub(crate) fn file(self, folder: &Path, extension: &str) -> PathBuf {
        folder.join(format!("{self}.{extension}"))
    }
}

/// A period in which a process certainly considered itself the leader: from the end of the term's first call of
/// `is_valid()` that returned `true` to the start of the last such call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Belief {
    pub(crate) process: Process,
    pub(crate) fencing_token: u64,
    pub(crate) from: u64,
    pub(crate) until: u64,
}

/// The size of one [`Belief`] in the file `beliefs`. A leader rewrites its last entry whenever `is_valid()` returns
/// `true`, so the file of a killed process lacks at most the last call.
const SLOT_BYTES: usize = 64;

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

    /// Appends the event with a single write, so that a kill cannot split its line.
    pub(crate) fn record(&self, event: &Event) {
        let line = format!("{event}\n");
        self.events.lock().unwrap().write_all(line.as_bytes()).unwrap();
    }

    pub(crate) fn record_belief(&self, slot: u64, fencing_token: u64, from: u64, until: u64) {
        let numbers = format!("{fencing_token} {from} {until}");
        let line = format!("{numbers:<width$}\n", width = SLOT_BYTES - 1);
        self.beliefs.write_all_at(line.as_bytes(), slot * SLOT_BYTES as u64).unwrap();
    }
}

/// Parses the periods in which a process considered itself the leader, oldest first.
pub(crate) fn parse_beliefs(text: &str, process: Process) -> Vec<Belief> {
    let parse_line = |line: &str| {
        let numbers: Vec<u64> = line.split_whitespace().map(|word| word.parse().unwrap()).collect();
        Belief { process, fencing_token: numbers[0], from: numbers[1], until: numbers[2] }
    };
    text.lines().map(parse_line).collect()
}

/// Reads only the last period in which a process considered itself the leader. Its end shows if the process still
/// leads.
pub(crate) fn last_belief(folder: &Path, process: Process) -> Option<Belief> {
    let file = File::open(process.file(folder, "beliefs")).ok()?;
    let slots = file.metadata().ok()?.len() / SLOT_BYTES as u64;
    let last_slot = slots.checked_sub(1)?;

    let mut line = [0; SLOT_BYTES];
    file.read_exact_at(&mut line, last_slot * SLOT_BYTES as u64).ok()?;
    parse_beliefs(std::str::from_utf8(&line).ok()?, process).pop()
}

/// A call of `is_valid()` that followed a pause of the process, or that was the first of its term to return `false`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Check {
    /// The fencing token of the term, or 0 if the process had no leadership.
    pub(crate) fencing_token: u64,
    pub(crate) previous_until: u64,
    pub(crate) from: u64,
    pub(crate) until: u64,
    pub(crate) is_valid: bool,
}

/// The start of a run of a scheduled job. Runs are ordered by the time of their start.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobRun {
    pub(crate) at: u64,
    pub(crate) fencing_token: u64,
    pub(crate) job: String,
    /// The scheduled time of the occurrence, in seconds since 1970.
    pub(crate) due: u64,
    pub(crate) attempt: u32,
}

/// An entry in the `events` file of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    /// The work of a term has begun.
    Term {
        fencing_token: u64,
        at: u64,
    },
    /// The term's cancellation token has fired. `waiter` is `task` or `thread`.
    Cancelled {
        fencing_token: u64,
        at: u64,
        waiter: String,
    },
    /// The work of a term has ended.
    Ended {
        fencing_token: u64,
        at: u64,
        reason: String,
    },
    Check(Check),
    /// A fenced write has returned. `outcome` is `accepted`, `refused` or `failed`.
    Effect {
        fencing_token: u64,
        sent: u64,
        answered: u64,
        outcome: String,
    },
    Run(JobRun),
}

pub(crate) fn parse_events(text: &str) -> Vec<Event> {
    text.lines().map(parse_event).collect()
}

fn parse_event(line: &str) -> Event {
    let words: Vec<&str> = line.split(' ').collect();
    let number = |index: usize| words[index].parse::<u64>().unwrap_or_else(|_| panic!("malformed event: {line}"));
    let word = |index: usize| words[index].to_owned();

    let fencing_token = number(1);
    match words[0] {
        "term" => Event::Term { fencing_token, at: number(2) },
        "cancelled" => Event::Cancelled { fencing_token, at: number(2), waiter: word(3) },
        "ended" => Event::Ended { fencing_token, at: number(2), reason: word(3) },
        "check" => {
            let is_valid = words[5] == "true";
            let previous_until = number(2);
            Event::Check(Check { fencing_token, previous_until, from: number(3), until: number(4), is_valid })
        }
        "effect" => Event::Effect { fencing_token, sent: number(2), answered: number(3), outcome: word(4) },
        "run" => {
            let attempt = words[5].parse().unwrap();
            Event::Run(JobRun { fencing_token, at: number(2), job: word(3), due: number(4), attempt })
        }
        other => panic!("unknown event: {other}"),
    }
}

impl Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Term { fencing_token, at } => write!(f, "term {fencing_token} {at}"),
            Self::Cancelled { fencing_token, at, waiter } => write!(f, "cancelled {fencing_token} {at} {waiter}"),
            Self::Ended { fencing_token, at, reason } => write!(f, "ended {fencing_token} {at} {reason}"),
            Self::Check(Check { fencing_token, previous_until, from, until, is_valid }) => {
                write!(f, "check {fencing_token} {previous_until} {from} {until} {is_valid}")
            }
            Self::Effect { fencing_token, sent, answered, outcome } => {
                write!(f, "effect {fencing_token} {sent} {answered} {outcome}")
            }
            Self::Run(JobRun { fencing_token, at, job, due, attempt }) => {
                write!(f, "run {fencing_token} {at} {job} {due} {attempt}")
            }
        }
    }
}
