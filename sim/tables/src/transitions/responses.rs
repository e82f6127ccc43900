//! What responses prove to a [`Holder`], in whatever order they arrive.

use super::script::In::*;
use super::script::{In, Scripted, after, holding, with};
use super::*;

#[test]
fn read_resolves_three_unconfirmed_writes() {
    let unknown = |n: u64, name| vec![Send(H + n * 700, name), Unknown(H + n * 700 + 10)];
    let script: Vec<In> =
        [holding(), unknown(0, "b"), unknown(1, "c"), unknown(2, "d")].into_iter().flatten().collect();
    assert_eq!(after(&script).step(at(H + 2_800)), Step::Read, "four names at most");
    for (name, seen, phase, held) in [
        ("the last acknowledged version is current", Some(record("a")), Phase::Holding, Some(V)),
        ("the second of them is current", Some(record("c")), Phase::Holding, Some(H + 700 + V)),
        ("another client's version is current", Some(record("x")), Phase::Lost(Loss::TakenOver), None),
        ("there is no record", Some(ReadResult::Absent), Phase::Lost(Loss::RecordGone), None),
        ("the read failed", None, Phase::Holding, Some(V)),
    ] {
        let holder = after(&with(script.clone(), &[Read(H + 2_800, seen)]));
        assert_eq!((holder.phase(), holder.held_until()), (phase, held.map(at)), "{name}");
    }

    // The condition of `e` has no room for the version `b`. If `b` is applied late and refuses `e`, the holder still
    // recognises that version as its own.
    let late =
        with(script, &[Read(H + 2_800, Some(record("a"))), Send(H + 2_900, "e"), Refused(H + 2_950, record("b"))]);
    assert_eq!(after(&late).phase(), Phase::Holding);
    assert_eq!(after(&late).held_until(), Some(at(H + V)));
}

#[test]
fn read_resolves_unconfirmed_claims() {
    let script: Vec<In> = (0..3_u64)
        .flat_map(|n| {
            [
                Send(
                    n * 700,
                    if n == 0 {
                        "a"
                    } else if n == 1 {
                        "b"
                    } else {
                        "c"
                    },
                ),
                Unknown(n * 700 + 10),
            ]
        })
        .collect();
    for (name, seen, phase) in [
        ("the expected version is current: claim again", record("old"), Phase::Claiming),
        ("one of them was applied", record("b"), Phase::Holding),
        ("another candidate was faster", record("x"), Phase::Refused),
    ] {
        assert_eq!(after(&with(script.clone(), &[Read(2_800, Some(seen))])).phase(), phase, "{name}");
    }
    let mut creation = Scripted::claim(None, 1, timing(), 0);
    for (n, name) in [(0_u64, "a"), (1, "b"), (2, "c"), (3, "d")] {
        if creation.step(at(n * 700)) == Step::Read {
            creation.begin_read();
            creation.on_read(Some(&ReadResult::Absent), at(n * 700), 0.0);
        }
        creation.feed(&Send(n * 700, name));
        creation.feed(&Unknown(n * 700 + 10));
    }
    assert_eq!(creation.phase(), Phase::Claiming, "absent: the claim is repeated");
}

/// R11: with two writes in flight, each response counts from the send of its own write, whichever response comes first.
#[test]
#[allow(clippy::too_many_lines, reason = "one table")]
fn responses_count_from_own_send_in_any_order() {
    let to = |name, input: In| To(name, input.into());
    let two = || with(holding(), &[Send(H, "b"), Send(2 * H, "c")]);
    let end = 3 * H;
    let table: Vec<(&str, Vec<In>, Phase, Option<u64>)> = vec![
        ("neither", two(), Phase::Holding, Some(V)),
        ("the older alone", with(two(), &[to("b", Applied(end - 1))]), Phase::Holding, Some(H + V)),
        ("the newer alone", with(two(), &[to("c", Applied(end - 1))]), Phase::Holding, Some(2 * H + V)),
        (
            "the older, then the newer",
            with(two(), &[to("b", Applied(end - 2)), to("c", Applied(end - 1))]),
            Phase::Holding,
            Some(2 * H + V),
        ),
        (
            "the newer, then the older, which is ignored",
            with(two(), &[to("c", Applied(end - 2)), to("b", Applied(end - 1))]),
            Phase::Holding,
            Some(2 * H + V),
        ),
        (
            "the newer, then a refusal of the older",
            with(two(), &[to("c", Applied(end - 2)), to("b", Refused(end - 1, record("x")))]),
            Phase::Holding,
            Some(2 * H + V),
        ),
        (
            "the older is refused by the newer",
            with(two(), &[to("b", Refused(end - 1, record("c")))]),
            Phase::Holding,
            Some(2 * H + V),
        ),
        (
            "the older shows another client's version",
            with(two(), &[to("b", Refused(end - 1, record("x")))]),
            Phase::Lost(Loss::TakenOver),
            None,
        ),
        (
            "the older was applied, the newer shows another client's version",
            with(two(), &[to("b", Applied(end - 2)), to("c", Refused(end - 1, record("x")))]),
            Phase::Lost(Loss::TakenOver),
            None,
        ),
        ("one fails", with(two(), &[to("b", Unknown(end - 1))]), Phase::Holding, Some(V)),
        (
            "a late answer counts too",
            with(two(), &[StepAt(end - 2), to("b", Applied(end - 1))]),
            Phase::Holding,
            Some(H + V),
        ),
        (
            "nothing revives after the deadline",
            with(two(), &[to("b", Applied(V)), to("c", Applied(V + 1))]),
            Phase::Lost(Loss::Deadline),
            None,
        ),
        (
            "two claims: the older wins the lease, the newer extends it",
            vec![Send(0, "a"), Send(H, "b"), to("a", Applied(H + 10)), to("b", Applied(H + 20))],
            Phase::Holding,
            Some(H + V),
        ),
        (
            "two claims, and another candidate was faster",
            vec![Send(0, "a"), Send(H, "b"), to("b", Refused(H + 10, record("x")))],
            Phase::Refused,
            None,
        ),
        (
            "a release does not wait for renewals",
            with(two(), &[WorkEnded(end), Send(end, "r"), to("r", Applied(end + 10))]),
            Phase::Ended(ReleaseOutcome::Released),
            None,
        ),
        (
            "and ignores their answers",
            with(two(), &[WorkEnded(end), Send(end, "r"), to("b", Refused(end + 10, record("x")))]),
            Phase::Releasing,
            None,
        ),
    ];
    for (name, script, phase, until) in table {
        let holder = after(&script);
        assert_eq!((holder.phase(), holder.held_until()), (phase, until.map(at)), "{name}");
    }

    // R1: a shorter lease counts while its write is in flight, even if the write before it is acknowledged meanwhile.
    let half = HolderTiming { lease: ms(L / 2), validity: ms(V / 2), hard_limit: ms(4_500), ..timing() };
    let mut holder = after(&with(holding(), &[Send(H, "b")]));
    holder.set_timing(half);
    for input in [Renew(H + 100), Send(H + 100, "c"), to("b", Applied(H + 200))] {
        holder.feed(&input);
    }
    assert_eq!(holder.held_until(), Some(at(H + 100 + V / 2)));
}

