//! What the simulator and the model give to a real [`Campaign`]: its client's memory, its settings, and errors.

use std::time::Duration;

use crate::protocol::{
    Absence, AllKeys, Campaign, CampaignPolicy, ClaimFailure, Claimable, Client, Consistency, Creation,
    FencingTokenSource, Goal, HolderTiming, KnownKey, LockGoal, Moment, Observation, ObserveOutcome, ObservedRecord,
    Plan, ReadResult, ReceivedAt, Reentry, RequestError, SentAt, Takeover, Version, WaitPolicy, Writer,
};
use crate::timing::Timing;

/// The proof for a claim, as an observation of a released record issues it, or of none.
#[allow(dead_code, reason = "the simulator needs it only in its tests")]
pub(crate) fn claimable(expected: Option<Version>, token: u64) -> Claimable {
    let (mut known, now) = (Observation::default(), Moment::default());
    if let Some(version) = expected {
        let (lease, writer, plan) = (Duration::ZERO, Writer::Ours, Plan::default());
        let record =
            ObservedRecord { version, lease, released: true, writer, fencing_token: None, plan, instructions: None };
        known.observe(ReadResult::Record(record), SentAt(now), ReceivedAt(now), Consistency::Strong);
    }
    known.claimable(now, Absence::Free).expect("the record is free").above(token - 1)
}

/// A request has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Failed {
    pub(crate) class: ClaimFailure,
    /// No attempt at it was applied, and none will be.
    pub(crate) is_rejection: bool,
}

impl Failed {
    pub(crate) const NO_ANSWER: Self = Self { class: ClaimFailure::NoResponse, is_rejection: false };
    pub(crate) const NEEDS_OPERATOR: Self = Self { class: ClaimFailure::NeedsOperator, is_rejection: false };
}

impl RequestError for Failed {
    fn class(&self) -> ClaimFailure {
        self.class
    }

    fn is_rejection(&self) -> bool {
        self.is_rejection
    }
}

/// What one process remembers across its campaigns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Memory {
    pub(crate) key: KnownKey<Failed>,
    pub(crate) all_keys: AllKeys,
    /// When the lease was handed out whose release is not over.
    held_since: Option<Moment>,
}

impl Memory {
    pub(crate) fn client<'a>(&'a mut self, now: Moment, jitter: &'a f64) -> Client<'a, Failed> {
        let Self { key, all_keys, held_since } = self;
        Client { now, key, all_keys, held_since: *held_since, is_closing: false, random: jitter }
    }

    /// A lease was handed out at this moment, or its release is over.
    pub(crate) fn set_held(&mut self, since: Option<Moment>) {
        self.held_since = since;
        self.key.holder_changed(&mut self.all_keys);
    }

    /// The store has shown the record.
    pub(crate) fn observe(&mut self, seen: ReadResult, sent: SentAt, now: Moment, by: Consistency) -> ObserveOutcome {
        self.key.observation.observe(seen, sent, ReceivedAt(now), by)
    }

    /// A read of this campaign was answered.
    pub(crate) fn read_succeeded(
        &mut self,
        campaign: &mut Campaign<Failed>,
        seen: ReadResult,
        (sent, by): (SentAt, Consistency),
        now: Moment,
        jitter: f64,
    ) -> ObserveOutcome {
        let (is_absent, is_unclear) = match &seen {
            ReadResult::Absent => (true, false),
            ReadResult::Malformed => (false, true),
            ReadResult::Record(record) => (false, record.writer == Writer::Newer),
        };
        let outcome = self.observe(seen, sent, now, by);
        let obstacle = is_unclear.then_some(Failed::NEEDS_OPERATOR);
        campaign.read_succeeded(sent, is_absent, obstacle, &mut self.client(now, &jitter));
        outcome
    }
}

/// A campaign with default settings that waits without a limit.
pub(crate) fn policy(timing: Timing, holder: HolderTiming, goal: Goal) -> CampaignPolicy {
    CampaignPolicy {
        timing: holder,
        poll_interval: timing.poll(),
        attempt_timeout: timing.attempt_timeout(),
        refresh: None,
        wait: WaitPolicy::Unlimited,
        fencing: FencingTokenSource::LockRecord,
        deletes: false,
        goal,
    }
}

/// A lock with default settings.
pub(crate) const LOCK: LockGoal = LockGoal {
    takes_turns: true,
    takeover: Takeover::WithinLimit,
    reentry: Reentry::Refused,
    creation: Creation::Allowed,
    choices: 1,
};

/// The version with this number, as a writer with this wall clock makes it.
pub(crate) fn version_at(wall: Duration, number: u64) -> Version {
    let millis = wall.as_millis();
    Version::new(format!("{:08x}-{:04x}-7000-8000-{number:012x}", millis >> 16, millis & 0xffff))
}
