//! The request for an acquisition, and the keeper's reply.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::context::ClientSettings;
use super::crash_file::ReleaseFiles;
use super::event::{LeaseObserver, NoopObserver};
use super::fencing::FencingTokens;
use super::last_work::LastWorkSet;
use super::registry::HeldLease;
use super::watchdog::Watchdog;
use crate::error::Error;
use crate::protocol::{
    CampaignPolicy, CandidateNames, Choice, ClaimBackoff, Creation, FencingTokenSource, Goal, LockGoal, Moment,
    OVERTIME, OnDrainTimeout, PollRequest, Rank, Reentry, Takeover, TermPolicy, WaitPolicy,
};
use crate::store::{DataChange, Key};
use crate::wake::CompletionGuard;

/// Whether a free record is claimed.
#[derive(Debug, Clone)]
pub(crate) enum Candidacy {
    /// A candidate, which claims unless the channel holds `true`.
    Pausable(watch::Receiver<bool>),
    /// An observer, which never claims.
    Never,
}

impl Candidacy {
    pub(crate) fn is_paused(&self) -> bool {
        match self {
            Self::Pausable(paused) => *paused.borrow(),
            Self::Never => true,
        }
    }

    /// Waits until the result of [`is_paused`](Self::is_paused) may have changed.
    pub(crate) async fn changed(&mut self) {
        if let Self::Pausable(paused) = self {
            let has_changed = paused.changed().await.is_ok();
            if has_changed {
                return;
            }
        }
        std::future::pending().await
    }
}

/// One acquisition, with all its settings.
pub(crate) struct AcquireRequest {
    pub(crate) key: Key,
    pub(crate) wait_policy: WaitPolicy,
    pub(crate) data: DataChange,
    /// The poll interval while waiting. If it is `None`, the interval follows from the record and the timing.
    pub(crate) refresh: Option<Duration>,
    /// The limits of a leadership, or of the slot of a member of a group of shards. The locks of users have none.
    pub(crate) limits: Option<Box<WorkLimits>>,
    pub(crate) observer: Arc<dyn LeaseObserver>,
    pub(crate) purpose: Purpose,
}

/// When the keeper ends the work under a lease.
#[derive(Clone)]
pub(crate) struct WorkLimits {
    pub(crate) drain: Duration,
    /// How long after the drain the lease is renewed for a blocking thread.
    pub(crate) overtime: Duration,
    pub(crate) max_term: Option<Duration>,
    /// The watchdog of the work, and its timeout.
    pub(crate) watchdog: Option<(Arc<Watchdog>, Duration)>,
    /// The files that store the release, in case this process dies together with its work.
    pub(crate) release_files: ReleaseFiles,
}

/// What the lease is for.
pub(crate) enum Purpose {
    Lock(LockRequest),
    /// Boxed, because otherwise every lock would reserve its size.
    Election(Box<ElectionRequest>),
    /// Proves that the holder of a shard member's slot has stopped (G5). The caller needs only the new fencing token,
    /// so the keeper releases the lease at once: a caller whose runtime is blocked would otherwise keep all others out.
    #[cfg_attr(not(feature = "shards"), allow(dead_code, reason = "only shards evict"))]
    Eviction,
}

/// The settings that only locks have.
#[derive(Clone)]
pub(crate) struct LockRequest {
    pub(crate) takeover: Takeover,
    pub(crate) attributes: Vec<(String, AttributeValue)>,
    /// Attributes that the claim removes from the record.
    pub(crate) removed: Vec<String>,
    /// Whether the claim also removes every other additional attribute.
    pub(crate) replaces_attributes: bool,
    /// Whether the release deletes the record, even if the client's setting keeps records.
    pub(crate) delete_on_release: bool,
    pub(crate) reentry: Reentry,
    pub(crate) creation: Creation,
    /// Whether an operator's call takes the slot of a member of a group of shards. A member's own request has
    /// [limits](AcquireRequest::limits) instead.
    pub(crate) is_slot: bool,
    /// Set if the caller wants any one of several locks, and has an acquisition for each of them.
    pub(crate) choice: Option<Arc<SharedChoice>>,
}

/// What the acquisitions share of a caller that wants any one of several locks.
pub(crate) struct SharedChoice {
    /// The number of those locks.
    pub(crate) locks: u8,
    pub(crate) state: watch::Sender<Choice>,
    pub(crate) has_logged_wait: AtomicBool,
}

/// The settings that only elections have.
pub(crate) struct ElectionRequest {
    /// Whether one missed heartbeat ends the term (R5).
    pub(crate) first_miss_ends: bool,
    /// The longest delay of a planned end, until followers have read its announcement.
    pub(crate) notice: Duration,
    pub(crate) candidacy: Candidacy,
    /// The names under which operators can nominate this candidate, or ask it to step down (R15). An observer has none.
    pub(crate) names: Option<CandidateNames>,
    /// The poll interval that this client asks of its followers while it leads.
    pub(crate) polled_every: Option<PollRequest>,
    pub(crate) claim_backoff: ClaimBackoff,
    pub(crate) on_drain_timeout: OnDrainTimeout,
    /// Cancelled when the request is withdrawn, even if a caller still waits for the reply.
    pub(crate) given_up: CancellationToken,
    /// What a stop of the elector waits for.
    pub(crate) last_work: Arc<LastWorkSet>,
    /// Dropped when nothing of this request is left: no claim in flight, no lease, no release.
    pub(crate) _over: Option<CompletionGuard>,
}

/// The drain timeout of work under a lock: the same as the default for leaders.
pub(crate) const DRAIN: Duration = Duration::from_secs(5);

