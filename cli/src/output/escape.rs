//! Text of others, made harmless for a terminal.

use std::fmt::Write;

/// Whether a character controls the terminal, ends a line, or changes the direction or the look of other text.
fn is_harmful(c: char) -> bool {
    let is_format = |c| {
        matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}')
            || matches!(c, '\u{2060}'..='\u{206f}' | '\u{feff}')
    };
    c.is_control() || is_format(c)
}

/// One line of text, with such characters as `\u{1b}`.
pub(crate) fn escape(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        if is_harmful(c) { line.extend(c.escape_default()) } else { line.push(c) }
    }
    line
}

/// One word of a command that people paste into a shell.
pub(crate) fn shell_quote(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_alphanumeric() || "_-./:".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Serialized JSON, with such characters as `\u009b`. It means the same: they can only be inside of strings.
pub(super) fn escape_json(json: &str) -> String {
    let mut line = String::with_capacity(json.len());
    for c in json.chars() {
        if is_harmful(c) {
            // All of them have one unit. Writing to a string can't fail.
            _ = write!(line, "\\u{:04x}", u32::from(c));
        } else {
            line.push(c);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\u{1b}[2J\r\n\u{9b}31m\u{202e}\u{7f}ü";

    #[test]
    fn text_has_no_control_characters() {
        assert_eq!(escape(HOSTILE), r"a\u{1b}[2J\r\n\u{9b}31m\u{202e}\u{7f}ü");
    }

    #[test]
    fn escaped_json_keeps_its_meaning() {
        let json = escape_json(&serde_json::to_string(HOSTILE).unwrap());
        assert!(!json.chars().any(is_harmful), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), HOSTILE);
    }
}
