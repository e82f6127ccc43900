//! One acquisition until its lease is won: waiting, claiming, and taking back a claim that failed.
//!
//! ```text
//!                      free                  all checks passed          applied              sealed
//!   ┌──▶ Following ───────────▶ Preparing ──────────────────▶ Claiming ────────▶ Sealing ────────▶ handed out
//!   │     │  ▲                   │ table check,                │   │              │ only with a fence record
//!   │     │  └───── held again ──┘ read of the fence record    │   │ failed,      │
//!   │     ▼                                           refused  │   ▼ out of time  │
//!   │   answered without the lock                              │  TakingBack ◀────┘
//!   └──────────────────────────────────────────────────────────┴───┴──▶ Leaving, if the caller waits no longer
//! ```
//!
//! Without a claim, the driver asks [`Campaign::step`] what to do, and reports how each request has ended. A claim is a
//! [`Holder`], which the driver owns and drives. It then asks [`Campaign::step_claim`] whenever that holder has advanced.
//!
//! Each step of a waiting request asks these in order, and the first that has an answer decides:
//!
//! 1. [`WaitDeadline`]: is the caller's time over, or does a try pause before its retry?
//! 2. [`Waiter`]: does another caller of this client go first? Then this one sends nothing.
//! 3. [`Candidate`]: is the record claimed now, read now, or later? It gets the times of early reads, and of the turns
//!    that are left to other clients, from [`Contention`](super::pacing::Contention).
//!
//! A campaign only chooses when to read and when to claim. Whether a claim is safe is decided by
//! [`Observation`](super::Observation), and whether it is won by [`Holder`].

mod policy;
mod steps;
mod waiting;

pub(crate) use self::policy::{CampaignPolicy, Creation, FencingTokenSource, Goal, LockGoal, Reentry};
pub(crate) use self::steps::{CampaignStep, ClaimStep, Conditions, Table, TakeBackReason};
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

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Stage {
    /// The lock is not free, as far as the campaign knows.
    Following,
    /// The lock may be free, but the caller has preferred another one. It is read again before it is claimed.
    HeldBack,
    /// The lock is free, and its claim waits for another request.
    Preparing,
    /// The claim waits for the fence record.
    ReadingFence(Claimable),
    /// The claim follows at once. `seen`: the token in the fence record.
    Prepared {
        claimable: Claimable,
        seen: Option<u64>,
    },
    Claiming {
        began: Moment,
        seen: Option<u64>,
        /// One of its writes has failed, or is late.
        is_troubled: bool,
    },
    /// R6: the claim was applied, but the caller gets the lease only with a sealed token.
    Sealing {
        began: Moment,
    },
    Sealed {
        began: Moment,
    },
    /// The next step takes the claim back.
    GivenUp(TakeBackReason),
    /// The same, when the caller has gone.
    Withdrawn,
    /// The claim may have been applied, and would then block the key for a lease. So it is released.
    TakingBack(TakeBackReason),
    /// The same, when the caller has gone or has its answer.
    Leaving,
}

/// What a try has done so that it says "held" only of a lock that is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct TryRechecks {
    /// It waits for a release of its own client: how many were over before, and until when at most.
    release: Option<(u32, Moment)>,
    has_read_again: bool,
}

/// One acquisition until its lease is won. `E` is the driver's error type.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Campaign<E> {
    policy: CampaignPolicy,
    stage: Stage,
    candidate: Candidate,
    wait_deadline: WaitDeadline,
    /// Only callers that wait for their turn at a lock have one.
    waiter: Option<Waiter>,
    /// A read or a claim has ended, with or without an answer. Until then the client's knowledge may be outdated.
    has_read: bool,
    /// The read in flight is a [fresh read](super::pacing::FreshReads).
    is_fresh_read: bool,
    /// The [`Choice`](super::Choice) of its caller counts its claim as promising.
    pub(super) is_counted_by_choice: bool,
    /// The client knows nothing of this lock, so the first response counts for [`OptimisticClaims`](super::pacing::OptimisticClaims).
    is_new_key: bool,
    /// Of the latest request.
    last_failure: Option<Failure<E>>,
    /// Of the latest claim, until the record shows a lease that is not over. Other reads do not explain it.
    claim_failure: Option<Failure<E>>,
    certainty: TryRechecks,
    /// The version that the latest claim replaces.
    claimed: Option<Version>,
    /// Its claim is being released, which [`KnownKey`] counts.
    is_releasing: bool,
    /// When to check next whether this client may claim at all.
    probe_at: Moment,
}

