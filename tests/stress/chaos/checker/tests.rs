//! Tests of the checker that judges a chaos run. It must find each kind of violation in made-up logs of the replicas.
//!
//! A *belief* is a period in which a replica considered itself the leader, logged as `FENCING-TOKEN FROM UNTIL`. For
//! the format of an event's line, see `Display for Event`.

use dynamo_elector_rig::checks::{assert_contains, case};

use super::super::faults::{InjectedFault, Kind};
use super::super::journal::{MILLISECOND, SECOND, parse_beliefs, parse_events};
use super::*;

fn process(replica: usize) -> Process {
    Process { replica, number: 1 }
}

fn accepted(fencing_token: u64) -> Effect {
    Effect { is_fenced: true, fencing_token, is_accepted: true }
}

fn refused(fencing_token: u64) -> Effect {
    Effect { is_accepted: false, ..accepted(fencing_token) }
}

fn unfenced(fencing_token: u64) -> Effect {
    Effect { is_fenced: false, ..accepted(fencing_token) }
}

/// A run with three correctly fenced writes. `journals[n]` lists the periods in which replica `n` believed that it led.
fn with_beliefs(journals: &[&str]) -> Evidence {
    let mut evidence = Evidence { effects: vec![accepted(1), accepted(2), accepted(2)], ..Evidence::default() };
    for (replica, journal) in journals.iter().enumerate() {
        evidence.beliefs.extend(parse_beliefs(journal, process(replica)));
    }
    evidence
}

#[track_caller]
fn assert_passes(evidence: &Evidence) -> Verdict {
    let verdict = judge(evidence);
    assert!(verdict.failures.is_empty(), "{verdict:?}");
    verdict
}

/// Checks that the checker finds exactly one failure, whose message contains `part`.
#[track_caller]
fn assert_fails_with(evidence: &Evidence, part: &str) -> Verdict {
    let verdict = judge(evidence);
    assert_eq!(verdict.failures.len(), 1, "{verdict:?}");
    assert_contains(&verdict.failures[0], part);
    verdict
}

#[test]
fn consecutive_leaders_pass_and_gap_is_measured() {
    let verdict = assert_passes(&with_beliefs(&["1 100 200\n3 450 500\n", "2 210 390\n"]));

    assert_eq!(verdict.terms, 3);
    assert_eq!(verdict.overlaps, 0);
    assert_eq!(verdict.smallest_gap, Some(10));
    assert_eq!(verdict.time_led, 330);
    assert_eq!(verdict.fenced, WriteCounts { accepted: 3, refused: 0, stale: 0 });
}

#[test]
fn overlap_with_a_long_earlier_term_is_found() {
    let sharing_one_moment = ["1 100 200\n", "2 200 300\n"];
    let within_long_term = ["1 100 900\n3 950 960\n", "2 300 400\n"];
    for journals in [sharing_one_moment, within_long_term] {
        let _case = case!(journals);
        let verdict = assert_fails_with(&with_beliefs(&journals), "two holders at once");
        assert_eq!(verdict.overlaps, 1, "{verdict:?}");
    }

    let verdict = judge(&with_beliefs(&["1 100 900\n", "2 300 400\n3 500 600\n"]));
    assert_eq!(verdict.overlaps, 2, "the first belief overlaps with both others: {verdict:?}");
}

/// A logged period of leadership runs from the end of the first successful `is_valid()` call to the start of the last.
/// If there was only one such call, the period's `from` is therefore after its `until`.
#[test]
fn single_check_counts() {
    let possibly_after_first_term = with_beliefs(&["1 100 200\n", "2 250 140\n"]);
    assert_passes(&possibly_after_first_term);

    let within_first_term = with_beliefs(&["1 100 200\n", "2 150 140\n"]);
    assert_fails_with(&within_first_term, "two holders at once");

    let with_lower_fencing_token = with_beliefs(&["2 100 200\n", "1 250 240\n"]);
    assert_fails_with(&with_lower_fencing_token, "did not increase");
}

#[test]
fn token_that_does_not_increase_is_found() {
    assert_fails_with(&with_beliefs(&["2 100 200\n", "1 300 400\n"]), "did not increase");
    assert_fails_with(&with_beliefs(&["2 100 200\n", "2 300 400\n"]), "did not increase");
}

#[test]
fn accepted_stale_write_fails_only_when_fenced() {
    let mut evidence = with_beliefs(&["1 100 200\n", "2 300 400\n"]);

    evidence.effects.extend([refused(1), unfenced(2), unfenced(1)]);
    let verdict = assert_passes(&evidence);
    assert_eq!(verdict.fenced.refused, 1);
    assert_eq!(verdict.unfenced, WriteCounts { accepted: 2, refused: 0, stale: 1 });

    evidence.effects.push(accepted(1));
    assert_fails_with(&evidence, "a stale effect was accepted");
}

#[test]
fn refused_write_of_current_term_is_found() {
    let mut evidence = with_beliefs(&["1 100 200\n", "2 300 400\n"]);

    evidence.effects.extend([refused(1), unfenced(2), unfenced(1), refused(2)]);

    assert_fails_with(&evidence, "a current effect was refused");
}

#[test]
fn run_without_events_fails() {
    let failures = judge(&Evidence::default()).failures;

    assert_eq!(failures.len(), 2, "{failures:?}");
    assert_contains(&failures[0], "there was no leader");
    assert_contains(&failures[1], "no effect was accepted");
}

