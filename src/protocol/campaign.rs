//! One acquisition until its lease is won: waiting, claiming, and taking back a claim that failed.
//!
//! ```text
//!                      free                  all checks passed          applied              sealed
//!   ┌──▶ Following ───────────▶ Preparing ──────────────────▶ Claiming ────────▶ Sealing ────────▶ handed out
//!   │     │  ▲                   │ table check,                │   │              │ only with a fence record
//!   │     │  └───── held again ──┘ read of the fence record    │   │ failed,      │
//!   │     ▼                                           refused  │   ▼ out of time  │
//!   │   reply without the lock                                 │  TakingBack ◀────┘
//!   └──────────────────────────────────────────────────────────┴───┴──▶ Leaving, if the caller waits no longer
//! ```
//!
//! Without a claim, the driver asks [`Campaign::step`] what to do, and reports how each request has ended. A claim is a
//! [`Holder`], which the driver owns and drives. The driver then calls [`Campaign::step_claim`] whenever that holder
//! has advanced.
//!
//! Without a claim, each step asks these questions in order, until one of them decides what to do:
//!
//! 1. [`WaitDeadline`]: is the caller's time over, or does a try pause before its retry?
//! 2. [`Waiter`]: does another caller of this client go first? Then this campaign sends nothing.
//! 3. [`Candidate`]: is the record claimed now, read now, or read later? [`Contention`](super::pacing::Contention)
//!    tells the candidate when to read early, and when to leave a turn to other clients.
//!
//! A campaign only chooses when to read and when to claim. [`Observation`](super::Observation) decides whether a claim
//! is safe, and [`Holder`] decides whether it is won.

mod policy;
mod steps;
mod waiting;

pub(crate) use self::policy::{CampaignPolicy, Creation, FencingTokenSource, Goal, LockGoal, Reentry};
pub(crate) use self::steps::{CampaignStep, ClaimStep, Conditions, Table, TakeBackReason, WriteAccess};
use super::candidate::{CLAIM_TRIES, Candidate, Next, SLOWDOWN};
use super::client::{Client, KnownKey};
use super::end_reason::ReleaseOutcome;
use super::failure::{ClaimFailure, Failure, RequestError};
use super::follower::{Claimable, MAX_FENCING_TOKEN, ObserveOutcome, Verdict};
use super::holder::{Holder, Phase};
use super::instructions::CandidateNames;
use super::invariant::invariant;
use super::pacing::{ObservedLock, QueuePosition, Ticket, WaitDeadline, WaitPolicy, Waiter};
use super::releases::Offer;
use super::types::{Consistency, Moment, SentAt, Version};

/// How far a campaign has got. In all variants, `began` is when the claim began, and `seen` is the fencing token that
/// was read from the fence record before the claim.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Stage {
    /// The lock is not free, as far as the campaign knows.
    Following,
    /// The lock may be free, but the caller tries another lock first. This lock is read again before it is claimed.
    HeldBack,
    /// The lock is free, but the claim waits for another request, such as the check of the table.
    Preparing,
    /// The claim waits for the read of the fence record.
    ReadingFence(Claimable),
    /// The fence record was read, and the next step begins the claim.
    Prepared { claimable: Claimable, seen: Option<u64> },
    /// The claim is not acknowledged yet.
    Claiming {
        began: Moment,
        seen: Option<u64>,
        /// Whether a write of the claim has failed or is late. Tracked only for locks.
        has_failed_write: bool,
    },
    /// R6: the claim was applied, but the caller gets the lease only once its fencing token is sealed.
    Sealing { began: Moment },
    /// The fencing token is sealed. The next step hands the lease out if it is still held.
    Sealed { began: Moment },
    /// The claim has failed, and the next step takes it back.
    GivenUp(TakeBackReason),
    /// The caller has gone, and the next step takes the claim back.
    Withdrawn,
    /// The claim is being released, because it may have been applied and would then block the key for a lease.
    TakingBack(TakeBackReason),
    /// The claim is being released, and no other follows, because the caller has gone or has got its reply.
    Leaving,
}

/// The extra checks that a try makes before it reports that the lock is held.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct TryRechecks {
    own_release: Option<OwnReleaseWait>,
    /// Whether the try has repeated its read, because responses contradicted each other.
    has_read_again: bool,
}

/// The wait of a try for a release that its own client has in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct OwnReleaseWait {
    /// How many releases of the key were over when the wait began. The wait ends when that count changes.
    releases_over: u32,
    deadline: Moment,
}

/// One acquisition until its lease is won. `E` is the driver's error type.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Campaign<E> {
    policy: CampaignPolicy,
    stage: Stage,
    candidate: Candidate,
    wait_deadline: WaitDeadline,
    /// The caller's place in its client's queue for the lock. `None` for tries, elections and the slots of shards.
    waiter: Option<Waiter>,

    /// Whether a read or a claim of this campaign has ended, with or without a response. Until then, what the client
    /// knows of the record may be outdated.
    has_read: bool,
    /// Whether the read in flight is a [fresh read](super::pacing::FreshReads).
    is_fresh_read: bool,
    /// Whether the caller's [`Choice`](super::Choice) counts this campaign's claim as promising.
    pub(super) is_counted_by_choice: bool,
    /// Whether the client has never seen this lock. The first response then tells
    /// [`OptimisticClaims`](super::pacing::OptimisticClaims) whether new keys tend to have a record.
    is_new_key: bool,
    /// Whether [`KnownKey`] counts a release in progress for this campaign, whose claim is being taken back.
    is_releasing: bool,

    /// Why the latest request failed. `None` if it succeeded.
    last_failure: Option<Failure<E>>,
    /// Why the latest claim failed. Successful reads clear this only if they show the lock held, because otherwise the
    /// failed claim is still the reason why the caller waits.
    claim_failure: Option<Failure<E>>,
    try_rechecks: TryRechecks,
    /// The version that the latest claim replaces.
    claimed_version: Option<Version>,
    /// When to check next whether this client has the permission to claim. `None` if no check is needed.
    next_probe: Option<Moment>,
}

