//! `table`.

use std::path::Path;

use dynamo_elector::Embedded;
use dynamo_elector::aws_sdk_dynamodb::types::TimeToLiveSpecification;
use dynamo_elector_rig::cli::{Place, finish, program};
use serde_json::{Value, json};

#[test]
fn table_is_created_once() {
    let table = Place::without_table();
    let message = "locks in the file locks.db is created and active";
    let created = json!({ "schema": 1, "table": "locks", "is_created": true, "message": message });
    assert_eq!(table.run("table create --deletion-protection --json").ok().json(), created);
    assert!(table.run("table create").ok().stdout.contains("was there already"));
    table.run("--partition-key id table create").ends_with(2);
}

/// The result of a check by its name.
fn result(report: &Value, check: &str) -> Value {
    let checks = report["checks"].as_array().unwrap();
    checks.iter().find(|found| found["check"] == check).map_or(Value::Null, |found| found["result"].clone())
}

#[tokio::test]
async fn check_finds_what_is_wrong_with_the_table() {
    let table = Place::with_table();
    assert_eq!(result(&table.run("table check --json").ok().json(), "table"), "ok");
    let missing = table.run("--table other table check").ends_with(1);
    assert!(missing.stdout.contains("fix: dynamo-elector table create --table other"), "{missing:?}");
    assert_eq!(result(&table.run("--partition-key id table check --json").ends_with(1).json(), "table"), "problem");

    let expiry = TimeToLiveSpecification::builder().attribute_name("ttl").enabled(true).build().unwrap();
    let client = Embedded::open(table.file()).unwrap().client();
    client.update_time_to_live().table_name("locks").time_to_live_specification(expiry).send().await.unwrap();
    let report = table.run("table check --json").ends_with(1).json();
    assert_eq!((result(&report, "table"), result(&report, "expiry")), (json!("ok"), json!("problem")));
}

#[test]
fn policy_is_that_of_the_repository() {
    let table = Place::without_table();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("iam");
    for file in std::fs::read_dir(&folder).unwrap().map(|file| file.unwrap().path()) {
        let role = file.file_stem().unwrap().to_str().unwrap();
        let policy = std::fs::read_to_string(folder.join(format!("../../iam/{role}.json"))).unwrap();
        let printed = table.run(&format!("table policy {role}")).ok();
        assert_eq!(printed.stdout, policy);
        assert!(printed.stderr.contains("ACCOUNT (--account)"), "{printed:?}");
    }
    let filled = "table policy candidate --account 123456789012 --name a\"b --table elections";
    let filled = table.run(filled).ok();
    let statement = &serde_json::from_str::<Value>(&filled.stdout).unwrap()["Statement"][0];
    assert_eq!(statement["Resource"], "arn:aws:dynamodb:REGION:123456789012:table/elections");
    let keys = &statement["Condition"]["ForAllValues:StringEquals"]["dynamodb:LeadingKeys"];
    assert_eq!(keys, &json!(["a\"b", "a\"b#fence", "a\"b#terms", "a\"b#self-test", "a\"b#self-test#fence"]));
    assert!(!filled.stderr.contains("ACCOUNT"), "{filled:?}");
}

#[test]
fn policy_is_right_for_any_name_and_partition() {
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
        let line = format!("--table nightly-billing-locks --region {region} table policy scheduler --name z*${{a}}");
        let mut command = program();
        command.args(line.split(' ')).args(["--account", "1234-5678-9012"]);
        let statement = &serde_json::from_str::<Value>(&finish(command).ok().stdout).unwrap()["Statement"][0];
        let table = format!("arn:{partition}:dynamodb:{region}:123456789012:table/nightly-billing-locks");
        assert_eq!(statement["Resource"], table);
        assert_eq!(statement["Condition"]["ForAllValues:StringLike"]["dynamodb:LeadingKeys"][1], "z${*}${$}{a}#job#*");
    }
}