impl LockRequest {
    pub(crate) const DEFAULT: Self = Self {
        takeover: Takeover::WithinLimit,
        attributes: Vec::new(),
        removed: Vec::new(),
        replaces_attributes: false,
        delete_on_release: false,
        reentry: Reentry::Refused,
        creation: Creation::Allowed,
        is_slot: false,
        choice: None,
    };
}

impl ElectionRequest {
    /// Follows an election, and never claims.
    pub(crate) fn observing() -> Self {
        Self {
            first_miss_ends: false,
            notice: Duration::ZERO,
            candidacy: Candidacy::Never,
            names: None,
            polled_every: None,
            claim_backoff: ClaimBackoff::default(),
            on_drain_timeout: OnDrainTimeout::LetExpire,
            given_up: CancellationToken::new(),
            last_work: Arc::default(),
            _over: None,
        }
    }
}

impl AcquireRequest {
    /// An acquisition that waits without a limit.
    pub(crate) fn new(key: Key, purpose: Purpose) -> Self {
        let observer = Arc::new(NoopObserver);
        Self {
            key,
            wait_policy: WaitPolicy::Unlimited,
            data: DataChange::Keep,
            refresh: None,
            limits: None,
            observer,
            purpose,
        }
    }

    /// The settings of the lock. An election and an eviction use the default settings of a lock.
    pub(super) fn lock(&self) -> &LockRequest {
        static DEFAULT: LockRequest = LockRequest::DEFAULT;
        if let Purpose::Lock(lock) = &self.purpose { lock } else { &DEFAULT }
    }

    pub(super) fn election(&self) -> Option<&ElectionRequest> {
        if let Purpose::Election(election) = &self.purpose { Some(election) } else { None }
    }

    pub(super) fn is_election(&self) -> bool {
        self.election().is_some()
    }

    /// Whether this is a lock that a user has asked for, and not an election or the slot of a member of a group of
    /// shards.
    pub(super) fn is_user_lock(&self) -> bool {
        matches!(self.purpose, Purpose::Lock(_)) && self.limits.is_none()
    }

    /// R11: the work of a whole process depends on an election or a slot, so their requests go before those of locks.
    pub(super) fn rank(&self) -> Rank {
        if self.limits.is_some() { Rank::Leader } else { Rank::Lock }
    }

    /// Waits until an elector withdraws the request.
    pub(super) fn given_up(&self) -> impl Future<Output = ()> + Send + use<> {
        let given_up = self.election().map(|election| election.given_up.clone());
        async move {
            match &given_up {
                Some(given_up) => given_up.cancelled().await,
                None => std::future::pending().await,
            }
        }
    }

    /// Waits until a candidate may have been paused or resumed.
    pub(super) async fn candidacy_changed(&mut self) {
        match &mut self.purpose {
            Purpose::Election(election) => election.candidacy.changed().await,
            Purpose::Lock(_) | Purpose::Eviction => std::future::pending().await,
        }
    }

    pub(super) fn campaign_policy(&self, settings: &ClientSettings) -> CampaignPolicy {
        let LockRequest { takeover, reentry, creation, .. } = *self.lock();
        let choices = self.lock().choice.as_ref().map_or(1, |choice| choice.locks);
        let takes_turns = self.is_user_lock();

        let goal = match &self.purpose {
            Purpose::Lock(_) | Purpose::Eviction => {
                Goal::Lock(LockGoal { takes_turns, takeover, reentry, creation, choices })
            }
            Purpose::Election(election) => Goal::Election {
                names: election.names.clone(),
                claim_backoff: election.claim_backoff,
                polled_every: election.polled_every,
                may_lead: !matches!(election.candidacy, Candidacy::Never),
            },
        };

        CampaignPolicy {
            timing: settings.holder_timing(settings.timing),
            poll_interval: settings.timing.poll(),
            attempt_timeout: settings.timing.attempt_timeout(),
            refresh: self.refresh,
            wait: self.wait_policy,
            fencing: match settings.fencing {
                FencingTokens::Disabled => FencingTokenSource::Disabled,
                FencingTokens::LockRecord => FencingTokenSource::LockRecord,
                FencingTokens::FenceRecord => FencingTokenSource::FenceRecord,
            },
            deletes: settings.delete_on_release,
            goal,
        }
    }

    pub(super) fn term_policy(&self, settings: &ClientSettings) -> TermPolicy {
        let election = self.election();
        let limits = self.limits.as_ref();

        TermPolicy {
            poll_interval: settings.timing.poll(),
            notice: election.map_or(Duration::ZERO, |election| election.notice),
            // The guard time is added so that the lease is still released if its work is dropped at the drain timeout.
            drain: limits.map_or(DRAIN, |limits| limits.drain).saturating_add(settings.timing.guard()),
            on_drain_timeout: election.map_or(OnDrainTimeout::LetExpire, |election| election.on_drain_timeout),
            overtime: limits.map_or(OVERTIME, |limits| limits.overtime),
            end_at_first_miss: election.is_some_and(|election| election.first_miss_ends),
            max_term: limits.and_then(|limits| limits.max_term),
            watchdog_timeout: limits.and_then(|limits| limits.watchdog.as_ref()).map(|(_, timeout)| *timeout),
        }
    }

    pub(super) fn watchdog(&self) -> Option<&Arc<Watchdog>> {
        let (watchdog, _) = self.limits.as_ref()?.watchdog.as_ref()?;
        Some(watchdog)
    }

    pub(super) fn watchdog_fed(&self) -> Option<Moment> {
        self.watchdog()?.last_fed()
    }
}

/// Receives the keeper's reply to an [`AcquireRequest`].
pub(crate) type PendingReply = oneshot::Receiver<AcquireResult>;

/// The keeper's reply. `Ok(None)` means that the lock is held, and that the caller only [tried](WaitPolicy::Try).
pub(crate) type AcquireResult = Result<Option<Arc<HeldLease>>, Error>;
