//! Escapes untrusted text, such as names from records, so that it is safe to print in a terminal or paste into a shell.

use std::fmt::Write;

/// Whether the character can control the terminal, end a line, or change the direction or appearance of nearby text.
fn is_harmful(c: char) -> bool {
    let is_format_character = matches!(
        c,
        '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
    );
    c.is_control() || is_format_character
}

/// Replaces control and Unicode format characters with Rust escapes such as `\u{1b}`. The result is a single line.
pub(crate) fn escape(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        if is_harmful(c) {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
    }
    line
}

/// Cuts a message off after the name of the header that carries the AWS session token. A refusal of a signature repeats
/// the signed headers.
pub(crate) fn without_session_token(message: &str) -> String {
    const HEADER: &str = "x-amz-security-token";

    match message.to_ascii_lowercase().find(HEADER) {
        Some(start) => format!("{}…", &message[..start + HEADER.len()]),
        None => message.to_owned(),
    }
}

/// Removes only the value of each such header, so that a whole line of the log stays valid JSON and keeps its end.
pub(super) fn mask_session_tokens(line: &str) -> String {
    const HEADER: &str = "x-amz-security-token:";
    let is_of_token = |c: char| c.is_ascii_alphanumeric() || "+/=%._-".contains(c);

    let mut masked = String::with_capacity(line.len());
    let mut rest = line;
    while let Some(start) = rest.to_ascii_lowercase().find(HEADER) {
        let (before_token, from_token) = rest.split_at(start + HEADER.len());
        masked.push_str(before_token);
        masked.push('…');
        rest = from_token.trim_start_matches(' ').trim_start_matches(is_of_token);
    }
    masked + rest
}

/// Removes the user and the password from a URL, which may be malformed.
pub(crate) fn without_password(url: &str) -> String {
    let Some((before, host)) = url.rsplit_once('@') else { return url.to_owned() };
    match before.split_once("://") {
        Some((scheme, _)) => format!("{scheme}://{host}"),
        None => host.to_owned(),
    }
}

/// Quotes `word` if necessary, so that a shell reads it as one literal argument.
pub(crate) fn shell_quote(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_alphanumeric() || "_-./:".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Replaces control and Unicode format characters in compact JSON with escapes such as `\u009b`. The JSON keeps its
/// meaning, because these characters can only occur inside its strings.
pub(super) fn escape_json(json: &str) -> String {
    let mut line = String::with_capacity(json.len());
    for c in json.chars() {
        if is_harmful(c) {
            // Each of these characters is a single UTF-16 code unit, so one `\u` escape is enough.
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
    fn each_session_token_is_masked_and_the_rest_of_the_line_stays() {
        let line = r#"{"e":"ü x-amz-security-token:Ab+/9==\nx-amz-security-token;x X-Amz-Security-Token: Cd"}"#;
        let masked = r#"{"e":"ü x-amz-security-token:…\nx-amz-security-token;x X-Amz-Security-Token:…"}"#;
        assert_eq!(mask_session_tokens(line), masked);
    }

    #[test]
    fn control_characters_and_bidi_overrides_are_escaped() {
        assert_eq!(escape(HOSTILE), r"a\u{1b}[2J\r\n\u{9b}31m\u{202e}\u{7f}ü");
    }

    #[test]
    fn escaped_json_keeps_its_meaning() {
        let json = escape_json(&serde_json::to_string(HOSTILE).unwrap());
        assert!(!json.chars().any(is_harmful), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), HOSTILE);
    }
}
