//! A crontab whose lines have no names, with an account of each occurrence.
//!
//! People edit commands and times, several lines at once, and many lines have the same times, so leaders guess right and
//! wrong. In every third seed they also undo edits. Runs fail, and leave background work. Requests and responses are
//! lost, the table is down, wall clocks step by hours, and leaders crash or are replaced. Time passes in whole seconds.
//!
//! Some edits change a path in all lines. In every fourth seed all edits do, so that each line has an account of its own.

mod account;
mod leader;
mod line;
mod plain_cron;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use jiff::Timestamp;

use self::account::Account;
pub(super) use self::account::Tally;
use self::line::{END, Line, PERIODS, QUIET, Work, time};
use crate::plan::{
    CatchUp, Control, Delivery, FailureReport, FailureTracker, JobState, JobTerm, Overlap, Policy, RemovedJobs,
    RenameSource, RequestKind, Retries, RunEnd, Timetable,
};
use crate::protocol::{ClockReading, TableTime};

/// A leader that has not reached the table for so long has lost its lease.
const LEASE: i64 = 10;

/// A write to the record of a job.
struct Write {
    name: String,
    replaces: u64,
    state: JobState,
}

struct Leader {
    token: u64,
    file: Vec<Line>,
    /// As it has read it last.
    control: Control,
    next_poll: i64,
    drivers: Vec<Driver>,
    /// The runs of each are known by its name.
    removed_jobs: RemovedJobs<String>,
    /// The jobs whose records it has read.
    followed: BTreeSet<String>,
    /// What retired jobs have left, until the control record shows whether others replace them.
    undone: BTreeMap<String, Vec<FailureReport>>,
    /// When its drain is over.
    leaves_at: Option<i64>,
}

struct Driver {
    /// It stays the same when the job gets another name.
    id: u64,
    name: String,
    token: u64,
    /// The latest version.
    line: Line,
    is_removed: bool,
    job: JobTerm,
    failure_tracker: FailureTracker,
    version: u64,
    former: Vec<(String, RenameSource)>,
    awaited: Vec<(String, Timestamp)>,
    blocked_until: i64,
    has_retired: bool,
}

struct World {
    rng: Rng,
    now: i64,
    file: Vec<Line>,
    /// The file before the last edit, in a seed whose edits are sometimes undone.
    earlier: Option<Vec<Line>>,
    /// For names, ids and versions.
    counter: u64,
    control: Control,
    records: BTreeMap<String, (u64, JobState)>,
    /// Writes whose sender has given up, and when they arrive.
    late: Vec<(i64, Write)>,
    /// When the table is down, or was down last.
    outage: std::ops::Range<i64>,
    /// By how many seconds the wall clock of the leader is ahead.
    wall_error: i64,
    time: TableTime,
    leader: Option<Leader>,
    election: i64,
    /// Jobs of earlier terms that still have something to record.
    epilogues: Vec<Driver>,
    work: Vec<Work>,
    account: Account,
}

/// Runs one seed.
pub(super) fn run(seed: u64) -> Result<Tally, String> {
    let mut world = World {
        rng: Rng::with_seed(seed),
        now: 0,
        file: Vec::new(),
        earlier: None,
        counter: 0,
        control: Control::default(),
        records: BTreeMap::new(),
        late: Vec::new(),
        outage: 0..0,
        wall_error: 0,
        time: TableTime { origin: 0 },
        leader: None,
        election: 0,
        epilogues: Vec::new(),
        work: Vec::new(),
        account: Account::default(),
    };
    world.account.edits_only_paths = seed % 4 == 3;
    // With more lines, several schedules have lines that no guess can tell apart.
    let lines = if world.account.edits_only_paths { 8 } else { 4 };
    (0..lines).for_each(|_| world.add_line());
    world.earlier = (seed % 3 == 2).then(|| world.file.clone());
    while world.now < END && world.account.broken.is_none() {
        world.now += 1;
        if world.now < QUIET {
            world.disturb();
        } else if world.now == QUIET {
            world.resume_all();
        }
        world.pass_second();
    }
    world.account.close(&world.records, &world.file)
}

