//! What a follower's [`Observation`] concludes from the responses to its reads.

use super::*;

/// The results of reads, each with the time at which its response arrived.
type History = Vec<(u64, ReadResult)>;

/// The observation after strongly consistent reads with these results.
pub(super) fn observation(history: &[(u64, ReadResult)]) -> Observation {
    let mut known = Observation::default();
    for (time, seen) in history {
        observe(&mut known, *time, seen.clone(), Consistency::Strong);
    }
    known
}

/// Gives `known` the result of a read whose response arrives at `time`, 10 ms after its send.
pub(super) fn observe(
    known: &mut Observation,
    time: u64,
    seen: ReadResult,
    consistency: Consistency,
) -> ObserveOutcome {
    known.observe(seen, SentAt(at(time - 10)), ReceivedAt(at(time)), consistency)
}

fn verdict(known: &Observation, time: u64) -> Verdict {
    known.verdict(at(time), Absence::WaitsOutLease)
}

/// A held record with the version `x`, from this kind of `writer`.
fn written_by(writer: Writer) -> ReadResult {
    ReadResult::Record(ObservedRecord { writer, ..observed("x") })
}

#[test]
#[allow(clippy::too_many_lines, reason = "one table")]
fn observed_history_determines_when_lock_is_free() {
    let free = |name| Verdict::Free { expected: Some(version(name)) };
    let held = |time| Verdict::HeldUntil(at(time));
    let table: Vec<(&str, History, u64, Verdict)> = vec![
        ("never read", vec![], 99, Verdict::Unknown),
        ("absent from the start", vec![(100, ReadResult::Absent)], 100, Verdict::Free { expected: None }),
        ("held", vec![(100, record("x"))], 101, held(100 + L)),
        ("a millisecond before the end of its lease", vec![(100, record("x"))], 99 + L, held(100 + L)),
        ("unchanged for its lease", vec![(100, record("x"))], 100 + L, free("x")),
        (
            "unchanged, read again: the wait goes on",
            vec![(100, record("x")), (9_000, record("x"))],
            9_001,
            held(100 + L),
        ),
        ("renewed: the wait restarts", vec![(100, record("x")), (9_000, record("y"))], 9_001, held(9_000 + L)),
        ("released", vec![(100, released("x"))], 100, free("x")),
        ("released later, version unchanged", vec![(100, record("x")), (200, released("x"))], 200, free("x")),
        ("acquired again, version unchanged", vec![(100, released("x")), (200, record("x"))], 200, held(100 + L)),
        (
            "third-party client: a quarter more",
            vec![(100, written_by(Writer::ThirdParty))],
            100 + L,
            held(100 + L + L / 4),
        ),
        (
            "third-party client: a quarter more is enough",
            vec![(100, written_by(Writer::ThirdParty))],
            100 + L + L / 4,
            free("x"),
        ),
        (
            "newer format, however old",
            vec![(100, written_by(Writer::Newer))],
            100 * L,
            Verdict::Blocked(Obstacle::NewerFormat),
        ),
        ("malformed, however old", vec![(100, ReadResult::Malformed)], 100 * L, Verdict::Blocked(Obstacle::Malformed)),
        ("repaired", vec![(100, ReadResult::Malformed), (200, released("x"))], 200, free("x")),
        (
            "deleted while held: the lease has to pass",
            vec![(100, record("x")), (200, ReadResult::Absent)],
            300,
            held(100 + L),
        ),
        (
            "deleted while held, and the lease has passed",
            vec![(100, record("x")), (200, ReadResult::Absent)],
            100 + L,
            Verdict::Free { expected: None },
        ),
        (
            "deleted while a third-party client held it: that is a release",
            vec![(100, written_by(Writer::ThirdParty)), (200, ReadResult::Absent)],
            200,
            Verdict::Free { expected: None },
        ),
        (
            "damaged while held, then deleted: the lease has to pass",
            vec![(100, record("x")), (150, ReadResult::Malformed), (200, ReadResult::Absent)],
            300,
            held(100 + L),
        ),
        (
            "deleted after a release",
            vec![(100, released("x")), (200, ReadResult::Absent)],
            200,
            Verdict::Free { expected: None },
        ),
    ];
    for (name, seen, time, expected) in table {
        assert_eq!(verdict(&observation(&seen), time), expected, "{name}");
    }
    let gone = observation(&[(100, record("x")), (200, ReadResult::Absent)]);
    let deleted = gone.verdict(at(200), Absence::Free);
    assert_eq!(deleted, Verdict::Free { expected: None }, "where records are deleted on release, absent is free");
}

