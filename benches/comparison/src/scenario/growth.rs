//! Requests, processor time and memory of one process, with growing numbers of held locks and of followers.

use std::time::Duration;

use dynamo_elector_rig::clock::now;
use serde::{Deserialize, Serialize};

use super::many::{Round, RoundPlan};
use super::plan::Plan;
use super::steps::start_holder;
use crate::peer::{Event, Kind, LeaseSettings, Peer};
use crate::statistics::seconds;

const KEY: &str = "followed";
/// The time that the measured process has to start all its followers.
const START_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) held: Vec<Point>,
    pub(crate) followers: Vec<Point>,
    /// An error message for each number of locks or followers at which the measurement failed.
    pub(crate) stopped: Vec<String>,
}

/// The resources that one process uses with `count` held locks or followers.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) count: usize,
    pub(crate) requests_per_second: f64,
    pub(crate) cpu_percent: f64,
    /// The memory of the whole process.
    pub(crate) resident_mib: f64,
    /// `None` if this point measures followers, which hold no locks.
    pub(crate) held: Option<Held>,
}

/// Whether heartbeats were on schedule.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) keeps_up: bool,
    pub(crate) lost: usize,
    /// The 99th percentile of the heartbeats' deviation from their period, in percent of the period.
    pub(crate) off_schedule: f64,
}

impl From<&Round> for Point {
    fn from(round: &Round) -> Self {
        Self {
            count: round.locks,
            requests_per_second: round.requests_per_second,
            cpu_percent: round.cpu_percent,
            resident_mib: round.resident_mib,
            held: Some(Held {
                keeps_up: round.keeps_up(),
                lost: round.lost_or_expired(),
                off_schedule: round.off_schedule_percent.p99,
            }),
        }
    }
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let lock_counts: &[usize] = if plan.quick { &[1, 10] } else { &[1, 10, 100, 1_000, 10_000] };
    let follower_counts: &[usize] = if plan.quick { &[1, 10] } else { &[1, 10, 50, 200] };
    let settings = if plan.quick { LeaseSettings::DEFAULT } else { LeaseSettings::ECONOMY };
    let mut measurement = Measurement { held: Vec::new(), followers: Vec::new(), stopped: Vec::new() };

    for &locks in lock_counts {
        let round_plan = RoundPlan { locks, batches: 1, settings, duration: settings.heartbeat * 2 };
        match Round::measure(plan, kind, round_plan).await {
            Ok(round) => measurement.held.push(Point::from(&round)),
            Err(error) => {
                measurement.stopped.push(format!("{locks} held: {error:#}"));
                break;
            }
        }
    }

    for &count in follower_counts {
        match measure_followers(plan, kind, count).await {
            Ok(point) => measurement.followers.push(point),
            Err(error) => {
                measurement.stopped.push(format!("{count} followers: {error:#}"));
                break;
            }
        }
    }
    Ok(measurement)
}

/// Starts `count` clients in one process. All of them wait for a key that another process holds.
async fn measure_followers(plan: &Plan, kind: &Kind, count: usize) -> anyhow::Result<Point> {
    let network = plan.network().await?;
    let settings = LeaseSettings::DEFAULT;
    let _holder = start_holder(kind, &network, settings, KEY).await?;
    let peer = Peer::start(kind, &network, settings).await?;

    let mark = peer.send(&format!("follow {KEY} {count}"))?;
    let follower_count = |event: &Event| match event {
        Event::Following { count, .. } => Some(*count),
        _ => None,
    };
    let started = peer.wait_for(mark, START_TIMEOUT, follower_count).await?;
    anyhow::ensure!(started == count, "only {started} clients follow");
    // After two heartbeats, each client has read the record and polls regularly.
    tokio::time::sleep(settings.heartbeat * 2).await;

    // The measurement lasts whole heartbeat periods, because some clients poll at the holder's heartbeats.
    let from = now();
    let before = peer.usage()?;
    tokio::time::sleep(settings.heartbeat * 4).await;
    let until = now();
    let after = peer.usage()?;

    let has_acquired = peer.events_since(mark).iter().any(|event| matches!(event, Event::Acquired { .. }));
    anyhow::ensure!(!has_acquired, "a follower acquired a held key");

    let requests = peer.endpoint.calls_since(from).iter().filter(|call| call.arrived < until).count();
    let elapsed = seconds(from, until);
    Ok(Point {
        count,
        requests_per_second: requests as f64 / elapsed,
        cpu_percent: (after.cpu_seconds - before.cpu_seconds) / elapsed * 100.0,
        resident_mib: after.resident_mib(),
        held: None,
    })
}
