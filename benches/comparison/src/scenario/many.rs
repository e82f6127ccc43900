//! Many locks in one process: whether heartbeats are on time, and what they cost.

use std::collections::BTreeMap;
use std::time::Duration;

use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::Call;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::claims::{Claims, Expired};
use super::plan::{Amount, Plan};
use crate::host::Ticks;
use crate::peer::{Kind, LeaseSettings, Peer, Usage};
use crate::statistics::{Summary, seconds};

const PREFIX: &str = "many-";
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(60);
const ROUND_SECONDS: Amount = Amount { quick: 10, full: 30 };
/// How far a heartbeat may deviate from its period and still be on schedule.
const MAX_DEVIATION_PERCENT: f64 = 10.0;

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
    /// The time from the start of the first acquisition to the end of the last.
    pub(crate) acquired_in_seconds: f64,
    /// The number of locks that the client has reported as lost since it began to acquire them.
    pub(crate) lost: usize,
    /// Locks whose lease expired while the client claimed to hold them.
    pub(crate) expired_unnoticed: usize,
    /// How far the intervals between heartbeats deviate from the period, in percent of the period.
    pub(crate) off_schedule_percent: Summary,
    /// The sent heartbeats, in percent of the due heartbeats.
    pub(crate) sent_percent: f64,
    /// Heartbeats that were due and not sent.
    pub(crate) missing: f64,
    /// All requests of the client.
    pub(crate) requests_per_second: f64,
    /// The processor time of the lock client's process, in percent of one CPU.
    pub(crate) cpu_percent: f64,
    /// The processor time of the busiest thread in the lock client's process, in percent of one CPU.
    pub(crate) busiest_thread_percent: f64,
    /// The processor time of the harness, which serves the requests, in percent of one CPU.
    pub(crate) harness_cpu_percent: f64,
    /// The busy share of all processors of the host.
    pub(crate) host_cpus_percent: f64,
    pub(crate) resident_kib_per_lock: f64,
    pub(crate) resident_mib: f64,
}

/// The parameters for measuring a client that holds a given number of locks.
pub(super) struct RoundPlan {
    pub(super) locks: usize,
    /// The locks are split into this many batches, which the client acquires concurrently.
    pub(super) batches: usize,
    pub(super) settings: LeaseSettings,
    /// How long the locks are held. The round extends this time to whole heartbeat periods.
    pub(super) duration: Duration,
}

/// The processor time and memory at one moment.
struct Sample {
    at: u64,
    driver: Usage,
    harness: Usage,
    host: Ticks,
}

impl Sample {
    fn take(peer: &Peer) -> anyhow::Result<Self> {
        Ok(Self { at: now(), driver: peer.usage()?, harness: Usage::of_harness()?, host: Ticks::now()? })
    }
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let with_locks =
        |locks, settings| RoundPlan { locks, batches: 1, settings, duration: plan.duration(ROUND_SECONDS) };
    let round_plans = if plan.quick {
        vec![with_locks(50, LeaseSettings::DEFAULT)]
    } else {
        vec![with_locks(1_000, LeaseSettings::DEFAULT), with_locks(10_000, LeaseSettings::ECONOMY)]
    };

    let mut measurement = Measurement { rounds: Vec::new(), stopped: None };
    for round_plan in round_plans {
        let locks = round_plan.locks;
        match Round::measure(plan, kind, round_plan).await {
            Ok(round) => measurement.rounds.push(round),
            Err(error) => {
                measurement.stopped = Some(format!("{locks} locks: {error:#}"));
                break;
            }
        }
    }
    Ok(measurement)
}

