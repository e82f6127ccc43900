//! A lock client in a separate process. The harness sends commands to its standard input and reads events from its
//! standard output, see `driver/protocol.rs`.

pub(crate) mod kind;
mod usage;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use dynamo_elector_rig::peer::{Process, Settings};
use dynamo_elector_rig::server::Server;
use rustix::process::Signal;
use serde::Deserialize;
use tokio::sync::watch;

use crate::network::Network;
pub(crate) use kind::{Kind, Tuning};
pub(crate) use usage::Usage;

/// Long, because a Java virtual machine starts slowly on a busy host.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// An event that a driver reports. Times are `CLOCK_MONOTONIC` in nanoseconds.
#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub(crate) enum Event {
    Ready {
        name: String,
        version: String,
        offers: Vec<String>,
        #[serde(flatten)]
        promise: Option<Promise>,
    },
    Acquired {
        at: u64,
        key: String,
    },
    Released {
        at: u64,
        key: String,
    },
    Lost {
        at: u64,
        key: String,
        /// The end of the validity, if the client reports it.
        valid_until: Option<u64>,
    },
    /// The client's answer to the question whether it still holds the lock.
    Check {
        at: u64,
        key: String,
        holds: bool,
    },
    /// This many additional clients wait for a key.
    Following {
        key: String,
        count: usize,
    },
    Turn(Turn),
    /// A caller has not got the lock.
    Refused {},
    Error {
        command: Option<String>,
        text: String,
    },
    /// Events that no scenario uses.
    #[serde(other)]
    Other,
}

/// A worker had a lock for this time, and has released it.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Turn {
    pub(crate) worker: usize,
    pub(crate) from: u64,
    pub(crate) until: u64,
}

/// When a client promises to report a loss: `validity` after the send of the last answered write, and at most `guard`
/// later. Nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) struct Promise {
    pub(crate) validity: u64,
    pub(crate) guard: u64,
}

/// The settings that a scenario fixes. Everything else is the client's own default.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseSettings {
    pub(crate) lease: Duration,
    pub(crate) heartbeat: Duration,
    /// Between two checks of the driver whether its client still holds the locks.
    pub(crate) check_interval: Duration,
}

impl LeaseSettings {
    pub(crate) fn millis(lease: u64, heartbeat: u64) -> Self {
        Self {
            lease: Duration::from_millis(lease),
            heartbeat: Duration::from_millis(heartbeat),
            check_interval: Settings::CHECK_INTERVAL,
        }
    }

    /// For scenarios that do not time a loss. Frequent checks would only add processor time.
    pub(crate) fn rarely_checked(self) -> Self {
        Self { check_interval: Duration::from_millis(500), ..self }
    }
}

impl Default for LeaseSettings {
    /// This crate's default profile.
    fn default() -> Self {
        Self::millis(10_000, 2_500)
    }
}

/// A running driver with its client. Dropping this kills the process.
pub(crate) struct Peer {
    pub(crate) endpoint: Server,
    /// Name and version of the client.
    pub(crate) version: String,
    pub(crate) promise: Option<Promise>,
    offers: Vec<String>,
    process: Process,
    events: watch::Receiver<Vec<Event>>,
}

/// A position in the list of events.
#[derive(Clone, Copy)]
pub(crate) struct Mark(usize);

impl Peer {
    pub(crate) async fn start(kind: &Kind, network: &Network, settings: LeaseSettings) -> anyhow::Result<Self> {
        let endpoint = network.endpoint();
        let LeaseSettings { lease, heartbeat, check_interval } = settings;
        let settings = Settings {
            endpoint: endpoint.url(),
            table: kind.table.clone(),
            owner: format!("client-{}", endpoint.client),
            lease,
            heartbeat,
            poll: if let Tuning::Poll(period) = kind.tuning { Some(period) } else { None },
            attempt_timeout: (kind.tuning == Tuning::Timeouts).then_some(lease / 10),
            check_interval,
        };
        let mut command = Command::new(&kind.command[0]);
        command.args(&kind.command[1..]);
        let (sender, events) = watch::channel(Vec::new());
        let process = Process::start(command, &settings, move |line| match serde_json::from_str(line) {
            Ok(event) => sender.send_modify(|events: &mut Vec<Event>| events.push(event)),
            Err(error) => eprintln!("not an event, {error}: {line}"),
        });
        let process = process.with_context(|| format!("{:?} does not start", kind.command))?;
        let mut peer = Self { endpoint, version: String::new(), promise: None, offers: Vec::new(), process, events };
        let ready = |event: &Event| match event {
            Event::Ready { name, version, offers, promise } => {
                Some((format!("{name} {version}"), offers.clone(), *promise))
            }
            _ => None,
        };
        (peer.version, peer.offers, peer.promise) =
            peer.wait_for(Mark(0), START_TIMEOUT, ready).await.context("not ready")?;
        Ok(peer)
    }

