//! `history`: past and present leaders.

use dynamo_elector_rig::checks::{assert_contains, assert_in_range};
use dynamo_elector_rig::cli::{Place, exit, wait_until};
use dynamo_elector_rig::simulated::support::{number, text};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::support::{column, shut_down};

/// The terms of an election, the latest first.
#[track_caller]
fn terms(table: &Place, name: &str) -> Value {
    table.run(&["history", name, "--json"]).ok().json()["terms"].take()
}

#[test]
fn history_has_present_and_past_leaders() {
    let table = Place::with_table();
    let without_terms = table.run("history billing").ends_with(exit::NO);
    assert_eq!(without_terms.stdout, "");
    assert_contains(without_terms.stderr, "no process has led billing");

    // Each leader writes the history entry of its predecessor in the background, so the test must wait for the entry.
    let count_terms = || terms(&table, "billing").as_array().unwrap().len();
    shut_down(table.lead("billing", "web-1"));
    let crashing_leader = table.lead("billing", "web-2");
    wait_until("the entry of the first leader", || count_terms() == 2);
    drop(crashing_leader);
    let _leader = table.lead("billing", "web-3");
    wait_until("the entry of the crashed leader", || count_terms() == 3);

    let terms = terms(&table, "billing");
    assert_eq!(column(&terms, "owner"), ["web-3", "web-2", "web-1"]);
    assert_eq!(column(&terms, "fencing_token"), [3, 2, 1]);
    assert_eq!(column(&terms, "is_leader"), [true, false, false]);
    assert_eq!(column(&terms, "end_reason"), [Value::Null, Value::Null, json!("shut_down")]);
    assert!(terms[0]["led_ms"].is_u64(), "the current term has no length: {terms}");
    assert_eq!(terms[0]["no_leader_ms"], Value::Null);
    assert!(terms[2]["led_ms"].is_u64(), "the first term has no length: {terms}");
    assert!(terms[2]["no_leader_ms"].is_u64(), "the first term has no gap: {terms}");

    let text = table.run("history billing").ok().stdout;
    let rows: Vec<&str> = text.lines().skip(1).collect();
    let expected_rows = [("web-3", "current"), ("web-2", "died or could not write"), ("web-1", "shut down")];
    for (index, (owner, end)) in expected_rows.into_iter().enumerate() {
        assert_contains(rows[index], owner);
        assert_contains(rows[index], end);
    }

    let list = table.run("list").stdout;
    assert_eq!(list.lines().count(), 2, "`list` must hide the record of the history: {list}");
}

/// A replica that stops as it takes over withdraws its claim, and may exit before it has recorded the term before.
#[tokio::test]
async fn empty_history_does_not_deny_earlier_leaders() {
    let table = Place::with_table();
    let withdrawn_claim = [
        ("key", text("billing")),
        ("ownerName", text("web-2")),
        ("leaseDuration", text("10000")),
        ("recordVersionNumber", text("v")),
        ("stampedVersion", text("1:v")),
        ("fencingToken", number(2)),
        ("isReleased", text("1")),
        ("endReason", text("withdrawn")),
    ];
    table.put(&withdrawn_claim).await;

    let without_terms = table.run("history billing").ok();

    assert_contains(without_terms.stderr, "no term of billing is recorded");
}

#[test]
fn drain_belongs_to_its_term() {
    let table = Place::with_table();
    let drains_for_2_s = "trap 'sleep 2; exit' TERM; echo runs >> log; while true; do sleep 0.1; done";
    let leader = table.supervise(&[], drains_for_2_s);
    table.wait_for_line("log", "runs");

    let signalled_at = Timestamp::now();
    shut_down(leader);

    let ended_at: Timestamp = terms(&table, "e")[0]["ended_at"].as_str().unwrap().parse().unwrap();
    let drain = ended_at.duration_since(signalled_at);
    assert_in_range("the time from the signal to the end of the term", drain, SignedDuration::from_secs(2)..);
}

#[test]
fn history_of_a_crashed_service_ends_with_the_crash() {
    let table = Place::with_table();
    drop(table.lead("billing", "web-1"));

    let history = table.run("history billing --verify --json").ok().json();

    let latest = &history["terms"][0];
    assert_eq!(latest["owner"], "web-1");
    assert_eq!(latest["is_leader"], false);
    assert_eq!(latest["is_released"], false);
    assert_eq!(latest["led_ms"], Value::Null, "no process knows the time of the crash");
}

#[test]
fn history_of_a_lock_has_its_last_holder_and_says_so() {
    let table = Place::with_table();
    for exit_status in [0, 0, 3] {
        table.run(&["lock", "deploy", "--", "sh", "-c", &format!("exit {exit_status}")]).ends_with(exit_status);
    }

    let history = table.run("history deploy").ok();

    let rows: Vec<&str> = history.stdout.lines().collect();
    assert_contains(rows[0], "HOLDER");
    assert!(rows[1].starts_with('3'), "the row must begin with the last fencing token: {history:?}");
    assert!(rows[1].ends_with("released"), "{history:?}");
    assert_contains(&history.stderr, "keeps only its last holder");
    assert_eq!(table.run("history deploy --json").json()["is_lock"], true);
}

#[tokio::test]
async fn unreadable_history_is_an_error() {
    let table = Place::with_table();
    let format_2 = "2\n";
    table.put_texts(&[("key", "billing#terms"), ("recordVersionNumber", "v"), ("pastTerms", format_2)]).await;

    assert_eq!(table.run("history billing --json").ends_with(exit::UNKNOWN).error_kind(), "newer_format");
}
