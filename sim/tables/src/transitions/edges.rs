//! Boundary cases that the other tables leave out: pairs of cases that differ in one comparison, number or response.

use super::script::In::{Applied, Read, Refused, Renew, Send, Unknown, WorkEnded};
use super::script::{In, Scripted, after, holding, with};
use super::*;

/// The state after `script` of a holder whose claim creates the record.
fn creation(script: &[In]) -> Scripted {
    let mut holder = Scripted::claim(None, 1, timing(), 0);
    for input in script {
        holder.feed(input);
    }
    holder
}

/// The script of three writes that fail with an unknown outcome, 700 ms apart from `start` on. After them, the holder
/// must read before it writes again.
fn three_failed_writes(start: u64) -> Vec<In> {
    let mut script = Vec::new();
    for (sent, name) in [(start, "b"), (start + 700, "c"), (start + 1_400, "d")] {
        script.extend([Send(sent, name), Unknown(sent + 10)]);
    }
    script
}

#[test]
fn accessors_return_constructed_values() {
    assert_eq!(Moment::from_nanos(7).nanos(), 7);
    assert_eq!((at(10).since(at(4)), at(4).since(at(10))), (ms(6), Duration::ZERO));
    assert_eq!(version("v1").as_str(), "v1");
    let mut holder = after(&holding());
    assert_eq!(holder.fencing_token(), 3);
    holder.set_fencing_token(9);
    assert_eq!(holder.fencing_token(), 9);
}

/// R3: a claim may create the record only if no record was seen. The first release of such a claim creates nothing.
#[test]
fn only_claims_without_record_may_create_one() {
    let mut take_over = after(&[]);
    assert!(!take_over.begin(SentAt(at(0)), version("a")).or_absent, "the record was seen");
    let mut given_up = creation(&[Send(0, "a"), Unknown(10), WorkEnded(20)]);
    assert!(!given_up.begin(SentAt(at(20)), version("r")).or_absent, "a release creates nothing");
}

/// R7: the release has overtaken the claim that creates the record. It leaves a released record with the claim's fencing
/// token, which refuses that claim.
#[test]
fn release_that_finds_no_record_creates_a_released_one() {
    let claim = creation(&[]).begin(SentAt(at(0)), version("a"));
    assert_eq!((claim.or_absent, claim.withdrawn_fencing_token), (true, None));

    let overtaken = [Send(0, "a"), WorkEnded(20), Send(20, "r"), Refused(30, ReadResult::Absent)];
    let mut holder = creation(&overtaken);
    assert_eq!(holder.step(at(30)), Step::Send);
    let release = holder.begin(SentAt(at(30)), version("s"));
    assert_eq!((release.kind, release.or_absent, release.withdrawn_fencing_token), (WriteKind::Release, true, Some(1)));

    let gone = Phase::Ended(ReleaseOutcome::AlreadyGone);
    assert_eq!(after(&overtaken).phase(), gone, "a claim that replaces a version cannot create the record");
}

/// R7: a release is not repeated after the end of the lease, unless its refusal has shown which version to release.
#[test]
fn release_after_the_lease_is_repeated_only_for_an_own_version() {
    let late_release = with(holding(), &[Send(H, "b"), Unknown(H + 10), WorkEnded(2 * L), Send(2 * L, "r")]);

    let mut unanswered = after(&late_release);
    assert_eq!(unanswered.step(at(2 * L + H)), Step::Idle, "only its response is awaited");

    let mut refused = after(&with(late_release, &[Refused(2 * L + 10, record("b"))]));
    assert_eq!(refused.step(at(2 * L + 10)), Step::Send);
}

/// R9: a claim that may be in the record has no reliable deadline after the clock went back.
#[test]
fn claim_is_taken_back_if_the_clock_goes_back_after_its_send() {
    for (script, expected) in [(vec![], Phase::Claiming), (vec![Send(0, "a")], Phase::Releasing)] {
        let mut holder = after(&script);
        holder.clock_went_back(at(10));
        assert_eq!(holder.phase(), expected, "{script:?}");
    }
}

/// R4: no response can show a version that was overwritten before its write was sent, unless somebody has restored it.
#[test]
fn version_that_returns_after_a_read_ends_the_lease() {
    let in_flight = [Send(H, "b"), Unknown(H + 10), Send(H + 700, "c"), Unknown(H + 710), Send(H + 1_400, "d")];
    let now = H + 1_500;
    let restored = [Renew(now), Read(now, Some(record("d"))), Send(now, "e"), Refused(now + 10, record("a"))];

    let holder = after(&with(with(holding(), &in_flight), &restored));

    assert_eq!(holder.phase(), Phase::Lost(Loss::TakenOver));
}

