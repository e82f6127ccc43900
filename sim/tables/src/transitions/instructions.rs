//! What holders and candidates do with the instructions of operators (R15).

use std::sync::Arc;

use super::script::{In, Scripted, after, holding, with};
use super::*;

/// A candidate that operators can nominate by the name `owner`, or by the ID `host`.
fn named(owner: &str) -> Candidate {
    let names = CandidateNames { owner: owner.into(), id: "host".into() };
    Candidate::new(ms(1_000), Absence::WaitsOutLease, false).with_names(Some(names))
}

/// A request that the leader step down, optionally in favour of `successor`.
fn step_down(at_once: bool, successor: Option<&str>) -> Instructions {
    let candidate = successor.map(Into::into);
    let step_down = Some(Instruction { at_once, candidate, ..Instruction::default() });
    Instructions { step_down, ..Instructions::default() }
}

/// A held record with the version `name`, into which an operator has written `instructions`.
fn instructed(name: &str, instructions: Instructions) -> ObservedRecord {
    ObservedRecord { instructions: Some(Arc::new(instructions)), ..observed(name) }
}

/// The state after `script` of a holder that operators can ask to step down.
fn accepting_step_down(script: &[In]) -> Scripted {
    let mut holder = after(script);
    *holder = Holder::clone(&holder).accepting_step_down();
    holder
}

/// The observation of a client that has read `record` at time 0.
fn known(record: ObservedRecord) -> Observation {
    let mut known = Observation::default();
    known.observe(ReadResult::Record(record), SentAt(at(0)), ReceivedAt(at(0)), Consistency::Strong);
    known
}

/// A request to step down refuses the next renewal, which is how the holder learns of it. The holder repeats the
/// renewal at once, with a condition that ignores the request.
#[test]
fn holder_hears_request_and_keeps_its_lease() {
    let pause = Instructions { pause: Some(Instruction::default()), ..step_down(false, None) };
    for (request, reason) in [
        (step_down(true, None), EndReason::Resigned),
        (step_down(false, None), EndReason::HandedOff),
        (pause, EndReason::Paused),
    ] {
        let mut holder = accepting_step_down(&holding());
        let renewal = holder.begin(SentAt(at(H)), version("b"));
        assert!(renewal.unless_asked);
        let seen = ReadResult::Record(instructed("a", request));
        holder.respond(&Response::Refused(seen), H + 10, 0.0);
        assert_eq!((holder.held_until(), holder.misses()), (Some(at(V)), 0), "the deadline stays where it was");
        assert_eq!(holder.step(at(H + 10)), Step::Send, "the renewal that was refused follows at once");
        assert!(!holder.begin(SentAt(at(H + 10)), version("c")).unless_asked);

        let mut term = Term::new(policy(), at(0));
        let work = Work { in_progress: true, ..Work::NONE };
        assert_eq!(term.step(&mut holder, work, at(H + 10)), TermStep::Cancel(reason));
    }
}

fn policy() -> TermPolicy {
    TermPolicy {
        poll_interval: ms(1_000),
        notice: Duration::ZERO,
        drain: ms(1_000),
        on_drain_timeout: OnDrainTimeout::LetExpire,
        overtime: ms(1_000),
        end_at_first_miss: false,
        max_term: None,
        watchdog_timeout: None,
    }
}

#[test]
fn locks_and_claims_ignore_requests() {
    let asked = ReadResult::Record(instructed("a", step_down(true, None)));
    let mut lock = after(&with(holding(), &[In::Send(H, "b"), In::Refused(H + 10, asked)]));
    assert_eq!(lock.step_down_request(), None);
    assert!(!lock.begin(SentAt(at(H + 20)), version("c")).unless_asked);

    // A claim ignores a request in the record that it replaces, because that request was meant for the previous term.
    let earlier = ReadResult::Record(instructed("old", step_down(true, None)));
    let mut claiming = accepting_step_down(&[In::Send(0, "a")]);
    claiming.respond(&Response::Refused(earlier), 10, 0.0);
    assert_eq!(claiming.step_down_request(), None);
}

#[test]
fn successor_claims_first_after_release_only() {
    let claims_at = |owner: &str, released| {
        let known = known(ObservedRecord { released, ..instructed("a", step_down(true, Some("next"))) });
        let mut candidate = named(owner);
        candidate.read_succeeded(&known, SentAt(at(0)), at(0));
        (0..20_000).step_by(10).find(|time| matches!(candidate.next(&known, at(*time)), Next::Claim(_)))
    };
    assert_eq!((claims_at("next", true), claims_at("another", true)), (Some(0), Some(2_000)));
    assert_eq!((claims_at("next", false), claims_at("another", false)), (Some(L), Some(L)), "nobody has released it");
}