/// Waiting for a free lock.
impl<E: RequestError> Campaign<E> {
    /// Joins the queue of the key. The driver must call [`leave`](Self::leave), however the campaign ends.
    pub(crate) fn new(policy: CampaignPolicy, client: &mut Client<'_, E>) -> Self {
        let lock = policy.lock();
        let may_create = lock.creation == Creation::Allowed;
        let is_new_key = lock.takes_turns && may_create && !policy.deletes && client.key.observation.is_unknown();
        let create_first =
            if is_new_key { client.all_keys.optimistic_claims.are_enabled() } else { may_create && policy.deletes };
        let probes = matches!(policy.goal, Goal::Election { may_lead: true, .. }) && !client.key.may_claim;
        // The SDK repeats a throttled request too. With its pauses, a try still fails within one operation timeout.
        let retries_until = client.now.after(policy.timing.late / 2);
        let queues = lock.takes_turns && policy.wait != WaitPolicy::Try;
        let mut wait_deadline = WaitDeadline::new(policy.wait, lock.takeover, retries_until);
        // A caller with a choice gives the other locks a head start. If the guess is wrong, that is all that it costs.
        let seems_sick = lock.choices > 1 && client.key.has_failed_claim;
        if seems_sick {
            wait_deadline.pause_first(policy.attempt_timeout / 4, client.now);
        }
        Self {
            stage: if seems_sick { Stage::HeldBack } else { Stage::Following },
            candidate: policy.candidate(create_first),
            waiter: queues.then(|| Waiter::join(wait_deadline.end(), client)),
            wait_deadline,
            is_fresh_read: false,
            is_counted_by_choice: false,
            has_read: false,
            is_new_key,
            last_failure: None,
            claim_failure: None,
            certainty: TryRechecks::default(),
            claimed: None,
            is_releasing: false,
            probe_at: if probes { Moment::default() } else { Moment::NEVER },
            policy,
        }
    }

    /// The campaign is over, or its driver is dropped. The next caller of the queue goes on.
    pub(crate) fn leave(&mut self, client: &mut Client<'_, E>) {
        self.note_releasing(false, client);
        if let Some(waiter) = self.waiter.take() {
            waiter.leave(client);
        }
    }

    /// By which [`Tickets::woken`](super::pacing::Tickets::woken) names this campaign.
    pub(crate) fn ticket(&self) -> Option<Ticket> {
        self.waiter.as_ref().map(Waiter::ticket)
    }

    /// Whether the key's [news](KnownKey::take_release_change) end its wait.
    pub(crate) fn awaits_release_change(&self) -> bool {
        self.certainty.release.is_some()
    }

    /// When the caller's time is over. Each step may move it.
    pub(crate) fn deadline(&self) -> Option<Moment> {
        self.wait_deadline.end()
    }

    /// Whether a claim has begun that was neither refused nor taken back for another try.
    fn has_claim(&self) -> bool {
        use Stage::{Following, HeldBack, Prepared, Preparing, ReadingFence};
        !matches!(self.stage, Following | HeldBack | Preparing | ReadingFence(_) | Prepared { .. })
    }

    /// Whether it has a claim that will probably be handed out soon, so that its caller claims no other lock (I13).
    pub(super) fn has_promising_claim(&self) -> bool {
        match self.stage {
            Stage::Claiming { is_troubled, .. } => !is_troubled,
            Stage::Sealing { .. } | Stage::Sealed { .. } => true,
            _ => false,
        }
    }

    /// What to do next, while there is no claim.
    pub(crate) fn step(&mut self, client: &mut Client<'_, E>, conditions: Conditions<E>) -> CampaignStep<E> {
        invariant!(!self.has_claim(), "R7: nothing new begins before the last claim is resolved");
        let is_held_back = conditions.is_held_back;
        if let Some(waiter) = self.waiter.as_ref().filter(|_| !is_held_back) {
            waiter.may_claim(client);
        }
        let mut step = loop {
            if let Some(step) = self.next_step(client, &conditions) {
                break step;
            }
        };
        if let CampaignStep::Read { consistency, .. } = &mut step {
            self.is_fresh_read = client.key.fresh_reads.are_wanted() && self.policy.lock().takes_turns;
            if self.is_fresh_read {
                *consistency = Consistency::Strong;
            }
        }
        let claims = matches!(step, CampaignStep::Claim { .. });
        invariant!(claims == self.has_claim(), "the driver gets each claim that begins");
        invariant!(!(claims && is_held_back), "I13: a caller begins no claim beside a promising one");
        self.check(client);
        step
    }

    /// What is true after each step, with a claim or without.
    fn check(&self, client: &Client<'_, E>) {
        invariant!(self.ticket().is_none_or(|ticket| client.key.queue.contains(ticket)), "I12: a waiter is queued");
        invariant!(!self.is_releasing || client.key.releases.running > 0, "the client counts the release of a claim");
        invariant!(!self.is_releasing || self.has_claim(), "only a claim is taken back");
        let needs_fence_record = matches!(
            self.stage,
            Stage::ReadingFence(_) | Stage::Prepared { .. } | Stage::Sealing { .. } | Stage::Sealed { .. }
        );
        invariant!(
            !needs_fence_record || self.policy.fencing == FencingTokenSource::FenceRecord,
            "only a fence record is sealed"
        );
    }

