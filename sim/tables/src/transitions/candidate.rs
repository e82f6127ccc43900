//! When a [`Candidate`] reads, waits and claims.

use super::follower::observation;
use super::*;

#[test]
fn claim_backoff_lets_other_candidates_go_first() {
    let (poll, claim) = (1_000, Next::Claim(claimable(Some(version("x")), 5)));
    let candidate = |claim_backoff| {
        let candidate = Candidate::new(ms(poll), Absence::WaitsOutLease, false);
        candidate.with_claim_backoff(claim_backoff)
    };
    let held = || observation(&[(100, record("x"))]);
    let free = observation(&[(100, released("x"))]);
    let read = Next::Read(Consistency::Eventual);

    // `delay` counts from when this campaign first saw the record free. The candidate keeps reading meanwhile.
    let mut delayed = candidate(ClaimBackoff { delay: ms(2_500), ..ClaimBackoff::default() });
    assert_eq!(delayed.next(&free, at(200)), read);
    delayed.read_succeeded(&free, SentAt(at(210)), at(210));
    assert_eq!(delayed.next(&free, at(300)), Next::Wait(at(210 + poll)));
    assert_eq!(delayed.next(&free, at(210 + poll)), read);
    delayed.read_succeeded(&free, SentAt(at(2_300)), at(2_300));
    assert_eq!(delayed.next(&free, at(2_300)), Next::Wait(at(200 + 2_500)), "the delay has its own timer");
    assert_eq!(delayed.next(&free, at(200 + 2_500)), claim);

    // Another candidate has claimed the record. The delay starts again when the record is free again.
    assert!(!matches!(delayed.next(&held(), at(3_000)), Next::Claim(_)));
    assert_ne!(delayed.next(&held(), at(100 + L)), claim, "the expired record is free only from here on");
    assert_eq!(delayed.next(&held(), at(100 + L + 2_500)), claim);

    // `not_before` is a fixed moment, which reads do not change.
    let mut later = candidate(ClaimBackoff { not_before: at(5_000), ..ClaimBackoff::default() });
    later.read_succeeded(&free, SentAt(at(4_500)), at(4_500));
    assert_eq!(later.next(&free, at(4_600)), Next::Wait(at(5_000)));
    assert_eq!(later.next(&free, at(5_000)), claim);

    // `yield_until` applies only until a higher fencing token shows that another candidate has led.
    let yielding = || candidate(ClaimBackoff { yield_until: at(L), last_fencing_token: 4, ..ClaimBackoff::default() });
    let mut alone = yielding();
    assert_eq!(alone.next(&free, at(200)), read);
    assert_eq!(alone.next(&free, at(L)), claim, "no other candidate has led");
    assert_eq!(yielding().next(&free, at(L)), claim, "another campaign does not restart the wait");
    let mut yielding = yielding();
    assert_eq!(yielding.next(&free, at(200)), read);
    yielding.next(&held(), at(300));
    assert_eq!(yielding.next(&free, at(400)), read, "a stale read showed the term that was handed off");
    let other = ReadResult::Record(ObservedRecord { fencing_token: Some(5), ..observed("y") });
    yielding.next(&observation(&[(450, other)]), at(500));
    assert_eq!(yielding.next(&free, at(600)), claim, "another candidate has led");

    // A paused candidate reads, and claims nothing.
    let mut paused = candidate(ClaimBackoff::default());
    paused.set_paused(true);
    assert_eq!(paused.next(&free, at(200)), read);
    paused.read_succeeded(&free, SentAt(at(200)), at(200));
    assert_eq!(paused.next(&free, at(300)), Next::Wait(at(200 + poll)));
    paused.set_paused(false);
    assert_eq!(paused.next(&free, at(300)), claim);

    // The backoff also delays a candidate that would create the record without reading it first.
    let creating = || Candidate::new(ms(poll), Absence::Free, true);
    let mut delayed = creating().with_claim_backoff(ClaimBackoff { delay: ms(10), ..ClaimBackoff::default() });
    assert_eq!(delayed.next(&Observation::default(), at(0)), read);
}

