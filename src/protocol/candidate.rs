//! When one campaign reads its record, and when it claims the record.

use std::time::Duration;

use super::end_reason::EndReason;
use super::failure::ClaimFailure;
use super::follower::{Absence, Claimable, Observation, ObserveOutcome, Verdict};
use super::instructions::{CandidateNames, successor_head_start};
use super::pacing::{EarlyReadLimiter, PollSchedule, WorkFailures, all_poll_within};
use super::retry::Backoff;
use super::types::{Consistency, HolderTiming, Moment, SentAt, Version};

/// After this many failed writes, or refused claims in a row, the record is read again before the next claim.
pub(crate) const CLAIM_TRIES: u32 = 3;

/// How many times slower a candidate polls a record that it must not take over, or a table that it can't use.
pub(crate) const SLOWDOWN: u32 = 10;

/// What a candidate does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    /// Read the record. R13: followers poll with reads, never with writes.
    Read(Consistency),
    /// Start a [`Holder`](super::holder::Holder) with this proof.
    Claim(Claimable),
    /// Send nothing before this moment.
    Wait(Moment),
}

/// How long a candidate waits before it claims a free record, so that other candidates can go first. The backoff only
/// delays a takeover, so it cannot harm safety.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct ClaimBackoff {
    /// The candidate claims nothing before this moment, because its work has failed or it has had its turn at a lock.
    pub(crate) not_before: Moment,
    /// The candidate claims a record only after it has seen the record free for this long.
    pub(crate) delay: Duration,
    /// After a voluntary end, the candidate claims nothing before this moment, unless another candidate has led
    /// meanwhile or an operator has chosen this candidate. This is a moment and not a duration, so that a further
    /// campaign does not restart the wait.
    pub(crate) yield_until: Moment,
    /// The fencing token of the term that has ended. Only a larger fencing token shows that another candidate has led,
    /// because a stale read may still show the old term as held.
    pub(crate) last_fencing_token: u64,
}

/// How the latest term of this process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct EndedTerm {
    /// When the term's release was over.
    pub(crate) at: Moment,
    pub(crate) reason: EndReason,
    pub(crate) fencing_token: u64,
    /// Whether a handoff was requested, even if something else ended the term first.
    pub(crate) handed_off: bool,
    pub(crate) failures: WorkFailures,
}

impl ClaimBackoff {
    /// The backoff of a campaign that follows the term `last` of the same process.
    ///
    /// After a voluntary end the candidate waits until all others have read the record, and up to twice as long
    /// (`jitter`, in `0.0..1.0`). After a handoff it waits for at least one lease. Both waits end when another
    /// candidate leads. After a forced end it claims as early as all others. If the work failed, a further backoff
    /// always applies.
    pub(crate) fn after_term(last: EndedTerm, timing: HolderTiming, poll_interval: Duration, jitter: f64) -> Self {
        let all_read_within = match last.failures.seen_within(poll_interval) {
            Some(time) => time,
            None => all_poll_within(poll_interval, timing.heartbeat),
        };
        let wait_for_others = if last.reason.is_forced() { Duration::ZERO } else { all_read_within };
        let wait_after_handoff = if last.handed_off { timing.lease } else { Duration::ZERO };
        let wait = wait_for_others.mul_f64(1.0 + jitter).max(wait_after_handoff);

        Self {
            not_before: last.at.after(last.failures.pause(jitter)),
            delay: Duration::ZERO,
            yield_until: last.at.after(wait),
            last_fencing_token: last.fencing_token,
        }
    }
}

