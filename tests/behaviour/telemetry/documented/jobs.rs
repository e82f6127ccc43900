//! Metrics and log of scheduled jobs, from runs in simulated time. It begins in 1970, so times are small numbers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::schedule::{Job, Overlap, Run};
use dynamo_elector::testing::Fault;

use super::scrape::{Scrape, recorder};
use crate::fixture::scheduler;
use crate::schedule::run_job;
use crate::support::{Lines, key_of, refusal, sleep, slow, within};

const SECOND: Duration = Duration::from_secs(1);

fn tick() -> Job {
    Job::every("tick", SECOND * 10).at_most_once()
}

/// The value of a metric of the job `tick`. `label` is one of its own, with a comma, or nothing.
#[track_caller]
fn assert_values(scrape: &Scrape, expected: &[(&str, &str, f64)]) {
    for (metric, label, value) in expected {
        let mut labels = vec![r#"job_name="tick""#, r#"name="e""#];
        labels.extend([*label].iter().filter(|label| !label.is_empty()));
        labels.sort_unstable();
        let found = scrape.at(&format!("scheduled_job_{metric}{{{}}}", labels.join(",")));
        assert!((found - value).abs() < 0.2, "{metric} {label} is {found}, not {value}: {}", scrape.text);
    }
}

#[tokio::test(start_paused = true)]
async fn job_metrics_match_its_runs() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let locks = scheduler().await;
    // The second run fails, and the third one lasts until the fourth is due.
    let (schedule, service) = run_job(&locks, tick(), async |run: Run| match run.id() {
        "tick@1970-01-01T00:00:20Z" => Err("a failure".into()),
        "tick@1970-01-01T00:00:30Z" => {
            sleep(15_000).await;
            Ok(())
        }
        _ => {
            sleep(1_000).await;
            Ok(())
        }
    });
    sleep(25_000).await;
    assert_values(
        &Scrape::of(&recorder),
        &[
            ("runs_total", r#"outcome="succeeded""#, 1.0),
            ("runs_total", r#"outcome="failed""#, 1.0),
            ("last_success_timestamp_seconds", "", 11.0),
            ("consecutive_failures", "", 1.0),
            ("next_run_timestamp_seconds", "", 30.0),
        ],
    );
    sleep(30_000).await;
    assert_values(
        &Scrape::of(&recorder),
        &[
            ("runs_total", r#"outcome="succeeded""#, 3.0),
            ("runs_total", r#"outcome="failed""#, 1.0),
            ("runs_total", r#"outcome="interrupted""#, 0.0),
            ("missed_total", r#"reason="overlap""#, 1.0),
            ("missed_total", r#"reason="late""#, 0.0),
            ("lateness_seconds_count", "", 4.0),
            ("lateness_seconds_sum", "", 0.0),
            ("run_duration_seconds_count", "", 4.0),
            ("run_duration_seconds_sum", "", 17.0),
            ("last_success_timestamp_seconds", "", 51.0),
            ("consecutive_failures", "", 0.0),
            ("next_run_timestamp_seconds", "", 60.0),
        ],
    );

    schedule.admin().pause("tick", "ops", "").await.unwrap();
    sleep(60_000).await;
    let paused = Scrape::of(&recorder);
    assert_values(&paused, &[("next_run_timestamp_seconds", "", 0.0), ("missed_total", r#"reason="paused""#, 0.0)]);
    schedule.admin().resume("tick").await.unwrap();
    sleep(10_000).await;
    let resumed = Scrape::of(&recorder);
    assert!(resumed.at(r#"scheduled_job_missed_total{job_name="tick",name="e",reason="paused"}"#) >= 5.0);
    assert!(resumed.at(r#"scheduled_job_next_run_timestamp_seconds{job_name="tick",name="e"}"#) >= 120.0);
    within(60_000, service.shutdown()).await.unwrap();
}

/// A new process leads after an outage. What the job did before is in its record.
#[tokio::test(start_paused = true)]
async fn new_leader_reports_late_runs_and_history_of_job() {
    let [one, two] = scheduler().pair().await;
    let does_fail = Arc::new(AtomicBool::new(false));
    let fails = Arc::clone(&does_fail);
    let work = move |_| {
        let fails = fails.load(Ordering::SeqCst);
        async move { if fails { Err("a failure".into()) } else { Ok(()) } }
    };
    let (_, service) = run_job(&one, tick(), work);
    sleep(15_000).await;
    does_fail.store(true, Ordering::SeqCst);
    sleep(20_000).await;
    within(60_000, service.shutdown()).await.unwrap();
    sleep(60_000).await;

    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let (_, service) = run_job(&two, tick(), async |_| std::future::pending().await);
    service.elector().wait_for_leadership().await.unwrap();
    sleep(1_000).await;
    let scrape = Scrape::of(&recorder);
    assert_values(
        &scrape,
        &[
            ("last_success_timestamp_seconds", "", 10.0),
            ("consecutive_failures", "", 2.0),
            ("next_run_timestamp_seconds", "", 100.0),
            ("missed_total", r#"reason="late""#, 5.0),
            ("lateness_seconds_count", "", 1.0),
        ],
    );
    let late = scrape.at(r#"scheduled_job_lateness_seconds_sum{job_name="tick",name="e"}"#);
    assert!((5.0..10.0).contains(&late), "{late}");
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn interrupted_run_has_no_duration() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let [one, two] = scheduler().pair().await;
    let (_, first) = run_job(&one, tick(), async |_| std::future::pending().await);
    first.elector().wait_for_leadership().await.unwrap();
    let (_, second) = run_job(&two, tick(), async |_| Ok(()));
    sleep(12_000).await;
    one.fail_keeper();
    sleep(30_000).await;
    let scrape = Scrape::of(&recorder);
    assert_values(&scrape, &[("runs_total", r#"outcome="interrupted""#, 1.0), ("run_duration_seconds_sum", "", 0.0)]);
    within(60_000, second.shutdown()).await.unwrap();
}

/// Counts how often the text is in the log of the usual level.
fn logged(lines: &Lines, text: &str) -> usize {
    lines.text().matches(text).count()
}

#[tokio::test(start_paused = true)]
async fn job_of_each_second_does_not_flood_the_log() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let job = Job::every("tick", SECOND).at_most_once();
    let (_, service) = run_job(&locks, job, async |run: Run| {
        // Each third run lasts until the next one is due.
        if ["0Z", "3Z", "6Z", "9Z"].iter().any(|end| run.id().ends_with(end)) {
            sleep(1_500).await;
        }
        Err("a failure".into())
    });
    sleep(180_000).await;
    within(60_000, service.shutdown()).await.unwrap();
    assert!((3..=4).contains(&logged(&lines, "run ended without success")), "{}", lines.text());
    assert!((3..=4).contains(&logged(&lines, "occurrences left out")), "{}", lines.text());
    assert!(lines.text().lines().count() < 20, "{}", lines.text());
}

#[tokio::test(start_paused = true)]
async fn run_that_was_told_to_stop_is_no_warning() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let (_, service) = run_job(&locks, tick().overlap(Overlap::Cancel), async |run: Run| {
        run.cancelled().await;
        Err("stopped".into())
    });
    sleep(1).await;
    lines.clear();
    sleep(45_000).await;
    assert_eq!(lines.text(), "");
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn failed_attempts_are_logged_with_their_cause() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let job = Job::every("tick", SECOND * 3_600).at_most_once().retry(1, SECOND * 120);
    let (_, service) = run_job(&locks, job, async |run: Run| Err(format!("failure {}", run.attempt()).into()));
    sleep(3_800_000).await;
    within(60_000, service.shutdown()).await.unwrap();
    let text = lines.text();
    let warnings: Vec<&str> = text.lines().filter(|line| line.contains("job=tick")).collect();
    assert_eq!(warnings.len(), 2, "{text}");
    assert!(warnings[0].contains("it is tried again") && warnings[0].contains("failure 1"), "{text}");
    assert!(warnings[1].contains("run ended without success") && warnings[1].contains("failure 2"), "{text}");
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn repeated_run_of_crashed_leader_is_no_warning() {
    let [one, two] = scheduler().pair().await;
    let job = || Job::every("tick", SECOND * 3_600).at_least_once();
    let (_, first) = run_job(&one, job(), async |_| std::future::pending().await);
    first.elector().wait_for_leadership().await.unwrap();
    let (_, second) = run_job(&two, job(), async |_| Ok(()));
    sleep(3_605_000).await;
    let (lines, _guard) = Lines::record();
    one.fail_keeper();
    sleep(30_000).await;
    let text = lines.text();
    let of_job: Vec<&str> = text.lines().filter(|line| line.contains("job=tick")).collect();
    assert!(of_job.len() == 1 && of_job[0].contains("run interrupted; it is tried again"), "{text}");
    within(60_000, second.shutdown()).await.unwrap();
}

/// The term ends while the write that starts the run is in flight.
#[tokio::test(start_paused = true)]
async fn run_that_has_not_begun_is_not_said_to_be_repeated() {
    let locks = scheduler().await;
    let (_, service) = run_job(&locks, tick(), async |_| panic!("the run must not begin"));
    sleep(9_000).await;
    let (lines, _guard) = Lines::record();
    locks.faults.set(|call| if key_of(call).contains("tick") { slow(0, 800) } else { Fault::Deliver });
    sleep(1_200).await;
    within(60_000, service.shutdown()).await.unwrap();
    let text = lines.text();
    assert!(text.contains("run has not started") && !text.contains("tried again"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn store_failures_of_job_are_counted_and_logged_once() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let (_, service) = run_job(&locks, tick(), async |_| Ok(()));
    sleep(5_000).await;
    locks.faults.set(|call| match call.body.contains("#job#") {
        true => refusal("AccessDeniedException", "injected cause"),
        false => dynamo_elector::testing::Fault::Deliver,
    });
    sleep(20_000).await;
    locks.faults.set(|_| dynamo_elector::testing::Fault::Deliver);
    sleep(10_000).await;
    let failures = Scrape::of(&recorder)
        .at(r#"scheduled_job_store_failures_total{job_name="tick",kind="access_denied",name="e"}"#);
    assert!((5.0..=20.0).contains(&failures), "{failures}");
    assert_eq!(logged(&lines, "the record of a job can't be used; retrying"), 1, "{}", lines.text());
    assert_eq!(logged(&lines, "the record of the job can be used again"), 1, "{}", lines.text());
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn removed_job_is_neither_due_nor_failing() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let locks = scheduler().await;
    let (schedule, _service) = run_job(&locks, tick(), async |_| {
        sleep(5_000).await;
        Err("a failure".into())
    });
    let gauges = |next, failures| [("next_run_timestamp_seconds", "", next), ("consecutive_failures", "", failures)];
    sleep(22_000).await;
    assert_values(&Scrape::of(&recorder), &gauges(30.0, 1.0));
    schedule.remove_job("tick");
    sleep(10_000).await;
    assert_values(&Scrape::of(&recorder), &gauges(0.0, 0.0));
}

#[tokio::test(start_paused = true)]
async fn outage_is_one_warning_for_all_jobs_and_blames_no_run_that_has_stopped() {
    for is_shutdown in [false, true] {
        let (lines, _guard) = Lines::record();
        let locks = scheduler().await;
        let elector = dynamo_elector::Elector::builder(&locks, "e").drain_timeout(SECOND).build().unwrap();
        let mut schedule = dynamo_elector::schedule::Schedule::builder(&elector);
        for name in ["a", "b", "c"] {
            schedule = schedule.job(Job::every(name, SECOND).at_most_once(), async |run: Run| {
                run.cancelled().await;
                Err("stopped".into())
            });
        }
        let service = schedule.build().unwrap().start().unwrap();
        sleep(1_500).await;

        locks.faults.set(|_| refusal("ThrottlingException", "injected cause"));
        sleep(3_000).await;
        locks.faults.set(|_| dynamo_elector::testing::Fault::LoseRequest);
        if !is_shutdown {
            sleep(20_000).await;
        }
        within(60_000, service.shutdown()).await.unwrap();
        assert_eq!(logged(&lines, "drain deadline"), 0, "{}", lines.text());
        assert_eq!(logged(&lines, "the record of a job can't be used"), 1, "{}", lines.text());
    }
}
