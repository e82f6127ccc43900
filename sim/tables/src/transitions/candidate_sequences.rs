//! Every sequence of three inputs to a candidate, and what it does at any time after them, compared with the rules.
//!
//! The oracle keeps the inputs in their order, and derives everything from them each time.

use super::*;

const POLL: u64 = 1_000;
/// How rarely it polls what only an operator can repair.
const SLOW_POLL: u64 = 10 * POLL;
const START: Moment = Moment::from_nanos(100_000_000_000);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Input {
    /// A read is answered: by a record with a new holder, a free one, no record, a damaged one, a stale one.
    Held,
    Free,
    Absent,
    Damaged,
    Stale,
    Refused(ObserveOutcome),
    /// A request failed; `true` if it may succeed later by itself.
    Failed(bool),
    ClaimFailed(ClaimFailure),
    NeedsOperator,
    /// Five requests fail in a row.
    Outage,
    Paused(bool),
    Passes(u64),
}

const INPUTS: [Input; 20] = [
    Input::Held,
    Input::Free,
    Input::Absent,
    Input::Damaged,
    Input::Stale,
    Input::Refused(ObserveOutcome::Changed),
    Input::Refused(ObserveOutcome::Same),
    Input::Refused(ObserveOutcome::Stale),
    Input::Failed(true),
    Input::Failed(false),
    Input::ClaimFailed(ClaimFailure::NoResponse),
    Input::ClaimFailed(ClaimFailure::Throttled),
    Input::ClaimFailed(ClaimFailure::NeedsOperator),
    Input::ClaimFailed(ClaimFailure::NotSealed),
    Input::NeedsOperator,
    Input::Outage,
    Input::Paused(true),
    Input::Paused(false),
    Input::Passes(2 * POLL),
    Input::Passes(3 * SLOW_POLL),
];

/// What the rules need of it.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Event {
    /// A read was answered. `blocked`: by something that only an operator can repair.
    ReadAnswered {
        blocked: bool,
    },
    /// What the observation showed when the candidate was polled.
    Polled(Verdict),
    Input(Input),
}

/// A candidate, what it knows, and what has happened.
#[derive(Debug, Clone)]
struct Sequence {
    candidate: Candidate,
    known: Observation,
    claim_backoff: ClaimBackoff,
    creates: bool,
    now: Moment,
    events: Vec<(Moment, Event)>,
}

impl Sequence {
    fn new(claim_backoff: ClaimBackoff, creates: bool) -> Self {
        let absence = if creates { Absence::Free } else { Absence::WaitsOutLease };
        let candidate = Candidate::new(ms(POLL), absence, creates).with_claim_backoff(claim_backoff);
        Self { candidate, known: Observation::default(), claim_backoff, creates, now: START, events: Vec::new() }
    }

    fn verdict(&self, now: Moment) -> Verdict {
        self.known.verdict(now, if self.creates { Absence::Free } else { Absence::WaitsOutLease })
    }

    fn read_succeeded(&mut self, seen: ReadResult, by: Consistency) {
        let (now, sent) = (self.now, SentAt(self.now));
        self.known.observe(seen, sent, ReceivedAt(now), by);
        self.candidate.read_succeeded(&self.known, sent, now);
        // An answer that contradicts the obstacle is confirmed soon.
        let blocked = matches!(self.verdict(now), Verdict::Blocked(_)) && !self.is_doubtful();
        self.events.push((now, Event::ReadAnswered { blocked }));
        self.events.push((now, Event::Polled(self.verdict(now))));
    }

    /// Whether the next read must be a strong one. A candidate that may not claim shows it.
    fn is_doubtful(&self) -> bool {
        let claim_backoff = ClaimBackoff { not_before: Moment::NEVER, ..ClaimBackoff::default() };
        let mut other = Candidate::new(ms(POLL), Absence::WaitsOutLease, false).with_claim_backoff(claim_backoff);
        other.next(&self.known, self.now) == Next::Read(Consistency::Strong)
    }

    fn feed(&mut self, input: Input) {
        self.now = self.now.after(ms(7));
        let (now, name) = (self.now, format!("v{}", self.events.len()));
        match input {
            Input::Held => self.read_succeeded(record(&name), Consistency::Strong),
            Input::Free => self.read_succeeded(released(&name), Consistency::Strong),
            Input::Absent => self.read_succeeded(ReadResult::Absent, Consistency::Strong),
            Input::Damaged => self.read_succeeded(ReadResult::Malformed, Consistency::Strong),
            // With an earlier token.
            Input::Stale => {
                self.read_succeeded(
                    ReadResult::Record(ObservedRecord { fencing_token: Some(1), ..observed(&name) }),
                    Consistency::Eventual,
                );
            }
            Input::Refused(outcome) => self.candidate.refused(outcome, now),
            Input::Failed(transient) => self.candidate.failed(transient, now, 1.0),
            Input::ClaimFailed(failure) => self.candidate.claim_failed(failure, now, 1.0),
            Input::NeedsOperator => self.candidate.blocked(now),
            Input::Outage => return (0..5).for_each(|_| self.feed(Input::Failed(true))),
            Input::Paused(paused) => self.candidate.set_paused(paused),
            Input::Passes(pause) => self.now = now.after(ms(pause)),
        }
        self.events.push((self.now, Event::Input(input)));
    }

