//! The metrics and log of scheduled jobs. Simulated time starts in 1970, so a timestamp is the test's age in seconds.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use dynamo_elector::Elector;
use dynamo_elector::schedule::{Job, Overlap, Run, Schedule};
use dynamo_elector::testing::Fault;

use super::scrape::{Scrape, recorder};
use crate::checks::{assert_contains, assert_in_range, assert_lacks, case};
use crate::fixture::scheduler;
use crate::schedule::run_job;
use crate::support::{Lines, key_of, refusal, sleep, slow, within};

const SECOND: Duration = Duration::from_secs(1);

fn tick() -> Job {
    Job::every("tick", SECOND * 10).at_most_once()
}

/// Checks metrics of the job `tick`. A row has the name after `scheduled_job_`, a further label or "", and the value.
#[track_caller]
fn assert_values(scrape: &Scrape, expected: &[(&str, &str, f64)]) {
    for (metric, label, value) in expected {
        let mut labels = vec![r#"job_name="tick""#, r#"name="e""#, *label];
        labels.retain(|label| !label.is_empty());
        labels.sort_unstable();
        let found = scrape.at(&format!("scheduled_job_{metric}{{{}}}", labels.join(",")));
        assert!((found - value).abs() < 0.2, "{metric} {label} is {found}, not {value}: {}", scrape.text);
    }
}

#[tokio::test(start_paused = true)]
async fn job_metrics_match_its_runs() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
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
    let expected = [
        ("runs_total", r#"outcome="succeeded""#, 1.0),
        ("runs_total", r#"outcome="failed""#, 1.0),
        ("last_success_timestamp_seconds", "", 11.0),
        ("consecutive_failures", "", 1.0),
        ("next_run_timestamp_seconds", "", 30.0),
    ];
    assert_values(&Scrape::of(&recorder), &expected);

    sleep(30_000).await;
    let expected = [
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
    ];
    assert_values(&Scrape::of(&recorder), &expected);

    schedule.admin().pause("tick", "ops", "").await.unwrap();
    sleep(60_000).await;
    let paused = Scrape::of(&recorder);
    assert_values(&paused, &[("next_run_timestamp_seconds", "", 0.0), ("missed_total", r#"reason="paused""#, 0.0)]);

    schedule.admin().resume("tick").await.unwrap();
    sleep(10_000).await;
    let resumed = Scrape::of(&recorder);
    let missed = resumed.at(r#"scheduled_job_missed_total{job_name="tick",name="e",reason="paused"}"#);
    let next_run = resumed.at(r#"scheduled_job_next_run_timestamp_seconds{job_name="tick",name="e"}"#);
    assert_in_range("runs missed during the pause", missed, 5.0..);
    assert_in_range("time of the next run", next_run, 120.0..);
    within(60_000, service.shutdown()).await.unwrap();
}

/// A new process leads after an outage, and reads the results of earlier runs from the job's record.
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
    let _installed = metrics::set_default_local_recorder(&recorder);
    let (_, service) = run_job(&two, tick(), async |_| std::future::pending().await);
    service.elector().wait_for_leadership().await.unwrap();
    sleep(1_000).await;

    let scrape = Scrape::of(&recorder);
    let expected = [
        ("last_success_timestamp_seconds", "", 10.0),
        ("consecutive_failures", "", 2.0),
        ("next_run_timestamp_seconds", "", 100.0),
        ("missed_total", r#"reason="late""#, 5.0),
        ("lateness_seconds_count", "", 1.0),
    ];
    assert_values(&scrape, &expected);
    let late = scrape.at(r#"scheduled_job_lateness_seconds_sum{job_name="tick",name="e"}"#);
    assert_in_range("lateness in seconds", late, 5.0..10.0);
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn interrupted_run_has_no_duration() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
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

#[track_caller]
fn assert_times_logged(lines: &Lines, message: &str, times: RangeInclusive<usize>) {
    let log = lines.text();
    let _case = case!(log);
    assert_in_range(message, log.matches(message).count(), times);
}

#[tokio::test(start_paused = true)]
async fn job_that_runs_every_second_does_not_flood_the_log() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let job = Job::every("tick", SECOND).at_most_once();
    let (_, service) = run_job(&locks, job, async |run: Run| {
        // About every third run lasts until the next run is due.
        if ["0Z", "3Z", "6Z", "9Z"].iter().any(|end| run.id().ends_with(end)) {
            sleep(1_500).await;
        }
        Err("a failure".into())
    });

    sleep(180_000).await;
    within(60_000, service.shutdown()).await.unwrap();

    assert_times_logged(&lines, "run ended without success", 3..=4);
    assert_times_logged(&lines, "occurrences missed", 3..=4);
    assert!(lines.text().lines().count() < 20, "{}", lines.text());
}

#[tokio::test(start_paused = true)]
async fn job_that_fails_every_second_with_retries_does_not_flood_the_log() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let job = Job::every("tick", SECOND).at_most_once().retry(2, SECOND / 10);
    let (_, service) = run_job(&locks, job, async |_| Err("a failure".into()));

    sleep(180_000).await;
    within(60_000, service.shutdown()).await.unwrap();

    assert_times_logged(&lines, "run failed; it is tried again", 3..=4);
    assert_times_logged(&lines, "run ended without success", 3..=4);
    assert!(lines.text().lines().count() < 20, "{}", lines.text());
}

/// The last attempt may fail within the minute in which the warning about a retry was logged, or after it.
#[tokio::test(start_paused = true)]
async fn log_ends_with_the_failure_of_the_last_attempt() {
    for (retries, first_backoff) in [(1, SECOND), (2, SECOND * 10), (3, SECOND * 15), (1, SECOND * 70)] {
        let _case = case!(retries, first_backoff);
        let (lines, _guard) = Lines::record();
        let locks = scheduler().await;
        let job = Job::once("tick", UNIX_EPOCH + SECOND).at_most_once().retry(retries, first_backoff);
        let (_, service) = run_job(&locks, job, async |run: Run| Err(format!("failure {}", run.attempt()).into()));

        sleep(120_000).await;
        within(60_000, service.shutdown()).await.unwrap();

        let text = lines.text();
        let last_line = text.lines().rfind(|line| line.contains("job=tick")).unwrap();
        assert_contains(last_line, "run ended without success");
        assert_contains(last_line, &format!("failure {}", retries + 1));
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_run_logs_no_warning() {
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
    assert_contains(warnings[0], "it is tried again");
    assert_contains(warnings[0], "failure 1");
    assert_contains(warnings[1], "run ended without success");
    assert_contains(warnings[1], "failure 2");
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
    let job_lines: Vec<&str> = text.lines().filter(|line| line.contains("job=tick")).collect();
    assert_eq!(job_lines.len(), 1, "{text}");
    assert_contains(job_lines[0], "run interrupted; it is tried again");
    within(60_000, second.shutdown()).await.unwrap();
}

/// The term ends while the write that starts the run is in flight.
#[tokio::test(start_paused = true)]
async fn unstarted_run_is_not_logged_as_retried() {
    let locks = scheduler().await;
    let (_, service) = run_job(&locks, tick(), async |_| panic!("the run must not begin"));
    sleep(9_000).await;

    let (lines, _guard) = Lines::record();
    locks.faults.set(|call| if key_of(call).contains("tick") { slow(0, 800) } else { Fault::Deliver });
    sleep(1_200).await;
    within(60_000, service.shutdown()).await.unwrap();

    let text = lines.text();
    assert_contains(&text, "run has not started");
    assert_lacks(&text, "tried again");
}

#[tokio::test(start_paused = true)]
async fn store_failures_of_job_are_counted_and_logged_once() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let (_, service) = run_job(&locks, tick(), async |_| Ok(()));
    sleep(5_000).await;

    locks.faults.set(|call| {
        if call.body.contains("#job#") { refusal("AccessDeniedException", "injected cause") } else { Fault::Deliver }
    });
    sleep(20_000).await;
    locks.faults.set(|_| Fault::Deliver);
    sleep(10_000).await;

    let failures = Scrape::of(&recorder)
        .at(r#"scheduled_job_store_failures_total{job_name="tick",kind="access_denied",name="e"}"#);
    assert_in_range("denied requests", failures, 5.0..=20.0);
    assert_times_logged(&lines, "the record of a job can't be used; retrying", 1..=1);
    assert_times_logged(&lines, "the record of the job can be used again", 1..=1);
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn server_error_is_not_blamed_on_the_record_of_the_job() {
    let (lines, _guard) = Lines::record();
    let locks = scheduler().await;
    let (_, _service) = run_job(&locks, tick(), async |_| Ok(()));
    sleep(5_000).await;

    locks.faults.set(|call| if call.body.contains("#job#") { Fault::ServerError } else { Fault::Deliver });
    sleep(20_000).await;

    assert_times_logged(&lines, "can't be used", 0..=0);
    assert_times_logged(&lines, "a request for the record of a job failed; retrying", 1..=1);
}

#[tokio::test(start_paused = true)]
async fn removed_job_is_neither_due_nor_failing() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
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
async fn outage_logs_one_warning_for_all_jobs_and_no_missed_drain_deadline() {
    #[derive(Debug, PartialEq)]
    enum TermEnd {
        Deadline,
        Shutdown,
    }

    for term_end in [TermEnd::Deadline, TermEnd::Shutdown] {
        let _case = case!(term_end);
        let (lines, _guard) = Lines::record();
        let locks = scheduler().await;
        let elector = Elector::builder(&locks, "e").drain_timeout(SECOND).build().unwrap();
        let mut schedule = Schedule::builder(&elector);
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
        locks.faults.set(|_| Fault::LoseRequest);
        if term_end == TermEnd::Deadline {
            sleep(20_000).await;
        }
        within(60_000, service.shutdown()).await.unwrap();

        assert_times_logged(&lines, "drain deadline", 0..=0);
        assert_times_logged(&lines, "lost lease ran out", 0..=0);
        assert_times_logged(&lines, "a request for the record of a job failed; retrying", 1..=1);
    }
}
