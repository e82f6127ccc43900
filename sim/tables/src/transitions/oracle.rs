//! Every phase, every set of open writes, every input, and every second input: the holder compared with the rules.
//!
//! The oracle keeps a history of what was sent and what became of it, and derives everything from that each time. It
//! shares no code with the holder, and none of its shortcuts.

mod input;
mod pair;
mod rules;

use self::input::*;
use self::pair::Pair;
use super::*;

fn inputs() -> Vec<Input> {
    use Input::{
        Abandon, Announce, Applied, BeginRead, ClockWentBack, Expire, JustBefore, Poll, Read, ReadFailed, Refused,
        ReleaseAgain, Resign, Send, Stray, Unknown, WorkEnded,
    };
    let mut all = vec![
        Applied(Which::Older),
        Applied(Which::Newer),
        Unknown(Which::Older),
        Unknown(Which::Newer),
        Stray,
        BeginRead,
        ReadFailed,
        Send,
        Poll(1),
        Poll(A),
        Poll(L),
        Poll(3 * L),
        JustBefore,
        Expire,
        Resign,
        WorkEnded,
        Abandon,
        Input::Promise(Promise::Longer),
        Input::Promise(Promise::Shorter),
        Announce,
        ClockWentBack,
        ReleaseAgain,
        Input::ReleaseLate,
    ];
    for shown in SHOWN {
        all.extend([Refused(Which::Older, shown), Refused(Which::Newer, shown), Read(shown)]);
    }
    all
}

type Script = Vec<Input>;

/// What was sent since the claim, and is open.
fn open_writes() -> Vec<(&'static str, Script)> {
    use Input::{Applied, Poll, Promise as Set, Refused, Send, Unknown};
    use Promise::{Longer, Shorter, Usual};
    let older = Which::Older;
    let unknown = |count| [Send, Unknown(older)].repeat(count);
    vec![
        ("none", vec![]),
        ("one in flight", vec![Send]),
        ("one late in flight", vec![Send, Poll(A)]),
        ("one in flight for as long as the lease", vec![Send, Poll(L)]),
        ("two in flight", vec![Send, Poll(H), Send]),
        ("one unanswered", vec![Send, Unknown(older)]),
        ("one in flight after one unanswered", vec![Send, Unknown(older), Send]),
        ("two in flight after one unanswered", vec![Send, Unknown(older), Send, Send]),
        ("three unanswered", unknown(3)),
        (
            "one in flight after one that a read has found",
            vec![Send, Input::BeginRead, Input::Read(Shown::Latest), Send],
        ),
        (
            "two unanswered after a read that found none of two",
            [unknown(2), vec![Input::BeginRead, Input::Read(Shown::Expected)], unknown(2)].concat(),
        ),
        ("a longer one in flight", vec![Set(Longer), Send]),
        ("a shorter one in flight", vec![Set(Shorter), Send]),
        (
            "a shorter one unanswered, then a longer one in flight",
            vec![Set(Shorter), Send, Unknown(older), Set(Longer), Send],
        ),
        ("a longer one in flight, then a shorter one", vec![Set(Longer), Send, Set(Shorter), Send]),
        ("a longer one acknowledged, a usual one in flight", vec![Set(Longer), Send, Applied(older), Set(Usual), Send]),
        (
            "an older one adopted, shorter ones open after it",
            vec![
                Set(Longer),
                Send,
                Unknown(older),
                Set(Shorter),
                Send,
                Unknown(older),
                Send,
                Refused(older, Shown::First),
            ],
        ),
        (
            "the older of two acknowledged, a shorter one in flight",
            vec![Set(Longer), Send, Set(Shorter), Send, Applied(older)],
        ),
    ]
}

