//! A test harness: one job, its leader, and a store that responds at once, so that a test can list what runs when.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use super::utc;
use crate::plan::{
    CatchUp, Control, Delivery, JobState, JobStep, JobTerm, MissReason, Occurrence, Overlap, Planner, Policy,
    RequestKind, Retries, RunEnd, RunOutcome, Timetable,
};

pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const HOUR: Duration = Duration::from_secs(3_600);
/// A job that makes more steps than this at one moment is taken to be in an endless loop of writes.
const MAX_STEPS: usize = 500;

/// At most once, no retries, and the defaults of the crate.
pub(super) fn policy() -> Policy {
    Policy {
        delivery: Delivery::AtMostOnce,
        catch_up: CatchUp::default(),
        overlap: Overlap::default(),
        retries: Retries { at_most: 0, pause: Duration::from_secs(10) },
    }
}

struct RunInProgress {
    ends_at: Timestamp,
    succeeds: bool,
}

pub(super) struct Job {
    timetable: Timetable,
    pub(super) policy: Policy,
    pub(super) now: Timestamp,
    pub(super) record: Option<JobState>,
    /// Whether the next write finds that the record was deleted.
    pub(super) is_deleted: bool,
    /// The time in which no request gets a response.
    pub(super) store_fails: std::ops::Range<Timestamp>,
    pub(super) control: Control,
    fencing_token: u64,
    term: JobTerm,
    running: BTreeMap<Occurrence, RunInProgress>,
    /// How long each run takes.
    pub(super) takes: Duration,
    /// How many of the next attempts fail.
    pub(super) fail: u32,
    /// The time, the occurrence and the attempt of each start since the last call of [`Job::started`].
    starts: Vec<(Timestamp, Occurrence, u32)>,
}

impl Job {
    /// A new job, and its first leader.
    pub(super) fn new(timetable: Timetable, policy: Policy, now: &str) -> Self {
        let planner = Planner { timetable: timetable.clone(), policy, token: 0 };
        let mut job = Self {
            timetable,
            policy,
            now: utc(now),
            record: None,
            is_deleted: false,
            store_fails: Timestamp::MAX..Timestamp::MAX,
            control: Control::default(),
            fencing_token: 0,
            term: JobTerm::new(planner),
            running: BTreeMap::new(),
            takes: Duration::from_secs(1),
            fail: 0,
            starts: Vec::new(),
        };

        job.lead();
        job
    }

    /// A new leader takes over now. The runs of the previous leader are dropped.
    pub(super) fn lead(&mut self) {
        self.fencing_token += 1;
        let expects_foreign_runs = false;
        self.replace_term(expects_foreign_runs);
    }

    /// The current leader gives the job a new [`JobTerm`], which knows nothing of the runs that the record shows.
    pub(super) fn replace_term(&mut self, expects_foreign_runs: bool) {
        self.running.clear();
        let planner = Planner { timetable: self.timetable.clone(), policy: self.policy, token: self.fencing_token };
        self.term = JobTerm::new(planner);
        if expects_foreign_runs {
            self.term.expect_foreign_runs();
        }
        self.drive();
    }

    /// No process leads from now until `until`. Then a new leader takes over.
    pub(super) fn outage(&mut self, until: &str) {
        self.now = utc(until);
        self.lead();
    }

    /// As [`Job::outage`], but an operator pauses the job at `from`, and resumes it at `until`.
    pub(super) fn outage_with_pause(&mut self, from: &str, until: &str) {
        self.control.pause("job", "", "", utc(from));
        self.control.resume("job", utc(until));
        self.outage(until);
    }

    /// A new leader takes over with another version of the job.
    pub(super) fn deploy(&mut self, timetable: Timetable, policy: Policy) {
        self.timetable = timetable;
        self.policy = policy;
        self.lead();
    }

