//! Many locks in one process: whether heartbeats are on time, and what they cost.

use std::collections::BTreeMap;
use std::time::Duration;

use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::Call;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::claims::{claims, expired_claims};
use super::plan::Plan;
use crate::host::Ticks;
use crate::peer::{Kind, LeaseSettings, Peer, Usage};
use crate::statistics::{Summary, seconds};

const PREFIX: &str = "many-";
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) rounds: Vec<Round>,
    /// The round that could not be measured, and its error.
    pub(crate) stopped: Option<String>,
}

/// The measurement of one number of locks.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Round {
    pub(crate) locks: usize,
    pub(crate) lease: f64,
    pub(crate) heartbeat: f64,
    pub(crate) seconds: f64,
    /// From the start of the first acquisition to the end of the last.
    pub(crate) acquired_in_seconds: f64,
    /// Reported losses since the first acquisition.
    pub(crate) lost: usize,
    /// Locks whose lease expired while the client claimed to hold them.
    pub(crate) expired_unnoticed: usize,
    /// Deviation of the intervals between heartbeats from the period, in percent of it.
    pub(crate) off_schedule_percent: Summary,
    /// Sent heartbeats in percent of the due ones.
    pub(crate) sent_percent: f64,
    /// Heartbeats that were due and not sent.
    pub(crate) missing: f64,
    /// All requests of the client.
    pub(crate) requests_per_second: f64,
    /// Processor time of the driver's process, in percent of one CPU.
    pub(crate) cpu_percent: f64,
    /// The same of its busiest thread.
    pub(crate) busiest_thread_percent: f64,
    /// The same of the harness, which serves the requests.
    pub(crate) harness_cpu_percent: f64,
    /// Busy share of all processors of the host.
    pub(crate) host_cpus_percent: f64,
    pub(crate) resident_kib_per_lock: f64,
    pub(crate) resident_mib: f64,
}

impl Round {
    /// Whether no lock was lost and 99 % of the intervals are within a tenth of the period. Each lock may miss one
    /// heartbeat, at the edge of the measured window.
    pub(crate) fn keeps_up(&self) -> bool {
        let is_on_schedule = self.off_schedule_percent.count > 0 && self.off_schedule_percent.p99 <= 10.0;
        self.lost == 0 && self.expired_unnoticed == 0 && is_on_schedule && self.missing <= self.locks as f64
    }
}

/// This crate's `economy` profile.
pub(super) fn economy() -> LeaseSettings {
    LeaseSettings::millis(30_000, 10_000)
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let full = [(1_000, LeaseSettings::default(), 30), (10_000, economy(), 30)];
    let planned = if plan.quick { &[(50, LeaseSettings::default(), 10)][..] } else { &full };
    let mut measurement = Measurement { rounds: Vec::new(), stopped: None };
    for (locks, settings, time) in planned {
        match round(kind, plan, *locks, 1, *settings, plan.seconds(10, *time)).await {
            Ok(round) => measurement.rounds.push(round),
            Err(error) => {
                measurement.stopped = Some(format!("{locks} locks: {error:#}"));
                break;
            }
        }
    }
    Ok(measurement)
}

