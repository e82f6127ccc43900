//! Tables for the [`Holder`]: its phase after every input, its deadlines, its schedule, and the conditions of its
//! writes.

use super::script::In::*;
use super::script::{In, Scripted, after, holding, with};
use super::*;

#[test]
#[allow(clippy::too_many_lines, reason = "one table")]
fn holder_phases_handle_every_input() {
    use Phase::{Claiming, Draining, Ended, Holding, Lost, Releasing};
    let lost = || with(holding(), &[Expire(V)]);
    let renewing = || with(holding(), &[Send(H, "b")]);
    let draining = || with(holding(), &[Resign]);
    let releasing = || with(holding(), &[Resign, WorkEnded(100), Send(100, "r")]);
    let claiming = || vec![Send(0, "a")];
    let table: Vec<(&str, Vec<In>, Phase)> = vec![
        // Inputs in the phase `Claiming`.
        ("nothing was sent yet", vec![], Claiming),
        ("claim acknowledged", holding(), Holding),
        ("claim acknowledged when its validity is over", with(claiming(), &[Applied(V)]), Releasing),
        ("claim refused by another's version", with(claiming(), &[Refused(10, record("x"))]), Phase::Refused),
        ("claim refused: the record is gone", with(claiming(), &[Refused(10, ReadResult::Absent)]), Phase::Refused),
        ("claim refused: malformed", with(claiming(), &[Refused(10, ReadResult::Malformed)]), Phase::Refused),
        ("claim refused by its own version: adopted", with(claiming(), &[Refused(10, record("a"))]), Holding),
        (
            "claim refused, though the expected version is current",
            with(claiming(), &[Refused(10, record("old"))]),
            Claiming,
        ),
        ("claim unanswered", with(claiming(), &[Unknown(2_000)]), Claiming),
        ("claim given up before anything was sent", vec![WorkEnded(5)], Phase::Refused),
        ("claim given up while it may still be applied", with(claiming(), &[Unknown(50), WorkEnded(60)]), Releasing),
        ("claims do not expire", with(claiming(), &[Expire(60_000)]), Claiming),
        ("claims can't be resigned", with(claiming(), &[Resign]), Claiming),
        ("a claim is abandoned", with(claiming(), &[Abandon]), Ended(ReleaseOutcome::Expired)),
        // Inputs in the phase `Holding`.
        ("heartbeat acknowledged", with(renewing(), &[Applied(H + 10)]), Holding),
        ("heartbeat unanswered", with(renewing(), &[Unknown(H + 2_000)]), Holding),
        ("heartbeat refused by its own version", with(renewing(), &[Refused(H + 5, record("b"))]), Holding),
        ("heartbeat refused, the last one is current", with(renewing(), &[Refused(H + 5, record("a"))]), Holding),
        ("taken over", with(renewing(), &[Refused(H + 5, record("x"))]), Lost(Loss::TakenOver)),
        (
            "an earlier term was restored",
            with(
                renewing(),
                &[Refused(H + 5, ReadResult::Record(ObservedRecord { fencing_token: Some(1), ..observed("x") }))],
            ),
            Lost(Loss::TokenRegressed),
        ),
        (
            "a third-party client's token proves nothing",
            with(
                renewing(),
                &[Refused(
                    H + 5,
                    ReadResult::Record(ObservedRecord {
                        fencing_token: Some(1),
                        writer: Writer::ThirdParty,
                        ..observed("x")
                    }),
                )],
            ),
            Lost(Loss::TakenOver),
        ),
        ("record gone", with(renewing(), &[Refused(H + 5, ReadResult::Absent)]), Lost(Loss::RecordGone)),
        ("record damaged", with(renewing(), &[Refused(H + 5, ReadResult::Malformed)]), Lost(Loss::RecordGone)),
        (
            "acknowledged version released by another client",
            with(renewing(), &[Refused(H + 5, released("a"))]),
            Lost(Loss::ReleasedByAnother),
        ),
        (
            "unanswered version released by another client",
            with(renewing(), &[Refused(H + 5, released("b"))]),
            Lost(Loss::ReleasedByAnother),
        ),
        ("a millisecond before the deadline", with(holding(), &[Expire(V - 1)]), Holding),
        ("at the deadline", lost(), Lost(Loss::Deadline)),
        ("acknowledged after the deadline", with(renewing(), &[Applied(V)]), Lost(Loss::Deadline)),
        ("resigned", draining(), Draining),
        ("work ended without a resignation", with(holding(), &[WorkEnded(100)]), Releasing),
        ("abandoned", with(holding(), &[Abandon]), Ended(ReleaseOutcome::Expired)),
        // Inputs in the phase `Draining`.
        ("drained work ends", with(draining(), &[WorkEnded(100)]), Releasing),
        ("the deadline comes while draining", with(draining(), &[Expire(V)]), Lost(Loss::Deadline)),
        ("renewed while draining", with(draining(), &[Send(H, "b"), Applied(H + 1), Expire(V)]), Draining),
        (
            "taken over while draining",
            with(draining(), &[Send(H, "b"), Refused(H, record("x"))]),
            Lost(Loss::TakenOver),
        ),
        ("resigned twice", with(draining(), &[Resign]), Draining),
        // Inputs in the phase `Lost`.
        ("nothing revives: resign", with(lost(), &[Resign]), Lost(Loss::Deadline)),
        ("nothing revives: a requested heartbeat", with(lost(), &[Renew(V + 1)]), Lost(Loss::Deadline)),
        ("nothing revives: own version", with(renewing(), &[Expire(V), Refused(V, record("b"))]), Lost(Loss::Deadline)),
        ("nothing revives: applied", with(renewing(), &[Expire(V), Applied(V + 1)]), Lost(Loss::Deadline)),
        (
            "lost by deadline, then taken over",
            with(renewing(), &[Expire(V), Refused(V, record("x"))]),
            Lost(Loss::Deadline),
        ),
        ("work ends after the deadline: release is tried", with(lost(), &[WorkEnded(V + 50)]), Releasing),
        (
            "work ends after a takeover: nothing to release",
            with(renewing(), &[Refused(H, record("x")), WorkEnded(H + 50)]),
            Ended(ReleaseOutcome::AlreadyGone),
        ),
        (
            "work ends after the record was deleted: nothing to release",
            with(renewing(), &[Refused(H, ReadResult::Absent), WorkEnded(H + 50)]),
            Ended(ReleaseOutcome::AlreadyGone),
        ),
        (
            "work ends after another client's release: nothing to release",
            with(renewing(), &[Refused(H, released("a")), WorkEnded(H + 50)]),
            Ended(ReleaseOutcome::AlreadyGone),
        ),
        ("work that does not end", with(lost(), &[Abandon]), Ended(ReleaseOutcome::Expired)),
        // Inputs in the phase `Releasing`.
        ("release confirmed", with(releasing(), &[Applied(110)]), Ended(ReleaseOutcome::Released)),
        ("release unanswered", with(releasing(), &[Unknown(2_100)]), Releasing),
        (
            "release was applied, response lost",
            with(releasing(), &[Unknown(200), Send(300, "s"), Refused(310, released("r"))]),
            Ended(ReleaseOutcome::Released),
        ),
        (
            "taken over before the release",
            with(releasing(), &[Refused(110, record("x"))]),
            Ended(ReleaseOutcome::AlreadyGone),
        ),
        (
            "gone before the release",
            with(releasing(), &[Refused(110, ReadResult::Absent)]),
            Ended(ReleaseOutcome::AlreadyGone),
        ),
        (
            "released by another client before the release",
            with(releasing(), &[Refused(110, released("a"))]),
            Ended(ReleaseOutcome::AlreadyGone),
        ),
        ("still held by this acquisition: released again", with(releasing(), &[Refused(110, record("a"))]), Releasing),
        ("an answer that is not awaited", with(holding(), &[Resign, WorkEnded(100), Applied(110)]), Releasing),
        // Inputs in the phases `Ended` and `Refused`.
        (
            "ended stays ended",
            with(releasing(), &[Applied(110), WorkEnded(120), Resign, Abandon, Expire(V)]),
            Ended(ReleaseOutcome::Released),
        ),
        ("refused stays refused", with(claiming(), &[Refused(1, record("x")), WorkEnded(5), Abandon]), Phase::Refused),
    ];
    for (name, script, expected) in table {
        assert_eq!(after(&script).phase(), expected, "{name}");
    }
}

