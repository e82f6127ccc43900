//! The simulated fleet: its leaders, its table, and the queue of events. The submodules handle the events.
//!
//! Times are true times in milliseconds since the start of the seed, unless a name or a comment says otherwise. A term
//! is identified by its fencing token, and a job by its index in a [`Release`].

mod changes;
mod leading;
mod terms;

use std::collections::BTreeMap;

use fastrand::Rng;
use jiff::Timestamp;

use super::audit::Decision;
use super::checks::{AliveRun, Counts, GroundTruth};
use super::handler::Handler;
use super::oracle::Oracle;
use super::scenario::{DAY, DAYS, Hang, MINUTE, Release, SECOND, SimulatedJob, first_release, job_name, start_time};
use super::store::{Request, StoredJob};
use crate::plan::{Control, JobTerm, Planner, Policy, RunEnd};
use crate::simulator::Queue;

/// A leader notices an operator's request, or a step of its clock, within this time.
const CONTROL_POLL_INTERVAL: i64 = 10 * SECOND;
/// No fault begins after this time, so that everything that is due must run by the end of the seed.
const QUIET_FROM: i64 = (DAYS as i64 - 2) * DAY;

#[derive(Debug)]
enum Event {
    Elect,
    EndTerm {
        fencing_token: u64,
    },
    /// A frozen process continues.
    Thaw {
        fencing_token: u64,
    },
    /// A process notices that its term is over.
    NoticeEnd {
        fencing_token: u64,
    },
    /// A process drops its term, with the runs that have not ended.
    DropTerm {
        fencing_token: u64,
    },
    Wake {
        fencing_token: u64,
        job: usize,
    },
    /// A request reaches the table.
    Arrive {
        fencing_token: u64,
        job: usize,
        request_id: u64,
        request: Box<Request>,
        has_response: bool,
    },
    /// A response reaches the leader. `record` is `None` if the request has timed out instead.
    Response {
        fencing_token: u64,
        job: usize,
        request_id: u64,
        record: Option<Box<StoredJob>>,
    },
    RunEnds {
        fencing_token: u64,
        run: AliveRun,
        handler: Handler,
    },
    /// The leader has had time to record that this run has failed by itself (S7).
    AuditFailure {
        run: AliveRun,
    },
    /// The leader has had time to record that this run has stopped for a newer occurrence (S12).
    AuditReplacement {
        run: AliveRun,
    },
    /// The leader has had time to stop the runs that an operator has cancelled (S8).
    AuditCancel {
        job: usize,
    },
    /// An operator cancels the runs of a job.
    Cancel,
    ClockStep,
    /// An operator pauses, resumes, triggers or backfills a job, or deletes its record.
    Operator,
    PauseFirstJob,
    ResumeAll,
    /// A rollout begins.
    Release,
    /// The leader gets the next release within its term.
    Reload,
    /// The liveness of all jobs is checked.
    Audit,
    /// A leader reads the control record.
    PollControl {
        fencing_token: u64,
    },
}

/// One leader's state for one job. It stands in for the crate's `JobDriver`.
struct Driver {
    job: JobTerm,
    /// The policy of the latest release that had the job.
    policy: Policy,
    /// The version of the job's record in the latest response.
    version: u64,
    request_in_flight: Option<u64>,
    wake_at: Option<i64>,
    is_done: bool,
    /// Whether the job was removed, and has nothing left to run or to record.
    has_retired: bool,
    /// Since when no fault has disturbed this driver.
    calm_since: i64,
}

impl Driver {
    fn new(job: &SimulatedJob, fencing_token: u64, clock: Timestamp, now: i64) -> Self {
        let planner = Planner { timetable: job.timetable.clone(), policy: job.policy, token: fencing_token };
        Self {
            job: JobTerm::new(planner).added_at(clock),
            policy: job.policy,
            version: 0,
            request_in_flight: None,
            wake_at: None,
            is_done: false,
            has_retired: job.is_removed,
            calm_since: now,
        }
    }
}

/// The true state of a term. Its process may not have noticed the end yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Leading,
    /// A handoff with a long drain timeout. Jobs still start beside the draining runs.
    LongDrain,
    /// A handoff in which no further run may start. The next election waits until the term is dropped.
    HandingOff,
    /// The lease is lost, and the process stands still.
    Frozen,
    /// The lease is lost, and the process runs.
    Deposed,
}

impl Phase {
    fn holds_lease(self) -> bool {
        matches!(self, Self::Leading | Self::LongDrain | Self::HandingOff)
    }
}

struct Term {
    replica: usize,
    /// The index of the release that the term's process runs.
    release: usize,
    drivers: Vec<Driver>,
    /// The control record, as the leader has last read it.
    control: Control,
    /// The name of each job in `control`.
    job_names: Vec<String>,
    phase: Phase,
}

