//! `hand-off`, `resign`, `transfer`, `pause` and `resume`: for any election of the table, from any machine.

use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Embedded, LockClient, Timing};
use dynamo_elector_rig::cli::{Done, Place, Running, on_terminal, wait_until};
use rustix::process::Signal;
use serde_json::json;

/// Two processes that campaign. `web-1` leads.
fn pair(table: &Place) -> [Running; 2] {
    let leader = table.lead("billing", "web-1");
    let other = "--timing aggressive --owner web-2 run --name billing --id second -- sleep 600";
    [leader, Running::start(table.command(other))]
}

fn leader(table: &Place) -> String {
    let status = table.run("status billing --json");
    if status.code == 0 { status.json()["leader"]["owner"].as_str().unwrap().to_owned() } else { String::new() }
}

/// The result as JSON. The other candidate may have started a moment ago.
#[track_caller]
fn instructed(done: Done, outcome: &str, code: i32) -> serde_json::Value {
    let document = done.ends_with(code).json();
    assert_eq!(document["outcome"], outcome, "{document}");
    document
}

#[test]
fn leadership_moves_on_request() {
    let table = Place::with_table();
    let _replicas = pair(&table);
    let refused = instructed(table.run("transfer billing --to web-3 --json"), "refused", 1);
    assert!(refused["message"].as_str().unwrap().contains("web-3 did not accept"), "{refused}");
    assert_eq!(leader(&table), "web-1", "it stays");
    let done = instructed(table.run("transfer billing --to second --reason upgrade --by alice --json"), "done", 0);
    assert_eq!((&done["leader"]["owner"], &done["fencing_token"]), (&json!("web-2"), &json!(2)));
    let done = table.run("hand-off billing").ok();
    assert_eq!(done.stdout, "billing: web-1 leads, fencing token 3\n");
    let done = table.run("resign billing").ok();
    assert!(done.stdout.starts_with("billing: web-2 leads"), "{done:?}");
    let asked = instructed(table.run("resign billing --wait 0s --json"), "in_progress", 2);
    assert_eq!(asked["leader"]["owner"], "web-2");
    wait_until("the next leader", || leader(&table) == "web-1");
}

#[test]
fn paused_election_has_no_leader() {
    let table = Place::with_table();
    let _replicas = pair(&table);
    table.run("pause billing").ends_with(2);
    assert!(on_terminal(&table, "", "pause billing", "n").ends_with(1).stdout.contains("Pause it? [y/N]"));
    let paused = table.run("pause billing --yes --by alice --reason audit").ok();
    assert_eq!(paused.stdout, "billing: paused by alice; web-1 has stopped its work\n");
    assert_eq!(leader(&table), "");
    let status = table.run("status billing");
    assert!(status.stdout.contains("alice") && status.stdout.contains("audit"), "{status:?}");
    assert_eq!(table.run("status billing --json").json()["pause"]["by"], "alice");
    assert!(table.run("list").ok().stdout.contains("paused by alice: audit"));
    let doctor = table.run("doctor --name billing").ends_with(1);
    assert!(doctor.stdout.contains("fix: dynamo-elector resume billing"), "{doctor:?}");
    let refused = table.run("hand-off billing").ends_with(1);
    assert!(refused.stderr.contains("alice has paused the election, so resume it first"), "{refused:?}");
    assert_eq!(table.run("status billing --json").ends_with(1).json()["fencing_token"], 1, "no term has begun");
    assert!(
        table.run("resume billing").ok().stdout.starts_with("billing: not paused any more; it was paused by alice")
    );
    wait_until("a leader", || !leader(&table).is_empty());
}

#[test]
fn crashed_leader_hears_no_request() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");
    let asked = table.run("hand-off billing --wait 5s").ends_with(2);
    assert!(asked.stdout.contains("web-1 sends no heartbeats"), "{asked:?}");
    table.run("transfer billing --to web-1").ends_with(2);
}

#[test]
fn instructions_without_a_leader_are_refused() {
    let table = Place::with_table();
    instructed(table.run("hand-off billing --json"), "refused", 1);
    let replica = table.lead("billing", "web-1");
    replica.signal(Signal::TERM);
    wait_until("the release", || leader(&table).is_empty());
    let refused = table.run("transfer billing --to web-1").ends_with(1);
    assert!(refused.stderr.contains("nobody leads billing"), "{refused:?}");
    table.run("transfer billing").ends_with(2);
}

#[test]
fn second_pause_ends_the_term_that_the_first_has_kept() {
    let table = Place::with_table();
    let _leader = table.lead("billing", "web-1");
    assert!(table.run("pause billing --yes --keep-leader").ok().stdout.contains("web-1 leads until its term ends"));
    table.run("pause billing --yes").ok();
    wait_until("the end of the term", || leader(&table).is_empty());
}

#[test]
fn handoff_without_another_candidate_is_no_success() {
    let table = Place::with_table();
    let _leader = table.lead("billing", "web-1");
    assert!(table.run("hand-off billing").ends_with(1).stdout.contains("web-1 leads again"));
}

/// A leader of a version without operators renews as a plain lock does, and keeps the attributes that it does not know.
#[tokio::test]
async fn leader_that_ignores_requests_is_reported() {
    let table = Place::with_table();
    let engine = Embedded::open(table.file()).unwrap();
    let locks = LockClient::embedded(&engine, "locks").timing(Timing::fast()).build().await.unwrap();
    let _lock = locks.acquire("billing").await.unwrap();
    let refusal = table.run("hand-off billing").ends_with(1).stderr;
    assert!(refusal.contains("plain lock") && !refusal.contains("older"), "{refusal}");
    let update = engine.client().update_item().table_name("locks").key("key", AttributeValue::S("billing".into()));
    update.update_expression("SET candidateName = ownerName").send().await.unwrap();
    for verb in ["hand-off", "pause --yes"] {
        let refused = instructed(table.run(&format!("{verb} billing --json")), "refused", 1);
        assert!(refused["message"].as_str().unwrap().contains("ignores the request"), "{refused}");
    }
}
