//! Compares a [`Candidate`] with an oracle: after every sequence of up to three inputs, and at several later times.
//!
//! The oracle keeps all inputs in their order, and derives the expected step from that history each time.

use super::*;

/// The poll interval.
const POLL: u64 = 1_000;
/// The poll interval while only an operator can make a claim possible.
const SLOW_POLL: u64 = 10 * POLL;
const START: Moment = Moment::from_nanos(100_000_000_000);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Input {
    /// A read shows a held record with a new version.
    Held,
    /// A read shows a released record with a new version.
    Free,
    /// A read shows no record.
    Absent,
    /// A read shows a malformed record.
    Malformed,
    /// An eventually consistent read shows a record with a lower fencing token than all other reads do.
    Stale,
    /// A claim is refused, and the refusal has this effect on the observation.
    Refused(ObserveOutcome),
    /// A request fails. A failure that is not transient lasts until an operator repairs its cause.
    Failed {
        is_transient: bool,
    },
    ClaimFailed(ClaimFailure),
    /// The campaign reports that only an operator can make a claim possible.
    NeedsOperator,
    /// Five requests fail in a row.
    Outage,
    /// The candidacy is paused (`true`) or resumed (`false`) in this process.
    Paused(bool),
    /// This many milliseconds pass.
    TimePasses(u64),
}

const INPUTS: [Input; 20] = [
    Input::Held,
    Input::Free,
    Input::Absent,
    Input::Malformed,
    Input::Stale,
    Input::Refused(ObserveOutcome::Changed),
    Input::Refused(ObserveOutcome::Same),
    Input::Refused(ObserveOutcome::Stale),
    Input::Failed { is_transient: true },
    Input::Failed { is_transient: false },
    Input::ClaimFailed(ClaimFailure::NoResponse),
    Input::ClaimFailed(ClaimFailure::Throttled),
    Input::ClaimFailed(ClaimFailure::NeedsOperator),
    Input::ClaimFailed(ClaimFailure::NotSealed),
    Input::NeedsOperator,
    Input::Outage,
    Input::Paused(true),
    Input::Paused(false),
    Input::TimePasses(2 * POLL),
    Input::TimePasses(3 * SLOW_POLL),
];

/// One entry in the oracle's history.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Event {
    /// A read has succeeded. `is_blocked` says whether the record has an obstacle that only an operator can remove.
    ReadSucceeded {
        is_blocked: bool,
    },
    /// The candidate has looked at its observation, and found this verdict.
    VerdictSeen(Verdict),
    Input(Input),
}

/// The backoff that a failed claim has started.
#[derive(Debug, Clone, Copy)]
struct ClaimRetry {
    /// How many claims had failed in a row before that claim.
    earlier_failures: u32,
    /// When the next claim may be sent.
    at: Moment,
}

/// A candidate and its observation after a sequence of inputs, with the history that the oracle uses.
#[derive(Debug, Clone)]
struct Sequence {
    candidate: Candidate,
    known: Observation,
    claim_backoff: ClaimBackoff,
    /// Whether releases delete the record, so that the candidate claims an unknown record without reading it.
    creates_first: bool,
    now: Moment,
    events: Vec<(Moment, Event)>,
}

/// Giving inputs, and comparing the results.
impl Sequence {
    fn new(claim_backoff: ClaimBackoff, creates_first: bool) -> Self {
        let absence = if creates_first { Absence::Free } else { Absence::WaitsOutLease };
        let candidate = Candidate::new(ms(POLL), absence, creates_first).with_claim_backoff(claim_backoff);
        Self { candidate, known: Observation::default(), claim_backoff, creates_first, now: START, events: Vec::new() }
    }

    /// Gives `input` to the candidate, 7 ms after the previous input, and adds it to the history.
    fn feed(&mut self, input: Input) {
        self.now = self.now.after(ms(7));
        let now = self.now;
        let new_version = format!("v{}", self.events.len());

        match input {
            Input::Held => self.read_succeeded(record(&new_version), Consistency::Strong),
            Input::Free => self.read_succeeded(released(&new_version), Consistency::Strong),
            Input::Absent => self.read_succeeded(ReadResult::Absent, Consistency::Strong),
            Input::Malformed => self.read_succeeded(ReadResult::Malformed, Consistency::Strong),
            Input::Stale => {
                let earlier_term = ObservedRecord { fencing_token: Some(1), ..observed(&new_version) };
                self.read_succeeded(ReadResult::Record(earlier_term), Consistency::Eventual);
            }
            Input::Refused(outcome) => self.candidate.refused(outcome, now),
            Input::Failed { is_transient } => self.candidate.failed(is_transient, now, 1.0),
            Input::ClaimFailed(failure) => self.candidate.claim_failed(failure, now, 1.0),
            Input::NeedsOperator => self.candidate.blocked(now),
            Input::Outage => {
                for _ in 0..5 {
                    self.feed(Input::Failed { is_transient: true });
                }
                // The history has the five failures instead of the outage.
                return;
            }
            Input::Paused(is_paused) => self.candidate.set_paused(is_paused),
            Input::TimePasses(pause) => self.now = now.after(ms(pause)),
        }

        self.events.push((self.now, Event::Input(input)));
    }

