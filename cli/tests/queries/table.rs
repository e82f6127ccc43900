//! `table create`, `table check` and `table policy`.

use std::path::Path;

use dynamo_elector::Embedded;
use dynamo_elector::aws_sdk_dynamodb::types::TimeToLiveSpecification;
use dynamo_elector_rig::checks::{assert_contains, assert_lacks};
use dynamo_elector_rig::cli::{Done, Place, exit};
use serde_json::{Value, json};

use crate::findings::assert_result;
use crate::support::run_without_table;

#[test]
fn table_is_created_once() {
    let table = Place::without_table();

    let created = table.run("table create --deletion-protection --json").ok().json();
    let message = "locks in the file locks.db is created and active";
    assert_eq!(created, json!({ "schema": 1, "table": "locks", "is_created": true, "message": message }));

    assert_contains(table.run("table create").ok().stdout, "was there already");
    table.run("--partition-key id table create").ends_with(exit::UNKNOWN);
}

#[tokio::test]
async fn check_finds_what_is_wrong_with_the_table() {
    let table = Place::with_table();
    assert_result(&table.run("table check --json").ok(), "table", "ok");

    let missing_table = table.run("--table other table check").ends_with(exit::NO);
    assert_contains(missing_table.stdout, "fix: dynamo-elector table create --table other");

    let wrong_key = table.run("--partition-key id table check --json").ends_with(exit::NO);
    assert_result(&wrong_key, "table", "problem");

    let expiry = TimeToLiveSpecification::builder().attribute_name("ttl").enabled(true).build().unwrap();
    let client = Embedded::open(table.file()).unwrap().client();
    client.update_time_to_live().table_name("locks").time_to_live_specification(expiry).send().await.unwrap();
    let with_expiry = table.run("table check --json").ends_with(exit::NO);
    assert_result(&with_expiry, "table", "ok");
    assert_result(&with_expiry, "expiry", "problem");
}

/// The first statement of the policy that `table policy` has printed.
#[track_caller]
fn first_statement(printed: &Done) -> Value {
    serde_json::from_str::<Value>(&printed.stdout).unwrap()["Statement"][0].take()
}

/// The program is built from `cli/iam/`, whose files are links to the policies in `iam/`.
#[test]
fn policy_is_that_of_the_repository() {
    let table = Place::without_table();
    let cli_folder = Path::new(env!("CARGO_MANIFEST_DIR"));

    for entry in std::fs::read_dir(cli_folder.join("iam")).unwrap() {
        let file = entry.unwrap().path();
        let role = file.file_stem().unwrap().to_str().unwrap();
        let printed = table.run(&format!("table policy {role}")).ok();
        assert_eq!(printed.stdout, std::fs::read_to_string(cli_folder.join(format!("../iam/{role}.json"))).unwrap());
        assert_contains(printed.stderr, "ACCOUNT (--account)");
    }

    // Options fill in the placeholders, and a name is escaped for JSON.
    let filled_in = table.run("table policy candidate --account 123456789012 --name a\"b --table elections").ok();
    let statement = first_statement(&filled_in);
    assert_eq!(statement["Resource"], "arn:aws:dynamodb:REGION:123456789012:table/elections");
    let keys = &statement["Condition"]["ForAllValues:StringEquals"]["dynamodb:LeadingKeys"];
    assert_eq!(*keys, json!(["a\"b", "a\"b#fence", "a\"b#terms", "a\"b#self-test", "a\"b#self-test#fence"]));
    assert_lacks(filled_in.stderr, "ACCOUNT");
}

/// The table's name contains `nightly-billing`, which the policy files use as a placeholder. The election's name has
/// characters that are special to IAM, and the account has the dashes with which the AWS console shows it.
#[test]
fn policy_is_right_for_any_name_and_partition() {
    let options = "--table nightly-billing-locks --name z*${a} --account 1234-5678-9012";
    for (region, partition) in [
        ("eu-west-1", "aws"),
        ("cn-north-1", "aws-cn"),
        ("us-gov-west-1", "aws-us-gov"),
        ("us-iso-east-1", "aws-iso"),
        ("us-isob-east-1", "aws-iso-b"),
        ("eu-isoe-west-1", "aws-iso-e"),
        ("us-isof-south-1", "aws-iso-f"),
        ("eusc-de-east-1", "aws-eusc"),
    ] {
        let printed = run_without_table(&format!("--region {region} table policy scheduler {options}")).ok();

        let statement = first_statement(&printed);
        let table_arn = format!("arn:{partition}:dynamodb:{region}:123456789012:table/nightly-billing-locks");
        assert_eq!(statement["Resource"], table_arn);
        assert_eq!(statement["Condition"]["ForAllValues:StringLike"]["dynamodb:LeadingKeys"][1], "z${*}${$}{a}#job#*");
    }
}
