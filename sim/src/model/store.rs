//! The model's store, with one record, linearizable conditional writes, and reads that may be stale. Operators and the
//! fenced resource are here too.

use super::election::{NAME, OperatorAction, Transition};
use super::state::{Effect, Event, Request, State, StoreResponse, Violation, author};
use crate::mutant::{Mutant, on};
use crate::protocol::{ObservedRecord, ReadResult, Response, Version, Write, WriteKind};
use crate::record::{self, Instruct};

/// By how many writes an eventually consistent read may lag at most.
const MAX_READ_LAG: usize = 2;

impl Transition<'_> {
    /// Delivers a request of a node to the store, whose response starts on its way back. A read misses the last
    /// `read_lag` writes.
    pub(super) fn deliver(&mut self, index: usize, position: usize, read_lag: usize) {
        let response = match self.state.nodes[index].in_flight[position].request.clone() {
            Request::Read(_) => StoreResponse::Read(self.read(read_lag)),
            Request::Write(write) => StoreResponse::Write(self.apply(&write)),
        };
        self.node(index).in_flight[position].response = Some(response);
    }

    /// Delivers a write whose response no node awaits.
    pub(super) fn deliver_late_write(&mut self, position: usize) {
        let write = self.state.late_writes.remove(position);
        let response = self.apply(&write);
        self.note(if response == Response::Applied { Event::LateApplied } else { Event::LateRefused });
    }

    fn read(&self, lag: usize) -> ReadResult {
        let past = &self.state.past_records;
        let record = if lag == 0 { &self.state.record } else { &past[past.len() - lag] };
        record::read(record.as_ref())
    }

    fn condition_holds(&self, write: &Write) -> bool {
        let record = self.state.record.as_ref();
        if write.kind == WriteKind::Renew && on(Mutant::OwnerOnlyRenew) {
            return record.is_some_and(|record| author(&record.version) == author(&write.version) && !record.released);
        }
        record::holds(write, record)
    }

    fn apply(&mut self, write: &Write) -> Response {
        let record = self.state.record.as_ref();
        if !self.condition_holds(write) {
            return Response::Refused(record::read(record));
        }

        let next = record::after(write, record);
        self.check_replacement(write, &next);
        if matches!(write.kind, WriteKind::Claim { .. }) {
            self.check_claim(write);
        }

        self.replace_record(next);
        Response::Applied
    }

    /// Notes whose record `write` is about to replace with `next`. If that is the record of another acquisition, the
    /// fencing token must rise (I2).
    fn check_replacement(&mut self, write: &Write, next: &ObservedRecord) {
        let Some(current) = &self.state.record else { return };

        if author(&current.version) == author(&write.version) {
            let is_duplicate = current.version == write.version;
            let follows_acknowledged = !write.or_absent && write.accepted_versions.first() == Some(&current.version);
            if !is_duplicate && !follows_acknowledged {
                self.note(Event::UnconfirmedWriteReplaced);
            }
            return;
        }

        let last_fencing_token = current.fencing_token;
        self.note(if current.released { Event::ClaimedAfterRelease } else { Event::TakenOver });

        // The release of a claim that was never applied starts no term, so it may leave the fencing token unchanged.
        let must_rise = write.kind != WriteKind::Release;
        let has_fallen = next.fencing_token < last_fencing_token;
        let is_unchanged = next.fencing_token == last_fencing_token;
        if has_fallen || (is_unchanged && must_rise) {
            self.fail(Violation::FencingTokenNotRaised);
        }
    }

    /// Checks a claim that is about to be applied against I1 and I11.
    fn check_claim(&mut self, claim: &Write) {
        let claimant = author(&claim.version);
        self.check_exclusion(claimant);

        // An operator may pause the record between a claim and its duplicate. That duplicate starts no new term.
        let Some(current) = &self.state.record else { return };
        if current.is_paused() && author(&current.version) != claimant {
            self.fail(Violation::ClaimedWhilePaused);
        }
    }

    /// Stores `next`, and checks that its version was not overwritten before (I3).
    fn replace_record(&mut self, next: ObservedRecord) {
        let State { record, past_records, overwritten, faults_left, .. } = &mut self.state;
        let is_duplicate = record.as_ref().is_some_and(|record| record.version == next.version);
        if is_duplicate {
            *record = Some(next);
            return;
        }

        let has_recurred = overwritten.contains(&next.version);
        let previous = record.replace(next);
        if let Some(previous) = &previous {
            overwritten.push(previous.version.clone());
        }

        if faults_left.stale_reads > 0 {
            if past_records.len() == MAX_READ_LAG {
                past_records.remove(0);
            }
            past_records.push(previous);
        }

        if has_recurred {
            self.fail(Violation::VersionRecurred);
        }
    }

    /// An operator reads the record and writes an instruction, with nothing in between. Returns whether the record has
    /// changed.
    pub(super) fn instruct(&mut self, action: OperatorAction) -> bool {
        let Some(record) = &mut self.state.record else { return false };
        let fencing_token = record.fencing_token.unwrap_or_default();
        let step_down = |successor| Instruct::StepDown { token: fencing_token, at_once: true, successor };
        let instruction = match action {
            OperatorAction::StepDown => step_down(None),
            OperatorAction::StepDownFor => step_down(Some(NAME.into())),
            OperatorAction::Pause => Instruct::Pause(record.pauses()),
            OperatorAction::Resume => Instruct::Resume(record.pauses()),
        };

        let previous_instructions = record.instructions.clone();
        let is_applied = instruction.apply(record);
        let has_changed = record.instructions != previous_instructions;

        if is_applied {
            match action {
                OperatorAction::StepDown | OperatorAction::StepDownFor => {
                    self.state.asked_to_step_down = author(&record.version);
                }
                OperatorAction::Resume => self.note(Event::Resumed),
                OperatorAction::Pause => {}
            }
        }
        has_changed
    }

    /// A leader sends an effect with its fencing token to the resource.
    pub(super) fn send_effect(&mut self, index: usize) {
        let Some(leasing) = self.state.nodes[index].leasing() else { return };
        let fencing_token = if on(Mutant::FirstTokenKept) { 1 } else { leasing.holder.fencing_token() };
        let effect = Effect { fencing_token, author: leasing.acquisition };
        self.state.effects.push(effect);
    }

    /// Delivers an effect to the resource, which refuses it if it has accepted a higher fencing token. I4: that
    /// comparison alone must keep the accepted effects in the order of their acquisitions.
    pub(super) fn deliver_effect(&mut self, position: usize) {
        let effect = self.state.effects.remove(position);
        let accepted = self.state.accepted_effect;
        if effect.fencing_token < accepted.fencing_token {
            self.note(Event::FencedOff);
            return;
        }

        let shares_fencing_token = effect.fencing_token == accepted.fencing_token && effect.author != accepted.author;
        let is_from_earlier_term = effect.author < accepted.author;
        if shares_fencing_token || is_from_earlier_term {
            self.fail(Violation::EarlierTermAccepted);
        }
        self.state.accepted_effect = effect;
    }

    /// Drops the parts of the state that can have no more consequences, and sorts the rest. Equivalent states thus
    /// become equal, which shrinks the search and loses no behaviour.
    pub(super) fn normalize(&mut self) {
        self.normalize_late_writes();
        self.normalize_overwritten();
        if self.state.faults_left.stale_reads == 0 {
            self.state.past_records.clear();
        }
        self.normalize_effects();
    }

    /// Drops the late writes that the store will refuse whenever they arrive, as if they had arrived now.
    fn normalize_late_writes(&mut self) {
        let possible_versions = self.possible_versions();
        let is_absent = self.state.record.is_none();
        // Under this mutant the store ignores the versions in a renewal's condition, so they rule out nothing.
        let keeps_all = on(Mutant::OwnerOnlyRenew);

        let late_writes = std::mem::take(&mut self.state.late_writes).into_iter();
        let (mut kept, dropped): (Vec<Write>, Vec<Write>) =
            late_writes.partition(|write| keeps_all || may_be_applied(write, is_absent, &possible_versions));
        kept.sort_by(|one, other| one.version.cmp(&other.version));
        self.state.late_writes = kept;

        if dropped.iter().any(|write| !self.condition_holds(write)) {
            self.note(Event::LateRefused);
        }
    }

    /// Drops the overwritten versions that can't recur, because their writes can't reach the store again.
    fn normalize_overwritten(&mut self) {
        let mut overwritten = std::mem::take(&mut self.state.overwritten);
        overwritten.retain(|version| self.state.deliverable_writes().any(|write| write.version == *version));
        overwritten.sort();
        self.state.overwritten = overwritten;
    }

    /// Drops the effects that the resource will refuse whenever they arrive, as if they had arrived now.
    fn normalize_effects(&mut self) {
        let State { effects, accepted_effect, .. } = &mut self.state;
        effects.sort_unstable();

        let previous_count = effects.len();
        effects.retain(|effect| effect.fencing_token >= accepted_effect.fencing_token);
        if effects.len() < previous_count {
            self.note(Event::FencedOff);
        }
    }

    /// The record's version, and each version that the writes in the network could install in some order. Any other
    /// version that the record gets is a new one, which no write in the network accepts.
    fn possible_versions(&self) -> Vec<Version> {
        let is_absent = self.state.record.is_none();
        let mut versions: Vec<Version> = self.state.record.iter().map(|record| record.version.clone()).collect();
        let mut writes: Vec<&Write> = self.state.deliverable_writes().collect();

        while let Some(position) = writes.iter().position(|write| may_be_applied(write, is_absent, &versions)) {
            let write = writes.swap_remove(position);
            versions.push(write.version.clone());
        }
        versions
    }
}

/// Whether the condition of `write` accepts one of `versions`, or the absence of the record if it `is_absent`.
fn may_be_applied(write: &Write, is_absent: bool, versions: &[Version]) -> bool {
    let may_create = write.or_absent && is_absent;
    may_create || write.accepted_versions.iter().any(|accepted| versions.contains(accepted))
}
