//! One campaign for a key: when to read the record, and when to claim it.

use std::time::Duration;

use super::end_reason::EndReason;
use super::failure::ClaimFailure;
use super::follower::{Absence, Claimable, Observation, ObserveOutcome, Verdict};
use super::instructions::{CandidateNames, yields_for};
use super::pacing::{EarlyReadLimiter, PollSchedule, WorkFailures, all_poll_within};
use super::retry::Backoff;
use super::types::{Consistency, HolderTiming, Moment, SentAt, Version};

/// After this many failed writes, or refused claims in a row, the record is read again before the next claim.
pub(crate) const CLAIM_TRIES: u32 = 3;

/// What a candidate does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    /// Poll the record (R13: followers poll with reads, never with writes).
    Read(Consistency),
    /// Start a [`Holder`](super::holder::Holder) with this.
    Claim(Claimable),
    /// Nothing before this moment.
    Wait(Moment),
}

/// How long a candidate waits before it claims a free record, so that other candidates can go first. It only delays a
/// takeover, so it cannot harm safety.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct ClaimBackoff {
    /// Claims nothing before this moment, because its work has failed or it has had its turn at a lock.
    pub(crate) not_before: Moment,
    /// Claims a record only after it was seen free for this long.
    pub(crate) delay: Duration,
    /// After a voluntary end: claims nothing before this moment, unless another candidate has led meanwhile, or an
    /// operator has chosen this one. It is a moment, and not a duration, so that each further campaign does not restart
    /// the wait.
    pub(crate) yield_until: Moment,
    /// The fencing token of the term that has ended. Another candidate has led if a larger one was seen: a stale read may
    /// still show the old term.
    pub(crate) last_fencing_token: u64,
}

/// How the latest term of this process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct EndedTerm {
    /// When its release was over.
    pub(crate) at: Moment,
    pub(crate) reason: EndReason,
    pub(crate) fencing_token: u64,
    /// A handoff was requested, even if something else has ended the term first.
    pub(crate) handed_off: bool,
    pub(crate) failures: WorkFailures,
}

impl ClaimBackoff {
    /// The backoff of a campaign after a term of the same process.
    ///
    /// After a voluntary end the candidate waits until all others have read the record, and up to twice as long
    /// (`jitter`, in `0.0..1.0`). After a handoff it waits for one lease. Both waits end when another candidate leads.
    /// After a forced end it claims as soon as all others. It always waits longer if the work failed.
    pub(crate) fn after_term(last: EndedTerm, timing: HolderTiming, poll_interval: Duration, jitter: f64) -> Self {
        let all_have_read = last
            .failures
            .seen_within(poll_interval)
            .unwrap_or_else(|| all_poll_within(poll_interval, timing.heartbeat));
        let others = if last.reason.is_forced() { Duration::ZERO } else { all_have_read };
        let handed_off = if last.handed_off { timing.lease } else { Duration::ZERO };
        Self {
            not_before: last.at.after(last.failures.pause(jitter)),
            yield_until: last.at.after(others.mul_f64(1.0 + jitter).max(handed_off)),
            last_fencing_token: last.fencing_token,
            delay: Duration::ZERO,
        }
    }
}

/// One campaign for a key: when to read, when to claim.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Candidate {
    polls: PollSchedule,
    /// The latest version that this campaign has seen.
    seen: Option<Version>,
    absence: Absence,
    create_first: bool,
    claim_backoff: ClaimBackoff,
    /// `None`: can't be nominated.
    names: Option<CandidateNames>,
    paused: bool,
    free_since: Option<Moment>,
    not_before: Moment,
    failures: u32,
    /// Claims that were refused since the last read.
    refusals: u32,
    /// Claims that failed in a row. A read that succeeds does not reset it, since a claim needs more than a read.
    failed_claims: u32,
    /// No claim before this moment, after one that failed.
    claim_not_before: Moment,
}

/// How many times slower a candidate polls a record that it must not take over, or a table that it can't use.
pub(crate) const SLOWDOWN: u32 = 10;

impl Candidate {
    /// `create_first`: claims before its first read, where there is probably no record.
    pub(crate) fn new(poll_interval: Duration, absence: Absence, create_first: bool) -> Self {
        Self {
            polls: PollSchedule::new(poll_interval, false),
            seen: None,
            absence,
            create_first,
            claim_backoff: ClaimBackoff::default(),
            names: None,
            paused: false,
            free_since: None,
            not_before: Moment::default(),
            failures: 0,
            refusals: 0,
            failed_claims: 0,
            claim_not_before: Moment::default(),
        }
    }

    /// Claims no more without a read.
    pub(crate) fn read_first(&mut self) {
        self.create_first = false;
    }