    /// Does everything that is due now. Returns when the job must be driven again.
    pub(super) fn drive(&mut self) -> Option<Timestamp> {
        for _ in 0..MAX_STEPS {
            match self.term.next(&self.control.for_job("job"), self.now) {
                JobStep::Read | JobStep::Write(_) if self.store_fails.contains(&self.now) => {
                    self.term.forget_record();
                    return Some(self.now + Duration::from_secs(5));
                }
                JobStep::Read => self.term.on_record(self.record.clone(), self.now),
                JobStep::Write(state) => {
                    let is_refused = std::mem::take(&mut self.is_deleted);
                    self.record = if is_refused { None } else { Some(*state) };
                    self.term.on_record(self.record.clone(), self.now);
                }
                JobStep::Start(run) => {
                    let succeeds = self.fail == 0;
                    self.fail = self.fail.saturating_sub(1);
                    self.running.insert(run.occurrence, RunInProgress { ends_at: self.now + self.takes, succeeds });
                    self.starts.push((self.now, run.occurrence, run.attempt));
                }
                JobStep::Cancel(occurrence) | JobStep::Abort(occurrence) => {
                    self.running.remove(&occurrence);
                    self.term.on_run_end(occurrence, RunEnd::Stopped(None));
                }
                JobStep::Wait(until) => return until,
                JobStep::Done | JobStep::Retire => return None,
            }
        }
        panic!("it writes forever: {:?}", self.record);
    }

    /// Lets time pass until `until`, without a change of leader.
    pub(super) fn pass(&mut self, until: &str) {
        let until = utc(until);
        loop {
            for (occurrence, run) in self.running.extract_if(.., |_, run| run.ends_at <= self.now) {
                let end = if run.succeeds { RunEnd::Succeeded } else { RunEnd::Stopped(None) };
                self.term.on_run_end(occurrence, end);
            }

            let wake_at = self.drive();
            let run_ends = self.running.values().map(|run| run.ends_at);
            match run_ends.chain(wake_at).min() {
                Some(next) if next <= until => self.now = self.now.max(next),
                _ => break,
            }
        }
        self.now = self.now.max(until);
    }

    /// The starts since the last call: `10:00` for a start on time, `10:00 at 11:30` for a late start, and the suffix
    /// `(2)` for a second attempt.
    pub(super) fn started(&mut self) -> Vec<String> {
        let text = |(now, occurrence, attempt): (Timestamp, Occurrence, u32)| {
            let time = |at: Timestamp| at.strftime("%H:%M").to_string();
            let (label, at) = match occurrence {
                Occurrence::Scheduled(at) => (time(at), at),
                Occurrence::Backfilled(at) => (format!("backfill {}", time(at)), at),
                Occurrence::Triggered(at) => ("trigger".to_owned(), at),
            };

            let late = if time(now) == time(at) { String::new() } else { format!(" at {}", time(now)) };
            let again = if attempt == 1 { String::new() } else { format!(" ({attempt})") };
            format!("{label}{late}{again}")
        };

        std::mem::take(&mut self.starts).into_iter().map(text).collect()
    }

    pub(super) fn missed(&self, reason: MissReason) -> u64 {
        self.state().totals.missed(reason)
    }

    pub(super) fn ended(&self, outcome: RunOutcome) -> u64 {
        self.state().totals.ended(outcome)
    }

    pub(super) fn state(&self) -> &JobState {
        self.record.as_ref().expect("a record")
    }

    pub(super) fn pause(&mut self) {
        self.control.pause("job", "", "", self.now);
        self.drive();
    }

    pub(super) fn resume(&mut self) {
        self.control.resume("job", self.now);
        self.drive();
    }

    pub(super) fn trigger(&mut self) {
        self.control.request("job", RequestKind::Trigger, self.now);
        self.drive();
    }

    pub(super) fn backfill(&mut self, from: &str, until: &str) {
        self.control.request("job", RequestKind::Backfill(utc(from), utc(until)), self.now);
        self.drive();
    }
}