    /// The checks go from what ends the campaign to what only delays it. `None` if the campaign's place in the queue has
    /// changed, so that it must decide again.
    fn next_step(&mut self, client: &mut Client<'_, E>, conditions: &Conditions<E>) -> Option<CampaignStep<E>> {
        // The fence record was read for this very claim. Deciding anew would need another read.
        if let Stage::Prepared { claimable, seen } = &self.stage
            && !conditions.is_held_back
        {
            return Some(self.claim(&claimable.clone(), *seen, client));
        }
        // Before every wait, so that a caller whose time is over is answered wherever it stands in the queue.
        if let Some(answer) = self.answer(client, conditions) {
            return Some(answer);
        }
        // These two concern tries, which have no place in the queue.
        if let Some(wait) = self.awaits_own_release(client) {
            return Some(wait);
        }
        if let Some(until) = self.wait_deadline.pauses_until(client.now) {
            return Some(CampaignStep::Wait(Some(until)));
        }
        let wakes_at = match self.position(client) {
            QueuePosition::Head => return self.step_as_head(client, conditions),
            QueuePosition::Behind => None,
            QueuePosition::BehindOwnHolder(until) => Some(until),
        };
        if self.begin_wait() {
            // From now on the reads of others count for this caller, and the latest one may answer it already.
            return None;
        }
        Some(CampaignStep::Wait(wakes_at))
    }

    /// No other caller of this client goes first, so the candidate decides by the record. `None` if this caller lets
    /// another one go first after all.
    fn step_as_head(&mut self, client: &mut Client<'_, E>, conditions: &Conditions<E>) -> Option<CampaignStep<E>> {
        self.candidate.set_paused(conditions.is_paused);
        self.yield_to_others(client);
        let mut next = self.candidate.next(&client.key.observation, client.now);
        let (is_free, end) = (self.is_free(client), self.deadline().unwrap_or(Moment::NEVER));
        // While requests fail, later callers get that failure, and add no load.
        let is_failing = self.last_failure.is_some() || self.claim_failure.is_some();
        if let Some(waiter) = self.waiter.as_mut().filter(|_| !is_failing) {
            if is_free && waiter.yields_free_lock(end, client) {
                self.stage = Stage::Following;
                return None;
            }
            if !is_free && matches!(next, Next::Wait(_)) && waiter.reads_for_other(client) {
                next = Next::Read(Consistency::Strong);
            }
        }
        // Only a request is worth giving away: in an overloaded queue it would be answered when this caller has gone.
        let sends_request = !matches!(next, Next::Wait(_));
        if sends_request && self.waiter.as_ref().is_some_and(|waiter| waiter.gives_way(client)) {
            self.stage = Stage::Following;
            return None;
        }
        let step = self.follow(next, client, conditions);
        // A lock that is being passed on waits for the claim of the head. If none follows now, it is released instead.
        let is_claiming = matches!(step, CampaignStep::Claim { .. } | CampaignStep::ReadFence);
        let Some(waiter) = &self.waiter else { return Some(step) };
        let has_new_head = self.stage == Stage::HeldBack && waiter.steps_aside(client);
        if !is_claiming && !has_new_head {
            client.key.releases.decline();
        }
        Some(step)
    }

    fn is_free(&self, client: &Client<'_, E>) -> bool {
        matches!(client.key.observation.verdict(client.now, self.policy.absence()), Verdict::Free { .. })
    }

    /// What the response to a fresh read has shown.
    fn seen(&self, client: &Client<'_, E>) -> ObservedLock {
        if self.is_free(client) { ObservedLock::Free(client.key.observation.turn_number()) } else { ObservedLock::Held }
    }

    /// Does what the candidate asks for.
    fn follow(&mut self, next: Next, client: &mut Client<'_, E>, conditions: &Conditions<E>) -> CampaignStep<E> {
        let was_held_back = self.stage == Stage::HeldBack;
        self.stage = if matches!(next, Next::Claim(_)) { Stage::Preparing } else { Stage::Following };
        let is_try = self.wait_deadline.is_try();
        match next {
            Next::Claim(_) if conditions.is_held_back => {
                self.stage = Stage::HeldBack;
                CampaignStep::Wait(None)
            }
            // Rivals were faster at the other lock, and probably at this one too. A read costs a tenth of a refused claim.
            Next::Claim(_) if was_held_back => self.read(Consistency::Eventual),
            Next::Claim(claimable) => self.prepare(claimable, client, conditions),
            Next::Read(_) | Next::Wait(_) if is_try && self.has_read => {
                if self.tries_again(client) {
                    return CampaignStep::Wait(self.wait_deadline.pauses_until(client.now));
                }
                // Another caller's read has overtaken this one, and contradicts it.
                let is_doubtful = self.last_failure.is_none() && client.key.observation.is_doubtful();
                if is_doubtful && !std::mem::replace(&mut self.certainty.has_read_again, true) {
                    return self.read(Consistency::Strong);
                }
                self.last_failure.take().map_or(CampaignStep::Held, CampaignStep::Fail)
            }
            Next::Read(consistency) => self.read(consistency),
            Next::Wait(_) if is_try => self.read(Consistency::Eventual),
            // Otherwise a missing permission would show only when this candidate has to take over. A denial is checked
            // again as rarely as everything else that needs an operator (R13).
            Next::Wait(until) if self.last_failure.is_none() && client.now >= self.probe_at => {
                self.probe_at = client.now.after(self.policy.poll_interval.saturating_mul(SLOWDOWN));
                CampaignStep::Probe(until)
            }
            Next::Wait(until) => {
                self.begin_wait();
                CampaignStep::Wait(Some(until))
            }
        }
    }