#[test]
fn candidate_reads_waits_and_claims_on_schedule() {
    let poll = 1_000;
    let candidate = || Candidate::new(ms(poll), Absence::WaitsOutLease, false);
    let held = || observation(&[(100, record("x"))]);
    let claim = |name: &str| Next::Claim(claimable(Some(version(name)), 5));

    // The first request is a read, unless the candidate expects that there is no record.
    let unknown = Observation::default();
    assert_eq!(candidate().next(&unknown, at(0)), Next::Read(Consistency::Eventual));
    let mut creating = Candidate::new(ms(poll), Absence::Free, true);
    assert_eq!(creating.next(&unknown, at(0)), Next::Claim(claimable(None, 1)), "it claims before it reads");

    // The candidate polls a held record, and claims it when the lease is over.
    let mut polled = candidate();
    polled.read_succeeded(&held(), SentAt(at(100)), at(100));
    assert_eq!(polled.next(&held(), at(200)), Next::Wait(at(100 + poll)));
    assert_eq!(polled.next(&held(), at(100 + poll)), Next::Read(Consistency::Eventual));
    polled.read_succeeded(&held(), SentAt(at(L - 200)), at(L - 200));
    assert_eq!(polled.next(&held(), at(L - 100)), Next::Wait(at(100 + L)), "the end of the lease has its own timer");
    assert_eq!(polled.next(&held(), at(100 + L)), claim("x"));

    // If a refusal shows a new version that is free, the candidate claims again at once. If it shows nothing new, the
    // candidate waits for a poll interval and reads first.
    let free = observation(&[(100, released("x"))]);
    let mut refused = candidate();
    refused.refused(ObserveOutcome::Changed, at(500));
    assert_eq!(refused.next(&free, at(500)), claim("x"));
    refused.refused(ObserveOutcome::Same, at(500));
    assert_eq!(refused.next(&free, at(500)), Next::Wait(at(500 + poll)), "no tight loop");
    assert_eq!(refused.next(&free, at(500 + poll)), Next::Read(Consistency::Eventual), "it is read first");
    refused.read_succeeded(&free, SentAt(at(510 + poll)), at(510 + poll));
    assert_eq!(refused.next(&free, at(510 + poll)), claim("x"));

    // After a failure, the pause is a quarter of the poll interval, and doubles up to a whole poll interval. If only an
    // operator can help, it doubles up to ten poll intervals.
    let mut failed = candidate();
    for expected in [250, 500, 1_000, 1_000] {
        failed.failed(true, at(0), 1.0);
        assert_eq!(failed.next(&unknown, at(0)), Next::Wait(at(expected)));
        assert_eq!(failed.next(&free, at(0)), Next::Wait(at(expected)), "even when it is free");
        assert_eq!(failed.next(&free, at(expected)), Next::Read(Consistency::Eventual), "the next request is a read");
    }
    for _ in 0..10 {
        failed.failed(false, at(0), 1.0);
    }
    assert_eq!(failed.next(&unknown, at(0)), Next::Wait(at(10 * poll)));
    failed.read_succeeded(&free, SentAt(at(0)), at(0));
    assert_eq!(failed.next(&free, at(0)), claim("x"), "a read that succeeds resets it");

    // A malformed record is never taken over, so the candidate reads it ten times less often.
    let blocked = observation(&[(100, ReadResult::Malformed)]);
    let mut slow = candidate();
    slow.read_succeeded(&blocked, SentAt(at(100)), at(100));
    assert_eq!(slow.next(&blocked, at(200)), Next::Wait(at(100 + 10 * poll)));
    assert_eq!(slow.next(&blocked, at(100 + 10 * poll)), Next::Read(Consistency::Eventual));
}

