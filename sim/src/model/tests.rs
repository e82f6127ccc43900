use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use stateright::Model;

use super::bounds::{Bounds, Callers, Faults, Start, Validity};
use super::election::{Action, Election};
use super::report::{check, run};
use super::state::State;

/// One and a half leases.
const LATER: Duration = Duration::from_millis(7_500);

/// Two nodes without faults.
fn pair() -> Bounds {
    Bounds { nodes: 2, claims: 2, faults: Faults::default(), ..Bounds::default() }
}

/// Asserts that all invariants hold within `bounds`, and that the check reaches each case in `sees`.
fn holds(bounds: Bounds, sees: &[&str]) {
    let report = check(bounds, 1);
    println!("{report}");
    assert!(report.broken.is_empty(), "{report}");
    let seen: Vec<&str> = report.seen.iter().map(|found| found.property).collect();
    for property in sees {
        assert!(seen.contains(property), "never seen within {bounds}: {property}");
    }
    assert!(report.unique > 5_000, "only {} states", report.unique);
}

macro_rules! holds {
    ($($name:ident: $bounds:expr, sees $($property:literal)|+;)+) => {
        $(#[test]
        fn $name() {
            holds($bounds, &[$($property),+]);
        })+
    };
}

holds! {
    invariants_hold_for_three_nodes_without_faults: Bounds { nodes: 3, claims: 3, ..pair() },
        sees "an expired lease is taken over" | "a holder loses its lease by its own clock";
    invariants_hold_with_lost_and_duplicated_messages: Bounds { faults: Faults { losses: 1, duplicates: 1, ..Faults::default() }, ..pair() },
        sees "a write follows one of its own whose response was lost" | "a late or repeated write is refused"
            | "a late or repeated write is applied";
    invariants_hold_while_draining_until_hard_limit: Bounds {
            validity: Validity::Usual,
            faults: Faults { losses: 1, ..Faults::default() },
            ..pair()
        },
        sees "a holder loses its lease by its own clock" | "a released record is claimed";
    invariants_hold_after_three_lost_messages: Bounds { faults: Faults { losses: 3, ..Faults::default() }, ..pair() },
        sees "the record resolves writes without an answer";
    invariants_hold_after_resignation: Bounds { faults: Faults { resigns: 1, ..Faults::default() }, ..pair() },
        sees "a released record is claimed";
    invariants_hold_beside_a_blocking_thread: Bounds { faults: Faults { threads: 1, ..Faults::default() }, ..pair() },
        sees "a lease gets overtime" | "a released record is claimed" | "an expired lease is taken over";
    invariants_hold_after_leader_crash: Bounds {
            horizon: LATER,
            faults: Faults { crashes: 1, ..Faults::default() },
            ..pair()
        },
        sees "a leader that crashed is followed by another";
    invariants_hold_for_fenced_effects: Bounds { faults: Faults { effects: 2, ..Faults::default() }, ..pair() },
        sees "an effect of an earlier leader is fenced off";
    invariants_hold_when_held_lease_is_shortened: Bounds {
            start: Start::HeldLong,
            faults: Faults { losses: 1, shortenings: 1, ..Faults::default() },
            ..pair()
        },
        sees "an expired lease is taken over";
    invariants_hold_with_stale_reads: Bounds { faults: Faults { losses: 1, stale_reads: 2, ..Faults::default() }, ..pair() },
        sees "an expired lease is taken over";
    invariants_hold_under_instructions: Bounds { faults: Faults { instructions: 2, ..Faults::default() }, ..pair() },
        sees "a holder steps down for an operator" | "a paused record is resumed" | "a released record is claimed";
    invariants_hold_for_tries_that_take_over_if_dead: Bounds {
            callers: Callers::Tries,
            faults: Faults { losses: 1, ..Faults::default() },
            ..pair()
        },
        sees "an expired lease is taken over" | "a try ends without the lock";
    invariants_hold_when_a_lock_is_passed_on: Bounds {
            callers: Callers::Tries,
            faults: Faults { resigns: 1, ..Faults::default() },
            ..pair()
        },
        sees "a lock is passed on" | "a late or repeated write is refused" | "a late or repeated write is applied";
    invariants_hold_when_creation_is_withdrawn: Bounds::withdrawals(),
        sees "a late or repeated write is refused" | "a released record is claimed";
    invariants_hold_without_existing_record: Bounds { start: Start::Cold, ..pair() },
        sees "an expired lease is taken over" | "a released record is claimed";
}

/// With clocks that are off by 200 parts per million, exclusion holds if the timing assumes 200, and fails if it assumes
/// 0 or 199. The leaders then overlap by only 4 ms or 20 µs, which random runs never hit.
#[test]
fn clock_drift_margin_is_sufficient_and_necessary() {
    for validity in [Validity::Longest, Validity::Usual] {
        let exact = run(Bounds { validity, ..Bounds::quartz(200) }, None, 1);
        assert!(exact.broken.is_empty(), "{exact}");
        assert!(exact.seen.iter().any(|found| found.property == "an expired lease is taken over"), "{exact}");
        for assumed in [0, 199] {
            let short = run(Bounds { validity, ..Bounds::quartz(assumed) }, None, 1);
            let found = short.broken.first().unwrap_or_else(|| panic!("not noticed: {short}"));
            println!("{validity:?}, {assumed} ppm assumed: {} states\n{}", short.unique, found.path);
            assert!(found.property.starts_with("I1"), "{short}");
            assert!(found.path.contains("Claim"), "no takeover in\n{}", found.path);
        }
    }
}

