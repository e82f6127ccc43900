//! Tests of the checker: it must find each kind of violation in made-up journals.

use super::super::faults::{InjectedFault, Kind};
use super::super::journal::{Process, beliefs, events};
use super::*;

const MS: u64 = 1_000_000;

fn process(replica: usize) -> Process {
    Process { replica, number: 1 }
}

/// Beliefs in the format of the journals of replicas 0, 1, ….
fn evidence(journals: &[&str]) -> Evidence {
    let effects = [(1, true), (2, true), (2, true)];
    let effects = effects.map(|(token, accepted)| Effect { fenced: true, token, accepted }).to_vec();
    let of = |(replica, text): (usize, &&str)| beliefs(text, process(replica));
    Evidence { beliefs: journals.iter().enumerate().flat_map(of).collect(), effects, ..Evidence::default() }
}

fn only_failure(evidence: &Evidence) -> String {
    let verdict = judge(evidence);
    assert_eq!(verdict.failures.len(), 1, "{verdict:?}");
    verdict.failures[0].clone()
}

#[test]
fn consecutive_leaders_pass_and_gap_is_measured() {
    let verdict = judge(&evidence(&["1 100 200\n3 450 500\n", "2 210 390\n"]));
    assert!(verdict.failures.is_empty(), "{verdict:?}");
    assert_eq!((verdict.terms, verdict.overlaps, verdict.smallest_gap, verdict.led), (3, 0, Some(10), 330));
    assert_eq!((verdict.applied, verdict.refused, verdict.stale), (3, 0, 0));
}

#[test]
fn overlap_with_a_long_earlier_term_is_found() {
    for journals in [["1 100 200\n", "2 200 300\n"], ["1 100 900\n3 950 960\n", "2 300 400\n"]] {
        let verdict = judge(&evidence(&journals));
        assert_eq!((verdict.overlaps, verdict.failures.len()), (1, 1), "{verdict:?}");
        assert!(verdict.failures[0].contains("two holders at once"), "{verdict:?}");
    }
    let long = judge(&evidence(&["1 100 900\n", "2 300 400\n3 500 600\n"]));
    assert_eq!(long.overlaps, 2, "the first belief overlaps with both others: {long:?}");
}

#[test]
fn single_check_counts() {
    // The second belief begins after its last check, so there was a single check.
    let verdict = judge(&evidence(&["1 100 200\n", "2 250 140\n"]));
    assert!(verdict.failures.is_empty(), "the check may have been after the first term: {verdict:?}");
    assert!(only_failure(&evidence(&["1 100 200\n", "2 150 140\n"])).contains("two holders at once"));
    assert!(only_failure(&evidence(&["2 100 200\n", "1 250 240\n"])).contains("did not increase"));
}

#[test]
fn token_that_does_not_increase_is_found() {
    for journals in [["2 100 200\n", "1 300 400\n"], ["2 100 200\n", "2 300 400\n"]] {
        assert!(only_failure(&evidence(&journals)).contains("did not increase"));
    }
}

#[test]
fn accepted_stale_write_fails_only_when_fenced() {
    let effect = |fenced, token, accepted| Effect { fenced, token, accepted };
    let mut evidence = evidence(&["1 100 200\n", "2 300 400\n"]);
    evidence.effects.extend([effect(true, 1, false), effect(false, 2, true), effect(false, 1, true)]);
    let verdict = judge(&evidence);
    assert!(verdict.failures.is_empty(), "{verdict:?}");
    assert_eq!((verdict.refused, verdict.plain_applied, verdict.plain_stale), (1, 2, 1));
    evidence.effects.push(effect(true, 1, true));
    assert!(only_failure(&evidence).contains("a stale effect was accepted"));
    evidence.effects.pop();
    evidence.effects.push(effect(true, 2, false));
    assert!(only_failure(&evidence).contains("a current effect was refused"), "a fence must accept current effects");
}

#[test]
fn run_without_events_fails() {
    let failures = judge(&Evidence::default()).failures;
    assert_eq!(failures.len(), 2, "{failures:?}");
}

