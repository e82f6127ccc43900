//! The store, and the network at its end: one record, linearizable conditional writes, reads that may show the past.

use super::election::{Instructing, NAME, Step};
use super::state::{Answer, Effect, Event, Request, Rule, State, author};
use crate::mutant::{Mutant, on};
use crate::protocol::{ObservedRecord, Response, Version, Write, WriteKind};
use crate::record::{self, Instruct};

/// How far an eventually consistent read may go back.
const PAST: usize = 2;

impl Step<'_> {
    /// Whether the condition of a write holds.
    fn holds(&self, write: &Write) -> bool {
        let record = self.state.record.as_ref();
        if write.kind == WriteKind::Renew && on(Mutant::OwnerOnlyRenew) {
            let owned = |record: &ObservedRecord| author(&record.version).0 == author(&write.version).0;
            return record.is_some_and(|record| owned(record) && !record.released);
        }
        record::holds(write, record)
    }

    /// A request of a node reaches the store, which answers. A read shows the state `back` writes ago.
    pub(super) fn deliver(&mut self, index: usize, place: usize, back: usize) {
        let flight = &self.state.nodes[index].in_flight[place];
        let answer = match &flight.request {
            Request::Read(_) => {
                let past = &self.state.past;
                let old = back.checked_sub(1).and_then(|back| past.iter().rev().nth(back));
                Answer::Read(record::read(old.map_or(self.state.record.as_ref(), Option::as_ref)))
            }
            Request::Write(write) => Answer::Write(self.apply(&write.clone())),
        };
        self.node(index).in_flight[place].answer = Some(answer);
    }

    /// A write whose answer no node awaits reaches the store.
    pub(super) fn arrive_late(&mut self, position: usize) {
        let write = self.state.late.remove(position);
        let response = self.apply(&write);
        self.note(if response == Response::Applied { Event::LateApplied } else { Event::LateRefused });
    }

    fn apply(&mut self, write: &Write) -> Response {
        let record = self.state.record.as_ref();
        if !self.holds(write) {
            return Response::Refused(record::read(record));
        }
        let (by, _) = author(&write.version);
        let before = record.map(|record| (record.version.clone(), record.released, record.fencing_token));
        let next = record::after(write, record);
        if let Some((version, released, last)) = before {
            let expected = write.accepted_versions.first().filter(|_| !write.or_absent);
            if author(&version).0 != by {
                self.note(if released { Event::ClaimedAfterRelease } else { Event::TakenOver });
                // The release of a claim that was never applied leaves the token as it is.
                if next.fencing_token < last || (next.fencing_token == last && write.kind != WriteKind::Release) {
                    self.fail(Rule::Tokens);
                }
            } else if version != write.version && Some(&version) != expected {
                self.note(Event::Adopted);
            }
        }
        if matches!(write.kind, WriteKind::Claim { .. }) {
            self.check_exclusion(by);
            // The claim itself may be repeated while its own record is paused.
            if self.state.record.as_ref().is_some_and(|old| old.is_paused() && author(&old.version).0 != by) {
                self.fail(Rule::PauseIgnored);
            }
        }
        self.replace(next);
        Response::Applied
    }

    fn replace(&mut self, next: ObservedRecord) {
        let State { record, past, overwritten, left, .. } = &mut self.state;
        if record.as_ref().is_some_and(|record| record.version == next.version) {
            *record = Some(next);
            return;
        }
        let recurs = overwritten.contains(&next.version);
        let before = record.replace(next);
        overwritten.extend(before.iter().map(|before| before.version.clone()));
        if left.stale > 0 {
            if past.len() == PAST {
                past.remove(0);
            }
            past.push(before);
        }
        if recurs {
            self.fail(Rule::Recurrence);
        }
    }

    /// An operator reads the record and writes an instruction at once. Returns whether that changes anything.
    pub(super) fn instruct(&mut self, wanted: Instructing) -> bool {
        let State { record: Some(record), .. } = &mut self.state else { return false };
        let pauses = record.pauses();
        let token = record.fencing_token.unwrap_or_default();
        let ask = |successor| Instruct::StepDown { token, at_once: true, successor };
        let instruction = match wanted {
            Instructing::StepDown => ask(None),
            Instructing::StepDownFor => ask(Some(NAME.into())),
            Instructing::Pause => Instruct::Pause(pauses),
            Instructing::Resume => Instruct::Resume(pauses),
        };
        let before = record.instructions.clone();
        let applied = instruction.apply(record);
        let (by, _) = author(&record.version);
        let has_effect = record.instructions != before;
        if applied && matches!(wanted, Instructing::StepDown | Instructing::StepDownFor) {
            self.state.asked = by;
        }
        if applied && matches!(wanted, Instructing::Resume) {
            self.note(Event::Resumed);
        }
        has_effect
    }

    /// I4: the resource accepts no lower token than it has seen, and its order is that of the claims.
    pub(super) fn land(&mut self, position: usize) {
        let effect = self.state.effects.remove(position);
        let accepted = self.state.accepted;
        if effect.token < accepted.token {
            return self.note(Event::FencedOff);
        }
        if (effect.token == accepted.token && effect.by != accepted.by) || effect.by < accepted.by {
            self.fail(Rule::Fencing);
        }
        self.state.accepted = effect;
    }

    /// Forgets what can't change anything any more, and sorts the rest. That makes fewer states and loses none.
    pub(super) fn tidy(&mut self) {
        let (may_come, may_repeat) = (self.may_be_current(), self.state.left.duplicates > 0);
        let (absent, keeps) = (self.state.record.is_none(), on(Mutant::OwnerOnlyRenew));
        let (alive, dead): (Vec<Write>, Vec<Write>) =
            std::mem::take(&mut self.state.late).into_iter().partition(|write| {
                keeps
                    || (write.or_absent && absent)
                    || write.accepted_versions.iter().any(|name| may_come.contains(name))
            });
        self.state.late = alive;
        if dead.iter().any(|write| !self.holds(write)) {
            // They are refused whenever they arrive. Here they just did.
            self.note(Event::LateRefused);
        }
        let State { late, effects, accepted, overwritten, nodes, left, past, .. } = &mut self.state;
        late.sort_by(|one, other| one.version.cmp(&other.version));
        let in_flight = nodes.iter().flat_map(|node| node.writes_in_flight());
        let open: Vec<&Version> = in_flight
            .filter(|(_, open)| *open || may_repeat)
            .map(|(write, _)| &write.version)
            .chain(late.iter().map(|write| &write.version))
            .collect();
        overwritten.retain(|version| open.contains(&version));
        overwritten.sort();
        if left.stale == 0 {
            past.clear();
        }
        effects.sort_unstable();
        let before = effects.len();
        effects.retain(|effect| effect.token >= accepted.token);
        if effects.len() < before {
            self.note(Event::FencedOff);
        }
    }

    /// All versions that the record has, or may get from a request in flight. Any other version is a fresh one.
    fn may_be_current(&self) -> Vec<Version> {
        let State { record, late, nodes, left, .. } = &self.state;
        let in_flight = nodes.iter().flat_map(|node| node.writes_in_flight());
        let open = in_flight.filter(|(_, open)| *open || left.duplicates > 0).map(|(write, _)| write);
        let mut rest: Vec<&Write> = open.chain(late.iter()).collect();
        let mut versions: Vec<Version> = record.iter().map(|record| record.version.clone()).collect();
        loop {
            let before = rest.len();
            rest.retain(|write| {
                let applies = (write.or_absent && record.is_none())
                    || write.accepted_versions.iter().any(|name| versions.contains(name));
                if applies {
                    versions.push(write.version.clone());
                }
                !applies
            });
            if rest.len() == before {
                return versions;
            }
        }
    }

    pub(super) fn act(&mut self, index: usize) {
        let Some(leasing) = self.state.nodes[index].leasing() else { return };
        let first = on(Mutant::FirstTokenKept);
        let token = if first { 1 } else { leasing.holder.fencing_token() };
        let effect = Effect { token, by: leasing.acquisition };
        self.state.effects.push(effect);
    }
}
