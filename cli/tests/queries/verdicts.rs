//! No command or web page shows a holder as alive without evidence of a recent heartbeat, and no query succeeds if it
//! finds no record.

use std::process::Stdio;
use std::time::Duration;

use dynamo_elector::Embedded;
use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, exit};
use serde_json::{Value, json};

use crate::support::{column, put_java_heartbeat, put_past_terms, run_terms, start_two_shards};
use crate::viewer::Viewer;

/// Values of `recordVersionNumber` that are no evidence of a recent heartbeat. Stored records may have
/// values without a timestamp.
const VERSION_WITHOUT_TIME: &str = "0b6f3c52-1d0e-4c57-9a53-6f2f1b1f6f10";
const VERSION_FROM_2020: &str = "016f5e66-e800-7000-8000-000000000000";
const VERSION_FROM_2100: &str = "03bb2cc3-d800-7000-8000-000000000000";

/// Overwrites a record's `recordVersionNumber`, to simulate a holder with a wrong clock or an older software version.
async fn set_version(table: &Place, name: &str, version: &str) {
    let update = json!({
        "TableName": "locks", "Key": { "key": { "S": name } },
        "UpdateExpression": "SET recordVersionNumber = :v, stampedVersion = :stamp",
        "ExpressionAttributeValues": { ":v": { "S": version }, ":stamp": { "S": format!("1:{version}") } },
    });
    let engine = Embedded::open(table.file()).unwrap();
    let (status, _) = engine.dispatch("UpdateItem", update.to_string().into_bytes()).await;
    assert_eq!(status, 200, "{update}");
}

#[track_caller]
fn assert_queries_find_leader_dead(table: &Place, name: &str) {
    let _case = case!(name);
    let status = table.run(&format!("status {name} --json")).ends_with(exit::NO).json();
    assert_eq!(status["state"], "expired");
    assert_eq!(status["last_leader"]["owner"], "web-1");

    table.run(&format!("is-leader {name} --owner web-1")).ends_with(exit::NO);

    let history = table.run(&format!("history {name}")).ok().stdout;
    assert_contains(&history, "died or could not write");
    assert_lacks(&history, "current");
}

#[tokio::test]
async fn queries_agree_that_a_leader_is_dead() {
    let table = Place::with_table();
    let dead_elections = [("e0", VERSION_WITHOUT_TIME), ("e1", VERSION_FROM_2020), ("e2", VERSION_FROM_2100)];
    for (name, version) in dead_elections {
        table.lead_and_crash(name, "web-1");
        set_version(&table, name, version).await;
    }
    let _live_leader = table.lead_without_command("f", "web-2");

    // The queries run concurrently, because each query may wait for a whole lease duration.
    std::thread::scope(|scope| {
        for (name, _) in dead_elections {
            scope.spawn(|| assert_queries_find_leader_dead(&table, name));
        }
        let list = table.run("list --json").ok().json();
        assert_eq!(column(&list["records"], "state"), ["expired", "expired", "expired", "held"]);
    });
}

#[tokio::test]
async fn holder_without_a_time_is_alive_after_a_heartbeat() {
    const LEASE_MS: u64 = 20_000;
    let table = Place::with_table();
    let mut version = 0;
    put_java_heartbeat(&table, "k", LEASE_MS, version).await;

    let mut queries = ["status k", "list"].map(|line| table.command(line).stdout(Stdio::piped()).spawn().unwrap());
    while queries.iter_mut().any(|query| query.try_wait().unwrap().is_none()) {
        tokio::time::sleep(Duration::from_millis(200)).await;
        version += 1;
        put_java_heartbeat(&table, "k", LEASE_MS, version).await;
    }

    for query in queries {
        let output = query.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_contains(String::from_utf8_lossy(&output.stdout), "held");
    }
}

#[tokio::test]
async fn live_views_that_start_after_a_death_never_show_the_leader() {
    let aws = Aws::start();
    aws.table.lead_and_crash("e", "web-1");
    set_version(&aws.table, "e", VERSION_FROM_2020).await;

    let viewer = Viewer::new(&aws);
    let ui = viewer.start_ui();
    let _watch = aws.table.logged(viewer.command("watch e"));

    ui.wait_for_without("/ui/", "web-1 sends no more heartbeats", &["has a leader", "data-leader=\"web-1\""]);
    ui.wait_for_without("/ui/election?name=e", "died or could not write", &[">current<"]);
    aws.table.wait_for_line("output", "no process leads (web-1: died or could not write)");
    assert_lacks(aws.table.lines("output").join("\n"), "web-1 leads");
}

#[test]
fn group_whose_members_died_long_ago_is_never_well() {
    let aws = Aws::start();
    let member = start_two_shards(&aws.table);
    let slot = aws.table.run("shards e list --json").json()["members"][0]["slot"].take();

    // `--verify` returns when the lease of the killed member is over.
    drop(member);
    aws.table.run(&format!("status e#member#{slot} --verify")).ends_with(exit::NO);

    let viewer = Viewer::new(&aws);
    viewer.start_ui().wait_for_without("/ui/", "Without an owner", &["No shard needs attention"]);
}

#[test]
fn status_of_a_living_leader_costs_one_request() {
    let aws = Aws::start();
    let _leader = aws.table.lead("e", "web-1");

    for line in ["status e", "is-leader e --owner web-1"] {
        aws.run(line).ok();
        let actions: Vec<_> = aws.calls().into_iter().map(|call| call.action).collect();
        assert_eq!(actions, ["GetItem"], "{line}");
    }
}

#[test]
fn no_query_is_content_with_a_typo() {
    let aws = Aws::start();
    let _leader = aws.table.lead("billing", "web-1");
    aws.run("table create --table other").ok();

    // The cases are a wrong name, a missing table, and an existing table without the name.
    for (name, table) in [("biling", "locks"), ("billing", "lokcs"), ("billing", "other")] {
        for query in [
            format!("status {name}"),
            format!("is-leader {name} --owner web-1"),
            format!("history {name}"),
            format!("list {name}"),
            format!("list {name}*"),
            format!("jobs {name} list"),
            format!("shards {name} status"),
        ] {
            let done = aws.run(&format!("--table {table} {query}"));
            assert_ne!(done.code, 0, "`{query}` in the table {table}: {done:?}");
        }
    }
}

#[tokio::test]
async fn history_invents_no_time_without_a_leader_where_a_term_is_missing() {
    // The election's record describes term 3, and the stored history has only term 1, so term 2 is missing.
    let table = Place::with_table();
    run_terms(&table, 3);
    put_past_terms(&table, &["1 2026-01-01T00:00:00.000Z 2026-01-01T00:00:05.000Z shut_down web-1"]).await;

    let history = table.run("history e --json").ok().json();

    let first_term = &history["terms"][1];
    assert_eq!(first_term["led_ms"], 5_000);
    assert_eq!(first_term["no_leader_ms"], Value::Null);
}
