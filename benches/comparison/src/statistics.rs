//! Summaries of measured values.

use serde::{Deserialize, Serialize};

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
    /// Without values, the count is 0 and the other fields are 0 without a meaning.
    pub(crate) fn of(values: &[f64]) -> Self {
        let sorted = sorted(values);
        let (Some(min), Some(max)) = (sorted.first().copied(), sorted.last().copied()) else { return Self::default() };
        let count = sorted.len();
        let at = |share: f64| rank(&sorted, share);
        let mean = sorted.iter().sum::<f64>() / count as f64;
        Self { count, min, mean, p50: at(0.5), p90: at(0.9), p99: at(0.99), max }
    }
}

pub(crate) fn sorted(values: &[f64]) -> Vec<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted
}

/// The smallest value with at least this share of all values at or below it.
fn rank(sorted: &[f64], share: f64) -> f64 {
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share of a length")]
    let index = (share * sorted.len() as f64).ceil() as usize;
    sorted[index.clamp(1, sorted.len()) - 1]
}

/// Seconds from `from` to `to`, negative if `to` is earlier.
pub(crate) fn seconds(from: u64, to: u64) -> f64 {
    let size = from.abs_diff(to) as f64 / 1e9;
    if to >= from { size } else { -size }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_measured_values() {
        let values: Vec<f64> = (1..=10).rev().map(f64::from).collect();
        let summary = Summary::of(&values);
        let Summary { count, min, mean, p50, p90, p99, max } = summary;
        assert_eq!((count, min, mean, p50, p90, p99, max), (10, 1.0, 5.5, 5.0, 9.0, 10.0, 10.0));
    }

    #[test]
    fn summary_handles_single_value_and_no_values() {
        let Summary { count, min, mean, p50, p90, p99, max } = Summary::of(&[-2.0]);
        assert_eq!((count, min, mean, p50, p90, p99, max), (1, -2.0, -2.0, -2.0, -2.0, -2.0, -2.0));
        assert_eq!(Summary::of(&[]).count, 0);
    }

    #[test]
    fn elapsed_seconds_can_be_negative() {
        assert_eq!(seconds(1_000_000_000, 3_500_000_000), 2.5);
        assert_eq!(seconds(3_500_000_000, 1_000_000_000), -2.5);
    }
}
