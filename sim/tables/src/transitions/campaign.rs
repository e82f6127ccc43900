//! The steps of a [`Campaign`] after each input, especially after the inputs that the simulator never produces.

mod passing_on;
mod yielding;

use super::*;
use crate::client::{Failed, LOCK, Memory, policy, version_at};
use crate::timing::Timing;

/// A short name for the steps that a campaign asks its driver to do.
type Do = CampaignStep<Failed>;

const DENIED: Failed = Failed { class: ClaimFailure::NeedsOperator, is_rejection: true };
const THROTTLED: Failed = Failed { class: ClaimFailure::Throttled, is_rejection: true };
/// The poll interval.
const POLL: u64 = 1_000;

/// One lock client, with a clock that the test sets.
#[derive(Default)]
struct Process {
    memory: Memory,
    now: u64,
    is_closing: bool,
}

/// The policy of a campaign for a lock.
fn lock(wait: WaitPolicy, goal: LockGoal) -> CampaignPolicy {
    CampaignPolicy { wait, refresh: Some(ms(POLL)), ..policy(Timing::default(), timing(), Goal::Lock(goal)) }
}

/// The policy of a candidate in an election.
fn election() -> CampaignPolicy {
    let claim_backoff = ClaimBackoff::default();
    let goal = Goal::Election { names: None, claim_backoff, polled_every: None, may_lead: true };
    CampaignPolicy { goal, ..lock(WaitPolicy::Unlimited, LOCK) }
}

/// The policy of a caller that waits for a lock until `end`.
fn until(end: u64) -> CampaignPolicy {
    lock(WaitPolicy::Until(at(end)), LOCK)
}

impl Process {
    fn client(&mut self) -> Client<'_, Failed> {
        Client { is_closing: self.is_closing, ..self.memory.client(at(self.now), &1.0) }
    }

    fn begin(&mut self, policy: CampaignPolicy) -> Campaign<Failed> {
        Campaign::new(policy, &mut self.client())
    }

    fn step(&mut self, campaign: &mut Campaign<Failed>) -> Do {
        campaign.step(&mut self.client(), Conditions::CLEAR)
    }

    /// Asserts that the campaign's next step is a read, and gives that read the result `seen`.
    fn expect_read(&mut self, campaign: &mut Campaign<Failed>, seen: ReadResult) {
        let Do::Read { consistency, .. } = self.step(campaign) else { panic!("no read: {campaign:?}") };
        self.memory.read_succeeded(campaign, seen, (SentAt(at(self.now)), consistency), at(self.now), 1.0);
    }

    /// Begins a campaign, and gives its first read the result `seen`.
    fn after_read(&mut self, policy: CampaignPolicy, seen: ReadResult) -> Campaign<Failed> {
        let mut campaign = self.begin(policy);
        self.expect_read(&mut campaign, seen);
        campaign
    }

    /// Asserts that the campaign's next step is a claim, and sends that claim with the version `c`.
    fn expect_claim(&mut self, campaign: &mut Campaign<Failed>) -> Holder {
        let Do::Claim { mut holder, .. } = self.step(campaign) else { panic!("no claim: {campaign:?}") };
        holder.begin(SentAt(at(self.now)), version("c"));
        *holder
    }

    fn step_claim(&mut self, campaign: &mut Campaign<Failed>, holder: &mut Holder) -> ClaimStep<Failed> {
        campaign.step_claim(holder, ObserveOutcome::Changed, &mut self.client())
    }

    /// Reports to the holder and to the campaign that the claim with the version `c` has failed with `error`.
    fn claim_fails(&mut self, campaign: &mut Campaign<Failed>, holder: &mut Holder, error: Failed) {
        if error.is_rejection {
            holder.on_rejection(&version("c"), at(self.now), 1.0);
        } else {
            holder.on_response(&version("c"), &Response::Unknown, at(self.now), 1.0);
        }
        campaign.claim_failed(error, holder, &mut self.client());
    }

    /// Takes the tickets of the callers that have been woken since the last call.
    fn woken(&mut self) -> Vec<Option<Ticket>> {
        self.memory.all_keys.tickets.woken().map(Some).collect()
    }
}

