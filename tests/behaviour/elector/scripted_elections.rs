//! `ScriptedElection`, used as in a user's unit tests of their own service.

use std::cell::Cell;
use std::sync::{Arc, Mutex};

use aws_sdk_dynamodb::types::{Put, TransactWriteItem};
use dynamo_elector::testing::{ScriptedElection, ScriptedGroup};
use dynamo_elector::{
    Demoted, EndReason, ErrorKind, Fenced, FencingTokens, Leadership, LeadershipView, Service, WorkResult,
};
use tokio::time::Instant;

use crate::checks::{assert_in_range, assert_valid, case, poll_for, wait_at_most};
use crate::support::{Lines, kind, millis, seconds, sleep, text};

/// The user's service. While it leads, it starts a job every 100 ms if the leadership will outlast that job.
#[derive(Clone, Default)]
struct JobRunner {
    /// The fencing token of each job that has run.
    done: Arc<Mutex<Vec<u64>>>,
    skipped: Arc<Mutex<u32>>,
    end_reasons: Arc<Mutex<Vec<EndReason>>>,
}

impl JobRunner {
    fn run_job(&self, leadership: &LeadershipView) {
        // A job takes up to three seconds.
        if leadership.ensure(seconds(3)).is_ok() {
            self.done.lock().unwrap().push(leadership.fencing_token());
        } else {
            *self.skipped.lock().unwrap() += 1;
        }
    }

    fn done(&self) -> usize {
        self.done.lock().unwrap().len()
    }

    /// Waits for `length` milliseconds, and returns the number of jobs that ran meanwhile.
    async fn count_jobs_for(&self, length: u64) -> usize {
        let before = self.done();
        sleep(length).await;
        self.done() - before
    }

    fn end_reasons(&self) -> Vec<EndReason> {
        self.end_reasons.lock().unwrap().clone()
    }
}

impl Service for JobRunner {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        loop {
            leadership.guard(sleep(100)).await?;
            self.run_job(&leadership.view());
        }
    }

    async fn on_demoted(&mut self, term: Demoted) {
        self.end_reasons.lock().unwrap().push(term.reason);
    }
}

