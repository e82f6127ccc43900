//! Presents a record of the table: its text and JSON forms for the verbs, and sentences that describe its state.

use std::time::Duration;

use dynamo_elector::{EndReason, Error, ErrorKind, Instruction, Key, LeaderInfo, LockClient, LockRecord};
use serde::Serialize;

use super::failed_terms;
use super::liveness::{Liveness, RecordRead};
use super::problem::{Problem, unlock_command};
pub(crate) use super::process_title::{title, title_of};
use super::slow_stop;
use crate::connect::StoreOptions;
use crate::output::{ErrorText, ago, format_duration, millis, ms_since};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RecordState {
    /// A process leads, and has written the record within the last lease duration.
    Held,
    /// The record names a leader, but there is no evidence whether that process is alive.
    Unknown,
    Released,
    /// The leader has sent no heartbeat for a whole lease.
    Expired,
    /// There is no record.
    #[default]
    Absent,
    Damaged,
}

/// A record as the verbs print it. This also describes a record that is absent or damaged.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct RecordView {
    /// `None` if the record is so damaged that its key can't be read.
    pub(crate) name: Option<String>,
    pub(crate) state: RecordState,
    pub(crate) leader: Option<Leader>,
    /// The holder whose lease has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_leader: Option<Leader>,
    /// The fencing token of the latest term.
    pub(crate) fencing_token: Option<u64>,
    pub(crate) lease_ms: Option<u64>,
    pub(crate) heartbeat_ms: Option<u64>,
    /// An operator's pause of the election. No new term begins until the election is resumed.
    pub(crate) pause: Option<Instruction>,
    pub(crate) error: Option<ErrorText>,
    /// Why the election needs an operator's attention.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<String>,
    /// A sentence about a leader that is stopping, or that has left without a successor.
    #[serde(skip)]
    pub(crate) stopped: Option<String>,
    /// Whether the record is a plain lock instead of an election.
    #[serde(skip)]
    pub(crate) is_lock: bool,
    /// The record's version, which each write changes.
    #[serde(skip)]
    pub(crate) version: Option<String>,
    /// The age of the holder's last write as text. `None` if the record is released.
    #[serde(skip)]
    pub(crate) written: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Leader {
    pub(crate) owner: String,
    /// The name by which `transfer` addresses this process. `None` for the holder of a plain lock.
    pub(crate) candidate_name: Option<String>,
    /// `None` if the leader advertises nothing, or data that is not UTF-8.
    pub(crate) advertised: Option<String>,
    pub(crate) fencing_token: Option<u64>,
    /// This age compares the wall clocks of two machines, so it is only good for display.
    pub(crate) acquired_ms_ago: Option<u64>,
}

impl Leader {
    /// `None` if the record is released or absent.
    pub(super) fn from_read(read: &RecordRead) -> Option<Self> {
        let record = read.held_record()?;
        let advertised = record.data().and_then(|data| std::str::from_utf8(data).ok());
        Some(Self {
            owner: record.owner().to_owned(),
            candidate_name: record.candidate_name().map(str::to_owned),
            advertised: advertised.map(str::to_owned),
            fencing_token: record.fencing_token(),
            acquired_ms_ago: read.acquired_ago().map(millis),
        })
    }

    pub(crate) fn title(&self) -> String {
        title(&self.owner, self.candidate_name.as_deref())
    }

    pub(crate) fn acquired(&self) -> String {
        self.acquired_ms_ago.map_or_else(|| "unknown".to_owned(), |ms| ago(Duration::from_millis(ms)))
    }
}

impl From<&LeaderInfo> for Leader {
    fn from(leader: &LeaderInfo) -> Self {
        Self {
            owner: leader.owner.clone(),
            candidate_name: leader.candidate_name.clone(),
            advertised: leader.advertised_text().map(str::to_owned),
            fencing_token: leader.fencing_token,
            acquired_ms_ago: leader.acquired_at.as_deref().and_then(ms_since),
        }
    }
}

/// Whether the record is a plain lock: its current or last holder has no candidate name.
pub(crate) fn is_lock(record: &LockRecord) -> bool {
    record.candidate_name().is_none() && !record.owner().is_empty()
}

/// Whether `retire` has emptied the record, and no process has claimed it since.
pub(crate) fn is_retired(record: &LockRecord) -> bool {
    record.is_released() && record.acquired_at().is_none() && record.heartbeat().is_none()
}

/// Reads whether an election is retired. If the read fails, the election counts as in use, so that no problem is
/// hidden.
pub(crate) async fn read_is_retired(locks: &LockClient, name: &str) -> bool {
    matches!(locks.get(name).await, Ok(Some(record)) if is_retired(&record))
}