#[test]
fn stale_reads_do_not_change_observation() {
    use Consistency::{Eventual, Strong};
    let old = |name, token| ReadResult::Record(ObservedRecord { fencing_token: Some(token), ..observed(name) });
    let table: Vec<(&str, ReadResult, Consistency, ObserveOutcome)> = vec![
        ("the version before", old("a", 3), Eventual, ObserveOutcome::Stale),
        ("absent, but it was there", ReadResult::Absent, Eventual, ObserveOutcome::Stale),
        ("an unknown version with a lower token", old("c", 2), Eventual, ObserveOutcome::Stale),
        ("the same", old("b", 4), Eventual, ObserveOutcome::Same),
        ("the next", old("c", 4), Eventual, ObserveOutcome::Changed),
        ("absent, confirmed", ReadResult::Absent, Strong, ObserveOutcome::Changed),
        ("a lower token, confirmed", old("c", 2), Strong, ObserveOutcome::TokenRegressed { floor: 4, found: 2 }),
        ("the version before, confirmed: restored", old("a", 4), Strong, ObserveOutcome::Changed),
    ];
    for (name, seen, by, expected) in table {
        let mut known = observation(&[(100, old("a", 3)), (200, old("b", 4))]);
        assert_eq!(observe(&mut known, 300, seen.clone(), by), expected, "{name}");
        if expected == ObserveOutcome::Stale {
            assert_eq!(verdict(&known, 400), Verdict::HeldUntil(at(200 + L)), "{name}: the wait goes on");
            let next = Candidate::new(ms(1_000), Absence::WaitsOutLease, false).next(&known, at(400));
            assert_eq!(next, Next::Read(Strong), "{name}: one strong read decides");
        }
    }
    let mut known = observation(&[(100, record("a")), (200, record("b"))]);
    let early = known.observe(record("a"), SentAt(at(150)), ReceivedAt(at(300)), Strong);
    assert_eq!(early, ObserveOutcome::Stale, "a strong answer is as old as its request");
}

/// R6: the next fencing token is above all fencing tokens that were observed.
#[test]
fn next_token_exceeds_all_observed_tokens() {
    assert_eq!(Observation::default().next_fencing_token(), 1);
    assert_eq!(observation(&[(100, record("x"))]).next_fencing_token(), 5);
    let restored = ReadResult::Record(ObservedRecord { fencing_token: Some(2), ..observed("y") });
    assert_eq!(
        observation(&[(100, record("x")), (200, restored)]).next_fencing_token(),
        5,
        "a restored token does not lower the next one"
    );
    assert_eq!(observation(&[(100, record("x")), (200, ReadResult::Absent)]).next_fencing_token(), 5, "remembered");
    assert_eq!(
        observation(&[(100, written_by(Writer::ThirdParty))]).next_fencing_token(),
        5,
        "a third-party client does not lower the next one"
    );
    let forged =
        ReadResult::Record(ObservedRecord { fencing_token: Some(2), writer: Writer::ThirdParty, ..observed("y") });
    let mut known = observation(&[(100, record("x"))]);
    assert_eq!(
        observe(&mut known, 200, forged, Consistency::Eventual),
        ObserveOutcome::Changed,
        "and causes no strong read"
    );
    assert_eq!(known.next_fencing_token(), 5);
    let highest = ReadResult::Record(ObservedRecord { fencing_token: Some(u64::MAX), ..observed("y") });
    assert_eq!(observation(&[(100, highest)]).next_fencing_token(), u64::MAX, "no overflow");
}

/// R6: a claim's fencing token is trusted only if the claim creates the record, or if this crate wrote the record last,
/// with a fencing token.
#[test]
fn token_is_trusted_only_after_own_record() {
    let without = ReadResult::Record(ObservedRecord { fencing_token: None, ..observed("x") });
    let claimed = version("x");
    for (name, seen, expected) in [
        ("ours", record("x"), true),
        ("ours, released", released("x"), true),
        ("ours, without a token", without, false),
        ("another client's", written_by(Writer::ThirdParty), false),
        ("a newer format", written_by(Writer::Newer), false),
        ("another version", record("y"), false),
        ("gone", ReadResult::Absent, false),
        ("damaged", ReadResult::Malformed, false),
    ] {
        let known = observation(&[(100, seen)]);
        assert_eq!(known.fencing_token_is_trusted(Some(&claimed)), expected, "{name}");
        assert!(known.fencing_token_is_trusted(None), "{name}: a new record begins at 1");
    }
}

