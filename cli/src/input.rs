//! Parses option values and environment variables, and accepts the variations that users commonly write.

use std::time::Duration;

use axum::http::Uri;
use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Args, Command};

use crate::output::{format_duration, warn};

/// Durations are capped at 100 years, so that the sum of a few durations still fits into 64 bits of nanoseconds.
const MAX_DURATION: Duration = Duration::from_secs(100 * 366 * 24 * 60 * 60);

/// The maximum number of slots of a lock. The library has the same limit.
pub(crate) const MAX_SLOTS: u8 = 64;

/// Relaxes the parsing of all options of all subcommands: an empty environment variable counts as unset, choices are
/// case-insensitive, and values such as `1` or `yes` set a flag.
pub(crate) fn lenient(command: Command) -> Command {
    let relax = |mut option: Arg| {
        let variable = option.get_env().and_then(std::env::var_os);
        if variable.is_some_and(|value| value.as_encoded_bytes().trim_ascii().is_empty()) {
            option = option.env(None);
        }

        match option.get_action() {
            ArgAction::SetTrue => option.value_parser(BoolishValueParser::new()),
            ArgAction::Set => option.ignore_case(true),
            _ => option,
        }
    };
    command.mut_args(relax).mut_subcommands(lenient)
}

// `--name` is accepted in place of the positional argument, because users know that option from `run`.
#[derive(Debug, Args)]
pub(crate) struct Name {
    /// The name of the election or lock.
    #[arg(required_unless_present = "named")]
    name: Option<String>,
    /// The same as NAME.
    #[arg(long = "name", value_name = "NAME", conflicts_with = "name")]
    named: Option<String>,
}

impl Name {
    pub(crate) fn as_str(&self) -> &str {
        self.name.as_deref().or(self.named.as_deref()).unwrap_or_default()
    }
}

/// Parses a duration such as `30s`, `1h 30m` or `0.5`. A number without a unit means seconds, as for `sleep` and
/// `flock`. Warns if such a number was probably meant as milliseconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let duration = duration_without_unit_hint(text)?;
    if let Ok(number) = text.trim().parse()
        && looks_like_milliseconds(number)
    {
        warn(format_args!(
            "{number} means {number} seconds, which is {}; write {number}ms or {number}s",
            format_duration(duration)
        ));
    }
    Ok(duration)
}

/// Guesses the unit that the user meant. Large numbers of seconds are usually whole minutes, such as 3600, whereas
/// numbers of milliseconds are usually multiples of 500, such as 1500 or 30000.
fn looks_like_milliseconds(number: u64) -> bool {
    number >= 500 && (number.is_multiple_of(500) || !number.is_multiple_of(60))
}

/// Like [`duration`], but without the warning about milliseconds, which an HTTP client would trigger with each request.
pub(crate) fn duration_without_unit_hint(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let exact = humantime::parse_duration(text);
    if exact.is_ok() && text.contains('M') {
        warn(format_args!("in {text}, M means months; write m for minutes"));
    }

    let unit = if text.parse::<f64>().is_ok() { "s" } else { "" };
    let parsed = exact.or_else(|_| humantime::parse_duration(&(text.to_lowercase() + unit)));
    match parsed {
        // A very long duration is capped instead of refused, because users write `1000y` to mean "never".
        Ok(duration) if duration <= MAX_DURATION * 10_000 => Ok(duration.min(MAX_DURATION)),
        Ok(_) | Err(humantime::DurationError::NumberOverflow) => Err("the limit is a million years".to_owned()),
        Err(_) => Err("use a form such as 500ms, 30s, 5m or 1h".to_owned()),
    }
}

/// Parses a name that must not be empty. Surrounding white space is trimmed, such as the carriage return from an
/// environment file with Windows line ends.
pub(crate) fn word(text: &str) -> Result<String, String> {
    let word = text.trim();
    if word.is_empty() { Err("it is empty".to_owned()) } else { Ok(word.to_owned()) }
}

/// Parses the number of a lock's slots, which is how many processes may hold the lock concurrently.
pub(crate) fn slots(text: &str) -> Result<u8, String> {
    match text.trim().parse() {
        Ok(slots @ 1..=MAX_SLOTS) => Ok(slots),
        _ => Err(format!("use a number from 1 to {MAX_SLOTS}")),
    }
}

/// Returns the record key of each slot of a lock, in order. A lock without slots has its name as its only key.
pub(crate) fn slot_keys(name: &str, slots: Option<u8>) -> Vec<String> {
    match slots {
        // An empty name gets no slot number, because `/0` would pass the later check that refuses empty keys.
        Some(slots) if !name.is_empty() => (0..slots).map(|slot| format!("{name}/{slot}")).collect(),
        _ => vec![name.to_owned()],
    }
}

/// Parses an AWS region, and converts it to lower case. Text that is no region name is kept unchanged, because the
/// region in an IAM policy may be `*` or a template's placeholder.
pub(crate) fn region(text: &str) -> Result<String, String> {
    let word = word(text)?;
    Ok(if is_region(&word) { word.to_lowercase() } else { word })
}

pub(crate) fn is_region(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// Warns of environment variables that end with a carriage return, which invisibly changes a path or a key. The value
/// is not trimmed, because all other replicas may be using the untrimmed value.
pub(crate) fn warn_of_carriage_returns() {
    for (name, value) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"DYNAMO_ELECTOR_") && value.as_encoded_bytes().ends_with(b"\r") {
            warn(format_args!("{} ends with a carriage return; use Unix line ends", name.display()));
        }
    }
}

/// Parses an endpoint URL. The scheme may be omitted only for localhost, so that a remote host is never reached
/// without TLS by accident.
pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    let text = text.trim();
    let uri = text.parse::<Uri>().unwrap_or_default();
    match (uri.scheme_str(), uri.host()) {
        (Some("http" | "https"), Some(_)) => Ok(text.to_owned()),
        (None, Some("localhost" | "127.0.0.1" | "[::1]")) => Ok(format!("http://{text}")),
        _ => Err("use a URL that begins with https:// or http://".to_owned()),
    }
}

/// Decodes a text file as UTF-8, or as its byte order mark says, which some editors and PowerShell write. Invalid bytes
/// become [`char::REPLACEMENT_CHARACTER`].
pub(crate) fn text(bytes: &[u8]) -> String {
    let (text, encoding, _) = encoding_rs::UTF_8.decode(bytes);
    let mut text = text.into_owned();

    // `echo >> FILE` appends a single byte. In UTF-16 that is half a character, and no part of the text.
    if encoding != encoding_rs::UTF_8 && !bytes.len().is_multiple_of(2) {
        text.pop();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_their_usual_meaning() {
        for (text, millis) in
            [("30", 30_000), ("0.5", 500), (" 2S ", 2_000), ("5 MIN", 300_000), ("20MS", 20), ("0", 0)]
        {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "-1", "1,5s", "inf", "2000000y", "1m30", "99999999999999999999s"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