    pub(crate) fn with_claim_backoff(self, claim_backoff: ClaimBackoff) -> Self {
        Self { claim_backoff, ..self }
    }

    /// Can be nominated as the next leader.
    pub(crate) fn with_names(self, names: Option<CandidateNames>) -> Self {
        Self { names, ..self }
    }

    /// Reads the record just after each heartbeat of its holder, instead of polling. A release that was not announced
    /// is then seen later, by one heartbeat at most.
    pub(crate) fn phase_locked(self) -> Self {
        let polls = PollSchedule::new(self.polls.poll(), true);
        Self { polls, ..self }
    }

    /// A paused candidate goes on reading, and claims nothing.
    pub(crate) fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
    }

    /// The waiter of a lock claims nothing before this moment, so that other clients get a turn.
    pub(crate) fn yield_until(&mut self, until: Moment) {
        self.claim_backoff.not_before = until;
    }

    /// The waiter of a lock reads at `wanted` already, as far as `budget` allows. R13: it does not after a failure, nor
    /// where it waits for an operator.
    pub(crate) fn read_early(
        &mut self,
        known: &Observation,
        wanted: Moment,
        budget: &mut EarlyReadLimiter,
        now: Moment,
    ) {
        let needs_operator = known.is_paused() || matches!(known.verdict(now, self.absence), Verdict::Blocked(_));
        let is_failing = self.failures > 0 || self.claims_fail(now);
        let waits = known.held_until() > Some(now) || now < self.claim_backoff.not_before;
        if waits
            && !needs_operator
            && !is_failing
            && let Some(at) = budget.book(wanted, self.not_before, now)
        {
            self.not_before = at;
            self.polls.next_is_early();
        }
    }

    /// Notes since when the record could be claimed, as far as this campaign has read it.
    fn note_free(&mut self, known: &Observation, verdict: &Verdict, now: Moment) {
        match verdict {
            Verdict::Free { .. } => _ = self.free_since.get_or_insert(now),
            Verdict::HeldUntil(_) | Verdict::Paused | Verdict::Unknown | Verdict::Blocked(_) => self.free_since = None,
        }
        if known.next_fencing_token() > self.claim_backoff.last_fencing_token.saturating_add(1) {
            self.claim_backoff.yield_until = Moment::default();
        }
    }

    /// When this candidate may claim what is free.
    fn claims_from(&self, known: &Observation, now: Moment) -> Moment {
        if self.paused {
            return Moment::NEVER;
        }
        let ClaimBackoff { not_before, delay, yield_until, .. } = self.claim_backoff;
        let free_since = self.free_since.unwrap_or(now);
        // R15: the successor that an operator has named goes first, and waits for nobody.
        let is_mine = |successor: &str| self.names.as_ref().is_some_and(|names| *names.owner == *successor);
        let others_first = match known.successor() {
            Some(successor) if is_mine(successor) => Moment::default(),
            Some(_) => yield_until.max(free_since.after(delay.max(yields_for(self.poll_interval())))),
            None => yield_until.max(free_since.after(delay)),
        };
        others_first.max(not_before).max(self.claim_not_before)
    }

    /// R15: the nomination that this candidate accepts now. Whoever accepts one must be able to lead, because the leader
    /// steps down for it.
    pub(crate) fn nomination(&self, known: &Observation, now: Moment) -> Option<&CandidateNames> {
        let (observed, _) = known.held()?;
        let is_failing = now < self.claim_backoff.not_before || self.failures > 0 || self.claims_fail(now);
        let is_ready = !self.paused && !is_failing;
        // A leader that was asked before hears no other request.
        let nominee = observed.nominee().filter(|_| is_ready && observed.step_down().is_none())?;
        self.names.as_ref().filter(|names| names.include(nominee))
    }

    /// Whether a claim has failed lately. A failure that was long ago had another cause than the next one.
    fn claims_fail(&self, now: Moment) -> bool {
        self.failed_claims > 0 && now < self.claim_not_before.after(self.poll_interval().saturating_mul(SLOWDOWN))
    }

    pub(crate) fn next(&mut self, known: &Observation, now: Moment) -> Next {
        let verdict = known.verdict(now, self.absence);
        self.note_free(known, &verdict, now);
        let on_schedule = |next: Next| {
            if now < self.not_before { Next::Wait(self.not_before) } else { next }
        };
        // Only a strong read shows that a record was deleted. A second one would come too late to win the lock.
        let expects_deletion = self.absence == Absence::Free && known.has_vanished() && self.polls.is_early();
        let is_strong = known.is_doubtful() || expects_deletion;
        let read = || Next::Read(if is_strong { Consistency::Strong } else { Consistency::Eventual });
        let claim = || known.claimable(now, self.absence).map_or_else(read, Next::Claim);
        let claims_from = self.claims_from(known, now);
        match verdict {
            Verdict::Unknown if self.create_first && now >= claims_from => on_schedule(claim()),
            Verdict::Unknown | Verdict::Paused | Verdict::Blocked(_) => on_schedule(read()),
            // Other candidates go first. The record is still read, because one of them may have claimed it.
            Verdict::Free { .. } if now < claims_from && now < self.not_before => {
                Next::Wait(claims_from.min(self.not_before))
            }
            Verdict::Free { .. } if now < claims_from => read(),
            // R13: after a failure a free record is read on schedule before it is claimed. A read costs least while the
            // store fails, and a failed read leaves nothing behind.
            Verdict::Free { .. } if self.failures == 0 => claim(),
            Verdict::Free { .. } => on_schedule(read()),
            // The end of the lease has its own timer, so that a takeover does not wait for the next poll.
            Verdict::HeldUntil(at) if now < self.not_before => Next::Wait(at.min(self.not_before)),
            Verdict::HeldUntil(_) => read(),
        }
    }

    /// A read that was sent at `sent` was answered.
    pub(crate) fn read_succeeded(&mut self, known: &Observation, sent: SentAt, now: Moment) {
        self.failures = 0;
        self.refusals = 0;
        let is_new = known.version() != self.seen.as_ref();
        if is_new {
            self.seen = known.version().cloned();
        }
        let verdict = known.verdict(now, self.absence);
        self.note_free(known, &verdict, now);
        // An answer that contradicts the obstacle may mean that it is gone, so it is confirmed soon.
        let blocked = !known.is_doubtful() && matches!(verdict, Verdict::Blocked(_));
        let next = self.polls.polled(sent, now, known.held(), is_new);
        let next = self.free_since.map_or(next, |since| next.min(self.polls.free(since, now)));
        self.not_before = if blocked { now.after(self.poll_interval().saturating_mul(SLOWDOWN)) } else { next };
    }

    fn poll_interval(&self) -> Duration {
        self.polls.poll()
    }

    /// Only an operator can remove what prevents a claim, so the record is read rarely.
    pub(crate) fn blocked(&mut self, now: Moment) {
        self.failures = 1;
        self.not_before = now.after(self.poll_interval().saturating_mul(SLOWDOWN));
    }

    /// A claim was refused. If the refusal showed nothing new, the same claim must not follow at once. R13: nor do
    /// claims follow each other for long while other clients are faster.
    pub(crate) fn refused(&mut self, outcome: ObserveOutcome, now: Moment) {
        self.refusals = self.refusals.saturating_add(1);
        let is_known = outcome == ObserveOutcome::Same || outcome == ObserveOutcome::Stale;
        self.failures = u32::from(is_known || self.refusals >= CLAIM_TRIES);
        self.failed_claims = 0;
        self.not_before = now.after(self.poll_interval());
    }

    /// Another caller of this client has had the lock and released it. So the store works, and the record is known.
    pub(crate) fn released_here(&mut self) {
        (self.failures, self.refusals) = (0, 0);
    }

    /// A request failed. Backs off up to the poll period, or ten of them where only an operator can help.
    pub(crate) fn failed(&mut self, transient: bool, now: Moment, jitter: f64) {
        self.failures = self.failures.saturating_add(1);
        let cap = if transient { self.poll_interval() } else { self.poll_interval().saturating_mul(SLOWDOWN) };
        self.not_before =
            now.after(Backoff { first: self.poll_interval() / 8, longest: cap }.pause(self.failures, jitter));
    }

    /// A claim failed, or a request that it needs. Claims are retried less and less often, even if reads succeed
    /// meanwhile (R13).
    pub(crate) fn claim_failed(&mut self, failure: ClaimFailure, now: Moment, jitter: f64) {
        self.failed(failure != ClaimFailure::NeedsOperator, now, jitter);
        let poll_interval = self.poll_interval();
        let slowest = poll_interval.saturating_mul(SLOWDOWN);
        let (first, longest) = match failure {
            ClaimFailure::NoResponse => (poll_interval / 4, poll_interval),
            ClaimFailure::Throttled | ClaimFailure::NeedsOperator => (poll_interval / 4, slowest),
            ClaimFailure::NotSealed => (poll_interval.saturating_mul(3), slowest),
        };
        if !self.claims_fail(now) {
            self.failed_claims = 0;
        }
        self.claim_not_before = now.after(Backoff { first, longest }.pause(self.failed_claims, jitter));
        self.failed_claims = self.failed_claims.saturating_add(1);
    }
}