impl Round {
    /// Starts a client, makes the client acquire the locks, and measures the client while it holds them.
    pub(super) async fn measure(plan: &Plan, kind: &Kind, round_plan: RoundPlan) -> anyhow::Result<Self> {
        let RoundPlan { locks, batches, settings, duration } = round_plan;
        let network = plan.network().await?;
        let settings = settings.rarely_checked();
        let peer = Peer::start(kind, &network, settings).await?;
        peer.warm_up().await?;
        let without_locks = peer.usage()?;

        let start = now();
        let mark = peer.mark();
        let prefixes: Vec<_> = (0..batches).map(|batch| format!("{PREFIX}{batch}-")).collect();
        try_join_all(prefixes.iter().map(|prefix| peer.hold(prefix, locks / batches, ACQUIRE_TIMEOUT))).await?;
        let acquired_in_seconds = seconds(start, now());

        let before = Sample::take(&peer)?;
        let periods = whole_periods(duration, settings.heartbeat);
        tokio::time::sleep(settings.heartbeat * periods).await;
        let after = Sample::take(&peer)?;

        // Lost locks are counted from `start`, because some clients lose locks while they still acquire others.
        let mut calls = peer.endpoint.calls_since(0);
        let claims = Claims::within(start..after.at, &peer.events_since(mark));
        let expired = Expired::among(&claims.all, &calls, settings);

        calls.retain(|call| (before.at..after.at).contains(&call.arrived));
        let heartbeats: Vec<&Call> =
            calls.iter().filter(|call| call.is_write() && call.key.starts_with(PREFIX)).collect();
        let due_heartbeats = locks as f64 * f64::from(periods);

        let elapsed = seconds(before.at, after.at);
        let percent_of_cpu = |cpu_seconds: f64| cpu_seconds / elapsed * 100.0;
        let added_kib = (after.driver.resident_bytes - without_locks.resident_bytes) / 1_024.0;
        Ok(Self {
            locks,
            lease: settings.lease.as_secs_f64(),
            heartbeat: settings.heartbeat.as_secs_f64(),
            seconds: elapsed,
            acquired_in_seconds,
            lost: claims.lost,
            expired_unnoticed: expired.locks,
            off_schedule_percent: Summary::of(&deviations_in_percent(&heartbeats, settings.heartbeat)),
            sent_percent: heartbeats.len() as f64 / due_heartbeats * 100.0,
            missing: due_heartbeats - heartbeats.len() as f64,
            requests_per_second: calls.len() as f64 / elapsed,
            cpu_percent: percent_of_cpu(after.driver.cpu_seconds - before.driver.cpu_seconds),
            busiest_thread_percent: percent_of_cpu(after.driver.busiest_thread_since(&before.driver)),
            harness_cpu_percent: percent_of_cpu(after.harness.cpu_seconds - before.harness.cpu_seconds),
            host_cpus_percent: before.host.busy_percent(after.host),
            resident_kib_per_lock: added_kib / locks as f64,
            resident_mib: after.driver.resident_mib(),
        })
    }

    pub(crate) fn lost_or_expired(&self) -> usize {
        self.lost + self.expired_unnoticed
    }

    /// Whether no lock was lost and 99 % of the heartbeats were on schedule. Each lock may miss one heartbeat, at the
    /// edge of the measured window.
    pub(crate) fn keeps_up(&self) -> bool {
        let deviations = self.off_schedule_percent;
        let is_on_schedule = deviations.count > 0 && deviations.p99 <= MAX_DEVIATION_PERCENT;
        self.lost_or_expired() == 0 && is_on_schedule && self.missing <= self.locks as f64
    }
}

/// The number of heartbeat periods in `time`, rounded up. The number is at least two, because an interval needs two
/// heartbeats.
fn whole_periods(time: Duration, period: Duration) -> u32 {
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a number of minutes")]
    let periods = (time.as_secs_f64() / period.as_secs_f64()).ceil() as u32;
    periods.max(2)
}

/// For each interval between two heartbeats of a lock, the interval's deviation from the period.
fn deviations_in_percent(heartbeats: &[&Call], period: Duration) -> Vec<f64> {
    let mut by_lock: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for call in heartbeats {
        by_lock.entry(&call.key).or_default().push(call.arrived);
    }

    let period = period.as_secs_f64();
    let deviation = |pair: &[u64]| (seconds(pair[0], pair[1]) - period).abs() / period * 100.0;
    by_lock.values().flat_map(|times| times.windows(2).map(deviation)).collect()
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

        let deviations = deviations_in_percent(&heartbeats.each_ref(), Duration::from_secs(2));

        assert_eq!(deviations, [0.0, 25.0]);
    }

    #[test]
    fn round_lasts_at_least_two_whole_periods() {
        let period = Duration::from_secs(10);

        assert_eq!(whole_periods(Duration::from_secs(60), period), 6);
        assert_eq!(whole_periods(Duration::from_secs(61), period), 7);
        assert_eq!(whole_periods(Duration::from_secs(1), period), 2);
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