/// Waiting for a free lock.
impl<E: RequestError> Campaign<E> {
    /// Begins a campaign, and joins the key's queue if the caller waits for a lock. The driver must call
    /// [`leave`](Self::leave), however the campaign ends.
    pub(crate) fn new(policy: CampaignPolicy, client: &mut Client<'_, E>) -> Self {
        // A lock that probably has no record is claimed without a read.
        let lock = policy.lock();
        let may_create = lock.creation == Creation::Allowed;
        let is_new_key = lock.takes_turns && may_create && !policy.deletes && client.key.observation.is_unknown();
        let create_first =
            if is_new_key { client.all_keys.optimistic_claims.are_enabled() } else { may_create && policy.deletes };
        let candidate = policy.candidate(create_first);

        // A throttled try is repeated for only half of the operation timeout, because the SDK's own retries add to
        // that.
        let retries_until = client.now.after(policy.timing.late / 2);
        let mut wait_deadline = WaitDeadline::new(policy.wait, lock.takeover, retries_until);

        // If the last claim of this key failed, a caller that wants any of several locks tries the others first. If the
        // key works again, that costs only a short delay.
        let mut stage = Stage::Following;
        if lock.choices > 1 && client.key.has_failed_claim {
            wait_deadline.pause_first(policy.attempt_timeout / 4, client.now);
            stage = Stage::HeldBack;
        }

        let joins_queue = lock.takes_turns && policy.wait != WaitPolicy::Try;
        let waiter = if joins_queue { Some(Waiter::join(wait_deadline.end(), client)) } else { None };

        let needs_probe = policy.may_lead() && !client.key.may_claim;
        let next_probe = if needs_probe { Some(Moment::default()) } else { None };

        Self {
            policy,
            stage,
            candidate,
            wait_deadline,
            waiter,
            has_read: false,
            is_fresh_read: false,
            is_counted_by_choice: false,
            is_new_key,
            is_releasing: false,
            last_failure: None,
            claim_failure: None,
            try_rechecks: TryRechecks::default(),
            claimed_version: None,
            next_probe,
        }
    }

    /// Leaves the key's queue, so that the next caller can continue. Call this when the campaign is over, or when its
    /// driver is dropped.
    pub(crate) fn leave(&mut self, client: &mut Client<'_, E>) {
        self.set_releasing(false, client);
        if let Some(waiter) = self.waiter.take() {
            waiter.leave(client);
        }
    }

    /// The ticket that identifies this campaign in [`Tickets::woken`](super::pacing::Tickets::woken).
    pub(crate) fn ticket(&self) -> Option<Ticket> {
        self.waiter.as_ref().map(Waiter::ticket)
    }

    /// Whether the campaign must step again when a [release of the key changes](KnownKey::take_release_change).
    pub(crate) fn awaits_release_change(&self) -> bool {
        self.try_rechecks.own_release.is_some()
    }

    /// When the caller's time is over. Each step may move this deadline.
    pub(crate) fn deadline(&self) -> Option<Moment> {
        self.wait_deadline.end()
    }

    /// Whether the caller has not waited for a holder that looks dead, only because the holder's lease is too long.
    pub(crate) fn has_left_dead_holder(&self) -> bool {
        self.wait_deadline.is_extension_too_long()
    }

    /// Whether a claim has begun that was neither refused nor taken back for another try.
    fn has_claim(&self) -> bool {
        use Stage::{Following, HeldBack, Prepared, Preparing, ReadingFence};
        !matches!(self.stage, Following | HeldBack | Preparing | ReadingFence(_) | Prepared { .. })
    }

    /// Whether the campaign has a claim that will probably be handed out soon, so that its caller should claim no other
    /// lock (I13).
    pub(super) fn has_promising_claim(&self) -> bool {
        match self.stage {
            Stage::Claiming { has_failed_write, .. } => !has_failed_write,
            Stage::Sealing { .. } | Stage::Sealed { .. } => true,
            _ => false,
        }
    }

    /// Returns what the driver must do next, while there is no claim.
    pub(crate) fn step(&mut self, client: &mut Client<'_, E>, conditions: Conditions<E>) -> CampaignStep<E> {
        invariant!(!self.has_claim(), "R7: nothing new begins before the last claim is resolved");
        if !conditions.is_held_back
            && let Some(waiter) = &self.waiter
        {
            waiter.may_claim(client);
        }

        let mut step = loop {
            if let Some(step) = self.decide(client, &conditions) {
                break step;
            }
        };

        // If a caller with a deadline must learn whether the lock is held now, this read serves that purpose too.
        if let CampaignStep::Read { consistency, .. } = &mut step {
            self.is_fresh_read = client.key.fresh_reads.are_wanted() && self.policy.lock().takes_turns;
            if self.is_fresh_read {
                *consistency = Consistency::Strong;
            }
        }

        let claims = matches!(step, CampaignStep::Claim { .. });
        invariant!(claims == self.has_claim(), "the driver gets each claim that begins");
        invariant!(!(claims && conditions.is_held_back), "I13: a caller begins no claim beside a promising one");
        self.check_invariants(client);
        step
    }

    /// Checks what must be true after each step, with or without a claim.
    fn check_invariants(&self, client: &Client<'_, E>) {
        invariant!(self.ticket().is_none_or(|ticket| client.key.queue.contains(ticket)), "I12: a waiter is queued");
        invariant!(!self.is_releasing || client.key.releases.running > 0, "the client counts the release of a claim");
        invariant!(!self.is_releasing || self.has_claim(), "only a claim is taken back");

        let needs_fence_record = matches!(
            self.stage,
            Stage::ReadingFence(_) | Stage::Prepared { .. } | Stage::Sealing { .. } | Stage::Sealed { .. }
        );
        invariant!(!needs_fence_record || self.policy.has_fence_record(), "only a fence record is sealed");
    }