pub(super) struct World {
    rng: Rng,
    /// The start of the seed, in milliseconds since 1970.
    start: i64,
    now: i64,
    queue: Queue<Event>,
    /// How far the clock of each replica is ahead of the true time.
    clock_errors: [i64; 3],
    /// Since when all clocks have been right to within a few seconds. `i64::MAX` while a clock is wrong.
    steady_since: i64,
    /// Whether clocks may be wrong by hours.
    allows_large_clock_errors: bool,
    /// Whether terms often end just as a run starts, and operators pause a job while no process leads.
    is_adversarial: bool,
    /// All releases so far. During a rollout, a new leader runs either of the last two.
    releases: Vec<Release>,
    released_at: i64,
    records: Vec<StoredJob>,
    control: Control,
    /// The name of each job in `control`, under which its record is stored.
    job_names: Vec<String>,
    terms: BTreeMap<u64, Term>,
    last_fencing_token: u64,
    /// The latest number that was used as the id of a request or as the version of a record.
    last_id: u64,
    /// The runs in progress that do not end by themselves.
    hung_runs: Vec<(AliveRun, Hang)>,
    truth: GroundTruth,
    oracle: Oracle,
    log: Option<Vec<String>>,
}

impl World {
    pub(super) fn new(seed: u64, logging: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut jobs = first_release(&mut rng);
        // A hung run keeps its job from doing much else, so most seeds have none.
        if seed % 3 == 2 {
            for job in &mut jobs {
                job.let_runs_hang(&mut rng);
            }
        }

        let mut world = Self::with_jobs(jobs, rng, true, logging);
        world.is_adversarial = true;

        world.after(0..DAY, Event::Operator);
        world.after(0..10 * DAY, Event::Release);
        world.after(0..DAY, Event::Audit);
        world.after(DAY..3 * DAY, Event::Reload);
        world.after(0..DAY, Event::Cancel);
        world
    }

    /// A world with faults, but without operators and releases.
    fn with_jobs(jobs: Release, mut rng: Rng, allows_large_clock_errors: bool, logging: bool) -> Self {
        let start = start_time(&mut rng);
        let truth = GroundTruth::new(jobs.len());
        let mut world = Self {
            rng,
            start,
            now: 0,
            queue: Queue::default(),
            clock_errors: [0; 3],
            steady_since: i64::MIN,
            allows_large_clock_errors,
            is_adversarial: false,
            records: vec![StoredJob::default(); jobs.len()],
            job_names: (0..jobs.len()).map(|job| job_name(job, 0)).collect(),
            releases: vec![jobs],
            released_at: 0,
            control: Control::default(),
            terms: BTreeMap::new(),
            last_fencing_token: 0,
            last_id: 0,
            hung_runs: Vec::new(),
            truth,
            oracle: Oracle::default(),
            log: if logging { Some(Vec::new()) } else { None },
        };

        world.after(0..1, Event::Elect);
        world.after(0..DAY, Event::ClockStep);
        world
    }

    /// Returns the counts of the seed or its first violation, and the log.
    pub(super) fn run(mut self) -> (Result<Counts, String>, Vec<String>) {
        self.run_events();

        let end = self.time(self.now);
        let result = self.truth.finish(&self.records, end).and_then(|counts| {
            self.oracle.check(&self.releases, end.as_millisecond())?;
            Ok(counts)
        });
        (result, self.log.unwrap_or_default())
    }

    /// Handles events until the end of the seed, or until a check fails.
    fn run_events(&mut self) {
        let end = DAYS as i64 * DAY;
        while self.truth.violation.is_none()
            && let Some(at) = self.queue.next_at()
            && at < end as u64
        {
            self.now = at as i64;
            let event = self.queue.pop().expect("the queue has a next event");
            self.handle(event);
        }
        self.now = end;
    }

    fn is_quiet(&self) -> bool {
        self.now > QUIET_FROM
    }

    /// Queues an event after a random delay.
    fn after(&mut self, delay: std::ops::Range<i64>, event: Event) {
        let at = self.now + self.rng.i64(delay);
        self.queue.push(at as u64, event);
    }

    fn time(&self, at: i64) -> Timestamp {
        Timestamp::from_millisecond(self.start + at).unwrap_or_default()
    }

    /// The true time in milliseconds since 1970.
    fn unix_now(&self) -> i64 {
        self.start + self.now
    }

    /// The time that the clock of a term's process shows.
    fn local_time(&self, fencing_token: u64) -> Timestamp {
        let clock_error = self.terms.get(&fencing_token).map_or(0, |term| self.clock_errors[term.replica]);
        self.time(self.now + clock_error)
    }

