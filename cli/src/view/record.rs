//! A record of the table, as this program shows it.

use std::time::Duration;

use dynamo_elector::{EndReason, Error, ErrorKind, Instruction, Key, LeaderInfo, LockClient, LockRecord};
use serde::Serialize;

use super::failed_terms;
use super::liveness::{Liveness, RecordRead};
use super::problem::Problem;
pub(crate) use super::process_title::{title, title_of};
use crate::connect::StoreOptions;
use crate::output::{ErrorText, ago, format_duration, millis, ms_since, shell_quote};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RecordState {
    /// A process leads, and has written within the last lease.
    Held,
    /// The record names a leader, but nothing shows whether that lives.
    Unknown,
    Released,
    /// The leader has sent no heartbeat for a lease.
    Expired,
    /// There is no record.
    #[default]
    Absent,
    Damaged,
}

/// A record, or why there is none.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct RecordView {
    /// `None` if a damaged record hides it.
    pub(crate) name: Option<String>,
    pub(crate) state: RecordState,
    pub(crate) leader: Option<Leader>,
    /// Whose lease has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_leader: Option<Leader>,
    /// Of the latest term.
    pub(crate) fencing_token: Option<u64>,
    pub(crate) lease_ms: Option<u64>,
    pub(crate) heartbeat_ms: Option<u64>,
    /// Who has paused the election, and why. Nobody leads until it is resumed.
    pub(crate) pause: Option<Instruction>,
    pub(crate) error: Option<ErrorText>,
    /// Why it needs attention.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<String>,
    /// Who has led last, if a service has stopped.
    #[serde(skip)]
    pub(crate) stopped: Option<String>,
    /// Its holder, or its last one, takes part in no election.
    #[serde(skip)]
    pub(crate) is_lock: bool,
    /// New in each write.
    #[serde(skip)]
    pub(crate) version: Option<String>,
    /// When a holder that has not released it wrote last.
    #[serde(skip)]
    pub(crate) written: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Leader {
    pub(crate) owner: String,
    /// For `transfer`. `None` for locks, which can't be handed off.
    pub(crate) candidate_name: Option<String>,
    /// `None` also for data that is no text.
    pub(crate) advertised: Option<String>,
    pub(crate) fencing_token: Option<u64>,
    /// By the wall clocks of two machines: for people alone.
    pub(crate) acquired_ms_ago: Option<u64>,
}

