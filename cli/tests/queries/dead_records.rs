//! Records whose holders died long ago cost no reads, and a dead lock is no trouble.

use std::collections::BTreeSet;
use std::io::Read;
use std::time::Duration;

use dynamo_elector::Embedded;
use dynamo_elector_rig::cli::{Place, Running, finish, guard_of, outlive, start_on_terminal, wait_until};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::aws::Aws;
use crate::viewer::Viewer;

#[derive(Debug, Clone, Copy)]
enum Writer {
    /// Its versions have a time.
    ThisRelease,
    OlderRelease,
    Java,
}

/// How many dead records a table has. `DEAD_RECORDS` sets another number.
fn many() -> usize {
    std::env::var("DEAD_RECORDS").map_or(300, |number| number.parse().unwrap())
}

/// A held lock whose last heartbeat was a day ago.
fn dead(name: &str, writer: Writer, lease: &str) -> Value {
    let then = Timestamp::now() - SignedDuration::from_hours(24);
    let time = format!("{:012x}", then.as_millisecond());
    let version = match writer {
        Writer::ThisRelease => format!("{}-{}-7000-8000-000000000000", &time[..8], &time[8..]),
        Writer::OlderRelease | Writer::Java => "0b6f3c52-1d0e-4c57-9a53-6f2f1b1f6f10".to_owned(),
    };
    let mut item = json!({
        "key": { "S": name }, "ownerName": { "S": "ci-7" }, "leaseDuration": { "S": lease },
        "recordVersionNumber": { "S": version },
    });
    if !matches!(writer, Writer::Java) {
        item["stampedVersion"] = json!({ "S": format!("1:{version}") });
        item["fencingToken"] = json!({ "N": "1" });
        item["acquiredAt"] = json!({ "S": then.to_string() });
    }
    item
}

fn of_election(mut item: Value) -> Value {
    item["candidateName"] = json!({ "S": "ci-7" });
    item
}

async fn put(table: &Place, items: impl IntoIterator<Item = Value>) {
    let engine = Embedded::open(table.file()).unwrap();
    for item in items {
        let request = json!({ "TableName": "locks", "Item": item });
        assert_eq!(engine.dispatch("PutItem", request.to_string().into_bytes()).await.0, 200);
    }
}

/// The number of scans, and of reads of dead records, since the last call.
fn requests(aws: &Aws) -> (usize, usize) {
    let calls = aws.calls();
    let scans = calls.iter().filter(|call| call.action == "Scan" && call.body["ExclusiveStartKey"].is_null());
    (scans.count(), calls.iter().filter(|call| call.key().is_some_and(|key| key.starts_with("dead"))).count())
}

/// What `list`, `ui` and `top` send until they know that all these locks are free, beside a living leader.
#[allow(clippy::future_not_send, reason = "a test and its servers stay on one thread")]
async fn cost_of_views(writer: Writer) -> [(usize, usize); 3] {
    let aws = Aws::start();
    put(&aws.table, (0..many()).map(|number| dead(&format!("dead/{number}"), writer, "1000"))).await;
    let _leader = aws.table.lead_without_command("live", "web-1");
    let list = aws.run("list --json").ok().json();
    let (live, dead) = list["records"].as_array().unwrap().split_last().unwrap();
    assert_eq!((&live["state"], dead.len()), (&json!("held"), many()));
    assert_eq!(dead.iter().find(|record| record["state"] != "expired" || !record["problem"].is_null()), None);
    let of_list = requests(&aws);

    let ui = Running::start(aws.command("ui --listen unix:ui.sock"));
    let page = Viewer::new(&aws).page_with("", &format!("<summary>{} not in use", many()), &["locks need attention"]);
    assert!(!page.contains("data-leader=\"ci-7\""));
    drop(ui);
    let of_ui = requests(&aws);

    let ((_top, mut terminal), mut screen) = (start_on_terminal(aws.command("top")), Vec::new());
    wait_until("free locks", || {
        _ = terminal.read_to_end(&mut screen);
        String::from_utf8_lossy(&screen).matches("free").count() > 5
    });
    let cost = [of_list, of_ui, requests(&aws)];
    println!("{writer:?}: scans and reads of list, ui and top: {cost:?}");
    cost
}

#[tokio::test]
async fn dead_records_with_a_time_cost_one_scan() {
    let [list, ui, top] = cost_of_views(Writer::ThisRelease).await;
    assert_eq!((list, ui), ((1, 0), (1, 0)));
    assert!(top.0 == 1 && top.1 < 30, "`top` reads only the selected row: {top:?}");
}

#[tokio::test]
#[ignore = "long: the gate runs it"]
async fn dead_records_without_a_time_cost_a_few_scans() {
    for writer in [Writer::OlderRelease, Writer::Java] {
        let [list, ui, top] = cost_of_views(writer).await;
        assert_eq!((list, ui), ((2, 0), (2, 0)), "{writer:?}");
        assert!(top.0 == 2 && top.1 < 30, "{writer:?}: {top:?}");
    }
}

#[tokio::test]
async fn only_a_few_dead_elections_are_read_for_a_new_leader() {
    let aws = Aws::start();
    put(&aws.table, (0..many()).map(|number| of_election(dead(&format!("dead/{number}"), Writer::ThisRelease, "1s"))))
        .await;
    let viewer = Viewer::new(&aws);
    let _ui = viewer.ui();
    viewer.page_with("", &format!("{0} of {0} elections need attention", many()), &[]);
    let reads = || viewer.network.calls_since(0).into_iter().filter(|call| call.operation == "GetItem");
    wait_until("two rounds of reads", || reads().count() >= 20);
    assert_eq!(reads().map(|call| call.key).collect::<BTreeSet<_>>().len(), 10);
}