    /// Chooses the next step. Reasons to end the campaign are checked before reasons to delay it. Returns `None` if the
    /// campaign's place in the queue has changed, so that it must decide again.
    fn decide(&mut self, client: &mut Client<'_, E>, conditions: &Conditions<E>) -> Option<CampaignStep<E>> {
        // The fence record was read for this very claim. Deciding anew would need another read.
        if let Stage::Prepared { claimable, seen } = &self.stage
            && !conditions.is_held_back
        {
            return Some(self.claim(&claimable.clone(), *seen, client));
        }

        // This comes before every wait, so that a caller whose time is over gets its reply wherever it is in the queue.
        if let Some(reply) = self.reply_without_claim(client, conditions) {
            return Some(reply);
        }

        // These two waits come before the queue, because they also apply to tries, which are not queued.
        if let Some(step) = self.wait_for_own_release(client) {
            return Some(step);
        }
        if let Some(until) = self.wait_deadline.pauses_until(client.now) {
            return Some(CampaignStep::Wait(Some(until)));
        }

        let wakes_at = match self.position(client) {
            QueuePosition::Head => return self.decide_as_head(client, conditions),
            QueuePosition::Behind => None,
            QueuePosition::BehindOwnHolder(until) => Some(until),
        };
        let is_first_wait = self.begin_wait();
        if is_first_wait {
            // From now on the reads of other callers count for this caller, and the latest one may already end its
            // wait.
            return None;
        }
        Some(CampaignStep::Wait(wakes_at))
    }

    /// Chooses the next step when no other caller of this client is ahead in the queue, so that the record decides.
    /// Returns `None` if this caller lets another caller go first after all.
    fn decide_as_head(&mut self, client: &mut Client<'_, E>, conditions: &Conditions<E>) -> Option<CampaignStep<E>> {
        self.candidate.set_paused(conditions.is_paused);
        self.schedule_probe(conditions, client);
        self.yield_to_others(client);
        let mut next = self.candidate.next(&client.key.observation, client.now);

        // The head also serves later callers with short deadlines: it reads for them, and leaves them a free lock.
        // While requests fail, those callers get the failure instead, so that they add no load.
        let is_free = self.is_free(client);
        let deadline = self.deadline().unwrap_or(Moment::NEVER);
        let is_failing = self.last_failure.is_some() || self.claim_failure.is_some();
        if !is_failing && let Some(waiter) = &mut self.waiter {
            if is_free {
                let has_yielded = waiter.yield_to_urgent_caller(deadline, client);
                if has_yielded {
                    self.stage = Stage::Following;
                    return None;
                }
            } else if matches!(next, Next::Wait(_)) {
                let reads_for_other = waiter.begin_read_for_other(client);
                if reads_for_other {
                    next = Next::Read(Consistency::Strong);
                }
            }
        }

        // In an overloaded queue, this caller would time out before the response to its request. So just before a
        // request, the queue may make a caller with more time the head.
        let sends_request = !matches!(next, Next::Wait(_));
        if sends_request && let Some(waiter) = &self.waiter {
            let has_given_way = waiter.give_way_if_overloaded(client);
            if has_given_way {
                self.stage = Stage::Following;
                return None;
            }
        }

        let step = self.follow_candidate(next, client, conditions);

        // A lock that this client is passing on waits for the head's claim. If no head claims now, it is released
        // instead.
        let Some(waiter) = &self.waiter else { return Some(step) };
        let is_claiming = matches!(step, CampaignStep::Claim { .. } | CampaignStep::ReadFence);
        let has_new_head = if self.stage == Stage::HeldBack { waiter.step_aside(client) } else { false };
        if !is_claiming && !has_new_head {
            client.key.releases.decline();
        }
        Some(step)
    }

    fn is_free(&self, client: &Client<'_, E>) -> bool {
        matches!(client.key.observation.verdict(client.now, self.policy.absence()), Verdict::Free { .. })
    }

    /// The state of the lock, as it is reported to the callers that wait for a fresh read.
    fn observed_lock(&self, client: &Client<'_, E>) -> ObservedLock {
        if self.is_free(client) { ObservedLock::Free(client.key.observation.turn_number()) } else { ObservedLock::Held }
    }

    /// Turns the candidate's decision `next` into a step for the driver.
    fn follow_candidate(
        &mut self,
        next: Next,
        client: &mut Client<'_, E>,
        conditions: &Conditions<E>,
    ) -> CampaignStep<E> {
        let was_held_back = self.stage == Stage::HeldBack;
        self.stage = if matches!(next, Next::Claim(_)) { Stage::Preparing } else { Stage::Following };

        let is_try = self.wait_deadline.is_try();
        match next {
            Next::Claim(_) if conditions.is_held_back => {
                self.stage = Stage::HeldBack;
                CampaignStep::Wait(None)
            }
            // Other clients were faster at the lock that the caller tried first, and probably at this lock too. So read
            // before claiming, which costs a tenth of a refused claim.
            Next::Claim(_) if was_held_back => self.read(Consistency::Eventual),
            Next::Claim(claimable) => self.prepare(claimable, client, conditions),

            Next::Read(_) | Next::Wait(_) if is_try && self.has_read => self.conclude_try(client),
            Next::Read(consistency) => self.read(consistency),
            Next::Wait(_) if is_try => self.read(Consistency::Eventual),

            // Without a probe, a missing permission would show only when this candidate has to take over.
            Next::Wait(until) if self.is_probe_due(client.now) => {
                self.postpone_probe(client.now);
                CampaignStep::Probe(until)
            }
            Next::Wait(until) => {
                self.begin_wait();
                CampaignStep::Wait(Some(until))
            }
        }
    }