/// R4: the write `f` is refused by `c`, an earlier version of this acquisition that its condition does not accept. The
/// write `e`, which does accept `c`, is then applied, and its response arrives first. So the refusal shows a version
/// that the holder has overwritten itself, which proves no loss.
#[test]
fn refusal_with_outdated_record_is_no_loss() {
    let unknown = |n: u64, name| vec![Send(H + n * 700, name), Unknown(H + n * 700 + 10)];
    let script: Vec<In> = [
        holding(),
        unknown(0, "b"),
        unknown(1, "c"),
        unknown(2, "d"),
        vec![Read(H + 2_800, Some(record("b"))), Renew(H + 2_900), Send(H + 2_900, "e"), Renew(H + 3_000)],
    ]
    .concat();
    let mut holder = after(&script);
    let write = holder.begin(SentAt(at(H + 3_000)), version("f"));
    assert!(!write.accepted_versions.contains(&version("c")), "{:?}", write.accepted_versions);
    holder.feed(&To("e", Applied(H + 3_100).into()));
    holder.feed(&To("f", Refused(H + 3_200, record("c")).into()));
    assert_eq!((holder.phase(), holder.held_until()), (Phase::Holding, Some(at(H + 2_900 + V))));
    holder.feed(&Renew(H + 3_300));
    holder.feed(&Send(H + 3_300, "g"));
    holder.feed(&Refused(H + 3_400, record("c")));
    assert_eq!(holder.phase(), Phase::Lost(Loss::TakenOver), "an overwritten version of this acquisition never recurs");
}

/// R4: where releases delete records, a holder may send two claims that create the record. The previous holder's record
/// refuses one claim, and the other claim is applied after that record is deleted. The refusal arrives last, and must
/// not end the lease.
#[test]
fn late_refusal_of_creation_keeps_held_lease() {
    let claims = || {
        let mut holder = Scripted::claim(None, 3, timing(), 0);
        for input in [Send(0, "a"), Send(H, "b"), To("a", Applied(H + 10).into())] {
            holder.feed(&input);
        }
        holder
    };
    for (name, seen) in [("held", record("x")), ("released", released("x")), ("damaged", ReadResult::Malformed)] {
        let mut holder = claims();
        holder.feed(&To("b", Refused(H + 20, seen).into()));
        assert_eq!((holder.phase(), holder.held_until()), (Phase::Holding, Some(at(V))), "{name}");
        holder.feed(&Renew(H + 30));
        holder.feed(&Send(H + 30, "c"));
        holder.feed(&Refused(H + 40, record("x")));
        assert_eq!(holder.phase(), Phase::Lost(Loss::TakenOver), "{name}: a renewal shows the record as it is now");
    }
    let mut adopted = claims();
    adopted.feed(&To("b", Refused(H + 20, released("a")).into()));
    assert_eq!(adopted.phase(), Phase::Lost(Loss::ReleasedByAnother), "its own record, released by another client");
}

/// R11: if a write is acknowledged while a read is in flight, the read may show a version that is overwritten by now.
/// The holder must ignore that read.
#[test]
fn read_overtaken_by_write_is_ignored() {
    let unknown = |n: u64, name| vec![Send(H + n * 700, name), Unknown(H + n * 700 + 10)];
    let mut script = [holding(), unknown(0, "b"), unknown(1, "c"), vec![Send(H + 1_400, "d")]].concat();
    script.push(Renew(H + 1_500));
    let mut holder = after(&script);
    assert_eq!(holder.step(at(H + 1_500)), Step::Read, "three versions may be current, and one write is in flight");
    holder.begin_read();
    holder.feed(&Applied(H + 1_600));
    assert!(!holder.awaits_read());
    holder.on_read(Some(&record("a")), at(H + 1_700), 0.0);
    assert_eq!((holder.phase(), holder.held_until()), (Phase::Holding, Some(at(H + 1_400 + V))));
}