/// Replica 0 leads term 1. It is stopped at 1 s and continued at 7 s, and replica 1 takes over.
fn thawed(journal: &str) -> Evidence {
    let mut evidence = evidence(&["1 100000000 999000000\n", "2 5000000000 9000000000\n"]);
    let (at, until) = (1_000 * MS, Some(7_000 * MS));
    evidence.faults.push(InjectedFault {
        kind: Kind::StopTwoLeases,
        process: Some(process(0)),
        led: Some(1),
        at,
        until,
    });
    evidence.events.insert(process(0), events(journal));
    evidence
}

const CANCELLED: &str = "cancelled 1 7003000000 thread\ncancelled 1 7004000000 task\n";

#[test]
fn leader_cancelled_in_time_passes() {
    let verdict = judge(&thawed(&format!("check 1 999000000 7001000000 7001100000 false\n{CANCELLED}")));
    assert!(verdict.failures.is_empty(), "{verdict:?}");
    let thaw = Thaw { stopped: 6_000 * MS, checked: 1_100_000, cancelled: 4 * MS, starved: 1_100_000 };
    assert_eq!(verdict.thaws, [thaw]);
    let failover = Failover { kind: Kind::StopTwoLeases, took: 4_000 * MS, undisturbed: true };
    assert_eq!(verdict.failovers, [failover]);
}

#[test]
fn leadership_claimed_at_first_check_is_found() {
    let check = format!("check 1 999000000 7001000000 7001100000 true\n{CANCELLED}");
    assert!(only_failure(&thawed(&check)).contains("at its first check"));
    // This check was read before the stop, and its result came before or after it. So the next check counts.
    let long = "check 1 999000000 1000000000 7001000000 true\n";
    assert!(only_failure(&thawed(&format!("{long}{check}"))).contains("at its first check"));
    let then = format!("{long}check 1 7001000000 7002000000 7002100000 false\n{CANCELLED}");
    assert!(judge(&thawed(&then)).failures.is_empty());
    assert!(only_failure(&thawed(CANCELLED)).contains("has no check"));
}

#[test]
fn late_cancellation_is_found_unless_machine_was_starved() {
    let check = "check 1 999000000 7001000000 7001100000 false\n";
    let late = format!("{check}cancelled 1 7003000000 thread\ncancelled 1 7300000000 task\n");
    assert!(only_failure(&thawed(&late)).contains("after the resume"));
    let starved = format!("{late}check 0 7010000000 7100000000 7100100000 false\n");
    assert!(judge(&thawed(&starved)).failures.is_empty());
    assert!(only_failure(&thawed(&format!("{check}cancelled 1 7003000000 thread\n"))).contains("never fired"));
}

/// The term expires just before the stop: a check sees that, but the token has not fired yet.
#[test]
fn term_that_expired_just_before_the_stop_needs_only_its_cancellation() {
    let check = "check 1 997000000 999000000 999100000 false\n";

    let verdict = judge(&thawed(&format!("{check}{CANCELLED}")));
    assert!(verdict.failures.is_empty(), "{verdict:?}");

    let failure = only_failure(&thawed(check));
    assert!(failure.contains("never fired"), "{failure}");
}

#[test]
fn fault_without_end_of_term_is_no_failover() {
    let mut evidence = thawed(&format!("check 1 999000000 7001000000 7001100000 false\n{CANCELLED}"));
    let earlier = InjectedFault { kind: Kind::Slow, at: 500 * MS, until: Some(600 * MS), ..evidence.faults[0] };
    evidence.faults.insert(0, earlier);
    let failovers = judge(&evidence).failovers;
    let failover = Failover { kind: Kind::StopTwoLeases, took: 4_000 * MS, undisturbed: false };
    assert_eq!(failovers, [failover], "the slow network was over, but not for long");
}

#[test]
fn missing_failover_after_crash_is_found() {
    let killed = |next: u64| {
        let mut evidence = evidence(&["1 100000000 999000000\n", &format!("2 {next} {}\n", next + 1_000 * MS)]);
        let (at, until) = (1_000 * MS, Some(1_500 * MS));
        evidence.faults.push(InjectedFault { kind: Kind::Kill, process: Some(process(0)), led: Some(1), at, until });
        evidence
    };
    assert!(judge(&killed(4_000 * MS)).failures.is_empty());
    for late in [5_600 * MS, 60_000 * MS] {
        assert!(only_failure(&killed(late)).contains("no leader in time"));
    }
}
