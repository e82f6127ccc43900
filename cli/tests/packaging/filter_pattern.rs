//! Evaluates the patterns of CloudWatch's metric filters.

use serde_json::Value;

/// Whether CloudWatch would count this line of a JSON log. Only the syntax that the CloudFormation template uses is
/// supported.
pub(crate) fn matches(pattern: &str, line: &Value) -> bool {
    // Both operands are always evaluated, so that unsupported syntax fails whatever the line is.
    if let Some(operands) = split_outside_parentheses(pattern, " || ") {
        return operands.map(|operand| matches(operand, line)).contains(&true);
    }
    if let Some(operands) = split_outside_parentheses(pattern, " && ") {
        return operands.map(|operand| matches(operand, line)) == [true, true];
    }
    if pattern.starts_with('(') {
        return matches(&pattern[1..pattern.len() - 1], line);
    }

    let field = |selector: &str| &line[selector.strip_prefix("$.").unwrap()];
    match pattern.split(' ').collect::<Vec<_>>()[..] {
        [selector, "=", r#""*""#] => field(selector).is_string(),
        [selector, "=", text] => field(selector) == text.trim_matches('"'),
        [selector, ">", "0"] => field(selector).as_f64() > Some(0.0),
        [selector, ">=", "1"] => field(selector).as_f64() >= Some(1.0),
        _ => panic!("unsupported syntax: {pattern}"),
    }
}

/// The operands of the first `operator` that is not between parentheses.
fn split_outside_parentheses<'a>(pattern: &'a str, operator: &str) -> Option<[&'a str; 2]> {
    for (at, _) in pattern.match_indices(operator) {
        let left = &pattern[..at];
        if left.matches('(').count() == left.matches(')').count() {
            return Some([left, &pattern[at + operator.len()..]]);
        }
    }
    None
}
