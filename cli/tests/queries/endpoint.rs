//! Commands that reach their table over HTTP, with slow credentials or unusual responses.

use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::exit;
use serde_json::json;

/// A mock of AWS with the profile `slow`, whose `credential_process` takes this long.
fn aws_with_slow_profile(delay: Duration) -> Aws {
    let aws = Aws::start();
    let keys = json!({ "Version": 1, "AccessKeyId": "test", "SecretAccessKey": "test" });
    aws.write("keys", &format!("sleep {}; echo '{keys}'", delay.as_secs_f64()));
    aws.write(".aws/config", "[profile slow]\ncredential_process = sh keys\n");
    aws
}

#[test]
#[ignore = "long: the gate runs it"]
fn single_commands_wait_for_slow_credentials() {
    let aws = aws_with_slow_profile(Duration::from_secs(3));

    assert_eq!(aws.run("--profile slow lock k --try -- echo ran").ok().stdout, "ran\n");
    aws.run("--profile slow status k").ends_with(exit::NO);
    aws.run("--profile slow list").ok();
    assert_contains(aws.run("--profile slow doctor").stdout, "is active");
}

#[test]
fn global_table_is_refused_after_slow_credentials() {
    let aws = aws_with_slow_profile(Duration::from_millis(1_100));
    aws.edit_responses(|body| body.replace(r#""Table":{"#, r#""Table":{"Replicas":[{"RegionName":"us-east-1"}],"#));

    let refused = aws.run("--profile slow lock k -- echo ran");

    assert_eq!(refused.stdout, "", "the command must not run");
    assert_contains(refused.stderr, "global table");
}

/// Each response has a JSON member that the program does not know, and the table has no replica in another Region.
#[test]
fn new_members_and_global_table_of_one_region_are_accepted() {
    let aws = aws_with_slow_profile(Duration::ZERO);
    aws.edit_responses(|body| {
        let body = body.replace(r#""Table":{"#, r#""Table":{"GlobalTableVersion":"2019.11.21","#);
        body.replacen('{', r#"{"New":{"a":[1,"}"]},"#, 1)
    });

    assert_eq!(aws.run("--profile slow lock k --try -- echo ran").ok().stdout, "ran\n");
    aws.run("--profile slow list").ok();
}

#[test]
fn retry_settings_of_the_aws_cli_do_no_harm() {
    let aws = Aws::start();
    let keys = "aws_access_key_id = SOURCE\naws_secret_access_key = s";
    let role = "role_arn = arn:aws:iam::123456789012:role/r\nsource_profile = keys";

    for setting in ["retry_mode = legacy", "retry_mode = adaptive", "max_attempts = 0", "max_attempts = many"] {
        let _case = case!(setting);
        aws.write(".aws/config", &format!("[profile keys]\n{keys}\n{setting}\n[profile role]\n{role}\n{setting}\n"));

        for profile in ["keys", "role"] {
            assert_eq!(aws.run(&format!("--profile {profile} lock k -- echo ran")).ok().stdout, "ran\n");
        }
    }
    for line in ["lock k -- true", "list", "table check", "table policy candidate --name k"] {
        aws.run(&format!("AWS_RETRY_MODE=legacy {line}")).ok();
    }
}

#[test]
fn settings_that_fit_no_endpoint_end_the_wait() {
    let aws = Aws::start();
    aws.write("crontab", "* * * * * * * echo ran\n");
    let lines = [
        "lock k -- echo ran",
        "run e -- echo ran",
        "run e --shards 2 -- echo ran",
        "cron e crontab",
        "serve e --listen unix:socket",
    ];

    for (variable, cause) in [("AWS_USE_FIPS_ENDPOINT", "FIPS"), ("AWS_USE_DUALSTACK_ENDPOINT", "Dualstack")] {
        for line in lines {
            let _case = case!(variable, line);

            let mut process = aws.table.logged(aws.command(&format!("{variable}=true {line}")));

            assert_eq!(process.code(), exit::OWN_ERROR);
            aws.table.wait_for_line("output", cause);
        }
    }
}
