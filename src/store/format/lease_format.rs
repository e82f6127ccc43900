//! The formats of durations in the record: Go's text, or Java's milliseconds.

use std::time::Duration;

/// The text format of the record's `leaseDuration`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum LeaseFormat {
    /// Go's text for a `time.Duration`, like `10s`. The Go client dynamolock reads and writes it.
    #[default]
    GoDuration,
    /// A number of milliseconds, like `10000`. Amazon's Java client reads and writes it.
    Milliseconds,
}

impl LeaseFormat {
    pub(crate) fn format(self, duration: Duration) -> String {
        match self {
            Self::GoDuration => format_go(duration),
            Self::Milliseconds => duration.as_millis().to_string(),
        }
    }
}

// The units of a duration, in nanoseconds.
const NANO: u128 = 1;
const MICRO: u128 = 1_000;
const MILLI: u128 = 1_000_000;
const SECOND: u128 = 1_000_000_000;
const MINUTE: u128 = 60 * SECOND;
const HOUR: u128 = 60 * MINUTE;

/// The longest duration in Go's format, because Go counts nanoseconds in a signed 64-bit integer.
const MAX_NANOS: u128 = i64::MAX as u128;

/// Reads a duration in either format. `None` for any text that neither client writes or accepts.
pub(crate) fn parse(text: &str) -> Option<(Duration, LeaseFormat)> {
    // A text of only digits is in Java's format. Go accepts no number without a unit except "0", which means the same
    // in both formats.
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        let millis: u64 = text.parse().ok()?;
        return Some((Duration::from_millis(millis), LeaseFormat::Milliseconds));
    }

    let duration = parse_go(text)?;
    Some((duration, LeaseFormat::GoDuration))
}

/// Parses a sequence of numbers with units, such as `1m30.5s`. Accepts what Go documents for `time.ParseDuration`,
/// except for negative values.
fn parse_go(text: &str) -> Option<Duration> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest.is_empty() {
        return None;
    }
    if rest == "0" {
        return Some(Duration::ZERO);
    }

    let mut total_nanos = 0_u128;
    while !rest.is_empty() {
        let (whole, after_whole) = split_digits(rest);
        let (fraction, after_number) = match after_whole.strip_prefix('.') {
            Some(after_point) => split_digits(after_point),
            None => ("", after_whole),
        };
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let (unit, after_unit) = split_unit(after_number)?;

        let nanos = to_nanos(whole, fraction, unit)?;
        total_nanos = total_nanos.checked_add(nanos)?;
        if total_nanos > MAX_NANOS {
            return None;
        }
        rest = after_unit;
    }

    u64::try_from(total_nanos).ok().map(Duration::from_nanos)
}

/// Splits a text into its leading digits and the rest.
fn split_digits(text: &str) -> (&str, &str) {
    let end = text.bytes().position(|byte| !byte.is_ascii_digit()).unwrap_or(text.len());
    text.split_at(end)
}

/// Splits a text into its leading unit, in nanoseconds, and the rest.
fn split_unit(text: &str) -> Option<(u128, &str)> {
    // Longer names come first, so that "ms" is not read as "m". Unicode has two characters for the micro sign.
    const UNITS: [(&str, u128); 8] = [
        ("ns", NANO),
        ("us", MICRO),
        ("\u{b5}s", MICRO),
        ("\u{3bc}s", MICRO),
        ("ms", MILLI),
        ("s", SECOND),
        ("m", MINUTE),
        ("h", HOUR),
    ];

    UNITS.iter().find_map(|(name, nanos)| text.strip_prefix(name).map(|rest| (*nanos, rest)))
}

/// Converts the decimal number `whole.fraction` of the given `unit` to nanoseconds. `None` on overflow.
fn to_nanos(whole: &str, fraction: &str, unit: u128) -> Option<u128> {
    let whole: u128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };

    // Digits after the 18th are worth less than a nanosecond, whatever the unit.
    let fraction = &fraction[..fraction.len().min(18)];
    let numerator: u128 = if fraction.is_empty() { 0 } else { fraction.parse().ok()? };
    let denominator = 10_u128.pow(u32::try_from(fraction.len()).ok()?);

    whole.checked_mul(unit)?.checked_add(numerator * unit / denominator)
}