    /// Decides about a try whose read or claim did not get it the lock: the try is repeated, reads once more, or ends.
    fn conclude_try(&mut self, client: &Client<'_, E>) -> CampaignStep<E> {
        let is_restarted = self.restart_throttled_try(client);
        if is_restarted {
            return CampaignStep::Wait(self.wait_deadline.pauses_until(client.now));
        }

        if let Some(failure) = self.last_failure.take() {
            return CampaignStep::Fail(failure);
        }

        // The response to another caller's read has overtaken this try's response, and contradicts it.
        if client.key.observation.is_doubtful() && !self.try_rechecks.has_read_again {
            self.try_rechecks.has_read_again = true;
            return self.read(Consistency::Strong);
        }
        CampaignStep::Held
    }

    /// Makes a try wait while its own client releases the lock, because the lock is not held then, although its record
    /// may still say so. The try waits for one such release, and for one operation timeout at most.
    fn wait_for_own_release(&mut self, client: &Client<'_, E>) -> Option<CampaignStep<E>> {
        let releases = &client.key.releases;
        if releases.running == 0 || !self.wait_deadline.is_try() {
            return None;
        }

        let deadline = client.now.after(self.policy.timing.late);
        let new_wait = OwnReleaseWait { releases_over: releases.over, deadline };
        let wait = *self.try_rechecks.own_release.get_or_insert(new_wait);

        if wait.releases_over != releases.over {
            None
        } else if client.now < wait.deadline {
            Some(CampaignStep::Wait(Some(wait.deadline)))
        } else {
            Some(CampaignStep::Fail(Failure::TooSlow))
        }
    }

    /// Restarts a try after a pause if DynamoDB has throttled it, or if it met a transaction conflict. Neither error
    /// means that the lock is held, and both are often over soon. Returns whether the try is restarted.
    fn restart_throttled_try(&mut self, client: &Client<'_, E>) -> bool {
        let is_throttled =
            matches!(&self.last_failure, Some(Failure::Request(error)) if error.class() == ClaimFailure::Throttled);
        if !is_throttled {
            return false;
        }

        let has_time_to_retry = self.wait_deadline.plan_retry(client.now, client.random.backoff());
        if !has_time_to_retry {
            return false;
        }

        // The retry has its own pause. A new candidate is needed so that the old candidate's backoff is not added to
        // it.
        self.candidate = self.policy.candidate(false);
        self.has_read = false;
        self.last_failure = None;
        self.claim_failure = None;
        true
    }

    /// The step that ends the campaign with a reply to the caller, if there is a reason to wait no longer.
    fn reply_without_claim(&mut self, client: &Client<'_, E>, conditions: &Conditions<E>) -> Option<CampaignStep<E>> {
        // A caller that waits beyond its deadline for a dead holder's lease gives up when the holder seems alive.
        let is_current = self.knows_record(client);
        let validity = self.policy.timing.validity;
        // A client does not read a lock that it holds itself, so the version that it knows of that lock looks old.
        if is_current
            && client.held_since.is_none()
            && let Some(time_since_response) = self.time_since_response(client)
        {
            let wall_at_read = conditions.wall.saturating_sub(time_since_response);
            self.wait_deadline.extend_for_stale_holder(&client.key.observation, validity, wall_at_read, client.now);
        }
        let gives_up =
            self.wait_deadline.watch(&client.key.observation, is_current, validity, conditions.wall, client.now);
        if gives_up {
            // If a claim of this campaign failed, its own release may have changed the record, and not a live holder.
            return match self.claim_failure.take() {
                Some(failure) => Some(CampaignStep::Fail(failure)),
                None => Some(CampaignStep::Held),
            };
        }

        if client.is_closing {
            return Some(CampaignStep::Fail(Failure::ShutDown));
        }
        // An election continues after every error, and has no deadline.
        if self.policy.is_election() {
            return None;
        }

        let permanent_failure = self.last_failure.take_if(|failure| !failure.is_transient());
        if let Some(failure) = permanent_failure {
            return Some(CampaignStep::Fail(failure));
        }
        if self.wait_deadline.is_over(client.now) {
            return Some(CampaignStep::Fail(self.take_timeout_cause(client)));
        }

        if conditions.can_reenter && self.policy.lock().reentry == Reentry::Allowed {
            self.note_served();
            return Some(CampaignStep::Reenter);
        }
        None
    }

    /// Why the caller's time ran out before a claim began.
    fn take_timeout_cause(&mut self, client: &Client<'_, E>) -> Failure<E> {
        if let Some(failure) = self.last_failure.take() {
            return failure;
        }
        if let Some(failure) = self.claim_failure.take() {
            return failure;
        }

        match self.stage {
            Stage::Preparing | Stage::ReadingFence(_) if !self.has_recent_response(client) => Failure::TooSlow,
            _ if self.has_read => self.held_or_too_slow(client),
            _ => self.failure_ahead(client).unwrap_or_else(|| self.held_or_too_slow(client)),
        }
    }

    /// The failure for a caller that timed out without an error. A queued caller is told that the lock was held only if
    /// it was seen held during the call. Otherwise the caller's time went into requests.
    fn held_or_too_slow(&self, client: &Client<'_, E>) -> Failure<E> {
        let was_held = self.waiter.as_ref().is_none_or(|waiter| waiter.has_seen_held(client));
        if was_held { Failure::NotFree } else { Failure::TooSlow }
    }

    /// Whether a response has shown the record during this campaign, either to the campaign or to a waiter ahead of it.
    fn knows_record(&self, client: &Client<'_, E>) -> bool {
        if self.has_read {
            return self.last_failure.is_none();
        }

        let has_seen_held = self.waiter.as_ref().is_some_and(|waiter| waiter.has_seen_held(client));
        has_seen_held && self.has_waited() && self.failure_ahead(client).is_none()
    }