/// After a voluntary end, the former leader claims again only when all other candidates have had time to read the
/// record. If its work has failed, it also backs off.
#[test]
fn claim_backoff_follows_from_last_term() {
    // Other candidates read after each heartbeat, so the former leader yields for one to two heartbeat periods. After
    // repeated failures of its work they read more often, so it yields for less time.
    for (reason, failures, jitter, yields, pause) in [
        (EndReason::Resigned, 0, 0.0, H, 0),
        (EndReason::Resigned, 0, 1.0, 2 * H, 0),
        (EndReason::MaxTerm, 0, 0.0, H, 0),
        (EndReason::HandedOff, 0, 0.5, H + H / 2, 0),
        (EndReason::WorkFailed, 1, 0.0, H, 1_000),
        (EndReason::WorkFailed, 3, 0.0, 500, 4_000),
        (EndReason::WorkFailed, 6, 0.0, 500, 32_000),
        (EndReason::WorkFailed, 6, 1.0, 1_000, 64_000),
        (EndReason::WorkFailed, 7, 1.0, 1_000, 64_000),
        (EndReason::WorkFailed, 100, 1.0, 1_000, 64_000),
        // After a forced end, the former leader waits only if its work has failed or a handoff was requested.
        (EndReason::Deadline, 0, 1.0, 0, 0),
        (EndReason::Deadline, 1, 0.0, 0, 1_000),
        (EndReason::TakenOver, 3, 0.5, 0, 6_000),
    ] {
        for (handed_off, yields) in [(false, yields), (true, L)] {
            let last = EndedTerm { at: at(1_000), reason, fencing_token: 7, handed_off, failures: failed(failures, 0) };
            let backoff = ClaimBackoff::after_term(last, timing(), ms(1_000), jitter);
            let (not_before, yield_until) = (at(1_000 + pause), at(1_000 + yields));
            let expected = ClaimBackoff { not_before, yield_until, last_fencing_token: 7, delay: Duration::ZERO };
            assert_eq!(backoff, expected, "{reason} {failures}");
        }
    }
}

/// The history of work that has failed this many `times`, each time after running for `ran` ms.
fn failed(times: u32, ran: u64) -> WorkFailures {
    let mut failures = WorkFailures::default();
    for _ in 0..times {
        failures = failures.after_failure(ms(ran), ms(1_000));
    }
    failures
}

#[test]
fn pause_falls_without_a_jump_as_work_runs_longer() {
    let pauses: Vec<f64> = (0..6_000).map(|ran| failed(10, ran * 10).pause(1.0).as_secs_f64()).collect();
    assert_eq!([pauses[0], pauses[150], pauses[300], pauses[450], pauses[5_999]], [64.0, 16.0, 4.0, 1.0, 1.0]);
    for pair in pauses.windows(2) {
        assert!(pair[1] <= pair[0], "the pause rises: {pair:?}");
        assert!(pair[1] > 0.99 * pair[0], "the pause jumps: {pair:?}");
    }
    assert_eq!(failed(10, 0).after_failure(Duration::MAX, ms(1_000)).pause(1.0), ms(1_000));
}

#[test]
fn followers_are_asked_to_read_closely_only_after_a_failure_and_for_a_while() {
    assert_eq!(failed(0, 0).poll_request(ms(1_000), None), None);
    let closely = |afterwards| Some(PollRequest { every: ms(250), lasting: ms(128_000), afterwards });
    assert_eq!(failed(1, 0).poll_request(ms(1_000), None), closely(None));
    assert_eq!(failed(1, 0).poll_request(ms(1_000), Some(ms(500))), closely(Some(ms(500))));
    for (failures, usual) in [(0, ms(500)), (1, ms(100))] {
        let request = failed(failures, 0).poll_request(ms(1_000), Some(usual));
        assert_eq!(request, Some(PollRequest::for_the_whole_term(usual)));
    }
    let seen_within =
        [(1, 8_000), (2, 8_000), (2, 128_000)].map(|(times, ran)| failed(times, ran).seen_within(ms(1_000)));
    assert_eq!(seen_within, [None, Some(ms(500)), None]);
}
