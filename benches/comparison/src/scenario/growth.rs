//! Requests, processor time and memory of one process, with growing numbers of held locks and of followers.

use std::time::Duration;

use dynamo_elector_rig::clock::now;
use serde::{Deserialize, Serialize};

use super::many::{Round, economy, round};
use super::plan::Plan;
use super::steps::holder;
use crate::peer::{Event, Kind, LeaseSettings, Peer};
use crate::statistics::seconds;

const KEY: &str = "followed";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) held: Vec<Point>,
    pub(crate) followers: Vec<Point>,
    /// The numbers that could not be measured, and their errors.
    pub(crate) stopped: Vec<String>,
}

/// The usage at one number of locks or followers.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) count: usize,
    pub(crate) requests_per_second: f64,
    pub(crate) cpu_percent: f64,
    /// Of the whole process.
    pub(crate) resident_mib: f64,
    /// Only for held locks.
    pub(crate) held: Option<Held>,
}

/// Whether heartbeats were on schedule.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) keeps_up: bool,
    pub(crate) lost: usize,
    /// Deviation from the heartbeat period in percent of it, 99th percentile.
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
                lost: round.lost + round.expired_unnoticed,
                off_schedule: round.off_schedule_percent.p99,
            }),
        }
    }
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let (held, settings, following) = if plan.quick {
        (&[1, 10][..], LeaseSettings::default(), &[1, 10][..])
    } else {
        (&[1, 10, 100, 1_000, 10_000][..], economy(), &[1, 10, 50, 200][..])
    };
    let mut measurement = Measurement { held: Vec::new(), followers: Vec::new(), stopped: Vec::new() };
    for count in held {
        match round(kind, plan, *count, 1, settings, settings.heartbeat * 2).await {
            Ok(round) => measurement.held.push(Point::from(&round)),
            Err(error) => {
                measurement.stopped.push(format!("{count} held: {error:#}"));
                break;
            }
        }
    }
    for count in following {
        match followers(kind, plan, *count).await {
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
async fn followers(kind: &Kind, plan: &Plan, count: usize) -> anyhow::Result<Point> {
    let network = plan.network().await?;
    let settings = LeaseSettings::default();
    let _holder = holder(kind, &network, settings, KEY).await?;
    let peer = Peer::start(kind, &network, settings).await?;
    let mark = peer.send(&format!("follow {KEY} {count}"))?;
    let following = |event: &Event| match event {
        Event::Following { count, .. } => Some(*count),
        _ => None,
    };
    let started = peer.wait_for(mark, Duration::from_secs(120), following).await?;
    anyhow::ensure!(started == count, "only {started} clients follow");
    // Until each client has read the record and polls regularly.
    tokio::time::sleep(settings.heartbeat * 2).await;
    let (from, before) = (now(), peer.usage()?);
    // Whole heartbeat periods, because some clients poll at the holder's heartbeats.
    tokio::time::sleep(settings.heartbeat * 4).await;
    let (until, after) = (now(), peer.usage()?);
    let acquired = |event: &Event| matches!(event, Event::Acquired { .. });
    anyhow::ensure!(!peer.events_since(mark).iter().any(acquired), "a follower acquired a held key");
    let calls = network.log().of(peer.endpoint.client, from);
    let time = seconds(from, until);
    Ok(Point {
        count,
        requests_per_second: calls.iter().filter(|call| call.arrived < until).count() as f64 / time,
        cpu_percent: (after.cpu_seconds - before.cpu_seconds) / time * 100.0,
        resident_mib: after.resident_bytes / 1_048_576.0,
        held: None,
    })
}
