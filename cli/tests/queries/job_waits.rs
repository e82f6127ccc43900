//! What `jobs cancel` and `jobs pause` read while they wait for the leader.
//!
//! The network answers in place of a leader, because the number of polls would vary with the speed of a real one.

use std::sync::atomic::{AtomicUsize, Ordering};

use dynamo_elector::Embedded;
use dynamo_elector_rig::checks::assert_contains;
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::finish;
use dynamo_elector_rig::server::{Response, Server};
use serde_json::{Value, json};

use crate::viewer::Viewer;

const START: &str = "2020-02-01T00:00:00Z";
const JOB_KEY: &str = "e#job#j";

fn trigger_id(number: usize) -> String {
    format!("2020-02-01T00:{:02}:{:02}Z", number / 60, number % 60)
}

/// A table with a live leader, whose job `j` has this many pending triggers. They are numbered from 2.
#[allow(clippy::future_not_send, reason = "a test and its servers stay on one thread")]
async fn table_with_triggers(triggers: usize) -> Aws {
    let aws = Aws::start();
    let request = |number| json!({ "id": trigger_id(number), "job": "j", "kind": "trigger" });
    let requests: Vec<Value> = (2..triggers + 2).map(request).collect();
    let schedule =
        json!({ "format": 1, "jobs": ["j"], "paused": {}, "requests": requests, "lastRequest": trigger_id(999) });

    let version = ("recordVersionNumber", "v");
    aws.table.put_texts(&[("key", "e"), version, ("ownerName", "web-1"), ("leaseDuration", "3600s")]).await;
    aws.table.put_texts(&[("key", "e#schedule"), version, ("scheduleState", &schedule.to_string())]).await;
    aws
}

/// How far the leader has carried out a cancellation.
#[derive(Clone, Copy, PartialEq)]
enum Progress {
    Unseen,
    TriggersWithdrawn,
    RunStopped,
}

/// The response to a read of the job's record. The trigger with the number 1 has started a run.
fn job_record(progress: Progress) -> Response {
    let run = format!("trigger-{}", trigger_id(1));
    let mut job = json!({
        "format": 1, "token": 1, "timetable": "on trigger", "decided": START, "backlog": START, "failures": 0,
        "totals": {}, "served": trigger_id(1), "open": [{ "run": run, "attempt": 1, "token": 1, "at": START }], "past": [],
    });
    if progress != Progress::Unseen {
        job["served"] = trigger_id(999).into();
        job["withdrawn"] = json!([trigger_id(1), trigger_id(999)]);
    }
    if progress == Progress::RunStopped {
        job["open"] = json!([]);
        job["past"] = json!([[run, "cancelled", 1, START, START]]);
    }

    let item = json!({
        "key": { "S": JOB_KEY }, "recordVersionNumber": { "S": "v" }, "scheduleState": { "S": job.to_string() },
    });
    Response::new(200, json!({ "Item": item }).to_string())
}

/// A network in which `respond` answers each read of the job's record, by the number of earlier reads.
fn network(aws: &Aws, respond: fn(usize) -> Response) -> Server {
    let engine = Embedded::open(aws.table.file()).unwrap();
    let reads = AtomicUsize::new(0);
    Server::with_handler(move |request| {
        let engine = engine.clone();
        let is_for_job = request.json["Key"]["key"]["S"] == JOB_KEY;
        let earlier_reads = is_for_job.then(|| reads.fetch_add(1, Ordering::SeqCst));
        async move {
            match earlier_reads {
                Some(earlier_reads) => respond(earlier_reads),
                None => request.dispatch(engine).await,
            }
        }
    })
}

/// Cancels the run and the triggers, and returns how many requests for items the command has sent.
#[allow(clippy::future_not_send, reason = "a test and its servers stay on one thread")]
async fn count_requests_of_cancel(triggers: usize) -> usize {
    let aws = table_with_triggers(triggers).await;
    let leader = |earlier_reads| match earlier_reads {
        0 | 1 => job_record(Progress::Unseen),
        2 => job_record(Progress::TriggersWithdrawn),
        _ => job_record(Progress::RunStopped),
    };
    let host = Viewer::with_network(&aws, network(&aws, leader));

    // With this lease, a busy host makes the command resend no request.
    let answer = finish(host.command("--lease 5m jobs e cancel j --timeout 5m")).ok().stdout;

    assert_eq!(answer.matches(" cancelled").count(), 1, "{answer}");
    assert_eq!(answer.matches(" withdrawn").count(), triggers, "{answer}");
    host.network.calls_since(0).iter().filter(|call| call.operation.ends_with("Item")).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_waits_for_the_started_run_with_the_same_requests_for_5_and_for_500_triggers() {
    let for_5 = count_requests_of_cancel(5).await;
    let for_500 = count_requests_of_cancel(500).await;

    println!("{for_500} requests");
    assert_eq!(for_500, for_5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_read_is_no_proof_that_a_run_has_ended() {
    let aws = table_with_triggers(0).await;
    let rejects_polls = |earlier_reads| match earlier_reads {
        0 => job_record(Progress::Unseen),
        _ => Response::error(400, "ValidationException"),
    };
    let host = Viewer::with_network(&aws, network(&aws, rejects_polls));

    let cancel = finish(host.command("--lease 5m jobs e cancel j")).ends_with(2);

    assert_contains(cancel.stderr, "the cancellation was stored, but the run may still go on");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_read_is_no_proof_that_a_pause_has_ended() {
    let aws = table_with_triggers(0).await;
    let host = Viewer::with_network(&aws, network(&aws, |_| Response::error(400, "ValidationException")));

    let pause = finish(host.command("--lease 5m jobs e pause j --reason test")).ends_with(2);

    assert_contains(pause.stderr, "the pause was stored, but runs may still start");
}
