//! The settings of one campaign.

use std::time::Duration;

use crate::protocol::candidate::{Candidate, ClaimBackoff};
use crate::protocol::follower::Absence;
use crate::protocol::instructions::CandidateNames;
use crate::protocol::pacing::{Takeover, WaitPolicy};
use crate::protocol::types::{HolderTiming, PollRequest};

/// Where fencing tokens come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum FencingTokenSource {
    Disabled,
    LockRecord,
    FenceRecord,
}

/// Whether a record that does not exist is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Creation {
    Allowed,
    Refused,
}

/// Whether the caller gets another handle of a lock that this client already holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Reentry {
    Refused,
    Allowed,
}

/// The settings of one campaign.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct CampaignPolicy {
    pub(crate) timing: HolderTiming,
    pub(crate) poll_interval: Duration,
    /// A request that has had no response for this long is overdue.
    pub(crate) attempt_timeout: Duration,
    /// The caller's own interval between reads. Without one, reads follow the heartbeats of the holder.
    pub(crate) refresh: Option<Duration>,
    pub(crate) wait: WaitPolicy,
    pub(crate) fencing: FencingTokenSource,
    /// Whether the client deletes records on release, so that a free lock has no record.
    pub(crate) deletes: bool,
    pub(crate) goal: Goal,
}

/// What a campaign is for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Goal {
    Lock(LockGoal),
    /// The campaign of an election continues after every error, and its holder steps down for an operator (R15).
    Election {
        /// The names under which operators can nominate the candidate. An observer has none.
        names: Option<CandidateNames>,
        claim_backoff: ClaimBackoff,
        /// The poll interval that the candidate will ask of its followers when it leads.
        polled_every: Option<PollRequest>,
        /// `false` for an observer.
        may_lead: bool,
    },
}

/// The settings of a campaign for a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct LockGoal {
    /// Whether the lock may change hands often, so that its callers queue and read early. That is `false` for the slots
    /// of shards, where it would only cost requests.
    pub(crate) takes_turns: bool,
    pub(crate) takeover: Takeover,
    pub(crate) reentry: Reentry,
    pub(crate) creation: Creation,
    /// The number of locks of which the caller wants any one.
    pub(crate) choices: u8,
}

impl CampaignPolicy {
    /// The settings for a lock. An election has fixed ones: it creates its record, and neither queues nor re-enters.
    pub(super) fn lock(&self) -> LockGoal {
        match self.goal {
            Goal::Lock(lock) => lock,
            Goal::Election { .. } => LockGoal {
                takes_turns: false,
                takeover: Takeover::WithinLimit,
                reentry: Reentry::Refused,
                creation: Creation::Allowed,
                choices: 1,
            },
        }
    }

    pub(super) fn is_election(&self) -> bool {
        matches!(self.goal, Goal::Election { .. })
    }

    /// Whether this is the campaign of a candidate in an election, and not of an observer or a lock.
    pub(super) fn may_lead(&self) -> bool {
        matches!(self.goal, Goal::Election { may_lead: true, .. })
    }

    pub(super) fn has_fence_record(&self) -> bool {
        self.fencing == FencingTokenSource::FenceRecord
    }

    /// R6: without fencing tokens, an absent record counts as released. Records with fencing tokens are never deleted
    /// on purpose, so the holder of an absent one may still be working.
    pub(super) fn absence(&self) -> Absence {
        match self.fencing {
            FencingTokenSource::Disabled => Absence::Free,
            FencingTokenSource::LockRecord | FencingTokenSource::FenceRecord => Absence::WaitsOutLease,
        }
    }

    pub(super) fn read_interval(&self) -> Duration {
        self.refresh.unwrap_or(self.poll_interval)
    }

    pub(super) fn candidate(&self, create_first: bool) -> Candidate {
        let mut candidate = Candidate::new(self.read_interval(), self.absence(), create_first);
        // Reads follow the holder's heartbeats, unless the caller has set its own interval.
        if self.refresh.is_none() {
            candidate = candidate.phase_locked();
        }

        match &self.goal {
            Goal::Election { names, claim_backoff, .. } => {
                candidate.with_claim_backoff(*claim_backoff).with_names(names.clone())
            }
            Goal::Lock(_) => candidate,
        }
    }
}