/// R1: the deadline is one validity after the send of the last write that is known to be applied, however late the
/// response came.
#[test]
fn deadline_counts_from_request_send_time() {
    let table: Vec<(&str, Vec<In>, Option<u64>)> = vec![
        ("before the claim is acknowledged", vec![Send(0, "a")], None),
        ("claim", vec![Send(0, "a"), Applied(900)], Some(V)),
        ("claim adopted", vec![Send(0, "a"), Unknown(900), Send(950, "b"), Refused(960, record("a"))], Some(V)),
        ("second claim applied", vec![Send(0, "a"), Unknown(900), Send(950, "b"), Applied(960)], Some(950 + V)),
        ("heartbeat", with(holding(), &[Send(H, "b"), Applied(H + 900)]), Some(H + V)),
        ("heartbeat unknown", with(holding(), &[Send(H, "b"), Unknown(H + 900)]), Some(V)),
        ("resigned: last writes may go on", with(holding(), &[Resign]), Some(V)),
        ("lost", with(holding(), &[Expire(V)]), None),
        ("releasing", with(holding(), &[WorkEnded(5)]), None),
    ];
    for (name, script, expected) in table {
        assert_eq!(after(&script).held_until(), expected.map(at), "{name}");
    }
    assert_eq!(after(&holding()).hard_deadline(), Some(at(9_500)), "work may drain until the hard deadline");
}

