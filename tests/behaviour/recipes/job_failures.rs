//! What the recipes print in `on_failure`.

use std::sync::mpsc::channel;

use anyhow::anyhow;
use dynamo_elector::WorkResult;
use dynamo_elector::schedule::{Job, JobFailure, Run, Schedule};
use dynamo_elector::testing::ScriptedElection;

use crate::support::{seconds, sleep};

/// Returns the first failure of a job that is due every 10 s, and whose leader shuts down after 25 s.
async fn first_failure<F>(timeout_seconds: u64, work: fn(Run) -> F) -> JobFailure
where
    F: Future<Output = WorkResult> + Send + 'static,
{
    let election = ScriptedElection::new("e").await.unwrap();
    sleep(1_000).await;
    let elector = election.elector().stop_after_failure(true).build().unwrap();
    let job = Job::every("mails", seconds(10)).at_most_once().timeout(seconds(timeout_seconds));
    let (sender, failures) = channel();
    let schedule = Schedule::builder(&elector)
        .job(job, work)
        .on_failure(move |failure| std::future::ready(_ = sender.send(failure)));

    let service = schedule.build().unwrap().start().unwrap();
    election.elect().await.unwrap();
    sleep(24_000).await;
    service.shutdown().await.expect("a failure of a job is no failure of the elector");

    failures.try_recv().expect("`on_failure` was not called")
}

#[tokio::test(start_paused = true)]
async fn error_is_shown_once_with_its_causes() {
    let failure = first_failure(60, |_| async { Err(anyhow!("refused").context("sending").into()) }).await;

    assert_eq!(failure.to_string(), "mails@1970-01-01T00:00:10Z failed: sending: refused");
}

#[tokio::test(start_paused = true)]
async fn panic_is_shown() {
    let failure = first_failure(60, |_| async { panic!("injected panic") }).await;

    assert_eq!(failure.to_string(), "mails@1970-01-01T00:00:10Z failed: it panicked: injected panic");
}

#[tokio::test(start_paused = true)]
async fn timeout_is_shown() {
    let failure = first_failure(1, |_| std::future::pending()).await;

    assert_eq!(failure.to_string(), "mails@1970-01-01T00:00:10Z failed: it exceeded its timeout and was dropped");
}

#[tokio::test(start_paused = true)]
async fn error_during_a_drain_is_shown_with_the_interruption() {
    let fail_in_drain = |run: Run| async move {
        if run.id().ends_with("10Z") {
            return Ok(());
        }
        run.cancelled().await;
        Err("refused".into())
    };

    let failure = first_failure(60, fail_in_drain).await;

    let reason = "its term ended first, with the reason shut_down";
    assert_eq!(failure.to_string(), format!("mails@1970-01-01T00:00:20Z was interrupted: {reason} (refused)"));
}

#[tokio::test(start_paused = true)]
async fn missed_occurrences_are_shown_with_their_number() {
    let mut failure = first_failure(60, |_| std::future::pending()).await;
    assert_eq!(failure.to_string(), "mails@1970-01-01T00:00:20Z was missed: overlap");

    failure.missed = 3;
    assert_eq!(failure.to_string(), "3 occurrences up to mails@1970-01-01T00:00:20Z were missed: overlap");
}
