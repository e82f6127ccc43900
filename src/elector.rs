//! The elector: a candidate in one election, for as long as the service lives.

// The documentation of `Elector` has its methods in the order of these modules: build, lead, follow, control.
mod builder;

mod run_until;

mod campaign;
mod run;

mod follow;
mod health;

mod control;

// What they are made of.
mod early_drop;
mod elector_set;
mod fitness;
#[cfg(test)]
mod fuzz;
mod leader_listener;
mod leadership;
mod membership;
mod observer;
mod service;
mod signals;
mod status_publisher;
mod status_receiver;
mod status_watch;
mod term;
mod transitions;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use builder::ElectorBuilder;
pub use elector_set::ElectorSet;
pub use health::Health;
use leader_listener::LeaderListener;
pub use leadership::{Leadership, LeadershipView};
pub use observer::{Observer, ObserverBuilder};
pub use run::ServiceHandle;
pub use service::{Demoted, Service, TermEnded};
#[cfg(feature = "shards")]
pub(crate) use signals::at_signal;
pub use signals::termination;
use status_publisher::StatusPublisher;
pub use status_watch::StatusWatch;
pub use transitions::{ElectionTransition, MergedTransitions, Transitions};

use crate::error::Error;
use crate::lease::ReleaseFiles;
use crate::lock::LockClient;
use crate::protocol::{Moment, OnDrainTimeout, WorkFailures};
use crate::store::Key;
use crate::wake::Completion;

/// A candidate in one election. Cheap to clone; all clones are the same candidate.
///
/// Most programs want [`run_until_signal`], as in [the crate's first example](crate#example). All ways to lead have the
/// same guarantees, but an elector can only be used in one way at a time.
///
/// | to | use | when your code returns `Ok` |
/// | --- | --- | --- |
/// | run work on the leader, for the life of the program | [`run_until_signal`], [`run_until`] | the term ends |
/// | do the same, and shut down from another task | [`run`], [`run_in_background`] | the term ends |
/// | have callbacks at the start and the end of each term | [`ElectorBuilder::on_elected`] and [`ElectorBuilder::start`], or [`start`] | the term continues |
/// | get the [`Leadership`] itself | [`campaign`] | the term ends if the leadership is dropped |
/// | only ask whether this process leads | [`ElectorBuilder::start`] without callbacks | the term continues |
///
/// **Except in the first row, await [`shutdown`](Self::shutdown) on every path out of `main`.** Otherwise the process ends
/// without a release, and the other replicas wait for the lease to expire.
///
/// Where the table says that the term continues, it lasts until leadership is lost or given up. After a term, the
/// elector campaigns again, unless you use `campaign`. To follow an election without taking part in it, use an
/// [`Observer`].
///
/// [`run_until_signal`]: Self::run_until_signal
/// [`run_until`]: Self::run_until
/// [`run`]: Self::run
/// [`run_in_background`]: Self::run_in_background
/// [`campaign`]: Self::campaign
/// [`start`]: Self::start
#[derive(Clone)]
pub struct Elector {
    inner: Arc<Inner>,
}

struct Inner {
    locks: LockClient,
    key: Key,
    settings: ElectorSettings,
    publisher: Arc<StatusPublisher>,
    in_use: Mutex<InUse>,
    /// Whether it must not claim: it was paused, or it stands aside.
    paused: watch::Sender<bool>,
    prerequisite: parking_lot::Mutex<Option<Prerequisite>>,
    /// Whether a background task runs the terms of this elector.
    serving: watch::Sender<bool>,
    listener: LeaderListener,
    /// Cancelled by a shutdown.
    closing: CancellationToken,
    /// Cancelled by a shutdown, and when the last handle is dropped. (A leadership may outlive its elector.)
    gone: CancellationToken,
}

/// Checks what the leader's work needs beside the lease, such as the permissions for the records of a schedule.
pub(crate) type Prerequisite = Arc<dyn Fn() -> BoxFuture<'static, Result<(), Error>> + Send + Sync>;

#[derive(Debug, Clone)]
struct ElectorSettings {
    drain_timeout: Duration,
    /// `None`: it follows from the timing.
    handoff_notice: Option<Duration>,
    first_miss_ends: bool,
    advertised: Option<Vec<u8>>,
    campaign_delay: Duration,
    max_term: Option<Duration>,
    watchdog_timeout: Option<Duration>,
    on_drain_timeout: OnDrainTimeout,
    stop_after_success: bool,
    stop_after_failure: bool,
    restart_in_place: bool,
    candidate_name: String,
    polled_every: Option<Duration>,
    release_files: ReleaseFiles,
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Ends the tasks that wait beside this elector, such as for signals.
        self.gone.cancel();
    }
}

/// What uses this candidate: at most one campaign, and one leadership, at a time.
#[derive(Debug, Default)]
struct InUse {
    /// A [`CampaignGuard`](campaign::CampaignGuard) exists.
    busy: bool,
    /// Completes when nothing is left of the latest campaign and its term.
    campaign: Option<Completion>,
    failures: WorkFailures,
    /// Before this moment others go first, because this process is in a crash loop.
    claims_from: Moment,
}

impl std::fmt::Debug for Elector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Elector").field("name", &self.name()).finish_non_exhaustive()
    }
}
