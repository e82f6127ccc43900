//! The files of `packaging/` against the program, the library and `iam/`.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod recipes;

use std::path::{Path, PathBuf};
use std::time::Duration;

use dynamo_elector::{Embedded, Timing};
use dynamo_elector_rig::cli::program;
use serde_json::{Value, json};
use tempfile::TempDir;
use yaml_rust2::{Yaml, YamlLoader};

/// What the policies of `iam/` name.
const TABLE: &str = "arn:aws:dynamodb:REGION:ACCOUNT:table/locks";
/// The upper limit of the default `handoff_notice`.
const NOTICE: Duration = Duration::from_secs(5);
/// `run` and `serve` give the work this much more than `--stop-timeout` or `--drain`.
const RELEASE_MARGIN: Duration = Duration::from_secs(2);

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

/// A place where the program runs.
#[derive(Debug)]
struct Use {
    file: &'static str,
    /// What follows `dynamo-elector`.
    arguments: Vec<String>,
    /// When everything is killed.
    kill_after: Duration,
}

impl Use {
    /// `None`: the words start another program.
    fn new(file: &'static str, image: &str, words: Vec<String>, kill_after: Duration) -> Option<Self> {
        let is_entry_point = image.ends_with("dynamo-elector") && words.first()? == "serve";
        let arguments = if is_entry_point { words } else { starts_program(words)? };
        Some(Self { file, arguments, kill_after })
    }

    /// The value of an option.
    fn option(&self, name: &str) -> Option<&str> {
        let at = self.arguments.iter().position(|word| word == name)?;
        Some(&self.arguments[at + 1])
    }
}

/// What follows `dynamo-elector`, if that is the program.
fn starts_program(words: Vec<String>) -> Option<Vec<String>> {
    let (program, arguments) = words.split_first()?;
    (Path::new(program).file_name()? == "dynamo-elector").then(|| arguments.to_vec())
}

fn systemd() -> Use {
    let unit = read("packaging/dynamo-elector@.service");
    let setting = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap();
    let command = setting("ExecStart").replace("%i", "nightly-billing").replace("$COMMAND", "worker --verbose");
    let words = command.split(' ').map(str::to_owned).collect();
    let kill_after = humantime::parse_duration(setting("TimeoutStopSec")).unwrap();
    Use::new("dynamo-elector@.service", "", words, kill_after).unwrap()
}

fn kubernetes(file: &'static str) -> Vec<Use> {
    let objects = yaml(&read(&format!("packaging/{file}")));
    let pod = &objects.iter().find(|object| object["kind"] == "Deployment").unwrap()["spec"]["template"]["spec"];
    let kill_after = Duration::from_secs(pod["terminationGracePeriodSeconds"].as_u64().unwrap());
    let containers = ["initContainers", "containers"].into_iter().flat_map(|kind| pod[kind].as_array().unwrap());
    let uses = containers.filter_map(|container| {
        let words = [words(&container["command"]), words(&container["args"])].concat();
        Use::new(file, container["image"].as_str().unwrap(), words, kill_after)
    });
    uses.collect()
}

fn ecs(file: &'static str) -> Vec<Use> {
    let task: Value = serde_json::from_str(&read(&format!("packaging/{file}"))).unwrap();
    let uses = task["containerDefinitions"].as_array().unwrap().iter().filter_map(|container| {
        let words = [words(&container["entryPoint"]), words(&container["command"])].concat();
        let kill_after = Duration::from_secs(container["stopTimeout"].as_u64().unwrap_or(30));
        Use::new(file, container["image"].as_str().unwrap(), words, kill_after)
    });
    uses.collect()
}

fn uses() -> Vec<Use> {
    let mut uses = vec![systemd()];
    uses.extend(["kubernetes.yaml", "kubernetes-sidecar.yaml"].into_iter().flat_map(kubernetes));
    uses.extend(["ecs-task.json", "ecs-sidecar.json"].into_iter().flat_map(ecs));
    assert_eq!(uses.len(), 5, "{uses:?}");
    uses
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

/// Whether the program understands these arguments. It can't do more, since the table's folder is missing.
#[track_caller]
fn assert_accepted(place: &str, arguments: &[String]) {
    let arguments = arguments.iter().map(|word| word.replace(":4040", ":0"));
    let output = program().env("DYNAMO_ELECTOR_EMBEDDED", "/missing/locks.db").args(arguments).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(is_accepted(&stderr), "{place}: {stderr}");
}

#[test]
fn command_lines_are_accepted() {
    for place in uses() {
        assert_accepted(place.file, &place.arguments);
        assert_eq!(place.option("--name"), Some("nightly-billing"), "the policies allow no other: {place:?}");
    }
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

#[test]
fn nothing_is_killed_before_the_lease_is_released() {
    for place in uses() {
        let work = place.option("--stop-timeout").or_else(|| place.option("--drain")).unwrap_or("2s");
        let work = humantime::parse_duration(work).unwrap() + RELEASE_MARGIN;
        for timing in [Timing::economy(), Timing::default(), Timing::fast(), Timing::aggressive()] {
            let needed = NOTICE + work + timing.operation_timeout();
            assert!(needed < place.kill_after, "{needed:?} is too long: {place:?}");
        }
    }
}

/// The template's resources, with the names that `iam/` has.
fn cloudformation() -> Value {
    let names = [
        ("!GetAtt LockTable.Arn", TABLE),
        ("!Ref Election", "nightly-billing"),
        ("!Sub \"${Election}", "\"nightly-billing"),
        ("!Ref LockKeys", "reports/*"),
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
    assert!(terraform.contains(&format!("\"{TABLE}\"")) && terraform.contains("${path.module}/../../iam"));
}

#[tokio::test]
async fn table_is_as_the_program_creates_it() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("locks.db");
    assert!(program().arg("--embedded").arg(&file).args(["table", "create"]).status().unwrap().success());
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
    assert!(!terraform.contains("range_key") && !terraform.contains("ttl {"));
}
