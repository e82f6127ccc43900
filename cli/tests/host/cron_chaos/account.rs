//! Checks that each occurrence of an unnamed crontab line either succeeds or is reported to the hook `--on-failure`.
//! During the test, the lines are edited, responses are lost, the table is down, clocks step, and leaders are killed
//! and replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Fate, Place, Remote, Running, wait_until};
use fastrand::Rng;
use jiff::Timestamp;
use rustix::process::Signal;

use crate::chaos::{chaos_duration, chaos_seed};
use crate::support::{start_cron_replica, unix_second};

/// What a line of the crontab runs, and how often.
struct Job {
    /// The shell script that the job runs after it has written `began` to the journal.
    script: &'static str,
    /// Edits of the crontab switch the job between these periods, in seconds.
    periods: [i64; 2],
}

const JOBS: [Job; 3] = [
    // This job runs nearly all the time, so the crontab is edited while it runs. It logs `overlap` if two of its runs
    // overlap.
    Job { script: "exec 9> lock; flock -n 9 || note overlap; sleep 1.8; note done", periods: [2, 4] },
    // This job does its work in a background process.
    Job { script: "( sleep 1.5; note done ) &", periods: [1, 6] },
    // This job fails if its process id is odd.
    Job { script: "test $(($$ \\% 2)) = 0 || { note failed; exit 3; }; note done", periods: [3, 5] },
];
/// The shell function that writes a [`Note`].
const NOTE_FUNCTION: &str = "note() { echo $JOB_NAME $JOB_SCHEDULED_AT $1 $REPLICA >> journal; }";
const ON_FAILURE: &str = "echo $JOB_NAME $JOB_SCHEDULED_AT $JOB_MISSED >> told";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Edit,
    Deploy,
    Kill,
    ClockStep,
    LostResponses,
    /// An outage begins with a write whose response is lost, and lasts longer than the lease.
    Outage,
}

/// One of the [`JOBS`] with one period. Each change of the job's period begins a new schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Schedule {
    job: usize,
    period_changes: usize,
}

impl Schedule {
    fn period(self) -> i64 {
        JOBS[self.job].periods[self.period_changes % 2]
    }
}

/// The current state of a line of the crontab.
struct Line {
    schedule: Schedule,
    /// How often the line was edited. The number is part of the command, so each edit changes the command.
    edits: u32,
}

impl Line {
    fn text(&self) -> String {
        let period = self.schedule.period();
        let script = JOBS[self.schedule.job].script;
        format!("@every {period}s cd . ; : {}; {NOTE_FUNCTION}; note began; {script}\n", self.edits)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Occurrence {
    schedule: Schedule,
    second: i64,
}

/// A line of the file `journal`, in which the jobs log their progress.
#[derive(Debug)]
struct Note {
    occurrence: Occurrence,
    /// `began`, `done`, `failed` or `overlap`.
    event: String,
    replica: usize,
}

/// What has become of an occurrence. "Told" means that the hook `--on-failure` has run for the occurrence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Succeeded,
    SucceededButToldAsInterrupted,
    FailedAndTold,
    StoppedAndTold,
    NotStartedAndTold,
    /// The leader has recorded the failure, and was killed before it ran the hook `--on-failure`.
    /// `docs/internals/rules.md` lists this limitation.
    LeaderKilledBeforeTelling,
    /// The scheduled run has not succeeded, and the hook `--on-failure` has not run for it. This fails the test.
    Unaccounted,
}

struct Fleet {
    remote: Remote,
    replicas: Vec<Running>,
    lines: [Line; 3],
    /// Each name that `cron` has derived for a line, with the schedule that the line had then.
    names: BTreeMap<String, Schedule>,
    /// The times at which a leader was killed, in Unix seconds.
    kills: Vec<i64>,
}

impl Fleet {
    fn start() -> Self {
        let lines = [0, 1, 2].map(|job| Line { schedule: Schedule { job, period_changes: 0 }, edits: 0 });
        let mut fleet =
            Self { remote: Remote::start(), replicas: Vec::new(), lines, names: BTreeMap::new(), kills: Vec::new() };
        fleet.write_crontab();
        fleet.start_replicas();
        fleet
    }

    fn place(&self) -> &Place {
        &self.remote.place
    }

