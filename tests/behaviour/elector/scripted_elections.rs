//! Example of a user's unit test: the user's own service in a scripted election.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_sdk_dynamodb::types::{Put, TransactWriteItem};
use dynamo_elector::testing::{ScriptedElection, ScriptedGroup};
use dynamo_elector::{
    Demoted, EndReason, ErrorKind, Fenced, FencingTokens, Leadership, LeadershipView, Service, WorkResult,
};
use tokio::time::Instant;

use crate::support::{Lines, kind, sleep, text, within};

/// The user's service. It processes jobs while it leads, and starts one only if the remaining validity is long enough.
#[derive(Clone, Default)]
struct JobRunner {
    done: Arc<Mutex<Vec<u64>>>,
    skipped: Arc<Mutex<u32>>,
    ends: Arc<Mutex<Vec<EndReason>>>,
}

impl JobRunner {
    fn done(&self) -> usize {
        self.done.lock().unwrap().len()
    }

    fn run_job(&self, leadership: &LeadershipView) {
        // A job takes up to three seconds.
        if leadership.ensure(Duration::from_secs(3)).is_ok() {
            self.done.lock().unwrap().push(leadership.fencing_token());
        } else {
            *self.skipped.lock().unwrap() += 1;
        }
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
        self.ends.lock().unwrap().push(term.reason);
    }
}

#[tokio::test(start_paused = true)]
async fn scripted_election_drives_service_through_all_states() {
    let election = ScriptedElection::new("jobs").await.unwrap();
    let jobs = JobRunner::default();
    let elector = election.elector().build().unwrap();
    let running = elector.start(jobs.clone()).unwrap();
    sleep(30_000).await;
    assert_eq!(jobs.done(), 0, "the scripted rival leads");
    assert_eq!(elector.wait_for_leader().await.unwrap().owner, "rival");

    election.elect().await.unwrap();
    sleep(5_000).await;
    let done = jobs.done();
    assert!((48..=50).contains(&done), "{done}");

    // While at risk, the service continues as long as a job still fits, and then recovers.
    election.put_at_risk().await.unwrap();
    assert!(elector.leadership().unwrap().is_valid());
    let done = jobs.done();
    sleep(300).await;
    assert!(jobs.done() >= done + 2);
    election.recover().await.unwrap();
    sleep(5_000).await;
    let done = jobs.done();
    sleep(1_000).await;
    assert!(jobs.done() >= done + 9, "the service works as before");
    *jobs.skipped.lock().unwrap() = 0;

    // After a takeover, the service stops at once.
    election.depose().await.unwrap();
    let done = jobs.done();
    sleep(60_000).await;
    assert_eq!(jobs.done(), done);
    assert_eq!(elector.wait_for_leader().await.unwrap().owner, "rival");
    assert_eq!(*jobs.ends.lock().unwrap(), [EndReason::TakenOver]);

    // The leader is cut off. It starts no job that would not fit, and then its own deadline ends the term.
    election.elect().await.unwrap();
    election.hang();
    let hung = Instant::now();
    within(20_000, async {
        while elector.status().latest().is_leader() {
            sleep(10).await;
        }
    })
    .await;
    assert!(hung.elapsed() <= Duration::from_secs(8) && hung.elapsed() >= Duration::from_millis(5_500));
    assert!(*jobs.skipped.lock().unwrap() >= 25, "no job starts in the last three seconds");
    election.recover().await.unwrap();
    within(60_000, elector.wait_for_leadership()).await.unwrap();
    let tokens = jobs.done.lock().unwrap().clone();
    assert!(tokens.is_sorted() && tokens.last() > tokens.first());
    running.shutdown().await.unwrap();
    assert_eq!(*jobs.ends.lock().unwrap(), [EndReason::TakenOver, EndReason::Deadline, EndReason::ShutDown]);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn impossible_script_step_is_an_error() {
    let election = ScriptedElection::new("jobs").await.unwrap();
    assert_eq!(kind(election.put_at_risk().await), ErrorKind::NotHeld);
    assert_eq!(kind(election.depose().await), ErrorKind::NotHeld);
    assert_eq!(kind(election.elect().await), ErrorKind::Timeout, "there is no candidate");
    assert_eq!(kind(ScriptedElection::new("").await), ErrorKind::InvalidInput);
    let leadership = election.elector().build().unwrap().campaign().await.unwrap();
    assert_eq!(leadership.fencing_token(), 2, "the rival's term was the first");
    election.elect().await.unwrap();
    assert!(leadership.is_valid());
}

#[tokio::test(start_paused = true)]
async fn transactions_of_the_work_can_be_tested() {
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
    assert!(matches!(fence.transact(payment()).await.unwrap(), Fenced::Applied(_)));
    election.depose().await.unwrap();
    assert_eq!(fence.transact(payment()).await.unwrap(), Fenced::Deposed);
}

#[tokio::test(start_paused = true)]
async fn elect_returns_after_a_term_that_ends_immediately() {
    for reason in [EndReason::WorkFailed, EndReason::WorkEnded] {
        let election = ScriptedElection::new("e").await.unwrap();
        let elector = election.elector().build().unwrap();
        let terms = std::cell::Cell::new(0);
        let work = async |_: Leadership| {
            terms.set(terms.get() + 1);
            if reason == EndReason::WorkFailed { Err("injected".into()) } else { Ok(()) }
        };
        let script = async {
            for term in 1..=3 {
                within(60_000, election.elect()).await.unwrap();
                sleep(1).await;
                assert_eq!(terms.get(), term);
                assert_eq!(elector.status().latest().last_end, Some(reason));
            }
        };
        assert_eq!(elector.run_until(script, work).await.unwrap(), Some(()));
    }
}

#[tokio::test(start_paused = true)]
async fn put_at_risk_returns_if_the_work_ends_at_the_first_miss() {
    let election = ScriptedElection::new("e").await.unwrap();
    let elector = election.elector().cancel_on_first_miss(true).start().unwrap().into_elector();
    election.elect().await.unwrap();

    within(10_000, election.put_at_risk()).await.unwrap();
    assert!(elector.leadership().is_none());
}

#[tokio::test(start_paused = true)]
async fn scripted_clients_start_without_a_warning() {
    let (lines, _recording) = Lines::record();
    ScriptedElection::new("e").await.unwrap();
    let group = ScriptedGroup::new("g", async |_| Ok(())).await.unwrap();
    group.join(|member| member.count(1)).await.unwrap();
    assert!(!lines.text().contains("WARN"), "{}", lines.text());
}