    /// `None` if the term was dropped.
    fn phase(&self, fencing_token: u64) -> Option<Phase> {
        self.terms.get(&fencing_token).map(|term| term.phase)
    }

    fn trace(&mut self, text: impl FnOnce() -> String) {
        let time = self.time(self.now);
        if let Some(log) = &mut self.log {
            log.push(format!("{time}  {}", text()));
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Elect => self.elect(),
            Event::EndTerm { fencing_token } => self.end_term(fencing_token),
            Event::Thaw { fencing_token } => {
                if let Some(term) = self.terms.get_mut(&fencing_token) {
                    term.phase = Phase::Deposed;
                    // A process can freeze just after it has checked its lease, so it may act before it notices the
                    // loss.
                    self.after(0..3 * SECOND, Event::NoticeEnd { fencing_token });
                }
            }
            Event::NoticeEnd { fencing_token } => {
                if self.phase(fencing_token) == Some(Phase::LongDrain) {
                    self.oracle.on_drain_end(self.unix_now());
                }
                self.notice_end(fencing_token);
                self.after(0..SECOND, Event::DropTerm { fencing_token });
            }
            Event::DropTerm { fencing_token } => self.drop_term(fencing_token),
            Event::Arrive { fencing_token, job, request_id, request, has_response } => {
                self.on_arrival(fencing_token, job, request_id, *request, has_response);
            }

            Event::ClockStep => self.step_clock(),
            Event::Operator => self.act_as_operator(),
            Event::PauseFirstJob => self.control.pause(&self.job_names[0], "", "", self.time(self.now)),
            Event::ResumeAll => self.resume_all(),
            Event::Release => self.begin_rollout(),
            Event::Reload => self.reload(),
            Event::Cancel => self.cancel_runs(),

            Event::Audit => self.audit_liveness(),
            Event::AuditFailure { run } => self.audit_failure(run),
            Event::AuditReplacement { run } => self.audit_replacement(run),
            Event::AuditCancel { job } => self.audit_cancel(job),

            Event::Wake { fencing_token, .. }
            | Event::Response { fencing_token, .. }
            | Event::RunEnds { fencing_token, .. }
            | Event::PollControl { fencing_token } => match self.phase(fencing_token) {
                None => {}
                Some(Phase::Frozen) => self.after(SECOND..2 * SECOND, event),
                Some(_) => self.deliver(fencing_token, event),
            },
        }
    }

    /// Delivers an event to the process of a term, which is not frozen.
    fn deliver(&mut self, fencing_token: u64, event: Event) {
        let clock = self.local_time(fencing_token);
        let Some(term) = self.terms.get_mut(&fencing_token) else { return };

        match event {
            Event::Wake { job, .. } => {
                let driver = &mut term.drivers[job];
                if driver.wake_at == Some(self.now) {
                    driver.wake_at = None;
                    self.drive(fencing_token, job);
                }
            }
            Event::Response { job, request_id, record, .. } => {
                let driver = &mut term.drivers[job];
                if driver.request_in_flight != Some(request_id) {
                    return;
                }

                driver.request_in_flight = None;
                match record {
                    Some(record) => {
                        driver.version = record.version;
                        driver.job.on_record(record.state, clock);
                    }
                    None => driver.job.forget_record(),
                }
                self.drive(fencing_token, job);
            }
            Event::RunEnds { run, handler, .. } => self.end_run(fencing_token, run, handler),
            Event::PollControl { .. } => {
                term.control = self.control.clone();
                term.job_names = self.job_names.clone();
                for driver in &mut term.drivers {
                    driver.calm_since = driver.calm_since.max(self.now);
                }
                self.drive_all(fencing_token);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::MissReason;
    use crate::schedule::scenario::plain_release;

    #[test]
    fn plain_occurrences_run_once_or_are_reported() {
        for seed in 0..20 {
            let mut rng = Rng::with_seed(seed);
            let mut world = World::with_jobs(plain_release(&mut rng), rng, true, false);
            world.run_events();
            // An occurrence at the very end of the seed has had no time to run.
            let (start, end) = (world.time(0), world.time(world.now) - jiff::SignedDuration::from_millis(1));
            let mut due = 0;
            for (index, job) in world.releases[0].iter().enumerate() {
                for at in job.timetable.between(start, end) {
                    assert!(world.truth.attempts(index, at) <= 1, "seed {seed}: job {index} repeats {at}");
                    due += 1;
                }
            }
            let totals = world.records.iter().filter_map(|record| Some(record.state.as_ref()?.totals));
            let recorded = totals
                .map(|totals| totals.scheduled + MissReason::ALL.map(|why| totals.missed(why)).iter().sum::<u64>());
            assert_eq!(recorded.sum::<u64>(), due, "seed {seed}");
        }
    }
}