/// Why the last leader has left, if the election now lacks a successor. `None` if no successor is expected: the work
/// has finished, or an operator has run `unlock`, `retire` or `pause`.
pub(super) fn stop_reason(record: &LockRecord) -> Option<EndReason> {
    if !record.is_released() || is_lock(record) || record.pause().is_some() {
        return None;
    }
    record.end_reason().filter(|reason| *reason != EndReason::WorkEnded)
}

/// Describes an election whose leader has left without a successor.
pub(super) fn stopped_problem(record: &LockRecord) -> Option<Problem> {
    let verb = match stop_reason(record)? {
        EndReason::ShutDown => "was shut down",
        _ => "stepped down",
    };
    let what = format!("No leader since {} {verb}{}", title_of(record), failed_terms::when_ended(record));
    Some(Problem::with_advice(what, failed_terms::restart_or_retire(record.key().partition())))
}

/// Describes an election whose leader's lease has expired.
pub(super) fn expired_problem(read: &RecordRead) -> Option<Problem> {
    let record = read.held_record()?;
    let since = read.written_text().map(|text| format!(" (the last one {text})")).unwrap_or_default();
    let unlock = unlock_command(record.key().partition(), record.owner(), record.fencing_token());
    Some(Problem::with_advice(
        format!("No leader: {} sends no more heartbeats{since}", title_of(record)),
        format!(
            "It has died or can't write to the table, and no standby has taken over. Its log shows whether writes are \
             throttled or denied. If it is gone, start a candidate, or run `{unlock}` if the election is no longer \
             used."
        ),
    ))
}

/// The operator who has written an instruction. A damaged instruction has no author's name.
pub(crate) fn author(instruction: &Instruction) -> &str {
    if instruction.by.is_empty() { "an operator" } else { &instruction.by }
}

/// The instruction's reason as the suffix of a sentence, such as `: new kernel`. Empty if no reason was given.
pub(crate) fn reason(instruction: &Instruction) -> String {
    instruction.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default()
}

/// Says who has paused an election, when and why.
pub(crate) fn pause_sentence(pause: &Instruction) -> String {
    let time = ms_since(&pause.at).map(|ms| format!(" {}", ago(Duration::from_millis(ms)))).unwrap_or_default();
    format!("Paused by {}{time}{}", author(pause), reason(pause))
}

/// Describes the pending request to step down, or else the pending nomination.
pub(super) fn operator_request_text(record: &LockRecord) -> Option<String> {
    // A pause leaves a request in the record of a plain lock too, but its holder reads no requests.
    if record.is_released() || is_lock(record) {
        return None;
    }

    let step_down = record.step_down_request();
    let instruction = step_down.or_else(|| record.nomination())?;
    let what = match (&instruction.candidate, step_down) {
        (Some(candidate), Some(_)) => format!("the leader to hand off to {candidate}"),
        (Some(candidate), None) => format!("{candidate} to lead next"),
        (None, _) => "the leader to hand off".to_owned(),
    };
    Some(format!("{} has asked {what}{}", author(instruction), reason(instruction)))
}

impl RecordView {
    /// Presents a record without watching its holder, for the verbs that change records.
    pub(crate) fn new(record: &LockRecord, store: &StoreOptions) -> Self {
        Self::from_record(record, &name(record, store), Liveness::after_change(record))
    }

    pub(crate) fn from_read(read: &RecordRead, name: &str) -> Self {
        Self::with_liveness(read, name, read.liveness())
    }

    pub(crate) fn from_record(record: &LockRecord, name: &str, liveness: Liveness) -> Self {
        Self::with_liveness(&RecordRead::from_record(record), name, liveness)
    }