impl World {
    fn fresh(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Once in so many times.
    fn happens(&mut self, times: u32) -> bool {
        self.now < QUIET && self.rng.u32(..times) == 0
    }

    fn is_down(&self) -> bool {
        self.outage.contains(&self.now)
    }

    fn clocks(&self) -> ClockReading {
        ClockReading { wall: (self.now + self.wall_error) * 1_000, monotonic: self.now * 1_000 }
    }

    /// The time for the jobs of the leader.
    fn clock(&self) -> Timestamp {
        let clocks = self.clocks();
        time((clocks.wall - self.time.ahead(clocks)) / 1_000)
    }

    fn name(&mut self) -> String {
        format!("{}-{:08x}", ["cd", "cd", "php"][self.rng.usize(..3)], self.fresh())
    }

    fn timetable(&mut self) -> Timetable {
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
        let line = Line { id: self.fresh(), name: self.name(), timetable: self.timetable(), policy };
        self.file.push(line);
    }

    /// One to three changes of the file, or a new path in all lines.
    fn edit(&mut self) {
        if let Some(earlier) = &mut self.earlier {
            earlier.clone_from(&self.file);
        }
        self.account.tally.edits += 1;
        if self.account.edits_only_paths || self.rng.u8(..6) == 0 {
            return self.edit_all_paths();
        }
        for _ in 0..self.rng.u8(1..4) {
            let line = self.rng.usize(..self.file.len());
            match self.rng.u8(..6) {
                0 if self.file.len() > 2 => drop(self.file.remove(line)),
                1 if self.file.len() < 7 => self.add_line(),
                2 => self.file[line].timetable = self.timetable(),
                3 => {
                    self.file[line].timetable = self.timetable();
                    self.file[line].name = self.name();
                }
                _ => self.file[line].name = self.name(),
            }
        }
    }

    /// Each line keeps its times and its first word, and gets another hash.
    fn edit_all_paths(&mut self) {
        for index in 0..self.file.len() {
            let hash = format!("{:08x}", self.fresh());
            let name = &mut self.file[index].name;
            name.replace_range(name.len() - hash.len().., &hash);
        }
    }

    /// The last change of the file is undone, which may itself have been a rollback.
    fn roll_back(&mut self) {
        let Some(earlier) = &mut self.earlier else { return };
        std::mem::swap(&mut self.file, earlier);
        let is_back = |line: &&Line| earlier.iter().all(|other| other.name != line.name);
        for line in self.file.iter().filter(is_back) {
            self.account.restored.insert(line.name.clone());
            if self.control.removed.iter().any(|(name, _)| *name == line.name) {
                let open = self.records.get(&line.name).into_iter().flat_map(|(_, state)| &state.open);
                open.filter(|run| !run.is_in_progress()).for_each(|run| self.account.cron.abandon(&line.name, run));
            }
        }
        self.account.tally.rollbacks += 1;
    }

    fn roll_out(&mut self) {
        if self.rng.u8(..3) == 0 { self.hand_off() } else { self.reload() }
    }

    fn disturb(&mut self) {
        if self.happens(200) {
            self.edit();
            self.roll_out();
        }
        if self.earlier.is_some() && self.happens(300) {
            self.roll_back();
            self.roll_out();
        }
        if self.happens(1_500) {
            self.crash();
        }
        if self.happens(400) && !self.is_down() {
            self.outage = self.now..self.now + self.rng.i64(1..4 * LEASE);
        }
        if self.happens(500) {
            self.wall_error = [0, 0, 1, -1, 3_600, -3_600, 86_400][self.rng.usize(..7)];
        }
        if self.happens(400) {
            let Some(job) = self.rng.choice(&self.control.jobs).cloned() else { return };
            match self.rng.u8(..4) {
                0 => {
                    self.control.pause(&job, "", "", time(self.now));
                    self.account.paused_by_operator.insert(job);
                }
                1 => self.resume_all(),
                _ => {
                    let id = self.control.request(&job, RequestKind::Trigger, time(self.now));
                    self.account.triggers.insert(id, job);
                }
            }
        }
    }

    fn resume_all(&mut self) {
        for job in self.control.paused.clone().into_keys() {
            self.control.resume(&job, time(self.now));
        }
    }

    fn pass_second(&mut self) {
        self.account.look(self.now, &self.file, &self.records, &self.control);
        let is_led = |name: &str| {
            let leader = self.leader.as_ref().filter(|leader| leader.leaves_at.is_none());
            let is_blocked = |driver: &Driver| driver.name == name && driver.blocked_until >= self.now;
            leader.is_some_and(|leader| !leader.drivers.iter().any(is_blocked))
        };
        let is_down = self.is_down();
        let unled = self.control.jobs.iter().filter(|name| is_down || !is_led(name));
        self.account.cron.pass(self.now, &self.file, unled);
        let arrived: Vec<_> = self.late.extract_if(.., |(at, _)| *at <= self.now).collect();
        arrived.into_iter().for_each(|(_, write)| self.apply(write, false));
        for mut driver in std::mem::take(&mut self.epilogues) {
            // It races with the next leader.
            if self.rng.bool() || self.drive(&mut driver) {
                self.epilogues.push(driver);
            } else {
                self.account.told(&driver.name, driver.failure_tracker.give_up());
            }
        }
        self.lead();
    }

    /// `is_answered`: its sender will learn of the result.
    fn apply(&mut self, Write { name, replaces, state }: Write, is_answered: bool) {
        let before = self.records.get(&name);
        if before.map_or(0, |(version, _)| *version) == replaces {
            self.account.written(&name, before.map(|(_, state)| state), &state, is_answered);
            let version = self.fresh();
            self.records.insert(name, (version, state));
        }
    }
}