    /// Writes the crontab, and asks `cron` for the names of its lines.
    fn write_crontab(&mut self) {
        let crontab: String = self.lines.iter().map(Line::text).collect();
        self.place().write("crontab", &crontab);

        let report = self.place().run("cron crontab --dry-run --json").ok().json();
        for (job, line) in report["jobs"].as_array().unwrap().iter().zip(&self.lines) {
            self.names.insert(job["name"].as_str().unwrap().to_owned(), line.schedule);
        }
    }

    /// Edits at least one line. Half of the edits also change the line's period.
    fn edit_crontab(&mut self, rng: &mut Rng) {
        let surely_edited = rng.usize(..JOBS.len());
        for line in &mut self.lines {
            if line.schedule.job == surely_edited || rng.bool() {
                line.edits += 1;
                if rng.bool() {
                    line.schedule.period_changes += 1;
                }
            }
        }
        self.write_crontab();
    }

    fn start_replica(&self, index: usize) -> Running {
        let arguments = ["cron", "--name", "e", "crontab", "--drain", "500ms", "--on-failure", ON_FAILURE];
        start_cron_replica(self.place(), self.remote.command(&arguments), index)
    }

    fn start_replicas(&mut self) {
        self.replicas = vec![self.start_replica(0), self.start_replica(1)];
    }

    fn signal_replicas(&self, signal: Signal) {
        for replica in &self.replicas {
            replica.signal(signal);
        }
    }

    #[track_caller]
    fn stop_replicas(&mut self) {
        self.signal_replicas(Signal::TERM);
        for replica in &mut self.replicas {
            assert_eq!(replica.code(), 0);
        }
    }

    fn journal(&self) -> Vec<Note> {
        let mut notes = Vec::new();
        for text in self.place().lines("journal") {
            let words: Vec<&str> = text.split(' ').collect();
            let [name, time, event, replica] = words[..] else { panic!("a damaged line: {text}") };
            let occurrence = Occurrence { schedule: self.names[name], second: unix_second(time) };
            notes.push(Note { occurrence, event: event.to_owned(), replica: replica.parse().unwrap() });
        }
        notes
    }

    /// Waits for a new run of each crontab line, so that the test fails if a job is no longer scheduled.
    #[track_caller]
    fn wait_for_all_lines(&self) {
        let now = Timestamp::now().as_second();
        for line in &self.lines {
            let is_new = |note: &Note| note.occurrence.schedule == line.schedule && note.occurrence.second > now;
            wait_until(&format!("{:?}", line.schedule), || self.journal().iter().any(is_new));
        }
    }

    fn inject(&mut self, fault: Fault, rng: &mut Rng) {
        match fault {
            Fault::Edit => {
                self.edit_crontab(rng);
                self.signal_replicas(Signal::HUP);
            }
            Fault::Deploy => {
                self.edit_crontab(rng);
                self.stop_replicas();
                self.start_replicas();
            }
            Fault::Kill => {
                let leader = self.journal().pop().unwrap().replica;
                self.kills.push(Timestamp::now().as_second());
                self.replicas[leader].signal(Signal::KILL);
                self.replicas[leader] = self.start_replica(leader);
            }
            Fault::ClockStep => {
                let step_seconds = rng.choice([-86_400, -3_600, 60, 3_600, 86_400]).unwrap();
                self.remote.step_clock(step_seconds);
                self.wait_for_all_lines();
                self.remote.step_clock(0);
            }
            Fault::LostResponses | Fault::Outage => self.disturb_network(fault, rng.fork()),
        }
    }

    /// For five seconds, loses the responses to half of the writes that record the state of the jobs. In an outage, all
    /// requests after the first such response are lost.
    fn disturb_network(&self, fault: Fault, mut rng: Rng) {
        let mut is_down = false;
        self.remote.rule(move |request| {
            if is_down {
                return Fate::RequestLost;
            }
            let writes_job_state = request.json.to_string().contains("totals");
            if writes_job_state && rng.bool() {
                is_down = fault == Fault::Outage;
                return Fate::ResponseLost;
            }
            Fate::Delivered
        });

        std::thread::sleep(Duration::from_secs(5));
        self.remote.rule(|_| Fate::Delivered);
    }

    /// The occurrences that were reported to the hook `--on-failure`. One report may cover several missed occurrences.
    fn told_occurrences(&self) -> BTreeSet<Occurrence> {
        let mut told = BTreeSet::new();
        for text in self.place().lines("told") {
            let words: Vec<&str> = text.split(' ').collect();
            let [name, time, missed] = words[..] else { panic!("a damaged line: {text}") };
            let schedule = self.names[name];
            let covered = missed.parse::<i64>().unwrap().max(1);
            for periods_back in 0..covered {
                told.insert(Occurrence { schedule, second: unix_second(time) - periods_back * schedule.period() });
            }
        }
        told
    }

