//! Operators who instruct a leader or a whole election through its record (R15), and the candidates that they nominate.

use super::*;
use crate::protocol::CandidateNames;
use crate::record::Instruct;

/// How often an operator who never stops writes instructions.
const NAGS_EVERY: Range<u64> = 50_000_000..1_500_000_000;

/// The names of a candidate. Two of them share a host.
pub(super) fn names(index: usize) -> CandidateNames {
    CandidateNames { owner: format!("node-{index}").into(), id: format!("host-{}", index / 2).into() }
}

impl World {
    /// An operator has read the record, and writes an instruction.
    pub(super) fn instruct(&mut self, fault: Fault) {
        let Some(record) = self.store.record.clone().filter(|_| !self.store.malformed) else { return };
        let (hands_off, other) = (self.rng.bool(), self.rng.usize(0..self.nodes.len()));
        let token = record.fencing_token.unwrap_or_default();
        let names = names(other);
        let instruction = match fault {
            Fault::Ask => Instruct::StepDown { token, at_once: hands_off, successor: None },
            Fault::Nominate => {
                let nominee = if hands_off { names.owner } else { names.id }.to_string();
                Instruct::Nominate { token, nominee }
            }
            _ => Instruct::Pause(self.pauses()),
        };
        self.send_instruction(instruction);
    }

    /// An operator who nominates candidates that do not exist, again and again, also when all faults have stopped. That
    /// must not keep a leader from renewing, nor a follower from taking over.
    pub(super) fn nag(&mut self) {
        if let Some(token) = self.store.record.as_ref().and_then(|record| record.fencing_token) {
            let nominee = format!("nobody-{}", self.now);
            self.send_instruction(Instruct::Nominate { token, nominee });
        }
        let at = self.now + self.rng.u64(NAGS_EVERY);
        self.queue.push(at, Event::Nag);
    }

    pub(super) fn resume(&mut self) {
        if self.store.record.as_ref().is_some_and(|record| record.is_paused()) {
            self.send_instruction(Instruct::Resume(self.pauses()));
            // It may be lost, or meet a damaged record.
            self.queue.push(self.now + 100_000_000, Event::Resume);
        }
    }

    /// A nominee that is ready accepts.
    pub(super) fn accept(&mut self, index: usize, mine: &CandidateNames) {
        let node = &self.nodes[index];
        let cut = node.requests_cut_until > self.now || self.is_denied(index, true);
        for nominee in [&mine.owner, &mine.id].into_iter().filter(|_| !cut) {
            // The condition holds for the name that the operator has used.
            self.send_instruction(Instruct::Accept { nominee: nominee.to_string(), owner: mine.owner.to_string() });
        }
    }

    /// How many times the record was paused.
    fn pauses(&self) -> u64 {
        self.store.record.as_ref().map_or(0, |record| record.pauses())
    }

    fn send_instruction(&mut self, instruction: Instruct) {
        let (lose, duplicate) = (self.scenario.lose_request, self.scenario.duplicate);
        if self.happens(duplicate) {
            let late = self.delayed() + self.rng.u64(0..60_000_000_000);
            self.queue.push(late.min(self.quiet.max(self.now)), Event::Instruct(instruction.clone()));
        }
        if !self.happens(lose) {
            let at = self.delayed();
            self.queue.push(at, Event::Instruct(instruction));
        }
    }

    /// An instruction reaches the store.
    pub(super) fn instructed(&mut self, instruction: &Instruct) {
        if !self.store.instruct(instruction) {
            self.stats.counts.instructions_refused += 1;
            return;
        }
        self.trace(OUTSIDE, || format!("{instruction:?}"));
        let counts = &mut self.stats.counts;
        match instruction {
            Instruct::StepDown { .. } => counts.asked += 1,
            Instruct::Nominate { .. } => counts.nominated += 1,
            Instruct::Accept { .. } => counts.accepted += 1,
            Instruct::Pause(_) => {
                counts.paused += 1;
                let at = self.now + self.rng.u64(0..30_000_000_000);
                self.queue.push(at.min(self.quiet.max(self.now)), Event::Resume);
            }
            Instruct::Resume(_) => {}
        }
        if matches!(instruction, Instruct::StepDown { .. } | Instruct::Accept { .. }) {
            self.asked.extend(self.store.author);
        }
    }

    /// I10: a leader steps down only if its own term was asked to.
    pub(super) fn check_asked(&mut self, index: usize) {
        let Some(leasing) = self.nodes[index].leasing() else { return };
        let (acquisition, asked) = (leasing.acquisition, leasing.holder.step_down_request().is_some());
        if asked && !self.asked.contains(&acquisition) {
            self.fail(format!("I10: node {index} steps down, but nobody has asked acquisition {acquisition}"));
        }
    }

    /// I11: no candidate claims a paused record. `paused`: the record before the claim.
    pub(super) fn check_pause(&mut self, paused: bool) {
        if paused {
            self.fail("I11: a paused record was claimed".into());
        }
    }

    /// The node that is to lead next, as the record says.
    pub(super) fn successor(&self) -> Option<usize> {
        let successor = self.store.record.as_ref()?.step_down()?.candidate.as_ref()?;
        (0..self.nodes.len()).find(|index| *names(*index).owner == **successor)
    }

    /// Whoever was nominated leads next, unless it is slower than the others are patient.
    pub(super) fn note_successor(&mut self, index: usize, successor: Option<String>) {
        if let Some(successor) = successor {
            let counts = &mut self.stats.counts;
            let wins = *successor == *names(index).owner;
            counts.successors += u64::from(wins);
            counts.successors_overtaken += u64::from(!wins);
        }
    }
}
