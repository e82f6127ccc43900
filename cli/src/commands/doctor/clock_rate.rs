//! Checks that the lease clock runs at the right rate. Leases depend on the clock's rate, and not on the time of day.

use std::time::Duration;

use dynamo_elector::Timing;
use rustix::time::{ClockId, Timespec, clock_gettime};

use super::Findings;

/// The minimum time between the two samples. Over a shorter time, scheduling noise would distort the measured rate.
const MIN_MEASUREMENT: Duration = Duration::from_secs(1);
/// The fraction by which chrony may change the clock's rate if its configuration has no `maxslewrate`.
const CHRONY_DEFAULT_MAX_SLEW: f64 = 0.083_333;
const CHRONY_CONFIG_PATHS: [&str; 2] = ["/etc/chrony/chrony.conf", "/etc/chrony.conf"];

/// Simultaneous readings of the lease clock and the raw hardware clock, in seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockSample {
    /// `CLOCK_BOOTTIME`, which measures leases. Time services such as chrony adjust its rate.
    adjusted: f64,
    /// `CLOCK_MONOTONIC_RAW`, which time services don't adjust.
    raw: f64,
}

impl ClockSample {
    pub(super) fn take() -> Self {
        // This process may be preempted between two readings, so take several samples and keep the quickest.
        let attempts = (0..10).map(|_| {
            let before = seconds(ClockId::MonotonicRaw);
            let adjusted = seconds(ClockId::Boottime);
            let after = seconds(ClockId::MonotonicRaw);
            (after - before, Self { adjusted, raw: f64::midpoint(before, after) })
        });
        let quickest = attempts.min_by(|(one, _), (other, _)| one.total_cmp(other));
        quickest.map_or(Self { adjusted: 0.0, raw: 0.0 }, |(_, sample)| sample)
    }

    /// The fraction by which the lease clock ran faster than the raw clock between the two samples.
    fn rate_error_until(&self, later: &Self) -> f64 {
        (later.adjusted - self.adjusted) / (later.raw - self.raw) - 1.0
    }
}

fn seconds(clock: ClockId) -> f64 {
    let Timespec { tv_sec, tv_nsec } = clock_gettime(clock);
    Duration::new(tv_sec.unsigned_abs(), u32::try_from(tv_nsec).unwrap_or(0)).as_secs_f64()
}

pub(super) async fn check(start: &ClockSample, timing: &Timing, findings: &mut Findings) {
    let elapsed = Duration::try_from_secs_f64(ClockSample::take().raw - start.raw).unwrap_or_default();
    tokio::time::sleep(MIN_MEASUREMENT.saturating_sub(elapsed)).await;
    let rate_error = start.rate_error_until(&ClockSample::take());
    report_rate(rate_error, timing, findings);

    for path in CHRONY_CONFIG_PATHS {
        if let Ok(config) = std::fs::read_to_string(path) {
            report_chrony(path, &config, timing, findings);
            break;
        }
    }
}

/// The largest rate error `rho` at which the old leader's lease still ends before the new leader starts. The time that
/// its work gets to stop is only certain within `Timing::max_drift`.
///
/// It solves `lease * (1 - rho) / (1 + rho) = validity + guard time`; see docs/guarantees.md.
fn tolerance(timing: &Timing) -> f64 {
    let lease = timing.lease().as_secs_f64();
    let work_time = (timing.validity() + timing.guard()).as_secs_f64();
    (lease - work_time) / (lease + work_time)
}

fn report_rate(error: f64, timing: &Timing, findings: &mut Findings) {
    let tolerance = tolerance(timing);
    let text = format!(
        "its rate is corrected by {:.3} %; work stops in time up to {:.1} %, and leases hold up to {:.1} %",
        error.abs() * 1e2,
        timing.max_drift() * 1e2,
        tolerance * 1e2
    );
    if error.abs() < tolerance {
        return findings.ok("clock", text);
    }

    let why = "Two processes may lead at the same time.";
    findings.problem("clock", text, why, "limit the slew rate of the time service; see its settings".to_owned());
}

fn report_chrony(path: &str, config: &str, timing: &Timing, findings: &mut Findings) {
    let parse_ppm = |line: &str| line.trim().strip_prefix("maxslewrate")?.trim().parse::<f64>().ok();
    // If the configuration has several `maxslewrate` lines, chrony uses the last.
    let configured_ppm = config.lines().rev().find_map(parse_ppm);
    let max_slew = configured_ppm.map_or(CHRONY_DEFAULT_MAX_SLEW, |ppm| ppm / 1e6);

    let text = format!("chrony may correct the rate of the clock by {:.1} %", max_slew * 1e2);
    if max_slew <= timing.max_drift() {
        return findings.ok("chrony", text);
    }
    if max_slew < tolerance(timing) {
        return findings.ok("chrony", format!("{text}; leases hold, but work may stop late: set maxslewrate 10000"));
    }

    let fix = format!("echo 'maxslewrate 10000' | sudo tee -a {path}; sudo systemctl restart chronyd");
    findings.problem("chrony", text, "With this timing, two processes may lead meanwhile.", fix);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one check, and returns the exit code that `doctor` would have.
    fn exit_code(check: impl FnOnce(&mut Findings)) -> u8 {
        let mut findings = Findings::default();
        check(&mut findings);
        findings.exit_code()
    }

    #[test]
    fn rate_error_above_the_timings_tolerance_is_a_problem() {
        let timings = [Timing::economy(), Timing::default(), Timing::fast(), Timing::aggressive()];
        let tolerances = timings.map(|timing| format!("{:.1}", tolerance(&timing) * 1e2));
        assert_eq!(tolerances, ["9.9", "9.6", "8.1", "6.2"], "as docs/guarantees.md has them");

        for (error, expected) in [(0.0, 0), (-0.05, 0), (0.07, 1), (-0.07, 1)] {
            assert_eq!(exit_code(|findings| report_rate(error, &Timing::aggressive(), findings)), expected, "{error}");
        }
    }

    #[test]
    fn short_leases_need_a_slew_limit_in_chrony() {
        for (config, expected) in [("", 1), ("maxslewrate 10000\n", 0), ("maxslewrate 1\n maxslewrate 90000\n", 1)] {
            assert_eq!(
                exit_code(|findings| report_chrony("", config, &Timing::fast(), findings)),
                expected,
                "{config}"
            );
        }
        assert_eq!(exit_code(|findings| report_chrony("", "", &Timing::default(), findings)), 0);
    }

    #[test]
    fn rate_error_is_measured_between_two_samples() {
        let start = ClockSample { adjusted: 5.0, raw: 1.0 };
        let end = ClockSample { adjusted: 7.02, raw: 3.0 };
        assert!((start.rate_error_until(&end) - 0.01).abs() < 1e-9);
    }
}
