//! `history`: past and present leaders.

use dynamo_elector_rig::cli::{Place, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

fn terms(table: &Place, arguments: &str) -> Vec<Value> {
    table.run(arguments).ok().json()["terms"].as_array().unwrap().clone()
}

#[test]
fn history_has_present_and_past_leaders() {
    let table = Place::with_table();
    let none = table.run("history billing").ends_with(1);
    assert!(none.stdout.is_empty() && none.stderr.contains("no process has led billing"), "{none:?}");
    let mut first = table.lead("billing", "web-1");
    first.signal(Signal::TERM);
    first.0.wait().unwrap();
    let crashed = table.lead("billing", "web-2");
    // Each leader records the term before its own, in the background.
    wait_until("the entry of the first leader", || terms(&table, "history billing --json").len() == 2);
    drop(crashed);
    let _leader = table.lead("billing", "web-3");
    wait_until("the entry of the crashed leader", || terms(&table, "history billing --json").len() == 3);

    let terms = terms(&table, "history billing --json");
    let ends = terms.iter().map(|term| {
        let [owner, token, leads, reason] =
            ["owner", "fencing_token", "is_leader", "end_reason"].map(|name| term[name].clone());
        json!([owner, token, leads, reason])
    });
    let expected =
        [json!(["web-3", 3, true, null]), json!(["web-2", 2, false, null]), json!(["web-1", 1, false, "shut_down"])];
    assert_eq!(ends.collect::<Vec<_>>(), expected);
    assert!(terms[0]["led_ms"].is_u64() && terms[0]["no_leader_ms"].is_null(), "{terms:?}");
    assert!(terms[2]["led_ms"].is_u64() && terms[2]["no_leader_ms"].is_u64(), "{terms:?}");

    let lines = table.run("history billing").ok().stdout;
    let rows: Vec<&str> = lines.lines().collect();
    for (row, words) in
        [(1, ["web-3", "current"]), (2, ["web-2", "died or could not write"]), (3, ["web-1", "shut down"])]
    {
        assert!(words.iter().all(|word| rows[row].contains(word)), "{lines}");
    }
    assert_eq!(table.run("list").stdout.lines().count(), 2, "its record is hidden");
}

#[test]
fn drain_belongs_to_its_term() {
    let table = Place::with_table();
    let mut leader =
        table.supervise(&[], "trap 'sleep 2; exit' TERM; echo runs >> log; while true; do sleep 0.1; done");
    table.wait_for_line("log", "runs");
    let stopped = jiff::Timestamp::now();
    leader.signal(Signal::TERM);
    leader.ended();
    let ended: jiff::Timestamp = terms(&table, "history e --json")[0]["ended_at"].as_str().unwrap().parse().unwrap();
    assert!(ended.duration_since(stopped).as_secs() >= 2, "the time without a leader begins at {ended}, not {stopped}");
}

#[test]
fn history_of_a_crashed_service_ends_with_the_crash() {
    let table = Place::with_table();
    drop(table.lead("billing", "web-1"));
    let latest = terms(&table, "history billing --verify --json").remove(0);
    assert_eq!((&latest["is_leader"], &latest["is_released"]), (&json!(false), &json!(false)));
    assert_eq!((&latest["owner"], &latest["led_ms"]), (&json!("web-1"), &json!(null)), "nobody knows when it crashed");
}

#[test]
fn history_of_a_lock_has_its_last_holder_and_says_so() {
    let table = Place::with_table();
    for code in [0, 0, 3] {
        table.run(&["lock", "deploy", "--", "sh", "-c", &format!("exit {code}")]).ends_with(code);
    }
    let shown = table.run("history deploy").ok();
    let rows: Vec<&str> = shown.stdout.lines().collect();
    assert!(rows[0].contains("HOLDER") && rows[1].starts_with('3') && rows[1].ends_with("released"), "{shown:?}");
    assert!(shown.stderr.contains("keeps only its last holder"), "{shown:?}");
    assert_eq!(table.run("history deploy --json").json()["is_lock"], true);
}

#[tokio::test]
async fn unreadable_history_is_an_error() {
    let table = Place::with_table();
    table.put_texts(&[("key", "billing#terms"), ("recordVersionNumber", "v"), ("pastTerms", "2\n")]).await;
    assert_eq!(table.run("history billing --json").ends_with(2).error_kind(), "newer_format");
}
