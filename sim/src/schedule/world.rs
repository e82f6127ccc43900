//! The simulated fleet: who leads, what is in flight, and when something happens.

mod changes;
mod leading;
mod terms;

use std::collections::BTreeMap;

use fastrand::Rng;
use jiff::Timestamp;

use super::audit::Decision;
use super::checks::{AliveRun, Counts, Truth};
use super::oracle::Oracle;
use super::scenario::{DAY, DAYS, MINUTE, Release, SECOND, SimulatedJob, first_release, name, start};
use super::store::{Request, StoredJob};
use crate::plan::{Control, JobTerm, Planner, Policy, RunEnd};
use crate::simulator::Queue;

/// How long a leader may not notice what operators ask for, and that its clock was set.
const CONTROL_POLL: i64 = 10 * SECOND;

#[derive(Debug)]
enum Event {
    Elect,
    EndTerm {
        token: u64,
    },
    /// A frozen process goes on.
    Thaw {
        token: u64,
    },
    /// A process notices that it no longer leads.
    Notice {
        token: u64,
    },
    /// What is left of a term is dropped.
    Drop {
        token: u64,
    },
    Wake {
        token: u64,
        job: usize,
    },
    Arrive {
        token: u64,
        job: usize,
        flight: u64,
        request: Box<Request>,
        is_answered: bool,
    },
    /// `None`: there was no answer in time.
    Answer {
        token: u64,
        job: usize,
        flight: u64,
        record: Option<Box<StoredJob>>,
    },
    RunEnds {
        token: u64,
        run: AliveRun,
        end: RunEnd,
    },
    /// The leader has had time to record that this run has failed by itself.
    AuditFailure {
        run: AliveRun,
    },
    /// The leader has had time to follow a cancellation.
    AuditCancel {
        job: usize,
    },
    Cancel,
    ClockStep,
    Operator,
    Pause,
    Resume,
    /// A rollout begins.
    Release,
    /// The leader gets the next version within its term.
    Reload,
    Audit,
    SeeControl {
        token: u64,
    },
}

/// What one leader knows of one job.
struct Leading {
    job: JobTerm,
    /// That of the last version that had the job.
    policy: Policy,
    version: u64,
    /// The request in flight.
    flight: Option<u64>,
    wake_at: i64,
    is_done: bool,
    /// Its leader does not have the job, and nothing of it is left.
    has_retired: bool,
    /// No fault has disturbed it since.
    calm_since: i64,
}

impl Leading {
    fn new(job: &SimulatedJob, token: u64, clock: Timestamp, now: i64) -> Self {
        let planner = Planner { timetable: job.timetable.clone(), policy: job.policy, token };
        Self {
            job: JobTerm::new(planner).added_at(clock),
            policy: job.policy,
            version: 0,
            flight: None,
            wake_at: i64::MAX,
            is_done: false,
            has_retired: job.is_removed,
            calm_since: now,
        }
    }
}

struct Term {
    replica: usize,
    /// What its process runs.
    release: usize,
    jobs: Vec<Leading>,
    control: Control,
    /// The names of the jobs in `control`.
    names: Vec<String>,
    /// Whether it is the leader in truth. It may not have noticed its end yet.
    is_valid: bool,
    is_frozen: bool,
    /// The next election waits for the end of its work.
    hands_off: bool,
    /// Jobs go on during its long drain.
    is_in_overtime: bool,
}

pub(super) struct World {
    rng: Rng,
    start: i64,
    now: i64,
    queue: Queue<Event>,
    /// How much the clock of each replica is ahead.
    ahead: [i64; 3],
    /// Since when all clocks are right, to some seconds. `i64::MAX` if they are not.
    steady_since: i64,
    /// Whether clocks may be wrong by hours.
    may_be_wrong: bool,
    /// Whether terms end while runs start more often than by chance.
    is_adverse: bool,
    /// All versions of the jobs. During a rollout the last two lead in turn.
    releases: Vec<Release>,
    released_at: i64,
    records: Vec<StoredJob>,
    control: Control,
    /// The names of the jobs in `control`. `records` has the record under each.
    names: Vec<String>,
    terms: BTreeMap<u64, Term>,
    last_token: u64,
    flights: u64,
    truth: Truth,
    oracle: Oracle,
    log: Option<Vec<String>>,
}

impl World {
    pub(super) fn new(seed: u64, logging: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let jobs = first_release(&mut rng);
        let mut world = Self::with_jobs(jobs, rng, true, logging);
        world.is_adverse = true;
        for (event, most) in [(Event::Operator, DAY), (Event::Release, 10 * DAY), (Event::Audit, DAY)] {
            world.after(0..most, event);
        }
        world.after(DAY..3 * DAY, Event::Reload);
        world.after(0..DAY, Event::Cancel);
        world
    }

    fn with_jobs(jobs: Release, mut rng: Rng, may_be_wrong: bool, logging: bool) -> Self {
        let start = start(&mut rng);
        let truth = Truth::new(jobs.len());
        let mut world = Self {
            rng,
            start,
            now: 0,
            queue: Queue::default(),
            ahead: [0; 3],
            steady_since: i64::MIN,
            may_be_wrong,
            is_adverse: false,
            records: vec![StoredJob::default(); jobs.len()],
            names: (0..jobs.len()).map(|job| name(job, 0)).collect(),
            releases: vec![jobs],
            released_at: 0,
            control: Control::default(),
            terms: BTreeMap::new(),
            last_token: 0,
            flights: 0,
            truth,
            oracle: Oracle::default(),
            log: logging.then(Vec::new),
        };
        world.after(0..1, Event::Elect);
        world.after(0..DAY, Event::ClockStep);
        world
    }

