//! Jobs and the terms of their leader.

use std::time::Duration;

use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture};
use aws_smithy_types::DateTime;
use aws_smithy_types::date_time::Format;
use dynamo_elector::schedule::{CatchUp, Job, Schedule, ScheduleAdmin};
use dynamo_elector::{Elector, LockClient};

use super::{Log, MINUTE, SECOND, quick, start, status};
use crate::fixture::scheduler;
use crate::support::{Lines, between, sleep, within};
use crate::telemetry::documented::scrape::{Scrape, recorder};

#[tokio::test(start_paused = true)]
async fn run_that_stops_for_handoff_is_repeated_by_next_leader() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let job = || Job::every("minutely", MINUTE).at_least_once();
    let (_, first) = start(&one, job(), &log, |run| async move {
        run.cancelled().await;
        Err("the term ends".into())
    });
    first.elector().wait_for_leadership().await.unwrap();
    let (schedule, second) = start(&two, job(), &log, quick);
    sleep(62_000).await;
    first.elector().hand_off().await;
    sleep(10_000).await;
    assert_eq!(log.attempts(), [1, 2]);
    assert_eq!(status(&schedule).await.past[0].state.as_str(), "succeeded");
    for service in [first, second] {
        within(60_000, service.shutdown()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn no_run_starts_after_handoff_is_announced() {
    let [one, two] = scheduler().pair().await;
    let (before, after) = (Log::default(), Log::default());
    let job = || Job::every("minutely", MINUTE).at_most_once();
    let (_, first) = start(&one, job(), &before, quick);
    first.elector().wait_for_leadership().await.unwrap();
    let (_, second) = start(&two, job(), &after, quick);
    sleep(59_990 - 100).await;
    // The followers are told first, which takes longer than the time until the next occurrence.
    first.elector().hand_off().await;
    sleep(10_000).await;
    assert_eq!((before.ids().len(), after.ids().len()), (0, 1));
    for service in [first, second] {
        within(60_000, service.shutdown()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn second_schedule_of_a_term_runs_nothing() {
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let log = Log::default();
    let build = || {
        let log = log.clone();
        let work = move |run| {
            log.add(&run);
            async {
                sleep(30_000).await;
                Ok(())
            }
        };
        Schedule::builder(&elector).job(Job::every("minutely", MINUTE).at_most_once(), work).build().unwrap()
    };
    let (one, two) = (build(), build());
    let leadership = elector.campaign().await.unwrap();
    let both = async { tokio::join!(one.lead(leadership.view()), two.lead(leadership.view())) };
    let _ = tokio::time::timeout(SECOND * 70, both).await;
    assert_eq!(log.ids().len(), 1);
    // The run was dropped. It must not start again in the same term, which the record shows as its own.
    let _ = tokio::time::timeout(SECOND * 20, one.lead(leadership.view())).await;
    assert_eq!(log.ids().len(), 1);
    leadership.resign().await;
    elector.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn schedule_goes_on_after_a_term_whatever_ends_its_service() {
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "e").stop_after_success(true).stop_after_failure(true).build().unwrap();
    let log = Log::default();
    let schedule = Schedule::builder(&elector).job(Job::every("minutely", MINUTE).at_most_once(), log.work());
    let service = schedule.build().unwrap().start().unwrap();
    sleep(70_000).await;
    elector.hand_off().await;
    sleep(70_000).await;
    assert_eq!(log.ids().len(), 2);
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn occurrence_missed_after_crash_is_caught_up_with() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let long = |_| async {
        sleep(600_000).await;
        Ok(())
    };
    let job = || Job::every("five", SECOND * 5).at_most_once().catch_up(CatchUp::default());
    let (_, first) = start(&one, job(), &log, long);
    first.elector().wait_for_leadership().await.unwrap();
    let (_, second) = start(&two, job(), &log, quick);
    sleep(7_000).await;
    one.fail_keeper();
    second.elector().wait_for_leadership().await.unwrap();
    sleep(500).await;
    assert_eq!(log.ids().len(), 2, "the latest one runs at once: {log:?}");
    within(60_000, second.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn schedule_without_jobs_leads_one_long_term() {
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let service = Schedule::builder(&elector).build().unwrap().start().unwrap();
    sleep(600_000).await;
    assert_eq!(elector.leadership().unwrap().fencing_token(), 1);
    within(60_000, service.shutdown()).await.unwrap();
}

/// A client of a store whose clock is a day ahead of this host's.
async fn client_a_day_behind() -> LockClient {
    client_of_dated_store(86_400, Duration::ZERO).await
}

/// A client of a store whose clock is so many seconds ahead, and whose responses are `late`.
async fn client_of_dated_store(ahead: i64, late: Duration) -> LockClient {
    let engine = crate::fixture::table().await;
    let start = tokio::time::Instant::now();
    let client = between(&engine.client(), move |request, store| {
        let response = store.call(request);
        HttpConnectorFuture::new(async move {
            let mut response = response.await?;
            let date = DateTime::from_secs(start.elapsed().as_secs() as i64 + ahead);
            response.headers_mut().insert("date", date.fmt(Format::HttpDate).unwrap());
            tokio::time::sleep(late).await;
            Ok(response)
        })
    });
    LockClient::builder(&client, "locks").share_http_client(true).simulated(1).build().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn rollback_by_a_new_process_with_a_wrong_clock_repeats_nothing() {
    let (locks, log) = (client_a_day_behind().await, Log::default());
    let (old, edited) = (|| Job::every("bill-00000001", MINUTE), Job::cron("bill-00000002", "* * * * *"));
    for job in [old(), edited, old()] {
        let (_, service) = super::run_job(&locks, job.at_most_once().derived_name(), log.work());
        sleep(130_000).await;
        within(60_000, service.shutdown()).await.unwrap();
    }
    let minutes: Vec<_> = log.ids().iter().map(|id| id[28..30].to_owned()).collect();
    assert_eq!(minutes, ["01", "02", "03", "04", "05", "06"], "{log:?}");
}

#[tokio::test(start_paused = true)]
async fn clock_far_from_the_stores_is_corrected_and_reported() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let (lines, _guard) = Lines::record();
    let locks = client_a_day_behind().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let log = Log::default();
    let schedule = Schedule::builder(&elector).job(Job::every("minutely", MINUTE).at_most_once(), log.work());
    let service = schedule.build().unwrap().start().unwrap();
    elector.wait_for_leadership().await.unwrap();
    sleep(70_000).await;
    // Here time begins in 1970.
    assert!(log.ids()[0].starts_with("minutely@1970-01-02T00:0"), "{log:?}");
    let behind = Scrape::of(&recorder).at(r#"scheduled_job_clock_error_seconds{name="e"}"#);
    assert!((behind + 86_400.0).abs() < 2.0, "{behind}");
    assert_eq!(lines.text().matches("the clock of this host is wrong").count(), 1, "{}", lines.text());
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn late_responses_blame_only_a_wrong_clock_and_cost_no_run() {
    for ahead in [0, 300] {
        for late in [0, 1_500, 2_200, 3_000] {
            let (lines, _guard) = Lines::record();
            let locks = client_of_dated_store(ahead, Duration::from_millis(late)).await;
            let log = Log::default();
            let (_, service) = super::run_job(&locks, Job::every("j", MINUTE).at_most_once(), log.work());
            sleep(135_000).await;
            within(60_000, service.shutdown()).await.unwrap();

            let expected = [1, 2].map(|minute| format!("j@1970-01-01T00:0{}:00Z", ahead / 60 + minute));
            assert_eq!(log.ids(), expected, "{late} ms late");
            let text = lines.text();
            assert_eq!(text.matches("the clock of this host").count(), usize::from(ahead != 0), "{late}: {text}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn operator_finds_schedule_on_client_with_default_sort_key() {
    let locks = scheduler().with(|settings| settings.sort_key_name("part").sort_key_value("a")).await;
    let (_, service) = start(&locks, Job::every("minutely", MINUTE).at_most_once(), &Log::default(), quick);
    sleep(30_000).await;
    assert_eq!(ScheduleAdmin::new(&locks, "e").unwrap().jobs().await.unwrap().len(), 1);
    within(60_000, service.shutdown()).await.unwrap();
}

/// A value of the run whose destructor panics, after the run has returned.
struct Bomb;

impl Drop for Bomb {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            panic!("a destructor");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn run_whose_destructors_panic_has_failed() {
    let locks = scheduler().await;
    let log = Log::default();
    let (schedule, service) = start(&locks, Job::every("minutely", MINUTE).at_most_once(), &log, |_| {
        let bomb = Bomb;
        async move {
            let _bomb = &bomb;
            sleep(10).await;
            Ok(())
        }
    });
    sleep(130_000).await;
    let outcomes: Vec<&str> = status(&schedule).await.past.iter().map(|run| run.state.as_str()).collect();
    assert_eq!(outcomes, ["failed", "failed"]);
    within(60_000, service.shutdown()).await.unwrap();
}