/// A claim is repeated if a response shows the record that the claim expects. After a read it is repeated at once, and
/// after a refusal only after a pause.
#[test]
fn claim_continues_while_base_record_is_unchanged() {
    let claiming = |seen| vec![Send(0, "a"), Refused(10, seen)];
    for (name, mut holder) in [
        ("the expected version, held", after(&claiming(record("old")))),
        ("the expected version, released", after(&claiming(released("old")))),
        ("no record, where the claim creates it", creation(&claiming(ReadResult::Absent))),
    ] {
        assert_eq!(
            (holder.phase(), holder.misses()),
            (Phase::Claiming, 1),
            "{name}: the record that refused it is gone"
        );
        assert_eq!(holder.step(at(11)), Step::Wait(at(60)), "{name}: no tight loop");
    }
    let read = |seen| [three_failed_writes(0), vec![Read(2_800, Some(seen))]].concat();
    for (name, mut holder) in [
        ("the expected version, held", after(&read(record("old")))),
        ("the expected version, released", after(&read(released("old")))),
        ("no record, where the claim creates it", creation(&read(ReadResult::Absent))),
    ] {
        assert_eq!(holder.step(at(2_800)), Step::Send, "{name}: no write of it was applied, so it goes on");
        assert_eq!(holder.phase(), Phase::Claiming, "{name}");
    }
    assert_eq!(after(&read(ReadResult::Absent)).phase(), Phase::Refused, "the record to take over is gone");
    assert_eq!(creation(&read(record("x"))).phase(), Phase::Refused, "another client has created the record");
}

/// R6: a foreign record counts as a restored earlier term only if its fencing token is lower than the holder's.
#[test]
fn only_lower_token_counts_as_regression() {
    let found = |token| ReadResult::Record(ObservedRecord { fencing_token: Some(token), ..observed("x") });
    for (token, loss) in [(2, Loss::TokenRegressed), (3, Loss::TakenOver), (4, Loss::TakenOver)] {
        let holder = after(&with(holding(), &[Send(H, "b"), Refused(H + 5, found(token))]));
        assert_eq!(holder.phase(), Phase::Lost(loss), "token {token}, while the holder has 3");
    }
}

/// R5: the pause before a retry doubles with each miss, up to a quarter of the heartbeat period. Jitter shortens the
/// pause by half at most.
#[test]
fn retry_delay_doubles_up_to_quarter_heartbeat() {
    let mut holder = Scripted::claim(Some("old"), 3, timing(), 0);
    for (miss, pause) in (0..5_u64).zip([100_u64, 200, 400, 625, 625]) {
        for (jitter, share) in [(1.0, 2), (0.0, 1)] {
            let mut holder = holder.clone();
            holder.begin(SentAt(at(miss)), version("v"));
            holder.respond(&Response::Unknown, miss, jitter);
            let expected = at(miss).after(ms(pause) * share / 2);
            if miss < 2 {
                assert_eq!(holder.step(at(miss)), Step::Wait(expected), "miss {miss}, jitter {jitter}");
            } else {
                assert_eq!(holder.step(expected), Step::Read, "miss {miss}: too many unanswered writes");
                assert_eq!(holder.step(expected.before(Duration::from_nanos(1))), Step::Wait(expected), "miss {miss}");
            }
        }
        holder.begin(SentAt(at(miss)), version("v"));
        holder.respond(&Response::Unknown, miss, 1.0);
    }
}

/// The retries of a release back off for longer than those of a heartbeat, because no lease depends on them.
#[test]
fn release_retry_delay_doubles_up_to_heartbeat_period() {
    let mut holder = after(&holding());
    holder.work_ended(at(0));
    for (miss, pause) in (0..7_u64).zip([100_u64, 200, 400, 800, 1_600, 2_500, 2_500]) {
        holder.begin(SentAt(at(miss)), version("v"));
        holder.respond(&Response::Unknown, miss, 1.0);
        assert_eq!(holder.step(at(miss)), Step::Wait(at(miss + pause)), "miss {miss}");
    }
}