/// Replica 0 leads term 1 until just before 1 s.
const FIRST_TERM: &str = "1 100000000 999000000\n";
/// A call of `is_valid()` returns `false` 1 ms after the frozen process resumes.
const CHECK_REPORTS_LOSS: &str = "check 1 999000000 7001000000 7001100000 false";
/// A thread and a task see the cancellation token fire 3 ms and 4 ms after the process resumes.
const THREAD_CANCELLED: &str = "cancelled 1 7003000000 thread";
const TASK_CANCELLED: &str = "cancelled 1 7004000000 task";

/// A fault that hits replica 0 at 1 s, while it leads term 1.
fn fault_of_first_leader(kind: Kind, until: u64) -> InjectedFault {
    InjectedFault { kind, process: Some(process(0)), term: Some(1), at: SECOND, until: Some(until) }
}

/// Replica 0 is frozen from 1 s to 7 s and records these events. Replica 1 takes over at 5 s.
fn thawed(events: &[&str]) -> Evidence {
    let mut evidence = with_beliefs(&[FIRST_TERM, "2 5000000000 9000000000\n"]);
    evidence.faults.push(fault_of_first_leader(Kind::StopTwoLeases, 7 * SECOND));
    evidence.events.insert(process(0), parse_events(&events.join("\n")));
    evidence
}

#[test]
fn leader_cancelled_in_time_passes() {
    let verdict = assert_passes(&thawed(&[CHECK_REPORTS_LOSS, THREAD_CANCELLED, TASK_CANCELLED]));

    let thaw = Thaw {
        stopped_for: 6 * SECOND,
        checked_after: 1_100_000,
        cancelled_after: 4 * MILLISECOND,
        starved_for: 1_100_000,
    };
    assert_eq!(verdict.thaws, [thaw]);
    assert_eq!(verdict.failovers, [Failover { kind: Kind::StopTwoLeases, took: 4 * SECOND, is_undisturbed: true }]);
}

#[test]
fn leadership_claimed_at_first_check_is_found() {
    let claims_leadership = "check 1 999000000 7001000000 7001100000 true";
    assert_fails_with(&thawed(&[claims_leadership, THREAD_CANCELLED, TASK_CANCELLED]), "at its first check");

    // If SIGSTOP interrupts a call of `is_valid()`, the result may predate the signal, so the next call is judged.
    let spans_stop = "check 1 999000000 1000000000 7001000000 true";
    assert_fails_with(
        &thawed(&[spans_stop, claims_leadership, THREAD_CANCELLED, TASK_CANCELLED]),
        "at its first check",
    );
    let next_reports_loss = "check 1 7001000000 7002000000 7002100000 false";
    assert_passes(&thawed(&[spans_stop, next_reports_loss, THREAD_CANCELLED, TASK_CANCELLED]));

    assert_fails_with(&thawed(&[THREAD_CANCELLED, TASK_CANCELLED]), "has no check");
}

#[test]
fn late_cancellation_is_found_unless_machine_was_starved() {
    let task_cancelled_late = "cancelled 1 7300000000 task";
    assert_fails_with(&thawed(&[CHECK_REPORTS_LOSS, THREAD_CANCELLED, task_cancelled_late]), "after the resume");

    let starved_for_90_ms = "check 0 7010000000 7100000000 7100100000 false";
    assert_passes(&thawed(&[CHECK_REPORTS_LOSS, THREAD_CANCELLED, task_cancelled_late, starved_for_90_ms]));

    assert_fails_with(&thawed(&[CHECK_REPORTS_LOSS, THREAD_CANCELLED]), "never fired");
}

/// `is_valid()` returns `false` just before the process gets SIGSTOP, but the cancellation token has not fired yet.
#[test]
fn term_that_expired_just_before_the_stop_needs_only_its_cancellation() {
    let check_before_stop = "check 1 997000000 999000000 999100000 false";

    assert_passes(&thawed(&[check_before_stop, THREAD_CANCELLED, TASK_CANCELLED]));
    assert_fails_with(&thawed(&[check_before_stop]), "never fired");
}

#[test]
fn fault_without_end_of_term_is_no_failover() {
    let mut evidence = thawed(&[CHECK_REPORTS_LOSS, THREAD_CANCELLED, TASK_CANCELLED]);
    let slow_network = InjectedFault { at: 500 * MILLISECOND, ..fault_of_first_leader(Kind::Slow, 600 * MILLISECOND) };
    evidence.faults.insert(0, slow_network);

    let failovers = judge(&evidence).failovers;

    // The network was slow until only 400 ms before the leader's SIGSTOP, which may have affected the failover.
    assert_eq!(failovers, [Failover { kind: Kind::StopTwoLeases, took: 4 * SECOND, is_undisturbed: false }]);
}

#[test]
fn missing_failover_after_crash_is_found() {
    let crash_with_next_term_at = |from: u64| {
        let second_term = format!("2 {from} {}\n", from + SECOND);
        let mut evidence = with_beliefs(&[FIRST_TERM, &second_term]);
        evidence.faults.push(fault_of_first_leader(Kind::Kill, 1_500 * MILLISECOND));
        evidence
    };

    assert_passes(&crash_with_next_term_at(4 * SECOND));
    assert_fails_with(&crash_with_next_term_at(5_600 * MILLISECOND), "no leader in time");
    assert_fails_with(&crash_with_next_term_at(60 * SECOND), "no leader in time");
}