/// R11: heartbeats follow a fixed schedule, a failed write is retried after a short pause, and at most two writes are
/// in flight.
#[test]
#[allow(clippy::too_many_lines, reason = "one table")]
fn heartbeats_and_retries_follow_schedule() {
    let table: Vec<(&str, Vec<In>, u64, Step)> = vec![
        ("a claim is sent at once", vec![], 0, Step::Send),
        ("unanswered: a miss comes next", vec![Send(0, "a")], 100, Step::Wait(at(A))),
        ("a late claim is followed by another", vec![Send(0, "a"), StepAt(A)], A, Step::Wait(at(H))),
        ("which does not wait for its answer", vec![Send(0, "a")], H, Step::Send),
        ("two at most", vec![Send(0, "a"), Send(H, "b"), StepAt(H + A)], 2 * H, Step::Idle),
        ("the next heartbeat follows the absolute schedule", vec![Send(0, "a"), Applied(900)], 901, Step::Wait(at(H))),
        ("an overdue heartbeat is sent at once", holding(), H + 700, Step::Send),
        (
            "an overdue heartbeat does not move the next one",
            with(holding(), &[Send(H + 700, "b"), Applied(H + 710)]),
            H + 711,
            Step::Wait(at(2 * H)),
        ),
        ("in flight: a miss comes next", with(holding(), &[Send(H, "b")]), H + 1, Step::Wait(at(H + A))),
        ("late: it stays in flight", with(holding(), &[Send(H, "b"), StepAt(H + A)]), H + A, Step::Wait(at(2 * H))),
        ("the next heartbeat does not wait for its answer", with(holding(), &[Send(H, "b")]), 2 * H, Step::Send),
        (
            "two at most: then only the deadline counts",
            with(holding(), &[Send(H, "b"), Send(2 * H, "c"), StepAt(2 * H + A)]),
            3 * H,
            Step::Wait(at(V)),
        ),
        (
            "an overdue heartbeat is sent after the first answer",
            with(holding(), &[Send(H, "b"), Send(2 * H, "c"), To("b", Applied(3 * H + 100).into())]),
            3 * H + 100,
            Step::Send,
        ),
        (
            "and leaves the schedule as it was",
            with(
                holding(),
                &[
                    Send(H, "b"),
                    Send(2 * H, "c"),
                    To("b", Applied(3 * H + 100).into()),
                    Send(3 * H + 100, "d"),
                    To("c", Applied(3 * H + 110).into()),
                ],
            ),
            3 * H + 111,
            // The holder wakes when the write `d` becomes late, which is before the next heartbeat at `4 * H`.
            Step::Wait(at(3 * H + 100 + A)),
        ),
        (
            "adopted: the heartbeat is sent again",
            with(holding(), &[Send(H, "b"), Refused(H + 100, record("b"))]),
            H + 101,
            Step::Send,
        ),
        (
            "adopted while a later one is in flight: that one is enough",
            with(holding(), &[Send(H, "b"), Send(2 * H, "c"), To("b", Refused(2 * H + 100, record("b")).into())]),
            2 * H + 101,
            Step::Wait(at(2 * H + A)),
        ),
        (
            "a miss is retried soon",
            with(holding(), &[Send(H, "b"), Unknown(H + 100)]),
            H + 101,
            Step::Wait(at(H + 150)),
        ),
        ("requested now", with(holding(), &[Renew(100)]), 100, Step::Send),
        ("nothing after the deadline", with(holding(), &[Expire(V)]), V, Step::Idle),
        ("the deadline is noticed when the holder is polled", holding(), V, Step::Idle),
        (
            "a release is tried even long after the lease",
            with(holding(), &[Expire(V), WorkEnded(3 * L)]),
            3 * L,
            Step::Send,
        ),
    ];
    for (name, script, time, expected) in table {
        assert_eq!(after(&script).step(at(time)), expected, "{name}");
    }
}

