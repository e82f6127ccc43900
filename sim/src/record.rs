//! What the store does with a write of this crate. Shared by all that have a store here.

use std::sync::Arc;

use crate::mutant::{Mutant, on};
use crate::protocol::{Instruction, Instructions, ObservedRecord, ReadResult, Write, WriteKind, Writer};

/// Whether the condition of `write` holds.
pub(crate) fn holds(write: &Write, record: Option<&ObservedRecord>) -> bool {
    let Some(record) = record else { return write.or_absent };
    let released = record.released && write.kind == WriteKind::Renew;
    write.accepted_versions.contains(&record.version) && !released && !is_instructed(write, record)
}

/// Whether an operator's instruction refuses the write, whatever the record's version is (R15).
pub(crate) fn is_instructed(write: &Write, record: &ObservedRecord) -> bool {
    match write.kind {
        WriteKind::Claim { .. } => {
            let was_paused = record.pauses() > write.pauses && !on(Mutant::ClaimOutlastsPause);
            (record.is_paused() || was_paused) && !on(Mutant::PausedClaimed)
        }
        WriteKind::Renew => write.unless_asked && record.step_down().is_some(),
        WriteKind::Release => false,
    }
}

/// The record that an applied `write` leaves, where records are kept on release.
pub(crate) fn after(write: &Write, record: Option<&ObservedRecord>) -> ObservedRecord {
    ObservedRecord {
        version: write.version.clone(),
        lease: write.lease,
        released: write.kind == WriteKind::Release,
        plan: write.plan,
        writer: Writer::Ours,
        instructions: match write.kind {
            // A claim removes what was meant for earlier terms. Its condition allows no pause.
            WriteKind::Claim { .. } if !on(Mutant::RequestsKept) => record.and_then(pauses),
            _ => record.and_then(|record| record.instructions.clone()),
        },
        fencing_token: match write.kind {
            WriteKind::Claim { fencing_token: token } => Some(token),
            WriteKind::Renew | WriteKind::Release => {
                write.withdrawn_fencing_token.or(record.and_then(|record| record.fencing_token))
            }
        },
    }
}

/// How many times the record was paused, which every write keeps.
fn pauses(record: &ObservedRecord) -> Option<Arc<Instructions>> {
    let pauses = record.instructions.as_ref()?.pauses;
    Some(Arc::new(Instructions { pauses, ..Instructions::default() }))
}

/// What a strongly consistent read shows.
pub(crate) fn read(record: Option<&ObservedRecord>) -> ReadResult {
    record.cloned().map_or(ReadResult::Absent, ReadResult::Record)
}

/// What a node knows of the record after its own write, where records are kept. As in the crate, heartbeats are left
/// out: only other clients need them.
pub(crate) fn own_write(write: &Write, token: u64) -> Option<ReadResult> {
    let known = || ReadResult::Record(ObservedRecord { fencing_token: Some(token), ..after(write, None) });
    (write.kind != WriteKind::Renew).then(known)
}

/// An operator's write, which changes no version (R15). Each has a condition, so that a copy that arrives late changes
/// nothing.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Instruct {
    /// The holder of this token is to step down.
    StepDown { token: u64, at_once: bool, successor: Option<String> },
    /// This candidate is to lead after the holder of this token.
    Nominate { token: u64, nominee: String },
    /// A nominee accepts: it asks the holder to step down for it.
    Accept { nominee: String, owner: String },
    /// Nobody is to claim the record, which was paused so many times before.
    Pause(u64),
    /// Ends the pause of this number.
    Resume(u64),
}

impl Instruct {
    /// Returns whether its condition held.
    pub(crate) fn apply(&self, record: &mut ObservedRecord) -> bool {
        let mut now = record.instructions.as_deref().cloned().unwrap_or_default();
        // A holder that was asked to step down is about to.
        let is_held = !record.released && record.writer == Writer::Ours && now.step_down.is_none();
        let is_term = |token: &u64| is_held && record.fencing_token == Some(*token);
        let named =
            |candidate: &String| Some(Instruction { candidate: Some(candidate.clone()), ..Instruction::default() });
        let holds = match self {
            Self::StepDown { token, .. } | Self::Nominate { token, .. } => is_term(token),
            Self::Accept { nominee, .. } => is_held && now.nomination == named(nominee),
            Self::Pause(number) => now.pause.is_none() && now.pauses == *number,
            Self::Resume(number) => now.pause.is_some() && now.pauses == *number,
        };
        if !holds {
            return false;
        }
        match self {
            Self::StepDown { at_once, successor, .. } => {
                let (at_once, candidate) = (*at_once, successor.clone());
                now.step_down = Some(Instruction { at_once, candidate, ..Instruction::default() });
            }
            Self::Nominate { nominee, .. } => now.nomination = named(nominee),
            Self::Accept { owner, .. } => (now.nomination, now.step_down) = (None, named(owner)),
            Self::Pause(number) => (now.pause, now.pauses) = (Some(Instruction::default()), number + 1),
            Self::Resume(_) => now.pause = None,
        }
        record.instructions = Some(Arc::new(now));
        true
    }
}
