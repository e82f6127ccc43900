//! Without `on_failure`, the log is the only place that tells of a run which a deploy has cut.

use std::future::pending;

use super::*;
use crate::support::{Lines, slow};

/// Replaces a leader during the run of `work`. That leader exits as soon as its shutdown returns. From the shutdown on,
/// `fault` hits its requests for the job's record. Returns how often the run is logged as ended without success.
async fn logged_failures_after_deploy<Fut>(work: fn(Run) -> Fut, fault: Fault) -> usize
where
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    let (lines, _guard) = Lines::record();
    let [old, new] = scheduler().pair().await;
    let job = Job::once("bill", at_second(3)).at_most_once();
    let (_, old_release) = run_job(&old, job.clone(), work);
    sleep(2_000).await;
    let (schedule, _new_release) = run_job(&new, job, work);
    sleep(5_000).await;

    old.faults.set(move |call| if key_of(call).contains("#job#") { fault.clone() } else { slow(4, 4) });
    shut_down(old_release).await.unwrap();
    old.fail_keeper();
    sleep(30_000).await;

    assert_eq!(past_states(&schedule).await, ["interrupted"]);
    lines.text().matches("run ended without success").count()
}

#[tokio::test(start_paused = true)]
async fn run_that_a_deploy_drops_is_logged_once() {
    for fault in [Fault::Deliver, slow(0, 8), slow(0, 50), slow(50, 50)] {
        let _case = case!(fault);

        assert_eq!(logged_failures_after_deploy(|_| pending(), fault).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_run_that_the_next_leader_records_first_is_logged_by_both_leaders() {
    for fault in [slow(500, 500), Fault::LoseResponse, Fault::LoseRequest] {
        let _case = case!(fault);

        assert_eq!(logged_failures_after_deploy(|_| pending(), fault).await, 2);
    }
}

/// No next leader would end the run if the service stays down, or if the deploy removes the job.
#[tokio::test(start_paused = true)]
async fn run_that_a_shutdown_drops_is_recorded_before_the_exit() {
    let [old, observer] = scheduler().pair().await;
    let job = Job::once("bill", at_second(3)).at_most_once();
    let (_, old_release) = run_job(&old, job.clone(), |_| pending());
    sleep(7_000).await;

    old.faults.set(|_| slow(50, 50));
    shut_down(old_release).await.unwrap();
    old.fail_keeper();

    let unstarted = Schedule::builder(&new_elector(&observer)).job(job, quick).build().unwrap();
    assert_eq!(past_states(&unstarted).await, ["interrupted"]);
}

#[tokio::test(start_paused = true)]
async fn run_that_stops_in_a_partition_is_logged_once() {
    let (lines, _guard) = Lines::record();
    let [old, new] = scheduler().pair().await;
    let job = Job::once("bill", at_second(3)).at_most_once();
    let _old_release = run_job(&old, job.clone(), fail_when_cancelled);
    sleep(2_000).await;
    let _new_release = run_job(&new, job, fail_when_cancelled);
    sleep(5_000).await;

    old.faults.set(|_| Fault::LoseRequest);
    sleep(30_000).await;
    old.faults.set(|_| Fault::Deliver);
    sleep(30_000).await;

    assert_eq!(lines.text().matches("run ended without success").count(), 1, "{}", lines.text());
}

#[tokio::test(start_paused = true)]
async fn run_that_stops_for_a_deploy_is_logged_once() {
    for fault in [Fault::Deliver, slow(0, 50), Fault::LoseResponse] {
        let _case = case!(fault);

        assert_eq!(logged_failures_after_deploy(fail_when_cancelled, fault).await, 1);
    }
}

/// The run stops just before the drain ends, so the process exits before it has the response to its write.
#[tokio::test(start_paused = true)]
async fn run_whose_end_is_recorded_as_its_leader_exits_is_logged_once() {
    let stop_late = |run: Run| async move {
        run.cancelled().await;
        work_for(4_990).await
    };

    assert_eq!(logged_failures_after_deploy(stop_late, slow(0, 500)).await, 1);
}

#[tokio::test(start_paused = true)]
async fn run_that_a_deploy_drops_with_its_job_is_logged_once() {
    let (lines, _guard) = Lines::record();
    let [old, new] = scheduler().pair().await;
    let (_, old_release) = run_job(&old, Job::once("bill", at_second(3)).at_most_once(), |_| pending());
    sleep(7_000).await;

    shut_down(old_release).await.unwrap();
    old.fail_keeper();
    let _new_release = run_job(&new, every_minute("other"), quick);
    sleep(30_000).await;

    assert_eq!(lines.text().matches("run ended without success name=e job=bill").count(), 1, "{}", lines.text());
    assert_contains(lines.text(), r#"outcome="interrupted""#);
}

#[tokio::test(start_paused = true)]
async fn run_whose_job_is_removed_before_its_retry_is_logged_as_failed() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let job = Job::once("bill", at_second(3)).at_most_once().retry(3, MINUTE * 10);
    let (schedule, _service) = run_job(&locks, job, async |_| Err("the card was declined".into()));
    sleep(7_000).await;

    schedule.remove_job("bill");
    sleep(30_000).await;

    let text = lines.text();
    let line = text.lines().find(|line| line.contains("run ended without success")).expect(&text);
    assert_contains(line, r#"outcome="failed""#);
    assert_contains(line, "the card was declined, and its job was removed");
}

#[tokio::test(start_paused = true)]
async fn run_that_a_pause_drops_is_recorded_and_logged_without_a_next_leader() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let (schedule, service) = run_job(&locks, Job::once("bill", at_second(3)).at_most_once(), |_| pending());
    sleep(7_000).await;

    service.elector().pause().await;
    sleep(5_000).await;

    assert_eq!(past_states(&schedule).await, ["interrupted"]);
    assert_eq!(lines.text().matches("run ended without success").count(), 1);
}
