//! A lock client in a separate process, the driver. The harness sends commands to the driver's standard input and reads
//! events from its standard output. `driver/protocol.rs` specifies both.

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

/// The timeout is long because a Java virtual machine starts slowly on a busy host.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// An event that a lock client's process prints. Times are `CLOCK_MONOTONIC` in nanoseconds.
#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub(crate) enum Event {
    Ready(Ready),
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
        /// Until when the client considered the lock valid, if the client reports that time.
        valid_until: Option<u64>,
    },
    /// The result of a periodic check whether the client still holds the lock.
    Check {
        at: u64,
        key: String,
        holds: bool,
    },
    /// `count` additional clients wait for `key`.
    Following {
        key: String,
        count: usize,
    },
    Turn(Turn),
    /// An attempt to acquire a lock has ended without the lock.
    Refused {},
    Error {
        command: Option<String>,
        text: String,
    },
    /// Events that no scenario uses.
    #[serde(other)]
    Other,
}

impl Event {
    pub(crate) fn as_turn(&self) -> Option<Turn> {
        match self {
            Self::Turn(turn) => Some(*turn),
            _ => None,
        }
    }
}

/// What a lock client's process reports about the client at startup.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Ready {
    name: String,
    version: String,
    offers: Vec<String>,
    #[serde(flatten)]
    promise: Option<Promise>,
}

/// The interval during which a worker held a lock. It is reported after the release.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Turn {
    pub(crate) worker: usize,
    pub(crate) from: u64,
    pub(crate) until: u64,
}

/// A client's promise to report a lost lock in time. The report is due `validity` after the client sent its last
/// acknowledged write, and may be up to `guard` late. Both durations are in nanoseconds.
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
    /// How often the client is asked whether it still holds its locks.
    pub(crate) check_interval: Duration,
}

impl LeaseSettings {
    /// This crate's default profile.
    pub(crate) const DEFAULT: Self = Self {
        lease: Duration::from_secs(10),
        heartbeat: Duration::from_millis(2_500),
        check_interval: Settings::CHECK_INTERVAL,
    };

    /// A short lease, for scenarios that wait for leases to expire.
    pub(crate) const SHORT: Self =
        Self { lease: Duration::from_secs(4), heartbeat: Duration::from_secs(1), ..Self::DEFAULT };

    /// This crate's `economy` profile.
    pub(crate) const ECONOMY: Self =
        Self { lease: Duration::from_secs(30), heartbeat: Duration::from_secs(10), ..Self::DEFAULT };

    /// The same settings with a long `check_interval`, for scenarios that do not measure when a lost lock is noticed.
    /// Frequent checks would only add processor time.
    pub(crate) fn rarely_checked(self) -> Self {
        Self { check_interval: Duration::from_millis(500), ..self }
    }
}

/// A child process that runs a lock client. The process is killed when this value is dropped.
pub(crate) struct Peer {
    /// This process's own port to the simulated DynamoDB.
    pub(crate) endpoint: Server,
    /// The name and the version of the client.
    pub(crate) version: String,
    pub(crate) promise: Option<Promise>,
    offers: Vec<String>,
    process: Process,
    events: watch::Receiver<Vec<Event>>,
}

/// A position in the list of events that a [`Peer`] has printed.
#[derive(Clone, Copy)]
pub(crate) struct Mark(usize);

impl Peer {
    /// Starts a lock client's process, and waits until the process accepts commands.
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
        let store_event = move |line: &str| match serde_json::from_str(line) {
            Ok(event) => sender.send_modify(|events: &mut Vec<Event>| events.push(event)),
            Err(error) => eprintln!("not an event, {error}: {line}"),
        };
        let process = Process::start(command, &settings, store_event)
            .with_context(|| format!("{:?} does not start", kind.command))?;
        let peer = Self { endpoint, version: String::new(), promise: None, offers: Vec::new(), process, events };