fn is_read(step: &Do, wanted: Consistency) -> bool {
    matches!(step, Do::Read { consistency, .. } if *consistency == wanted)
}

#[test]
fn try_reads_once_for_one_operation_and_does_not_wait() {
    let mut process = Process::default();
    let mut campaign = process.begin(lock(WaitPolicy::Try, LOCK));
    assert_eq!(process.step(&mut campaign), Do::Read { consistency: Consistency::Strong, within: Some(ms(A)) });
    process.expect_read(&mut campaign, record("a"));
    assert_eq!(process.step(&mut campaign), Do::Held);
}

#[test]
fn throttled_try_is_repeated_less_and_less_often_for_half_an_operation() {
    let mut process = Process::default();
    let mut campaign = process.begin(lock(WaitPolicy::Try, LOCK));
    let mut reads = Vec::new();
    let answer = loop {
        match process.step(&mut campaign) {
            Do::Read { .. } => {
                reads.push(process.now);
                campaign.read_failed(THROTTLED, &mut process.client());
            }
            Do::Wait(Some(until)) => process.now = until.nanos() / 1_000_000,
            answer => break answer,
        }
    };
    assert_eq!((reads, answer), (vec![0, 50, 150, 350, 750], Do::Fail(Failure::Request(THROTTLED))));
}

#[test]
fn try_claims_again_only_if_its_claim_was_throttled_and_left_nothing_behind() {
    let uncertain = Failed { is_rejection: false, ..THROTTLED };
    for (error, claims_again) in [(THROTTLED, true), (uncertain, false), (DENIED, false), (Failed::NO_RESPONSE, false)]
    {
        let mut process = Process::default();
        let mut campaign = process.after_read(lock(WaitPolicy::Try, LOCK), released("a"));
        let mut holder = process.expect_claim(&mut campaign);
        process.claim_fails(&mut campaign, &mut holder, error);
        let [_, step] = [(); 2].map(|()| process.step_claim(&mut campaign, &mut holder));
        if claims_again {
            assert_eq!((step, process.step(&mut campaign)), (ClaimStep::TryAgain, Do::Wait(Some(at(50)))));
            process.now = 50;
            process.expect_claim(&mut campaign);
        } else {
            assert_eq!(step, ClaimStep::Fail(Failure::Request(error)));
        }
    }
}

#[test]
fn wait_that_is_over_names_its_true_cause() {
    let cause = |prepare: fn(&mut Process, &mut Campaign<Failed>)| {
        let mut process = Process::default();
        let mut campaign = process.begin(CampaignPolicy { fencing: FencingTokenSource::FenceRecord, ..until(500) });
        prepare(&mut process, &mut campaign);
        process.now = 500;
        process.step(&mut campaign)
    };
    assert_eq!(cause(|process, campaign| process.expect_read(campaign, record("a"))), Do::Fail(Failure::NotFree));
    assert_eq!(cause(|process, campaign| _ = process.step(campaign)), Do::Fail(Failure::TooSlow), "no response");
    let failed = cause(|process, campaign| campaign.read_failed(THROTTLED, &mut process.client()));
    assert_eq!(failed, Do::Fail(Failure::Request(THROTTLED)));
    let unprepared = cause(|process, campaign| {
        process.expect_read(campaign, released("a"));
        assert_eq!(process.step(campaign), Do::ReadFence);
    });
    assert_eq!(unprepared, Do::Fail(Failure::TooSlow));
}

#[test]
fn error_that_needs_an_operator_ends_only_the_wait_for_a_lock() {
    let next = |policy| {
        let mut process = Process::default();
        let mut campaign = process.begin(policy);
        campaign.read_failed(DENIED, &mut process.client());
        process.step(&mut campaign)
    };
    assert_eq!(next(lock(WaitPolicy::Unlimited, LOCK)), Do::Fail(Failure::Request(DENIED)));
    assert_eq!(next(election()), Do::Wait(Some(at(POLL / 4))));
}

#[test]
fn shutdown_ends_every_wait() {
    for policy in [election(), until(500), lock(WaitPolicy::Try, LOCK)] {
        let mut process = Process::default();
        let mut campaign = process.after_read(policy, released("a"));
        process.is_closing = true;
        assert_eq!(process.step(&mut campaign), Do::Fail(Failure::ShutDown));
    }
}

