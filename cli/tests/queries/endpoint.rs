//! Commands that reach their table over HTTP, with credentials that take their time.

use dynamo_elector_rig::cli::Done;
use serde_json::json;

use crate::aws::Aws;

/// Runs the program with a `credential_process` that takes so many seconds.
fn run(aws: &Aws, seconds: f32, arguments: &str) -> Done {
    let keys = json!({ "Version": 1, "AccessKeyId": "test", "SecretAccessKey": "test" });
    aws.write("keys", &format!("sleep {seconds}; echo '{keys}'"));
    aws.write(".aws/config", "[profile slow]\ncredential_process = sh keys\n");
    aws.run(&format!("--profile slow {arguments}"))
}

#[test]
#[ignore = "long: the gate runs it"]
fn single_commands_wait_for_slow_credentials() {
    let aws = Aws::start();
    assert_eq!(run(&aws, 3.0, "lock k --try -- echo ran").ok().stdout, "ran\n");
    run(&aws, 3.0, "status k").ends_with(1);
    run(&aws, 3.0, "list").ok();
    let doctor = run(&aws, 3.0, "doctor");
    assert!(doctor.stdout.contains("is active"), "{doctor:?}");
}

#[test]
fn global_table_is_refused_after_slow_credentials() {
    let aws = Aws::start();
    aws.edit_responses(|body| body.replace(r#""Table":{"#, r#""Table":{"Replicas":[{"RegionName":"us-east-1"}],"#));
    let done = run(&aws, 1.1, "lock k -- echo ran");
    assert!(done.stdout.is_empty() && done.stderr.contains("global table"), "{done:?}");
}

#[test]
fn new_members_and_global_table_of_one_region_are_accepted() {
    let aws = Aws::start();
    aws.edit_responses(|body| {
        let body = body.replace(r#""Table":{"#, r#""Table":{"GlobalTableVersion":"2019.11.21","#);
        body.replacen('{', r#"{"New":{"a":[1,"}"]},"#, 1)
    });
    assert_eq!(run(&aws, 0.0, "lock k --try -- echo ran").ok().stdout, "ran\n");
    run(&aws, 0.0, "list").ok();
}
