//! The child process that executes the benchmark's commands with dynamo-elector's locks or electors.

mod protocol;

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dynamo_elector::{Elector, ErrorKind, Leadership, Lock, LockClient, ReleaseOutcome, Timing};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::peer::Settings;
use dynamo_elector_rig::sdk;
use protocol::{Client, ClientInfo, Held, Loss, Promise, fail, serve};

/// Stands in for a version number, because the benchmark's report already names the Git revision.
const VERSION: &str = "this revision";
const OFFERS: [&str; 2] = ["keep", "notifies"];

/// The layer of the crate that is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Layer {
    Lock,
    Elector,
}

pub(crate) async fn run(layer: Layer) {
    let settings = Settings::from_env();
    let timing = timing(&settings).unwrap_or_else(|error| fail(&error));
    let locks = connect(&settings).await.unwrap_or_else(|error| fail(&error));

    let promise = Some(Promise { validity: timing.validity(), guard: timing.guard() });
    let info = |name| ClientInfo { name, version: VERSION, offers: &OFFERS, promise };
    match layer {
        Layer::Lock => {
            let client = Locks { locks, settings: settings.clone() };
            serve(info("dynamo-elector (lock)"), &settings, client).await;
        }
        Layer::Elector => {
            let client = Electors { locks, settings: settings.clone(), electors: Mutex::default() };
            serve(info("dynamo-elector (elector)"), &settings, client).await;
        }
    }
}

fn timing(settings: &Settings) -> Result<Timing, String> {
    let mut builder = Timing::builder().lease(settings.lease).heartbeat(settings.heartbeat);
    if let Some(timeout) = settings.attempt_timeout {
        builder = builder.attempt_timeout(timeout);
    }
    builder.build().map_err(|error| error.to_string())
}

async fn connect(settings: &Settings) -> Result<LockClient, String> {
    let builder = LockClient::builder(&sdk::client(&settings.endpoint), &settings.table)
        .owner(&settings.owner)
        .timing(timing(settings)?);
    builder.build().await.map_err(describe)
}

fn describe(error: dynamo_elector::Error) -> String {
    format!("{:?}: {error}", error.kind())
}

fn require_released(outcome: ReleaseOutcome) -> Result<(), String> {
    if outcome == ReleaseOutcome::Released { Ok(()) } else { Err(format!("release: {}", outcome.as_str())) }
}

/// A client that acquires each key as a lock.
struct Locks {
    locks: LockClient,
    settings: Settings,
}

impl Client for Locks {
    type Held = Lock;

    async fn with_owner(&self, owner: String) -> Result<Self, String> {
        let settings = Settings { owner, ..self.settings.clone() };
        Ok(Self { locks: connect(&settings).await?, settings })
    }

    async fn acquire(&self, key: &str) -> Result<Lock, String> {
        let mut acquire = self.locks.acquire(key);
        if let Some(period) = self.settings.poll {
            acquire = acquire.refresh_every(period);
        }
        acquire.await.map_err(describe)
    }

    async fn acquire_within(&self, key: &str, wait: Duration) -> Result<Option<Lock>, String> {
        match self.locks.acquire(key).wait_up_to(wait).await {
            Ok(lock) => Ok(Some(lock)),
            // The error is `Unavailable` if the wait ends while a request is in flight.
            Err(error) if matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable) => Ok(None),
            Err(error) => Err(describe(error)),
        }
    }

    async fn try_acquire(&self, key: &str) -> Result<Option<Lock>, String> {
        self.locks.try_acquire(key).await.map_err(describe)
    }
}

impl Held for Lock {
    fn holds(&self) -> bool {
        self.is_valid()
    }

    fn remaining(&self) -> Option<Duration> {
        Some(self.remaining())
    }

    fn loss(&self) -> Option<Loss> {
        Some(Box::pin(self.cancelled()))
    }

    async fn release(self, _keep: bool) -> Result<(), String> {
        let outcome = Lock::release(self).await.map_err(describe)?;
        require_released(outcome)
    }
}

/// A client that acquires each key as the leadership of an election.
struct Electors {
    locks: LockClient,
    settings: Settings,
    electors: Mutex<HashMap<String, Elector>>,
}

impl Electors {
    /// The elector for `key`, which the first call builds.
    fn elector(&self, key: &str) -> Result<Elector, String> {
        let mut electors = self.electors.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(elector) = electors.get(key) {
            return Ok(elector.clone());
        }

        let elector = Elector::builder(&self.locks, key).build().map_err(describe)?;
        electors.insert(key.into(), elector.clone());
        Ok(elector)
    }
}

impl Client for Electors {
    type Held = Leadership;

    async fn with_owner(&self, owner: String) -> Result<Self, String> {
        let settings = Settings { owner, ..self.settings.clone() };
        Ok(Self { locks: connect(&settings).await?, settings, electors: Mutex::default() })
    }

    async fn acquire(&self, key: &str) -> Result<Leadership, String> {
        let elector = self.elector(key)?;
        loop {
            match elector.campaign().await {
                // The previous term is still ending.
                Err(error) if error.kind() == ErrorKind::Busy => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                other => return other.map_err(describe),
            }
        }
    }

    async fn acquire_within(&self, key: &str, _wait: Duration) -> Result<Option<Leadership>, String> {
        self.try_acquire(key).await
    }

    async fn try_acquire(&self, _key: &str) -> Result<Option<Leadership>, String> {
        Err("not offered: an elector only campaigns".into())
    }
}

impl Held for Leadership {
    fn holds(&self) -> bool {
        self.is_valid()
    }

    fn remaining(&self) -> Option<Duration> {
        Some(self.remaining())
    }

    fn loss(&self) -> Option<Loss> {
        Some(Box::pin(self.cancelled()))
    }

    async fn release(self, _keep: bool) -> Result<(), String> {
        require_released(self.hand_off().await)
    }
}