    pub(crate) fn offers(&self, feature: &str) -> bool {
        self.offers.iter().any(|offer| offer == feature)
    }

    /// The position after the latest event.
    pub(crate) fn mark(&self) -> Mark {
        Mark(self.events.borrow().len())
    }

    /// Sends a command, and returns the mark before its events.
    pub(crate) fn send(&self, command: &str) -> anyhow::Result<Mark> {
        let mark = self.mark();
        self.process.send(command).context("the driver ended")?;
        Ok(mark)
    }

    /// Waits for the first event after the mark that `select` accepts. Fails if the driver reports an error before.
    pub(crate) async fn wait_for<T: Send>(
        &self,
        mark: Mark,
        timeout: Duration,
        select: impl Fn(&Event) -> Option<T> + Send + Sync,
    ) -> anyhow::Result<T> {
        self.find_within(mark, timeout, select).await?.with_context(|| format!("no answer within {timeout:?}"))
    }

    /// As `wait_for`, but returns `None` after the timeout.
    pub(crate) async fn find_within<T: Send>(
        &self,
        mark: Mark,
        timeout: Duration,
        select: impl Fn(&Event) -> Option<T> + Send + Sync,
    ) -> anyhow::Result<Option<T>> {
        Ok(self.collect(mark, 1, timeout, select).await?.pop())
    }

    /// The first `count` events after the mark that `select` accepts, or those that come before the timeout.
    pub(crate) async fn collect<T: Send>(
        &self,
        Mark(mut next): Mark,
        count: usize,
        timeout: Duration,
        select: impl Fn(&Event) -> Option<T> + Send + Sync,
    ) -> anyhow::Result<Vec<T>> {
        let (mut events, mut found) = (self.events.clone(), Vec::new());
        let end = tokio::time::Instant::now() + timeout;
        while found.len() < count {
            let Ok(events) = tokio::time::timeout_at(end, events.wait_for(|events| events.len() > next)).await else {
                break;
            };
            let event = &events.context("the driver ended")?[next];
            match (select(event), event) {
                (None, Event::Error { text, .. }) => bail!("the driver reports: {text}"),
                (selected, _) => found.extend(selected),
            }
            next += 1;
        }
        Ok(found)
    }

    /// All events after the mark.
    pub(crate) fn events_since(&self, mark: Mark) -> Vec<Event> {
        self.events.borrow()[mark.0..].to_vec()
    }

    /// Acquires `key`, and returns when the driver was informed.
    pub(crate) async fn acquire(&self, key: &str, timeout: Duration) -> anyhow::Result<u64> {
        let mark = self.send(&format!("acquire {key}"))?;
        self.wait_for_acquired(mark, key, timeout).await
    }

    pub(crate) async fn wait_for_acquired(&self, mark: Mark, key: &str, timeout: Duration) -> anyhow::Result<u64> {
        let acquired = |event: &Event| match event {
            Event::Acquired { at, key: of } if of == key => Some(*at),
            _ => None,
        };
        self.wait_for(mark, timeout, acquired).await.with_context(|| format!("acquire {key}"))
    }

    /// Releases `key`, and returns when the driver was informed. With `keep`, the record is kept if the client can do
    /// so.
    pub(crate) async fn release(&self, key: &str, keep: bool, timeout: Duration) -> anyhow::Result<u64> {
        let option = if keep && self.offers("keep") { " keep" } else { "" };
        let mark = self.send(&format!("release {key}{option}"))?;
        let released = |event: &Event| match event {
            Event::Released { at, key: of } if of == key => Some(*at),
            _ => None,
        };
        self.wait_for(mark, timeout, released).await.with_context(|| format!("release {key}"))
    }

    /// Acquires `count` locks, and returns the mark before the first.
    pub(crate) async fn hold(&self, prefix: &str, count: usize, timeout: Duration) -> anyhow::Result<Mark> {
        let mark = self.send(&format!("hold {prefix} {count}"))?;
        let acquired =
            |event: &Event| matches!(event, Event::Acquired { key, .. } if key.starts_with(prefix)).then_some(());
        let held = self.collect(mark, count, timeout, acquired).await?.len();
        anyhow::ensure!(held == count, "not all were acquired within {timeout:?}");
        Ok(mark)
    }

    /// Acquires and releases a lock. The first acquisition loads code and opens connections.
    pub(crate) async fn warm_up(&self) -> anyhow::Result<()> {
        self.acquire("warm", START_TIMEOUT).await?;
        self.release("warm", false, START_TIMEOUT).await.map(drop)
    }

    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(self.process.signal(signal)?)
    }

    /// Kills the process, and waits for its end.
    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        Ok(self.process.kill()?)
    }

    /// Processor time and memory of the process.
    pub(crate) fn usage(&self) -> anyhow::Result<Usage> {
        Usage::of(self.process.pid().context("the process ended")?)
    }
}
