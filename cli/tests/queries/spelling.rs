//! Which spellings of options and environment variables the program accepts, warns about, or rejects.

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, exit, finish};

#[test]
fn usual_spellings_work_as_the_clean_form() {
    const ECONOMY_LEASE_MS: u64 = 30_000;
    let aws = Aws::start();

    // A boolean environment variable has several spellings, `--timing` ignores case, and a duration may lack its unit.
    for (value, means_true) in [("1", true), ("YES", true), ("0", false), ("", false)] {
        aws.run(&format!("DYNAMO_ELECTOR_FENCE_RECORD={value} lock billing --timing ECONOMY --wait 30 -- true")).ok();
        let uses_fence_record = aws.calls().iter().any(|call| call.key() == Some("billing#fence"));
        assert_eq!(uses_fence_record, means_true, "{value:?}");
    }

    // An empty variable counts as unset, an endpoint may lack its scheme, and a name may follow `--name`.
    let variables = ["TABLE", "EMBEDDED", "REGION", "PROFILE", "ENDPOINT_URL", "SORT_KEY", "TIMING", "OWNER"];
    let empty_variables = variables.map(|name| format!("DYNAMO_ELECTOR_{name}= ")).concat();
    for line in [
        &format!("{empty_variables} AWS_PROFILE= DYNAMO_ELECTOR_JSON=1 status billing"),
        &format!("--endpoint-url localhost:{} --region EU-WEST-1 status billing --json", aws.port),
        "status --name billing --json",
        "resume --name billing --json",
        "unlock --name billing --json",
    ] {
        assert_eq!(aws.run(line).json()["lease_ms"], ECONOMY_LEASE_MS, "{line}");
    }
    aws.run("jobs --name billing list").ends_with(exit::NO);

    // A value ends with a carriage return if it comes from an environment file with Windows line endings.
    let mut list = aws.command("list");
    list.env("DYNAMO_ELECTOR_TABLE", "locks \r");
    assert_contains(finish(list).ok().stderr, "DYNAMO_ELECTOR_TABLE ends with a carriage return");

    // Only `table policy` accepts a placeholder as the Region. Other commands fail, and suggest a valid Region.
    assert_contains(aws.run("table policy candidate --region ${AWS::Region}").ok().stdout, ":${AWS::Region}:");
    assert_contains(aws.run("list --region *").ends_with(exit::UNKNOWN).stderr, "eu-west-1");
}

#[test]
fn tip_for_an_option_of_another_command_names_subcommands() {
    let table = Place::new();

    assert_contains(table.run("status e --wait 1s").ends_with(exit::UNKNOWN).stderr, "jobs trigger");
    assert_contains(table.run("jobs e pause j --reason r --wait 1s").ends_with(exit::UNKNOWN).stderr, "--timeout");
}

#[test]
fn doubtful_values_name_their_option_and_cause() {
    let table = Place::with_table();
    assert_contains(table.run("lock a --wait 1M -- true").ok().stderr, "M means months");

    for (line, cause) in [
        (
            "run --name a --on-success exit --stop-timeout 500000000000y -- true",
            "--stop-timeout <DURATION>': the limit",
        ),
        ("run --name a --lease-format java -- true", "add --fence-record"),
        ("watch --scan-every 500000000000y", "--scan-every <DURATION>': the limit"),
        ("list --endpoint-url ftp://localhost", "--endpoint-url <URL>': use a URL"),
    ] {
        let _case = case!(line);
        let refused = table.run(line);
        assert_ne!(refused.code, 0, "{refused:?}");
        assert_contains(refused.stderr, cause);
    }

    // Long durations within the limit are accepted.
    table.run("run --name a --on-success exit --stop-timeout 100y --max-term 1000y -- true").ok();

    table.run("pause a --yes").ok();
    assert_contains(table.run("lock --name a --try -- true").ends_with(exit::BUSY).stderr, "paused");
}