#[tokio::test(start_paused = true)]
async fn scripted_election_drives_service_through_all_states() {
    let election = ScriptedElection::new("jobs").await.unwrap();
    let jobs = JobRunner::default();
    let elector = election.elector().build().unwrap();
    let running = elector.start(jobs.clone()).unwrap();

    // The scripted rival leads at first.
    sleep(30_000).await;
    assert_eq!(jobs.done(), 0, "a follower must run no jobs");
    assert_eq!(elector.wait_for_leader().await.unwrap().owner, "rival");

    election.elect().await.unwrap();
    sleep(5_000).await;
    assert_in_range("the number of jobs in the first 5 s of the term", jobs.done(), 48..=50);

    // After a missed heartbeat, the service continues for as long as its leadership will outlast a job.
    election.put_at_risk().await.unwrap();
    assert!(elector.leadership().unwrap().is_valid(), "one missed heartbeat must not invalidate the leadership");
    assert_in_range("the number of jobs in 300 ms at risk", jobs.count_jobs_for(300).await, 2..);

    election.recover().await.unwrap();
    sleep(5_000).await;
    assert_in_range("the number of jobs in 1 s after the recovery", jobs.count_jobs_for(1_000).await, 9..);
    *jobs.skipped.lock().unwrap() = 0;

    // After a takeover, the service stops immediately.
    election.depose().await.unwrap();
    assert_eq!(jobs.count_jobs_for(60_000).await, 0, "a deposed leader must run no jobs");
    assert_eq!(elector.wait_for_leader().await.unwrap().owner, "rival");
    assert_eq!(jobs.end_reasons(), [EndReason::TakenOver]);

    // DynamoDB stops responding. The service skips its jobs for the last three seconds before the deadline.
    election.elect().await.unwrap();
    election.hang();
    let hung_at = Instant::now();
    poll_for("the deadline to end the term", 10, || !elector.status().latest().is_leader()).await;
    assert_in_range(
        "the time that the leader continued without responses",
        hung_at.elapsed(),
        millis(5_500)..=seconds(8),
    );
    assert_in_range("the number of skipped jobs", *jobs.skipped.lock().unwrap(), 25..);

    election.recover().await.unwrap();
    wait_at_most(60_000, "the election after the recovery", elector.wait_for_leadership()).await.unwrap();
    let tokens = jobs.done.lock().unwrap().clone();
    assert!(tokens.is_sorted(), "the fencing tokens of the jobs must never fall: {tokens:?}");
    assert_ne!(tokens.first(), tokens.last(), "the jobs of a later term must have a higher fencing token");

    running.shutdown().await.unwrap();
    assert_eq!(jobs.end_reasons(), [EndReason::TakenOver, EndReason::Deadline, EndReason::ShutDown]);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn impossible_script_step_is_an_error() {
    let election = ScriptedElection::new("jobs").await.unwrap();

    assert_eq!(kind(election.put_at_risk().await), ErrorKind::NotHeld);
    assert_eq!(kind(election.depose().await), ErrorKind::NotHeld);
    assert_eq!(kind(election.elect().await), ErrorKind::Timeout, "no elector campaigns yet");
    assert_eq!(kind(ScriptedElection::new("").await), ErrorKind::InvalidInput);

    // The election is still usable. The failed `elect` has made the rival step down.
    let leadership = election.elector().build().unwrap().campaign().await.unwrap();
    assert_eq!(leadership.fencing_token(), 2, "the rival's term was the first");
    election.elect().await.unwrap();
    assert_valid(&leadership);
}

#[tokio::test(start_paused = true)]
async fn fenced_transaction_is_rejected_after_depose() {
    let election = ScriptedElection::with_settings("e", |locks| locks.fencing_tokens(FencingTokens::FenceRecord));
    let election = election.await.unwrap();
    let service = election.elector().on_elected(|_| async { Ok(()) }).start().unwrap();
    election.elect().await.unwrap();
    sleep(100).await;
    let fence = service.elector().leadership().unwrap().fence();
    let client = election.engine().client();
    let payment = || {
        let put = Put::builder().table_name("locks").item("key", text("payment")).build().unwrap();
        client.transact_write_items().transact_items(TransactWriteItem::builder().put(put).build())
    };

    let as_leader = fence.transact(payment()).await.unwrap();
    assert!(matches!(as_leader, Fenced::Applied(_)), "the leader's transaction must be applied: {as_leader:?}");

    election.depose().await.unwrap();
    assert_eq!(fence.transact(payment()).await.unwrap(), Fenced::Deposed);
}

#[tokio::test(start_paused = true)]
async fn elect_returns_after_a_term_that_ends_immediately() {
    for reason in [EndReason::WorkFailed, EndReason::WorkEnded] {
        let _case = case!(reason);
        let election = ScriptedElection::new("e").await.unwrap();
        let elector = election.elector().build().unwrap();
        let terms = Cell::new(0);
        let work = async |_: Leadership| {
            terms.set(terms.get() + 1);
            if reason == EndReason::WorkFailed { Err("injected failure".into()) } else { Ok(()) }
        };

        let script = async {
            for term in 1..=3 {
                wait_at_most(60_000, "`elect` to return", election.elect()).await.unwrap();
                sleep(1).await;
                assert_eq!(terms.get(), term, "each `elect` must start one term");
                assert_eq!(elector.status().latest().last_end, Some(reason));
            }
        };
        let result = elector.run_until(script, work).await;

        assert_eq!(result.unwrap(), Some(()), "the script must run to its end");
    }
}

#[tokio::test(start_paused = true)]
async fn put_at_risk_returns_if_the_work_ends_at_the_first_miss() {
    let election = ScriptedElection::new("e").await.unwrap();
    let elector = election.elector().cancel_on_first_miss(true).start().unwrap().into_elector();
    election.elect().await.unwrap();

    wait_at_most(10_000, "`put_at_risk` to return", election.put_at_risk()).await.unwrap();

    assert!(elector.leadership().is_none(), "the first missed heartbeat must end the term");
}

#[tokio::test(start_paused = true)]
async fn scripted_clients_start_without_a_warning() {
    let (lines, _recording) = Lines::record();

    ScriptedElection::new("e").await.unwrap();
    let group = ScriptedGroup::new("g", async |_| Ok(())).await.unwrap();
    group.join(|member| member.count(1)).await.unwrap();

    for level in ["WARN", "ERROR"] {
        assert!(!lines.text().contains(level), "a problem was logged:\n{}", lines.text());
    }
}
