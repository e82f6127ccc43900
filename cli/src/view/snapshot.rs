//! What is known of an election at one moment.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{EndReason, ErrorKind, Instruction, LockRecord, Role, Status};
use tokio::time::Instant;

use super::failed_terms;
use super::lease::RemainingLease;
use super::liveness::{Liveness, RecordRead};
use super::observed_history::ObservedHistory;
use super::problem::Problem;
use super::read_schedule::{next_read, period};
use super::record::{Leader, asked, author, is_lock, is_retired, reason, silence, stopped, title, title_of};
use super::tracked_election::{StatusSource, TrackedElection};
use crate::output::{ago, format_live_duration, ms_since};

/// A lease with less than this share left has missed heartbeats. With each profile, more is left before a heartbeat.
const LATE: f64 = 0.45;

/// A follower whose last answer is younger has not lost sight of the table.
const ANSWERED: Duration = Duration::from_millis(1_500);

/// The next leader usually follows a release within this time.
const HANDOFF: Duration = Duration::from_secs(2);

/// A free record stays among the active ones for this long after a change.
const IDLE: Duration = Duration::from_secs(60);

/// What people need to know first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ElectionState {
    /// The record has not been read yet, or it is a lock whose holder is in doubt.
    #[default]
    Starting,
    Led,
    /// Heartbeats are late.
    AtRisk,
    /// A lock that is released or expired. Or an election that has finished, was retired, or is between two leaders.
    Free,
    /// Nobody leads, because an operator has paused the whole election.
    Paused,
    NoLeader,
    /// Its last term has failed, or several recent ones.
    Failing,
    /// The record can't be read, or names a leader of which no heartbeat was seen.
    Unknown,
    Damaged,
}