#[test]
fn silent_holder_extends_a_try_until_the_takeover() {
    let mut process = Process::default();
    let mut campaign =
        process.after_read(lock(WaitPolicy::Try, LockGoal { takeover: Takeover::IfDead, ..LOCK }), record("a"));
    assert_eq!((process.step(&mut campaign), campaign.deadline()), (Do::Wait(Some(at(POLL))), Some(at(L + V))));
    process.now = L - 1;
    process.expect_read(&mut campaign, record("a"));
    assert_eq!(process.step(&mut campaign), Do::Wait(Some(at(L))));
    process.now = L;
    assert!(matches!(process.step(&mut campaign), Do::Claim { expected, .. } if expected == Some(version("a"))));
}

#[test]
fn sign_of_life_restores_the_own_end_of_a_wait() {
    let watching = LockGoal { takeover: Takeover::IfDead, ..LOCK };
    for life in [record("b"), released("b")] {
        let mut process = Process::default();
        let mut campaign = process.after_read(lock(WaitPolicy::Try, watching), record("a"));
        process.step(&mut campaign);
        process.now = POLL;
        process.expect_read(&mut campaign, life);
        assert_eq!(process.step(&mut campaign), Do::Held, "a try does not repeat the work that it found in progress");
    }
    let mut process = Process::default();
    let mut campaign = process.after_read(lock(WaitPolicy::Until(at(3_000)), watching), record("a"));
    process.step(&mut campaign);
    process.now = POLL;
    process.expect_read(&mut campaign, record("b"));
    assert_eq!((process.step(&mut campaign), campaign.deadline()), (Do::Wait(Some(at(2 * POLL))), Some(at(3_000))));
}

#[test]
fn queue_wakes_one_caller_after_the_other() {
    let mut process = Process::default();
    let [mut first, mut second, mut third] = [(); 3].map(|()| process.begin(until(60_000)));
    assert_eq!(process.woken(), [first.ticket(); 2], "the first one looks for those that have a limit");
    assert_eq!((process.step(&mut third), process.step(&mut second)), (Do::Wait(None), Do::Wait(None)));
    process.expect_read(&mut first, record("a"));
    assert_eq!(process.woken(), [], "a read wakes nobody who only waits for a turn");
    second.leave(&mut process.client());
    assert_eq!(process.woken(), []);
    first.leave(&mut process.client());
    assert_eq!(process.woken(), [third.ticket()]);
    assert!(is_read(&process.step(&mut third), Consistency::Eventual));
}

#[test]
fn first_waiter_sleeps_through_a_short_hold_of_its_own_client() {
    let mut process = Process::default();
    process.memory.set_held(Some(at(0)));
    let mut campaign = process.begin(until(60_000));
    assert_eq!(process.step(&mut campaign), Do::Wait(Some(at(POLL))));
    process.now = POLL;
    assert!(is_read(&process.step(&mut campaign), Consistency::Eventual), "that lease may expire too");
    process.memory.set_held(None);
    assert_eq!(process.woken(), [campaign.ticket()]);
}

#[test]
fn caller_behind_learns_from_the_first_why_its_time_was_not_enough() {
    let cause = |first_meets: fn(&mut Process, &mut Campaign<Failed>)| {
        let mut process = Process::default();
        let (mut first, mut behind) = (process.begin(until(60_000)), process.begin(until(500)));
        process.step(&mut behind);
        first_meets(&mut process, &mut first);
        process.now = 500;
        process.step(&mut behind)
    };
    assert_eq!(cause(|process, first| process.expect_read(first, record("a"))), Do::Fail(Failure::NotFree));
    assert_eq!(cause(|_, _| {}), Do::Fail(Failure::TooSlow));
    let throttled = cause(|process, first| first.read_failed(THROTTLED, &mut process.client()));
    assert_eq!(throttled, Do::Fail(Failure::Request(THROTTLED)));
    let denied = cause(|process, first| first.read_failed(DENIED, &mut process.client()));
    assert_eq!(denied, Do::Fail(Failure::TooSlow), "that error may be about the settings of the first caller");
}