#[test]
fn only_a_free_record_yields_the_proof_for_a_claim() {
    let proof = |seen: &[(u64, ReadResult)], time| {
        let claimable = observation(seen).claimable(at(time), Absence::WaitsOutLease)?;
        Some((claimable.expected().cloned(), claimable.fencing_token()))
    };
    assert_eq!(proof(&[], 0), Some((None, 1)), "a record that was never read can only be created");
    assert_eq!(proof(&[(100, released("x"))], 100), Some((Some(version("x")), 5)));
    assert_eq!(proof(&[(100, record("x"))], 99 + L), None);
    assert_eq!(proof(&[(100, record("x"))], 100 + L), Some((Some(version("x")), 5)));
    assert_eq!(proof(&[(100, record("x")), (200, ReadResult::Absent)], 200), None, "the deleted lease may last");
    assert_eq!(proof(&[(100, ReadResult::Malformed)], 100 * L), None);
    assert_eq!(proof(&[(100, written_by(Writer::Newer))], 100 * L), None);
    assert_eq!([3, 4, 5].map(|seen| claimable(None, 5).above(seen).fencing_token()), [5, 5, 6]);
}

#[test]
fn record_that_comes_back_after_its_own_deletion_is_free() {
    for (name, is_free) in [("own", true), ("other", false)] {
        let mut known = Observation::default();
        known.deleted(version("own"));
        observe(&mut known, 100, record(name), Consistency::Strong);
        assert_eq!(known.claimable(at(100), Absence::Free).is_some(), is_free, "{name}");
    }
}

/// A client claims an unknown key without a read, and reads with strong consistency where releases delete the record.
#[test]
fn record_has_vanished_only_if_it_was_seen_before_it_was_absent() {
    use ReadResult::Absent;

    for (what, history, is_unknown, has_vanished) in [
        ("never read", vec![], true, false),
        ("absent from the start", vec![(100, Absent)], false, false),
        ("released in place", vec![(100, record("x")), (200, released("y"))], false, false),
        ("deleted", vec![(100, record("x")), (200, Absent)], false, true),
        ("deleted, and created again", vec![(100, record("x")), (200, Absent), (300, record("y"))], false, true),
    ] {
        let known = observation(&history);
        assert_eq!((known.is_unknown(), known.has_vanished()), (is_unknown, has_vanished), "{what}");
    }
}

/// Clients leave some turns of a lock to distant clients, so all must number the turns alike, from the record alone.
#[test]
fn turns_are_numbered_by_the_fencing_token_or_else_by_the_version() {
    let turn = |history: &[(u64, ReadResult)]| observation(history).turn_number();
    let unfenced = |name| ReadResult::Record(ObservedRecord { fencing_token: None, ..observed(name) });

    assert_eq!(turn(&[(100, record("x"))]), 5, "the fencing token that the next holder gets");

    let after_x = turn(&[(100, unfenced("x"))]);
    assert_ne!(turn(&[(100, unfenced("y"))]), after_x, "another version");
    assert_eq!(turn(&[(100, unfenced("w")), (200, unfenced("x"))]), after_x, "a client that has watched for longer");
    assert_eq!(turn(&[(100, unfenced("x")), (200, ReadResult::Absent)]), after_x, "a client that saw the deletion");
}

/// R6: the client has taken back claims with the fencing tokens 5 and 6, and does not know whether they were applied.
#[test]
fn uncertain_claim_raises_the_next_fencing_token_and_proves_no_regression() {
    let mut known = observation(&[(100, released("a"))]);
    for fencing_token in [5, 6] {
        assert_eq!(known.uncertain_claim_released(fencing_token), 4, "only the fencing token that was seen is certain");
        assert_eq!(known.next_fencing_token(), fencing_token + 1);
    }

    let next_term = ReadResult::Record(ObservedRecord { fencing_token: Some(5), ..observed("b") });
    assert_eq!(observe(&mut known, 200, next_term, Consistency::Strong), ObserveOutcome::Changed);

    assert_eq!(known.uncertain_claim_released(3), 3, "the response to an old release must not look current");
    assert_eq!(known.next_fencing_token(), 7);
}
