//! Records whose holders died long ago. `list`, `ui` and `top` don't read them one by one, and don't report a dead
//! holder's lock as a problem.

#![allow(clippy::future_not_send, reason = "a test and its servers stay on one thread")]

use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use dynamo_elector::Embedded;
use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{
    Place, Running, exit, finish, guard_of, outlive, program, start_on_controlling_terminal, wait_until,
};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::findings::{assert_result, fix};
use crate::support::{guard_releases_lease, put_java_heartbeat, wait_for_screen};
use crate::viewer::{UI, Ui, Viewer};

/// The client that has written a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Writer {
    /// The current version of this program. Only this writer encodes the time of the write in `recordVersionNumber`.
    ThisRelease,
    OlderRelease,
    Java,
}

/// How many records of dead holders a large test table has. The environment variable `DEAD_RECORDS` overrides it.
fn dead_record_count() -> usize {
    std::env::var("DEAD_RECORDS").map_or(300, |number| number.parse().unwrap())
}

/// The record of a held lock whose last heartbeat was a day ago.
fn dead_lock(name: &str, writer: Writer, lease: &str) -> Value {
    let a_day_ago = Timestamp::now() - SignedDuration::from_hours(24);
    let version = match writer {
        Writer::ThisRelease => {
            // A UUID of version 7 begins with its time in milliseconds.
            let time = format!("{:012x}", a_day_ago.as_millisecond());
            format!("{}-{}-7000-8000-000000000000", &time[..8], &time[8..])
        }
        Writer::OlderRelease | Writer::Java => "0b6f3c52-1d0e-4c57-9a53-6f2f1b1f6f10".to_owned(),
    };

    let mut item = json!({
        "key": { "S": name }, "ownerName": { "S": "ci-7" }, "leaseDuration": { "S": lease },
        "recordVersionNumber": { "S": version },
    });
    if writer != Writer::Java {
        item["stampedVersion"] = json!({ "S": format!("1:{version}") });
        item["fencingToken"] = json!({ "N": "1" });
        item["acquiredAt"] = json!({ "S": a_day_ago.to_string() });
    }
    item
}

/// The record of an election whose leader sent its last heartbeat a day ago.
fn dead_election(name: &str) -> Value {
    let mut item = dead_lock(name, Writer::ThisRelease, "1s");
    item["candidateName"] = json!({ "S": "ci-7" });
    item
}

fn dead_names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("dead/{number}"))
}

