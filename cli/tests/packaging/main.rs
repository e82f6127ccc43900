//! Checks that the files of `packaging/` agree with the program, the library and the policies of `iam/`.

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
use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::{Place, finish, program};
use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

/// The table's ARN as the policies of `iam/` spell it, with placeholders.
const TABLE_ARN: &str = "arn:aws:dynamodb:REGION:ACCOUNT:table/locks";

const TERRAFORM_MODULE: &str = "packaging/terraform/main.tf";
const ECS_TASKS: [&str; 2] = ["packaging/ecs-task.json", "packaging/ecs-sidecar.json"];

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Reads a file of the repository.
fn read(file: &str) -> String {
    std::fs::read_to_string(repository().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

fn read_json(file: &str) -> Value {
    serde_json::from_str(&read(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

fn to_json(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::Hash(map) => map.iter().map(|(key, value)| (key.as_str().unwrap().to_owned(), to_json(value))).collect(),
        Yaml::Array(items) => items.iter().map(to_json).collect(),
        Yaml::Boolean(value) => json!(value),
        Yaml::Integer(number) => json!(number),
        Yaml::String(text) => json!(text),
        other => panic!("no template has a value of this type: {other:?}"),
    }
}

/// Parses each document of a YAML text.
fn parse_yaml(text: &str) -> Vec<Value> {
    YamlLoader::load_from_str(text).unwrap().iter().map(to_json).collect()
}

/// The strings of a list that may be missing.
fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().map(|word| word.as_str().unwrap().to_owned()).collect()
}

/// Whether an error shows that the program has understood its arguments: it has failed only because this machine lacks
/// a file or a terminal, or because another program uses the port.
fn is_accepted(stderr: &str) -> bool {
    let errors_of_the_machine = [
        "can't open /missing/locks.db",
        "there is no file /missing/locks.db",
        "can't listen on",
        "can't use /run/",
        "needs a terminal",
    ];
    errors_of_the_machine.iter().any(|error| stderr.contains(error))
}

/// The resources of the CloudFormation template. Its parameters are replaced by the example names of `iam/`.
fn cloudformation() -> Value {
    let text = read("packaging/cloudformation.yaml")
        .replace(
            "!Sub \"arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}\"",
            TABLE_ARN,
        )
        .replace("!Ref Election", "nightly-billing")
        .replace("!Sub \"${Election}", "\"nightly-billing")
        .replace("!Ref LockKeys", "reports/*")
        .replace("!Sub \"${LockKeys}", "\"reports/*");
    parse_yaml(&text)[0]["Resources"].take()
}

/// A subcommand that runs a workload exits with 125 on a usage error, so that callers can tell this error from the
/// workload's usual exit statuses.
#[test]
fn wrong_options_have_their_own_exit_code() {
    for (line, exit_status) in [
        ("run --nmae a -- true", 125),
        ("--timing slow run --name a -- true", 125),
        ("lock a --wait 1x -- true", 125),
        ("serve", 125),
        ("status", 2),
        ("run --help", 0),
    ] {
        let _case = case!(line);
        let mut command = program();
        command.args(line.split(' '));
        finish(command).ends_with(exit_status);
    }
}

#[test]
fn each_container_logs_to_a_group_that_the_templates_create() {
    let resources = cloudformation();
    let log_group = resources["LogGroup"]["Properties"]["LogGroupName"].as_str().unwrap();
    assert_contains(read(TERRAFORM_MODULE), &log_group.replace("TableName", "var.table"));

    for file in ECS_TASKS {
        for container in read_json(file)["containerDefinitions"].as_array().unwrap() {
            let used_group = &container["logConfiguration"]["options"]["awslogs-group"];
            assert_eq!(*used_group, log_group.replace("${TableName}", "locks"), "{file}");
        }
    }
}

#[test]
fn policies_are_those_of_iam() {
    let files = std::fs::read_dir(repository().join("iam")).unwrap().map(|entry| entry.unwrap().file_name());
    let roles: Vec<String> = files.filter_map(|file| Some(file.to_str()?.strip_suffix(".json")?.to_owned())).collect();

    // CloudFormation has a copy of each policy, and no other policy.
    let resources = cloudformation();
    let is_policy = |resource: &&Value| resource["Type"] == "AWS::IAM::ManagedPolicy";
    let policies: Vec<&Value> = resources.as_object().unwrap().values().filter(is_policy).collect();
    for role in &roles {
        let name = format!("${{TableName}}-{role}");
        let policy = policies.iter().find(|policy| policy["Properties"]["ManagedPolicyName"] == name);
        let policy = policy.unwrap_or_else(|| panic!("the template has no policy for {role}"));
        assert_eq!(policy["Properties"]["PolicyDocument"], read_json(&format!("iam/{role}.json")), "{role}");
    }
    assert_eq!(policies.len(), roles.len());

    // The Terraform module reads the policy files in `iam/`, and replaces the table's ARN in them.
    let terraform = read(TERRAFORM_MODULE);
    assert_contains(&terraform, "${path.module}/../../iam");
    assert_contains(&terraform, &format!("\"{TABLE_ARN}\""));
    for role in &roles {
        assert_contains(read(&format!("iam/{role}.json")), TABLE_ARN);
    }
}

/// CloudFormation parses YAML 1.1, which allows no unquoted colon in a value between brackets or braces.
#[test]
fn colons_in_inline_yaml_are_quoted() {
    for line in read("packaging/cloudformation.yaml").lines() {
        let outside_quotes: String = line.split('"').step_by(2).collect();
        let Some((_, inline)) = outside_quotes.split_once(['[', '{']) else { continue };
        let without_separators = inline.replace(": ", "");
        assert!(!without_separators.contains(':'), "a colon needs quotes: {line}");
    }
}

#[tokio::test]
async fn table_is_as_the_program_creates_it() {
    let place = Place::with_table();
    let client = Embedded::open(place.file()).unwrap().client();
    let table = client.describe_table().table_name("locks").send().await.unwrap().table.unwrap();
    let key_schema: Value = table
        .key_schema()
        .iter()
        .map(|key| json!({ "AttributeName": key.attribute_name, "KeyType": key.key_type.as_str() }))
        .collect();
    let attributes: Value = table
        .attribute_definitions()
        .iter()
        .map(|key| json!({ "AttributeName": key.attribute_name, "AttributeType": key.attribute_type.as_str() }))
        .collect();

    let template = &cloudformation()["LockTable"]["Properties"];
    assert_eq!(template["KeySchema"], key_schema);
    assert_eq!(template["AttributeDefinitions"], attributes);
    assert_eq!(template["BillingMode"], "PAY_PER_REQUEST");
    assert_eq!(template["DeletionProtectionEnabled"], true);
    assert_eq!(template["PointInTimeRecoverySpecification"]["PointInTimeRecoveryEnabled"], true);
    assert_eq!(template.get("TimeToLiveSpecification"), None);

    let terraform = read(TERRAFORM_MODULE).split_whitespace().collect::<Vec<_>>().join(" ");
    assert_contains(&terraform, "billing_mode = \"PAY_PER_REQUEST\"");
    assert_contains(&terraform, "hash_key = \"key\"");
    assert_contains(&terraform, "deletion_protection_enabled = true");
    assert_contains(&terraform, "attribute { name = \"key\" type = \"S\" }");
    assert_contains(&terraform, "point_in_time_recovery { enabled = true }");
    assert_lacks(&terraform, "range_key");
    assert_lacks(&terraform, "ttl {");
}