    /// The step that reads the record with at least this consistency.
    fn read(&self, consistency: Consistency) -> CampaignStep<E> {
        // A try needs to know whether the lock is held now. A caller that must not create the record needs to know
        // whether the record exists now.
        let is_try = self.wait_deadline.is_try();
        let needs_strong_read = is_try || self.policy.lock().creation == Creation::Refused;
        let consistency = if needs_strong_read { Consistency::Strong } else { consistency };

        // A try has no deadline, so its read is limited to one operation timeout.
        let within = if is_try { Some(self.policy.timing.late) } else { None };
        CampaignStep::Read { consistency, within }
    }

    /// Reports the response to a read, which the driver has already passed to the key's observation. `obstacle` is the
    /// reason why the record must not be taken over, if there is one (R14).
    pub(crate) fn read_succeeded(
        &mut self,
        sent: SentAt,
        is_absent: bool,
        obstacle: Option<E>,
        client: &mut Client<'_, E>,
    ) {
        self.note_request_ended(is_absent, client);
        if self.is_fresh_read {
            self.is_fresh_read = false;
            let lock = if obstacle.is_some() { ObservedLock::Nothing } else { self.observed_lock(client) };
            client.key.fresh_reads.on_result(sent.0, lock);
        }

        self.last_failure = obstacle.map(Failure::Request);
        let is_held = client.key.observation.held_until().is_some_and(|until| until > client.now);
        if is_held {
            self.claim_failure = None;
        }

        self.candidate.read_succeeded(&client.key.observation, sent, client.now);
        self.note_record_seen(client);
    }

    pub(crate) fn read_failed(&mut self, error: E, client: &mut Client<'_, E>) {
        self.note_request_ended(false, client);
        if self.is_fresh_read {
            self.is_fresh_read = false;
            client.key.fresh_reads.on_result(client.now, ObservedLock::Nothing);
        }

        self.back_off(Failure::Request(error), client);
    }

    /// R15: returns this candidate's names if it accepts a nomination that its latest read has shown.
    ///
    /// The driver accepts by asking the leader to step down, which also proves that this candidate may write the
    /// record. If that write fails, the next read shows the nomination again.
    pub(crate) fn nomination(
        &self,
        client: &Client<'_, E>,
        table: impl FnOnce() -> Table<E>,
    ) -> Option<&CandidateNames> {
        let names = self.candidate.nomination(&client.key.observation, client.now)?;
        if self.last_failure.is_some() {
            return None;
        }

        match table() {
            Table::Unchecked | Table::Usable => Some(names),
            Table::Unusable(_) => None,
        }
    }

    fn is_probe_due(&self, now: Moment) -> bool {
        self.last_failure.is_none() && self.next_probe.is_some_and(|due| now >= due)
    }

    /// R13: only an operator can grant a missing permission, so probes are as rare as the reads of a blocked record.
    fn postpone_probe(&mut self, now: Moment) {
        let probe_interval = self.policy.poll_interval.saturating_mul(SLOWDOWN);
        self.next_probe = Some(now.after(probe_interval));
    }

    /// Reports that the probe has shown that this client has the permission to claim.
    pub(crate) fn probe_succeeded(&mut self, client: &mut Client<'_, E>) {
        self.next_probe = None;
        client.key.may_claim = true;
    }

    /// Makes a candidate probe if nothing else would show that its writes work again. After a denial, that is always so.
    /// Other failures end with the candidate's next claim or with another leader's heartbeat, but a pause may prevent both.
    fn schedule_probe(&mut self, conditions: &Conditions<E>, client: &mut Client<'_, E>) {
        let needs_probe = match conditions.write_access {
            WriteAccess::Working => false,
            WriteAccess::Failing => conditions.is_paused || client.key.observation.is_paused(),
            WriteAccess::Denied => true,
        };

        if needs_probe && self.policy.may_lead() && self.next_probe.is_none() {
            self.next_probe = Some(client.now);
            client.key.may_claim = false;
        }
    }

    /// Notes that a read or a claim has ended. `is_absent` says whether it has shown that there is no record.
    fn note_request_ended(&mut self, is_absent: bool, client: &mut Client<'_, E>) {
        self.has_read = true;
        if self.is_new_key {
            self.is_new_key = false;
            client.all_keys.optimistic_claims.found(is_absent);
            self.candidate.read_first();
        }
    }

    /// Notes a failed request, and delays the next read.
    fn back_off(&mut self, failure: Failure<E>, client: &mut Client<'_, E>) {
        self.has_read = true;
        self.candidate.failed(failure.is_transient(), client.now, client.random.backoff());
        self.last_failure = Some(failure);
        self.report_progress(client);
    }
}