#[test]
fn caller_behind_watches_a_silent_holder_through_the_reads_of_the_first() {
    let mut process = Process::default();
    let mut first = process.begin(until(60_000));
    let mut behind = process.begin(lock(WaitPolicy::Until(at(500)), LockGoal { takeover: Takeover::IfDead, ..LOCK }));
    assert_eq!(process.woken(), [first.ticket()]);
    assert_eq!((process.step(&mut behind), behind.deadline()), (Do::Wait(None), Some(at(500))));
    process.expect_read(&mut first, record("a"));
    assert_eq!(process.woken(), [behind.ticket()]);
    assert_eq!((process.step(&mut behind), behind.deadline()), (Do::Wait(None), Some(at(L + V))));
    process.now = POLL;
    process.expect_read(&mut first, record("b"));
    assert_eq!((process.woken(), process.step(&mut behind)), (vec![behind.ticket()], Do::Held));
}

#[test]
fn only_a_reentrant_caller_shares_a_lock_of_its_client() {
    for (reentry, shares) in [(Reentry::Allowed, true), (Reentry::Refused, false)] {
        let mut process = Process::default();
        let mut campaign = process.begin(lock(WaitPolicy::Unlimited, LockGoal { reentry, ..LOCK }));
        let step = campaign.step(&mut process.client(), Conditions { can_reenter: true, ..Conditions::CLEAR });
        assert_eq!(step == Do::Reenter, shares);
    }
}

#[test]
fn absence_is_confirmed_before_a_caller_that_creates_nothing_fails() {
    let mut process = Process::default();
    process.after_read(lock(WaitPolicy::Try, LOCK), ReadResult::Absent);
    let mut campaign = process.begin(lock(WaitPolicy::Unlimited, LockGoal { creation: Creation::Refused, ..LOCK }));
    assert!(is_read(&process.step(&mut campaign), Consistency::Strong));
    process.expect_read(&mut campaign, ReadResult::Absent);
    assert_eq!(process.step(&mut campaign), Do::Fail(Failure::NoRecord));
}

#[test]
fn free_record_is_not_claimed_while_anything_stands_in_the_way() {
    let obstructed = Do::Obstructed(Failure::Request(DENIED));
    let strong_read = Do::Read { consistency: Consistency::Strong, within: None };
    let cases = [
        (Conditions { table: Table::Unchecked, ..Conditions::CLEAR }, Do::CheckTable { is_try: false }),
        (Conditions { table: Table::Unusable(DENIED), ..Conditions::CLEAR }, obstructed.clone()),
        (Conditions { collision: Some(DENIED), ..Conditions::CLEAR }, obstructed.clone()),
        (Conditions { no_fencing_token: Some(DENIED), ..Conditions::CLEAR }, obstructed),
        (Conditions { lacks_attributes: true, ..Conditions::CLEAR }, strong_read),
    ];
    for (conditions, expected) in cases {
        let mut process = Process::default();
        let mut campaign = process.after_read(election(), released("a"));
        assert_eq!(campaign.step(&mut process.client(), conditions), expected);
    }
}

#[test]
fn obstacle_fails_a_lock_and_slows_an_election_down() {
    let next = |policy| {
        let mut process = Process::default();
        process.memory.key.may_claim = true;
        let mut campaign = process.after_read(policy, released("a"));
        campaign.step(&mut process.client(), Conditions { table: Table::Unusable(DENIED), ..Conditions::CLEAR });
        process.step(&mut campaign)
    };
    assert_eq!(next(until(60_000)), Do::Fail(Failure::Request(DENIED)));
    assert_eq!(next(election()), Do::Wait(Some(at(10 * POLL))));
}