/// Decides when one campaign reads its record, and when it claims the record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Candidate {
    polls: PollSchedule,
    /// The latest version that this campaign has seen.
    seen_version: Option<Version>,
    absence: Absence,
    /// Whether to claim an unknown record without reading it, because it probably does not exist.
    create_first: bool,
    claim_backoff: ClaimBackoff,
    /// `None` if the candidate can't be nominated.
    names: Option<CandidateNames>,
    /// Whether the candidacy is paused in this process.
    is_paused: bool,
    /// Since when this campaign has seen the record free. `None` if the record is not free.
    free_since: Option<Moment>,
    /// When the next read is due.
    next_read: Moment,
    /// How many requests have failed in a row. Unless this is 0, a free record is read again before it is claimed.
    failures: u32,
    /// How many claims were refused since the last read.
    refusals: u32,
    /// How many claims have failed in a row. A successful read does not reset this, because writes may still fail.
    failed_claims: u32,
    /// When the backoff after the last failed claim ends.
    claim_retry_at: Moment,
}

impl Candidate {
    /// With `create_first`, the candidate claims an unknown record without reading it first.
    pub(crate) fn new(poll_interval: Duration, absence: Absence, create_first: bool) -> Self {
        Self {
            polls: PollSchedule::new(poll_interval, false),
            seen_version: None,
            absence,
            create_first,
            claim_backoff: ClaimBackoff::default(),
            names: None,
            is_paused: false,
            free_since: None,
            next_read: Moment::default(),
            failures: 0,
            refusals: 0,
            failed_claims: 0,
            claim_retry_at: Moment::default(),
        }
    }

    /// From now on, an unknown record is read before it is claimed.
    pub(crate) fn read_first(&mut self) {
        self.create_first = false;
    }

    pub(crate) fn with_claim_backoff(self, claim_backoff: ClaimBackoff) -> Self {
        Self { claim_backoff, ..self }
    }

    /// Lets operators nominate this candidate as the next leader, under one of these names.
    pub(crate) fn with_names(self, names: Option<CandidateNames>) -> Self {
        Self { names, ..self }
    }

    /// Makes the candidate read the record just after each heartbeat of the holder, instead of at a fixed interval. A
    /// release that was not announced is then seen up to one heartbeat period late.
    pub(crate) fn phase_locked(self) -> Self {
        let polls = PollSchedule::new(self.poll_interval(), true);
        Self { polls, ..self }
    }

    /// A paused candidate continues to read, but claims nothing.
    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Makes the waiter of a lock claim nothing before `until`, so that other clients get a turn.
    pub(crate) fn yield_until(&mut self, until: Moment) {
        self.claim_backoff.not_before = until;
    }

    /// Moves the next read of a lock's waiter to the earlier moment `wanted`, as far as `budget` allows.
    ///
    /// R13: there are no early reads after a failure, nor while only an operator can free the record.
    pub(crate) fn read_early(
        &mut self,
        known: &Observation,
        wanted: Moment,
        budget: &mut EarlyReadLimiter,
        now: Moment,
    ) {
        let needs_operator = known.is_paused() || matches!(known.verdict(now, self.absence), Verdict::Blocked(_));
        let is_held = known.held_until().is_some_and(|until| until > now);
        let has_to_wait = is_held || now < self.claim_backoff.not_before;
        if !has_to_wait || needs_operator || self.is_failing(now) {
            return;
        }

        let Some(early_read) = budget.book(wanted, self.next_read, now) else { return };
        self.next_read = early_read;
        self.polls.next_is_early();
    }

    /// Notes since when the record has been free, and stops yielding once another candidate has led.
    fn note_verdict(&mut self, known: &Observation, verdict: &Verdict, now: Moment) {
        if !matches!(verdict, Verdict::Free { .. }) {
            self.free_since = None;
        } else if self.free_since.is_none() {
            self.free_since = Some(now);
        }

        let has_another_led = known.next_fencing_token() > self.claim_backoff.last_fencing_token.saturating_add(1);
        if has_another_led {
            self.claim_backoff.yield_until = Moment::default();
        }
    }

