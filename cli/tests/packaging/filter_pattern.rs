//! The patterns of CloudWatch's metric filters.

use serde_json::Value;

/// Whether CloudWatch would count this line. It knows only the syntax that the stack uses.
pub(crate) fn matches(pattern: &str, line: &Value) -> bool {
    let is_outside_parentheses =
        |at: &usize| pattern[..*at].matches('(').count() == pattern[..*at].matches(')').count();
    let split = |operator: &str| {
        let at = pattern.match_indices(operator).map(|(at, _)| at).find(is_outside_parentheses)?;
        Some((matches(&pattern[..at], line), matches(&pattern[at + operator.len()..], line)))
    };
    if let Some((left, right)) = split(" || ") {
        return left || right;
    }
    if let Some((left, right)) = split(" && ") {
        return left && right;
    }
    match pattern.split(' ').collect::<Vec<_>>()[..] {
        _ if pattern.starts_with('(') => matches(&pattern[1..pattern.len() - 1], line),
        [field, "=", r#""*""#] => line[&field[2..]].is_string(),
        [field, "=", text] => line[&field[2..]] == text.trim_matches('"'),
        [field, ">", "0"] => line[&field[2..]].as_f64() > Some(0.0),
        [field, ">=", "1"] => line[&field[2..]].as_f64() >= Some(1.0),
        _ => panic!("{pattern}"),
    }
}