#[test]
fn token_of_a_claim_is_above_both_records_and_never_above_the_largest() {
    let claim = |token, seen| {
        let mut process = Process::default();
        let free = ReadResult::Record(ObservedRecord { released: true, fencing_token: Some(token), ..observed("a") });
        let mut campaign =
            process.after_read(CampaignPolicy { fencing: FencingTokenSource::FenceRecord, ..election() }, free);
        assert_eq!(process.step(&mut campaign), Do::ReadFence);
        campaign.fence_read_succeeded(seen);
        match process.step(&mut campaign) {
            Do::Claim { holder, .. } => Ok(holder.fencing_token()),
            other => Err(other),
        }
    };
    assert_eq!([claim(4, None), claim(4, Some(2)), claim(4, Some(9))], [Ok(5), Ok(5), Ok(10)]);
    assert_eq!(claim(MAX_FENCING_TOKEN - 1, Some(MAX_FENCING_TOKEN - 1)), Ok(MAX_FENCING_TOKEN));
    assert_eq!(claim(MAX_FENCING_TOKEN, None), Err(Do::Obstructed(Failure::Exhausted { in_fence_record: false })));
    assert_eq!(claim(4, Some(MAX_FENCING_TOKEN)), Err(Do::Obstructed(Failure::Exhausted { in_fence_record: true })));
}

#[test]
fn follower_probes_its_permission_rarely_and_until_it_is_known() {
    let mut process = Process::default();
    let mut campaign = process.after_read(election(), record("a"));
    assert_eq!(process.step(&mut campaign), Do::Probe(at(POLL)));
    assert_eq!(process.step(&mut campaign), Do::Wait(Some(at(POLL))));
    process.now = 10 * POLL - 1;
    process.expect_read(&mut campaign, record("b"));
    assert!(matches!(process.step(&mut campaign), Do::Wait(_)));
    process.now += 1;
    assert!(matches!(process.step(&mut campaign), Do::Probe(_)));
    campaign.probe_succeeded(&mut process.client());
    let mut next = process.after_read(election(), record("b"));
    assert!(matches!(process.step(&mut next), Do::Wait(_)));
}

const DENIED_WRITES: Conditions<Failed> = Conditions { write_access: WriteAccess::Denied, ..Conditions::CLEAR };

#[test]
fn denial_makes_a_follower_probe_again_but_no_more_often() {
    let mut process = Process::default();
    let mut campaign = process.after_read(election(), record("a"));
    campaign.probe_succeeded(&mut process.client());
    assert_eq!(process.step(&mut campaign), Do::Wait(Some(at(POLL))));

    assert_eq!(campaign.step(&mut process.client(), DENIED_WRITES), Do::Probe(at(POLL)));
    assert_eq!(campaign.step(&mut process.client(), DENIED_WRITES), Do::Wait(Some(at(POLL))));
}

#[test]
fn failing_writes_make_only_a_paused_candidate_probe() {
    for (is_paused, expected) in [(false, Do::Wait(Some(at(POLL)))), (true, Do::Probe(at(POLL)))] {
        let mut process = Process::default();
        let mut campaign = process.after_read(election(), record("a"));
        campaign.probe_succeeded(&mut process.client());

        let conditions = Conditions { is_paused, write_access: WriteAccess::Failing, ..Conditions::CLEAR };
        assert_eq!(campaign.step(&mut process.client(), conditions), expected, "paused: {is_paused}");
    }
}

#[test]
fn denial_makes_no_waiter_for_a_lock_probe() {
    let mut process = Process::default();
    let mut campaign = process.after_read(lock(WaitPolicy::Unlimited, LOCK), record("a"));

    let step = campaign.step(&mut process.client(), DENIED_WRITES);
    assert!(matches!(step, Do::Wait(_)), "{step:?}");
}

#[test]
fn lease_is_handed_out_only_with_a_seal_and_while_it_is_valid() {
    for (sealed, after, expected) in [
        (Ok(()), V - 1, ClaimStep::HandOut),
        (Ok(()), V, ClaimStep::TakeBack(TakeBackReason::CutShort)),
        (Err(THROTTLED), 0, ClaimStep::TakeBack(TakeBackReason::NotSealed)),
    ] {
        let mut process = Process::default();
        let mut campaign = process
            .after_read(CampaignPolicy { fencing: FencingTokenSource::FenceRecord, ..election() }, released("a"));
        process.step(&mut campaign);
        campaign.fence_read_succeeded(Some(4));
        let mut holder = process.expect_claim(&mut campaign);
        holder.on_response(&version("c"), &Response::Applied, at(0), 0.0);
        assert_eq!(process.step_claim(&mut campaign, &mut holder), ClaimStep::Seal { seen: Some(4) });
        assert_eq!(process.step_claim(&mut campaign, &mut holder), ClaimStep::Drive);
        process.now = after;
        campaign.sealed(sealed, &mut process.client());
        assert_eq!(process.step_claim(&mut campaign, &mut holder), expected);
    }
}