    /// The earliest moment at which this candidate may claim a free record.
    fn claims_from(&self, known: &Observation, now: Moment) -> Moment {
        if self.is_paused {
            return Moment::NEVER;
        }

        let ClaimBackoff { not_before, delay, yield_until, .. } = self.claim_backoff;
        let free_since = self.free_since.unwrap_or(now);
        // R15: the successor that an operator has nominated goes first, and lets no other candidate go before it.
        let others_go_first_until = match known.successor() {
            Some(successor) if self.has_owner_name(successor) => Moment::default(),
            Some(_) => {
                let head_start = successor_head_start(self.poll_interval());
                yield_until.max(free_since.after(delay.max(head_start)))
            }
            None => yield_until.max(free_since.after(delay)),
        };

        others_go_first_until.max(not_before).max(self.claim_retry_at)
    }

    fn has_owner_name(&self, owner: &str) -> bool {
        self.names.as_ref().is_some_and(|names| *names.owner == *owner)
    }

    /// R15: returns this candidate's names if the record nominates it, and it accepts the nomination now.
    pub(crate) fn nomination(&self, known: &Observation, now: Moment) -> Option<&CandidateNames> {
        let (observed, _) = known.held()?;

        // The leader steps down for a candidate that accepts, so that candidate must be able to lead.
        if self.is_paused || now < self.claim_backoff.not_before || self.is_failing(now) {
            return None;
        }
        // A leader that has already been asked to step down does not notice a second request.
        if observed.step_down().is_some() {
            return None;
        }

        let nominee = observed.nominee()?;
        self.names.as_ref().filter(|names| names.include(nominee))
    }

    fn is_failing(&self, now: Moment) -> bool {
        self.failures > 0 || self.has_recent_failed_claim(now)
    }

    /// A claim that failed long ago does not count, because it says nothing about the next claim.
    fn has_recent_failed_claim(&self, now: Moment) -> bool {
        self.failed_claims > 0 && now < self.claim_retry_at.after(self.slow_poll_interval())
    }

    /// Decides whether to read, to claim or to wait, by what is `known` of the record.
    pub(crate) fn next(&mut self, known: &Observation, now: Moment) -> Next {
        let verdict = known.verdict(now, self.absence);
        self.note_verdict(known, &verdict, now);

        let claims_from = self.claims_from(known, now);
        let may_claim = now >= claims_from;
        let is_read_due = now >= self.next_read;

        match verdict {
            Verdict::Unknown if self.create_first && may_claim && is_read_due => self.claim(known, now),
            // R13: after a failure, a free record is first read on schedule. While the store fails, a read costs less
            // than a claim, and leaves nothing to take back.
            Verdict::Free { .. } if may_claim && self.failures == 0 => self.claim(known, now),

            // Even a free record is read while other candidates go first, because one of them may claim it.
            _ if is_read_due => self.read(known),

            Verdict::Free { .. } if !may_claim => Next::Wait(claims_from.min(self.next_read)),
            // The end of the lease has its own timer, so that a takeover does not wait for the next read.
            Verdict::HeldUntil(expires) => Next::Wait(expires.min(self.next_read)),
            Verdict::Free { .. } | Verdict::Unknown | Verdict::Paused | Verdict::Blocked(_) => {
                Next::Wait(self.next_read)
            }
        }
    }

    fn claim(&self, known: &Observation, now: Moment) -> Next {
        match known.claimable(now, self.absence) {
            Some(claimable) => Next::Claim(claimable),
            None => self.read(known),
        }
    }

    fn read(&self, known: &Observation) -> Next {
        // Only a strongly consistent read proves that a record was deleted. So where a release by deletion is expected,
        // the first read is strong: a second read would come too late to win the lock.
        let expects_deletion = self.absence == Absence::Free && known.has_vanished() && self.polls.is_early();
        if known.is_doubtful() || expects_deletion {
            Next::Read(Consistency::Strong)
        } else {
            Next::Read(Consistency::Eventual)
        }
    }