    fn with_liveness(read: &RecordRead, name: &str, liveness: Liveness) -> Self {
        let Some(record) = &read.record else { return Self::absent(name) };
        let (state, problem) = match liveness {
            Liveness::Free => (RecordState::Released, failed_terms::find_problem(record, &[])),
            Liveness::Alive => (RecordState::Held, slow_stop::problem(record)),
            // An expired lock is simply free, and a paused election is not expected to have a leader.
            Liveness::Silent if is_lock(record) || record.pause().is_some() => (RecordState::Expired, None),
            Liveness::Silent => (RecordState::Expired, expired_problem(read)),
            Liveness::Unknown => {
                let what = format!("No heartbeat of {} was seen", title_of(record));
                (RecordState::Unknown, Some(Problem::with_advice(what, "It may be dead.")))
            }
        };

        let (leader, last_leader) = match liveness {
            Liveness::Alive | Liveness::Unknown => (Leader::from_read(read), None),
            Liveness::Silent => (None, Leader::from_read(read)),
            Liveness::Free => (None, None),
        };
        let stopped = match liveness {
            Liveness::Alive => slow_stop::stopping_text(record),
            _ => stopped_problem(record).map(|problem| problem.what),
        };

        Self {
            name: Some(name.to_owned()),
            state,
            leader,
            last_leader,
            fencing_token: record.fencing_token(),
            lease_ms: Some(millis(record.lease())),
            heartbeat_ms: record.heartbeat().map(millis),
            pause: record.pause().cloned(),
            error: None,
            problem: problem.map(|problem| problem.to_string()),
            stopped,
            is_lock: is_lock(record),
            version: Some(record.version().to_owned()),
            written: read.written_text(),
        }
    }

    pub(crate) fn absent(name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..Self::default() }
    }

    /// Presents the record that `error` reports as malformed. `None` for any other kind of error.
    pub(crate) fn damaged(error: &Error, store: &StoreOptions) -> Option<Self> {
        if error.kind() != ErrorKind::MalformedRecord {
            return None;
        }
        let name = error.key().map(|key| without_default_sort(&key, store).to_string());
        Some(Self { name, error: Some(error.into()), state: RecordState::Damaged, ..Self::default() })
    }

    pub(crate) fn liveness(&self) -> Liveness {
        match self.state {
            RecordState::Held => Liveness::Alive,
            RecordState::Expired => Liveness::Silent,
            RecordState::Released | RecordState::Absent => Liveness::Free,
            RecordState::Unknown | RecordState::Damaged => Liveness::Unknown,
        }
    }

    /// The process that holds the record, even if its lease has expired.
    pub(crate) fn holder(&self) -> Option<&Leader> {
        self.leader.as_ref().or(self.last_leader.as_ref())
    }

    pub(crate) fn state_text(&self) -> &'static str {
        match self.state {
            RecordState::Held => "held",
            RecordState::Unknown => "unknown",
            RecordState::Released => "released",
            RecordState::Expired => "expired",
            RecordState::Absent => "no record",
            RecordState::Damaged => "damaged",
        }
    }

    /// Says who has paused the election, and why.
    pub(crate) fn pause_text(&self) -> Option<String> {
        let pause = self.pause.as_ref()?;
        Some(format!("paused by {}{}", author(pause), reason(pause)))
    }

    pub(crate) fn token_text(&self) -> String {
        self.fencing_token.map_or_else(|| "-".to_owned(), |token| token.to_string())
    }

    /// The label and the value of each property that the record has.
    pub(crate) fn details(&self) -> Vec<[String; 2]> {
        let mut lines = Vec::new();
        let mut add = |label: &str, value: Option<String>| {
            if let Some(value) = value {
                lines.push([label.to_owned(), value]);
            }
        };

        add("name", Some(self.name.clone().unwrap_or_default()));
        add("state", Some(self.state_text().to_owned()));
        if let Some(holder) = self.holder() {
            add(if self.leader.is_some() { "owner" } else { "last owner" }, Some(holder.owner.clone()));
            add("candidate", holder.candidate_name.clone());
            add("acquired", Some(holder.acquired()));
            add("heartbeat", self.written.clone());
            add("advertised", holder.advertised.clone());
        }
        add("fencing token", self.fencing_token.map(|token| token.to_string()));
        if let Some(pause) = &self.pause {
            add("paused by", Some(pause.by.clone()));
            add("reason", pause.reason.clone());
        }
        add("lease", self.lease_ms.map(|ms| format_duration(Duration::from_millis(ms))));
        add("problem", self.problem.clone());
        if self.problem.is_none() {
            add("details", self.stopped.clone());
        }
        lines
    }
}

/// The record's name as users type it. The sort key is appended only if it differs from the configured sort key.
pub(crate) fn name(record: &LockRecord, store: &StoreOptions) -> String {
    let key = record.key();
    match key.sort_value() {
        Some(sort) if Some(sort) != store.sort_value.as_deref() => format!("{}/{sort}", key.partition()),
        _ => key.partition().to_owned(),
    }
}

/// Removes the configured sort key from `key`. Users leave that sort key out, because the client adds it by itself.
pub(super) fn without_default_sort(key: &Key, store: &StoreOptions) -> Key {
    if key.sort_value() == store.sort_value.as_deref() { Key::new(key.partition()) } else { key.clone() }
}