impl ElectionState {
    pub(crate) fn is_trouble(self) -> bool {
        matches!(self, Self::AtRisk | Self::NoLeader | Self::Failing | Self::Unknown | Self::Damaged)
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ElectionSnapshot {
    pub(crate) name: String,
    pub(crate) state: ElectionState,
    pub(crate) liveness: Liveness,
    /// A plain lock. It has no candidates, no history, and follows no request to stop.
    pub(crate) is_lock: bool,
    /// Only one that lives.
    pub(crate) leader: Option<Leader>,
    pub(crate) lease: Option<RemainingLease>,
    /// Of the latest term.
    pub(crate) fencing_token: Option<u64>,
    /// The age of the last heartbeat of a holder that is not known to be alive.
    pub(crate) last_heartbeat: Option<Duration>,
    /// How long ago this process saw the last change of the holder.
    changed: Option<Duration>,
    pub(crate) is_retired: bool,
    /// The work of the last leader has ended by itself.
    has_finished: bool,
    /// What this process does. `None`: it only observes.
    pub(crate) role: Option<Role>,
    /// This process alone claims nothing.
    pub(crate) is_taken_out: bool,
    /// Who has paused the whole election. Its last leader may still lead.
    pub(crate) pause: Option<Arc<Instruction>>,
    /// What an operator has asked the leader for, anywhere.
    pub(crate) operator_request: Option<String>,
    /// What is wrong, and what helps. The first one matters most.
    pub(crate) problems: Vec<Problem>,
    /// The summary of its scheduled jobs, if one of them needs somebody.
    pub(crate) job_trouble: Option<String>,
    /// When the record was read last.
    pub(crate) read_age: Option<Duration>,
    /// Rises with each heartbeat that is seen.
    pub(crate) heartbeat_count: u64,
}

impl ElectionSnapshot {
    pub(super) fn new(election: &TrackedElection) -> Self {
        let memory = &mut *election.memory();
        let status = election.sample(memory);
        let present = election.present(memory);
        let mut snapshot = Self {
            name: election.name.clone(),
            liveness: present.liveness,
            fencing_token: present.fencing_token,
            read_age: Some(present.age).filter(|age| !age.is_zero()),
            heartbeat_count: memory.beats,
            ..Self::default()
        };
        match &status {
            Some(status) => snapshot.add_status(election, status, memory),
            None => snapshot.add_record(election, memory),
        }
        if let (StatusSource::Elector { elector, .. }, Some(status)) = (&election.source, &status) {
            (snapshot.role, snapshot.is_taken_out) = (Some(status.role), status.is_paused);
            if status.role == Role::Leader {
                snapshot.pause = election.recorded.pause();
            }
            // An elector that has not started, or has ended, is no problem.
            let health = elector.health();
            if !health.is_live || !health.is_ready && matches!(status.role, Role::Follower | Role::Leader) {
                let new: Vec<_> = health
                    .problems
                    .into_iter()
                    .map(Problem::new)
                    .filter(|it| !snapshot.problems.contains(it))
                    .collect();
                snapshot.problems.extend(new);
            }
        }
        snapshot.changed = memory.changed.map(|changed| changed.elapsed());
        // The record may be older than the status.
        let record = election.recorded.record();
        let of_leader =
            record.as_deref().filter(|it| snapshot.leader.is_some() && it.fencing_token() == snapshot.fencing_token);
        snapshot.operator_request = of_leader.and_then(asked);
        let is_current = |record: &Arc<LockRecord>| match snapshot.state {
            ElectionState::Led => !record.is_released(),
            ElectionState::Free | ElectionState::NoLeader => record.fencing_token() >= snapshot.fencing_token,
            _ => false,
        };
        if let Some(failure) =
            record.filter(is_current).and_then(|record| failed_terms::find(&record, &election.recorded.terms()))
        {
            snapshot.state = ElectionState::Failing;
            snapshot.problems.push(failure);
        }
        snapshot
    }

    fn add_status(&mut self, election: &TrackedElection, status: &Status, memory: &ObservedHistory) {
        let (seen, look) = (memory.witness.lease.as_ref(), election.recorded.look());
        self.pause.clone_from(&status.election_pause);
        let has_started = matches!(status.role, Role::Follower | Role::Leader);
        let is_damaged = status.last_error.as_ref().is_some_and(|error| error.kind == ErrorKind::MalformedRecord);
        match (self.liveness, seen, look) {
            _ if is_damaged => self.set(ElectionState::Damaged, "The record is damaged".to_owned()),
            (Liveness::Alive, Some(seen), _) => {
                let left = status.leader_expires_in().unwrap_or_default();
                self.leader = Some(Leader::from(&*seen.leader));
                self.set_lease(RemainingLease { left, full: election.full(status).max(left) }, seen.is_own);
            }
            (Liveness::Free | Liveness::Silent, ..) if self.pause.is_some() => self.state = ElectionState::Paused,
            (Liveness::Silent, _, Some(look)) => self.set_silence(&look),
            (Liveness::Free, ..) if has_started => {
                let why = if status.is_paused { ". This process was taken out, and does not take over" } else { "" };
                self.set(ElectionState::NoLeader, format!("No leader{why}"));
            }
            (Liveness::Free, ..) => self.state = ElectionState::Free,
            _ if !has_started && status.last_error.is_none() => {}
            (_, Some(seen), look) if memory.witness.has_sight() || status.role == Role::Leader => {
                let holder = title(&seen.leader.owner, seen.leader.candidate_name.as_deref());
                if seen.end.is_some() && seen.is_beat_last {
                    self.set(ElectionState::AtRisk, format!("No heartbeat of {holder} was seen for a lease"));
                } else if look.is_some() || election.recorded.failure().is_some() {
                    self.set_doubt(&holder);
                }
            }
            _ => self.set_blind(),
        }
        self.problems.extend(status.last_error.iter().map(|error| Problem::new(&error.message)));
    }

    /// For an election that is known only from scans and reads.
    fn add_record(&mut self, election: &TrackedElection, memory: &ObservedHistory) {
        let Some(look) = &memory.last_read else {
            if let StatusSource::Table { damage: Some(damage), .. } = &election.source {
                self.set(ElectionState::Damaged, "The record is damaged".to_owned());
                self.problems.push(Problem::new(damage));
            }
            return;
        };
        self.is_lock = look.record.as_deref().is_some_and(is_lock);
        self.pause = look.record.as_deref().and_then(LockRecord::pause).cloned().map(Arc::new);

        if let Some(failure) = election.recorded.failure() {
            if failure.is_damage {
                self.set(ElectionState::Damaged, "The record is damaged".to_owned());
            } else {
                self.set_blind();
            }
            self.problems.extend(failure.message.map(Problem::new));
            return;
        }

        match (self.liveness, look.held()) {
            (Liveness::Free | Liveness::Silent, _) if self.pause.is_some() => self.state = ElectionState::Paused,
            (Liveness::Free, _) | (_, None) => self.set_released(look),
            (Liveness::Silent, _) => self.set_silence(look),
            (Liveness::Alive | Liveness::Unknown, Some(record)) => self.set_held(look, record),
        }
    }

    fn set_released(&mut self, look: &RecordRead) {
        self.state = ElectionState::Free;
        let Some(record) = look.record.as_deref() else { return };
        self.is_retired = is_retired(record);
        self.has_finished = record.end_reason() == Some(EndReason::WorkEnded);

        let released_ago = Duration::from_millis(record.ended_at().and_then(ms_since).unwrap_or_default());
        let vacant_when_read = released_ago.saturating_sub(look.sent.elapsed()).max(look.unchanged_for());
        if vacant_when_read > HANDOFF
            && failed_terms::find(record, &[]).is_none()
            && let Some(problem) = stopped(record)
        {
            self.state = ElectionState::NoLeader;
            self.problems.push(problem);
        }
    }

    fn set_held(&mut self, look: &RecordRead, record: &LockRecord) {
        let age = look.heartbeat_age();
        let lease = RemainingLease { left: record.lease().saturating_sub(age), full: record.lease() };
        // Heartbeats may have come since the read, so only what the read has shown counts as missed.
        let has_missed_heartbeat = age.saturating_sub(look.sent.elapsed()) > period(record) * 3 / 2;

        if self.liveness == Liveness::Alive {
            self.state = ElectionState::Led;
            self.leader = Leader::new(look);
            self.lease = Some(lease);
        } else if !look.is_active() {
            self.last_heartbeat = look.written_ago();
            return self.set_doubt(&title_of(record));
        } else if Instant::now() > next_read(look) + ANSWERED {
            return self.set_blind();
        }

        if has_missed_heartbeat && lease.share() < LATE {
            self.set(ElectionState::AtRisk, format!("No heartbeat for {}", format_live_duration(age)));
        }
    }

    fn set(&mut self, state: ElectionState, problem: String) {
        self.state = state;
        self.problems.push(Problem::new(problem));
    }

    fn set_lease(&mut self, lease: RemainingLease, is_own: bool) {
        self.lease = Some(lease);
        if lease.share() >= LATE {
            self.state = ElectionState::Led;
        } else if is_own || self.read_age.unwrap_or_default() < ANSWERED.max(lease.age() / 2) {
            self.set(ElectionState::AtRisk, format!("No heartbeat for {}", format_live_duration(lease.age())));
        } else {
            // The heartbeats may have come.
            self.set_blind();
        }
    }

    fn set_silence(&mut self, look: &RecordRead) {
        if self.is_lock {
            self.state = ElectionState::Free;
        } else {
            self.state = ElectionState::NoLeader;
            self.last_heartbeat = look.written_ago();
            self.problems.extend(silence(look));
        }
    }

    /// A lock needs no operator, whether its holder lives or not.
    fn set_doubt(&mut self, holder: &str) {
        if !self.is_lock {
            self.set(ElectionState::Unknown, format!("No recent heartbeat from {holder}, which may be dead"));
        }
    }

    fn set_blind(&mut self) {
        let time = self.read_age.map(|age| format!(" for {}", format_live_duration(age))).unwrap_or_default();
        self.set(
            ElectionState::Unknown,
            format!("dynamo-elector could not read the record{time}, so its state is unknown"),
        );
    }

    /// The leader, under the name that its user gave it.
    pub(crate) fn leader_title(&self) -> Option<String> {
        self.leader.as_ref().map(Leader::title)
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
        self.state == ElectionState::Free && !self.is_trouble() && self.changed.is_none_or(|time| time > IDLE)
    }

    /// What this process does. `None`: it only observes.
    pub(crate) fn role_text(&self) -> Option<&'static str> {
        Some(match self.role? {
            _ if self.is_taken_out => "taken out",
            Role::Leader => "leader",
            Role::Follower => "standby",
            Role::Stopped(_) => "stopped",
            _ => "starting",
        })
    }

    /// What stands in the place of a leader's name.
    pub(crate) fn without_leader(&self) -> &'static str {
        match self.state {
            ElectionState::Free if self.is_lock => "free",
            ElectionState::Free if self.is_retired => "none (retired)",
            ElectionState::Free if self.has_finished => "none (finished)",
            ElectionState::Paused => "none (paused)",
            ElectionState::Starting => "not known yet",
            _ if self.state == ElectionState::Damaged || !self.liveness.is_vacant() => "unknown",
            _ => "no leader",
        }
    }

    /// Who has paused the whole election, when and why.
    pub(crate) fn pause_text(&self) -> Option<String> {
        let pause = self.pause.as_ref()?;
        let time = ms_since(&pause.at).map(|ms| format!(" {}", ago(Duration::from_millis(ms)))).unwrap_or_default();
        Some(format!("Paused by {}{time}{}", author(pause), reason(pause)))
    }
}