/// R11: the holder sends no write while its read is in flight.
#[test]
fn no_write_is_sent_during_a_read() {
    let mut holder = after(&with(holding(), &three_failed_writes(H)));
    assert_eq!(holder.step(at(H + 2_800)), Step::Read);
    holder.begin_read();
    assert!(holder.awaits_read());
    assert_eq!(holder.step(at(H + 2_801)), Step::Wait(at(V)));
    holder.on_read(Some(&record("a")), at(H + 2_810), 0.0);
    assert_eq!(holder.step(at(H + 2_810)), Step::Send);
}

/// R3: a condition accepts at most four versions: the last acknowledged one, those of the latest pending writes, and
/// the write's own.
#[test]
fn write_condition_names_at_most_four_versions() {
    let mut holder = after(&with(holding(), &three_failed_writes(H)));
    holder.begin_read();
    holder.on_read(Some(&record("a")), at(H + 2_800), 0.0);
    let write = holder.begin(SentAt(at(H + 2_900)), version("e"));
    assert_eq!(*write.accepted_versions, [version("a"), version("c"), version("d"), version("e")]);
    holder.respond(&Response::Unknown, H + 2_910, 0.0);
    holder.feed(&Renew(H + 2_920));
    let write = holder.begin(SentAt(at(H + 2_920)), version("f"));
    assert_eq!(*write.accepted_versions, [version("a"), version("d"), version("e"), version("f")]);
    holder.feed(&Applied(H + 2_930));
    assert_eq!(holder.held_until(), Some(at(H + 2_920 + V)));
}

/// R4: a holder whose claims have failed for a long time still recognises the versions of its last sixty writes.
#[test]
fn sixty_unanswered_writes_are_remembered() {
    let mut holder = after(&[]);
    for n in 0..100 {
        let time = n * 1_000;
        if holder.step(at(time)) == Step::Read {
            holder.begin_read();
            holder.on_read(Some(&record("old")), at(time), 0.0);
        }
        holder.begin(SentAt(at(time)), version(&format!("v{n}")));
        holder.respond(&Response::Unknown, time + 10, 0.0);
    }
    for back in [1, 2, 30, 60] {
        let mut holder = holder.clone();
        holder.begin(SentAt(at(100_000)), version("last"));
        holder.respond(&Response::Refused(record(&format!("v{}", 100 - back))), 100_010, 0.0);
        let sent = at((100 - back) * 1_000);
        let phase = if sent.after(ms(V)) > at(100_010) { Phase::Holding } else { Phase::Releasing };
        assert_eq!(holder.phase(), phase, "{back} writes ago");
    }
}

mod follower {
    use super::super::follower::{observation, observe};
    use super::*;

    #[test]
    fn observation_time_applies_to_current_version_only() {
        let held = observation(&[(100, record("x"))]);
        assert_eq!(held.held_until(), Some(at(100 + L)));
        assert_eq!((held.known_since(&version("x")), held.known_since(&version("y"))), (Some(at(100)), None));
        let free = observation(&[(100, released("x"))]);
        assert_eq!((free.held_until(), free.known_since(&version("x"))), (None, Some(at(100))));
        let gone = observation(&[(100, record("x")), (200, ReadResult::Absent)]);
        assert_eq!((gone.held_until(), gone.known_since(&version("x"))), (None, None));
    }

    /// A release may keep the version. A read that then shows this version as held is probably stale, so it counts only
    /// if it is strongly consistent.
    #[test]
    fn stale_read_does_not_undo_release() {
        let mut known = observation(&[(100, released("x"))]);
        assert_eq!(observe(&mut known, 200, record("x"), Consistency::Eventual), ObserveOutcome::Stale);
        assert_eq!(known.held_until(), None, "it stays free");
        assert_eq!(
            observe(&mut known, 300, record("x"), Consistency::Strong),
            ObserveOutcome::Changed,
            "unless it is confirmed"
        );
        assert_eq!(known.held_until(), Some(at(100 + L)));
        let changed = ReadResult::Record(ObservedRecord { released: true, fencing_token: Some(9), ..observed("y") });
        let mut known = observation(&[(100, released("y"))]);
        assert_eq!(observe(&mut known, 200, changed, Consistency::Eventual), ObserveOutcome::Changed, "still released");
    }

