//! The host, and how busy it was during a measurement.

use std::future::Future;
use std::time::Duration;

use anyhow::Context;
use dynamo_elector_rig::clock::now;
use serde::{Deserialize, Serialize};

use crate::statistics::{Summary, seconds};

/// The time between two samples of the load.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// How busy the host was during a period.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct HostUsage {
    pub(crate) minutes: f64,
    /// The mean of the one-minute load averages that were sampled during the period.
    pub(crate) load_mean: f64,
    /// The highest of those load averages.
    pub(crate) load_max: f64,
    /// The CPU utilization over all processors. Steal time counts as busy.
    pub(crate) cpus_percent: f64,
}

/// Runs `work` and measures how busy the host is meanwhile.
pub(crate) async fn measure_usage<T>(work: impl Future<Output = T>) -> anyhow::Result<(T, HostUsage)> {
    let start = now();
    let ticks_before = Ticks::now()?;

    let mut loads = Vec::new();
    let mut samples = tokio::time::interval(SAMPLE_INTERVAL);
    let mut work = std::pin::pin!(work);
    let output = loop {
        tokio::select! { biased;
            output = &mut work => break output,
            _ = samples.tick() => loads.push(load()?),
        }
    };
    loads.push(load()?);

    let loads = Summary::of(&loads);
    let usage = HostUsage {
        minutes: seconds(start, now()) / 60.0,
        load_mean: loads.mean,
        load_max: loads.max,
        cpus_percent: ticks_before.busy_percent(Ticks::now()?),
    };
    Ok((output, usage))
}

/// The load average of the last minute.
fn load() -> anyhow::Result<f64> {
    let text = std::fs::read_to_string("/proc/loadavg")?;
    Ok(text.split(' ').next().context("no load")?.parse()?)
}

/// The number and the model of the processors, for the report.
pub(crate) fn description() -> anyhow::Result<String> {
    let cpus = cpus()?;
    let info = std::fs::read_to_string("/proc/cpuinfo")?;
    let model = info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": ")).map(|(_, name)| name);
    Ok(format!("{cpus} CPUs, {}", model.unwrap_or("of an unknown kind")))
}

pub(crate) fn cpus() -> anyhow::Result<usize> {
    Ok(std::thread::available_parallelism()?.get())
}

/// The CPU time since boot in clock ticks, summed over all processors.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Ticks {
    all: f64,
    idle: f64,
}

impl Ticks {
    pub(crate) fn now() -> anyhow::Result<Self> {
        Self::parse(&std::fs::read_to_string("/proc/stat")?).context("no processor times")
    }

    fn parse(stat: &str) -> Option<Self> {
        // The fields are user, nice, system, idle, iowait, irq, softirq and steal. Later fields give the time of
        // guests, which user and nice already include.
        let line = stat.lines().next()?.strip_prefix("cpu ")?;
        let fields: Vec<f64> = line.split_whitespace().take(8).map_while(|field| field.parse().ok()).collect();

        let idle = fields.get(3)?;
        let iowait = fields.get(4)?;
        Some(Self { all: fields.iter().sum(), idle: idle + iowait })
    }

    /// The CPU utilization over all processors between the samples `self` and `later`.
    pub(crate) fn busy_percent(self, later: Self) -> f64 {
        let all = (later.all - self.all).max(1.0);
        let idle = later.idle - self.idle;
        (1.0 - idle / all) * 100.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iowait_counts_as_idle_and_steal_as_busy() {
        let before = Ticks::parse("cpu  100 0 50 800 50 0 0 0 70 0\ncpu0 1 1 1 1\n").unwrap();
        assert_eq!(before, Ticks { all: 1_000.0, idle: 850.0 });

        // Of 100 more ticks, 10 are user, 10 system, 50 idle, 10 iowait and 20 steal.
        let later = Ticks::parse("cpu  110 0 60 850 60 0 0 20 90 0").unwrap();
        assert_eq!(before.busy_percent(later), 40.0);

        assert_eq!(Ticks::parse("intr 5 4 3"), None);
    }

    #[tokio::test]
    async fn host_cpu_usage_is_measured() {
        let (output, usage) = measure_usage(async { 7 }).await.unwrap();

        assert_eq!(output, 7);
        assert!((0.0..=100.0).contains(&usage.cpus_percent), "{usage:?}");
        assert!(usage.load_mean >= 0.0, "{usage:?}");
    }
}