        let as_ready = |event: &Event| match event {
            Event::Ready(ready) => Some(ready.clone()),
            _ => None,
        };
        let Ready { name, version, offers, promise } =
            peer.wait_for(Mark(0), START_TIMEOUT, as_ready).await.context("not ready")?;
        Ok(Self { version: format!("{name} {version}"), offers, promise, ..peer })
    }

    pub(crate) fn offers(&self, feature: &str) -> bool {
        self.offers.iter().any(|offer| offer == feature)
    }

    /// The position after the latest event.
    pub(crate) fn mark(&self) -> Mark {
        Mark(self.events.borrow().len())
    }

    /// Sends a command. Returns a mark that precedes all events that the command causes.
    pub(crate) fn send(&self, command: &str) -> anyhow::Result<Mark> {
        let mark = self.mark();
        self.process.send(command).context("the driver ended")?;
        Ok(mark)
    }

    /// Waits for the first event after `mark` that `select` accepts. Fails if the process first reports an error.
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

    /// The first `count` events after the mark that `select` accepts, or fewer if the timeout comes first.
    pub(crate) async fn collect<T: Send>(
        &self,
        Mark(mut next): Mark,
        count: usize,
        timeout: Duration,
        select: impl Fn(&Event) -> Option<T> + Send + Sync,
    ) -> anyhow::Result<Vec<T>> {
        let mut receiver = self.events.clone();
        let mut found = Vec::new();
        let deadline = tokio::time::Instant::now() + timeout;

        while found.len() < count {
            let next_event = receiver.wait_for(|events| events.len() > next);
            let Ok(events) = tokio::time::timeout_at(deadline, next_event).await else { break };
            let event = &events.context("the driver ended")?[next];

            if let Some(selected) = select(event) {
                found.push(selected);
            } else if let Event::Error { text, .. } = event {
                bail!("the driver reports: {text}");
            }
            next += 1;
        }
        Ok(found)
    }

    pub(crate) fn events_since(&self, mark: Mark) -> Vec<Event> {
        self.events.borrow()[mark.0..].to_vec()
    }

    /// Acquires `key`. Returns the time at which the client reported the acquisition.
    pub(crate) async fn acquire(&self, key: &str, timeout: Duration) -> anyhow::Result<u64> {
        let mark = self.send(&format!("acquire {key}"))?;
        self.wait_for_acquired(mark, key, timeout).await
    }

    /// Waits for an acquisition of `key` after `mark`. Returns the time at which the client reported the acquisition.
    pub(crate) async fn wait_for_acquired(&self, mark: Mark, key: &str, timeout: Duration) -> anyhow::Result<u64> {
        let acquired_at = |event: &Event| match event {
            Event::Acquired { at, key: acquired } if acquired == key => Some(*at),
            _ => None,
        };
        self.wait_for(mark, timeout, acquired_at).await.with_context(|| format!("acquire {key}"))
    }

    /// Releases `key` in the client's default way. Returns the time at which the client reported the release.
    pub(crate) async fn release(&self, key: &str, timeout: Duration) -> anyhow::Result<u64> {
        let mark = self.send(&format!("release {key}"))?;
        self.wait_for_released(mark, key, timeout).await
    }

    /// As `release`, but keeps the record if the client is able to.
    pub(crate) async fn release_keeping_record(&self, key: &str, timeout: Duration) -> anyhow::Result<u64> {
        let option = if self.offers("keep") { " keep" } else { "" };
        let mark = self.send(&format!("release {key}{option}"))?;
        self.wait_for_released(mark, key, timeout).await
    }

    async fn wait_for_released(&self, mark: Mark, key: &str, timeout: Duration) -> anyhow::Result<u64> {
        let released_at = |event: &Event| match event {
            Event::Released { at, key: released } if released == key => Some(*at),
            _ => None,
        };
        self.wait_for(mark, timeout, released_at).await.with_context(|| format!("release {key}"))
    }

    /// Acquires `count` locks whose keys start with `prefix`. Returns the mark before the first acquisition.
    pub(crate) async fn hold(&self, prefix: &str, count: usize, timeout: Duration) -> anyhow::Result<Mark> {
        let mark = self.send(&format!("hold {prefix} {count}"))?;

        let as_acquisition = |event: &Event| match event {
            Event::Acquired { key, .. } if key.starts_with(prefix) => Some(()),
            _ => None,
        };
        let acquisitions = self.collect(mark, count, timeout, as_acquisition).await?;
        anyhow::ensure!(acquisitions.len() == count, "not all were acquired within {timeout:?}");
        Ok(mark)
    }

    /// Acquires and releases a lock, because the first acquisition loads code and opens connections.
    pub(crate) async fn warm_up(&self) -> anyhow::Result<()> {
        self.acquire("warm", START_TIMEOUT).await?;
        self.release("warm", START_TIMEOUT).await?;
        Ok(())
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
