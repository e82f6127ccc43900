//! The writes that carry the instructions of operators (R15).
//!
//! These writes change neither the version, nor the lease, nor the release mark. Each write has a condition, so that a
//! duplicate that arrives late changes nothing.
//!
//! Each write requires that the record exists, and beyond that:
//!
//! - A request to step down requires the fencing token of the term, no release and no earlier request.
//! - A nomination requires the same, and the version that was read.
//! - A nominee's acceptance requires the `id` of the nomination that it has read, no release and no earlier request.
//! - A pause requires that the record is not paused, and that `pauseCount` is the number that was read. A count that
//!   is absent or damaged prevents no pause.
//! - The end of a pause requires the `id` of the pause that was read.
//!
//! A leader renews on the condition that there is no `stepDownRequest`. So it learns of a request from a refused
//! heartbeat, needs no read, and then renews without that condition. A claim requires that there is no `electionPause`,
//! and that `pauseCount` has not risen since the candidate read the record.

use super::client::Store;
use super::format::attribute;
use super::format::expression::{Expression, FEWER_PAUSES, number, string};
use super::format::fields::Written;
use super::format::instructions::to_value;
use super::format::key::Key;
use crate::error::Error;
use crate::protocol::{Instruction, Version};

/// A write that stores or removes an instruction, with the values that its condition compares.
#[derive(Debug, Clone)]
pub(crate) enum Instruct {
    /// Asks the leader with this fencing token to step down.
    StepDown { fencing_token: u64, request: Instruction },
    /// Nominates a candidate as the successor of the leader with this fencing token. `seen` is the version that the
    /// operator has read.
    Nominate { fencing_token: u64, seen: Version, nomination: Instruction },
    /// Accepts the nomination with this id. The nominee sends this write, which asks the leader to step down.
    Accept { nomination: String, request: Instruction },
    /// Takes back the nomination with this id, unless it was accepted.
    Withdraw { nomination: String },
    /// Pauses the election, so that no candidate claims the record. `pauses` is the number of earlier pauses. If
    /// `step_down` has a fencing token, the write also asks the leader with that fencing token to step down.
    Pause { pauses: u64, pause: Instruction, step_down: Option<u64> },
    /// Ends the pause with this id.
    Resume { pause: String },
}

impl Expression {
    pub(super) fn instruct(instruct: &Instruct) -> Self {
        let mut expression = Self::new();

        match instruct {
            Instruct::StepDown { fencing_token, request } => {
                expression.require_term(*fencing_token);
                expression.set_instruction("#request", attribute::STEP_DOWN, request);
            }
            Instruct::Nominate { fencing_token, seen, nomination } => {
                expression.require_term(*fencing_token);
                // A duplicate of this write that arrives after the nomination was withdrawn must not nominate again.
                expression.define_name("#version", attribute::VERSION);
                expression.define_value(":seen", string(seen.as_str()));
                expression.condition.push_str(" AND #version = :seen");
                expression.set_instruction("#nomination", attribute::NOMINATION, nomination);
            }
            Instruct::Accept { nomination, request } => {
                expression.require_instruction("#nomination", nomination);
                expression.require_held_without_request();
                expression.set_instruction("#request", attribute::STEP_DOWN, request);
                expression.remove("#nomination", attribute::NOMINATION);
            }
            Instruct::Pause { pauses, pause, step_down } => {
                if let Some(fencing_token) = step_down {
                    expression.require_term(*fencing_token);
                    expression.set_instruction("#request", attribute::STEP_DOWN, pause);
                    expression.condition.push_str(" AND ");
                }
                expression.add_pause(*pauses, pause);
            }
            Instruct::Withdraw { nomination } => {
                expression.require_instruction("#nomination", nomination);
                expression.remove("#nomination", attribute::NOMINATION);
            }
            Instruct::Resume { pause } => {
                expression.require_instruction("#pause", pause);
                expression.remove("#pause", attribute::PAUSE);
            }
        }

        expression.finish();
        expression
    }

    /// Stores `pause`, on the condition that the record exists, is not paused, and that its count of pauses is
    /// still the one that was read as `earlier_pauses`.
    fn add_pause(&mut self, earlier_pauses: u64, pause: &Instruction) {
        self.define_name("#version", attribute::VERSION);
        self.condition.push_str("attribute_exists(#version) AND attribute_not_exists(#pause) AND ");
        match earlier_pauses {
            0 => self.condition.push_str(FEWER_PAUSES),
            // A fraction, or a number that is too large, is read as this value. The new count is then 0.
            u64::MAX => self.condition.push_str("#pauses > :pauses"),
            _ => {
                self.condition.push_str("#pauses = :before");
                self.define_value(":before", number(earlier_pauses));
            }
        }

        self.set_instruction("#pause", attribute::PAUSE, pause);
        // The count rises, so that a duplicate of this write that arrives after a resume does not pause the election
        // again.
        self.set("#pauses", attribute::PAUSES, ":pauses", number(earlier_pauses.wrapping_add(1)));
    }

