//! The elector: a candidate in one election, for as long as the service lives.

// Rustdoc lists the methods of `Elector` in the order of these modules: build, lead, follow, control.
mod builder;

mod run_until;

mod campaign;
mod polled_run;
mod run;

mod follow;
mod health;

mod control;

// The other types of the elector, and its internals.
mod early_drop;
mod elector_set;
mod facts;
mod fitness;
#[cfg(test)]
mod fuzz;
mod keeper_sleep;
mod leader_listener;
mod leadership;
mod membership;
mod observer;
mod run_threads;
mod service;
mod signals;
mod status_publisher;
mod status_receiver;
mod status_watch;
mod stop_signs;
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
#[cfg(feature = "schedule")]
pub(crate) use keeper_sleep::sleep_on_keeper_or;
use leader_listener::LeaderListener;
pub use leadership::{Leadership, LeadershipView};
pub use observer::{Observer, ObserverBuilder};
pub use run::ServiceHandle;
#[cfg(feature = "schedule")]
pub(crate) use run_threads::RunThreads;
pub use service::{Demoted, Service, TermEnded};
#[cfg(feature = "shards")]
pub(crate) use signals::at_signal;
pub use signals::termination;
use status_publisher::StatusPublisher;
pub use status_watch::StatusWatch;
#[cfg(feature = "schedule")]
pub(crate) use stop_signs::{Awareness, SharedStopSigns};
pub use transitions::{ElectionTransition, MergedTransitions, Transitions};

use crate::error::Error;
use crate::lease::LastWorkSet;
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
    campaign_state: Mutex<CampaignState>,
    /// Tells the keeper not to claim the lease, because the user has paused this elector or its `prerequisite` has
    /// failed.
    is_candidacy_paused: watch::Sender<bool>,
    prerequisite: parking_lot::Mutex<Option<Prerequisite>>,
    /// Whether a background task runs the terms of this elector.
    is_serving: watch::Sender<bool>,
    listener: LeaderListener,
    last_work: Arc<LastWorkSet>,
    /// Cancelled when this elector begins to shut down, or stops by itself.
    closing: CancellationToken,
    /// Ends the task of `shutdown_on_signal`. Cancelled with `closing`, and also when the last `Elector` handle is
    /// dropped. That drop must not cancel `closing`, because a leadership may outlive its elector.
    signal_task_cancellation: CancellationToken,
}

/// Checks what the leader's work needs beside the lease, such as the permissions for the records of a schedule.
pub(crate) type Prerequisite = Arc<dyn Fn() -> BoxFuture<'static, Result<(), Error>> + Send + Sync>;

/// The settings that the methods of [`ElectorBuilder`] set and document.
#[derive(Debug, Clone)]
struct ElectorSettings {
    drain_timeout: Duration,
    /// `None` selects the default, which depends on the heartbeat period.
    handoff_notice: Option<Duration>,
    cancel_on_first_miss: bool,
    advertised: Option<Vec<u8>>,
    campaign_delay: Duration,
    max_term: Option<Duration>,
    watchdog_timeout: Option<Duration>,
    on_drain_timeout: OnDrainTimeout,
    stop_after_success: bool,
    stop_after_failure: bool,
    restart_in_place: bool,
    candidate_name: String,
    followers_poll_every: Option<Duration>,
    release_files: ReleaseFiles,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.signal_task_cancellation.cancel();
    }
}

/// The state that an elector keeps from one campaign to the next. An elector has at most one campaign and one
/// leadership at a time.
#[derive(Debug, Default)]
struct CampaignState {
    /// Whether a [`CampaignGuard`](campaign::CampaignGuard) exists.
    is_busy: bool,
    /// Completes when the latest campaign is over, including the term that it has won and that term's release.
    latest_campaign_over: Option<Completion>,
    failures: WorkFailures,
    /// This elector claims nothing before this moment, so that other candidates go first if this process keeps
    /// crashing.
    claims_from: Moment,
}

#[cfg(feature = "axum")]
impl Elector {
    /// The text that this process advertises at the start of each of its terms.
    pub(crate) fn advertised_text(&self) -> Option<&str> {
        str::from_utf8(self.inner.settings.advertised.as_deref()?).ok()
    }
}

impl std::fmt::Debug for Elector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Elector").field("name", &self.name()).finish_non_exhaustive()
    }
}