    pub(super) fn run(mut self) -> (Result<Counts, String>, Vec<String>) {
        self.pass();
        let end = self.time(self.now);
        let result = self.truth.finish(&self.records, end);
        let result = result.and_then(|counts| self.oracle.check(&self.releases, end.as_millisecond()).map(|()| counts));
        (result, self.log.unwrap_or_default())
    }

    fn pass(&mut self) {
        let end = DAYS as i64 * DAY;
        while self.truth.broken.is_none() && self.queue.next_at().is_some_and(|at| at < end as u64) {
            self.now = self.queue.next_at().unwrap_or_default() as i64;
            if let Some(event) = self.queue.pop() {
                self.handle(event);
            }
        }
        self.now = end;
    }

    /// No new faults happen any more, so that everything due must run.
    fn is_quiet(&self) -> bool {
        self.now > self.quiet_from()
    }

    fn quiet_from(&self) -> i64 {
        (DAYS as i64 - 2) * DAY
    }

    fn after(&mut self, range: std::ops::Range<i64>, event: Event) {
        let at = self.now + self.rng.i64(range);
        self.queue.push(at as u64, event);
    }

    fn time(&self, at: i64) -> Timestamp {
        Timestamp::from_millisecond(self.start + at).unwrap_or_default()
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
            Event::EndTerm { token } => self.end_term(token),
            Event::Thaw { token } => {
                if let Some(term) = self.terms.get_mut(&token) {
                    term.is_frozen = false;
                    // It may do a lot before it notices what it has missed: it can freeze again after each check.
                    self.after(0..3 * SECOND, Event::Notice { token });
                }
            }
            Event::Notice { token } => {
                if self.terms.get(&token).is_some_and(|term| term.is_in_overtime) {
                    self.oracle.drain_ends(self.start + self.now);
                }
                self.notice_end(token);
                self.after(0..SECOND, Event::Drop { token });
            }
            Event::Drop { token } => self.drop_term(token),
            Event::Arrive { token, job, flight, request, is_answered } => {
                self.arrive(token, job, flight, *request, is_answered);
            }
            Event::ClockStep => self.step_clock(),
            Event::Operator => self.operate(),
            Event::Pause => self.control.pause(&self.names[0], "", "", self.time(self.now)),
            Event::Resume => self.resume_all(),
            Event::Release => self.release(),
            Event::Reload => self.reload(),
            Event::Audit => self.audit(),
            Event::AuditFailure { run } => self.audit_failure(run),
            Event::AuditCancel { job } => self.audit_cancel(job),
            Event::Cancel => self.cancel(),
            Event::Wake { token, .. }
            | Event::Answer { token, .. }
            | Event::RunEnds { token, .. }
            | Event::SeeControl { token } => match self.terms.get(&token) {
                None => {}
                Some(term) if term.is_frozen => self.after(SECOND..2 * SECOND, event),
                Some(_) => self.receive(token, event),
            },
        }
    }

    /// A running process gets an event.
    fn receive(&mut self, token: u64, event: Event) {
        let now = self.now;
        let local = self.local_time(token);
        let Some(term) = self.terms.get_mut(&token) else { return };
        match event {
            Event::Wake { job, .. } => {
                let leading = &mut term.jobs[job];
                if leading.wake_at == now {
                    leading.wake_at = i64::MAX;
                    self.drive(token, job);
                }
            }
            Event::Answer { job, flight, record, .. } => {
                let leading = &mut term.jobs[job];
                if leading.flight == Some(flight) {
                    leading.flight = None;
                    match record {
                        Some(record) => {
                            leading.version = record.version;
                            leading.job.on_record(record.state, local);
                        }
                        None => leading.job.forget_record(),
                    }
                    self.drive(token, job);
                }
            }
            Event::RunEnds { run, end, .. } if self.truth.end(run, end == RunEnd::Succeeded) => {
                let (has_succeeded, has_failed) = (end == RunEnd::Succeeded, matches!(end, RunEnd::Failed(_)));
                if let Some(pause) =
                    term.jobs[run.job].policy.retries.pause_after(run.attempt).filter(|_| !has_succeeded)
                {
                    self.oracle.job(run.job).waits(run.occurrence, self.start + now + pause.as_secs() as i64 * SECOND);
                }
                term.jobs[run.job].job.on_run_end(run.occurrence, end);
                if has_failed {
                    self.after(MINUTE..MINUTE + 1, Event::AuditFailure { run });
                }
                self.trace(|| format!("{run:?} ends: {has_succeeded}"));
                self.drive(token, run.job);
            }
            Event::SeeControl { .. } => {
                (term.control, term.names) = (self.control.clone(), self.names.clone());
                term.jobs.iter_mut().for_each(|job| job.calm_since = job.calm_since.max(now));
                self.drive_all(token);
            }
            _ => {}
        }
    }

    fn local_time(&self, token: u64) -> Timestamp {
        let ahead = self.terms.get(&token).map_or(0, |term| self.ahead[term.replica]);
        self.time(self.now + ahead)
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
            world.pass();
            // What is due at the very end does not count.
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
