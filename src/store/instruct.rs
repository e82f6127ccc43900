//! The writes that carry the instructions of operators (R15).
//!
//! None of them changes the version, the lease or the release mark. Each has a condition, so that a copy that arrives
//! late changes nothing.
//!
//! Each write requires that the record exists, and beyond that:
//!
//! - A request to step down requires the fencing token of the term, no release and no earlier request.
//! - A nomination requires the same, and the version that was read.
//! - A nominee's acceptance requires the `id` of the nomination that it has read, no release and no earlier request.
//! - A pause requires that there is none, and that `pauseCount` is the number that was read, or is absent or damaged.
//! - The end of a pause requires the `id` of the pause that was read.
//!
//! A leader renews on the condition that there is no `stepDownRequest`. So it learns of a request from a refused
//! heartbeat, needs no read, and then renews without that condition. A claim requires that there is no `electionPause`,
//! and that `pauseCount` has not risen since the candidate read the record.

use aws_sdk_dynamodb::types::AttributeValue;

use super::client::Store;
use super::format::attribute;
use super::format::expression::{Expression, FEWER_PAUSES, string};
use super::format::fields::Written;
use super::format::instructions::to_value;
use super::format::key::Key;
use crate::error::Error;
use crate::protocol::{Instruction, Version};

/// An instruction, with what its condition needs.
#[derive(Debug, Clone)]
pub(crate) enum Instruct {
    /// The holder of this token is to step down.
    StepDown { fencing_token: u64, request: Instruction },
    /// This candidate is to lead after the holder of this token, who has written this version last.
    Nominate { fencing_token: u64, seen: Version, nomination: Instruction },
    /// A nominee accepts, and asks the holder to step down for it.
    Accept { nomination: String, request: Instruction },
    /// Takes back the nomination with this id, unless it was accepted.
    Withdraw { nomination: String },
    /// Nobody is to claim the record, which was paused so many times before. The holder of a token is to step down too.
    Pause { pauses: u64, pause: Instruction, step_down: Option<u64> },
    /// Ends the pause with this id.
    Resume { pause: String },
}

impl Expression {
    pub(super) fn instruct(instruct: &Instruct) -> Self {
        let mut this = Self::new();
        match instruct {
            Instruct::StepDown { fencing_token: token, request } => {
                this.holds(*token);
                this.instruction("#request", attribute::STEP_DOWN, request);
            }
            Instruct::Nominate { fencing_token: token, seen, nomination } => {
                this.holds(*token);
                // A copy of this write that arrives after the nomination was withdrawn must not nominate again.
                this.name("#version", attribute::VERSION);
                this.condition.push_str(" AND #version = :seen");
                this.values.insert(":seen".into(), string(seen.as_str()));
                this.instruction("#nomination", attribute::NOMINATION, nomination);
            }
            Instruct::Accept { nomination, request } => {
                this.has_id("#nomination", nomination);
                this.is_held();
                this.instruction("#request", attribute::STEP_DOWN, request);
                this.remove("#nomination", attribute::NOMINATION);
            }
            Instruct::Pause { pauses, pause, step_down } => {
                if let Some(token) = step_down {
                    this.holds(*token);
                    this.instruction("#request", attribute::STEP_DOWN, pause);
                    this.condition.push_str(" AND ");
                }
                this.name("#version", attribute::VERSION);
                this.condition.push_str("attribute_exists(#version) AND attribute_not_exists(#pause) AND ");
                if *pauses == 0 {
                    this.condition.push_str(FEWER_PAUSES);
                } else {
                    this.condition.push_str("#pauses = :before");
                    this.values.insert(":before".into(), AttributeValue::N(pauses.to_string()));
                }
                this.instruction("#pause", attribute::PAUSE, pause);
                // A copy of this write that arrives after the election was resumed must not pause it again.
                this.set(
                    "#pauses",
                    attribute::PAUSES,
                    ":pauses",
                    AttributeValue::N(pauses.wrapping_add(1).to_string()),
                );
            }
            Instruct::Withdraw { nomination } => {
                this.has_id("#nomination", nomination);
                this.remove("#nomination", attribute::NOMINATION);
            }
            Instruct::Resume { pause } => {
                this.has_id("#pause", pause);
                this.remove("#pause", attribute::PAUSE);
            }
        }
        this.finish();
        this
    }

    /// Requires that the instruction under this placeholder is the one that was read. One without an id is damaged.
    fn has_id(&mut self, placeholder: &str, id: &str) {
        if id.is_empty() {
            self.condition = format!("attribute_exists({placeholder})");
            return;
        }
        self.condition = format!("{placeholder}.#id = :id");
        self.name("#id", "id");
        self.values.insert(":id".into(), string(id));
    }

    /// Requires that the holder of this token still holds the record.
    fn holds(&mut self, token: u64) {
        self.name("#token", attribute::TOKEN);
        self.values.insert(":token".into(), AttributeValue::N(token.to_string()));
        self.condition.push_str("#token = :token");
        self.is_held();
    }

    /// Requires that somebody holds the record, who was not asked to step down yet.
    fn is_held(&mut self) {
        self.name("#released", attribute::RELEASED);
        self.name("#request", attribute::STEP_DOWN);
        self.condition.push_str(" AND attribute_not_exists(#released) AND attribute_not_exists(#request)");
    }

    fn instruction(&mut self, placeholder: &str, attribute: &str, instruction: &Instruction) {
        self.set(placeholder, attribute, &placeholder.replace('#', ":"), to_value(instruction));
    }
}

impl Store {
    /// Writes an instruction into a record, or returns the record as it is.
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
            for placeholder in expression.names.keys().chain(expression.values.keys()) {
                assert!(text.contains(placeholder.as_str()), "{placeholder} unused in {text}");
            }
            let changed = expression.update.split([' ', ',']).filter(|word| word.starts_with('#'));
            for placeholder in changed {
                let name = expression.names[placeholder].as_str();
                let own = [attribute::STEP_DOWN, attribute::NOMINATION, attribute::PAUSE, attribute::PAUSES];
                assert!(own.contains(&name), "{name} changes in {text}");
            }
        }
    }
}