    fn read_succeeded(&mut self, seen: ReadResult, consistency: Consistency) {
        let now = self.now;
        self.known.observe(seen, SentAt(now), ReceivedAt(now), consistency);
        self.candidate.read_succeeded(&self.known, SentAt(now), now);

        // A response that contradicts the obstacle may mean that the obstacle is gone, so the next read is not delayed.
        let verdict = self.verdict(now);
        let is_blocked = matches!(verdict, Verdict::Blocked(_)) && !self.is_doubtful();
        self.events.push((now, Event::ReadSucceeded { is_blocked }));
        self.events.push((now, Event::VerdictSeen(verdict)));
    }

    /// Compares the candidate's next step with the oracle's, now and at later times without another input.
    fn check(&mut self) {
        for pause in [1, 125, 250, 500, POLL, 3 * POLL, SLOW_POLL - 8, SLOW_POLL, 2 * SLOW_POLL] {
            let mut copy = self.clone();
            let later = self.now.after(ms(pause));
            let next = copy.candidate.next(&copy.known, later);
            let expected = copy.oracle_step(later);
            assert_eq!(next, expected, "{pause} ms after {:?}", self.events);
        }

        let next = self.candidate.next(&self.known, self.now);
        let expected = self.oracle_step(self.now);
        assert_eq!(next, expected, "after {:?}", self.events);
    }
}

/// The oracle. It relies on the observation, which `observations.rs` tests.
impl Sequence {
    /// Returns the step that the rules demand at `now`, and adds the verdict at that time to the history.
    fn oracle_step(&mut self, now: Moment) -> Next {
        let verdict = self.verdict(now);
        self.events.push((now, Event::VerdictSeen(verdict.clone())));

        let reads_from = self.reads_from();
        let claims_from = self.claims_from(now);
        let may_read = now >= reads_from;
        let may_claim = now >= claims_from;
        let has_failed = failures_in_a_row(&self.events) > 0;
        let fencing_token = self.known.next_fencing_token();
        let consistency = if self.is_doubtful() { Consistency::Strong } else { Consistency::Eventual };

        match verdict {
            Verdict::Free { expected } if may_claim && !has_failed => Next::Claim(claimable(expected, fencing_token)),
            Verdict::Unknown if self.creates_first && may_claim && may_read => {
                Next::Claim(claimable(None, fencing_token))
            }
            _ if may_read => Next::Read(consistency),
            // A waiting candidate wakes for its next read, or earlier if a claim may become possible.
            Verdict::Free { .. } if !may_claim => Next::Wait(reads_from.min(claims_from)),
            Verdict::HeldUntil(until) => Next::Wait(reads_from.min(until)),
            _ => Next::Wait(reads_from),
        }
    }

    fn verdict(&self, now: Moment) -> Verdict {
        let absence = if self.creates_first { Absence::Free } else { Absence::WaitsOutLease };
        self.known.verdict(now, absence)
    }

    /// Whether the next read must be strongly consistent. The observation keeps that private, so this asks a new
    /// candidate that may never claim, and whose first step is therefore a read.
    fn is_doubtful(&self) -> bool {
        let never_claims = ClaimBackoff { not_before: Moment::NEVER, ..ClaimBackoff::default() };
        let mut reader = Candidate::new(ms(POLL), Absence::WaitsOutLease, false).with_claim_backoff(never_claims);
        let first_step = reader.next(&self.known, self.now);
        first_step == Next::Read(Consistency::Strong)
    }

    /// R13: when the next read is due. The result of the latest request decides that.
    fn reads_from(&self) -> Moment {
        for (index, (time, event)) in self.events.iter().enumerate().rev() {
            let backoff = |longest: u64| {
                let failures = failures_in_a_row(&self.events[..=index]);
                ((POLL / 8) << failures).min(longest)
            };
            let pause = match event {
                Event::ReadSucceeded { is_blocked: true } | Event::Input(Input::NeedsOperator) => SLOW_POLL,
                Event::ReadSucceeded { is_blocked: false } | Event::Input(Input::Refused(_)) => POLL,
                Event::Input(
                    Input::Failed { is_transient: false } | Input::ClaimFailed(ClaimFailure::NeedsOperator),
                ) => backoff(SLOW_POLL),
                Event::Input(Input::Failed { is_transient: true } | Input::ClaimFailed(_)) => backoff(POLL),
                Event::Input(_) | Event::VerdictSeen(_) => continue,
            };
            return time.after(ms(pause));
        }

        // The first request is due at once.
        Moment::default()
    }

