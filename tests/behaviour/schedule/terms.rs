//! What happens to jobs when their leader's term ends, and when their leader's clock is wrong.

use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture};
use aws_smithy_types::DateTime;
use aws_smithy_types::date_time::Format;

use super::*;
use crate::checks::poll_for;
use crate::support::{Lines, between, cut, drop_after, millis, since};
use crate::telemetry::documented::scrape::{Scrape, recorder};

#[tokio::test(start_paused = true)]
async fn run_that_stops_for_handoff_is_repeated_by_next_leader() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let job = Job::every("minutely", MINUTE).at_least_once();
    let (_, first) = start(&one, job.clone(), &log, fail_when_cancelled);
    first.elector().wait_for_leadership().await.unwrap();
    let (schedule, second) = start(&two, job, &log, quick);
    sleep(62_000).await;

    first.elector().hand_off().await;
    sleep(10_000).await;

    assert_eq!(log.attempts(), [1, 2]);
    assert_eq!(past_states(&schedule).await, ["succeeded"]);
    shut_down(first).await.unwrap();
    shut_down(second).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_run_starts_after_handoff_is_announced() {
    let [one, two] = scheduler().pair().await;
    let first_log = Log::default();
    let second_log = Log::default();
    let (_, first) = start(&one, every_minute("minutely"), &first_log, quick);
    first.elector().wait_for_leadership().await.unwrap();
    let (_, second) = start(&two, every_minute("minutely"), &second_log, quick);
    sleep(59_890).await;

    // The occurrence at 60 s becomes due while the leader is still announcing the handoff to its followers.
    first.elector().hand_off().await;
    sleep(10_000).await;

    assert_eq!(first_log.ids().len(), 0);
    assert_eq!(second_log.ids().len(), 1);
    shut_down(first).await.unwrap();
    shut_down(second).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn second_schedule_of_a_term_runs_nothing() {
    let locks = scheduler().await;
    let elector = new_elector(&locks);
    let log = Log::default();
    let builder = || Schedule::builder(&elector).job(every_minute("minutely"), log.before(|_| work_for(30_000)));
    let one = builder().build().unwrap();
    let two = builder().build().unwrap();
    let leadership = elector.campaign().await.unwrap();

    let both = async { tokio::join!(one.lead(leadership.view()), two.lead(leadership.view())) };
    drop_after(70_000, both).await;
    assert_eq!(log.ids().len(), 1);

    // Dropping `lead` has dropped the run. The job's record shows that this term started the run, so the same term must
    // not start the run again.
    drop_after(20_000, one.lead(leadership.view())).await;
    assert_eq!(log.ids().len(), 1);
    leadership.resign().await;
    elector.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn lead_after_campaign_returns_although_a_run_outlasts_the_lease() {
    #[derive(Debug, Clone, Copy)]
    enum TermEnd {
        Outage,
        ForcedRelease,
        Resignation,
    }

    for end in [TermEnd::Outage, TermEnd::ForcedRelease, TermEnd::Resignation] {
        let _case = case!(end);
        let locks = scheduler().await;
        let elector = new_elector(&locks);
        let log = Log::default();
        let job = Job::once("j", at_second(1)).at_most_once();
        let builder = Schedule::builder(&elector).control_poll(millis(100));
        let schedule = builder.job(job, log.before(|_| std::future::pending())).build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        let view = leadership.view();
        let lead_view = leadership.view();
        let lead = tokio::spawn(async move { schedule.lead(lead_view).await });
        sleep(2_000).await;
        assert_eq!(log.attempts(), [1]);

        match end {
            TermEnd::Outage => cut(&locks.faults),
            TermEnd::ForcedRelease => _ = locks.force_release("e").await.unwrap(),
            TermEnd::Resignation => drop(leadership),
        }
        within(15_000, poll_for("the end of the lease", 10, || !view.is_valid())).await;
        locks.faults.set(|_| Fault::Deliver);
        let earlier_calls = locks.faults.calls().len();

        within(12_000, lead).await.unwrap();
        let later_keys: Vec<String> = since(&locks.faults, earlier_calls).iter().map(key_of).collect();
        assert!(!later_keys.contains(&"e#schedule".to_owned()), "{later_keys:?}");
        assert_eq!(view.hard_limit_in(), Duration::ZERO, "the run must get all the time that the lease leaves");
    }
}

#[tokio::test(start_paused = true)]
async fn schedule_continues_after_a_handoff_despite_stop_after_settings() {
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "e").stop_after_success(true).stop_after_failure(true).build().unwrap();
    let log = Log::default();
    let (_, service) = start_schedule(Schedule::builder(&elector).job(every_minute("minutely"), log.work()));
    sleep(70_000).await;

    elector.hand_off().await;
    sleep(70_000).await;

    assert_eq!(log.ids().len(), 2);
    shut_down(service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn next_leader_immediately_runs_latest_occurrence_missed_after_crash() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let job = every_five_seconds("five").catch_up(CatchUp::default());
    let (_, first) = start(&one, job.clone(), &log, |_| work_for(600_000));
    first.elector().wait_for_leadership().await.unwrap();
    let (_, second) = start(&two, job, &log, quick);
    sleep(7_000).await;

    one.fail_keeper();
    second.elector().wait_for_leadership().await.unwrap();
    sleep(500).await;

    assert_eq!(log.ids().len(), 2, "{log:?}");
    shut_down(second).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn schedule_without_jobs_leads_one_long_term() {
    let locks = scheduler().await;
    let (_, service) = start_schedule(Schedule::builder(&new_elector(&locks)));

    sleep(600_000).await;

    assert_eq!(service.elector().leadership().unwrap().fencing_token(), 1);
    shut_down(service).await.unwrap();
}

/// A client whose clock is `seconds_behind` the `Date` header of DynamoDB's responses.
async fn client_with_clock_behind(seconds_behind: i64, response_delay: Duration) -> LockClient {
    let engine = crate::fixture::table().await;
    let start = tokio::time::Instant::now();
    let client = between(&engine.client(), move |request, store| {
        let response = store.call(request);
        HttpConnectorFuture::new(async move {
            let mut response = response.await?;
            let date = DateTime::from_secs(start.elapsed().as_secs() as i64 + seconds_behind);
            response.headers_mut().insert("date", date.fmt(Format::HttpDate).unwrap());
            tokio::time::sleep(response_delay).await;
            Ok(response)
        })
    });
    LockClient::builder(&client, "locks").share_http_client(true).simulated(1).build().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn rollback_by_a_new_process_with_a_wrong_clock_repeats_nothing() {
    let locks = client_with_clock_behind(86_400, Duration::ZERO).await;
    let log = Log::default();
    let original = Job::every("bill-00000001", MINUTE);
    let edited = Job::cron("bill-00000002", "* * * * *");

    for job in [original.clone(), edited, original] {
        let (_, service) = run_job(&locks, job.at_most_once().derived_name(), log.work());
        sleep(130_000).await;
        shut_down(service).await.unwrap();
    }

    assert_eq!(scheduled_minutes(&log), [1, 2, 3, 4, 5, 6], "{log:?}");
}

#[tokio::test(start_paused = true)]
async fn wrong_host_clock_is_corrected_and_reported() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let (lines, _guard) = Lines::record();
    let locks = client_with_clock_behind(86_400, Duration::ZERO).await;
    let log = Log::default();

    let (_, service) = run_job(&locks, every_minute("minutely"), log.work());
    service.elector().wait_for_leadership().await.unwrap();
    sleep(70_000).await;

    // The host's clock shows 1 January 1970, but the run has DynamoDB's date.
    assert!(log.ids()[0].starts_with("minutely@1970-01-02T00:0"), "{log:?}");
    let clock_error = Scrape::of(&recorder).at(r#"scheduled_job_clock_error_seconds{name="e"}"#);
    assert!((clock_error + 86_400.0).abs() < 2.0, "{clock_error}");
    assert_eq!(lines.text().matches("the clock of this host is wrong").count(), 1, "{}", lines.text());
    shut_down(service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn slow_responses_cause_no_false_clock_warning_and_lose_no_run() {
    for (seconds_behind, warnings) in [(0, 0), (300, 1)] {
        for response_delay in [0, 1_500, 2_200, 3_000].map(millis) {
            let _case = case!(seconds_behind, response_delay);
            let (lines, _guard) = Lines::record();
            let locks = client_with_clock_behind(seconds_behind, response_delay).await;
            let log = Log::default();

            let (_, service) = run_job(&locks, every_minute("j"), log.work());
            sleep(135_000).await;
            shut_down(service).await.unwrap();

            let expected = [1, 2].map(|minute| format!("j@1970-01-01T00:0{}:00Z", seconds_behind / 60 + minute));
            assert_eq!(log.ids(), expected);
            assert_eq!(lines.text().matches("the clock of this host").count(), warnings, "{}", lines.text());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn operator_finds_schedule_on_client_with_default_sort_key() {
    let locks = scheduler().with(|settings| settings.sort_key_name("part").sort_key_value("a")).await;
    let (_, service) = run_job(&locks, every_minute("minutely"), quick);
    sleep(30_000).await;

    let admin = ScheduleAdmin::new(&locks, "e").unwrap();
    assert_eq!(admin.jobs().await.unwrap().len(), 1);
    shut_down(service).await.unwrap();
}

pub(super) struct PanicOnDrop;

impl Drop for PanicOnDrop {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            panic!("a destructor");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn run_whose_destructors_panic_has_failed() {
    let work = |_| {
        let captured = PanicOnDrop;
        async move {
            let _borrowed = &captured;
            work_for(10).await
        }
    };
    let replica = Replica::start(every_minute("minutely"), work).await;

    sleep(130_000).await;

    assert_eq!(past_states(&replica.schedule).await, ["failed", "failed"]);
    shut_down(replica.service).await.unwrap();
}
