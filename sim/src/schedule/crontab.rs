//! A simulation of a crontab whose lines have no names. The [`oracle`] accounts for each occurrence.
//!
//! People edit commands and times, several lines at once. Many lines have the same times, so a leader sometimes guesses
//! wrong which new line continues which old line. In every third seed people also undo edits. Runs fail, and leave
//! threads or background work. Requests and responses are lost, the table is down, wall clocks step by hours, and
//! leaders crash or are replaced. Time passes in whole seconds.
//!
//! Some edits change a path in all lines. In every fourth seed all edits do, so that the oracle can check S10 for each
//! line, whatever the leader has guessed.

mod counts;
mod leader;
mod line;
mod oracle;
mod plain_cron;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use jiff::Timestamp;

pub(super) use self::counts::CrontabCounts;
use self::line::{END, Line, PERIODS, QUIET_FROM, Work, time};
use self::oracle::{Oracle, Records};
use super::handler::Handler;
use crate::plan::{
    CatchUp, Control, Delivery, FailureReport, FailureTracker, JobState, JobTerm, Overlap, Policy, RemovedJobs,
    RenameSource, RequestKind, Retries, RunEnd, Timetable,
};
use crate::protocol::{ClockReading, OVERTIME, TableTime};

/// A leader that has not reached the table for this many seconds has lost its lease.
const LEASE: i64 = 10;

/// A write to the record of a job.
struct Write {
    name: String,
    /// The version on which the write is conditional, or 0 for a new record.
    replaces: u64,
    state: JobState,
}

struct Leader {
    fencing_token: u64,
    /// The crontab, as this leader has last loaded it.
    file: Vec<Line>,
    /// The control record, as this leader has last read it.
    control: Control,
    next_poll: i64,
    drivers: Vec<Driver>,
    /// The removed jobs whose runs new jobs may have to wait for. The job's name stands for its runs.
    removed_jobs: RemovedJobs<String>,
    /// The jobs whose records this leader has read.
    loaded_jobs: BTreeSet<String>,
    /// The reports for the unfinished runs of retired jobs. They are held back until the control record shows that no
    /// other job continues those runs.
    pending_reports: BTreeMap<String, Vec<FailureReport>>,
    /// When the leader's drain is over, if it is handing off.
    leaves_at: Option<i64>,
}

/// One leader's state for one job. It stands in for the crate's `JobDriver`.
struct Driver {
    /// Identifies the driver across renames of its job.
    id: u64,
    name: String,
    fencing_token: u64,
    /// The latest version of the job's line.
    line: Line,
    is_removed: bool,
    job: JobTerm,
    failure_tracker: FailureTracker,
    /// The version of the job's record in the latest response.
    version: u64,
    /// The former names whose records the driver has yet to move.
    former_names: Vec<(String, RenameSource)>,
    /// The removed jobs whose runs this job waits for, each with the deadline of the wait.
    awaited: Vec<(String, Timestamp)>,
    left_thread: Option<LeftThread>,
    /// Until when the driver waits for a response that will not come.
    blocked_until: i64,
    has_retired: bool,
}

/// A thread that has outlived a failed attempt.
#[derive(Debug, Clone, Copy)]
struct LeftThread {
    ends_at: i64,
    /// When the job stops waiting for the thread, by the leader's clock.
    wait_until: Timestamp,
}

struct World {
    rng: Rng,
    now: i64,
    file: Vec<Line>,
    /// The file before the last change. `None` in a seed whose edits are never undone.
    previous_file: Option<Vec<Line>>,
    /// The latest number that was used for a name, an id, a version or a fencing token.
    last_id: u64,
    control: Control,
    records: Records,
    /// Writes whose sender has given up, each with the time of its arrival.
    late_writes: Vec<(i64, Write)>,
    /// The current or the latest outage of the table.
    outage: std::ops::Range<i64>,
    /// By how many seconds the wall clock of the leader is ahead.
    wall_error: i64,
    table_time: TableTime,
    leader: Option<Leader>,
    next_election: i64,
    /// Drivers of earlier terms that still have results to record.
    post_term_drivers: Vec<Driver>,
    work: Vec<Work>,
    oracle: Oracle,
}

