//! `unlock`, `repair` and `retire`.

use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, Running, exit, on_terminal, wait_until};
use dynamo_elector_rig::simulated::support::text;
use rustix::process::Signal;

use crate::support::wait_until_held;

#[test]
fn unlock_needs_yes_without_a_terminal() {
    let table = Place::with_table();
    let mut holder = Running::start(table.command("--timing aggressive --owner web-1 lock report -- sleep 600"));
    wait_until_held(&table, "report");

    let refusal = table.run("unlock report --fencing-token 1").ends_with(exit::UNKNOWN).stderr;
    for part in ["web-1", "fencing token  1", "ago", "may act concurrently with the next holder", "--yes"] {
        assert_contains(&refusal, part);
    }
    assert_eq!(table.run("unlock report --json").ends_with(exit::UNKNOWN).error_kind(), "invalid_input");
    table.run("status report").ok();

    let unlocked = table.run("unlock report --fencing-token 1 --yes --json").ok().json();
    assert_eq!(unlocked["is_record_changed"], true);
    assert_eq!(unlocked["state"], "released");
    assert_eq!(holder.code(), exit::LEASE_LOST);

    assert_contains(table.run("unlock report --yes").ok().stdout, "not changed");
    table.run("unlock other --yes").ends_with(exit::NO);
}

#[test]
fn unlock_asks_on_a_terminal() {
    let table = Place::with_table();
    let _leader = table.lead("billing", "web-1");

    for answer in ["n", "", "maybe"] {
        let screen = on_terminal(&table, "", "unlock billing", answer).ends_with(exit::NO).stdout;
        assert_contains(screen, "Release it? [y/N]");
        table.run("status billing").ok();
    }

    let screen = on_terminal(&table, "", "unlock billing", "y").ok().stdout;
    assert_contains(screen, "billing: released, fencing token 1");
}

#[tokio::test]
async fn repair_frees_a_damaged_record() {
    let table = Place::with_table();
    let unreadable_token = AttributeValue::N("99999999999999999999999999999999999999".into());
    table.put(&[("key", text("billing")), ("ownerName", text("x")), ("fencingToken", unreadable_token)]).await;
    table.run("unlock billing --yes").ends_with(exit::UNKNOWN);

    // Without `--above`, the fencing tokens would start again at 1.
    assert_contains(table.run("repair billing --yes").ends_with(exit::UNKNOWN).stderr, "--above");
    let unconfirmed = table.run("repair billing --above 41").ends_with(exit::UNKNOWN).stderr;
    assert_contains(&unconfirmed, "is not a lock record");
    assert_contains(&unconfirmed, "--yes");

    let repaired = table.run("repair billing --yes --above 41 --json").ok().json();
    assert_eq!(repaired["is_record_changed"], true);
    assert_eq!(repaired["state"], "released");
    assert_eq!(repaired["fencing_token"], 41);

    assert_eq!(table.run("repair billing --yes --json").ok().json()["is_record_changed"], false);
    table.run("repair other --yes").ends_with(exit::NO);
    table.run("lock billing -- true").ok();
    assert_eq!(table.run("status billing --json").json()["fencing_token"], 42);
}

/// Runs `repair` with `--above`, and checks that both its text and its JSON say whether the next holder's fencing token
/// is above that number. `options` go to `repair` and to the next holder. Returns that holder's token.
#[track_caller]
fn assert_repair_predicts_next_token(table: &Place, options: &str, name: &str, above: u64, code: i32) -> u64 {
    let _case = case!(options, name, above);
    let repair = format!("{options} repair {name} --yes --above {above}");
    let as_text = table.run(&repair).ends_with(code).stderr;
    let as_json = table.run(&format!("{repair} --json")).ends_with(code).json();

    let holder = table.run(&format!("{options} lock {name} -- printenv ELECTION_FENCING_TOKEN")).ok();
    let next_token: u64 = holder.stdout.trim().parse().unwrap();

    let prediction = if next_token > above { "will be above" } else { "may not be above" };
    let prediction = format!("{prediction} {above}");
    assert_contains(as_text, &prediction);
    assert_contains(as_json["message"].as_str().unwrap_or_default(), &prediction);
    next_token
}

#[tokio::test]
async fn repair_says_whether_the_next_token_is_above_the_given_one() {
    let table = Place::with_table();

    table.run("lock plain -- true").ok();
    assert_eq!(assert_repair_predicts_next_token(&table, "", "plain", 50, 0), 2);
    assert_eq!(assert_repair_predicts_next_token(&table, "", "plain", 2, 0), 3);
    assert_eq!(assert_repair_predicts_next_token(&table, "", "plain", 4, 0), 4);
    assert_eq!(assert_repair_predicts_next_token(&table, "", "absent", 50, exit::NO), 1);

    table.put(&[("key", text("damaged")), ("fencingToken", text("x"))]).await;
    assert_eq!(assert_repair_predicts_next_token(&table, "", "damaged", 50, 0), 51);

    table.run("--fence-record lock fenced -- true").ok();
    assert_eq!(assert_repair_predicts_next_token(&table, "--fence-record", "fenced", 50, 0), 51);
    assert_eq!(assert_repair_predicts_next_token(&table, "--fence-record", "fenced", 7, 0), 52);
    assert_eq!(assert_repair_predicts_next_token(&table, "--fence-record", "only-fence", 50, exit::NO), 51);

    let without_above = table.run("repair plain --yes --json").ok().json();
    assert_eq!(without_above.get("message"), None);
}

#[tokio::test]
async fn repair_of_a_newer_format_has_its_own_option() {
    let table = Place::with_table();
    let record_of_format_2 = [
        ("key", "billing"),
        ("ownerName", "x"),
        ("leaseDuration", "10000"),
        ("recordVersionNumber", "v"),
        ("stampedVersion", "2:v"),
    ];
    table.put_texts(&record_of_format_2).await;

    let refused = table.run("repair billing --yes --json").ends_with(exit::UNKNOWN);
    assert_eq!(refused.error_kind(), "newer_format");
    assert_contains(refused.stderr, "--newer-format");

    table.run("repair billing --yes --newer-format").ok();
    table.run("lock billing --try -- true").ok();
}

#[test]
fn retire_needs_a_released_record() {
    let table = Place::with_table();
    let leader = table.lead("billing", "web-1");
    assert_contains(table.run("retire billing --yes").ends_with(exit::UNKNOWN).stderr, "web-1 holds billing");

    leader.signal(Signal::TERM);
    wait_until("the release", || table.run("status billing").code == exit::NO);

    table.run("retire billing").ends_with(exit::UNKNOWN);
    let retired = table.run("retire billing --yes --json").ok().json();
    assert_eq!(retired["is_record_changed"], true);
    assert_eq!(retired["fencing_token"], 1);
    table.run("retire other --yes").ends_with(exit::NO);
}
