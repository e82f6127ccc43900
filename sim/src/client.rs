//! Stand-ins for the lock client around a real [`Campaign`]: the client's memory, its settings, and its errors. The
//! simulator, the model and the tables share them.

use std::time::Duration;

use crate::protocol::{
    Absence, AllKeys, Campaign, CampaignPolicy, ClaimFailure, Claimable, Client, Consistency, Creation,
    FencingTokenSource, Goal, Holder, HolderTiming, KnownKey, LockGoal, Moment, Observation, ObserveOutcome,
    ObservedRecord, Plan, ReadResult, ReceivedAt, Reentry, RequestError, SentAt, Takeover, Version, WaitPolicy, Write,
    Writer,
};
use crate::timing::Timing;

/// The proof that allows a claim with `fencing_token`, of a released record with the version `expected`. If `expected`
/// is `None`, the claim creates the record.
#[allow(dead_code, reason = "the simulator needs it only in its tests")]
pub(crate) fn claimable(expected: Option<Version>, fencing_token: u64) -> Claimable {
    let mut observation = Observation::default();
    let now = Moment::default();

    if let Some(version) = expected {
        let record = ObservedRecord {
            version,
            lease: Duration::ZERO,
            released: true,
            writer: Writer::Ours,
            fencing_token: None,
            plan: Plan::default(),
            instructions: None,
        };
        observation.observe(ReadResult::Record(record), SentAt(now), ReceivedAt(now), Consistency::Strong);
    }

    observation.claimable(now, Absence::Free).expect("the record is free").above(fencing_token - 1)
}

/// The error of a failed request, reduced to the facts that a campaign decides by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Failed {
    pub(crate) class: ClaimFailure,
    /// Whether the store has rejected the request, so that no attempt was applied or will be.
    pub(crate) is_rejection: bool,
}

impl Failed {
    pub(crate) const NO_RESPONSE: Self = Self { class: ClaimFailure::NoResponse, is_rejection: false };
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
    /// Since when this process has held the lease. `None` once the release is over.
    held_since: Option<Moment>,
}

impl Memory {
    /// The view of this memory that a campaign takes with each input. Every random number in it is `jitter`.
    pub(crate) fn client<'a>(&'a mut self, now: Moment, jitter: &'a f64) -> Client<'a, Failed> {
        let Self { key, all_keys, held_since } = self;
        Client { now, key, all_keys, held_since: *held_since, is_closing: false, random: jitter }
    }

    /// Notes when a lease was handed out, or with `None` that its release is over, and wakes the queue of callers.
    pub(crate) fn set_held(&mut self, since: Option<Moment>) {
        self.held_since = since;
        self.key.holder_changed(&mut self.all_keys);
    }

    /// Caches the record that a response has shown.
    pub(crate) fn observe(
        &mut self,
        seen: ReadResult,
        sent: SentAt,
        now: Moment,
        consistency: Consistency,
    ) -> ObserveOutcome {
        self.key.observation.observe(seen, sent, ReceivedAt(now), consistency)
    }

    /// R6: the fencing token that the record has at least, now that `write` of `holder` was applied.
    pub(crate) fn fencing_token_after(&mut self, write: &Write, holder: &Holder) -> u64 {
        if holder.proves_fencing_token(write) {
            return holder.fencing_token();
        }
        self.key.observation.uncertain_claim_released(holder.fencing_token())
    }

    /// Caches the result of a read, and passes it to the campaign that has asked for the read.
    pub(crate) fn read_succeeded(
        &mut self,
        campaign: &mut Campaign<Failed>,
        seen: ReadResult,
        (sent, consistency): (SentAt, Consistency),
        now: Moment,
        jitter: f64,
    ) -> ObserveOutcome {
        let is_absent = matches!(seen, ReadResult::Absent);
        // R14: only an operator can free a malformed record, or a record of a newer format.
        let obstacle = match &seen {
            ReadResult::Malformed => Some(Failed::NEEDS_OPERATOR),
            ReadResult::Record(record) if record.writer == Writer::Newer => Some(Failed::NEEDS_OPERATOR),
            ReadResult::Record(_) | ReadResult::Absent => None,
        };

        let outcome = self.observe(seen, sent, now, consistency);
        campaign.read_succeeded(sent, is_absent, obstacle, &mut self.client(now, &jitter));
        outcome
    }
}

/// The policy of a campaign that has default settings and waits without a limit.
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

/// A version in the crate's format, a UUIDv7, from a writer whose wall clock shows `wall`. `number` takes the place of
/// the random bits.
pub(crate) fn version_at(wall: Duration, number: u64) -> Version {
    let millis = wall.as_millis();
    Version::new(format!("{:08x}-{:04x}-7000-8000-{number:012x}", millis >> 16, millis & 0xffff))
}