    /// Requires that the attribute named by `placeholder` still has the instruction with this `id`. An empty `id` comes
    /// from a damaged instruction, so the condition then only requires that the attribute exists.
    fn require_instruction(&mut self, placeholder: &str, id: &str) {
        if id.is_empty() {
            self.condition = format!("attribute_exists({placeholder})");
            return;
        }

        self.condition = format!("{placeholder}.#id = :id");
        self.define_name("#id", "id");
        self.define_value(":id", string(id));
    }

    /// Requires that the leader with this fencing token still holds the record, and has not been asked to step down.
    fn require_term(&mut self, fencing_token: u64) {
        self.define_name("#token", attribute::TOKEN);
        self.define_value(":token", number(fencing_token));
        self.condition.push_str("#token = :token");
        self.require_held_without_request();
    }

    /// Adds to the condition that the record is not released, and has no request to step down.
    fn require_held_without_request(&mut self) {
        self.define_name("#released", attribute::RELEASED);
        self.define_name("#request", attribute::STEP_DOWN);
        self.condition.push_str(" AND attribute_not_exists(#released) AND attribute_not_exists(#request)");
    }

    fn set_instruction(&mut self, placeholder: &str, attribute: &str, instruction: &Instruction) {
        let value_placeholder = placeholder.replace('#', ":");
        self.set(placeholder, attribute, &value_placeholder, to_value(instruction));
    }
}

impl Store {
    /// Stores or removes an instruction. Whether the write is applied or refused, the result contains the current
    /// record.
    pub(crate) async fn instruct(&self, key: &Key, instruct: &Instruct) -> Result<Written, Error> {
        self.admin_write(key, || Expression::instruct(instruct)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instruction() -> Instruction {
        let (id, by, at) = ("id SET".into(), "#alice".into(), "2026-12-24T03:00:00Z".into());
        Instruction { id, by, at, reason: Some(":reason".into()), candidate: Some("web-3".into()), at_once: true }
    }

    #[test]
    fn instructions_are_conditional_and_change_no_lease() {
        let held = "attribute_not_exists(#released) AND attribute_not_exists(#request)";
        let written = instruction;
        let cases = [
            (Instruct::StepDown { fencing_token: 7, request: written() }, format!("#token = :token AND {held}")),
            (
                Instruct::Nominate { fencing_token: 7, seen: Version::new("v"), nomination: written() },
                format!("#token = :token AND {held} AND #version = :seen"),
            ),
            (
                Instruct::Accept { nomination: "n".into(), request: written() },
                format!("#nomination.#id = :id AND {held}"),
            ),
            (
                Instruct::Pause { pauses: 0, pause: written(), step_down: None },
                "attribute_exists(#version) AND attribute_not_exists(#pause) AND \
                 (attribute_not_exists(#pauses) OR NOT #pauses >= :pauses)"
                    .into(),
            ),
            (
                Instruct::Pause { pauses: 2, pause: written(), step_down: Some(7) },
                format!(
                    "#token = :token AND {held} AND attribute_exists(#version) AND attribute_not_exists(#pause) AND \
                     #pauses = :before"
                ),
            ),
            (Instruct::Resume { pause: "p".into() }, "#pause.#id = :id".into()),
            (Instruct::Resume { pause: String::new() }, "attribute_exists(#pause)".into()),
            (Instruct::Withdraw { nomination: "n".into() }, "#nomination.#id = :id".into()),
        ];
        for (instruct, condition) in cases {
            let expression = Expression::instruct(&instruct);
            assert_eq!(expression.condition, condition);
            let text = format!("{} {}", expression.update, expression.condition);
            for placeholder in expression.attribute_names.keys().chain(expression.values.keys()) {
                assert!(text.contains(placeholder.as_str()), "{placeholder} unused in {text}");
            }
            let changed = expression.update.split([' ', ',']).filter(|word| word.starts_with('#'));
            for placeholder in changed {
                let name = expression.attribute_names[placeholder].as_str();
                let own = [attribute::STEP_DOWN, attribute::NOMINATION, attribute::PAUSE, attribute::PAUSES];
                assert!(own.contains(&name), "{name} changes in {text}");
            }
        }
    }
}