    /// How many requests have failed in a row, up to here. A refusal that showed nothing new counts as a failure.
    fn failures(&self, end: usize) -> u32 {
        let mut count = 0;
        for (_, event) in self.events[..end].iter().rev() {
            match event {
                Event::ReadAnswered { .. } | Event::Input(Input::Refused(ObserveOutcome::Changed)) => return count,
                Event::Input(Input::Refused(_) | Input::NeedsOperator) => return count + 1,
                Event::Input(Input::Failed(_) | Input::ClaimFailed(_)) => count += 1,
                Event::Input(_) | Event::Polled(_) => {}
            }
        }
        count
    }

    /// R13: no request before this moment.
    fn reads_from(&self) -> Moment {
        let pauses = self.events.iter().enumerate().rev().find_map(|(place, (time, event))| {
            let backoff = |most: u64| (POLL / 8 * (1 << self.failures(place + 1))).min(most);
            let pause = match event {
                Event::ReadAnswered { blocked: true } | Event::Input(Input::NeedsOperator) => SLOW_POLL,
                Event::ReadAnswered { blocked: false } | Event::Input(Input::Refused(_)) => POLL,
                Event::Input(Input::Failed(false) | Input::ClaimFailed(ClaimFailure::NeedsOperator)) => {
                    backoff(SLOW_POLL)
                }
                Event::Input(Input::Failed(true) | Input::ClaimFailed(_)) => backoff(POLL),
                Event::Input(_) | Event::Polled(_) => return None,
            };
            Some(time.after(ms(pause)))
        });
        pauses.unwrap_or_default()
    }

    /// R13: how many claims in a row failed before the one at this place, and until when none follows it.
    fn failed_claim(&self, place: usize) -> Option<(u32, Moment)> {
        let (time, Event::Input(Input::ClaimFailed(failure))) = &self.events[place] else { return None };
        let is_end = |event: &Event| matches!(event, Event::Input(Input::Refused(_)));
        let earlier = self.events[..place].iter().rposition(|(_, event)| is_end(event)).map_or(0, |end| end + 1);
        let last = (earlier..place).rev().find_map(|place| self.failed_claim(place));
        // After a long pause the failure has another cause.
        let row = last.filter(|(_, until)| *time < until.after(ms(SLOW_POLL))).map_or(0, |(row, _)| row + 1);
        let (first, most) = match failure {
            ClaimFailure::NoResponse => (POLL / 4, POLL),
            ClaimFailure::Throttled | ClaimFailure::NeedsOperator => (POLL / 4, SLOW_POLL),
            ClaimFailure::NotSealed => (3 * POLL, SLOW_POLL),
        };
        Some((row, time.after(ms((first << row).min(most)))))
    }

    /// When it may claim a free record, since other candidates go first.
    fn claims_from(&self, now: Moment) -> Moment {
        let last = |wanted: fn(&Event) -> bool| self.events.iter().rev().find(|(_, event)| wanted(event));
        if let Some((_, Event::Input(Input::Paused(true)))) =
            last(|event| matches!(event, Event::Input(Input::Paused(_))))
        {
            return Moment::NEVER;
        }
        let failed = (0..self.events.len()).rev().find_map(|place| self.failed_claim(place));
        let polled = self.events.iter().rev().filter_map(|(time, event)| match event {
            Event::Polled(verdict) => Some((*time, verdict)),
            _ => None,
        });
        let free = polled.take_while(|(_, verdict)| matches!(verdict, Verdict::Free { .. })).last();
        let ClaimBackoff { not_before, delay, yield_until, last_fencing_token } = self.claim_backoff;
        let others_led = self.known.next_fencing_token() > last_fencing_token + 1;
        let yields_until = if others_led { Moment::default() } else { yield_until };
        let since = free.map_or(now, |(since, _)| since);
        since.after(delay).max(failed.map_or(Moment::default(), |f| f.1)).max(not_before).max(yields_until)
    }

    /// What the rules demand now.
    fn wanted(&mut self, now: Moment) -> Next {
        let verdict = self.verdict(now);
        self.events.push((now, Event::Polled(verdict.clone())));
        let (reads_from, claims_from) = (self.reads_from(), self.claims_from(now));
        let (may_read, may_claim) = (now >= reads_from, now >= claims_from);
        let token = self.known.next_fencing_token();
        let by = if self.is_doubtful() { Consistency::Strong } else { Consistency::Eventual };
        match verdict {
            Verdict::Free { expected } if may_claim && self.failures(self.events.len()) == 0 => {
                Next::Claim(claimable(expected, token))
            }
            Verdict::Unknown if self.creates && may_claim && may_read => Next::Claim(claimable(None, token)),
            _ if may_read => Next::Read(by),
            // A waiting candidate wakes for the first thing that it may do.
            Verdict::Free { .. } if !may_claim => Next::Wait(reads_from.min(claims_from)),
            Verdict::HeldUntil(until) => Next::Wait(reads_from.min(until)),
            _ => Next::Wait(reads_from),
        }
    }

    /// Compares the candidate with the rules, now and at later times without another input.
    fn check(&mut self) {
        for pause in [1, 125, 250, 500, POLL, 3 * POLL, SLOW_POLL - 8, SLOW_POLL, 2 * SLOW_POLL] {
            let (mut later, now) = (self.clone(), self.now.after(ms(pause)));
            let next = later.candidate.next(&later.known, now);
            assert_eq!(next, later.wanted(now), "{pause} ms after {:?}", self.events);
        }
        let next = self.candidate.next(&self.known, self.now);
        assert_eq!(next, self.wanted(self.now), "after {:?}", self.events);
    }
}

/// R13, and which candidate goes first.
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

/// R13: each refusal shows a record that is free again.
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