    /// A lock that this client is releasing is not held, although its record may still say so. So a try waits for one such
    /// release, as long as for a request.
    fn awaits_own_release(&mut self, client: &Client<'_, E>) -> Option<CampaignStep<E>> {
        let releases = &client.key.releases;
        if releases.running == 0 || !self.wait_deadline.is_try() {
            return None;
        }
        let limit = client.now.after(self.policy.timing.late);
        match *self.certainty.release.get_or_insert((releases.over, limit)) {
            (over, _) if over != releases.over => None,
            (_, until) if client.now < until => Some(CampaignStep::Wait(Some(until))),
            _ => Some(CampaignStep::Fail(Failure::TooSlow)),
        }
    }

    /// A try that DynamoDB has throttled, or that met a conflict, begins anew after a pause. Neither says that the lock
    /// is held, and both are often over soon.
    fn tries_again(&mut self, client: &Client<'_, E>) -> bool {
        let is_throttled =
            matches!(&self.last_failure, Some(Failure::Request(error)) if error.class() == ClaimFailure::Throttled);
        let again = is_throttled && self.wait_deadline.plan_retry(client.now, client.random.backoff());
        if again {
            // The retry sets the pace, so the backoff of the last candidate must not count too.
            self.candidate = self.policy.candidate(false);
            self.has_read = false;
            self.last_failure = None;
            self.claim_failure = None;
        }
        again
    }

    /// The end of the wait, if the caller is to be answered without a claim.
    fn answer(&mut self, client: &Client<'_, E>, conditions: &Conditions<E>) -> Option<CampaignStep<E>> {
        let is_current = self.wait_deadline.watches() && self.knows_record(client);
        if self.wait_deadline.watch(
            &client.key.observation,
            is_current,
            self.policy.timing.validity,
            conditions.wall,
            client.now,
        ) {
            // The change may be the release of a claim of this campaign that failed.
            return Some(self.claim_failure.take().map_or(CampaignStep::Held, CampaignStep::Fail));
        }
        if client.is_closing {
            return Some(CampaignStep::Fail(Failure::ShutDown));
        }
        if self.policy.is_election() {
            return None;
        }
        if let Some(failure) = self.last_failure.take_if(|failure| !failure.is_transient()) {
            return Some(CampaignStep::Fail(failure));
        }
        if self.wait_deadline.is_over(client.now) {
            let failure = self.last_failure.take().or_else(|| self.claim_failure.take());
            return Some(CampaignStep::Fail(failure.unwrap_or_else(|| self.timed_out(client))));
        }
        (conditions.can_reenter && self.policy.lock().reentry == Reentry::Allowed).then(|| {
            self.note_served();
            CampaignStep::Reenter
        })
    }

    /// Why the time to wait was not enough, although no request has failed.
    fn timed_out(&self, client: &Client<'_, E>) -> Failure<E> {
        match self.stage {
            Stage::Preparing | Stage::ReadingFence(_) if !self.was_just_answered(client) => Failure::TooSlow,
            _ if self.has_read => self.not_free(client),
            _ => self.failure_ahead(client).unwrap_or_else(|| self.not_free(client)),
        }
    }

    /// A caller is told that the lock was held only if it was, during the call. Otherwise its time went into requests.
    fn not_free(&self, client: &Client<'_, E>) -> Failure<E> {
        let was_held = self.waiter.as_ref().is_none_or(|waiter| waiter.has_seen_held(client));
        if was_held { Failure::NotFree } else { Failure::TooSlow }
    }

    /// Whether the store has shown the record during this campaign: to it, or to a waiter ahead of it.
    fn knows_record(&self, client: &Client<'_, E>) -> bool {
        if self.has_read {
            self.last_failure.is_none()
        } else {
            let has_seen_held = self.waiter.as_ref().is_some_and(|waiter| waiter.has_seen_held(client));
            has_seen_held && self.has_waited() && self.failure_ahead(client).is_none()
        }
    }

