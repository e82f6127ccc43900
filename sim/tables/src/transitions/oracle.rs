//! Compares the holder with an oracle: in every phase, with many sets of pending writes, for every pair of inputs.
//!
//! The oracle (`rules.rs`) keeps the whole history of writes, and derives deadlines and conditions from that history
//! each time. It shares no code with the holder, and has none of the holder's optimisations. `input.rs` defines the
//! inputs, and `pair.rs` gives them to both sides and compares the results.

mod input;
mod pair;
mod rules;

use self::input::*;
use self::pair::Pair;
use super::*;

type Script = Vec<Input>;

/// The inputs that are tried in each state.
fn inputs() -> Vec<Input> {
    let mut inputs = vec![
        Input::Applied(Which::Older),
        Input::Applied(Which::Newer),
        Input::Unknown(Which::Older),
        Input::Unknown(Which::Newer),
        Input::StrayResponse,
        Input::BeginRead,
        Input::ReadFailed,
        Input::Send,
        Input::StepAfter(1),
        Input::StepAfter(A),
        Input::StepAfter(L),
        Input::StepAfter(3 * L),
        Input::JustBeforeDeadline,
        Input::AtDeadline,
        Input::Resign,
        Input::WorkEnded,
        Input::Abandon,
        Input::SetLease(LeaseLength::Longer),
        Input::SetLease(LeaseLength::Shorter),
        Input::Announce,
        Input::ClockWentBack,
        Input::ReleaseAgain,
        Input::ReleaseLate,
    ];

    for shown in SHOWN {
        inputs.extend([Input::Refused(Which::Older, shown), Input::Refused(Which::Newer, shown), Input::Read(shown)]);
    }
    inputs
}

/// Scripts that leave different sets of writes pending, each with a description of that set.
fn pending_write_scripts() -> Vec<(&'static str, Script)> {
    use Input::{Applied, BeginRead, Read, Refused, Send, SetLease, StepAfter, Unknown};
    use LeaseLength::{Longer, Shorter, Usual};
    use Which::Older;

    let failed_writes = |count| [Send, Unknown(Older)].repeat(count);
    vec![
        ("none", vec![]),
        ("one in flight", vec![Send]),
        ("one in flight and late", vec![Send, StepAfter(A)]),
        ("one in flight for as long as the lease", vec![Send, StepAfter(L)]),
        ("two in flight", vec![Send, StepAfter(H), Send]),
        ("one failed", vec![Send, Unknown(Older)]),
        ("one failed, then one in flight", vec![Send, Unknown(Older), Send]),
        ("one failed, then two in flight", vec![Send, Unknown(Older), Send, Send]),
        ("three failed", failed_writes(3)),
        ("one found by a read, then one in flight", vec![Send, BeginRead, Read(Shown::LatestPending), Send]),
        (
            "two failed, a read found neither, then two more failed",
            [failed_writes(2), vec![BeginRead, Read(Shown::Expected)], failed_writes(2)].concat(),
        ),
        ("a longer lease in flight", vec![SetLease(Longer), Send]),
        ("a shorter lease in flight", vec![SetLease(Shorter), Send]),
        (
            "a shorter lease failed, then a longer lease in flight",
            vec![SetLease(Shorter), Send, Unknown(Older), SetLease(Longer), Send],
        ),
        ("a longer and then a shorter lease in flight", vec![SetLease(Longer), Send, SetLease(Shorter), Send]),
        (
            "a longer lease acknowledged, then a usual lease in flight",
            vec![SetLease(Longer), Send, Applied(Older), SetLease(Usual), Send],
        ),
        (
            "a longer lease found by a refusal, with two shorter leases pending after it",
            vec![
                SetLease(Longer),
                Send,
                Unknown(Older),
                SetLease(Shorter),
                Send,
                Unknown(Older),
                Send,
                Refused(Older, Shown::FirstPending),
            ],
        ),
        (
            "a longer lease acknowledged while a shorter lease is in flight",
            vec![SetLease(Longer), Send, SetLease(Shorter), Send, Applied(Older)],
        ),
    ]
}

