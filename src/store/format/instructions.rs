//! Reads and checks the instructions of operators in a record (R15).

use std::collections::HashMap;
use std::sync::Arc;

use aws_sdk_dynamodb::types::AttributeValue;

use super::attribute::{self, Item};
use crate::error::{Error, ErrorKind};
use crate::protocol::{Instruction, Instructions};
use crate::store::error_text::breaks_a_line;

/// Texts of an instruction are at most this long, in bytes. With three of them, a record still uses one write unit.
const MAX_TEXT: usize = 256;

/// Refuses texts that are too long for a record, or that would garble a log.
pub(crate) fn check_instruction(instruction: &Instruction) -> Result<(), Error> {
    let texts = [
        ("the operator's name", Some(&instruction.by)),
        ("the reason", instruction.reason.as_ref()),
        ("the candidate's name", instruction.candidate.as_ref()),
    ];
    texts.into_iter().filter_map(|(what, text)| Some((what, text?))).try_for_each(|(what, text)| check_text(what, text))
}

/// The same for one text. `what` says whose it is.
pub(crate) fn check_text(what: &str, text: &str) -> Result<(), Error> {
    let problem = match text {
        "" => "is empty",
        text if text.len() > MAX_TEXT => "is longer than 256 bytes",
        text if text.chars().any(breaks_a_line) => "has control or direction characters",
        _ => return Ok(()),
    };
    Err(Error::new(ErrorKind::InvalidInput, format!("{what} {problem}: use a short text in one line")))
}

pub(in crate::store) fn to_value(instruction: &Instruction) -> AttributeValue {
    let texts = [
        ("id", Some(&instruction.id)),
        ("by", Some(&instruction.by)),
        ("reason", instruction.reason.as_ref()),
        ("at", Some(&instruction.at)),
        ("candidate", instruction.candidate.as_ref()),
    ];
    let texts = texts.into_iter().filter_map(|(name, text)| Some((name.to_owned(), AttributeValue::S(text?.clone()))));
    let at_once = instruction.at_once.then(|| ("atOnce".to_owned(), AttributeValue::Bool(true)));
    AttributeValue::M(texts.chain(at_once).collect())
}

/// The instruction in this attribute. Its presence counts, so what is unreadable in it is left out.
fn instruction(item: &Item, attribute: &str) -> Option<Instruction> {
    let fields = item.get(attribute)?.as_m().ok();
    let text = |name: &str| fields.and_then(|fields: &HashMap<_, _>| fields.get(name)?.as_s().ok()).cloned();
    Some(Instruction {
        id: text("id").unwrap_or_default(),
        by: text("by").unwrap_or_default(),
        reason: text("reason"),
        at: text("at").unwrap_or_default(),
        candidate: text("candidate"),
        at_once: fields.is_some_and(|fields| fields.get("atOnce") == Some(&AttributeValue::Bool(true))),
    })
}

/// A fraction or an overlarge number counts as the largest, with which a claim's condition omits the count.
fn pauses(item: &Item) -> Option<u64> {
    let count = item.get(attribute::PAUSES)?.as_n().ok()?;
    count.parse().ok().or_else(|| (count.parse::<f64>().ok()? >= 1.0).then_some(u64::MAX))
}

/// All instructions in a record, if there are any.
pub(in crate::store) fn instructions(item: &Item) -> Option<Arc<Instructions>> {
    let all = Instructions {
        step_down: instruction(item, attribute::STEP_DOWN),
        nomination: instruction(item, attribute::NOMINATION),
        pause: instruction(item, attribute::PAUSE),
        pauses: pauses(item).unwrap_or_default(),
    };
    (all != Instructions::default()).then(|| Arc::new(all))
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