/// What brings a holder, or a claim, into each phase.
fn phases(held: bool) -> Vec<(&'static str, Script)> {
    use Input::{Abandon, Applied, BeginRead, ClockWentBack, Expire, Poll, Read, Resign, Send, Unknown, WorkEnded};
    let read = |shown| vec![BeginRead, Read(shown)];
    let mut all = vec![
        ("as it is", vec![]),
        ("a read is in flight", vec![BeginRead]),
        ("the clock went back", vec![ClockWentBack]),
        ("releasing", vec![WorkEnded]),
        ("releasing, sent", vec![WorkEnded, Send]),
        ("releasing, two sent", vec![WorkEnded, Send, Poll(1), Send]),
        ("releasing, unanswered", vec![WorkEnded, Send, Unknown(Which::Older)]),
        ("released", vec![WorkEnded, Send, Applied(Which::Older)]),
        ("given up", vec![WorkEnded, Send, Unknown(Which::Older), Poll(3 * L)]),
        ("given up just after a failure", vec![WorkEnded, Send, Poll(3 * L), Unknown(Which::Older), Poll(1)]),
        ("releasing, no record", vec![WorkEnded, Send, Input::Refused(Which::Older, Shown::Absent)]),
        ("abandoned", vec![Abandon]),
        ("refused, or taken over", read(Shown::Another)),
    ];
    if held {
        all.extend([
            ("draining", vec![Resign]),
            ("its end is announced", vec![Input::Announce, Poll(H)]),
            ("lost by the deadline", vec![Expire]),
            ("lost by the deadline while draining", vec![Resign, Expire]),
            ("record gone", read(Shown::Absent)),
            ("record damaged", read(Shown::Malformed)),
            ("released by another client", read(Shown::ExpectedReleased)),
            ("an earlier term", read(Shown::Earlier(Writer::Ours))),
            ("taken over before the release", vec![WorkEnded, Send, Input::Refused(Which::Older, Shown::Another)]),
        ]);
    }
    all
}

/// All combinations.
fn states(renewal: Renewal) -> Vec<Pair> {
    use Input::{Applied, Send};
    let mut all = Vec::new();
    for (old, first) in [
        (Some(version("old")), vec![]),
        (None, vec![]),
        (Some(version("old")), vec![Send, Applied(Which::Older)]),
        (None, vec![Send, Applied(Which::Older)]),
    ] {
        for (_, open) in open_writes() {
            for (_, phase) in phases(!first.is_empty()) {
                let mut pair = Pair::new(old.clone(), renewal);
                // Inputs that are impossible in this state are skipped.
                for input in first.iter().chain(&open).chain(&phase) {
                    pair.feed(*input);
                    pair.check();
                }
                all.push(pair);
            }
        }
    }
    all
}

/// R1 and R3 to R8.
#[test]
fn holder_matches_oracle_for_all_inputs() {
    let (states, inputs) = (states(Renewal::Scheduled), inputs());
    let (mut pairs, mut reached) = (0_u64, Vec::new());
    for state in &states {
        for first in &inputs {
            let mut once = state.clone();
            if !once.feed(*first) {
                continue;
            }
            once.check();
            if !reached.contains(&once.rules.phase) {
                reached.push(once.rules.phase);
            }
            for second in &inputs {
                let mut twice = once.clone();
                if twice.feed(*second) {
                    twice.check();
                    pairs += 1;
                }
            }
        }
    }
    println!("{} states, {} inputs, {pairs} pairs of them, {} phases", states.len(), inputs.len(), reached.len());
    assert!(pairs > 200_000, "only {pairs} pairs");
    // All phases, with every kind of loss and of end.
    assert_eq!(reached.len(), 15, "{reached:?}");
}

/// With heartbeats on demand, only retries are sent without a request.
#[test]
fn holder_with_heartbeats_on_demand_matches_oracle() {
    for state in states(Renewal::OnDemand) {
        for input in inputs() {
            let mut once = state.clone();
            if once.feed(input) {
                once.check();
                // By then a write without an answer is late, and the next heartbeat of a schedule would be due.
                once.feed(Input::Poll(H));
                once.check();
            }
        }
    }
}