    /// A try waits for one operation at most.
    fn read(&self, consistency: Consistency) -> CampaignStep<E> {
        // A try needs to know whether the lock is held now, and a caller that must not create the record whether it
        // exists now.
        let is_strong = self.wait_deadline.is_try() || self.policy.lock().creation == Creation::Refused;
        CampaignStep::Read {
            consistency: if is_strong { Consistency::Strong } else { consistency },
            within: self.wait_deadline.is_try().then_some(self.policy.timing.late),
        }
    }

    /// A read was answered, and the driver has observed its result. `obstacle`: why the item is not taken over (R14).
    pub(crate) fn read_succeeded(
        &mut self,
        sent: SentAt,
        is_absent: bool,
        obstacle: Option<E>,
        client: &mut Client<'_, E>,
    ) {
        self.note_response(is_absent, client);
        if std::mem::take(&mut self.is_fresh_read) {
            let seen = if obstacle.is_some() { ObservedLock::Nothing } else { self.seen(client) };
            client.key.fresh_reads.on_result(sent.0, seen);
        }
        self.last_failure = obstacle.map(Failure::Request);
        if client.key.observation.held_until() > Some(client.now) {
            self.claim_failure = None;
        }
        self.candidate.read_succeeded(&client.key.observation, sent, client.now);
        self.note_demand(client);
    }

    pub(crate) fn read_failed(&mut self, error: E, client: &mut Client<'_, E>) {
        self.note_response(false, client);
        if std::mem::take(&mut self.is_fresh_read) {
            client.key.fresh_reads.on_result(client.now, ObservedLock::Nothing);
        }
        self.failed(Failure::Request(error), client);
    }

    /// R15: the names under which this candidate accepts a nomination, after a read. Accepting asks the leader to step
    /// down, and shows that the candidate may write the record. If that fails, the next read shows the nomination again.
    pub(crate) fn nomination(
        &self,
        client: &Client<'_, E>,
        table: impl FnOnce() -> Table<E>,
    ) -> Option<&CandidateNames> {
        let names = self.candidate.nomination(&client.key.observation, client.now)?;
        (self.last_failure.is_none() && !matches!(table(), Table::Unusable(_))).then_some(names)
    }

    /// The store has shown that it would accept a claim.
    pub(crate) fn probe_succeeded(&mut self, client: &mut Client<'_, E>) {
        self.probe_at = Moment::NEVER;
        client.key.may_claim = true;
    }

    /// The store has denied a request, so the permission to claim is in doubt. Returns whether this campaign probes it.
    pub(crate) fn probe_again(&mut self, client: &mut Client<'_, E>) -> bool {
        let probes = matches!(self.policy.goal, Goal::Election { may_lead: true, .. });
        if probes && self.probe_at == Moment::NEVER {
            self.probe_at = client.now;
            client.key.may_claim = false;
        }
        probes
    }

    /// A read or a claim has ended.
    fn note_response(&mut self, is_absent: bool, client: &mut Client<'_, E>) {
        self.has_read = true;
        if std::mem::take(&mut self.is_new_key) {
            client.all_keys.optimistic_claims.found(is_absent);
            self.candidate.read_first();
        }
    }

    fn failed(&mut self, failure: Failure<E>, client: &mut Client<'_, E>) {
        self.has_read = true;
        self.candidate.failed(failure.is_transient(), client.now, client.random.backoff());
        self.last_failure = Some(failure);
        self.report_progress(client);
    }
}

/// Preparing the claim of a free lock.
impl<E: RequestError> Campaign<E> {
    fn prepare(
        &mut self,
        claimable: Claimable,
        client: &mut Client<'_, E>,
        conditions: &Conditions<E>,
    ) -> CampaignStep<E> {
        // The candidate passes the time, and must have passed the true one.
        invariant!(
            client.key.observation.claimable(client.now, self.policy.absence()).as_ref() == Some(&claimable),
            "R2, R6: a claim replaces a version that is free or creates the record, with a token above all that were seen"
        );
        let is_confirmed = self.has_read && self.last_failure.is_none();
        if claimable.expected().is_none() && self.policy.lock().creation == Creation::Refused {
            // Neither the cache nor a failed read shows that the record is absent now.
            return if is_confirmed { CampaignStep::Fail(Failure::NoRecord) } else { self.read(Consistency::Strong) };
        }
        if conditions.lacks_attributes {
            return self.read(Consistency::Strong);
        }
        let unusable = match &conditions.table {
            // R14: the table is checked before the first claim, as soon as the store answers.
            Table::Unchecked if is_confirmed => {
                return CampaignStep::CheckTable { is_try: self.wait_deadline.is_try() };
            }
            Table::Unchecked => return self.read(Consistency::Eventual),
            Table::Usable => None,
            Table::Unusable(error) => Some(error),
        };
        if conditions.collision.is_some() && !self.has_read {
            return self.read(Consistency::Strong);
        }
        // Nothing new is claimed in a table that no longer guarantees mutual exclusion, nor over other state. And a
        // leadership always has a token.
        let no_fencing_token = conditions.no_fencing_token.as_ref().filter(|_| self.policy.is_election());
        if let Some(error) = unusable.or(conditions.collision.as_ref()).or(no_fencing_token) {
            return self.obstructed(Failure::Request(error.clone()), client.now);
        }
        if self.policy.fencing == FencingTokenSource::FenceRecord {
            self.stage = Stage::ReadingFence(claimable);
            return CampaignStep::ReadFence;
        }
        self.claim(&claimable, None, client)
    }