    /// Schedules the next read, after the response to the read that was sent at `sent`.
    pub(crate) fn read_succeeded(&mut self, known: &Observation, sent: SentAt, now: Moment) {
        self.failures = 0;
        self.refusals = 0;

        let is_new_version = known.version() != self.seen_version.as_ref();
        if is_new_version {
            self.seen_version = known.version().cloned();
        }
        let verdict = known.verdict(now, self.absence);
        self.note_verdict(known, &verdict, now);

        self.next_read = self.polls.polled(sent, now, known.held(), is_new_version);
        if let Some(free_since) = self.free_since {
            self.next_read = self.next_read.min(self.polls.free(free_since, now));
        }

        // A blocked record is read rarely. But a response that contradicts the obstacle may mean that the obstacle is
        // gone, so such a response is checked at the usual time.
        if matches!(verdict, Verdict::Blocked(_)) && !known.is_doubtful() {
            self.next_read = now.after(self.slow_poll_interval());
        }
    }

    fn poll_interval(&self) -> Duration {
        self.polls.poll()
    }

    /// The time between two reads while only an operator can make a claim possible.
    fn slow_poll_interval(&self) -> Duration {
        self.poll_interval().saturating_mul(SLOWDOWN)
    }

    /// Reports that only an operator can make a claim possible. The record is then read rarely, and not claimed before
    /// the next read.
    pub(crate) fn blocked(&mut self, now: Moment) {
        self.failures = 1;
        self.next_read = now.after(self.slow_poll_interval());
    }

    /// Reports a refused claim. `outcome` is what the refusal has changed in the observation.
    pub(crate) fn refused(&mut self, outcome: ObserveOutcome, now: Moment) {
        self.refusals = self.refusals.saturating_add(1);
        self.failed_claims = 0;
        self.next_read = now.after(self.poll_interval());

        // If the refusal showed nothing new, the same claim must not follow at once. R13: nor may claims follow each
        // other for long while other clients are faster. In both cases a read comes first, as after a failure.
        let showed_nothing_new = matches!(outcome, ObserveOutcome::Same | ObserveOutcome::Stale);
        let must_read_first = showed_nothing_new || self.refusals >= CLAIM_TRIES;
        self.failures = u32::from(must_read_first);
    }

    /// Reports that another caller of this client has released the lock. So the store works and the record is known,
    /// and no read is needed before the claim.
    pub(crate) fn released_here(&mut self) {
        self.failures = 0;
        self.refusals = 0;
    }

    /// Reports a failed request. Reads back off up to the poll interval, or up to [`SLOWDOWN`] times that if only an
    /// operator can help.
    pub(crate) fn failed(&mut self, is_transient: bool, now: Moment, jitter: f64) {
        self.failures = self.failures.saturating_add(1);

        let longest = if is_transient { self.poll_interval() } else { self.slow_poll_interval() };
        let backoff = Backoff { first: self.poll_interval() / 8, longest };
        self.next_read = now.after(backoff.pause(self.failures, jitter));
    }

    /// Reports the failure of a claim, or of a request that the claim needs. Claims are retried less and less often,
    /// even if reads succeed meanwhile (R13).
    pub(crate) fn claim_failed(&mut self, failure: ClaimFailure, now: Moment, jitter: f64) {
        self.failed(failure != ClaimFailure::NeedsOperator, now, jitter);
        if !self.has_recent_failed_claim(now) {
            self.failed_claims = 0;
        }

        let interval = self.poll_interval();
        let slow_interval = self.slow_poll_interval();
        let backoff = match failure {
            ClaimFailure::NoResponse => Backoff { first: interval / 4, longest: interval },
            ClaimFailure::Throttled | ClaimFailure::NeedsOperator => {
                Backoff { first: interval / 4, longest: slow_interval }
            }
            ClaimFailure::NotSealed => Backoff { first: interval.saturating_mul(3), longest: slow_interval },
        };

        self.claim_retry_at = now.after(backoff.pause(self.failed_claims, jitter));
        self.failed_claims = self.failed_claims.saturating_add(1);
    }
}
