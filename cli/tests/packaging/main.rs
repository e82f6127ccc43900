//! The files of `packaging/` against the program, the library and `iam/`.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod alarms;
mod archive;
mod filter_pattern;
mod readme;
mod recipes;
mod reference;
mod roles;
mod templates;

use std::path::{Path, PathBuf};

use dynamo_elector::Embedded;
use dynamo_elector_rig::cli::program;
use serde_json::{Value, json};
use tempfile::TempDir;
use yaml_rust2::{Yaml, YamlLoader};

/// What the policies of `iam/` name.
const TABLE: &str = "arn:aws:dynamodb:REGION:ACCOUNT:table/locks";

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(file: &str) -> String {
    std::fs::read_to_string(repository().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

fn to_json(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::Hash(map) => map.iter().map(|(key, value)| (key.as_str().unwrap().to_owned(), to_json(value))).collect(),
        Yaml::Array(items) => items.iter().map(to_json).collect(),
        Yaml::Boolean(value) => json!(value),
        Yaml::Integer(number) => json!(number),
        Yaml::String(text) => json!(text),
        other => panic!("not used here: {other:?}"),
    }
}

fn yaml(text: &str) -> Vec<Value> {
    YamlLoader::load_from_str(text).unwrap().iter().map(to_json).collect()
}

fn words(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().map(|word| word.as_str().unwrap().to_owned()).collect()
}

/// Whether the program has understood its arguments, and something of this machine is missing. Another program may use the
/// usual port.
fn is_accepted(stderr: &str) -> bool {
    let ends = [
        "can't open /missing/locks.db",
        "there is no file /missing/locks.db",
        "can't listen on",
        "can't use /run/",
        "needs a terminal",
    ];
    ends.iter().any(|end| stderr.contains(end))
}

#[test]
fn wrong_options_have_their_own_exit_code() {
    let code = |arguments: &str| program().args(arguments.split(' ')).output().unwrap().status.code();
    for arguments in ["run --nmae a -- true", "--timing slow run --name a -- true", "lock a --wait 1x -- true", "serve"]
    {
        assert_eq!(code(arguments), Some(125), "{arguments}");
    }
    assert_eq!(code("status"), Some(2));
    assert_eq!(code("run --help"), Some(0));
}

/// The template's resources, with the names that `iam/` has.
fn cloudformation() -> Value {
    let names = [
        ("!Sub \"arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}\"", TABLE),
        ("!Ref Election", "nightly-billing"),
        ("!Sub \"${Election}", "\"nightly-billing"),
        ("!Ref LockKeys", "reports/*"),
        ("!Sub \"${LockKeys}", "\"reports/*"),
    ];
    let text = names.iter().fold(read("packaging/cloudformation.yaml"), |text, (from, to)| text.replace(from, to));
    yaml(&text)[0]["Resources"].take()
}

#[test]
fn each_container_logs_to_a_group_that_the_templates_create() {
    let group = cloudformation()["LogGroup"]["Properties"]["LogGroupName"].as_str().unwrap().to_owned();
    assert!(read("packaging/terraform/main.tf").contains(&group.replace("TableName", "var.table")));
    for file in ["packaging/ecs-task.json", "packaging/ecs-sidecar.json"] {
        let task: Value = serde_json::from_str(&read(file)).unwrap();
        for container in task["containerDefinitions"].as_array().unwrap() {
            let used = &container["logConfiguration"]["options"]["awslogs-group"];
            assert_eq!(*used, group.replace("${TableName}", "locks"), "{file}");
        }
    }
}

#[test]
fn policies_are_those_of_iam() {
    let resources = cloudformation();
    let resources = resources.as_object().unwrap();
    let terraform = read("packaging/terraform/main.tf");
    let mut number = 0;
    for file in std::fs::read_dir(repository().join("iam")).unwrap().map(|file| file.unwrap().path()) {
        if file.extension().is_some_and(|extension| extension == "json") {
            let role = file.file_stem().unwrap().to_str().unwrap();
            let text = std::fs::read_to_string(&file).unwrap();
            let name = format!("${{TableName}}-{role}");
            let is_it = |resource: &&Value| resource["Properties"]["ManagedPolicyName"] == *name;
            let policy = resources.values().find(is_it).unwrap_or_else(|| panic!("no policy for {role}"));
            assert_eq!(policy["Properties"]["PolicyDocument"], serde_json::from_str::<Value>(&text).unwrap(), "{role}");
            // Terraform reads the file, and replaces this text.
            assert!(text.contains(TABLE), "{role}");
            number += 1;
        }
    }
    assert_eq!(resources.values().filter(|resource| resource["Type"] == "AWS::IAM::ManagedPolicy").count(), number);
    assert!(terraform.contains(&format!("\"{TABLE}\"")), "{terraform}");
    assert!(terraform.contains("${path.module}/../../iam"), "{terraform}");
}

/// CloudFormation has refused a colon without quotes inside of brackets or braces, which YAML 1.1 does not allow.
#[test]
fn colons_in_inline_yaml_are_quoted() {
    for line in read("packaging/cloudformation.yaml").lines() {
        let unquoted: String = line.split('"').step_by(2).collect();
        let inline = unquoted.split_once(['[', '{']).map_or("", |(_, inline)| inline);
        assert!(!inline.replace(": ", "").contains(':'), "{line}");
    }
}

#[tokio::test]
async fn table_is_as_the_program_creates_it() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("locks.db");
    assert!(program().arg("--embedded").arg(&file).args(["table", "create"]).output().unwrap().status.success());
    let client = Embedded::open(&file).unwrap().client();
    let table = client.describe_table().table_name("locks").send().await.unwrap().table.unwrap();
    let keys = table.key_schema().iter();
    let keys: Value =
        keys.map(|key| json!({ "AttributeName": key.attribute_name, "KeyType": key.key_type.as_str() })).collect();
    let types = table.attribute_definitions().iter();
    let types: Value = types
        .map(|key| json!({ "AttributeName": key.attribute_name, "AttributeType": key.attribute_type.as_str() }))
        .collect();

    let resources = cloudformation();
    let template = &resources["LockTable"]["Properties"];
    assert_eq!((&template["KeySchema"], &template["AttributeDefinitions"]), (&keys, &types));
    assert_eq!(template["BillingMode"], "PAY_PER_REQUEST");
    assert_eq!(template["DeletionProtectionEnabled"], true);
    assert_eq!(template["PointInTimeRecoverySpecification"]["PointInTimeRecoveryEnabled"], true);
    assert!(template.get("TimeToLiveSpecification").is_none());

    let terraform = read("packaging/terraform/main.tf").split_whitespace().collect::<Vec<_>>().join(" ");
    for setting in [
        "billing_mode = \"PAY_PER_REQUEST\"",
        "hash_key = \"key\"",
        "deletion_protection_enabled = true",
        "attribute { name = \"key\" type = \"S\" }",
        "point_in_time_recovery { enabled = true }",
    ] {
        assert!(terraform.contains(setting), "{setting}");
    }
    assert!(!terraform.contains("range_key"), "{terraform}");
    assert!(!terraform.contains("ttl {"), "{terraform}");
}