/// Preparing the claim of a free lock.
impl<E: RequestError> Campaign<E> {
    /// Returns the claim, or the step that must come before it.
    fn prepare(
        &mut self,
        claimable: Claimable,
        client: &mut Client<'_, E>,
        conditions: &Conditions<E>,
    ) -> CampaignStep<E> {
        // The candidate could have got a `Claimable` too early by passing a wrong time. No type prevents that.
        invariant!(
            client.key.observation.claimable(client.now, self.policy.absence()).as_ref() == Some(&claimable),
            "R2, R6: a claim replaces a version that is free or creates the record, with a token above all that were seen"
        );

        let has_current_response = self.has_read && self.last_failure.is_none();
        if claimable.expected().is_none() && self.policy.lock().creation == Creation::Refused {
            // Neither the cache nor a failed read proves that the record is absent now.
            if !has_current_response {
                return self.read(Consistency::Strong);
            }
            return CampaignStep::Fail(Failure::NoRecord);
        }
        if conditions.lacks_attributes {
            return self.read(Consistency::Strong);
        }

        let table_error = match &conditions.table {
            // R14: the table is checked before the first claim, as soon as the store responds.
            Table::Unchecked if has_current_response => {
                return CampaignStep::CheckTable { is_try: self.wait_deadline.is_try() };
            }
            Table::Unchecked => return self.read(Consistency::Eventual),
            Table::Usable => None,
            Table::Unusable(error) => Some(error),
        };

        // A collision that is known only from the cache may be over.
        if conditions.collision.is_some() && !self.has_read {
            return self.read(Consistency::Strong);
        }

        // Nothing is claimed in a table that does not guarantee mutual exclusion, nor over a side record of another
        // election. And an election is not won without a fencing token, because every leadership has one.
        let fencing_error = if self.policy.is_election() { conditions.no_fencing_token.as_ref() } else { None };
        if let Some(error) = table_error.or(conditions.collision.as_ref()).or(fencing_error) {
            return self.obstructed(Failure::Request(error.clone()), client.now);
        }

        if self.policy.has_fence_record() {
            self.stage = Stage::ReadingFence(claimable);
            return CampaignStep::ReadFence;
        }
        self.claim(&claimable, None, client)
    }

    /// Reports that only an operator can make a claim possible. The caller of a lock gets `failure` at the next step.
    /// The candidate of an election keeps polling, but rarely.
    fn obstructed(&mut self, failure: Failure<E>, now: Moment) -> CampaignStep<E> {
        self.stage = Stage::Preparing;
        self.candidate.blocked(now);
        if !self.policy.is_election() || matches!(failure, Failure::Exhausted { .. }) {
            self.last_failure = Some(failure.clone());
        }
        CampaignStep::Obstructed(failure)
    }

    /// Reports the fencing token that the fence record has, if it has one.
    pub(crate) fn fence_read_succeeded(&mut self, seen: Option<u64>) {
        let Stage::ReadingFence(claimable) = &self.stage else {
            invariant!(false, "the fence record is read only for a claim that waits for it");
            return;
        };

        let claimable = claimable.clone().above(seen.unwrap_or(0));
        self.stage = Stage::Prepared { claimable, seen };
    }

    /// Reports that the check of the table, or the read of the fence record, has failed.
    pub(crate) fn preparation_failed(&mut self, error: E, client: &mut Client<'_, E>) {
        // An error of the table check says nothing about writes, so it gets the shortest backoff whatever its class.
        let class = if matches!(self.stage, Stage::ReadingFence(_)) { error.class() } else { ClaimFailure::NoResponse };

        self.stage = Stage::Preparing;
        self.claim_failure = Some(Failure::Request(error.clone()));
        self.back_off(Failure::Request(error), client);
        self.candidate.claim_failed(class, client.now, client.random.backoff());
    }

    /// Begins the claim. `seen` is the fencing token in the fence record.
    fn claim(&mut self, claimable: &Claimable, seen: Option<u64>, client: &mut Client<'_, E>) -> CampaignStep<E> {
        // R6: a fencing token above the maximum is never written. No client could read it, so no term could follow.
        if claimable.fencing_token() > MAX_FENCING_TOKEN && self.policy.fencing != FencingTokenSource::Disabled {
            self.has_read = true;
            let in_fence_record = seen.is_some_and(|seen| seen >= MAX_FENCING_TOKEN);
            return self.obstructed(Failure::Exhausted { in_fence_record }, client.now);
        }

        let ended_pauses = client.key.observation.ended_pauses();
        let holder = Holder::claim(claimable, self.policy.timing, client.now).after_pauses(ended_pauses);
        let holder = match self.policy.goal {
            Goal::Election { polled_every, .. } => holder.polled_every(polled_every, client.now).accepting_step_down(),
            // R15: the holder of a lock ignores requests to step down, because its work may be half done.
            Goal::Lock(_) => holder,
        };

        let expected = claimable.expected().cloned();
        self.stage = Stage::Claiming { began: client.now, seen, has_failed_write: false };
        self.claimed_version.clone_from(&expected);
        client.key.releases.update_offer(expected.as_ref(), Offer::Claimed);
        CampaignStep::Claim { expected, holder: Box::new(holder) }
    }
}

/// Claiming, and taking a claim back.
impl<E: RequestError> Campaign<E> {
    /// Returns what the driver must do next with the claim of `holder`. `observed` is what the holder's latest refusal
    /// or read has changed in the key's observation.
    pub(crate) fn step_claim(
        &mut self,
        holder: &mut Holder,
        observed: ObserveOutcome,
        client: &mut Client<'_, E>,
    ) -> ClaimStep<E> {
        self.report_claim_to_offer(holder, client);
        let step = self.decide_claim(holder, observed, client);
        self.set_releasing(holder.phase() == Phase::Releasing, client);

        if matches!(step, ClaimStep::HandOut) {
            let is_sealed = matches!(self.stage, Stage::Sealed { .. });
            invariant!(holder.phase() == Phase::Holding, "I1: only a lease that is held is handed out");
            invariant!(is_sealed || !self.policy.has_fence_record(), "R6: a token is sealed before its use");
        }
        self.check_invariants(client);
        step
    }

    /// If this client is passing the lock on to this campaign, tells the previous holder whether its version has been
    /// replaced, or whether it must send a release after all.
    fn report_claim_to_offer(&self, holder: &Holder, client: &mut Client<'_, E>) {
        let offer = match holder.phase() {
            // The release of a claim that is taken back replaces the version too.
            Phase::Holding | Phase::Ended(ReleaseOutcome::Released) => Offer::Taken,
            Phase::Refused | Phase::Ended(ReleaseOutcome::Expired) => Offer::Declined,
            _ => return,
        };
        client.key.releases.update_offer(self.claimed_version.as_ref(), offer);
    }

