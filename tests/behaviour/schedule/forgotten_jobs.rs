//! The control record remembers the last 100 removed jobs. It must not grow with the jobs that were removed earlier.

use dynamo_elector::schedule::JobSet;
use serde_json::Value;

use super::*;

const JOBS_PER_VERSION: usize = 3;

async fn control_text(locks: &TestClient) -> String {
    raw(&locks.engine, "e#schedule").await.unwrap()["scheduleState"].as_s().unwrap().clone()
}

/// Replaces all jobs by jobs with these names, and waits until the control record lists them.
async fn replace_jobs(replica: &Replica, names: &[String]) {
    let jobs = names.iter().fold(JobSet::new(), |jobs, name| jobs.job(Job::on_trigger(name).at_most_once(), quick));
    replica.schedule.replace_jobs(jobs).unwrap();
    sleep(200).await;
}

fn names_of_version(version: usize) -> Vec<String> {
    (0..JOBS_PER_VERSION).map(|job| format!("v{version:03}.{job}")).collect()
}

/// The jobs are removed before the leader has applied their pauses, which is the case that leaves the most behind.
#[tokio::test(start_paused = true)]
async fn control_record_stops_growing_with_reloads() {
    let replica = Replica::start(every_minute("first"), quick).await;
    let mut sizes = Vec::new();

    for version in 1..=100 {
        let names = names_of_version(version);
        replace_jobs(&replica, &names).await;
        for name in &names {
            replica.admin.pause(name, "ada", "test").await.unwrap();
            replica.admin.resume(name).await.unwrap();
            replica.admin.cancel_backfill(name).await.unwrap();
        }

        let control: Value = serde_json::from_str(&control_text(&replica.locks).await).unwrap();
        let entries = ["resumed", "pauses", "cancelled"].map(|map| control[map].as_object().unwrap().len());
        sizes.push(entries);
    }

    println!("entries after 75 and 100 reloads: {:?}, {:?}", sizes[74], sizes[99]);
    assert_eq!(sizes[99], sizes[74]);
}

#[tokio::test(start_paused = true)]
async fn forgotten_job_keeps_only_its_pause_and_its_own_record() {
    let replica = Replica::start(every_minute("j"), quick).await;
    sleep(70_000).await;
    replica.admin.pause("j", "ada", "test").await.unwrap();
    replica.admin.resume("j").await.unwrap();
    replica.admin.cancel_backfill("j").await.unwrap();
    replica.admin.pause("j", "ada", "for good").await.unwrap();
    sleep(120_000).await;

    for version in 0..40 {
        replace_jobs(&replica, &names_of_version(version)).await;
    }

    let control: Value = serde_json::from_str(&control_text(&replica.locks).await).unwrap();
    assert_eq!(control["paused"]["j"]["reason"], "for good");
    assert_eq!(control["resumed"]["j"], Value::Null);
    assert_eq!(control["cancelled"]["j"], Value::Null);
    assert!(raw(&replica.locks.engine, "e#job#j").await.is_some(), "the job's record is gone");
}

#[tokio::test(start_paused = true)]
async fn forgotten_job_that_returns_skips_the_occurrences_of_its_pause() {
    let job = every_minute("j").catch_up(CATCH_UP_ALL);
    let replica = Replica::start(job.clone(), quick).await;
    sleep(70_000).await;
    replica.admin.pause("j", "ada", "test").await.unwrap();
    replace_jobs(&replica, &names_of_version(0)).await;
    sleep(120_000).await;
    replica.admin.resume("j").await.unwrap();
    for version in 1..40 {
        replace_jobs(&replica, &names_of_version(version)).await;
    }

    replica.schedule.set_job(job, replica.log.work()).unwrap();
    sleep(50_000).await;

    assert_eq!(scheduled_minutes(&replica.log), [1, 4]);
}
