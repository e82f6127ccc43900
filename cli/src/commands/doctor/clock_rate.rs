//! Whether the clock runs at the right rate. Its time of day does not matter.

use std::time::Duration;

use dynamo_elector::Timing;
use rustix::time::{ClockId, Timespec, clock_gettime};

use super::Findings;

/// A shorter measurement would notice the noise of a busy machine.
const MEASURE: Duration = Duration::from_secs(1);
/// By default, chrony changes the rate by up to this share.
const CHRONY: f64 = 0.083_333;
const CHRONY_SETTINGS: [&str; 2] = ["/etc/chrony/chrony.conf", "/etc/chrony.conf"];

/// Both clocks at the same moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockSample {
    /// The clock that leases follow. Time services change its rate.
    used: f64,
    /// The same without these changes.
    raw: f64,
}

impl ClockSample {
    pub(super) fn take() -> Self {
        // Another process may run between two readings: the shortest attempt is the best.
        let attempts = (0..10).map(|_| {
            let (before, used, after) =
                (seconds(ClockId::MonotonicRaw), seconds(ClockId::Boottime), seconds(ClockId::MonotonicRaw));
            (after - before, Self { used, raw: f64::midpoint(before, after) })
        });
        let best = attempts.min_by(|(one, _), (other, _)| one.total_cmp(other));
        best.map_or(Self { used: 0.0, raw: 0.0 }, |(_, sample)| sample)
    }

    /// How much faster the clock runs than the hardware, as a fraction.
    fn error_until(&self, later: &Self) -> f64 {
        (later.used - self.used) / (later.raw - self.raw) - 1.0
    }
}

fn seconds(clock: ClockId) -> f64 {
    let Timespec { tv_sec, tv_nsec } = clock_gettime(clock);
    Duration::new(tv_sec.unsigned_abs(), u32::try_from(tv_nsec).unwrap_or(0)).as_secs_f64()
}

pub(super) async fn check(start: &ClockSample, timing: &Timing, findings: &mut Findings) {
    let passed = Duration::try_from_secs_f64(ClockSample::take().raw - start.raw).unwrap_or_default();
    tokio::time::sleep(MEASURE.saturating_sub(passed)).await;
    judge(start.error_until(&ClockSample::take()), timing, findings);
    let settings = CHRONY_SETTINGS.iter().find_map(|path| Some((path, std::fs::read_to_string(path).ok()?)));
    if let Some((path, text)) = settings {
        judge_chrony(path, &text, timing, findings);
    }
}

/// The largest error with which no two processes lead: `L (1 - rho) / (1 + rho) = V + g`.
fn tolerance(timing: &Timing) -> f64 {
    let (lease, used) = (timing.lease().as_secs_f64(), (timing.validity() + timing.guard()).as_secs_f64());
    (lease - used) / (lease + used)
}

fn judge(error: f64, timing: &Timing, findings: &mut Findings) {
    let tolerance = tolerance(timing);
    let text = format!("its rate is corrected by {:.3} %; up to {:.1} % are fine", error.abs() * 1e2, tolerance * 1e2);
    if error.abs() < tolerance {
        return findings.ok("clock", text);
    }
    let why = "Two processes may lead at the same time.";
    findings.problem("clock", text, why, "limit the slew rate of the time service; see its settings".to_owned());
}

fn judge_chrony(path: &str, settings: &str, timing: &Timing, findings: &mut Findings) {
    let per_million = |line: &str| line.trim().strip_prefix("maxslewrate")?.trim().parse::<f64>().ok();
    // The last setting counts.
    let most = settings.lines().rev().find_map(per_million).map_or(CHRONY, |rate| rate / 1e6);
    let text = format!("chrony may correct the rate of the clock by {:.1} %", most * 1e2);
    if most < tolerance(timing) {
        return findings.ok("chrony", text);
    }
    let fix = format!("echo 'maxslewrate 10000' | sudo tee -a {path}; sudo systemctl restart chronyd");
    findings.problem("chrony", text, "With this timing, two processes may lead meanwhile.", fix);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exit code of one judgement.
    fn code(judge: impl FnOnce(&mut Findings)) -> u8 {
        let mut findings = Findings::default();
        judge(&mut findings);
        findings.code()
    }

    #[test]
    fn rate_is_compared_with_the_timing() {
        let timings = [Timing::economy(), Timing::default(), Timing::fast(), Timing::aggressive()];
        let tolerances = timings.map(|timing| format!("{:.1}", tolerance(&timing) * 1e2));
        assert_eq!(tolerances, ["9.9", "9.6", "8.1", "6.2"], "as docs/guarantees.md has them");
        for (error, expected) in [(0.0, 0), (-0.05, 0), (0.07, 1), (-0.07, 1)] {
            assert_eq!(code(|findings| judge(error, &Timing::aggressive(), findings)), expected, "{error}");
        }
    }

    #[test]
    fn chrony_needs_a_limit_for_short_leases() {
        for (settings, fast) in [("", 1), ("maxslewrate 10000\n", 0), ("maxslewrate 1\n maxslewrate 90000\n", 1)] {
            assert_eq!(code(|findings| judge_chrony("", settings, &Timing::fast(), findings)), fast, "{settings}");
        }
        assert_eq!(code(|findings| judge_chrony("", "", &Timing::default(), findings)), 0);
    }

    #[test]
    fn rate_is_that_between_two_samples() {
        let (start, end) = (ClockSample { used: 5.0, raw: 1.0 }, ClockSample { used: 7.02, raw: 3.0 });
        assert!((start.error_until(&end) - 0.01).abs() < 1e-9);
    }
}