#[test]
fn claim_is_released_unless_the_store_has_rejected_it() {
    let unanswered = Failed { is_rejection: false, ..DENIED };
    for (error, phase) in [(DENIED, Phase::Ended(ReleaseOutcome::Expired)), (unanswered, Phase::Releasing)] {
        let mut process = Process::default();
        let mut campaign = process.after_read(election(), released("a"));
        let mut holder = process.expect_claim(&mut campaign);
        process.claim_fails(&mut campaign, &mut holder, error);
        assert_eq!(process.step_claim(&mut campaign, &mut holder), ClaimStep::TakeBack(TakeBackReason::Failed));
        assert_eq!(holder.phase(), phase);
    }
}

#[test]
fn caller_is_answered_in_time_while_its_claim_is_still_taken_back() {
    let mut process = Process::default();
    let mut campaign = process.after_read(until(500), released("a"));
    let mut holder = process.expect_claim(&mut campaign);
    assert_eq!(process.step_claim(&mut campaign, &mut holder), ClaimStep::Drive);
    process.now = 500;
    let steps = [(); 3].map(|()| process.step_claim(&mut campaign, &mut holder));
    assert_eq!(
        steps,
        [ClaimStep::TakeBack(TakeBackReason::CutShort), ClaimStep::Fail(Failure::TooSlow), ClaimStep::Finish]
    );
    holder.begin(SentAt(at(500)), version("r"));
    holder.on_response(&version("r"), &Response::Applied, at(500), 0.0);
    assert_eq!(process.step_claim(&mut campaign, &mut holder), ClaimStep::Over);
}

#[test]
fn claim_of_a_caller_that_has_gone_is_never_handed_out() {
    let mut process = Process::default();
    let mut campaign = process.after_read(election(), released("a"));
    let mut holder = process.expect_claim(&mut campaign);
    campaign.withdraw();
    holder.on_response(&version("c"), &Response::Applied, at(0), 0.0);
    let steps = [(); 2].map(|()| process.step_claim(&mut campaign, &mut holder));
    assert_eq!(
        (steps, holder.phase()),
        ([ClaimStep::TakeBack(TakeBackReason::CutShort), ClaimStep::Finish], Phase::Releasing)
    );
}

/// A holder has died, and a new process tries for its lock once per second for 100 s. Returns how many of those tries
/// report the lock as held. The holder's wall clock was `clock_error` ms ahead.
fn refusals_of_a_dead_holder(clock_error: i64) -> usize {
    const DIED_AT: u64 = 1_800_000_000_000;
    let last_version = version_at(ms(DIED_AT.saturating_add_signed(clock_error)), 1);

    let mut refusals = 0;
    for second in 0..100 {
        let mut process = Process::default();
        let policy = lock(WaitPolicy::Try, LockGoal { takeover: Takeover::IfStale, ..LOCK });
        let mut campaign = process.after_read(policy, record(last_version.as_str()));

        let conditions = Conditions { wall: ms(DIED_AT + second * 1_000), ..Conditions::CLEAR };
        let step = campaign.step(&mut process.client(), conditions);
        if step == Do::Held {
            refusals += 1;
            continue;
        }

        // R2: the try watches the record for a whole lease before it claims, whatever time the version contains.
        process.now = L - 1;
        process.expect_read(&mut campaign, record(last_version.as_str()));
        let step_before_lease_end = process.step(&mut campaign);
        assert_eq!(step_before_lease_end, Do::Wait(Some(at(L))));

        process.now = L;
        let step_at_lease_end = process.step(&mut campaign);
        assert!(matches!(step_at_lease_end, Do::Claim { .. }));
    }
    refusals
}

#[test]
fn wall_clock_delays_a_takeover_by_two_leases_at_most_and_never_hastens_it() {
    assert_eq!(refusals_of_a_dead_holder(0), 10);
    for error in (0..41).flat_map(|bit| [1_i64 << bit, -(1 << bit)]) {
        assert!(refusals_of_a_dead_holder(error) <= 20, "{error} ms");
    }
}