    /// R2: a read that shows one of the sixteen versions before the latest is recognised as stale.
    #[test]
    fn last_sixteen_versions_are_recognised_as_stale() {
        let names: Vec<String> = (0..=17).map(|n| format!("v{n}")).collect();
        let history: Vec<(u64, ReadResult)> =
            (1..).map(|n| n * 100).zip(names.iter().map(|name| record(name))).collect();
        for (back, noted) in [
            (1, ObserveOutcome::Stale),
            (2, ObserveOutcome::Stale),
            (16, ObserveOutcome::Stale),
            (17, ObserveOutcome::Changed),
        ] {
            let mut known = observation(&history);
            let name = &names[17 - back];
            assert_eq!(observe(&mut known, 9_000, record(name), Consistency::Eventual), noted, "{name}");
        }
    }

    /// R2: an old version that the follower has never seen looks new, and restarts the wait for the lease. Each of the
    /// sixteen versions before the latest does so only once.
    #[test]
    fn each_old_version_misleads_a_follower_only_once() {
        let old_versions: Vec<String> = (0..16).map(|n| format!("v{n}")).collect();
        let mut known = observation(&[(100, record("latest"))]);
        let mut time = 100;

        for old in &old_versions {
            time += 100;
            assert_eq!(observe(&mut known, time, record(old), Consistency::Eventual), ObserveOutcome::Changed, "{old}");
            time += 100;
            assert_eq!(observe(&mut known, time, record("latest"), Consistency::Strong), ObserveOutcome::Changed);
        }

        for old in &old_versions {
            let outcome = observe(&mut known, time + 100, record(old), Consistency::Eventual);
            assert_eq!(outcome, ObserveOutcome::Stale, "{old}");
        }
        assert_eq!(known.held_until(), Some(at(time + L)));
    }

    #[test]
    fn candidate_needing_operator_polls_rarely() {
        let free = observation(&[(100, released("x"))]);
        let mut candidate = Candidate::new(ms(1_000), Absence::WaitsOutLease, false);
        candidate.blocked(at(200));
        assert_eq!(candidate.next(&free, at(201)), Next::Wait(at(200 + 10_000)), "although the record is free");
    }

    /// If a malformed record is repaired with its previous version, that version looks stale until a strongly
    /// consistent read confirms it.
    #[test]
    fn record_after_damage_is_confirmed_by_strong_read() {
        let mut known = observation(&[(100, record("x")), (200, ReadResult::Malformed)]);
        let mut candidate = Candidate::new(ms(1_000), Absence::WaitsOutLease, false);
        candidate.read_succeeded(&known, SentAt(at(200)), at(200));
        assert_eq!(candidate.next(&known, at(300)), Next::Wait(at(10_200)), "an operator must repair it");
        assert_eq!(observe(&mut known, 10_210, record("x"), Consistency::Eventual), ObserveOutcome::Stale);
        candidate.read_succeeded(&known, SentAt(at(10_200)), at(10_210));
        assert_eq!(candidate.next(&known, at(10_220)), Next::Wait(at(11_210)));
        assert_eq!(candidate.next(&known, at(11_210)), Next::Read(Consistency::Strong));
    }

    /// R2: after the clock went back, the follower can't know how long the record has been unchanged, so it waits for a
    /// whole lease again.
    #[test]
    fn restarted_wait_lasts_whole_lease() {
        for (seen, wait) in [(None, Some(ms(L))), (Some(ReadResult::Absent), None), (Some(ReadResult::Malformed), None)]
        {
            let mut known = observation(&[(100, record("x"))]);
            if let Some(seen) = seen {
                observe(&mut known, 200, seen, Consistency::Strong);
            }
            assert_eq!(known.wait(), wait);
            known.restart_wait(at(5_000));
            observe(&mut known, 5_100, ReadResult::Absent, Consistency::Strong);
            assert_eq!(known.verdict(at(5_100), Absence::WaitsOutLease), Verdict::HeldUntil(at(5_000 + L)));
        }
        assert_eq!(observation(&[(100, released("x"))]).wait(), None);
        let mut unknown = Observation::default();
        unknown.restart_wait(at(5_000));
        assert_eq!(unknown, Observation::default());
    }

    #[test]
    fn retry_delay_is_jittered_over_its_second_half() {
        let free = observation(&[(100, released("x"))]);
        for (jitter, pause) in [(0.0, 125_000), (0.5, 187_500), (1.0, 250_000)] {
            let mut candidate = Candidate::new(ms(1_000), Absence::WaitsOutLease, false);
            candidate.claim_failed(ClaimFailure::NoResponse, at(100), jitter);
            candidate.read_succeeded(&free, SentAt(at(100)), at(100));
            let expected = at(100).after(Duration::from_micros(pause));
            assert_eq!(candidate.next(&free, at(100)), Next::Wait(expected), "{jitter}");
        }
        let unknown = Observation::default();
        for (jitter, pause) in [(0.0, 125_000), (0.5, 187_500), (1.0, 250_000)] {
            let mut candidate = Candidate::new(ms(1_000), Absence::WaitsOutLease, false);
            candidate.failed(true, at(0), jitter);
            let expected = Moment::default().after(Duration::from_micros(pause));
            assert_eq!(candidate.next(&unknown, at(0)), Next::Wait(expected), "{jitter}");
        }
    }
}