/// Holds `locks` locks for about `time`. They are acquired in `batches` side by side.
pub(super) async fn round(
    kind: &Kind,
    plan: &Plan,
    locks: usize,
    batches: usize,
    settings: LeaseSettings,
    time: Duration,
) -> anyhow::Result<Round> {
    let network = plan.network().await?;
    let settings = settings.rarely_checked();
    let peer = Peer::start(kind, &network, settings).await?;
    peer.warm_up().await?;
    let before = peer.usage()?;
    let start = now();
    let mark = peer.mark();
    let prefixes: Vec<_> = (0..batches).map(|batch| format!("{PREFIX}{batch}-")).collect();
    try_join_all(prefixes.iter().map(|prefix| peer.hold(prefix, locks / batches, ACQUIRE_TIMEOUT))).await?;
    let acquired_in_seconds = seconds(start, now());
    let (from, driver, harness, host) = (now(), peer.usage()?, Usage::own()?, Ticks::now()?);
    let periods = whole_periods(time, settings.heartbeat);
    tokio::time::sleep(settings.heartbeat * periods).await;
    let (until, driver_after, harness_after, host_after) = (now(), peer.usage()?, Usage::own()?, Ticks::now()?);

    let mut calls = network.log().of(peer.endpoint.client, 0);
    // Includes the time of the acquisitions, in which some clients already lose locks.
    let (claims, lost) = claims(&peer.events_since(mark), start, until);
    let (expired_unnoticed, _) = expired_claims(&claims, &calls, settings);
    let time = seconds(from, until);
    calls.retain(|call| (from..until).contains(&call.arrived));
    let heartbeats: Vec<&Call> = calls.iter().filter(|call| call.is_write() && call.key.starts_with(PREFIX)).collect();
    let due = locks as f64 * f64::from(periods);
    let percent = |cpu_seconds: f64| cpu_seconds / time * 100.0;
    Ok(Round {
        locks,
        lease: settings.lease.as_secs_f64(),
        heartbeat: settings.heartbeat.as_secs_f64(),
        seconds: time,
        acquired_in_seconds,
        lost,
        expired_unnoticed,
        off_schedule_percent: Summary::of(&off_schedule(&heartbeats, settings.heartbeat)),
        sent_percent: heartbeats.len() as f64 / due * 100.0,
        missing: due - heartbeats.len() as f64,
        requests_per_second: calls.len() as f64 / time,
        cpu_percent: percent(driver_after.cpu_seconds - driver.cpu_seconds),
        busiest_thread_percent: percent(driver_after.busiest_since(&driver)),
        harness_cpu_percent: percent(harness_after.cpu_seconds - harness.cpu_seconds),
        host_cpus_percent: host.busy_percent(host_after),
        resident_kib_per_lock: (driver_after.resident_bytes - before.resident_bytes) / 1_024.0 / locks as f64,
        resident_mib: driver_after.resident_bytes / 1_048_576.0,
    })
}

/// The number of heartbeat periods in `time`, rounded up. At least two, because an interval needs two heartbeats.
fn whole_periods(time: Duration, period: Duration) -> u32 {
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a number of minutes")]
    let periods = (time.as_secs_f64() / period.as_secs_f64()).ceil() as u32;
    periods.max(2)
}

/// For each interval between two heartbeats of a lock, its deviation from the period in percent.
fn off_schedule(heartbeats: &[&Call], period: Duration) -> Vec<f64> {
    let mut by_lock: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for call in heartbeats {
        by_lock.entry(&call.key).or_default().push(call.arrived);
    }
    let period = period.as_secs_f64();
    let off = |pair: &[u64]| (seconds(pair[0], pair[1]) - period).abs() / period * 100.0;
    by_lock.values().flat_map(|times| times.windows(2).map(off)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat(key: &str, millis: u64) -> Call {
        Call {
            client: 1,
            operation: "UpdateItem".into(),
            key: key.into(),
            arrived: millis * 1_000_000,
            served: None,
            answered: None,
            applied: true,
            units: 1.0,
        }
    }

    #[test]
    fn schedule_deviation_is_measured_per_lock() {
        let heartbeats = [
            heartbeat("many-1", 0),
            heartbeat("many-2", 1_000),
            heartbeat("many-1", 2_000),
            heartbeat("many-2", 3_500),
        ];
        let off = off_schedule(&heartbeats.iter().collect::<Vec<_>>(), Duration::from_secs(2));
        assert_eq!(off, [0.0, 25.0]);
    }

    #[test]
    fn round_lasts_at_least_two_whole_periods() {
        let periods = |time, period| whole_periods(Duration::from_secs(time), Duration::from_secs(period));
        assert_eq!((periods(60, 10), periods(61, 10), periods(1, 10)), (6, 7, 2));
    }

    #[test]
    fn client_keeps_up_without_losses_or_delays() {
        let good = || Round {
            locks: 10,
            off_schedule_percent: Summary::of(&[0.5, 10.0]),
            missing: 10.0,
            cpu_percent: 50.0,
            ..Round::default()
        };
        assert!(good().keeps_up());
        for bad in [
            Round { lost: 1, ..good() },
            Round { expired_unnoticed: 1, ..good() },
            Round { off_schedule_percent: Summary::of(&[10.5]), ..good() },
            Round { off_schedule_percent: Summary::of(&[]), ..good() },
            Round { missing: 11.0, ..good() },
        ] {
            assert!(!bad.keeps_up(), "{bad:?}");
        }
    }
}
