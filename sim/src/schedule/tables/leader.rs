//! One job with a leader and a store that answer at once, so that a table can say what runs when.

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
/// A job that needs more writes at one moment writes forever.
const MOST_WRITES: usize = 500;

/// At most once, no retries, and the defaults of the crate.
pub(super) fn policy() -> Policy {
    Policy {
        delivery: Delivery::AtMostOnce,
        catch_up: CatchUp::default(),
        overlap: Overlap::default(),
        retries: Retries { at_most: 0, pause: Duration::from_secs(10) },
    }
}

/// A run in progress: when it ends, and whether it succeeds.
type Ends = (Timestamp, bool);

pub(super) struct Job {
    timetable: Timetable,
    pub(super) policy: Policy,
    pub(super) now: Timestamp,
    pub(super) record: Option<JobState>,
    /// The next write finds no record.
    pub(super) is_deleted: bool,
    /// No request is answered in this time.
    pub(super) store_fails: std::ops::Range<Timestamp>,
    pub(super) control: Control,
    token: u64,
    term: JobTerm,
    running: BTreeMap<Occurrence, Ends>,
    /// How long runs take, and how many of the next ones fail.
    pub(super) takes: Duration,
    pub(super) fail: u32,
    /// What has started since the last look, with its attempt, and when.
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
            token: 0,
            term: JobTerm::new(planner),
            running: BTreeMap::new(),
            takes: Duration::from_secs(1),
            fail: 0,
            starts: Vec::new(),
        };
        job.lead();
        job
    }

    /// The next process leads, now. Runs of the earlier one are dropped.
    pub(super) fn lead(&mut self) {
        self.token += 1;
        self.running.clear();
        let planner = Planner { timetable: self.timetable.clone(), policy: self.policy, token: self.token };
        self.term = JobTerm::new(planner);
        self.drive();
    }

    /// No process leads for this time.
    pub(super) fn outage(&mut self, until: &str) {
        self.now = utc(until);
        self.lead();
    }

    /// No process leads between these times, and an operator pauses and resumes the job meanwhile.
    pub(super) fn outage_with_pause(&mut self, from: &str, until: &str) {
        self.control.pause("job", "", "", utc(from));
        self.control.resume("job", utc(until));
        self.outage(until);
    }

    /// The next process leads, and runs another version of the job.
    pub(super) fn deploy(&mut self, timetable: Timetable, policy: Policy) {
        (self.timetable, self.policy) = (timetable, policy);
        self.lead();
    }

    /// Does everything that is due now.
    pub(super) fn drive(&mut self) -> Option<Timestamp> {
        for _ in 0..MOST_WRITES {
            match self.term.next(&self.control.for_job("job"), self.now) {
                JobStep::Read | JobStep::Write(_) if self.store_fails.contains(&self.now) => {
                    self.term.forget_record();
                    return Some(self.now + Duration::from_secs(5));
                }
                JobStep::Read => self.term.on_record(self.record.clone(), self.now),
                JobStep::Write(state) => {
                    let is_refused = std::mem::take(&mut self.is_deleted);
                    self.record = Some(*state).filter(|_| !is_refused);
                    self.term.on_record(self.record.clone(), self.now);
                }
                JobStep::Start(run) => {
                    let fails = self.fail > 0;
                    self.fail = self.fail.saturating_sub(1);
                    self.running.insert(run.occurrence, (self.now + self.takes, !fails));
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

    /// Time passes, and this process leads all the time.
    pub(super) fn pass(&mut self, until: &str) {
        let until = utc(until);
        loop {
            let ended = self.running.extract_if(.., |_, (ends, _)| *ends <= self.now).collect::<Vec<_>>();
            for (occurrence, (_, succeeds)) in ended {
                self.term.on_run_end(occurrence, if succeeds { RunEnd::Succeeded } else { RunEnd::Stopped(None) });
            }
            let due = self.drive().into_iter();
            let next = due.chain(self.running.values().map(|(ends, _)| *ends)).min();
            let Some(next) = next.filter(|at| *at <= until) else { break };
            self.now = self.now.max(next);
        }
        self.now = self.now.max(until);
    }

    /// What has started since the last call: `10:00` if it was on time, `10:00 at 11:30` if not, and `(2)` after the
    /// second attempt.
    pub(super) fn started(&mut self) -> Vec<String> {
        let text = |(now, occurrence, attempt): (Timestamp, Occurrence, u32)| {
            let time = |at: Timestamp| at.strftime("%H:%M").to_string();
            let (what, at) = match occurrence {
                Occurrence::Scheduled(at) => (time(at), at),
                Occurrence::Backfilled(at) => (format!("backfill {}", time(at)), at),
                Occurrence::Triggered(at) => ("trigger".to_owned(), at),
            };
            let late = if time(now) == time(at) { String::new() } else { format!(" at {}", time(now)) };
            let again = if attempt == 1 { String::new() } else { format!(" ({attempt})") };
            format!("{what}{late}{again}")
        };
        std::mem::take(&mut self.starts).into_iter().map(text).collect()
    }

    pub(super) fn missed(&self, why: MissReason) -> u64 {
        self.state().totals.missed(why)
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