/// Every write tells followers the holder's heartbeat period and its announced end, if the holder has them.
#[test]
fn writes_announce_heartbeat_interval_and_planned_end() {
    let plan = |holder: &mut Scripted, sent| holder.begin(SentAt(at(sent)), version("p")).plan;
    let mut holder = after(&holding());
    assert_eq!(plan(&mut holder, H), Plan { heartbeat: Some(ms(H)), ..Plan::default() });
    let on_demand = HolderTiming { renewal: Renewal::OnDemand, ..timing() };
    let mut on_demand_holder = Scripted::claim(None, 1, on_demand, 0);
    assert_eq!(plan(&mut on_demand_holder, 0), Plan::default(), "heartbeats on demand have no schedule");

    let announced = |ending| Plan { heartbeat: Some(ms(H)), ending: Some(ms(ending)), poll_interval: None };
    let mut leaving = after(&holding());
    assert_eq!(leaving.announce(at(100), ms(1_000), ms(5_000)), Some(at(H + 250)));
    assert_eq!(plan(&mut leaving, 110), announced(H + 250 - 110));
    leaving.respond(&Response::Applied, 120, 0.0);
    assert_eq!(leaving.step(at(130)), Step::Wait(at(H)), "the schedule stands");
    assert_eq!(plan(&mut leaving, H), announced(250), "again");
    leaving.respond(&Response::Applied, H + 10, 0.0);
    leaving.resign();
    assert_eq!(plan(&mut leaving, 2 * H).ending, Some(Duration::ZERO), "while work drains");

    let mut resigned = after(&with(holding(), &[In::Resign]));
    assert_eq!(plan(&mut resigned, H).ending, Some(Duration::ZERO), "a drain that was not announced");
}

/// An announced end is due when every follower has read the announcement, but after the maximum notice at the latest.
/// Nothing is announced while heartbeats fail or are slow, because followers would not see it.
#[test]
fn announced_release_waits_until_followers_can_read_it() {
    let (poll, most) = (ms(1_000), ms(5_000));
    for (what, script, now, expected) in [
        ("followers of heartbeats read after the next one", holding(), 100, Some(H + 250)),
        ("followers that poll read within a poll", holding(), 2_000, Some(3_250)),
        ("the heartbeat that is due announces it", holding(), H - 1, Some(H - 1 + 1_250)),
        ("the heartbeat in flight does not announce it", with(holding(), &[Send(H, "b")]), H, Some(2 * H + 250)),
        ("nor does it later", with(holding(), &[Send(H, "b")]), H + A / 2, Some(2 * H + 250)),
        ("the heartbeat in flight is slow", with(holding(), &[Send(H, "b")]), H + A / 2 + 1, None),
        ("the last heartbeat failed", with(holding(), &[Send(H, "b"), Unknown(H + 10)]), H + 20, None),
        ("heartbeats succeed again", with(holding(), &[Send(H, "b"), Applied(H + 10)]), H + 300, Some(2 * H + 250)),
        ("nothing is held yet", vec![], 0, None),
        ("the end has begun already", with(holding(), &[In::Resign]), 100, None),
    ] {
        assert_eq!(after(&script).announce(at(now), poll, most), expected.map(at), "{what}");
    }
    assert_eq!(after(&holding()).announce(at(100), poll, ms(800)), Some(at(900)), "the notice is limited");
    assert_eq!(after(&holding()).announce(at(100), poll, Duration::ZERO), None);
    let on_demand = HolderTiming { renewal: Renewal::OnDemand, ..timing() };
    let mut on_demand_holder = Scripted::claim(None, 1, on_demand, 0);
    on_demand_holder.begin(SentAt(at(0)), version("a"));
    on_demand_holder.respond(&Response::Applied, 10, 0.0);
    assert_eq!(on_demand_holder.announce(at(100), poll, most), Some(at(1_350)), "it has no schedule");
}
