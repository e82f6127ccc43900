//! The request for an acquisition, and the answer of the keeper.

use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::context::ClientSettings;
use super::event::{LeaseObserver, NoopObserver};
use super::held_lease::HeldLease;
use super::release_file::ReleaseFile;
use super::watchdog::Watchdog;
use crate::error::Error;
use crate::protocol::{CandidateNames, ClaimBackoff, Moment, OnDrainTimeout, TermPolicy};
use crate::store::{DataChange, Key};
use crate::wake::CompletionGuard;

/// How long an acquisition waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitPolicy {
    /// One read, no waiting.
    Try,
    /// Until this moment.
    Until(Moment),
    /// For ever, unless an error needs an operator.
    Unlimited,
    /// For ever, whatever happens: an elector survives every error of the store.
    Election,
}

/// Whether the caller gets another handle of a lock that this client already holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reentry {
    Refused,
    Allowed,
}

/// Whether a record that does not exist is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Creation {
    Allowed,
    Refused,
}

/// Whether a free lock is claimed.
#[derive(Debug, Clone)]
pub(crate) enum Candidacy {
    Open,
    /// Not while this is `true`.
    Pausable(watch::Receiver<bool>),
    /// Never: an observer.
    Never,
}

impl Candidacy {
    pub(crate) fn is_paused(&self) -> bool {
        match self {
            Self::Open => false,
            Self::Pausable(paused) => *paused.borrow(),
            Self::Never => true,
        }
    }

    /// Waits until the result of [`is_paused`](Self::is_paused) may have changed.
    pub(crate) async fn changed(&mut self) {
        if let Self::Pausable(paused) = self
            && paused.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

/// One acquisition, with all its settings.
pub(crate) struct AcquireRequest {
    pub(crate) key: Key,
    pub(crate) wait_policy: WaitPolicy,
    /// Whether the first read extends the wait for as long as the holder is silent.
    pub(crate) takes_over_if_dead: bool,
    pub(crate) data: DataChange,
    pub(crate) attributes: Vec<(String, AttributeValue)>,
    /// Attributes that the claim removes from the record.
    pub(crate) removed: Vec<String>,
    /// Whether the claim also removes every other additional attribute.
    pub(crate) replaces_attributes: bool,
    /// The release deletes the record, even if the client's setting keeps records.
    pub(crate) delete_on_release: bool,
    pub(crate) reentry: Reentry,
    pub(crate) creation: Creation,
    /// The polling period while waiting; `None`: the one of the timing.
    pub(crate) refresh: Option<Duration>,
    pub(crate) first_miss_ends: bool,
    pub(crate) drain: Duration,
    /// The longest delay of a planned end, until followers have read its announcement.
    pub(crate) notice: Duration,
    pub(crate) candidacy: Candidacy,
    /// The names under which operators can nominate this candidate, and the only kind of holder that they can ask to
    /// step down (R15). `None` for locks: their users may be in the middle of something.
    pub(crate) names: Option<CandidateNames>,
    /// How often followers are to read the record while this client holds it, at least.
    pub(crate) polled_every: Option<Duration>,
    pub(crate) claim_backoff: ClaimBackoff,
    pub(crate) max_term: Option<Duration>,
    /// The watchdog of the work, and its timeout.
    pub(crate) watchdog: Option<(Arc<Watchdog>, Duration)>,
    pub(crate) on_drain_timeout: OnDrainTimeout,
    /// Has the release for the case that this process dies.
    pub(crate) release_file: Option<Arc<ReleaseFile>>,
    /// Cancelled when the request is withdrawn, even if a caller still waits for the answer.
    pub(crate) given_up: CancellationToken,
    /// Dropped when nothing of this request is left: no claim in flight, no lease, no release.
    pub(crate) _over: Option<CompletionGuard>,
    pub(crate) observer: Arc<dyn LeaseObserver>,
}

/// The drain timeout of work under [`Lock::guard`](crate::Lock::guard): the same as the default for leaders.
const DRAIN: Duration = Duration::from_secs(5);

impl AcquireRequest {
    /// An acquisition with default settings.
    pub(crate) fn new(key: Key, wait_policy: WaitPolicy) -> Self {
        Self {
            key,
            wait_policy,
            takes_over_if_dead: false,
            data: DataChange::Keep,
            attributes: Vec::new(),
            removed: Vec::new(),
            replaces_attributes: false,
            delete_on_release: false,
            reentry: Reentry::Refused,
            creation: Creation::Allowed,
            refresh: None,
            first_miss_ends: false,
            drain: DRAIN,
            notice: Duration::ZERO,
            candidacy: Candidacy::Open,
            names: None,
            polled_every: None,
            claim_backoff: ClaimBackoff::default(),
            max_term: None,
            watchdog: None,
            on_drain_timeout: OnDrainTimeout::LetExpire,
            release_file: None,
            given_up: CancellationToken::new(),
            _over: None,
            observer: Arc::new(NoopObserver),
        }
    }

    pub(super) fn term_policy(&self, settings: &ClientSettings) -> TermPolicy {
        TermPolicy {
            poll: settings.timing.poll(),
            notice: self.notice,
            // A little longer than the drain timeout: a lease whose work was dropped at the timeout is still released.
            drain: self.drain.saturating_add(settings.timing.guard()),
            on_drain_timeout: self.on_drain_timeout,
            end_at_first_miss: self.first_miss_ends,
            max_term: self.max_term,
            watchdog_timeout: self.watchdog.as_ref().map(|(_, timeout)| *timeout),
        }
    }

    pub(super) fn watchdog_fed(&self) -> Option<Moment> {
        self.watchdog.as_ref().and_then(|(watchdog, _)| watchdog.last_fed())
    }
}

/// Receives the answer.
pub(crate) type Pending = oneshot::Receiver<AcquireResult>;

/// `Ok(None)`: the lock is held, and [`WaitPolicy::Try`] does not wait.
pub(crate) type AcquireResult = Result<Option<Arc<HeldLease>>, Error>;