    /// The events that the journal has for each occurrence. Fails if a run was not due, or has overlapped another run.
    fn checked_events(&self) -> BTreeMap<Occurrence, Vec<String>> {
        let mut events = BTreeMap::<Occurrence, Vec<String>>::new();
        for note in self.journal() {
            let Occurrence { schedule, second } = note.occurrence;
            assert_eq!(second % schedule.period(), 0, "a run is off its schedule: {note:?}");
            assert!(second <= Timestamp::now().as_second(), "a run was scheduled for the future: {note:?}");
            assert_ne!(note.event, "overlap", "{note:?}");
            events.entry(note.occurrence).or_default().push(note.event);
        }
        events
    }

    fn outcome(&self, occurrence: Occurrence, events: &str, is_told: bool) -> Outcome {
        let is_near_kill = self.kills.iter().any(|kill| (occurrence.second..=occurrence.second + 2).contains(kill));
        match events {
            "began done" if is_told => Outcome::SucceededButToldAsInterrupted,
            "began done" => Outcome::Succeeded,
            "began failed" if is_told => Outcome::FailedAndTold,
            "began" if is_told => Outcome::StoppedAndTold,
            "" if is_told => Outcome::NotStartedAndTold,
            // A run that has logged only `began` must be reported even if its leader was killed, because the next
            // leader reports interrupted runs.
            "began failed" | "" if is_near_kill => Outcome::LeaderKilledBeforeTelling,
            _ => Outcome::Unaccounted,
        }
    }

    #[track_caller]
    fn assert_each_occurrence_is_accounted_for(&self) {
        let events = self.checked_events();
        let told = self.told_occurrences();
        let seen: BTreeSet<Occurrence> = events.keys().chain(&told).copied().collect();
        let schedules: BTreeSet<Schedule> = self.names.values().copied().collect();

        let mut counts = BTreeMap::<Outcome, usize>::new();
        let mut unaccounted = Vec::new();
        for occurrence in schedules.into_iter().flat_map(|schedule| due_occurrences(schedule, &seen)) {
            let noted = events.get(&occurrence).map(|events| events.join(" ")).unwrap_or_default();
            assert!(noted.matches("began").count() <= 1, "{occurrence:?} has run twice: {noted}");

            let outcome = self.outcome(occurrence, &noted, told.contains(&occurrence));
            *counts.entry(outcome).or_default() += 1;
            if outcome == Outcome::Unaccounted {
                unaccounted.push((occurrence, noted));
            }
        }

        println!("{} names; {counts:#?}", self.names.len());
        assert!(unaccounted.is_empty(), "neither succeeded nor told: {unaccounted:?}; kills: {:?}", self.kills);
    }
}

/// All occurrences of a schedule from the first to the last that was `seen`. Nothing is due before a leader has loaded
/// the schedule, or after the schedule's removal.
fn due_occurrences(schedule: Schedule, seen: &BTreeSet<Occurrence>) -> Vec<Occurrence> {
    let of_schedule: Vec<&Occurrence> = seen.iter().filter(|occurrence| occurrence.schedule == schedule).collect();
    let Some((first, last)) = of_schedule.first().zip(of_schedule.last()) else { return Vec::new() };

    let due_seconds = (first.second..=last.second).filter(|second| second % schedule.period() == 0);
    due_seconds.map(|second| Occurrence { schedule, second }).collect()
}

#[test]
fn each_occurrence_succeeds_or_is_told() {
    let mut rng = Rng::with_seed(chaos_seed());
    let mut fleet = Fleet::start();
    fleet.wait_for_all_lines();

    let end = Instant::now() + chaos_duration(5);
    let mut rounds = 0;
    while Instant::now() < end {
        let mut faults =
            [Fault::Edit, Fault::Deploy, Fault::Kill, Fault::ClockStep, Fault::LostResponses, Fault::Outage];
        rng.shuffle(&mut faults);
        for fault in faults {
            std::thread::sleep(Duration::from_millis(rng.u64(..1_000)));
            println!("{}: {fault:?}", Timestamp::now().as_second());
            fleet.inject(fault, &mut rng);
            fleet.wait_for_all_lines();
        }
        rounds += 1;
    }
    fleet.stop_replicas();
    println!("{rounds} faults of each kind");

    fleet.assert_each_occurrence_is_accounted_for();
}
