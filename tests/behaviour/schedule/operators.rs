//! What operators ask for.

use std::time::{Duration, SystemTime};

use dynamo_elector::ErrorKind;
use dynamo_elector::schedule::{Job, ScheduleAdmin};

use super::{Log, quick, start, status};
use crate::fixture::scheduler;
use crate::support::{kind, sleep, within};

fn at(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

fn minutely() -> Job {
    Job::cron("minutely", "* * * * *").at_most_once()
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn paused_job_starts_only_on_request() {
    let locks = scheduler().await;
    let log = Log::default();
    let (schedule, service) = start(&locks, minutely(), &log, quick);
    let operator = ScheduleAdmin::new(&locks, "e").unwrap();
    sleep(90_000).await;
    operator.pause("minutely", "ops", "it sends too much").await.unwrap();
    sleep(10 * 60_000).await;
    assert_eq!(log.ids(), ["minutely@1970-01-01T00:01:00Z"]);
    let paused = status(&schedule).await;
    assert_eq!((paused.next, paused.paused.unwrap().reason.as_str()), (None, "it sends too much"));

    let id = operator.trigger("minutely").await.unwrap();
    sleep(11_000).await;
    assert_eq!(log.ids().last(), Some(&id));

    assert!(operator.resume("minutely").await.unwrap());
    assert!(!operator.resume("minutely").await.unwrap());
    sleep(60_000).await;
    let resumed = status(&schedule).await;
    assert_eq!((log.ids().len(), resumed.missed, resumed.paused), (3, 10, None));
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn backfill_runs_each_occurrence_of_range_in_order() {
    let locks = scheduler().await;
    let log = Log::default();
    let (schedule, service) = start(&locks, Job::cron("hourly", "0 * * * *").at_most_once(), &log, quick);
    sleep(30_000).await;
    let admin = schedule.admin();
    sleep(5 * 3_600_000).await;
    let ran = log.ids();
    assert_eq!(ran.len(), 5);
    assert_eq!(admin.backfill("hourly", at(3_600), at(3 * 3_600)).await.unwrap(), 3);
    sleep(12_000).await;
    assert_eq!(log.ids()[5..], ran[..3]);
    assert_eq!(admin.backfill("hourly", at(3_601), at(3_602)).await.unwrap(), 0);
    assert_eq!(kind(admin.backfill("hourly", at(0), at(1 << 40)).await), ErrorKind::InvalidInput);
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn requests_for_unknown_jobs_name_the_known_ones() {
    let locks = scheduler().await;
    let admin = ScheduleAdmin::new(&locks, "e").unwrap();
    assert_eq!(kind(admin.trigger("minutely").await), ErrorKind::InvalidInput);
    assert_eq!(admin.jobs().await.unwrap(), []);
    let (_, service) = start(&locks, minutely(), &Log::default(), quick);
    sleep(30_000).await;
    let error = admin.pause("hourly", "ops", "").await.unwrap_err();
    assert!(error.to_string().contains("minutely"), "{error}");
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn requests_survive_a_new_leader() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let (schedule, service) = start(&one, minutely(), &log, quick);
    sleep(30_000).await;
    within(60_000, service.shutdown()).await.unwrap();
    let id = schedule.admin().trigger("minutely").await.unwrap();
    schedule.admin().pause("minutely", "ops", "").await.unwrap();
    let (_, service) = start(&two, minutely(), &log, quick);
    sleep(120_000).await;
    assert_eq!(log.ids(), [id]);
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn schedule_can_be_run_and_operated_in_spawned_tasks() {
    let (locks, log) = (scheduler().await, Log::default());
    let elector = dynamo_elector::Elector::builder(&locks, "e").build().unwrap();
    let schedule = super::Schedule::builder(&elector).job(minutely(), log.work()).build().unwrap();
    let admin = schedule.admin();
    tokio::spawn(async move { schedule.run().await });
    sleep(5_000).await;
    let operator = tokio::spawn(async move {
        admin.pause("minutely", "", "").await?;
        admin.backfill("minutely", at(0), at(0)).await?;
        admin.trigger("minutely").await?;
        admin.cancel_backfill("minutely").await?;
        admin.resume("minutely").await?;
        admin.jobs().await
    });
    let jobs = operator.await.unwrap().unwrap();
    assert_eq!((jobs[0].triggers_left, jobs[0].backfill_left), (1, 0));
}