    /// The caller of a lock gets the error at the next step. A candidate keeps polling, but rarely.
    fn obstructed(&mut self, failure: Failure<E>, now: Moment) -> CampaignStep<E> {
        self.stage = Stage::Preparing;
        self.candidate.blocked(now);
        if !self.policy.is_election() || matches!(failure, Failure::Exhausted { .. }) {
            self.last_failure = Some(failure.clone());
        }
        CampaignStep::Obstructed(failure)
    }

    /// The fence record has this token, or none.
    pub(crate) fn fence_read_succeeded(&mut self, seen: Option<u64>) {
        let Stage::ReadingFence(claimable) = &self.stage else {
            invariant!(false, "the fence record is read only for a claim that waits for it");
            return;
        };
        self.stage = Stage::Prepared { claimable: claimable.clone().above(seen.unwrap_or(0)), seen };
    }

    /// The check of the table or the read of the fence record has failed.
    pub(crate) fn preparation_failed(&mut self, error: E, client: &mut Client<'_, E>) {
        // An outage of the table check says nothing about writes.
        let class = if matches!(self.stage, Stage::ReadingFence(_)) { error.class() } else { ClaimFailure::NoResponse };
        self.stage = Stage::Preparing;
        self.claim_failure = Some(Failure::Request(error.clone()));
        self.failed(Failure::Request(error), client);
        self.candidate.claim_failed(class, client.now, client.random.backoff());
    }

    fn claim(&mut self, claimable: &Claimable, seen: Option<u64>, client: &mut Client<'_, E>) -> CampaignStep<E> {
        // R6: no token above the largest one is written. It could not be read again, and no later term could follow it.
        if claimable.fencing_token() > MAX_FENCING_TOKEN && self.policy.fencing != FencingTokenSource::Disabled {
            self.has_read = true;
            return self
                .obstructed(Failure::Exhausted { in_fence_record: seen >= Some(MAX_FENCING_TOKEN) }, client.now);
        }
        let expected = claimable.expected().cloned();
        let holder = Holder::claim(claimable, self.policy.timing, client.now)
            .after_pauses(client.key.observation.ended_pauses());
        let holder = match self.policy.goal {
            Goal::Election { polled_every, .. } => holder.polled_every(polled_every, client.now).accepting_step_down(),
            // R15: nobody can ask a lock to step down, since its user may be in the middle of something.
            Goal::Lock(_) => holder,
        };
        self.stage = Stage::Claiming { began: client.now, seen, is_troubled: false };
        self.claimed.clone_from(&expected);
        client.key.releases.claim_is(expected.as_ref(), Offer::Claimed);
        CampaignStep::Claim { expected, holder: Box::new(holder) }
    }
}

/// Claiming, and taking a claim back.
impl<E: RequestError> Campaign<E> {
    /// `observed`: what the latest refusal or read of this holder has changed in the client's knowledge.
    pub(crate) fn step_claim(
        &mut self,
        holder: &mut Holder,
        observed: ObserveOutcome,
        client: &mut Client<'_, E>,
    ) -> ClaimStep<E> {
        match holder.phase() {
            // The release of a claim that is taken back replaces the version too.
            Phase::Holding | Phase::Ended(ReleaseOutcome::Released) => {
                client.key.releases.claim_is(self.claimed.as_ref(), Offer::Taken);
            }
            Phase::Refused | Phase::Ended(ReleaseOutcome::Expired) => {
                client.key.releases.claim_is(self.claimed.as_ref(), Offer::Declined);
            }
            _ => {}
        }
        let step = self.next_of_claim(holder, observed, client);
        self.note_releasing(holder.phase() == Phase::Releasing, client);
        if matches!(step, ClaimStep::HandOut) {
            let is_sealed = matches!(self.stage, Stage::Sealed { .. });
            invariant!(holder.phase() == Phase::Holding, "I1: only a lease that is held is handed out");
            invariant!(
                is_sealed || self.policy.fencing != FencingTokenSource::FenceRecord,
                "R6: a token is sealed before its use"
            );
        }
        self.check(client);
        step
    }