#[test]
fn release_retries_stop_at_lease_end() {
    let mut holder = after(&with(holding(), &[WorkEnded(100), Send(100, "r"), Unknown(2_100)]));
    assert_eq!(holder.step(at(L - 1)), Step::Send, "retried until the lease is over");
    assert_eq!(holder.step(at(L)), Step::Idle);
    assert_eq!(holder.phase(), Phase::Ended(ReleaseOutcome::Unknown));
}

/// R3: the condition of a write accepts the last acknowledged version, those of pending writes, and its own version.
#[test]
fn write_conditions_list_possible_current_versions() {
    let mut holder = Scripted::claim(None, 1, timing(), 0);
    let claim = holder.begin(SentAt(at(0)), version("a"));
    assert!(claim.or_absent, "{claim:?}");
    assert_eq!(claim.kind, WriteKind::Claim { fencing_token: 1 });
    assert_eq!(*claim.accepted_versions, [version("a")], "a creation names itself, so that repeating it is harmless");
    holder.respond(&Response::Unknown, 100, 0.0);
    let again = holder.begin(SentAt(at(200)), version("b"));
    assert_eq!(*again.accepted_versions, [version("a"), version("b")]);
    holder.respond(&Response::Applied, 210, 0.0);
    let heartbeat = holder.begin(SentAt(at(H)), version("c"));
    assert_eq!(
        *heartbeat.accepted_versions,
        [version("b"), version("c")],
        "what can't be applied any more is not named"
    );
    assert!(!heartbeat.or_absent);
    holder.respond(&Response::Unknown, H + 1, 0.0);
    holder.work_ended(at(H + 2));
    let release = holder.begin(SentAt(at(H + 2)), version("r"));
    assert_eq!((release.kind, release.or_absent), (WriteKind::Release, false), "a release creates nothing");
    assert_eq!(*release.accepted_versions, [version("b"), version("c"), version("r")]);
}