    /// Keeps the client's count of releases in progress up to date. Elections are not counted, because only the callers
    /// of locks wait for releases.
    fn set_releasing(&mut self, is_releasing: bool, client: &mut Client<'_, E>) {
        let is_releasing = is_releasing && !self.policy.is_election();
        if is_releasing == self.is_releasing {
            return;
        }

        self.is_releasing = is_releasing;
        if is_releasing {
            client.key.releases.begin();
        } else {
            client.key.releases.end();
        }

        if let Some(waiter) = &mut self.waiter {
            waiter.ignore_releases(client);
        }
    }

    fn decide_claim(
        &mut self,
        holder: &mut Holder,
        observed: ObserveOutcome,
        client: &mut Client<'_, E>,
    ) -> ClaimStep<E> {
        let has_holder_ended = matches!(holder.phase(), Phase::Refused | Phase::Ended(_));

        match self.stage {
            Stage::Claiming { began, seen, .. } => match holder.phase() {
                Phase::Claiming => self.continue_claim(holder, began, client),
                Phase::Holding if self.policy.has_fence_record() => {
                    self.wait_deadline.limit_try(client.now.after(self.policy.timing.late));
                    self.stage = Stage::Sealing { began };
                    ClaimStep::Seal { seen }
                }
                Phase::Holding => self.hand_out(began, client),
                Phase::Refused | Phase::Draining | Phase::Lost(_) | Phase::Releasing | Phase::Ended(_) => {
                    self.on_claim_not_won(holder, observed, began, client)
                }
            },
            Stage::Sealing { began } => self.continue_claim(holder, began, client),
            Stage::Sealed { began } => self.hand_out_sealed(holder, began, client),

            Stage::GivenUp(reason) => self.take_back(reason, holder, client.now),
            Stage::Withdrawn => {
                holder.take_back(client.now);
                self.stage = Stage::Leaving;
                ClaimStep::TakeBack(TakeBackReason::CutShort)
            }
            Stage::TakingBack(reason) => self.await_release(reason, has_holder_ended, client),
            Stage::Leaving if has_holder_ended => ClaimStep::Over,
            Stage::Leaving => ClaimStep::Finish,

            Stage::Following | Stage::HeldBack | Stage::Preparing | Stage::ReadingFence(_) | Stage::Prepared { .. } => {
                invariant!(false, "the driver has a holder only while the campaign has a claim");
                ClaimStep::TryAgain
            }
        }
    }

    /// Lets the claim or its seal continue, unless the client is shutting down or the caller's time is over.
    fn continue_claim(&mut self, holder: &mut Holder, began: Moment, client: &mut Client<'_, E>) -> ClaimStep<E> {
        let failure = if client.is_closing {
            Failure::ShutDown
        } else if self.wait_deadline.is_over(client.now) {
            self.take_claim_timeout_cause(began, client)
        } else {
            return ClaimStep::Drive;
        };

        self.note_claim_failure(failure, client);
        self.take_back(TakeBackReason::CutShort, holder, client.now)
    }

    /// Why the caller's time ran out during the claim that `began` at that moment.
    fn take_claim_timeout_cause(&mut self, began: Moment, client: &Client<'_, E>) -> Failure<E> {
        if let Some(failure) = self.claim_failure.take() {
            return failure;
        }
        if client.now.since(began) >= self.policy.attempt_timeout {
            return Failure::TooSlow;
        }

        // The claim has only just begun, so the caller's time went into waiting for the lock, or into lost races.
        self.failure_ahead(client).unwrap_or_else(|| self.held_or_too_slow(client))
    }

    /// Reports that a request of `holder` has failed or is late. The driver must have told the holder first.
    pub(crate) fn claim_failed(&mut self, error: E, holder: &Holder, client: &mut Client<'_, E>) {
        let Stage::Claiming { has_failed_write, .. } = &mut self.stage else { return };
        if !self.policy.is_election() {
            *has_failed_write = true;
            client.key.has_failed_claim = true;
        }
        self.note_request_ended(false, client);
        self.candidate.claim_failed(error.class(), client.now, client.random.backoff());

        // The holder does not repeat a claim that the store has rejected. A new claim follows after the backoff.
        let max_tries = if self.wait_deadline.is_try() { 1 } else { CLAIM_TRIES };
        let is_out_of_tries = error.is_rejection() || holder.misses() >= max_tries;

        let failure = Failure::Request(error);
        if let Some(waiter) = &self.waiter {
            waiter.report_failure(&failure, client);
        }
        if is_out_of_tries || !failure.is_transient() {
            self.note_claim_failure(failure, client);
            self.stage = Stage::GivenUp(TakeBackReason::Failed);
        }
    }

    /// Reports that the holder's fencing token is sealed, or that sealing it has failed for good.
    pub(crate) fn sealed(&mut self, result: Result<(), E>, client: &mut Client<'_, E>) {
        let Stage::Sealing { began } = self.stage else {
            invariant!(false, "a seal ends only while the campaign waits for it");
            return;
        };

        match result {
            Ok(()) => self.stage = Stage::Sealed { began },
            Err(error) => {
                self.back_off(Failure::Request(error.clone()), client);
                self.note_claim_failure(Failure::Request(error), client);
                self.stage = Stage::GivenUp(TakeBackReason::NotSealed);
            }
        }
    }

    /// Reports that the caller has gone during a claim, so that the claim must be taken back.
    pub(crate) fn withdraw(&mut self) {
        let is_taken_back = matches!(self.stage, Stage::TakingBack(_) | Stage::Leaving);
        self.stage = if is_taken_back { Stage::Leaving } else { Stage::Withdrawn };
    }

