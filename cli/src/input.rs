//! Options and variables as people write them.

use std::time::Duration;

use axum::http::Uri;
use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Args, Command};

use crate::output::{format_duration, warn};

/// Sums of a few such durations still fit into 64 bits of nanoseconds.
const LONGEST: Duration = Duration::from_secs(100 * 366 * 24 * 60 * 60);

/// The library has the same limit.
pub(crate) const MAX_SLOTS: u8 = 64;

/// For all options of all verbs: an empty variable is unset, choices have any case, and `1` or `yes` sets a flag.
pub(crate) fn lenient(command: Command) -> Command {
    let option = |option: Arg| {
        let variable = option.get_env().and_then(std::env::var_os);
        let option = match variable {
            Some(value) if value.as_encoded_bytes().trim_ascii().is_empty() => option.env(None),
            _ => option,
        };
        match option.get_action() {
            ArgAction::SetTrue => option.value_parser(BoolishValueParser::new()),
            ArgAction::Set => option.ignore_case(true),
            _ => option,
        }
    };
    command.mut_args(option).mut_subcommands(lenient)
}

// `run` has `--name`, so people write it for the other verbs too.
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

/// Such as `30s`, `1h 30m` or `0.5`: a number alone counts seconds, as for `sleep` and `flock`.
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

/// Long times in seconds are whole minutes, such as 3600. Times in milliseconds are round, such as 1500 or 30000.
fn looks_like_milliseconds(number: u64) -> bool {
    number >= 500 && (number.is_multiple_of(500) || !number.is_multiple_of(60))
}

/// The same without a warning about the unit, for programs that send a duration with each request.
pub(crate) fn duration_without_unit_hint(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let exact = humantime::parse_duration(text);
    if exact.is_ok() && text.contains('M') {
        warn(format_args!("in {text}, M means months; write m for minutes"));
    }
    let unit = if text.parse::<f64>().is_ok() { "s" } else { "" };
    match exact.or_else(|_| humantime::parse_duration(&(text.to_lowercase() + unit))) {
        // People write 1000y for "never".
        Ok(duration) if duration <= LONGEST * 10_000 => Ok(duration.min(LONGEST)),
        Ok(_) | Err(humantime::DurationError::NumberOverflow) => Err("the limit is a million years".to_owned()),
        Err(_) => Err("use a form such as 500ms, 30s, 5m or 1h".to_owned()),
    }
}

/// A name that can't begin or end with white space, such as the carriage return of a file of variables.
pub(crate) fn word(text: &str) -> Result<String, String> {
    Some(text.trim().to_owned()).filter(|word| !word.is_empty()).ok_or_else(|| "it is empty".to_owned())
}

/// The number of locks of which any one will do.
pub(crate) fn slots(text: &str) -> Result<u8, String> {
    text.trim()
        .parse()
        .ok()
        .filter(|slots| (1..=MAX_SLOTS).contains(slots))
        .ok_or_else(|| format!("use a number from 1 to {MAX_SLOTS}"))
}

/// The keys of the slots of a lock, in their order. Without slots, the name is the key.
pub(crate) fn slot_keys(name: &str, slots: Option<u8>) -> Vec<String> {
    // An empty name is refused as a key. With a slot's number behind it, it would pass for one.
    let slots = slots.filter(|_| !name.is_empty());
    slots.map_or_else(|| vec![name.to_owned()], |slots| (0..slots).map(|slot| format!("{name}/{slot}")).collect())
}

/// Other texts stay as they are: a policy may have `*` or the placeholder of a template.
pub(crate) fn region(text: &str) -> Result<String, String> {
    word(text).map(|word| if is_region(&word) { word.to_lowercase() } else { word })
}

pub(crate) fn is_region(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// A path or key with this invisible end is another one. It is not trimmed, since all replicas may share it.
pub(crate) fn warn_of_carriage_returns() {
    for (name, value) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"DYNAMO_ELECTOR_") && value.as_encoded_bytes().ends_with(b"\r") {
            warn(format_args!("{} ends with a carriage return; use Unix line ends", name.display()));
        }
    }
}

/// Only this machine is reached without TLS unless the URL asks for that.
pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    let text = text.trim();
    let uri = text.parse::<Uri>().unwrap_or_default();
    match (uri.scheme_str(), uri.host()) {
        (Some("http" | "https"), Some(_)) => Ok(text.to_owned()),
        (None, Some("localhost" | "127.0.0.1" | "[::1]")) => Ok(format!("http://{text}")),
        _ => Err("use a URL that begins with https:// or http://".to_owned()),
    }
}

/// The text of a file, also with a byte order mark or in UTF-16, as editors and PowerShell save it.
pub(crate) fn text(bytes: &[u8]) -> Option<String> {
    let wide = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        char::decode_utf16(rest.as_chunks().0.iter().copied().map(unit)).map(Result::ok).collect()
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok(),
    }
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