/// The test of the drift margin relies on this: any slack in the timing would hide a margin that is too small.
#[test]
fn longest_validity_leaves_no_slack() {
    for bounds in [Bounds::default(), Bounds::quartz(200)] {
        let timing = bounds.timing().expect("a valid timing");
        let (million, off) = (1_000_000, u128::from(bounds.drift));
        let safe = bounds.lease.as_nanos() * (million - off) / (million + off);
        assert_eq!((timing.validity() + timing.guard()).as_nanos(), safe);
        assert_eq!(timing.hard_limit(), timing.validity());
        let more = timing.to_builder().validity(timing.validity() + Duration::from_nanos(10)).build();
        assert!(more.is_err(), "{more:?}");
    }
}

/// Each mutant must break the expected property. That also shows that the model runs the real state machines.
#[cfg(feature = "mutants")]
#[test]
fn model_checker_detects_broken_rules() {
    let detections = super::detect_mutants();
    for detection in &detections {
        println!("{:24} {:?}", detection.what, detection.found);
        assert!(detection.is_expected(), "{} within {}", detection.what, detection.bounds);
    }
    let by = |what: &str| {
        let found = detections.iter().find(|detection| detection.what == what).and_then(|detection| detection.found);
        found.and_then(|(property, _)| property.split(':').next())
    };
    for (what, property) in [
        ("DeadlineFromResponse", "I1"),
        ("LeaseNotLowered", "I1"),
        ("FirstSeenFromSend", "I1"),
        ("TimerNotReset", "I1"),
        ("OwnLease", "I1"),
        ("NoDriftMargin", "I1"),
        ("TokenNotRaised", "I2"),
        ("OwnerOnlyRenew", "I3"),
        ("FirstTokenKept", "I4"),
        ("ReleaseBeforeWorkEnds", "I5"),
        ("StrictCondition", "R3"),
        ("FailedConditionIsLoss", "R4"),
        ("DrainWithoutBound", "R7"),
        ("BlockingThreadIgnored", "R7"),
        ("ValidInOvertime", "R7"),
        ("AbsentIsReleased", "R7"),
        ("ReviveAfterDeadline", "R8"),
        ("ExpiredLeaseResigns", "R8"),
        ("RequestsKept", "I10"),
        ("SuccessorTakesHeldLease", "I1"),
        ("PausedClaimed", "I11"),
        ("ClaimOutlastsPause", "R7"),
    ] {
        assert_eq!(by(what), Some(property), "{what}");
    }
}

/// Without its mutant, each of the bounds has no violation. So the mutant is the cause of the violation that is found.
#[cfg(feature = "mutants")]
#[test]
fn mutant_bounds_hold_without_mutants() {
    let mut checked: Vec<Bounds> = Vec::new();
    for (mutant, bounds) in super::mutants::bounds_by_mutant() {
        if checked.contains(&bounds) || mutant == crate::mutant::Mutant::FailedConditionIsLoss {
            // `invariants_hold_after_three_lost_messages` already checks the bounds of `FailedConditionIsLoss`.
            continue;
        }
        let report = check(bounds, 1);
        assert!(report.broken.is_empty(), "{report}");
        checked.push(bounds);
    }
}

fn held_by_one(nodes: usize) -> (Election, State) {
    let model = Election::new(Bounds { nodes, ..pair() }, None);
    let state = model.init_states().remove(0);
    (model, state)
}

fn hash(state: &State) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}

#[test]
fn thread_count_does_not_change_explored_states() {
    let bounds = Bounds { faults: Faults { losses: 1, ..Faults::default() }, ..pair() };
    let (one, two) = (check(bounds, 1), check(bounds, 2));
    assert_eq!((one.unique, one.states), (two.unique, two.states));
    assert!(two.broken.is_empty(), "{two}");
}

#[test]
fn one_holder_property_fails_for_two_holders() {
    let (model, mut state) = held_by_one(2);
    let property = model.property(super::properties::ONE_HOLDER);
    assert!((property.condition)(&model, &state));
    state.nodes[1] = std::sync::Arc::clone(&state.nodes[0]);
    assert!(!(property.condition)(&model, &state));
}

#[test]
fn model_treats_followers_as_interchangeable() {
    let (model, state) = held_by_one(3);
    let after = |action: Action| model.next_state(&state, action).expect("every action leads somewhere");
    assert_eq!(hash(&after(Action::Wake(1))), hash(&after(Action::Wake(2))));
    assert_ne!(hash(&after(Action::Wake(1))), hash(&state));
    assert_ne!(hash(&after(Action::Wake(0))), hash(&after(Action::Wake(1))));
}
