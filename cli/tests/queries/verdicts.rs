//! No view calls a holder alive without evidence, and none is content with nothing.

use std::time::Duration;

use dynamo_elector_rig::cli::{Place, wait_until};
use serde_json::json;

use crate::aws::Aws;
use crate::viewer::Viewer;

/// A version without a time, as of an older release, and versions from 2020 and from 2100.
const VERSIONS: [&str; 3] = [
    "0b6f3c52-1d0e-4c57-9a53-6f2f1b1f6f10",
    "016f5e66-e800-7000-8000-000000000000",
    "03bb2cc3-d800-7000-8000-000000000000",
];

/// Gives the record another version, as its holder would with another clock or release.
async fn set_version(table: &Place, name: &str, version: &str) {
    let update = json!({
        "TableName": "locks", "Key": { "key": { "S": name } },
        "UpdateExpression": "SET recordVersionNumber = :v, stampedVersion = :stamp",
        "ExpressionAttributeValues": { ":v": { "S": version }, ":stamp": { "S": format!("1:{version}") } },
    });
    let engine = dynamo_elector::Embedded::open(table.file()).unwrap();
    assert_eq!(engine.dispatch("UpdateItem", update.to_string().into_bytes()).await.0, 200);
}

#[tokio::test]
async fn queries_agree_that_a_leader_is_dead() {
    let table = Place::with_table();
    for (number, version) in VERSIONS.iter().enumerate() {
        table.lead_and_crash(&format!("e{number}"), "web-1");
        set_version(&table, &format!("e{number}"), version).await;
    }
    let _alive = table.lead_without_command("f", "web-2");
    let ask = |name: &str| {
        let status = table.run(&format!("status {name} --json")).ends_with(1).json();
        assert_eq!((&status["state"], &status["last_leader"]["owner"]), (&json!("expired"), &json!("web-1")));
        table.run(&format!("is-leader {name} --owner web-1")).ends_with(1);
        let history = table.run(&format!("history {name}")).ok().stdout;
        assert!(history.contains("died or could not write") && !history.contains("current"), "{history}");
    };
    std::thread::scope(|scope| {
        for name in ["e0", "e1", "e2"] {
            scope.spawn(move || ask(name));
        }
        let list = table.run("list --json").ok().json();
        let states: Vec<_> = list["records"].as_array().unwrap().iter().map(|record| &record["state"]).collect();
        assert_eq!(states, ["expired", "expired", "expired", "held"]);
    });
}

#[tokio::test]
async fn holder_without_a_time_is_alive_after_a_heartbeat() {
    let table = Place::with_table();
    let beat = async |version: u32| {
        let item = [("key", "k"), ("ownerName", "java"), ("leaseDuration", "20000")];
        table.put_texts(&[&item[..], &[("recordVersionNumber", &version.to_string())]].concat()).await;
    };
    beat(0).await;
    let mut queries =
        ["status k", "list"].map(|line| table.command(line).stdout(std::process::Stdio::piped()).spawn().unwrap());
    for version in 1.. {
        if queries.iter_mut().all(|query| query.try_wait().unwrap().is_some()) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
        beat(version).await;
    }
    for output in queries.map(|query| query.wait_with_output().unwrap()) {
        assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains("held"), "{output:?}");
    }
}

#[tokio::test]
async fn live_views_that_start_after_a_death_never_show_the_leader() {
    let aws = Aws::start();
    aws.table.lead_and_crash("e", "web-1");
    set_version(&aws.table, "e", VERSIONS[1]).await;
    let viewer = Viewer::new(&aws);
    let (_ui, _watch) = (viewer.ui(), aws.table.logged(viewer.command("watch e")));
    viewer.page_with("", "web-1 sends no more heartbeats", &["has a leader", "data-leader=\"web-1\""]);
    viewer.page_with("election?name=e", "died or could not write", &[">current<"]);
    aws.table.wait_for_line("output", "no process leads (web-1: died or could not write)");
    assert!(!aws.table.lines("output").concat().contains("web-1 leads"));
}

#[test]
fn group_whose_members_died_long_ago_is_never_well() {
    let aws = Aws::start();
    let member = aws
        .table
        .with_timing("aggressive")
        .supervise(&["--shards", "2", "--rebalance-delay", "0"], "echo runs >> log; sleep 600");
    wait_until("the shards", || aws.table.lines("log").len() == 2);
    let slot = aws.table.run("shards e list --json").json()["members"][0]["slot"].clone();
    drop(member);
    aws.table.run(&format!("status e#member#{slot} --verify")).ends_with(1);
    let viewer = Viewer::new(&aws);
    let _ui = viewer.ui();
    viewer.page_with("", "Without an owner", &["No shard needs attention"]);
}

#[test]
fn status_of_a_living_leader_costs_one_request() {
    let aws = Aws::start();
    let _leader = aws.table.lead("e", "web-1");
    for line in ["status e", "is-leader e --owner web-1"] {
        aws.run(line).ok();
        assert_eq!(aws.calls().iter().map(|call| call.action.as_str()).collect::<Vec<_>>(), ["GetItem"], "{line}");
    }
}

#[test]
fn no_query_is_content_with_a_typo() {
    let aws = Aws::start();
    let _leader = aws.table.lead("billing", "web-1");
    aws.run("table create --table other").ok();
    let queries =
        ["status N", "is-leader N --owner web-1", "history N", "list N", "list N*", "jobs N list", "shards N status"];
    let lines = |name: &str, table: &str| queries.map(|query| format!("--table {table} {}", query.replace('N', name)));
    let wrong = [lines("biling", "locks"), lines("billing", "lokcs"), lines("billing", "other")].concat();
    let content: Vec<_> = wrong.iter().map(String::as_str).filter(|line| aws.run(line).code == 0).collect();
    assert_eq!(content, [""; 0]);
}

#[tokio::test]
async fn history_invents_no_time_without_a_leader_where_a_term_is_missing() {
    let table = Place::with_table();
    let term = "run --name e --on-success exit -- true";
    for line in [term; 3] {
        table.run(line).ok();
    }
    let past = "1\n1 2026-01-01T00:00:00.000Z 2026-01-01T00:00:05.000Z shut_down web-1";
    table.put_texts(&[("key", "e#terms"), ("recordVersionNumber", "v"), ("pastTerms", past)]).await;
    let history = table.run("history e --json").ok().json();
    assert_eq!((&history["terms"][1]["led_ms"], &history["terms"][1]["no_leader_ms"]), (&json!(5_000), &json!(null)));
}