async fn put_items(table: &Place, items: impl IntoIterator<Item = Value>) {
    let engine = Embedded::open(table.file()).unwrap();
    for item in items {
        let request = json!({ "TableName": "locks", "Item": item });
        let (status, _) = engine.dispatch("PutItem", request.to_string().into_bytes()).await;
        assert_eq!(status, 200, "{request}");
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Cost {
    /// A scan with several pages counts once.
    scans: usize,
    reads_of_dead_records: usize,
}

/// Counts the scans and reads that `aws` has received since the previous call of this function.
fn take_cost(aws: &Aws) -> Cost {
    let calls = aws.calls();
    let scans = calls.iter().filter(|call| call.action == "Scan" && call.body["ExclusiveStartKey"].is_null());
    let reads = calls.iter().filter(|call| call.key().is_some_and(|key| key.starts_with("dead")));
    Cost { scans: scans.count(), reads_of_dead_records: reads.count() }
}

/// Fills a table with many dead locks and one live leader. Checks that `list`, `ui` and `top` each need exactly `scans`
/// scans to report the dead locks as free.
async fn assert_views_need_scans(writer: Writer, scans: usize) {
    let _case = case!(writer);
    let count = dead_record_count();
    let aws = Aws::start();
    put_items(&aws.table, dead_names(count).map(|name| dead_lock(&name, writer, "1000"))).await;
    let _leader = aws.table.lead_without_command("live", "web-1");

    let list = aws.run("list --json").ok().json();
    let (live_record, dead_records) = list["records"].as_array().unwrap().split_last().unwrap();
    assert_eq!(live_record["state"], "held");
    assert_eq!(dead_records.len(), count);
    for record in dead_records {
        assert_eq!(record["state"], "expired", "{record}");
        assert_eq!(record["problem"], Value::Null, "{record}");
    }
    assert_eq!(take_cost(&aws), Cost { scans, reads_of_dead_records: 0 }, "list");

    let ui = Ui::start(&aws.table, aws.command(UI));
    let page = ui.wait_for_without("/ui/", &format!("<summary>{count} not in use"), &["locks need attention"]);
    assert_lacks(page, "data-leader=\"ci-7\"");
    drop(ui);
    assert_eq!(take_cost(&aws), Cost { scans, reads_of_dead_records: 0 }, "ui");

    let (_top, terminal) = start_on_controlling_terminal(aws.command("top"));
    wait_for_screen("free locks", &terminal, |screen| screen.matches("free").count() > 5);
    let cost_of_top = take_cost(&aws);
    assert_eq!(cost_of_top.scans, scans, "top");
    assert_in_range("the reads of `top`, which follows the selected row", cost_of_top.reads_of_dead_records, ..30);
}

#[tokio::test]
async fn dead_records_with_a_time_cost_one_scan() {
    assert_views_need_scans(Writer::ThisRelease, 1).await;
}

#[tokio::test]
#[ignore = "long: the gate runs it"]
async fn dead_records_without_a_time_cost_a_few_scans() {
    assert_views_need_scans(Writer::OlderRelease, 2).await;
    assert_views_need_scans(Writer::Java, 2).await;
}

#[tokio::test]
async fn only_a_few_dead_elections_are_read_for_a_new_leader() {
    let followed_elections = 10;
    let count = dead_record_count();
    let aws = Aws::start();
    put_items(&aws.table, dead_names(count).map(|name| dead_election(&name))).await;

    let viewer = Viewer::new(&aws);
    let ui = viewer.start_ui();
    ui.wait_for("/ui/", &format!("{count} of {count} elections need attention"));
    let reads = || viewer.network.calls_since(0).into_iter().filter(|call| call.operation == "GetItem");
    wait_until("two rounds of reads", || reads().count() >= 2 * followed_elections);

    let read_keys: BTreeSet<_> = reads().map(|call| call.key).collect();
    assert_eq!(read_keys.len(), followed_elections, "{read_keys:?}");
}

#[tokio::test]
async fn living_holder_without_a_time_is_found_among_many_dead_ones() {
    const LEASE_MS: u64 = 2_000;
    const MAX_HEARTBEATS: u32 = 600;
    let aws = Aws::start();
    put_items(&aws.table, dead_names(50).map(|name| dead_lock(&name, Writer::Java, "1000"))).await;
    put_java_heartbeat(&aws.table, "live", LEASE_MS, 0).await;

    let viewer = Viewer::new(&aws);
    let mut list = aws.command("list");
    list.stdout(File::create(aws.home().join("list")).unwrap());
    let mut list = Running::start(list);
    let ui = viewer.start_ui();
    let _watch = aws.table.logged(aws.command("watch"));

    // The holder sends heartbeats until `list` has ended, and `watch` and `ui` show the holder.
    for version in 1.. {
        let watched = aws.table.lines("output");
        assert!(version < MAX_HEARTBEATS, "a view has not found the holder: {watched:#?} {}", ui.page("/ui/"));
        let has_watch_found_holder = watched.iter().any(|line| line.ends_with("live: java holds the lock"));
        let has_list_ended = list.0.try_wait().unwrap().is_some();
        if has_list_ended && has_watch_found_holder && ui.page("/ui/").contains("1 lock held, 50 free") {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        put_java_heartbeat(&aws.table, "live", LEASE_MS, version).await;
    }

    let rows = aws.table.lines("list");
    let live_row = rows.iter().find(|row| row.starts_with("live ")).unwrap_or_else(|| panic!("{rows:#?}"));
    assert_contains(live_row, "held");
    let calls = aws.calls();
    let read_keys: BTreeSet<_> = calls.iter().filter_map(|call| call.key()).collect();
    assert!(read_keys.len() <= 12, "`watch` must follow only a few dead records: {read_keys:?}");
}

#[test]
fn crashes_that_a_guard_has_released_cost_no_reads() {
    let aws = Aws::start();
    let leader = aws.table.lead("dead", "web-1");

    outlive(&[guard_of(&leader)], || drop(leader));
    if !guard_releases_lease() {
        assert_eq!(aws.table.state("dead"), "held");
        return;
    }

    wait_until("the release", || aws.table.state("dead") == "released");
    assert_contains(aws.run("list").ok().stdout, "The last term failed");
    assert_eq!(take_cost(&aws), Cost { scans: 1, reads_of_dead_records: 0 });
}

#[tokio::test]
async fn long_lease_that_ended_a_day_ago_is_expired_after_one_read() {
    let aws = Aws::start();
    put_items(&aws.table, [dead_lock("dead", Writer::ThisRelease, "5m0s")]).await;

    let status = aws.run("status dead").ends_with(exit::NO).stdout;
    assert_contains(&status, "expired");
    assert_contains(&status, "24 h ago");
    assert_lacks(&status, "problem");
    assert_eq!(take_cost(&aws), Cost { scans: 0, reads_of_dead_records: 1 });

    // Like `status`, these commands see that the holder is dead without waiting for its lease of five minutes.
    assert_contains(aws.run("history dead").ok().stdout, "died or could not write");
    assert_result(&aws.run("doctor dead --json"), "record", "ok");
    let _watch = aws.table.logged(aws.command("watch dead"));
    aws.table.wait_for_line("output", "no process leads");
}

/// A DynamoDB emulator accepts writes from a holder whose clock is a day behind. The timestamps in that holder's record
/// versions then look old, although the holder is alive.
#[tokio::test]
async fn is_leader_and_verify_trust_no_old_time() {
    let table = Place::with_table();
    let send_heartbeat = async |number: u32| {
        let mut item = dead_lock("e", Writer::ThisRelease, "20s");
        let (start_of_version, _) = item["recordVersionNumber"]["S"].as_str().unwrap().rsplit_once('-').unwrap();
        let version = format!("{start_of_version}-{number:012}");
        item["stampedVersion"] = json!({ "S": format!("1:{version}") });
        item["recordVersionNumber"] = json!({ "S": version });
        put_items(&table, [item]).await;
    };
    send_heartbeat(0).await;

    for line in ["is-leader e --owner ci-7", "status e --verify"] {
        let mut query = table.logged(table.command(line));
        let mut heartbeats = 0;
        while query.0.try_wait().unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(100)).await;
            heartbeats += 1;
            send_heartbeat(heartbeats).await;
        }
        assert_eq!(query.code(), 0, "{line}");
    }
}

#[tokio::test]
async fn advice_for_a_dead_election_works_as_printed() {
    let table = Place::with_table();
    put_items(&table, ["a", "b", "c"].map(dead_election)).await;
    let from_doctor = fix(&table.run("doctor b --json"), "record").unwrap();
    let from_status = table.run("status a").ends_with(exit::NO).stdout;
    let from_retire = table.run("retire c --yes").ends_with(exit::UNKNOWN).stderr;

    for message in [from_status, from_doctor, from_retire] {
        let advice = message.split('`').find(|part| part.contains("unlock ")).unwrap();
        let mut command = program();
        command.args(advice.trim_start_matches("dynamo-elector ").split(' ')).arg("--yes");
        command.env("DYNAMO_ELECTOR_EMBEDDED", "locks.db").current_dir(table.path());
        finish(command).ok();
    }
    table.run("retire c --yes").ok();

    for record in table.run("list --json").ok().json()["records"].as_array().unwrap() {
        assert_eq!(record["state"], "released", "{record}");
        assert_eq!(record["problem"], Value::Null, "{record}");
    }
}
