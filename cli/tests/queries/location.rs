//! Reports and errors say which table they mean.

use dynamo_elector_rig::cli::{Place, finish, program};
use serde_json::Value;

use crate::aws::Aws;

#[test]
fn reports_name_the_file() {
    let place = Place::without_table();
    for line in ["table create", "table create", "table check", "table check --partition-key id"] {
        let done = place.run(line);
        assert!(done.stdout.contains("in the file locks.db"), "{line}: {done:?}");
    }
}

#[test]
fn reports_name_the_endpoint_however_it_was_set() {
    let aws = Aws::start();
    let url = format!("http://localhost:{}", aws.port);
    for setting in ["AWS_ENDPOINT_URL=", "AWS_ENDPOINT_URL_DYNAMODB=", "--endpoint-url "] {
        let done = aws.run(&format!("{setting}{url} table create")).ok();
        assert!(done.stdout.contains(&format!("locks at {url} (eu-west-1)")), "{setting}: {done:?}");
    }
}

#[test]
fn missing_table_names_the_region_and_asks_to_check_it_first() {
    let aws = Aws::start();
    for line in ["status e", "lock k -- true", "run e -- true", "table check"] {
        let done = aws.run(&format!("AWS_REGION=eu-west-3 --table other {line}"));
        let text = done.stdout + &done.stderr;
        assert!(text.contains("(eu-west-3); check the endpoint, the Region and --table first"), "{line}: {text}");
    }
}

#[test]
fn error_about_an_option_names_its_variable_unless_the_option_was_typed() {
    for (variable, value, line, is_named) in [
        ("DYNAMO_ELECTOR_EMBEDDED", "locks.db", "table policy admin --region eu-west-1", true),
        ("DYNAMO_ELECTOR_EMBEDDED", "/missing/locks.db", "list", true),
        ("DYNAMO_ELECTOR_PROFILE", "work", "table policy admin --embedded locks.db", true),
        ("DYNAMO_ELECTOR_TIMING", "slow", "table policy admin", true),
        ("DYNAMO_ELECTOR_LEASE", "long", "table policy admin", true),
        ("DYNAMO_ELECTOR_LEASE", "10s", "table policy admin --lease=long", false),
    ] {
        let mut command = program();
        command.env(variable, value).args(line.split(' '));
        let done = finish(command).ends_with(2);
        assert_eq!(done.stderr.contains(variable), is_named, "{line}: {done:?}");
    }
}

#[test]
fn policy_has_the_region_that_other_commands_use() {
    let aws = Aws::start();
    aws.write(".aws/config", "[default]\nregion = eu-north-1\n[profile work]\nregion = sa-east-1\n");
    for (settings, region) in [
        ("AWS_REGION=eu-west-3", "eu-west-3"),
        ("AWS_REGION=eu-west-3 --region us-east-2", "us-east-2"),
        ("AWS_REGION=eu-west-3 AWS_PROFILE=missing", "eu-west-3"),
        ("AWS_REGION= AWS_DEFAULT_REGION=us-west-2", "us-west-2"),
        ("AWS_REGION=", "eu-north-1"),
        ("AWS_REGION= --profile work", "sa-east-1"),
        ("AWS_REGION= AWS_PROFILE=missing", "REGION"),
    ] {
        let done = aws.run(&format!("{settings} table policy observer")).ok();
        let policy: Value = serde_json::from_str(&done.stdout).unwrap();
        let expected = format!("arn:aws:dynamodb:{region}:ACCOUNT:table/locks");
        assert_eq!(policy["Statement"][0]["Resource"], expected, "{settings}");
    }
}