    /// Hands the lease out, unless it has ended while its fencing token was being sealed.
    fn hand_out_sealed(&mut self, holder: &mut Holder, began: Moment, client: &mut Client<'_, E>) -> ClaimStep<E> {
        holder.expire(client.now);
        if holder.phase() == Phase::Holding {
            return self.hand_out(began, client);
        }

        self.note_claim_failure(Failure::TooSlow, client);
        self.take_back(TakeBackReason::CutShort, holder, client.now)
    }

    fn hand_out(&mut self, began: Moment, client: &mut Client<'_, E>) -> ClaimStep<E> {
        client.key.may_claim = true;
        client.key.has_failed_claim = false;
        client.key.fresh_reads.on_result(client.now, ObservedLock::Held);
        if !self.policy.is_election() {
            let KnownKey { observation, contention, .. } = client.key;
            contention.won(observation, began, client.now, self.policy.poll_interval, client.random.contention());
        }

        self.note_served();
        ClaimStep::HandOut
    }

    /// Handles a claim that was refused, or that was applied but whose validity was over when the response came.
    fn on_claim_not_won(
        &mut self,
        holder: &mut Holder,
        observed: ObserveOutcome,
        began: Moment,
        client: &mut Client<'_, E>,
    ) -> ClaimStep<E> {
        let is_refused = holder.phase() == Phase::Refused;
        // The claim of a new key is sent without a read, on the guess that there is no record. `note_request_ended`
        // clears `is_new_key`, so it is read first.
        let was_guess = self.is_new_key;
        self.stage = Stage::Following;
        self.note_request_ended(false, client);

        if is_refused {
            client.key.has_failed_claim = false;
            let lock = self.observed_lock(client);
            client.key.fresh_reads.on_result(began, lock);
        }
        if is_refused && was_guess {
            // A wrong guess is no lost race, so the campaign starts again as for any record that the client has seen.
            self.has_read = false;
            return ClaimStep::Refused;
        }

        // The store has responded, so earlier failures no longer explain why the caller waits.
        self.last_failure = None;
        self.claim_failure = None;

        // The candidate claims again at once only if the refusal has shown a new version. For a lock, another caller's
        // request may have shown that version to the client first, but the version is still new to this campaign.
        let is_lock = !self.policy.is_election();
        let has_new_version = client.key.observation.version() != self.claimed_version.as_ref();
        let outcome = if !is_refused {
            ObserveOutcome::Same
        } else if is_lock && has_new_version {
            ObserveOutcome::Changed
        } else {
            observed
        };
        self.candidate.refused(outcome, client.now);

        // The lost race is counted first, because it lengthens the pause before the read that `note_record_seen` plans.
        if is_lock {
            client.key.contention.lost(&client.key.observation, holder.fencing_token(), began, client.now);
        }
        self.note_record_seen(client);
        if is_refused {
            return ClaimStep::Refused;
        }

        // The record now shows this client as its holder. Without a release it would keep all others out for a lease.
        self.note_claim_failure(Failure::TooSlow, client);
        self.take_back(TakeBackReason::Outdated, holder, client.now)
    }

    /// Notes why the claim is given up.
    fn note_claim_failure(&mut self, failure: Failure<E>, client: &mut Client<'_, E>) {
        // While the permission to claim is in doubt, probes continue, because otherwise only the next free record would
        // show that the permission is back. The failed claim counts as the latest probe (R13).
        if !client.key.may_claim && self.policy.may_lead() {
            self.postpone_probe(client.now);
        }

        // An election never gives a failure to its caller.
        self.claim_failure = if self.policy.is_election() { None } else { Some(failure.clone()) };
        self.last_failure = Some(failure);
        self.report_progress(client);
    }

    fn take_back(&mut self, reason: TakeBackReason, holder: &mut Holder, now: Moment) -> ClaimStep<E> {
        holder.take_back(now);
        self.stage = Stage::TakingBack(reason);
        ClaimStep::TakeBack(reason)
    }

    /// While a claim is being taken back, decides whether another claim follows, and how long the caller waits for
    /// that.
    ///
    /// In an outage a release takes as long as a lease. So the caller of a lock gets its reply as soon as no time is
    /// left for another claim. For example, a caller with a limit of 3 s whose claim got no response is told so after 3
    /// s, and the release continues in the background.
    fn await_release(&mut self, reason: TakeBackReason, is_released: bool, client: &Client<'_, E>) -> ClaimStep<E> {
        if self.policy.is_election() {
            // R7: a candidate always claims again, but only when nothing of the last claim is left.
            return if is_released { self.try_again(reason, client) } else { ClaimStep::Finish };
        }

        // This is read before `restart_throttled_try` clears the failure.
        let needs_operator = self.last_failure.as_ref().is_some_and(|failure| !failure.is_transient());

        // A try has one claim. It gets another only if the first was throttled, and is known to have left nothing
        // behind.
        let has_claims_left = if !self.wait_deadline.is_try() {
            true
        } else if is_released {
            self.restart_throttled_try(client)
        } else {
            false
        };

        if has_claims_left && !needs_operator {
            if is_released {
                return self.try_again(reason, client);
            }
            if !client.is_closing && !self.wait_deadline.is_over(client.now) {
                return ClaimStep::Drive;
            }
        }

        self.stage = Stage::Leaving;
        let failure = self.last_failure.take().unwrap_or(Failure::TooSlow);
        ClaimStep::Fail(if client.is_closing { Failure::ShutDown } else { failure })
    }

    fn try_again(&mut self, reason: TakeBackReason, client: &Client<'_, E>) -> ClaimStep<E> {
        if reason == TakeBackReason::NotSealed {
            // The lock is free only now, so the backoff that lets other clients claim it begins now.
            self.candidate.claim_failed(ClaimFailure::NotSealed, client.now, client.random.backoff());
        }

        self.stage = Stage::Following;
        ClaimStep::TryAgain
    }
}
