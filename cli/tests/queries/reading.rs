//! `status`, `is-leader` and `list`.

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Done, Place, exit, on_terminal};
use serde_json::{Value, json};

use crate::support::{column, untrusted_url};

#[test]
fn status_shows_the_leader() {
    let table = Place::with_table();
    let _leader = table.lead("billing", "web-1");

    let status = table.run("status billing").ok().stdout;
    assert_contains(&status, "owner          web-1");
    assert_contains(&status, "candidate      web-1");
    assert_contains(&status, "advertised     http://web-1");
    assert_contains(&status, "fencing token  1");
    assert_contains(&status, "lease          3.0 s");

    let leader = json!({
        "owner": "web-1", "candidate_name": "web-1", "advertised": "http://web-1", "fencing_token": 1,
        "acquired_ms_ago": 0,
    });
    let expected = json!({
        "schema": 1, "name": "billing", "state": "held", "leader": leader, "fencing_token": 1,
        "lease_ms": 3000, "heartbeat_ms": 750, "pause": null, "error": null,
    });
    assert_eq!(table.run("status billing --json").ok().json(), expected);
    assert_eq!(table.run("status billing --json --verify").ok().json(), expected);
}

#[test]
fn is_leader_compares_the_owner() {
    let table = Place::with_table();
    let _leader = table.lead("billing", "web-1");

    assert_eq!(table.run("is-leader billing --owner web-1").ok().stdout, "");
    table.run("is-leader billing --owner web").ends_with(exit::NO);
    table.run("is-leader other --owner web-1").ends_with(exit::NO);

    let expected = json!({ "schema": 1, "name": "billing", "owner": "web-2", "is_leader": false });
    assert_eq!(table.run("is-leader billing --owner web-2 --json").ends_with(exit::NO).json(), expected);
    assert_eq!(table.run("is-leader billing --json").ends_with(exit::UNKNOWN).error_kind(), "invalid_input");
}

#[test]
fn released_and_missing_records_have_no_leader() {
    let table = Place::with_table();
    table.run("lock report -- true").ok();

    let released = table.run("status report --json").ends_with(exit::NO).json();
    assert_eq!(released["state"], "released");
    assert_eq!(released["leader"], Value::Null);

    let absent = table.run("status other --json").ends_with(exit::NO).json();
    assert_eq!(absent["state"], "absent");
    assert_eq!(absent["leader"], Value::Null);
    assert_contains(table.run("status other").ends_with(exit::NO).stdout, "no record");
}

#[test]
fn crashed_leader_is_noticed_by_verify_or_after_a_lease() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");

    // The last heartbeat is recent, so a plain query still shows the leader.
    table.run("status billing").ok();

    // `--verify` waits for a heartbeat until the lease has expired. From then on, queries without `--verify` also
    // report the expiry.
    assert_eq!(table.run("status billing --verify --json").ends_with(exit::NO).json()["state"], "expired");
    assert_eq!(table.run("status billing --json").ends_with(exit::NO).json()["state"], "expired");
    table.run("is-leader billing --owner web-1").ends_with(exit::NO);
}

#[test]
fn answers_that_cannot_be_had_end_with_2() {
    let table = Place::without_table();
    assert_eq!(table.run("status billing --json").ends_with(exit::UNKNOWN).error_kind(), "invalid_input");
    assert!(!table.file().exists(), "a query must not create the file");

    table.run("table create").ok();
    assert_eq!(table.run("--table other --json list").ends_with(exit::UNKNOWN).error_kind(), "table_missing");

    let aws = Aws::start();
    let unreachable = aws.run(&format!("--endpoint-url {} --json status billing", untrusted_url(&aws)));
    assert_eq!(unreachable.ends_with(exit::UNKNOWN).error_kind(), "unavailable");

    let without_name = table.run("status");
    without_name.ends_with(exit::UNKNOWN);
}

/// `NAME: STATE` for each record in the output of `list --json`.
#[track_caller]
fn states(list: &Done) -> Vec<String> {
    let list = list.json();
    let state = |record: &Value| format!("{}: {}", record["name"].as_str().unwrap(), record["state"].as_str().unwrap());
    list["records"].as_array().unwrap().iter().map(state).collect()
}

#[tokio::test]
async fn list_goes_on_after_a_damaged_record() {
    let table = Place::with_table();
    table.run("lock orders/1 -- true").ok();
    table.run("lock reports -- true").ok();
    let before_damage = table.run("list").ok().stdout;
    assert_eq!(before_damage.lines().count(), 3, "{before_damage}");

    table.put_texts(&[("key", "orders/0"), ("ownerName", "x")]).await;

    // The damaged record affects the exit status only if it matches the pattern.
    let all = table.run("list --json").ends_with(exit::NO);
    assert_eq!(states(&all), ["orders/0: damaged", "orders/1: released", "reports: released"]);
    let orders = table.run("list --json orders/*").ends_with(exit::NO);
    assert_eq!(states(&orders), ["orders/0: damaged", "orders/1: released"]);
    assert_eq!(states(&table.run("list --json r*").ok()), ["reports: released"]);
    assert_eq!(table.run("list --json x").ends_with(exit::NO).json()["records"], json!([]));

    let text = table.run("list").ends_with(exit::NO).stdout;
    let first_row = text.lines().nth(1).unwrap();
    assert_contains(first_row, "damaged");
    assert_contains(first_row, "is missing");
    assert_eq!(table.run("status orders/0 --json").ends_with(exit::UNKNOWN).error_kind(), "malformed_record");
}

#[tokio::test]
async fn damaged_record_is_named_without_the_usual_sort_key() {
    let table = Place::without_table();
    let run = |line| table.run(&format!("--sort-key part --sort-value lock {line}"));
    run("table create").ok();
    for sort_value in ["lock", "other"] {
        table.put_texts(&[("key", "orders"), ("part", sort_value), ("ownerName", "x")]).await;
    }

    let list = run("list --json").ends_with(exit::NO).json();

    assert_eq!(column(&list["records"], "name"), ["orders", "orders/other"]);
}

#[test]
fn list_finds_a_name_with_brackets() {
    let table = Place::with_table();
    table.run("lock jobs[1] -- true").ok();

    assert_contains(table.run("list jobs[1]").ok().stdout, "jobs[1]  released");
}

/// Tables wrap their cells to fit a terminal, and the first line of a wrapped token would look like a smaller token.
#[test]
fn long_fencing_token_stays_on_one_line_of_a_terminal() {
    let name = "payments/nightly-billing";

    for token in [1_798_979_840_001_u64, 1_798_979_840_001_234_567] {
        let table = Place::with_table();
        table.run(&format!("--fence-record repair {name} --yes --above {}", token - 1));
        let owner = "billing-7d9f8c6b5d-x2k4p";
        table.run(&format!("--fence-record --owner {owner} run {name} --on-success exit -- true")).ok();

        for line in [format!("status {name}"), "list".to_owned(), format!("history {name}")] {
            let _case = case!(line);
            assert_contains(on_terminal(&table, "1", &line, "").stdout, &token.to_string());
        }
    }
}
