//! The requests of a command for one job don't depend on the number of other jobs.

use std::collections::{BTreeMap, BTreeSet};

use dynamo_elector::Embedded;
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{finish, wait_until};
use dynamo_elector_rig::simulated::support::{put, text};
use serde_json::json;

use crate::support::run_terms;
use crate::viewer::Viewer;

const COMMANDS: [&str; 6] = [
    "pause job-7 --reason test",
    "resume job-7",
    "trigger job-7",
    "cancel job-7",
    "backfill job-7 2020-01-01 2020-01-02",
    "cancel-backfill job-7",
];

/// Runs each command on a schedule without a leader, and returns how many requests for items it has sent.
#[allow(clippy::future_not_send, reason = "a test and its servers stay on one thread")]
async fn count_requests(jobs: usize) -> BTreeMap<&'static str, usize> {
    let aws = Aws::start();
    run_terms(&aws.table, 1);
    let at = "2020-02-01T00:00:00Z";
    let names: Vec<String> = (0..jobs).map(|index| format!("job-{index}")).collect();
    let schedule = json!({ "format": 1, "jobs": names, "paused": {}, "requests": [], "lastRequest": at });
    let job = json!({
        "format": 1, "token": 1, "timetable": "cron 0 2 * * * Europe/Berlin", "decided": at, "backlog": at, "open": [],
        "past": [], "failures": 0, "totals": {},
    });

    // The other jobs need no records, because a read of a missing record counts too.
    let engine = Embedded::open(aws.table.file()).unwrap();
    for (key, state) in [("e#schedule", schedule), ("e#job#job-7", job)] {
        let state = text(&state.to_string());
        put(&engine, &[("key", text(key)), ("recordVersionNumber", text("v")), ("scheduleState", state)]).await;
    }

    let mut counts = BTreeMap::new();
    for command in COMMANDS {
        let host = Viewer::new(&aws);
        // With this lease, a busy host makes the command resend no request.
        finish(host.command(&format!("--lease 5m jobs e {command}"))).ok();
        let calls = host.network.calls_since(0);
        counts.insert(command, calls.iter().filter(|call| call.operation.ends_with("Item")).count());
    }
    counts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_for_one_job_sends_the_same_requests_at_100_and_at_1000_jobs() {
    let among_100 = count_requests(100).await;
    let among_1000 = count_requests(1_000).await;

    println!("{among_1000:?}");
    assert_eq!(among_1000, among_100);
}

/// Under a leader, the number of polls varies with the time that the leader needs. So this test compares the keys.
#[test]
#[ignore = "long: the gate runs it"]
fn command_that_waits_for_the_leader_of_1000_jobs_reads_no_other_job() {
    let aws = Aws::start();
    let job = |index| format!("#: name=job-{index}\n@manually test -e go || sleep 600\n");
    aws.write("crontab", &(0..1_000).map(job).collect::<String>());
    let _cron = aws.table.with_timing("default").cron(&["--quiet"]);
    wait_until("the list of jobs", || aws.table.run("jobs e trigger job-7").code == 0);

    // The leader may still be creating the records of the other jobs.
    aws.run("jobs e cancel job-7 --timeout 5m").ok();
    aws.write("go", "");
    aws.run("jobs e trigger job-7 --wait").ok();
    aws.run("jobs e pause job-7 --reason test").ok();

    let calls = aws.calls();
    let keys: BTreeSet<&str> = calls.iter().filter_map(|call| call.key()).collect();
    assert_eq!(keys, ["e", "e#job#job-7", "e#schedule"].into());
}
