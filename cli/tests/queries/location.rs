//! Reports and errors say which table they mean.

use std::fs::File;

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, Running, exit, finish, program};
use serde_json::Value;

use crate::viewer::{UI, Ui};

#[test]
fn reports_name_the_file() {
    let place = Place::without_table();
    // The second `table create` finds an existing table, and the second `table check` finds a problem.
    for line in ["table create", "table create", "table check", "table check --partition-key id"] {
        let _case = case!(line);
        assert_contains(place.run(line).stdout, "in the file locks.db");
    }
}

#[test]
fn reports_name_the_endpoint_however_it_was_set() {
    let aws = Aws::start();
    let url = format!("http://localhost:{}", aws.port);
    for setting in ["AWS_ENDPOINT_URL=", "AWS_ENDPOINT_URL_DYNAMODB=", "--endpoint-url "] {
        let _case = case!(setting);
        let report = aws.run(&format!("{setting}{url} table create")).ok().stdout;
        assert_contains(report, &format!("locks at {url} (eu-west-1)"));
    }
}

#[test]
fn missing_table_names_the_region_and_asks_to_check_it_first() {
    let aws = Aws::start();
    for line in ["status e", "lock k -- true", "run e -- true", "table check"] {
        let _case = case!(line);
        let done = aws.run(&format!("AWS_REGION=eu-west-3 --table other {line}"));
        assert_contains(done.stdout + &done.stderr, "(eu-west-3); check the endpoint, the Region and --table first");
    }
}

/// An empty table in place of a deleted one would lose the fencing tokens and the records of jobs.
#[test]
fn missing_table_is_to_be_restored_unless_it_is_the_first() {
    let aws = Aws::start();

    for (line, code) in [
        ("status e", exit::UNKNOWN),
        ("list --json", exit::UNKNOWN),
        ("lock k -- true", exit::OWN_ERROR),
        ("run e -- true", exit::OWN_ERROR),
        ("table check", exit::NO),
        ("doctor --json", exit::NO),
    ] {
        let _case = case!(line);
        let done = aws.run(&format!("--table other {line}")).ends_with(code);

        let advice = "restore a deleted table from its backup, or create a first table by running `table create`";
        assert_contains(done.stdout + &done.stderr, advice);
    }
}

/// The JSON log, `watch` and the web page can show the library's message without rewording it.
#[test]
fn table_that_is_deleted_under_a_running_process_is_to_be_restored() {
    const ADVICE: &str = "restore a deleted table";
    const ELECTION_PAGE: &str = "/ui/election?name=e";

    let aws = Aws::start();
    let _run = aws.table.logged(aws.command("--timing aggressive --log-format json run e -- sleep 600"));
    aws.table.wait_for_line("output", "elected");
    let ui = Ui::start(&aws.table, aws.command(UI));
    ui.wait_for(ELECTION_PAGE, ">current<");

    let mut watch = aws.command("--timing aggressive watch e");
    let watched = File::create(aws.home().join("watched")).unwrap();
    watch.stdout(watched.try_clone().unwrap()).stderr(watched);
    let _watch = Running::start(watch);
    aws.table.wait_for_line("watched", "");

    aws.fail(|_| Some("ResourceNotFoundException"));

    assert_contains(aws.table.wait_for_line("output", "no such table"), ADVICE);
    assert_contains(aws.table.wait_for_line("watched", "no such table"), ADVICE);
    assert_contains(ui.wait_for(ELECTION_PAGE, "no such table"), ADVICE);
}

#[test]
fn table_that_is_being_deleted_is_to_be_restored() {
    let aws = Aws::start();
    aws.edit_responses(|body| body.replace("ACTIVE", "DELETING"));

    let report = aws.run("table check").ends_with(exit::NO).stdout;

    assert_contains(report, "is being deleted: wait until it is gone, and restore it from its backup");
}

#[test]
fn error_about_an_option_names_its_variable_unless_the_option_was_typed() {
    let error_with = |variable: &str, value: &str, line: &str| {
        let mut command = program();
        command.env(variable, value).args(line.split(' '));
        finish(command).ends_with(exit::UNKNOWN).stderr
    };

    for (variable, value, line) in [
        ("DYNAMO_ELECTOR_EMBEDDED", "locks.db", "table policy admin --region eu-west-1"),
        ("DYNAMO_ELECTOR_EMBEDDED", "/missing/locks.db", "list"),
        ("DYNAMO_ELECTOR_PROFILE", "work", "table policy admin --embedded locks.db"),
        ("DYNAMO_ELECTOR_TIMING", "slow", "table policy admin"),
        ("DYNAMO_ELECTOR_LEASE", "long", "table policy admin"),
    ] {
        assert_contains(error_with(variable, value, line), variable);
    }

    let about_typed_option = error_with("DYNAMO_ELECTOR_LEASE", "10s", "table policy admin --lease=long");
    assert_lacks(about_typed_option, "DYNAMO_ELECTOR_LEASE");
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
        let printed = aws.run(&format!("{settings} table policy observer")).ok().stdout;

        let policy: Value = serde_json::from_str(&printed).unwrap();
        let expected = format!("arn:aws:dynamodb:{region}:ACCOUNT:table/locks");
        assert_eq!(policy["Statement"][0]["Resource"], expected, "{settings}");
    }
}
