//! One name is an election and a group of shards, as during and after a move from `run` to `run --shards`.

use dynamo_elector_rig::cli::{Place, Running, wait_for, wait_until};
use rustix::process::Signal;

use crate::aws::Aws;
use crate::viewer::Viewer;

const ADVICE: &str = "`shards e pause SHARD...`";

fn start_shards(table: &Place) -> Running {
    let options = ["--shards", "2", "--rebalance-delay", "0"];
    let member = table.with_timing("aggressive").supervise(&options, "echo runs >> shards; sleep 600");
    wait_until("the shards", || table.lines("shards").len() == 2);
    member
}

fn stop(mut process: Running) {
    process.signal(Signal::TERM);
    process.ended();
}

#[test]
fn no_verb_is_content_with_the_old_record_while_the_group_works() {
    let table = Place::with_table();
    stop(table.lead("e", "web-1"));
    let _member = start_shards(&table);

    let verbs =
        ["pause -y", "pause -y --keep-leader", "resume", "status", "history", "hand-off", "unlock -y", "repair -y"];
    for verb in verbs {
        let done = table.run(&format!("{verb} e")).ends_with(1);
        assert!(done.stdout.contains(ADVICE) || done.stderr.contains(ADVICE), "{verb}: {done:?}");
    }
    assert_eq!(table.run("pause e -y --json").ends_with(1).json()["outcome"], "refused");
    assert!(table.run("status e --json").ends_with(1).json()["problem"].as_str().unwrap().contains(ADVICE));

    // The old record can be cleaned up, and hides the group no more afterwards than before.
    assert!(table.run("retire e -y").ok().stderr.contains(ADVICE));
    table.run("pause e -y").ends_with(1);
    table.run("doctor e").ok();
    table.run("shards e pause 0 1").ok();
    table.run("pause e -y").ok();
}

#[test]
fn each_surface_objects_while_both_work() {
    let aws = Aws::start();
    let table = &aws.table;
    let _leader = table.lead("e", "web-1");
    let _member = start_shards(table);

    let doctor = table.run("doctor e").ends_with(1);
    assert!(doctor.stdout.contains("both an election and a group of shards"), "{doctor:?}");
    let viewer = Viewer::new(&aws);
    let _ui = viewer.ui();
    viewer.page_with("", "e needs attention", &[]);

    let paused = table.run("shards e pause 0").ends_with(1);
    assert!(paused.stdout.contains("web-1") && paused.stdout.contains("`pause e`"), "{paused:?}");

    let server = table.serve("other", &["--name", "other"]);
    let accepted = server.server.post("/v1/operator/pause?name=e&by=alice");
    let report = wait_for("the outcome", || {
        Some(server.server.get(accepted.header("location").unwrap()).json()).filter(|it| !it["ended_ms_ago"].is_null())
    });
    assert_eq!(report["outcome"], "refused", "{report}");
    assert!(report["message"].as_str().unwrap().contains("web-1 has stopped its work"), "{report}");
    table.run("shards e pause 1").ok();
}

/// The service has moved back from shards, and its members have left or were killed.
#[test]
fn abandoned_group_stops_no_script() {
    for signal in [Signal::TERM, Signal::KILL] {
        let table = Place::with_table();
        let mut member = start_shards(&table);
        member.signal(signal);
        member.ended();
        let _leader = table.lead("e", "web-1");
        let paused = table.run("pause e -y").ok();
        assert!(paused.stdout.contains("group of shards"), "{paused:?}");
        table.run("resume e").ok();
    }
}

#[test]
fn lock_around_a_maintenance_is_no_work_of_the_group() {
    let table = Place::with_table();
    let _member = start_shards(&table);
    let _lock = Running::start(table.command("lock e -- sleep 600"));
    wait_until("the lock", || table.run("status e").code == 0);
    table.run("shards e pause 0 1").ok();
}

#[test]
fn plain_election_costs_one_more_read_which_may_be_denied() {
    let aws = Aws::start();
    stop(aws.table.lead("billing", "web-1"));
    let keys = || aws.calls().iter().filter_map(|call| call.key().map(str::to_owned)).collect::<Vec<_>>();

    for role in ["admin", "candidate"] {
        aws.assume(role);
        let paused = aws.run("pause billing -y").ok();
        assert_eq!(keys(), ["billing", "billing", "billing", "billing#shards"], "{role}");
        assert_eq!(paused.stdout.contains("can't read"), role == "candidate", "{paused:?}");
        aws.run("resume billing").ok();
        keys();
    }

    aws.assume("observer");
    assert_eq!(aws.run("status billing").ends_with(1).stderr, "");
    assert_eq!(keys(), ["billing", "billing#shards"]);
}
