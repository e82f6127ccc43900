//! Summaries of measured values.

use serde::{Deserialize, Serialize};

pub(crate) const SECONDS_PER_HOUR: f64 = 3_600.0;

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) count: usize,
    pub(crate) min: f64,
    pub(crate) mean: f64,
    pub(crate) p50: f64,
    pub(crate) p90: f64,
    pub(crate) p99: f64,
    pub(crate) max: f64,
}

impl Summary {
    /// Summarizes the values. If there are none, all fields are 0, and only `count` is meaningful.
    pub(crate) fn of(values: &[f64]) -> Self {
        if values.is_empty() {
            return Self::default();
        }

        let sorted = sorted(values);
        let count = sorted.len();
        Self {
            count,
            min: sorted[0],
            mean: sorted.iter().sum::<f64>() / count as f64,
            p50: quantile(&sorted, 0.5),
            p90: quantile(&sorted, 0.9),
            p99: quantile(&sorted, 0.99),
            max: sorted[count - 1],
        }
    }
}

pub(crate) fn sorted(values: &[f64]) -> Vec<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted
}

/// The smallest value with at least this share of all values at or below it.
fn quantile(sorted: &[f64], share: f64) -> f64 {
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share of a length")]
    let rank = (share * sorted.len() as f64).ceil() as usize;
    sorted[rank.clamp(1, sorted.len()) - 1]
}

/// The seconds between two readings of a clock in nanoseconds. The result is negative if `to` is earlier than `from`.
pub(crate) fn seconds(from: u64, to: u64) -> f64 {
    let size = from.abs_diff(to) as f64 / 1e9;
    if to >= from { size } else { -size }
}

/// As `seconds`, in milliseconds.
pub(crate) fn milliseconds(from: u64, to: u64) -> f64 {
    seconds(from, to) * 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_measured_values() {
        let values: Vec<f64> = (1..=10).rev().map(f64::from).collect();

        let expected = Summary { count: 10, min: 1.0, mean: 5.5, p50: 5.0, p90: 9.0, p99: 10.0, max: 10.0 };
        assert_eq!(Summary::of(&values), expected);
    }

    #[test]
    fn summary_handles_single_value_and_no_values() {
        let expected = Summary { count: 1, min: -2.0, mean: -2.0, p50: -2.0, p90: -2.0, p99: -2.0, max: -2.0 };
        assert_eq!(Summary::of(&[-2.0]), expected);
        assert_eq!(Summary::of(&[]).count, 0);
    }

    #[test]
    fn elapsed_seconds_can_be_negative() {
        assert_eq!(seconds(1_000_000_000, 3_500_000_000), 2.5);
        assert_eq!(seconds(3_500_000_000, 1_000_000_000), -2.5);
    }
}
