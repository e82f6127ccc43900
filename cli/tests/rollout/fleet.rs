//! Processes of two builds that share one table and replace each other.

use std::collections::BTreeSet;
use std::fs::File;

use dynamo_elector_rig::cli::{Place, Running, WORKER, built_program, wait_until};
use dynamo_elector_rig::exclusion::{Hold, assert_exclusive, terms};
use rustix::process::Signal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Build {
    /// The program of the last release.
    Released,
    /// The program of this tree.
    Current,
}

impl Build {
    pub(crate) const BOTH: [Self; 2] = [Self::Released, Self::Current];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::Current => "current",
        }
    }

    pub(crate) fn other(self) -> Self {
        match self {
            Self::Released => Self::Current,
            Self::Current => Self::Released,
        }
    }

    /// The build of the `turn`-th process that a test starts. The builds alternate, and process 0 is the released
    /// build.
    pub(crate) fn of_turn(turn: usize) -> Self {
        Self::BOTH[turn % 2]
    }
}

/// How a process gives way to its successor.
#[derive(Debug, Clone, Copy)]
enum End {
    Shutdown,
    Kill,
    /// The process is suspended until its lease has expired. Then it resumes beside its successor.
    Freeze,
    /// An operator moves the work to the successor, using the same binary as the successor.
    Request,
}

/// The tests end a process in each of these ways twice in a row: once in a rollout, and once in a rollback.
const ENDS: [End; 4] = [End::Shutdown, End::Kill, End::Freeze, End::Request];
pub(crate) const REPLACEMENTS: usize = 2 * ENDS.len();

/// The work that passes from one process to the next. Its commands log their progress to journal files, and tag each
/// line with the value of `$PROCESS`.
pub(crate) trait Workload {
    /// The subcommand and the arguments of each process.
    fn arguments(&self) -> Vec<&str>;

    /// The files of the journals: one for each lease or shard.
    fn journals(&self) -> Vec<String> {
        vec!["journal".to_owned()]
    }

    /// Waits until the new process has joined the election or group in which the old process is working.
    fn wait_until_joined(&self, place: &Place, _old: &str, new: &str) {
        place.wait_for_line(&format!("{new}.log"), "waiting: ");
    }

    /// The command with which an operator moves all work from the old process to the new process.
    fn move_command(&self, _old: &str, new: &str) -> String {
        format!("transfer e --to {new}")
    }
}

struct Process {
    name: String,
    running: Running,
}

fn process_name(turn: usize) -> String {
    format!("{}-{turn}", Build::of_turn(turn).name())
}

/// The programs of both builds in one folder, with one table.
pub(crate) struct Fleet {
    pub(crate) current: Place,
    pub(crate) released: Place,
}

impl Fleet {
    /// Creates the shared folder with the script `worker`, which writes to the file `journal` until it is killed.
    pub(crate) fn new() -> Self {
        let program = std::env::var_os("RELEASED_PROGRAM").and_then(|path| std::fs::canonicalize(path).ok());
        let program = program.expect("RELEASED_PROGRAM names no file: `.ci/released-program` prints one");
        let is_current = std::fs::read(&program).unwrap() == std::fs::read(built_program()).unwrap();
        assert!(!is_current, "RELEASED_PROGRAM is the program of this tree");

        let current = Place::new();
        current.write("worker", &WORKER.replace("$WHO", "$PROCESS").replace("sleep 0.02", "sleep 0.05"));
        Self { released: current.with_program(program), current }
    }

    pub(crate) fn place(&self, build: Build) -> &Place {
        match build {
            Build::Released => &self.released,
            Build::Current => &self.current,
        }
    }

    /// Makes processes of the two builds replace each other in each of the ways in [`ENDS`]. Checks that each process
    /// does all the work for a while, and that no two processes overlap.
    pub(crate) fn roll_out_and_back(&self, workload: &impl Workload) {
        let journals = workload.journals();
        let mut old = self.start(workload, 0);
        self.wait_for_work(&journals, &old.name);

        let ends = ENDS.into_iter().flat_map(|end| [end, end]);
        for (turn, end) in (1..).zip(ends) {
            let new = self.start(workload, turn);
            println!("{end:?}: from {} to {}", old.name, new.name);
            workload.wait_until_joined(&self.current, &old.name, &new.name);

            match end {
                End::Shutdown => old.running.signal(Signal::TERM),
                End::Kill => old.running.signal(Signal::KILL),
                End::Freeze => self.current.suspend(&old.running),
                End::Request => {
                    self.place(Build::of_turn(turn)).run(&workload.move_command(&old.name, &new.name)).ok();
                }
            }
            self.wait_for_work(&journals, &new.name);

            // The end of the old process must not disturb its successor.
            if matches!(end, End::Freeze | End::Request) {
                old.running.signal(Signal::CONT);
                old.running.signal(Signal::TERM);
            }
            old.running.ended();
            self.wait_for_work(&journals, &new.name);
            old = new;
        }

        old.running.signal(Signal::TERM);
        let status = old.running.ended();
        assert!(status.code().is_some(), "the last process did not shut down by itself: {status}");
        for journal in &journals {
            self.assert_each_process_worked_alone(journal);
        }
    }

    fn start(&self, workload: &impl Workload, turn: usize) -> Process {
        let place = self.place(Build::of_turn(turn));
        let name = process_name(turn);
        let mut arguments = workload.arguments();
        arguments.splice(1..1, ["--name", "e", "--id", &name, "--stop-timeout", "300ms"]);

        let log = File::create(place.path().join(format!("{name}.log"))).unwrap();
        let mut command = place.command(&arguments);
        command.env("PROCESS", &name).stderr(log);
        Process { name, running: Running::start(command) }
    }

    /// Waits until a process has added three lines to each journal.
    fn wait_for_work(&self, journals: &[String], process: &str) {
        let lines_in = |journal| self.current.effects_in(journal).iter().filter(|effect| effect.who == process).count();
        let lines_before: Vec<usize> = journals.iter().map(|journal| lines_in(journal)).collect();
        for (journal, before) in journals.iter().zip(lines_before) {
            wait_until(&format!("work of {process} in {journal}"), || lines_in(journal) >= before + 3);
        }
    }

    #[track_caller]
    fn assert_each_process_worked_alone(&self, journal: &str) {
        let effects = self.current.effects_in(journal).into_iter();
        let terms = terms(effects.map(|effect| Hold::at(effect.who, effect.token, effect.at)));
        assert_exclusive(&terms);

        let holders: BTreeSet<_> = terms.iter().map(|term| &term.holder).collect();
        assert_eq!(holders.len(), REPLACEMENTS + 1, "the processes in {journal}: {holders:?}");
        println!("{journal}: {} terms", terms.len());
    }
}

/// Prints the logs of the processes if the test is failing.
impl Drop for Fleet {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for turn in 0..=REPLACEMENTS {
            let log = format!("{}.log", process_name(turn));
            for line in self.current.lines(&log) {
                println!("{log}: {line}");
            }
        }
    }
}