/// Runs one seed. Returns its counts, or its first violation.
pub(super) fn run(seed: u64) -> Result<CrontabCounts, String> {
    let mut world = World::new(seed);

    while world.now < END && world.oracle.violation.is_none() {
        world.now += 1;
        if world.now < QUIET_FROM {
            world.inject_changes_and_faults();
        } else if world.now == QUIET_FROM {
            world.resume_all();
        }
        world.pass_second();
    }

    world.oracle.finish(&world.records, &world.file)
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            rng: Rng::with_seed(seed),
            now: 0,
            file: Vec::new(),
            previous_file: None,
            last_id: 0,
            control: Control::default(),
            records: BTreeMap::new(),
            late_writes: Vec::new(),
            outage: 0..0,
            wall_error: 0,
            table_time: TableTime { origin: 0 },
            leader: None,
            next_election: 0,
            post_term_drivers: Vec::new(),
            work: Vec::new(),
            oracle: Oracle::default(),
        };

        // With eight lines, several lines have the same times, so that no guess can tell them apart.
        world.oracle.edits_only_paths = seed % 4 == 3;
        let lines = if world.oracle.edits_only_paths { 8 } else { 4 };
        for _ in 0..lines {
            world.add_line();
        }

        let has_rollbacks = seed % 3 == 2;
        if has_rollbacks {
            world.previous_file = Some(world.file.clone());
        }
        world
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Draws whether a fault happens, with a chance of one in `times`. No fault happens in the quiet hour.
    fn one_in(&mut self, times: u32) -> bool {
        self.now < QUIET_FROM && self.rng.u32(..times) == 0
    }

    fn is_table_down(&self) -> bool {
        self.outage.contains(&self.now)
    }

    fn clock_reading(&self) -> ClockReading {
        ClockReading { wall: (self.now + self.wall_error) * 1_000, monotonic: self.now * 1_000 }
    }

    /// The time by which the leader schedules its jobs: its wall clock, corrected by the table's time.
    fn clock(&self) -> Timestamp {
        let reading = self.clock_reading();
        time((reading.wall - self.table_time.ahead(reading)) / 1_000)
    }

    /// A name as it is derived from a command: the command's first word, and a hash.
    fn new_name(&mut self) -> String {
        let first_word = ["cd", "cd", "php"][self.rng.usize(..3)];
        let hash = self.next_id();
        format!("{first_word}-{hash:08x}")
    }

    fn new_timetable(&mut self) -> Timetable {
        let period = Duration::from_secs(PERIODS[self.rng.usize(..PERIODS.len())]);
        Timetable::every(period, Duration::ZERO).expect("a valid interval")
    }

    fn add_line(&mut self) {
        let all = CatchUp::All { within: Duration::MAX, at_most: 10 };
        let policy = Policy {
            delivery: if self.rng.bool() { Delivery::AtMostOnce } else { Delivery::AtLeastOnce },
            catch_up: [CatchUp::Skip, CatchUp::default(), all][self.rng.usize(..3)],
            overlap: if self.rng.bool() { Overlap::Skip } else { Overlap::Queue },
            retries: Retries { at_most: self.rng.u32(..3), pause: Duration::from_secs(self.rng.u64(1..200)) },
        };

        let line = Line { id: self.next_id(), name: self.new_name(), timetable: self.new_timetable(), policy };
        self.file.push(line);
    }

    /// Makes one to three changes to the file, or changes a path in all lines.
    fn edit(&mut self) {
        if let Some(previous_file) = &mut self.previous_file {
            previous_file.clone_from(&self.file);
        }
        self.oracle.counts.edits += 1;

        if self.oracle.edits_only_paths || self.rng.u8(..6) == 0 {
            self.edit_all_paths();
            return;
        }

        // A new name models the edit of a command.
        let changes = self.rng.u8(1..4);
        for _ in 0..changes {
            let index = self.rng.usize(..self.file.len());
            match self.rng.u8(..6) {
                0 if self.file.len() > 2 => {
                    self.file.remove(index);
                }
                1 if self.file.len() < 7 => self.add_line(),
                2 => self.file[index].timetable = self.new_timetable(),
                3 => {
                    self.file[index].timetable = self.new_timetable();
                    self.file[index].name = self.new_name();
                }
                _ => self.file[index].name = self.new_name(),
            }
        }
    }

    /// Each line keeps its times and its first word, and gets another hash.
    fn edit_all_paths(&mut self) {
        for index in 0..self.file.len() {
            let hash = format!("{:08x}", self.next_id());
            let name = &mut self.file[index].name;
            name.replace_range(name.len() - hash.len().., &hash);
        }
    }

    /// Undoes the last change of the file, which may itself have been a rollback.
    fn roll_back(&mut self) {
        let Some(previous_file) = &mut self.previous_file else { return };
        std::mem::swap(&mut self.file, previous_file);
        self.oracle.counts.rollbacks += 1;

        let is_restored = |line: &&Line| previous_file.iter().all(|other| other.name != line.name);
        for line in self.file.iter().filter(is_restored) {
            self.oracle.restored.insert(line.name.clone());

            // S9: once a leader has recorded the removal of a line, the retries that the line had left must not run.
            let is_removal_recorded = self.control.removed.iter().any(|(name, _)| *name == line.name);
            if is_removal_recorded && let Some((_, state)) = self.records.get(&line.name) {
                for run in state.open.iter().filter(|run| !run.is_in_progress()) {
                    self.oracle.cron.forbid_retry(&line.name, run);
                }
            }
        }
    }

    /// The changed file takes effect, by a deploy or by a reload.
    fn roll_out(&mut self) {
        if self.rng.u8(..3) == 0 { self.hand_off() } else { self.reload() }
    }

    fn inject_changes_and_faults(&mut self) {
        if self.one_in(200) {
            self.edit();
            self.roll_out();
        }
        if self.previous_file.is_some() && self.one_in(300) {
            self.roll_back();
            self.roll_out();
        }

        if self.one_in(1_500) {
            self.crash();
        }
        // An outage of the table, which may be shorter or longer than the lease.
        if self.one_in(400) && !self.is_table_down() {
            self.outage = self.now..self.now + self.rng.i64(1..4 * LEASE);
        }
        // The wall clock steps by a second, an hour or a day, or is corrected.
        if self.one_in(500) {
            self.wall_error = [0, 0, 1, -1, 3_600, -3_600, 86_400][self.rng.usize(..7)];
        }

        if self.one_in(400) {
            self.act_as_operator();
        }
    }

    /// An operator pauses or triggers a random job, or resumes all jobs.
    fn act_as_operator(&mut self) {
        let Some(job) = self.rng.choice(&self.control.jobs).cloned() else { return };
        match self.rng.u8(..4) {
            0 => {
                self.control.pause(&job, "", "", time(self.now));
                self.oracle.paused_by_operator.insert(job);
            }
            1 => self.resume_all(),
            _ => {
                let id = self.control.request(&job, RequestKind::Trigger, time(self.now));
                self.oracle.triggers.insert(id, job);
            }
        }
    }

    fn resume_all(&mut self) {
        for job in self.control.paused.clone().into_keys() {
            self.control.resume(&job, time(self.now));
        }
    }

    /// Whether there is a leader that is able to start the job `name` now.
    fn is_led(&self, name: &str) -> bool {
        let Some(leader) = &self.leader else { return false };
        let is_blocked = leader.drivers.iter().any(|driver| driver.name == name && driver.blocked_until >= self.now);
        !self.is_table_down() && leader.leaves_at.is_none() && !is_blocked
    }

    fn pass_second(&mut self) {
        self.oracle.on_second(self.now, &self.file, &self.records, &self.control);
        let unled_jobs: Vec<&String> = self.control.jobs.iter().filter(|name| !self.is_led(name)).collect();
        self.oracle.cron.on_second(self.now, &self.file, &unled_jobs);

        let arrived: Vec<_> = self.late_writes.extract_if(.., |(at, _)| *at <= self.now).collect();
        for (_, write) in arrived {
            self.apply(write, false);
        }

        // A driver of an earlier term acts only in half of the seconds, so that it races with the next leader.
        for mut driver in std::mem::take(&mut self.post_term_drivers) {
            let is_delayed = self.rng.bool();
            if !is_delayed {
                self.drive_after_term(&mut driver);
            }

            if is_delayed || driver.blocked_until > self.now {
                self.post_term_drivers.push(driver);
            } else {
                let reports = driver.failure_tracker.give_up();
                self.oracle.on_reports(&driver.name, reports);
            }
        }

        self.lead();
    }

    /// Applies a write if its condition holds. `has_response` says whether the sender will learn the result.
    fn apply(&mut self, Write { name, replaces, state }: Write, has_response: bool) {
        let before = self.records.get(&name);
        let stored_version = before.map_or(0, |(version, _)| *version);
        if stored_version == replaces {
            self.oracle.on_write(&name, before.map(|(_, state)| state), &state, has_response);
            self.store(name, state);
        }
    }

    fn store(&mut self, name: String, state: JobState) {
        let version = self.next_id();
        self.records.insert(name, (version, state));
    }

    fn record(&self, name: &str) -> Option<&JobState> {
        self.records.get(name).map(|(_, state)| state)
    }
}