    /// The earliest moment at which the candidate may claim a free record.
    fn claims_from(&self, now: Moment) -> Moment {
        if self.is_paused() {
            return Moment::NEVER;
        }

        let ClaimBackoff { not_before, delay, yield_until, last_fencing_token } = self.claim_backoff;
        let free_since = self.free_since().unwrap_or(now);
        let mut claims_from = not_before.max(free_since.after(delay));

        let has_another_led = self.known.next_fencing_token() > last_fencing_token + 1;
        if !has_another_led {
            claims_from = claims_from.max(yield_until);
        }

        let last_retry = (0..self.events.len()).rev().find_map(|index| self.claim_retry_after(index));
        if let Some(retry) = last_retry {
            claims_from = claims_from.max(retry.at);
        }
        claims_from
    }

    fn is_paused(&self) -> bool {
        for (_, event) in self.events.iter().rev() {
            if let Event::Input(Input::Paused(is_paused)) = event {
                return *is_paused;
            }
        }
        false
    }

    /// Since when every verdict that the candidate has seen was `Free`. `None` if the latest verdict is another one.
    fn free_since(&self) -> Option<Moment> {
        let mut since = None;
        for (time, event) in self.events.iter().rev() {
            match event {
                Event::VerdictSeen(Verdict::Free { .. }) => since = Some(*time),
                Event::VerdictSeen(_) => break,
                Event::ReadSucceeded { .. } | Event::Input(_) => {}
            }
        }
        since
    }

    /// R13: the backoff that the event at `index` has started. `None` unless that event is a failed claim.
    fn claim_retry_after(&self, index: usize) -> Option<ClaimRetry> {
        let (failed_at, Event::Input(Input::ClaimFailed(failure))) = &self.events[index] else { return None };

        // A refused claim shows that writes reach the store, so failures before the refusal do not count.
        let is_refusal = |(_, event): &(Moment, Event)| matches!(event, Event::Input(Input::Refused(_)));
        let after_refusal = self.events[..index].iter().rposition(is_refusal).map_or(0, |refusal| refusal + 1);
        let previous_retry = (after_refusal..index).rev().find_map(|earlier| self.claim_retry_after(earlier));

        // A failure long after the previous backoff probably has another cause, so the count starts again.
        let earlier_failures = match previous_retry {
            Some(previous) if *failed_at < previous.at.after(ms(SLOW_POLL)) => previous.earlier_failures + 1,
            Some(_) | None => 0,
        };

        let (first, longest) = match failure {
            ClaimFailure::NoResponse => (POLL / 4, POLL),
            ClaimFailure::Throttled | ClaimFailure::NeedsOperator => (POLL / 4, SLOW_POLL),
            ClaimFailure::NotSealed => (3 * POLL, SLOW_POLL),
        };
        let pause = (first << earlier_failures).min(longest);
        Some(ClaimRetry { earlier_failures, at: failed_at.after(ms(pause)) })
    }
}

/// How many requests have failed in a row at the end of `events`. A refusal that showed nothing new, or a report that
/// an operator is needed, counts as the first failure of a new row.
fn failures_in_a_row(events: &[(Moment, Event)]) -> u32 {
    let mut count = 0;
    for (_, event) in events.iter().rev() {
        match event {
            Event::ReadSucceeded { .. } | Event::Input(Input::Refused(ObserveOutcome::Changed)) => return count,
            Event::Input(Input::Refused(_) | Input::NeedsOperator) => return count + 1,
            Event::Input(Input::Failed { .. } | Input::ClaimFailed(_)) => count += 1,
            Event::Input(_) | Event::VerdictSeen(_) => {}
        }
    }
    count
}

/// R13: the candidate reads, waits and claims as the oracle does, with each kind of claim backoff.
#[test]
fn candidate_matches_oracle_for_all_input_sequences() {
    let later = |pause| START.after(ms(pause));
    let usual = ClaimBackoff::default();
    let mut count = 0_u64;
    for (claim_backoff, creates) in [
        (usual, false),
        (usual, true),
        (ClaimBackoff { delay: ms(1_500), ..usual }, false),
        (ClaimBackoff { not_before: later(2_500), yield_until: later(L), last_fencing_token: 3, ..usual }, false),
    ] {
        let mut campaigns = vec![Sequence::new(claim_backoff, creates)];
        for _ in 0..3 {
            let mut next = Vec::new();
            for sequence in &campaigns {
                for input in INPUTS {
                    let mut sequence = sequence.clone();
                    sequence.feed(input);
                    sequence.check();
                    next.push(sequence);
                    count += 1;
                }
            }
            campaigns = next;
        }
    }
    println!("{count} sequences");
    assert!(count > 30_000, "only {count}");
}

/// R13: even if each refusal shows a record that is free again, the candidate sends only three claims in a row. It then
/// waits for a poll interval.
#[test]
fn third_refused_claim_is_followed_by_a_poll() {
    let mut sequence = Sequence::new(ClaimBackoff::default(), false);
    for _ in 0..2 {
        sequence.feed(Input::Free);
        for _ in 0..3 {
            assert!(matches!(sequence.candidate.next(&sequence.known, sequence.now), Next::Claim(_)));
            sequence.feed(Input::Refused(ObserveOutcome::Changed));
        }
        assert_eq!(sequence.candidate.next(&sequence.known, sequence.now), Next::Wait(sequence.now.after(ms(POLL))));
    }
}
