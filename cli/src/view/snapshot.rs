//! What is known of an election at one moment.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Instruction, LeaderInfo, LockRecord, Role, Status};

use super::failure;
use super::followed::{Followed, Source};
use super::memory::{Lease, Memory};
use super::record::{self, Record, author, reason};
use super::recorded::Asked;
use crate::output::{ago, ms_since, steady};

/// A lease with less than this share left has missed heartbeats. With each profile, more is left before a heartbeat.
const LATE: f64 = 0.45;

const IDLE: Duration = Duration::from_secs(60);

/// What people need to know first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// The record has not been read yet.
    Starting,
    Led,
    /// Heartbeats are late.
    AtRisk,
    /// The last leader has released its lease, and nobody campaigns. This is usual for locks.
    Free,
    /// Nobody leads, because an operator has paused the whole election.
    Paused,
    NoLeader,
    /// Its last term has failed, or several recent ones.
    Failing,
    /// The record can't be read.
    Unknown,
    Damaged,
}

impl State {
    pub(crate) fn is_trouble(self) -> bool {
        matches!(self, Self::AtRisk | Self::NoLeader | Self::Failing | Self::Unknown | Self::Damaged)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Snapshot {
    pub(crate) name: String,
    pub(crate) state: State,
    /// A plain lock. It has no candidates, no history, and follows no request to stop.
    pub(crate) is_lock: bool,
    pub(crate) leader: Option<Arc<LeaderInfo>>,
    pub(crate) lease: Option<Lease>,
    /// Of the latest term.
    pub(crate) fencing_token: Option<u64>,
    /// How long there has been no leader, as far as this process knows.
    pub(crate) vacant_for: Option<Duration>,
    /// `false`: it may be longer.
    is_vacancy_known: bool,
    /// What this process does. `None`: it only observes.
    pub(crate) role: Option<Role>,
    /// This process alone claims nothing.
    pub(crate) is_taken_out: bool,
    /// Who has paused the whole election. Its last leader may still lead.
    pub(crate) pause: Option<Arc<Instruction>>,
    /// What an operator has asked the leader for, anywhere.
    asked: Option<Asked>,
    /// What is wrong, and what helps. The first one matters most.
    pub(crate) problems: Vec<String>,
    /// The summary of its scheduled jobs, if one of them needs somebody.
    pub(crate) job_trouble: Option<String>,
    /// When the record was read last.
    pub(crate) read: Option<Duration>,
    /// Rises with each heartbeat that is seen.
    pub(crate) beats: u64,
}

impl Snapshot {
    pub(super) fn new(election: &Followed) -> Self {
        let memory = &mut *election.memory();
        let mut snapshot = match &election.source {
            Source::Elector { elector, .. } => {
                let status = elector.status().latest();
                let mut snapshot = Self::of_status(election, &status, memory);
                snapshot.role = Some(status.role);
                snapshot.is_taken_out = status.is_paused;
                if status.role == Role::Leader {
                    snapshot.pause = election.recorded.pause();
                }
                // An elector that has not started, or has ended, is no problem.
                let health = elector.health();
                if !health.is_live || !health.is_ready && matches!(status.role, Role::Follower | Role::Leader) {
                    let is_new = |problem: &String| !snapshot.problems.contains(problem);
                    let new: Vec<_> = health.problems.into_iter().filter(is_new).collect();
                    snapshot.problems.extend(new);
                }
                snapshot
            }
            Source::Observer { status, record, .. } => {
                let mut snapshot = Self::of_status(election, &status.latest(), memory);
                // An observer starts for a held record. If it has never seen the holder, that has just released it.
                let is_released = memory.vacancy.as_ref().is_some_and(|it| it.is_released || it.owner.is_none());
                if snapshot.state == State::NoLeader && is_released {
                    snapshot.state = State::Free;
                }
                snapshot.fencing_token = snapshot.fencing_token.or(record.fencing_token);
                snapshot.is_lock = record.is_lock;
                snapshot
            }
            Source::Record { record, read } => {
                let (record, age) = election.vacant_record().unwrap_or_else(|| (record.clone(), read.elapsed()));
                Self::of_record(&election.name, &record, age)
            }
        };
        if let Some(vacancy) = memory.vacancy.as_ref().filter(|_| snapshot.lease.is_none()) {
            (snapshot.vacant_for, snapshot.is_vacancy_known) = (Some(vacancy.since.elapsed()), vacancy.is_since_known);
        }
        snapshot.beats = memory.beats;
        if snapshot.pause.is_some() && matches!(snapshot.state, State::NoLeader | State::Free) {
            snapshot.state = State::Paused;
        }
        let is_current = |asked: &Asked| snapshot.leader.is_some() && asked.fencing_token == snapshot.fencing_token;
        snapshot.asked = election.recorded.asked().filter(is_current);
        let crashed = memory.vacancy.as_ref().filter(|vacancy| !vacancy.is_released);
        let problem = snapshot.problem(crashed.and_then(|vacancy| vacancy.owner.as_deref()));
        snapshot.problems.splice(0..0, problem);
        // The record may be older than the status.
        let is_current = |record: &Arc<LockRecord>| match snapshot.state {
            State::Led => !record.is_released(),
            State::Free | State::NoLeader => record.fencing_token() >= snapshot.fencing_token,
            _ => false,
        };
        let record = election.recorded.record().filter(is_current);
        if let Some(failure) = record.and_then(|record| failure::find(&record, &election.recorded.terms())) {
            snapshot.state = State::Failing;
            snapshot.problems.push(failure);
        }
        snapshot
    }

    fn blank(name: &str, state: State) -> Self {
        Self {
            name: name.to_owned(),
            state,
            is_lock: false,
            leader: None,
            lease: None,
            fencing_token: None,
            vacant_for: None,
            is_vacancy_known: false,
            role: None,
            is_taken_out: false,
            pause: None,
            asked: None,
            problems: Vec::new(),
            job_trouble: None,
            read: None,
            beats: 0,
        }
    }

    fn of_status(election: &Followed, status: &Status, memory: &mut Memory) -> Self {
        election.sample(memory, status);
        let left = status.leader_expires_in().filter(|left| !left.is_zero());
        let led = status.leader.clone().zip(left);
        let lease = led.as_ref().map(|(_, left)| Lease { left: *left, full: election.full(status).max(*left) });
        let state = match lease {
            Some(lease) if lease.share() < LATE => State::AtRisk,
            Some(_) => State::Led,
            None if status.last_error.is_some() => State::Unknown,
            None if matches!(status.role, Role::Follower | Role::Leader) => State::NoLeader,
            None => State::Starting,
        };
        let leader = led.map(|(leader, _)| leader);
        Self {
            fencing_token: memory.fencing_token,
            leader,
            lease,
            problems: status.last_error.iter().map(|error| error.message.clone()).collect(),
            read: status.last_contact(),
            pause: status.election_pause.clone(),
            ..Self::blank(&election.name, state)
        }
    }

    fn of_record(name: &str, record: &Record, read: Duration) -> Self {
        let state = match record.state {
            record::State::Damaged => State::Damaged,
            record::State::Released | record::State::Absent => State::Free,
            record::State::Expired => State::NoLeader,
            record::State::Held => State::Starting,
        };
        Self {
            fencing_token: record.fencing_token,
            problems: record.error.iter().map(|error| error.message.clone()).collect(),
            is_lock: record.is_lock,
            read: Some(read),
            pause: record.pause.clone().map(Arc::new),
            ..Self::blank(name, state)
        }
    }

    /// Whether somebody leads who can be asked to hand off. The holder of a plain lock can't.
    pub(crate) fn can_hand_off(&self) -> bool {
        let leader = self.leader.as_ref().filter(|_| self.pause.is_none());
        leader.is_some_and(|leader| leader.candidate_name.is_some())
    }

    /// Whether it or one of its jobs needs somebody.
    pub(crate) fn is_trouble(&self) -> bool {
        self.state.is_trouble() || self.job_trouble.is_some()
    }

    /// Whether it belongs at the end of a list. A handoff does not move it there.
    pub(crate) fn is_idle(&self) -> bool {
        self.state == State::Free && !self.is_trouble() && self.vacant_for.is_none_or(|time| time > IDLE)
    }

    /// What this process does. `None`: it only observes.
    pub(crate) fn role_text(&self) -> Option<&'static str> {
        Some(match self.role? {
            _ if self.is_taken_out => "taken out",
            Role::Leader => "leads",
            Role::Follower => "follows",
            Role::Stopped(_) => "has stopped",
            _ => "starts",
        })
    }

    /// What stands in the place of a leader's name.
    pub(crate) fn without_leader(&self) -> String {
        match (self.state, self.vacancy()) {
            (State::Free, _) => "free".to_owned(),
            (State::Paused, _) => "nobody: paused".to_owned(),
            (State::Starting, _) => "not read yet".to_owned(),
            (State::Unknown | State::Damaged, _) => "unknown".to_owned(),
            (_, Some(time)) => format!("nobody for {time}"),
            (_, None) => "nobody".to_owned(),
        }
    }

    fn vacancy(&self) -> Option<String> {
        Some(format!("{}{}", if self.is_vacancy_known { "" } else { "at least " }, steady(self.vacant_for?)))
    }

    /// What the state alone says. The lease of `crashed` has expired.
    fn problem(&self, crashed: Option<&str>) -> Option<String> {
        match self.state {
            State::NoLeader => {
                let time = self.vacancy().map(|time| format!(" for {time}")).unwrap_or_default();
                let why = crashed
                    .map(|owner| format!(": {owner} sends no more heartbeats, so it has crashed or is cut off"))
                    .unwrap_or_default();
                let advice = if self.is_lock {
                    ". The next process that wants the lock takes it over"
                } else if self.is_taken_out {
                    ". This process was taken out, and does not take over"
                } else if self.role.is_none() {
                    ". Start a candidate"
                } else {
                    ""
                };
                Some(format!("No {}{time}{why}{advice}", if self.is_lock { "holder" } else { "leader" }))
            }
            State::AtRisk => self.lease.map(|lease| format!("No heartbeat for {}", steady(lease.age()))),
            State::Unknown => Some("The record can't be read".to_owned()),
            State::Damaged => Some("The record is damaged".to_owned()),
            State::Failing | State::Starting | State::Led | State::Free | State::Paused => None,
        }
    }

    /// Who has paused the whole election, when and why.
    pub(crate) fn pause_text(&self) -> Option<String> {
        let pause = self.pause.as_ref()?;
        let time = ms_since(&pause.at).map(|ms| format!(" {}", ago(Duration::from_millis(ms)))).unwrap_or_default();
        Some(format!("Paused by {}{time}{}", author(pause), reason(pause)))
    }

    /// What an operator wants of the leader.
    pub(crate) fn asked_text(&self) -> Option<String> {
        let Asked { instruction, is_request, .. } = self.asked.as_ref()?;
        let by = author(instruction);
        let text = match (&instruction.candidate, is_request) {
            (Some(candidate), true) => format!("{by} has asked the leader to hand off to {candidate}"),
            (Some(candidate), false) => format!("{by} has asked {candidate} to lead next"),
            (None, _) => format!("{by} has asked the leader to hand off"),
        };
        Some(text + &reason(instruction))
    }
}

/// What matters most about all elections, in a few words.
pub(crate) fn headline(all: &[Snapshot]) -> String {
    let count = |is_counted: fn(State) -> bool| all.iter().filter(|election| is_counted(election.state)).count();
    let (troubles, led) = (count(State::is_trouble), count(|state| state == State::Led));
    match all {
        [] => "No elections yet".to_owned(),
        [only] if troubles == 1 => format!("{} needs attention", only.name),
        _ if troubles > 0 => {
            format!("{troubles} of {} elections need{} attention", all.len(), if troubles == 1 { "s" } else { "" })
        }
        [only] if only.state == State::Paused => format!("{} is paused", only.name),
        [only] if led == 1 && only.is_lock => format!("{} is held", only.name),
        [only] if led == 1 => format!("{} has a leader", only.name),
        _ if led == all.len() => format!("All {led} elections have a leader"),
        _ => {
            let others = [
                (count(|state| state == State::Paused), "paused"),
                (count(|state| state == State::Free), "free"),
                (count(|state| state == State::Starting), "not read yet"),
            ];
            let others =
                others.iter().filter(|(number, _)| *number > 0).map(|(number, what)| format!(", {number} {what}"));
            format!("{led} with a leader{}", others.collect::<String>())
        }
    }
}
