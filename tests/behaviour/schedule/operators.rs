//! Operators pause, resume, trigger and backfill jobs.

use dynamo_elector::schedule::RunCause;

use super::*;

fn minutely() -> Job {
    Job::cron("minutely", "* * * * *").at_most_once()
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn paused_job_starts_only_on_a_trigger() {
    let Replica { locks, log, schedule, service, .. } = Replica::start(minutely(), quick).await;
    let operator = ScheduleAdmin::new(&locks, "e").unwrap();
    sleep(90_000).await;

    operator.pause("minutely", "ops", "it sends too much").await.unwrap();
    sleep(10 * 60_000).await;
    assert_eq!(log.ids(), ["minutely@1970-01-01T00:01:00Z"]);
    let paused = status(&schedule).await;
    assert_eq!(paused.next, None);
    assert_eq!(paused.paused.unwrap().reason, "it sends too much");

    let id = operator.trigger("minutely").await.unwrap();
    sleep(11_000).await;
    assert_eq!(log.ids().last(), Some(&id));

    assert!(operator.resume("minutely").await.unwrap(), "the first resume must find a pause");
    assert!(!operator.resume("minutely").await.unwrap(), "the second resume must find no pause");
    sleep(60_000).await;
    let resumed = status(&schedule).await;
    assert_eq!(log.ids().len(), 3);
    assert_eq!(resumed.missed, 10);
    assert_eq!(resumed.paused, None);
    shut_down(service).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn backfill_runs_each_occurrence_of_range_in_order() {
    let replica = Replica::start(Job::cron("hourly", "0 * * * *").at_most_once(), quick).await;
    let backfill = |from, until| replica.admin.backfill("hourly", at_second(from), at_second(until));
    sleep(5 * HOUR + 30_000).await;
    let regular_runs = replica.log.ids();
    assert_eq!(regular_runs.len(), 5);

    assert_eq!(backfill(3_600, 3 * 3_600).await.unwrap(), 3);
    sleep(12_000).await;
    assert_eq!(replica.log.ids()[5..], regular_runs[..3]);

    assert_eq!(backfill(3_601, 3_602).await.unwrap(), 0);
    assert_eq!(kind(backfill(0, 1 << 40).await), ErrorKind::InvalidInput);
    shut_down(replica.service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn error_for_unknown_job_names_the_known_jobs() {
    let locks = scheduler().await;
    let admin = ScheduleAdmin::new(&locks, "e").unwrap();
    assert_eq!(kind(admin.trigger("minutely").await), ErrorKind::InvalidInput);
    assert_eq!(admin.jobs().await.unwrap(), []);

    let (_, service) = run_job(&locks, minutely(), quick);
    sleep(30_000).await;

    assert_contains(admin.pause("hourly", "ops", "").await.unwrap_err(), "minutely");
    shut_down(service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn next_leader_obeys_requests_made_without_a_leader() {
    let first = Replica::start(minutely(), quick).await;
    let successor = first.locks.peer(2).await;
    sleep(30_000).await;
    shut_down(first.service).await.unwrap();

    let id = first.admin.trigger("minutely").await.unwrap();
    first.admin.pause("minutely", "ops", "").await.unwrap();
    let (_, service) = start(&successor, minutely(), &first.log, quick);
    sleep(120_000).await;

    assert_eq!(first.log.ids(), [id]);
    shut_down(service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn schedule_can_be_run_and_operated_in_spawned_tasks() {
    let locks = scheduler().await;
    let schedule = Schedule::builder(&new_elector(&locks)).job(minutely(), quick).build().unwrap();
    let admin = schedule.admin();

    tokio::spawn(async move { schedule.run().await });
    sleep(5_000).await;
    let operator = tokio::spawn(async move {
        admin.pause("minutely", "", "").await?;
        admin.backfill("minutely", at_second(0), at_second(0)).await?;
        admin.trigger("minutely").await?;
        admin.cancel_backfill("minutely").await?;
        admin.resume("minutely").await?;
        admin.jobs().await
    });

    let jobs = operator.await.unwrap().unwrap();
    assert_eq!(jobs[0].triggers_left, 1);
    assert_eq!(jobs[0].backfill_left, 0);
}

#[tokio::test(start_paused = true)]
async fn status_gives_the_cause_and_the_id_of_each_run() {
    let replica = Replica::start(every_minute("j"), quick).await;
    sleep(61_000).await;
    replica.admin.trigger("j").await.unwrap();
    sleep(15_000).await;
    replica.admin.backfill("j", at_second(60), at_second(60)).await.unwrap();
    sleep(15_000).await;

    let status = status(&replica.schedule).await;

    let causes: Vec<RunCause> = status.past.iter().map(|run| run.cause).collect();
    assert_eq!(causes, [RunCause::Scheduled, RunCause::Trigger, RunCause::Backfill]);
    let ids: Vec<String> = status.past.iter().map(|run| status.run_id(&run.run)).collect();
    assert_eq!(ids, replica.log.ids());
    assert_eq!(status.run_id("former@1970-01-01T00:01:00Z"), "j@1970-01-01T00:01:00Z");
}
