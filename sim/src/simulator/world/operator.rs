//! Operators who instruct a leader or a whole election through its record (R15), and the candidates that they nominate.

use super::*;
use crate::protocol::CandidateNames;
use crate::record::Instruct;

/// The time between two nominations of a candidate that does not exist, in nanoseconds.
const NOMINATION_INTERVAL: Range<u64> = 50_000_000..1_500_000_000;

/// The names by which an operator can nominate a node. Each two nodes share a host, so a host's name may be ambiguous.
pub(super) fn candidate_names(index: usize) -> CandidateNames {
    CandidateNames { owner: format!("node-{index}").into(), id: format!("host-{}", index / 2).into() }
}

impl World {
    /// An operator reads the record, and sends the instruction that `fault` stands for.
    pub(super) fn instruct(&mut self, fault: Fault) {
        if self.store.is_malformed {
            return;
        }
        let Some(record) = &self.store.record else { return };
        let fencing_token = record.fencing_token.unwrap_or_default();

        // One draw serves two kinds of instruction.
        let at_once = self.rng.bool();
        let nominates_by_owner = at_once;
        let nominee_index = self.rng.usize(0..self.nodes.len());
        let instruction = match fault {
            Fault::AskToStepDown => Instruct::StepDown { token: fencing_token, at_once, successor: None },
            Fault::Nominate => {
                let names = candidate_names(nominee_index);
                let nominee = if nominates_by_owner { names.owner } else { names.id };
                Instruct::Nominate { token: fencing_token, nominee: nominee.to_string() }
            }
            _ => Instruct::Pause(self.pauses()),
        };
        self.send_instruction(instruction);
    }

    /// An operator nominates a candidate that does not exist, and does so again and again, also after the faults have
    /// stopped. These writes must keep neither a leader from renewing nor a follower from taking over (R15).
    pub(super) fn nominate_nobody(&mut self) {
        if let Some(fencing_token) = self.store.record.as_ref().and_then(|record| record.fencing_token) {
            let nominee = format!("nobody-{}", self.now);
            self.send_instruction(Instruct::Nominate { token: fencing_token, nominee });
        }

        let at = self.now + self.rng.u64(NOMINATION_INTERVAL);
        self.queue.push(at, Event::NominateNobody);
    }

    /// An operator resumes the election, if it is paused.
    pub(super) fn resume(&mut self) {
        if self.store.record.as_ref().is_some_and(|record| record.is_paused()) {
            self.send_instruction(Instruct::Resume(self.pauses()));
            // The operator checks again, because the instruction may be lost or meet a damaged record.
            self.queue.push(self.now + 100_000_000, Event::Resume);
        }
    }

    /// A nominee accepts its nomination, if it can write to the store.
    pub(super) fn accept_nomination(&mut self, index: usize, names: &CandidateNames) {
        if self.nodes[index].requests_cut_until > self.now || self.is_denied(index, true) {
            return;
        }

        // The store applies only the instruction with the name that the operator has used.
        for nominee in [&names.owner, &names.id] {
            self.send_instruction(Instruct::Accept { nominee: nominee.to_string(), owner: names.owner.to_string() });
        }
    }

    /// How many times the record was paused.
    fn pauses(&self) -> u64 {
        self.store.record.as_ref().map_or(0, |record| record.pauses())
    }

    /// Puts an instruction on the network, which may lose it, or deliver a duplicate up to a minute later.
    fn send_instruction(&mut self, instruction: Instruct) {
        if self.happens(self.scenario.duplicate) {
            let late = self.arrival_time() + self.rng.u64(0..60_000_000_000);
            let at = late.min(self.quiet_from.max(self.now));
            self.queue.push(at, Event::Instruct(instruction.clone()));
        }

        if !self.happens(self.scenario.lose_request) {
            let at = self.arrival_time();
            self.queue.push(at, Event::Instruct(instruction));
        }
    }

    /// An instruction reaches the store.
    pub(super) fn apply_instruction(&mut self, instruction: &Instruct) {
        let is_applied = self.store.instruct(instruction);
        if !is_applied {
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
                let resumes_at = self.now + self.rng.u64(0..30_000_000_000);
                self.queue.push(resumes_at.min(self.quiet_from.max(self.now)), Event::Resume);
            }
            Instruct::Resume(_) => {}
        }

        if matches!(instruction, Instruct::StepDown { .. } | Instruct::Accept { .. })
            && let Some(leader) = self.store.author
        {
            self.asked.insert(leader);
        }
    }

    /// I10: a leader steps down for an operator only if its own term was asked to.
    pub(super) fn check_asked(&mut self, index: usize) {
        let Some(leasing) = self.nodes[index].leasing() else { return };
        let acquisition = leasing.acquisition;
        if leasing.holder.step_down_request().is_some() && !self.asked.contains(&acquisition) {
            self.fail(format!("I10: node {index} steps down, but nobody has asked acquisition {acquisition}"));
        }
    }

    /// I11: no candidate claims a paused record. `was_paused` describes the record that a claim has just replaced.
    pub(super) fn check_not_paused(&mut self, was_paused: bool) {
        if was_paused {
            self.fail("I11: a paused record was claimed".into());
        }
    }

    /// The node that is to lead next, as the record says.
    pub(super) fn successor(&self) -> Option<usize> {
        let successor = self.store.record.as_ref()?.step_down()?.candidate.as_ref()?;
        (0..self.nodes.len()).find(|index| *candidate_names(*index).owner == **successor)
    }

    /// Counts whether the node that has claimed a released record is its successor. Another node breaks no rule,
    /// because candidates let the successor go first only for a while.
    pub(super) fn count_successor(&mut self, index: usize, successor: &str) {
        if *successor == *candidate_names(index).owner {
            self.stats.counts.successors += 1;
        } else {
            self.stats.counts.successors_overtaken += 1;
        }
    }
}
