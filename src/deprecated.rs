//! Names of earlier releases, which programs still use. `docs/upgrading.md` lists what could not be kept.
//!
//! Deprecated fields are declared in their structs, and the deprecated names of metrics are in `telemetry/former_names.rs`.

#![allow(non_upper_case_globals, reason = "the constants stand for former variants")]

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::{
    Elector, ElectorBuilder, ElectorSet, EndReason, Error, ErrorKind, FencingTokens, Heartbeat, LeaderInfo, Leadership,
    LeaseFormat, Lock, LockClientBuilder, LockRecord, Observer, ReleaseOutcome, ServiceHandle, Status, StatusWatch,
    StopReason, StoreError,
};
// These former paths give no deprecation warning, because a re-export can't give one. Type aliases could, but they would
// make the names ambiguous in a program that imports `*` from both the crate's root and `testing`.
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub use crate::testing::{Call, Fault, Faults, ScriptedElection};

/// Deprecates each item with the note before it, and hides it from the documentation.
macro_rules! replaced {
    ($($note:literal $item:item)+) => {
        $(#[doc(hidden)] #[deprecated(note = $note)] $item)+
    };
}

replaced! {
    "use `ElectorSet`" pub type Elections = ElectorSet;
    "use `ServiceHandle`" pub type Running = ServiceHandle;
    "use `StoreError`" pub type Trouble = StoreError;
    "use `FencingTokens`" pub type Fencing = FencingTokens;
    "use `LeaseFormat`" pub type DurationText = LeaseFormat;
    "use the formulas of docs/capacity.md" pub type Workload = crate::cost::Workload;
    "use the formulas of docs/capacity.md" pub type Usage = crate::cost::Usage;
}

impl FencingTokens {
    replaced! {
        "use `Disabled`" pub const Off: Self = Self::Disabled;
        "use `LockRecord`" pub const Record: Self = Self::LockRecord;
    }
}

impl LeaseFormat {
    replaced! {
        "use `GoDuration`" pub const Go: Self = Self::GoDuration;
        "use `Milliseconds`" pub const JavaMillis: Self = Self::Milliseconds;
    }
}

impl EndReason {
    replaced! {
        "use `HandedOff`" pub const HandedOver: Self = Self::HandedOff;
        "use `MaxTerm`" pub const MaxTenure: Self = Self::MaxTerm;
        "use `Unresponsive`" pub const Silent: Self = Self::Unresponsive;
    }
}

impl ErrorKind {
    replaced! {
        "use `ShutDown`" pub const Closed: Self = Self::ShutDown;
        "use `FencingUnavailable`" pub const NoFencing: Self = Self::FencingUnavailable;
        "use `TableIncompatible`" pub const TableUnfit: Self = Self::TableIncompatible;
        "use `Timeout`" pub const WaitOver: Self = Self::Timeout;
    }
}

#[cfg(feature = "test-util")]
impl Fault {
    replaced! {
        "use `LoseResponse`" pub const LoseReply: Self = Self::LoseResponse;
    }
}

impl Elector {
    replaced! {
        "use `hand_off`" pub async fn hand_over(&self) -> Option<ReleaseOutcome> { self.hand_off().await }
        "use `stopped`" pub async fn until_stopped(&self) -> StopReason { self.stopped().await }
        "use `wait_for_leadership`" pub async fn until_leading(&self) -> Result<(), Error> {
            self.wait_for_leadership().await
        }
        "use `wait_for_leader`" pub async fn until_leader(&self) -> Result<LeaderInfo, Error> {
            self.wait_for_leader().await.map(Arc::unwrap_or_clone)
        }
    }
}

impl Observer {
    replaced! {
        "use `wait_for_leader`" pub async fn until_leader(&self, name: &str) -> Result<LeaderInfo, Error> {
            self.wait_for_leader(name).await.map(Arc::unwrap_or_clone)
        }
    }
}

impl ElectorBuilder {
    replaced! {
        "use `abort_on_drain_timeout`" pub fn end_process_when_stuck(self) -> Self { self.abort_on_drain_timeout(true) }
        "use `handoff_notice`" pub fn hand_over_notice(self, most: Duration) -> Self { self.handoff_notice(most) }
        "use `max_term`" pub fn max_tenure(self, most: Duration) -> Self { self.max_term(most) }
        "use `watchdog_timeout`" pub fn step_down_when_silent(self, timeout: Duration) -> Self {
            self.watchdog_timeout(timeout)
        }
    }
}

impl Leadership {
    replaced! {
        "use `token`" pub fn child_token(&self) -> CancellationToken { self.token() }
        "use `hand_off`" pub async fn hand_over(self) -> ReleaseOutcome { self.hand_off().await }
        // `proclaim` can't return an error, so it does not enforce the limit of 4 KiB that `advertise` has.
        "use `advertise`" pub fn proclaim(&self, data: impl Into<Vec<u8>>) { self.set_advertised(data.into()) }
    }
}

impl StatusWatch {
    replaced! {
        "use `latest`" pub fn borrow(&self) -> Arc<Status> { self.latest() }
        "use `latest` or `changed`" pub fn borrow_and_update(&mut self) -> Arc<Status> { self.see_latest() }
    }
}

impl LeaderInfo {
    replaced! {
        "use `advertised_text`" pub fn address(&self) -> Option<&str> { self.advertised_text() }
    }
}

impl LockClientBuilder {
    replaced! {
        "use `lease_format`" pub fn duration_text(self, format: LeaseFormat) -> Self { self.lease_format(format) }
        "use `fencing_tokens`" pub fn fencing(self, tokens: FencingTokens) -> Self { self.fencing_tokens(tokens) }
        "use `election_labels(false)`" pub fn without_election_labels(self) -> Self { self.election_labels(false) }
        "use `heartbeats(false)`" pub fn without_heartbeats(self) -> Self { self.heartbeats(false) }
    }
}

impl Heartbeat<'_> {
    replaced! {
        "use `data`" pub fn replace_data(self, data: impl Into<Vec<u8>>) -> Self { self.data(data) }
        "use `clear_data`" pub fn delete_data(self) -> Self { self.clear_data() }
    }
}

impl Lock {
    replaced! {
        "use `token` or `cancelled`" pub fn lost(&self) -> &CancellationToken { self.state().cancellation_token() }
    }
}

impl LockRecord {
    replaced! {
        "use `lease_format`" pub fn duration_text(&self) -> LeaseFormat { self.lease_format() }
    }
}