    /// Only the tries of locks wait for releases.
    fn note_releasing(&mut self, is_releasing: bool, client: &mut Client<'_, E>) {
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

    fn next_of_claim(
        &mut self,
        holder: &mut Holder,
        observed: ObserveOutcome,
        client: &mut Client<'_, E>,
    ) -> ClaimStep<E> {
        let is_over = matches!(holder.phase(), Phase::Refused | Phase::Ended(_));
        match self.stage {
            Stage::Claiming { began, seen, .. } => match holder.phase() {
                Phase::Claiming => self.go_on(holder, client, |this, client| this.cut_short(began, client)),
                Phase::Holding if self.policy.fencing == FencingTokenSource::FenceRecord => {
                    self.wait_deadline.limit_try(client.now.after(self.policy.timing.late));
                    self.stage = Stage::Sealing { began };
                    ClaimStep::Seal { seen }
                }
                Phase::Holding => self.hand_out(began, client),
                Phase::Refused | Phase::Draining | Phase::Lost(_) | Phase::Releasing | Phase::Ended(_) => {
                    self.lost_race(holder, observed, began, client)
                }
            },
            Stage::Sealing { began } => self.go_on(holder, client, |this, client| this.cut_short(began, client)),
            Stage::Sealed { began } => {
                holder.expire(client.now);
                if holder.phase() == Phase::Holding {
                    return self.hand_out(began, client);
                }
                self.note_failure(Failure::TooSlow, client);
                self.take_back(TakeBackReason::CutShort, holder, client.now)
            }
            Stage::GivenUp(reason) => self.take_back(reason, holder, client.now),
            Stage::Withdrawn => {
                holder.take_back(client.now);
                self.stage = Stage::Leaving;
                ClaimStep::TakeBack(TakeBackReason::CutShort)
            }
            Stage::TakingBack(reason) => self.await_release(reason, is_over, client),
            Stage::Leaving if is_over => ClaimStep::Over,
            Stage::Leaving => ClaimStep::Finish,
            Stage::Following | Stage::HeldBack | Stage::Preparing | Stage::ReadingFence(_) | Stage::Prepared { .. } => {
                invariant!(false, "the driver has a holder only while the campaign has a claim");
                ClaimStep::TryAgain
            }
        }
    }

    /// The claim or its seal goes on, unless there is no time left for it.
    fn go_on(
        &mut self,
        holder: &mut Holder,
        client: &mut Client<'_, E>,
        out_of_time: impl FnOnce(&mut Self, &Client<'_, E>) -> Failure<E>,
    ) -> ClaimStep<E> {
        let failure = match (client.is_closing, self.wait_deadline.is_over(client.now)) {
            (true, _) => Failure::ShutDown,
            (false, true) => out_of_time(self, client),
            (false, false) => return ClaimStep::Drive,
        };
        self.note_failure(failure, client);
        self.take_back(TakeBackReason::CutShort, holder, client.now)
    }

    /// The caller's time is over during a claim. The store is not to blame if the time went into waiting for the lock, or
    /// into lost races.
    fn cut_short(&mut self, began: Moment, client: &Client<'_, E>) -> Failure<E> {
        let is_overdue = client.now.since(began) >= self.policy.attempt_timeout;
        match self.claim_failure.take() {
            Some(failure) => failure,
            None if !is_overdue => self.failure_ahead(client).unwrap_or_else(|| self.not_free(client)),
            None => Failure::TooSlow,
        }
    }

    /// A request of the holder has failed, or is late. `holder` knows that already.
    pub(crate) fn claim_failed(&mut self, error: E, holder: &Holder, client: &mut Client<'_, E>) {
        let Stage::Claiming { is_troubled, .. } = &mut self.stage else { return };
        if !self.policy.is_election() {
            *is_troubled = true;
            client.key.has_failed_claim = true;
        }
        self.note_response(false, client);
        self.candidate.claim_failed(error.class(), client.now, client.random.backoff());
        let tries = if self.wait_deadline.is_try() { 1 } else { CLAIM_TRIES };
        // A claim that the store has rejected is not repeated by its holder: the next one follows after the backoff.
        let is_spent = error.is_rejection() || holder.misses() >= tries;
        let failure = Failure::Request(error);
        if let Some(waiter) = &self.waiter {
            waiter.report_failure(&failure, client);
        }
        if is_spent || !failure.is_transient() {
            self.note_failure(failure, client);
            self.stage = Stage::GivenUp(TakeBackReason::Failed);
        }
    }

    /// The holder has its sealed token, or will get none.
    pub(crate) fn sealed(&mut self, result: Result<(), E>, client: &mut Client<'_, E>) {
        let Stage::Sealing { began } = self.stage else {
            invariant!(false, "a seal ends only while the campaign waits for it");
            return;
        };
        self.stage = match result {
            Ok(()) => Stage::Sealed { began },
            Err(error) => {
                self.failed(Failure::Request(error.clone()), client);
                self.note_failure(Failure::Request(error), client);
                Stage::GivenUp(TakeBackReason::NotSealed)
            }
        };
    }

    /// The caller has gone during a claim, which is taken back.
    pub(crate) fn withdraw(&mut self) {
        let is_taken_back = matches!(self.stage, Stage::TakingBack(_) | Stage::Leaving);
        self.stage = if is_taken_back { Stage::Leaving } else { Stage::Withdrawn };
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

    /// The claim was refused, or was answered too late to be handed out.
    fn lost_race(
        &mut self,
        holder: &mut Holder,
        observed: ObserveOutcome,
        began: Moment,
        client: &mut Client<'_, E>,
    ) -> ClaimStep<E> {
        // Otherwise the claim was applied, but its validity was over when the response came.
        let is_refused = holder.phase() == Phase::Refused;
        // It was sent without a read, on the guess that a new key has no record. `note_response` forgets that.
        let was_guess = self.is_new_key;
        self.stage = Stage::Following;
        self.note_response(false, client);
        if is_refused {
            client.key.has_failed_claim = false;
            let seen = self.seen(client);
            client.key.fresh_reads.on_result(began, seen);
        }
        if is_refused && was_guess {
            // A wrong guess is no lost race: the campaign begins as for any record that the client has seen.
            self.has_read = false;
            return ClaimStep::Refused;
        }
        // The store has answered, so earlier failures no longer explain why the caller waits.
        self.last_failure = None;
        self.claim_failure = None;

        // The candidate claims again at once only if the refusal has shown a new version. For a lock, a request of another
        // caller may have shown that version first, and it is news for this campaign all the same.
        let is_lock = !self.policy.is_election();
        let has_new_version = client.key.observation.version() != self.claimed.as_ref();
        let learnt = if !is_refused {
            ObserveOutcome::Same
        } else if is_lock && has_new_version {
            ObserveOutcome::Changed
        } else {
            observed
        };
        self.candidate.refused(learnt, client.now);
        // In this order: the lost race lengthens the pause between the early reads that `note_demand` plans.
        if is_lock {
            client.key.contention.lost(&client.key.observation, holder.fencing_token(), began, client.now);
        }
        self.note_demand(client);
        if is_refused {
            return ClaimStep::Refused;
        }
        // The record now names this client, and would keep all others out for a lease.
        self.note_failure(Failure::TooSlow, client);
        self.take_back(TakeBackReason::Outdated, holder, client.now)
    }

    fn note_failure(&mut self, failure: Failure<E>, client: &mut Client<'_, E>) {
        // The claim was denied. Without a probe, only the next vacancy would show that the permission is back.
        // That claim has just done what a probe does, so the probe waits for its usual interval (R13).
        if !client.key.may_claim && self.probe_again(client) {
            self.probe_at = client.now.after(self.policy.poll_interval.saturating_mul(SLOWDOWN));
        }
        // An election never gives a failure to its caller.
        self.claim_failure = (!self.policy.is_election()).then(|| failure.clone());
        self.last_failure = Some(failure);
        self.report_progress(client);
    }

    fn take_back(&mut self, reason: TakeBackReason, holder: &mut Holder, now: Moment) -> ClaimStep<E> {
        holder.take_back(now);
        self.stage = Stage::TakingBack(reason);
        ClaimStep::TakeBack(reason)
    }

    /// A claim is being taken back. Decides whether another one follows, and how long the caller waits for that.
    ///
    /// In an outage a release takes as long as a lease. So the caller of a lock gets its answer as soon as no time is left
    /// for another claim. For example, a caller with a limit of 3 s whose claim got no response is told so after 3 s,
    /// and the release goes on without it.
    fn await_release(&mut self, reason: TakeBackReason, is_released: bool, client: &Client<'_, E>) -> ClaimStep<E> {
        if self.policy.is_election() {
            // R7: a candidate always claims again, and only when nothing of the last claim is left.
            return if is_released { self.try_again(reason, client) } else { ClaimStep::Finish };
        }
        // Before `tries_again`, which forgets the failure.
        let needs_operator = self.last_failure.as_ref().is_some_and(|failure| !failure.is_transient());
        // A try has one claim. It gets another only if the first was throttled, and is known to have left nothing behind.
        let is_try_over = self.wait_deadline.is_try() && !(is_released && self.tries_again(client));
        let may_claim_again = !is_try_over && !needs_operator;
        if may_claim_again && is_released {
            return self.try_again(reason, client);
        }
        let caller_has_time = !client.is_closing && !self.wait_deadline.is_over(client.now);
        if may_claim_again && caller_has_time {
            return ClaimStep::Drive;
        }
        self.stage = Stage::Leaving;
        let failure = self.last_failure.take().unwrap_or(Failure::TooSlow);
        ClaimStep::Fail(if client.is_closing { Failure::ShutDown } else { failure })
    }

    fn try_again(&mut self, reason: TakeBackReason, client: &Client<'_, E>) -> ClaimStep<E> {
        if reason == TakeBackReason::NotSealed {
            // The lock is free only now, so the backoff that lets others claim it begins now.
            self.candidate.claim_failed(ClaimFailure::NotSealed, client.now, client.random.backoff());
        }
        self.stage = Stage::Following;
        ClaimStep::TryAgain
    }
}