impl Leader {
    /// `None` if the record is free.
    pub(super) fn new(look: &RecordRead) -> Option<Self> {
        let record = look.held()?;
        let text = |data: &[u8]| std::str::from_utf8(data).ok().map(str::to_owned);
        Some(Self {
            owner: record.owner().to_owned(),
            candidate_name: record.candidate_name().map(str::to_owned),
            advertised: record.data().and_then(text),
            fencing_token: record.fencing_token(),
            acquired_ms_ago: look.acquired_ago().map(millis),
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

/// Whether its holder, or its last one, takes part in no election.
pub(super) fn is_lock(record: &LockRecord) -> bool {
    record.candidate_name().is_none() && !record.owner().is_empty()
}

/// Whether `retire` has emptied the record, and no process has claimed it since.
pub(super) fn is_retired(record: &LockRecord) -> bool {
    record.is_released() && record.acquired_at().is_none() && record.heartbeat().is_none()
}

/// Reads whether an election is retired. After an error it counts as in use, so that no problem is hidden.
pub(crate) async fn read_is_retired(locks: &LockClient, name: &str) -> bool {
    matches!(locks.get(name).await, Ok(Some(record)) if is_retired(&record))
}

/// Why the last leader of a service has left, if no candidate has followed. A job that has finished needs no successor, and
/// after `unlock`, `retire` or `pause` an operator knows that there is none.
pub(super) fn stop_reason(record: &LockRecord) -> Option<EndReason> {
    if !record.is_released() || is_lock(record) || record.pause().is_some() {
        return None;
    }
    record.end_reason().filter(|reason| *reason != EndReason::WorkEnded)
}

/// Describes a service whose leader has left without a successor.
pub(super) fn stopped(record: &LockRecord) -> Option<Problem> {
    let verb = match stop_reason(record)? {
        EndReason::ShutDown => "was shut down",
        _ => "stepped down",
    };
    let what = format!("No leader since {} {verb}{}", title_of(record), failed_terms::when_ended(record));
    Some(Problem::with_advice(what, failed_terms::restart_or_retire(record.key().partition())))
}

/// What the expired lease of an election means, and what helps.
pub(super) fn silence(look: &RecordRead) -> Option<Problem> {
    let record = look.held()?;
    let since = look.written_text().map(|text| format!(" (the last one {text})")).unwrap_or_default();
    let unlock = unlock_command(record.key().partition(), record.owner(), record.fencing_token());
    Some(Problem::with_advice(
        format!("No leader: {} sends no more heartbeats{since}", title_of(record)),
        format!(
            "It has died or can't write to the table, and no standby has taken over. Its log shows whether writes are \
             throttled or denied. If it is gone, start a candidate, or run `{unlock}` if the election is no longer used."
        ),
    ))
}

/// The arguments that release this term alone. Each advice to unlock has this form, since it is followed later.
pub(crate) fn unlock_command(name: &str, owner: &str, fencing_token: Option<u64>) -> String {
    match fencing_token {
        Some(token) => format!("unlock {} --fencing-token {token}", shell_quote(name)),
        None => format!("unlock {} --holder={}", shell_quote(name), shell_quote(owner)),
    }
}

/// Who has written an instruction. Of a damaged one, nobody knows.
pub(crate) fn author(instruction: &Instruction) -> &str {
    if instruction.by.is_empty() { "an operator" } else { &instruction.by }
}

/// For the end of a sentence.
pub(crate) fn reason(instruction: &Instruction) -> String {
    instruction.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default()
}

/// What an operator wants of the leader.
pub(super) fn asked(record: &LockRecord) -> Option<String> {
    let request = record.step_down_request();
    let instruction = request.or_else(|| record.nomination()).filter(|_| !record.is_released())?;
    let what = match (&instruction.candidate, request) {
        (Some(candidate), Some(_)) => format!("the leader to hand off to {candidate}"),
        (Some(candidate), None) => format!("{candidate} to lead next"),
        (None, _) => "the leader to hand off".to_owned(),
    };
    Some(format!("{} has asked {what}{}", author(instruction), reason(instruction)))
}

impl RecordView {
    /// For the verbs that change records.
    pub(crate) fn new(record: &LockRecord, store: &StoreOptions) -> Self {
        Self::from_record(record, &name(record, store), Liveness::after_change(record))
    }

    pub(crate) fn from_read(look: &RecordRead, name: &str) -> Self {
        Self::with_verdict(look, name, look.liveness())
    }

    pub(crate) fn from_record(record: &LockRecord, name: &str, liveness: Liveness) -> Self {
        Self::with_verdict(&RecordRead::of(record), name, liveness)
    }

    fn with_verdict(look: &RecordRead, name: &str, liveness: Liveness) -> Self {
        let Some(record) = &look.record else { return Self::absent(name) };
        let (state, problem) = match liveness {
            Liveness::Free => (RecordState::Released, failed_terms::find(record, &[])),
            Liveness::Alive => (RecordState::Held, None),
            // An expired lock is a free lock, and after a pause nobody is expected to lead.
            Liveness::Silent if is_lock(record) || record.pause().is_some() => (RecordState::Expired, None),
            Liveness::Silent => (RecordState::Expired, silence(look)),
            Liveness::Unknown => (
                RecordState::Unknown,
                Some(Problem::with_advice(format!("No heartbeat of {} was seen", title_of(record)), "It may be dead.")),
            ),
        };
        Self {
            name: Some(name.to_owned()),
            problem: problem.map(|problem| problem.to_string()),
            stopped: stopped(record).map(|problem| problem.what),
            is_lock: is_lock(record),
            leader: Leader::new(look).filter(|_| !liveness.is_vacant()),
            last_leader: Leader::new(look).filter(|_| liveness == Liveness::Silent),
            written: look.written_text(),
            fencing_token: record.fencing_token(),
            lease_ms: Some(millis(record.lease())),
            heartbeat_ms: record.heartbeat().map(millis),
            pause: record.pause().cloned(),
            version: Some(record.version().to_owned()),
            state,
            error: None,
        }
    }

    pub(crate) fn absent(name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..Self::default() }
    }

    /// `None` if the error concerns more than one record.
    pub(crate) fn damaged(error: &Error, store: &StoreOptions) -> Option<Self> {
        if error.kind() != ErrorKind::MalformedRecord {
            return None;
        }
        let name = error.key().map(|key| as_given(&key, store).to_string());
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

    /// Who the record names, dead or alive.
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

    /// Who has paused the election, and why.
    pub(crate) fn pause_text(&self) -> Option<String> {
        let pause = self.pause.as_ref()?;
        Some(format!("paused by {}{}", author(pause), reason(pause)))
    }

    pub(crate) fn token_text(&self) -> String {
        self.fencing_token.map_or_else(|| "-".to_owned(), |token| token.to_string())
    }

    /// One line for each property.
    pub(crate) fn details(&self) -> Vec<[String; 2]> {
        let mut lines = vec![("name", self.name.clone().unwrap_or_default()), ("state", self.state_text().to_owned())];
        if let Some(leader) = self.holder() {
            lines.push((if self.leader.is_some() { "owner" } else { "last owner" }, leader.owner.clone()));
            lines.extend(leader.candidate_name.iter().map(|name| ("candidate", name.clone())));
            lines.push(("acquired", leader.acquired()));
            lines.extend(self.written.clone().map(|text| ("heartbeat", text)));
            lines.extend(leader.advertised.iter().map(|text| ("advertised", text.clone())));
        }
        lines.extend(self.fencing_token.map(|token| ("fencing token", token.to_string())));
        lines.extend(self.pause.as_ref().map(|pause| ("paused by", pause.by.clone())));
        let reason = self.pause.as_ref().and_then(|pause| pause.reason.clone());
        lines.extend(reason.map(|reason| ("reason", reason)));
        lines.extend(self.lease_ms.map(|ms| ("lease", format_duration(Duration::from_millis(ms)))));
        lines.extend(self.problem.clone().map(|problem| ("problem", problem)));
        if self.problem.is_none() {
            lines.extend(self.stopped.clone().map(|text| ("details", text)));
        }
        lines.into_iter().map(|(title, text)| [title.to_owned(), text]).collect()
    }
}

/// As it is given to commands. The sort key follows if it is another one than that of the settings.
pub(crate) fn name(record: &LockRecord, store: &StoreOptions) -> String {
    let key = record.key();
    match key.sort_value() {
        Some(sort) if Some(sort) != store.sort_value.as_deref() => format!("{}/{sort}", key.partition()),
        _ => key.partition().to_owned(),
    }
}

/// As on the command line: the client adds the usual sort key by itself.
pub(super) fn as_given(key: &Key, store: &StoreOptions) -> Key {
    if key.sort_value() == store.sort_value.as_deref() { Key::new(key.partition()) } else { key.clone() }
}
