//! Formats durations as text for people, and converts them to milliseconds for JSON.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;

use super::store_time;

const MINUTE: f64 = 60.0;
const HOUR: f64 = 60.0 * MINUTE;
const DAY: f64 = 24.0 * HOUR;

/// Formats a duration in a unit that suits its size, such as `3.2 s` or `5 h`.
pub(crate) fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs_f64();
    match seconds {
        _ if seconds < 1.0 => format!("{:.0} ms", seconds * 1_000.0),
        _ if seconds < 2.0 * MINUTE => format!("{seconds:.1} s"),
        _ if seconds < 2.0 * HOUR => format!("{:.0} min", seconds / MINUTE),
        _ if seconds < 2.0 * DAY => format!("{:.0} h", seconds / HOUR),
        _ => format!("{:.0} d", seconds / DAY),
    }
}

/// Formats a lower bound, such as `at least 2 min`. It is rounded down, so that it stays true.
pub(crate) fn at_least(duration: Duration) -> String {
    let step = display_step_ms(duration);
    format!("at least {}", format_duration(Duration::from_millis(millis(duration) / step * step)))
}

/// Formats an upper bound, such as `at most 3 min`. It is rounded up, so that it stays true.
pub(crate) fn at_most(duration: Duration) -> String {
    let step = display_step_ms(duration);
    let rounded = millis(duration).div_ceil(step).saturating_mul(step);
    format!("at most {}", format_duration(Duration::from_millis(rounded)))
}

/// The milliseconds that the last digit of [`format_duration`] stands for.
fn display_step_ms(duration: Duration) -> u64 {
    let seconds = duration.as_secs_f64();
    match seconds {
        _ if seconds < 1.0 => 1,
        _ if seconds < 2.0 * MINUTE => 100,
        _ if seconds < 2.0 * HOUR => 60_000,
        _ if seconds < 2.0 * DAY => 3_600_000,
        _ => 86_400_000,
    }
}

/// Formats a duration for a display that updates continuously. It never shows milliseconds, which would flicker.
pub(crate) fn format_live_duration(duration: Duration) -> String {
    let seconds = duration.as_secs_f64();
    if seconds < 1.0 { format!("{seconds:.1} s") } else { format_duration(duration) }
}

pub(crate) fn ago(duration: Duration) -> String {
    format!("{} ago", format_duration(duration))
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The time from now, by DynamoDB's clock, until `time`. It is negative if `time` is in the past.
pub(crate) fn time_until(time: SystemTime) -> jiff::SignedDuration {
    Timestamp::try_from(time).unwrap_or(Timestamp::MAX).duration_since(store_time::now())
}

/// The milliseconds since an RFC 3339 timestamp, or `None` if the timestamp is invalid or in the future.
///
/// Use the result for display only, because the clock that wrote the timestamp may be wrong.
pub(crate) fn ms_since(time: &str) -> Option<u64> {
    store_time::age(time.parse().ok()?).map(millis)
}

pub(crate) fn ms_between(from: Timestamp, until: Timestamp) -> u64 {
    // The timestamps may come from different clocks, so a negative difference is possible. It counts as zero.
    until.duration_since(from).as_millis().max(0).try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_rounded_away_from_the_truth_in_each_unit() {
        for (ms, lower, upper) in [
            (999, "999 ms", "999 ms"),
            (3_260, "3.2 s", "3.3 s"),
            (119_950, "119.9 s", "2 min"),
            (121_000, "2 min", "3 min"),
            (10_700_000, "2 h", "3 h"),
            (180_000_000, "2 d", "3 d"),
        ] {
            assert_eq!(at_least(Duration::from_millis(ms)), format!("at least {lower}"));
            assert_eq!(at_most(Duration::from_millis(ms)), format!("at most {upper}"));
        }
    }

    #[test]
    fn durations_are_formatted_in_a_suitable_unit() {
        let texts = [0, 20, 3_240, 119_000, 600_000, 36_000_000, 864_000_000]
            .map(|ms| format_duration(Duration::from_millis(ms)));
        assert_eq!(texts, ["0 ms", "20 ms", "3.2 s", "119.0 s", "10 min", "10 h", "10 d"]);
        assert_eq!(
            [20, 960, 3_240].map(|ms| format_live_duration(Duration::from_millis(ms))),
            ["0.0 s", "1.0 s", "3.2 s"]
        );
    }
}