/// Scripts that bring a holder into each phase, each with a description of that phase. Some phases can be reached only
/// if the lease `is_held` before the script.
fn phase_scripts(is_held: bool) -> Vec<(&'static str, Script)> {
    use Input::{
        Abandon, Announce, Applied, AtDeadline, BeginRead, ClockWentBack, Read, Refused, Resign, Send, StepAfter,
        Unknown, WorkEnded,
    };
    use Which::Older;

    let read = |shown| vec![BeginRead, Read(shown)];
    let mut scripts = vec![
        ("unchanged", vec![]),
        ("a read is in flight", vec![BeginRead]),
        ("the clock went back", vec![ClockWentBack]),
        ("a release is due", vec![WorkEnded]),
        ("a release is in flight", vec![WorkEnded, Send]),
        ("two releases are in flight", vec![WorkEnded, Send, StepAfter(1), Send]),
        ("a release has failed", vec![WorkEnded, Send, Unknown(Older)]),
        ("released", vec![WorkEnded, Send, Applied(Older)]),
        ("release given up", vec![WorkEnded, Send, Unknown(Older), StepAfter(3 * L)]),
        (
            "release given up just after it failed",
            vec![WorkEnded, Send, StepAfter(3 * L), Unknown(Older), StepAfter(1)],
        ),
        ("a release has found no record", vec![WorkEnded, Send, Refused(Older, Shown::Absent)]),
        ("abandoned", vec![Abandon]),
        ("refused, or taken over", read(Shown::Another)),
    ];

    if is_held {
        scripts.extend([
            ("draining", vec![Resign]),
            ("the end is announced", vec![Announce, StepAfter(H)]),
            ("lost by the deadline", vec![AtDeadline]),
            ("lost by the deadline while draining", vec![Resign, AtDeadline]),
            ("record gone", read(Shown::Absent)),
            ("record malformed", read(Shown::Malformed)),
            ("released by another client", read(Shown::ExpectedReleased)),
            ("an earlier term was restored", read(Shown::Earlier(Writer::Ours))),
            ("taken over before the release", vec![WorkEnded, Send, Refused(Older, Shown::Another)]),
        ]);
    }
    scripts
}

/// The states in which the inputs are tried. They are all combinations of a claim that replaces or creates the record
/// and is acknowledged or not, a set of pending writes, and a phase.
fn states(renewal: Renewal) -> Vec<Pair> {
    let mut states = Vec::new();
    for is_held in [false, true] {
        let claim_script = if is_held { vec![Input::Send, Input::Applied(Which::Older)] } else { vec![] };

        for claimed_version in [Some(version("old")), None] {
            for (_, write_script) in pending_write_scripts() {
                for (_, phase_script) in phase_scripts(is_held) {
                    let mut pair = Pair::new(claimed_version.clone(), renewal);
                    // Some combinations contain an impossible input. The script then continues with the next input.
                    for input in claim_script.iter().chain(&write_script).chain(&phase_script) {
                        pair.feed(*input);
                        pair.check();
                    }
                    states.push(pair);
                }
            }
        }
    }
    states
}

/// R1 and R3 to R8: in each state, the holder agrees with the oracle after any two further inputs.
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
    // The inputs must have reached every phase, with every kind of loss and every outcome of a release.
    assert_eq!(reached.len(), 15, "{reached:?}");
}

/// A holder that renews on demand sends no heartbeat without a request, apart from retries.
#[test]
fn holder_with_heartbeats_on_demand_matches_oracle() {
    for state in states(Renewal::OnDemand) {
        for input in inputs() {
            let mut once = state.clone();
            if once.feed(input) {
                once.check();
                // After one heartbeat period, a write without a response is late, and a scheduled heartbeat would be
                // due.
                once.feed(Input::StepAfter(H));
                once.check();
            }
        }
    }
}
