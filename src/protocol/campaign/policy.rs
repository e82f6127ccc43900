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
    /// A request without a response for this long is overdue.
    pub(crate) attempt_timeout: Duration,
    /// The caller's own period between reads. Without one, reads follow the heartbeats of the holder.
    pub(crate) refresh: Option<Duration>,
    pub(crate) wait: WaitPolicy,
    pub(crate) fencing: FencingTokenSource,
    /// The client deletes records on release, so a free lock has none.
    pub(crate) deletes: bool,
    pub(crate) goal: Goal,
}

/// What a campaign is for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Goal {
    Lock(LockGoal),
    /// An election outlasts every error, and its holder steps down for an operator (R15).
    Election {
        /// The names under which operators can nominate it. An observer has none.
        names: Option<CandidateNames>,
        claim_backoff: ClaimBackoff,
        /// How often followers are to read the record during its term, at least.
        polled_every: Option<PollRequest>,
        /// `false` for an observer.
        may_lead: bool,
    },
}

/// The settings of a campaign for a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct LockGoal {
    /// The lock may change hands often. The slots of shards do not, so a queue and early reads would only cost.
    pub(crate) takes_turns: bool,
    pub(crate) takeover: Takeover,
    pub(crate) reentry: Reentry,
    pub(crate) creation: Creation,
    /// For how many locks the caller has a campaign at once.
    pub(crate) choices: u8,
}

impl CampaignPolicy {
    /// An election treats its record as a slot does.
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

    /// R6: without tokens an absent record was released. With tokens it was lost, and its lease may last.
    pub(super) fn absence(&self) -> Absence {
        match self.fencing {
            FencingTokenSource::Disabled => Absence::Free,
            FencingTokenSource::LockRecord | FencingTokenSource::FenceRecord => Absence::WaitsOutLease,
        }
    }

    pub(super) fn period(&self) -> Duration {
        self.refresh.unwrap_or(self.poll_interval)
    }

    pub(super) fn candidate(&self, create_first: bool) -> Candidate {
        let candidate = Candidate::new(self.period(), self.absence(), create_first);
        // A caller that sets a period gets exactly that.
        let candidate = if self.refresh.is_none() { candidate.phase_locked() } else { candidate };
        match &self.goal {
            Goal::Election { names, claim_backoff, .. } => {
                candidate.with_claim_backoff(*claim_backoff).with_names(names.clone())
            }
            Goal::Lock(_) => candidate,
        }
    }
}