/// Formats a duration exactly as Go's `Duration.String` does.
fn format_go(duration: Duration) -> String {
    let nanos = duration.as_nanos().min(MAX_NANOS);
    if nanos == 0 {
        return "0s".into();
    }

    if nanos < SECOND {
        let (unit, name) = match nanos {
            ..MICRO => (NANO, "ns"),
            MICRO..MILLI => (MICRO, "\u{b5}s"),
            _ => (MILLI, "ms"),
        };
        return format!("{}{name}", decimal(nanos, unit));
    }

    let hours = nanos / HOUR;
    let minutes = nanos % HOUR / MINUTE;
    let seconds = decimal(nanos % MINUTE, SECOND);
    if hours > 0 {
        format!("{hours}h{minutes}m{seconds}s")
    } else if minutes > 0 {
        format!("{minutes}m{seconds}s")
    } else {
        format!("{seconds}s")
    }
}

/// Formats `nanos / unit` as a decimal number without trailing zeros.
fn decimal(nanos: u128, unit: u128) -> String {
    let whole = nanos / unit;
    let rest = nanos % unit;
    if rest == 0 {
        return whole.to_string();
    }

    let width = unit.ilog10() as usize;
    let fraction = format!("{rest:0width$}");
    format!("{whole}.{}", fraction.trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Texts that Go writes, with their values in nanoseconds.
    const GOLDEN: [(&str, u64); 13] = [
        ("0s", 0),
        ("1ns", 1),
        ("1.5µs", 1_500),
        ("1.5ms", 1_500_000),
        ("500ms", 500_000_000),
        ("1.5s", 1_500_000_000),
        ("20s", 20_000_000_000),
        ("1m0s", 60_000_000_000),
        ("1m30s", 90_000_000_000),
        ("1m30.5s", 90_500_000_000),
        ("1h0m0s", 3_600_000_000_000),
        ("36h0m5s", 129_605_000_000_000),
        ("2562047h47m16.854775807s", 9_223_372_036_854_775_807),
    ];

    #[test]
    fn go_duration_texts_match_golden_values() {
        for (text, nanos) in GOLDEN {
            let duration = Duration::from_nanos(nanos);
            assert_eq!(format_go(duration), text);
            assert_eq!(parse(text), Some((duration, LeaseFormat::GoDuration)), "{text}");
        }
    }

    #[test]
    fn alternative_duration_spellings_are_parsed() {
        let millis = |millis| Some(Duration::from_millis(millis));
        for (text, expected) in [
            ("0", millis(0)),
            ("+20s", millis(20_000)),
            ("1m", millis(60_000)),
            (".5s", millis(500)),
            ("5.s", millis(5_000)),
            ("1us", Some(Duration::from_micros(1))),
            ("1μs", Some(Duration::from_micros(1))),
        ] {
            assert_eq!(parse(text).map(|(duration, _)| duration), expected, "{text}");
        }
        assert_eq!(parse("10000"), Some((Duration::from_secs(10), LeaseFormat::Milliseconds)));
    }

    #[test]
    fn invalid_duration_texts_are_rejected() {
        for text in
            ["1d", "20 s", "20S", "3000000h", "", "-5s", "+", ".s", "s", "1.5", "١s", "1m-1s", "99999999999999999999"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn every_duration_round_trips_through_go_text(nanos in 0..=i64::MAX.unsigned_abs()) {
            let duration = Duration::from_nanos(nanos);
            prop_assert_eq!(parse_go(&format_go(duration)), Some(duration));
        }

        #[test]
        fn duration_parser_never_panics_on_any_text(text in any::<String>()) {
            let _ = parse(&text);
        }

        #[test]
        fn duration_parser_never_panics_on_duration_characters(text in "[0-9.+hmsnuµμ-]{0,24}") {
            let _ = parse(&text);
        }
    }
}