#[test]
fn paused_record_is_read_and_not_claimed() {
    let paused = Instructions { pause: Some(Instruction::default()), ..Instructions::default() };
    let mut known = known(ObservedRecord { released: true, ..instructed("a", paused) });
    let mut candidate = named("next");
    assert_eq!(known.verdict(at(5 * L), Absence::WaitsOutLease), Verdict::Paused);
    assert_eq!(candidate.next(&known, at(5 * L)), Next::Read(Consistency::Eventual));
    let (sent, received) = (SentAt(at(5 * L)), ReceivedAt(at(5 * L)));
    known.observe(released("a"), sent, received, Consistency::Eventual);
    assert!(matches!(candidate.next(&known, at(5 * L)), Next::Claim(_)), "it was resumed");
}

/// The leader steps down as soon as the nominee accepts, so a candidate that could not lead must not accept.
#[test]
fn only_ready_candidates_accept_nominations() {
    let nominate = |nominee: &str| {
        let nomination = Some(Instruction { candidate: Some(nominee.into()), ..Instruction::default() });
        Instructions { nomination, ..Instructions::default() }
    };
    let accepts_at = |time, candidate: &Candidate, record| candidate.nomination(&known(record), at(time)).is_some();
    let accepts = |candidate: &Candidate, record| accepts_at(0, candidate, record);
    let ready = named("next");
    for (nominee, expected) in [("next", true), ("host", true), ("another", false)] {
        assert_eq!(accepts(&ready, instructed("a", nominate(nominee))), expected, "{nominee}");
    }
    let nominated = instructed("a", nominate("next"));
    assert!(!accepts(&ready, ObservedRecord { released: true, ..nominated.clone() }), "nobody has to step down");
    let (mut paused, mut failing, mut denied) = (named("next"), named("next"), named("next"));
    paused.set_paused(true);
    failing.failed(true, at(0), 0.0);
    denied.claim_failed(ClaimFailure::NeedsOperator, at(0), 0.0);
    denied.read_succeeded(&known(nominated.clone()), SentAt(at(0)), at(0));
    assert!(accepts_at(11_000, &denied, nominated.clone()), "its last claim failed long ago");
    for unready in [paused, failing, denied] {
        assert!(!accepts(&unready, nominated.clone()), "{unready:?}");
    }
    let both = Instructions { nomination: nominate("next").nomination, ..step_down(false, None) };
    assert!(!accepts(&ready, instructed("a", both)), "the leader steps down already");

    // A candidate that is backing off, for example because its work has failed, accepts only when it may claim again.
    let waits = named("next").with_claim_backoff(ClaimBackoff { not_before: at(30_000), ..ClaimBackoff::default() });
    let accepts_from = (0..40_000).step_by(1_000).find(|time| accepts_at(*time, &waits, nominated.clone()));
    assert_eq!(accepts_from, Some(30_000));
}

/// The held record `old` after `pauses` pauses. If `is_paused`, the last of them is not over.
fn paused_times(pauses: u64, is_paused: bool) -> ObservedRecord {
    let pause = is_paused.then(Instruction::default);
    instructed("old", Instructions { pause, pauses, ..Instructions::default() })
}

/// A claim carries this count. If it included a current pause, a late copy of the claim would pass after the resume.
#[test]
fn only_pauses_that_are_over_are_counted() {
    let mut known = Observation::default();
    for (what, seen, expected) in [
        ("never paused", observed("old"), (false, 0)),
        ("the first pause", paused_times(1, true), (true, 0)),
        ("resumed twice", paused_times(2, false), (false, 2)),
        ("the third pause", paused_times(3, true), (true, 2)),
        ("a record without the count", observed("old"), (false, 2)),
    ] {
        known.observe(ReadResult::Record(seen), SentAt(at(0)), ReceivedAt(at(0)), Consistency::Strong);
        assert_eq!((known.is_paused(), known.ended_pauses()), expected, "{what}");
    }
}

/// I11: the candidate has seen two pauses end, and its claim is refused although the version is the expected one.
#[test]
fn claim_ends_at_any_pause_that_its_candidate_has_not_seen_end() {
    for (what, seen, expected) in [
        ("no further pause", paused_times(2, false), Phase::Claiming),
        ("an older count", paused_times(1, false), Phase::Claiming),
        ("a further pause", paused_times(3, true), Phase::Refused),
        ("a further pause, and its resume", paused_times(3, false), Phase::Refused),
        ("a pause that was not counted", paused_times(2, true), Phase::Refused),
    ] {
        let mut holder = after(&[]);
        *holder = Holder::clone(&holder).after_pauses(2);
        let claim = holder.begin(SentAt(at(0)), version("a"));
        assert_eq!(claim.pauses, 2);

        holder.respond(&Response::Refused(ReadResult::Record(seen)), 10, 0.0);
        assert_eq!(holder.phase(), expected, "{what}");
    }
}
