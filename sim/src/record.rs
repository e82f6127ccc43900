//! The conditions and effects of the crate's writes on a record. The stores of the simulator and of the model share
//! this code, which stands in for the expressions of `src/store/format/expression.rs`.

use std::sync::Arc;

use crate::mutant::{Mutant, on};
use crate::protocol::{Instruction, Instructions, ObservedRecord, ReadResult, Write, WriteKind, Writer};

/// Whether the condition of `write` holds.
pub(crate) fn holds(write: &Write, record: Option<&ObservedRecord>) -> bool {
    let Some(record) = record else { return write.or_absent };
    let renews_released_record = record.released && write.kind == WriteKind::Renew;
    write.accepted_versions.contains(&record.version) && !renews_released_record && !is_instructed(write, record)
}

/// Whether an operator's instruction refuses the write, whatever the record's version is (R15).
pub(crate) fn is_instructed(write: &Write, record: &ObservedRecord) -> bool {
    match write.kind {
        WriteKind::Claim { .. } => {
            let predates_pause = record.pauses() > write.pauses && !on(Mutant::ClaimOutlastsPause);
            (record.is_paused() || predates_pause) && !on(Mutant::PausedClaimed)
        }
        WriteKind::Renew => write.unless_asked && record.step_down().is_some(),
        WriteKind::Release => false,
    }
}

/// The record after `write` was applied. A release keeps the record; `delete_on_release` is left to the caller.
pub(crate) fn after(write: &Write, record: Option<&ObservedRecord>) -> ObservedRecord {
    let instructions = match write.kind {
        // A claim removes the instructions that were meant for earlier terms. No pause is among them, because a paused
        // record refuses claims.
        WriteKind::Claim { .. } if !on(Mutant::RequestsKept) => record.and_then(only_pause_count),
        _ => record.and_then(|record| record.instructions.clone()),
    };

    let stored_fencing_token = record.and_then(|record| record.fencing_token);
    let fencing_token = match write.kind {
        WriteKind::Claim { fencing_token } => Some(fencing_token),
        WriteKind::Renew | WriteKind::Release => write.withdrawn_fencing_token.or(stored_fencing_token),
    };

    ObservedRecord {
        version: write.version.clone(),
        lease: write.lease,
        released: write.kind == WriteKind::Release,
        plan: write.plan,
        writer: Writer::Ours,
        instructions,
        fencing_token,
    }
}

/// The instructions of `record`, reduced to the count of its pauses, which every write keeps.
fn only_pause_count(record: &ObservedRecord) -> Option<Arc<Instructions>> {
    let pauses = record.instructions.as_ref()?.pauses;
    Some(Arc::new(Instructions { pauses, ..Instructions::default() }))
}

/// The result of a read that finds `record`.
pub(crate) fn read(record: Option<&ObservedRecord>) -> ReadResult {
    record.cloned().map_or(ReadResult::Absent, ReadResult::Record)
}

/// The record that a client caches after its own `write` was applied, if releases keep the record. As in the crate, a
/// heartbeat is not cached, because only other clients need to see heartbeats.
pub(crate) fn own_write(write: &Write, fencing_token: u64) -> Option<ReadResult> {
    if write.kind == WriteKind::Renew {
        return None;
    }
    Some(ReadResult::Record(ObservedRecord { fencing_token: Some(fencing_token), ..after(write, None) }))
}

/// The write of an instruction, which changes no version (R15). Each such write has a condition, so that a duplicate
/// that arrives late changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Instruct {
    /// Asks the holder with this fencing token to step down.
    StepDown { token: u64, at_once: bool, successor: Option<String> },
    /// Nominates a candidate to lead after the holder with this fencing token.
    Nominate { token: u64, nominee: String },
    /// Accepts a nomination: the nominee asks the holder to step down for `owner`, which is the nominee's owner name.
    Accept { nominee: String, owner: String },
    /// Pauses the election, if it has been paused exactly this many times before.
    Pause(u64),
    /// Ends the pause with this number.
    Resume(u64),
}

impl Instruct {
    /// Applies the instruction if its condition holds. Returns whether the condition held.
    pub(crate) fn apply(&self, record: &mut ObservedRecord) -> bool {
        let mut instructions = record.instructions.as_deref().cloned().unwrap_or_default();
        if !self.condition_holds(record, &instructions) {
            return false;
        }

        match self {
            Self::StepDown { at_once, successor, .. } => {
                let request = Instruction { at_once: *at_once, candidate: successor.clone(), ..Instruction::default() };
                instructions.step_down = Some(request);
            }
            Self::Nominate { nominee, .. } => instructions.nomination = Some(instruction_for(nominee)),
            Self::Accept { owner, .. } => {
                instructions.nomination = None;
                instructions.step_down = Some(instruction_for(owner));
            }
            Self::Pause(earlier_pauses) => {
                instructions.pause = Some(Instruction::default());
                instructions.pauses = earlier_pauses + 1;
            }
            Self::Resume(_) => instructions.pause = None,
        }

        record.instructions = Some(Arc::new(instructions));
        true
    }

    fn condition_holds(&self, record: &ObservedRecord, instructions: &Instructions) -> bool {
        // A holder that was asked to step down is about to release the record, so it gets no further request.
        let may_ask_holder = !record.released && record.writer == Writer::Ours && instructions.step_down.is_none();
        match self {
            Self::StepDown { token: fencing_token, .. } | Self::Nominate { token: fencing_token, .. } => {
                may_ask_holder && record.fencing_token == Some(*fencing_token)
            }
            Self::Accept { nominee, .. } => may_ask_holder && instructions.nomination == Some(instruction_for(nominee)),
            Self::Pause(earlier_pauses) => instructions.pause.is_none() && instructions.pauses == *earlier_pauses,
            Self::Resume(number) => instructions.pause.is_some() && instructions.pauses == *number,
        }
    }
}

fn instruction_for(candidate: &str) -> Instruction {
    Instruction { candidate: Some(candidate.to_owned()), ..Instruction::default() }
}
