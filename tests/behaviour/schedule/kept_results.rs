//! What `wait_for_run` reports for a successful run after later runs have ended. A job's record keeps five results.

use dynamo_elector::ErrorKind;
use dynamo_elector::schedule::{Job, RunState};

use super::{Replica, quick};
use crate::checks::{assert_contains, case};
use crate::support::{sleep, within};

const KEPT_RESULTS: usize = 5;

/// Triggers the job, waits until the run has succeeded, and returns the run's id.
async fn run_once(replica: &Replica) -> String {
    let id = replica.admin.trigger("j").await.unwrap();
    let run = within(15_000, replica.admin.wait_for_run(&id)).await.unwrap();
    assert_eq!(run.state, RunState::Succeeded);
    id
}

/// Returns a leader and the id of its job's first run, after which `later_runs` more have ended.
async fn first_run_before(later_runs: usize) -> (Replica, String) {
    let replica = Replica::start(Job::on_trigger("j").at_most_once(), quick).await;
    sleep(1_000).await;

    let first = run_once(&replica).await;
    for _ in 0..later_runs {
        run_once(&replica).await;
    }
    (replica, first)
}

#[tokio::test(start_paused = true)]
async fn result_outlasts_four_later_runs_and_a_cancellation() {
    for later_runs in 0..KEPT_RESULTS {
        let _case = case!(later_runs);
        let (replica, id) = first_run_before(later_runs).await;

        let before_cancellation = within(1_000, replica.admin.wait_for_run(&id)).await.unwrap();
        replica.admin.cancel("j").await.unwrap();
        let after_cancellation = within(1_000, replica.admin.wait_for_run(&id)).await.unwrap();

        assert_eq!(before_cancellation.state, RunState::Succeeded);
        assert_eq!(after_cancellation.state, RunState::Succeeded);
    }
}

#[tokio::test(start_paused = true)]
async fn result_is_unknown_after_five_later_runs() {
    let (replica, id) = first_run_before(KEPT_RESULTS).await;

    let error = within(1_000, replica.admin.wait_for_run(&id)).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert_contains(error, "neither pending nor among the last five");
}

#[tokio::test(start_paused = true)]
async fn result_is_unknown_after_five_later_runs_and_a_cancellation() {
    let (replica, id) = first_run_before(KEPT_RESULTS).await;

    replica.admin.cancel("j").await.unwrap();
    let error = within(1_000, replica.admin.wait_for_run(&id)).await.unwrap_err();

    assert_contains(error, "neither pending nor among the last five");
}

#[tokio::test(start_paused = true)]
async fn trigger_that_no_leader_has_served_is_reported_as_withdrawn() {
    let (replica, _) = first_run_before(1).await;
    replica.service.elector().pause().await;
    let id = replica.admin.trigger("j").await.unwrap();

    replica.admin.cancel("j").await.unwrap();
    let run = within(1_000, replica.admin.wait_for_run(&id)).await.unwrap();

    assert_eq!(run.state, RunState::Cancelled);
    assert_eq!(run.reason.as_deref(), Some("an operator withdrew its trigger"));
}
