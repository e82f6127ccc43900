//! Reads and checks the instructions of operators in a record (R15).

use std::sync::Arc;

use aws_sdk_dynamodb::types::AttributeValue;

use super::attribute::{self, Item};
use crate::error::{Error, ErrorKind};
use crate::protocol::{Instruction, Instructions};
use crate::store::error_text::breaks_a_line;

/// The longest text in an instruction, in bytes. A record with three such texts still costs only one write unit.
const MAX_TEXT: usize = 256;

/// Refuses texts that are too long for a record, or that would garble a log.
pub(crate) fn check_instruction(instruction: &Instruction) -> Result<(), Error> {
    let texts = [
        ("the operator's name", Some(&instruction.by)),
        ("the reason", instruction.reason.as_ref()),
        ("the candidate's name", instruction.candidate.as_ref()),
    ];

    for (what, text) in texts {
        if let Some(text) = text {
            check_text(what, text)?;
        }
    }
    Ok(())
}

/// Refuses a text that is empty or too long, or that would garble a log. `what` names the text in the error message.
pub(crate) fn check_text(what: &str, text: &str) -> Result<(), Error> {
    let problem = match text {
        "" => "is empty",
        text if text.len() > MAX_TEXT => "is longer than 256 bytes",
        text if text.chars().any(breaks_a_line) => "has control or direction characters",
        _ => return Ok(()),
    };
    Err(Error::new(ErrorKind::InvalidInput, format!("{what} {problem}: use a short text in one line")))
}

/// Encodes an instruction as a DynamoDB map.
pub(in crate::store) fn to_value(instruction: &Instruction) -> AttributeValue {
    let texts = [
        ("id", Some(&instruction.id)),
        ("by", Some(&instruction.by)),
        ("reason", instruction.reason.as_ref()),
        ("at", Some(&instruction.at)),
        ("candidate", instruction.candidate.as_ref()),
    ];

    let mut fields = Item::new();
    for (name, text) in texts {
        if let Some(text) = text {
            fields.insert(name.to_owned(), AttributeValue::S(text.clone()));
        }
    }
    if instruction.at_once {
        fields.insert("atOnce".to_owned(), AttributeValue::Bool(true));
    }
    AttributeValue::M(fields)
}

/// Decodes the instruction in one attribute. An instruction is in force whenever its attribute is present, so
/// unreadable fields get default values.
fn instruction(item: &Item, attribute: &str) -> Option<Instruction> {
    let fields = item.get(attribute)?.as_m().ok();
    let text = |name: &str| fields?.get(name)?.as_s().ok().cloned();

    Some(Instruction {
        id: text("id").unwrap_or_default(),
        by: text("by").unwrap_or_default(),
        reason: text("reason"),
        at: text("at").unwrap_or_default(),
        candidate: text("candidate"),
        at_once: fields.is_some_and(|fields| fields.get("atOnce") == Some(&AttributeValue::Bool(true))),
    })
}

/// Reads how many times the record was paused. `None` if the count is absent or unreadable.
fn pauses(item: &Item) -> Option<u64> {
    let digits = item.get(attribute::PAUSES)?.as_n().ok()?;
    if let Ok(count) = digits.parse() {
        return Some(count);
    }

    // The count is fractional, negative or too large. If it is at least 1, it could make the condition of every claim
    // fail. Such a count is read as `u64::MAX`, for which a claim's condition does not check the count.
    let count: f64 = digits.parse().ok()?;
    if count >= 1.0 { Some(u64::MAX) } else { None }
}

/// All instructions in a record, if there are any.
pub(in crate::store) fn instructions(item: &Item) -> Option<Arc<Instructions>> {
    let all = Instructions {
        step_down: instruction(item, attribute::STEP_DOWN),
        nomination: instruction(item, attribute::NOMINATION),
        pause: instruction(item, attribute::PAUSE),
        pauses: pauses(item).unwrap_or_default(),
    };
    if all == Instructions::default() { None } else { Some(Arc::new(all)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Instruction {
        let (id, by, at) = ("1".into(), "alice".into(), "2026-12-24T03:00:00Z".into());
        Instruction { id, by, at, reason: Some("upgrade".into()), candidate: Some("web-3".into()), at_once: true }
    }

    #[test]
    fn instructions_are_read_as_written_or_by_presence() {
        let item: Item = [(attribute::STEP_DOWN.to_owned(), to_value(&example()))].into();
        assert_eq!(instructions(&item).unwrap().step_down, Some(example()));
        let odd: Item = [(attribute::PAUSE.to_owned(), AttributeValue::Bool(false))].into();
        assert_eq!(instructions(&odd).unwrap().pause, Some(Instruction::default()), "only the presence counts");
        assert!(instructions(&Item::new()).is_none());
    }

    #[test]
    fn texts_that_do_not_fit_are_refused() {
        check_instruction(&example()).unwrap();
        for by in [String::new(), "a".repeat(257), "two\nlines".into()] {
            let error = check_instruction(&Instruction { by, ..example() }).unwrap_err();
            assert!(error.to_string().contains("operator's name"), "{error}");
        }
    }
}