#[tokio::test]
async fn living_holder_without_a_time_is_found_among_many_dead_ones() {
    let aws = Aws::start();
    put(&aws.table, (0..50).map(|number| dead(&format!("dead/{number}"), Writer::Java, "1000"))).await;
    let beat = async |version: u32| {
        let item = [("key", "live"), ("ownerName", "java"), ("leaseDuration", "2000")];
        aws.table.put_texts(&[&item[..], &[("recordVersionNumber", &version.to_string())]].concat()).await;
    };
    beat(0).await;
    let (viewer, mut list) = (Viewer::new(&aws), aws.command("list"));
    list.stdout(std::fs::File::create(aws.home().join("list")).unwrap());
    let mut list = Running::start(list);
    let (_ui, _watch) = (viewer.ui(), aws.table.logged(aws.command("watch")));
    for version in 1..600 {
        let is_watched = aws.table.lines("output").iter().any(|line| line.ends_with("live: java holds the lock"));
        if list.0.try_wait().unwrap().is_some() && is_watched && viewer.page("").contains("1 lock held, 50 free") {
            let lines = aws.table.lines("list");
            assert!(lines.iter().any(|line| line.starts_with("live ") && line.contains("held")), "{lines:#?}");
            let calls = aws.calls();
            let read: BTreeSet<_> = calls.iter().filter_map(|call| call.key()).collect();
            return assert!(read.len() <= 12, "`watch` follows only a few dead records: {read:?}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        beat(version).await;
    }
    panic!("{:#?} {}", aws.table.lines("output"), viewer.page(""));
}

#[tokio::test]
async fn crashes_that_a_guard_has_released_cost_no_reads() {
    let aws = Aws::start();
    let leader = aws.table.lead("dead", "web-1");
    outlive(&[guard_of(&leader)], || drop(leader));
    if !crate::guard_releases_lease() {
        return assert_eq!(aws.table.state("dead"), "held");
    }

    wait_until("the release", || aws.table.state("dead") == "released");
    assert!(aws.run("list").ok().stdout.contains("The last term failed"));
    assert_eq!(requests(&aws), (1, 0));
}

#[tokio::test]
async fn long_lease_that_ended_a_day_ago_is_expired_after_one_read() {
    let aws = Aws::start();
    put(&aws.table, [dead("dead", Writer::ThisRelease, "5m0s")]).await;
    let status = aws.run("status dead").ends_with(1).stdout;
    assert!(status.contains("expired") && status.contains("24 h ago"), "{status}");
    assert!(!status.contains("problem"), "{status}");
    assert_eq!(requests(&aws), (0, 1));
    assert!(aws.run("history dead").ok().stdout.contains("died or could not write"));
    assert_eq!(crate::doctor::check(&aws.run("doctor dead --json"), "record").0, "ok");
    let _watch = aws.table.logged(aws.command("watch dead"));
    aws.table.wait_for_line("output", "no process leads");
}

/// An emulator accepts the writes of a holder whose clock is a day behind.
#[tokio::test]
async fn is_leader_and_verify_trust_no_old_time() {
    let table = Place::with_table();
    let beat = |number: u32| {
        let mut item = dead("e", Writer::ThisRelease, "20s");
        let version = format!("{}{number:012}", &item["recordVersionNumber"]["S"].as_str().unwrap()[..24]);
        item["stampedVersion"] = json!({ "S": format!("1:{version}") });
        item["recordVersionNumber"] = json!({ "S": version });
        [item]
    };
    put(&table, beat(0)).await;
    for line in ["is-leader e --owner ci-7", "status e --verify"] {
        let mut query = table.logged(table.command(line));
        for number in (1..).take_while(|_| query.0.try_wait().unwrap().is_none()) {
            tokio::time::sleep(Duration::from_millis(100)).await;
            put(&table, beat(number)).await;
        }
        assert_eq!(query.code(), 0, "{line}");
    }
}

#[tokio::test]
async fn advice_for_a_dead_election_works_as_printed() {
    let table = Place::with_table();
    put(&table, ["a", "b", "c"].map(|name| of_election(dead(name, Writer::ThisRelease, "1s")))).await;
    let advice = |text: &str| text.split('`').find(|part| part.contains("unlock ")).unwrap().to_owned();
    let from_doctor = crate::doctor::check(&table.run("doctor b --json"), "record").1;
    for line in [
        advice(&table.run("status a").ends_with(1).stdout),
        advice(from_doctor.as_str().unwrap()),
        advice(&table.run("retire c --yes").ends_with(2).stderr),
    ] {
        let mut command = dynamo_elector_rig::cli::program();
        command.args(line.trim_start_matches("dynamo-elector ").split(' ')).arg("--yes");
        command.env("DYNAMO_ELECTOR_EMBEDDED", "locks.db").current_dir(table.path());
        finish(command).ok();
    }
    table.run("retire c --yes").ok();
    let list = table.run("list --json").ok().json();
    let records = list["records"].as_array().unwrap();
    assert!(records.iter().all(|record| record["state"] == "released" && record["problem"].is_null()), "{list}");
}
