//! The metrics and trace events by which an operator follows elections and locks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, LockClient};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use crate::checks::{assert_contains, assert_in_range, assert_lacks, case, is_update};
use crate::fixture::candidate;
use crate::setup::{acquire_and_release, new_elector};
use crate::support::{Lines, at, refusal, sleep, slow, snapshot, trace_everywhere};

const IS_LEADER: &str = "leader_election_master_status{name=e}";

/// For a histogram, `expected` is the number of observations.
#[track_caller]
fn assert_metric(recorder: &PrometheusRecorder, series: &str, expected: f64) {
    let metrics = snapshot(recorder);
    let found = at(&metrics, series);
    assert_eq!(found.to_bits(), expected.to_bits(), "{series} should be {expected}, but is {found} in {metrics:#?}");
}

#[track_caller]
fn assert_logged_once(log: &Lines, message: &str) {
    let text = log.text();
    assert_eq!(text.matches(message).count(), 1, "{message:?} should appear once in: {text}");
}

#[tokio::test(start_paused = true)]
async fn metrics_follow_an_election_from_start_to_end() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().await;
    let elector = new_elector(&locks, "e");
    sleep(1).await;
    assert_metric(&recorder, IS_LEADER, 0.0);

    let leadership = elector.campaign().await.unwrap();
    sleep(11_000).await;
    assert_metric(&recorder, IS_LEADER, 1.0);
    assert_metric(&recorder, "leader_election_fencing_token{name=e}", 1.0);
    assert_metric(&recorder, "leader_election_transitions_total{name=e,to=leader}", 1.0);
    assert_metric(&recorder, "leader_election_acquire_attempts_total{name=e,outcome=acquired}", 1.0);
    assert_metric(&recorder, "leader_election_renew_duration_seconds{name=e}", 4.0);
    assert_metric(&recorder, "leader_election_renewal_margin_seconds{name=e}", 4.0);
    assert_metric(&recorder, "leader_election_requests_total{op=UpdateItem}", 5.0);
    assert_metric(&recorder, "leader_election_requests_total{op=GetItem}", 1.0);

    locks.faults.set(|_| Fault::ServerError);
    leadership.cancelled().await;
    sleep(1).await;
    assert_metric(&recorder, IS_LEADER, 0.0);
    assert_metric(&recorder, "leader_election_terms_ended_total{name=e,reason=deadline}", 1.0);
    assert_metric(&recorder, "leader_election_term_duration_seconds{name=e}", 1.0);
    let failures = at(&snapshot(&recorder), "leader_election_renew_failures_total{kind=unavailable,name=e}");
    assert_in_range("the number of failed renewals", failures, 3.0..);

    locks.faults.set(|_| Fault::Deliver);
    drop(leadership);
    sleep(1_000).await;
    assert_metric(&recorder, "leader_election_release_total{name=e,outcome=released}", 1.0);
    assert_metric(&recorder, "leader_election_drain_seconds{name=e}", 1.0);
}

#[tokio::test(start_paused = true)]
async fn traces_report_changes_once_without_secrets() {
    let (log, _logging) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").advertise("secret-address").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    sleep(60_000).await;

    locks.faults.set(|_| Fault::AccessDenied);
    leadership.cancelled().await;
    drop(leadership);
    sleep(30_000).await;

    assert_logged_once(&log, "elected");
    assert_logged_once(&log, "leadership lost");
    assert_logged_once(&log, "the store fails; retrying");
    assert_contains(log.text(), "leadership{name=e table=locks owner=node-1 token=1}");
    assert_lacks(log.text(), "secret-address");
}

/// A process may exit immediately after a shutdown, and would lose any event that is still queued.
#[tokio::test]
async fn shutdown_waits_until_events_are_logged() {
    let (log, _logging) = Lines::record();
    let engine = Embedded::in_memory().unwrap();
    for round in 0..10 {
        let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();
        let elector = Elector::builder(&locks, format!("e-{round}")).start().unwrap().into_elector();
        elector.wait_for_leadership().await.unwrap();

        elector.shutdown().await;

        assert_contains(log.text(), &format!("stopped name=e-{round}"));
    }
}

#[derive(Clone, Copy, Debug)]
enum Outage {
    WritesDenied,
    EveryOtherRequestDenied,
    ThreeErrorsInTurn,
    LateResponses,
}

impl Outage {
    fn inject(self, faults: &Faults) {
        let errors = [Fault::AccessDenied, Fault::ServerError, Fault::Throttle];
        let mut requests = 0_usize;
        faults.set(move |call| {
            requests += 1;
            match self {
                Self::WritesDenied if is_update(call) => Fault::AccessDenied,
                Self::EveryOtherRequestDenied if requests.is_multiple_of(2) => Fault::AccessDenied,
                Self::WritesDenied | Self::EveryOtherRequestDenied => Fault::Deliver,
                Self::ThreeErrorsInTurn => errors[requests % 3].clone(),
                Self::LateResponses => slow(0, requests as u64 * 377 % 1_000),
            }
        });
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn recurring_store_errors_do_not_flood_the_log() {
    for outage in
        [Outage::WritesDenied, Outage::EveryOtherRequestDenied, Outage::ThreeErrorsInTurn, Outage::LateResponses]
    {
        let _case = case!(outage);
        let (log, _logging) = Lines::record();
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "e").start().unwrap().into_elector();
        elector.wait_for_leadership().await.unwrap();
        log.clear();

        outage.inject(&locks.faults);
        sleep(600_000).await;
        let text = log.text();
        let store_lines = text.lines().filter(|line| line.contains("the store ")).count();
        assert!(store_lines <= 30, "{store_lines} lines about the store in ten minutes:\n{text}");

        // After the outage, the last line about the store must report the recovery.
        locks.faults.set(|_| Fault::Deliver);
        elector.wait_for_leadership().await.unwrap();
        sleep(30_000).await;
        if let Some(last_line) = log.text().lines().rfind(|line| line.contains("the store ")) {
            assert_contains(last_line, "answers again");
        }
        elector.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn elections_in_different_tables_have_separate_metrics() {
    let (log, _logging) = Lines::record();
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().await;
    let other_table = LockClient::embedded(&locks.engine, "others").simulated(2).build().await.unwrap();

    let _leadership = new_elector(&locks, "e").campaign().await.unwrap();
    let _idle_elector = new_elector(&other_table, "e");
    sleep(1).await;

    assert_metric(&recorder, IS_LEADER, 1.0);
    assert_metric(&recorder, "leader_election_master_status{name=e,table=others}", 0.0);
    assert_contains(log.text(), "leadership{name=e table=locks");
}

#[tokio::test(start_paused = true)]
async fn thirty_failing_candidates_do_not_flood_the_log() {
    const CANDIDATES: usize = 30;
    let (log, _logging) = Lines::record();
    let engine = Embedded::in_memory().unwrap();
    let mut requests = 0_u64;
    let faults = Faults::script(move |call| {
        requests += 1;
        match (call.operation.as_str(), requests % 7) {
            ("UpdateItem", 0..3) => Fault::AccessDenied,
            ("GetItem", 3) => Fault::Throttle,
            _ => Fault::Deliver,
        }
    });

    let mut candidates = Vec::new();
    for seed in 1..=CANDIDATES as u64 {
        let locks = candidate().on(&engine).seed(seed).faults(&faults).await;
        candidates.push(Elector::builder(&locks, "e").start().unwrap());
    }
    sleep(600_000).await;

    let text = log.text();
    let line_count = text.lines().count();
    println!("{line_count} lines of {CANDIDATES} candidates in ten minutes");
    assert!((CANDIDATES..=CANDIDATES * 30).contains(&line_count), "{line_count} lines\n{text}");
    drop(candidates);
}

/// The metrics of locks have no label for the key, because a program may use any number of keys.
#[tokio::test(start_paused = true)]
async fn plain_locks_share_metrics_and_trace_changes_once() {
    let (log, _logging) = Lines::record();
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().await;
    let lock = locks.acquire("e").data("secret").await.unwrap();
    acquire_and_release(&locks, "election").await;

    locks.faults.set(|_| Fault::ServerError);
    lock.cancelled().await;
    locks.faults.set(|_| Fault::Deliver);
    lock.release().await.unwrap();
    sleep(1_000).await;

    assert_metric(&recorder, "dynamodb_locks_acquired_total{}", 2.0);
    assert_metric(&recorder, "dynamodb_locks_held{}", 0.0);
    assert_metric(&recorder, "dynamodb_locks_ended_total{reason=deadline}", 1.0);
    assert_metric(&recorder, "dynamodb_locks_ended_total{reason=resigned}", 1.0);
    assert_metric(&recorder, "dynamodb_locks_released_total{outcome=released}", 2.0);
    let failures = at(&snapshot(&recorder), "dynamodb_locks_renew_failures_total{kind=unavailable}");
    assert_in_range("the number of failed renewals", failures, 3.0..);

    assert_logged_once(&log, "the store fails; retrying");
    assert_logged_once(&log, "lock lost");
    assert_logged_once(&log, "the store answers again");
    assert_lacks(log.text(), "secret");
}

#[tokio::test(start_paused = true)]
async fn elections_with_different_sort_keys_have_separate_metrics() {
    let (log, _logging) = Lines::record();
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().with(|settings| settings.sort_key_name("part").sort_key_value("usual")).await;
    let other_elector = Elector::builder(&locks, ("e", "other")).build().unwrap();
    let usual_elector = new_elector(&locks, "e");

    let _other_leadership = other_elector.campaign().await.unwrap();
    let _usual_leadership = usual_elector.campaign().await.unwrap();
    sleep(1_000).await;

    for name in ["e/other", "e"] {
        assert_metric(&recorder, &format!("leader_election_master_status{{name={name}}}"), 1.0);
        assert_contains(log.text(), &format!("leadership{{name={name} "));
    }
}

/// Makes a chosen number of the next calls of `maybe_panic` panic.
#[derive(Clone, Default)]
struct PanicTrigger(Arc<AtomicU32>);

/// More panics than any test can use up.
const EVERY_CALL: u32 = u32::MAX;

impl PanicTrigger {
    fn arm(&self, count: u32) {
        self.0.store(count, Ordering::SeqCst);
    }

    fn maybe_panic(&self) {
        let was_armed = self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok();
        if was_armed {
            panic!("injected panic in telemetry");
        }
    }
}

struct PanickingRecorder {
    inner: PrometheusRecorder,
    panics: PanicTrigger,
}

impl Recorder for PanickingRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.panics.maybe_panic();
        self.inner.register_counter(key, metadata)
    }
    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.panics.maybe_panic();
        self.inner.register_gauge(key, metadata)
    }
    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.panics.maybe_panic();
        self.inner.register_histogram(key, metadata)
    }
}

/// If a panic of the recorder ended the telemetry thread, the metrics would show a former leader as leading forever.
#[tokio::test(start_paused = true)]
async fn panicking_recorder_loses_no_later_events() {
    let panics = PanicTrigger::default();
    let recorder = PanickingRecorder { inner: PrometheusBuilder::new().build_recorder(), panics: panics.clone() };
    let _recording = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().await;
    let elector = new_elector(&locks, "e");
    sleep(100).await;

    // The recorder panics in its first calls after each election and resignation, including the call for `IS_LEADER`.
    for panic_count in 1..=8 {
        let _case = case!(panic_count);
        let leadership = elector.campaign().await.unwrap();
        panics.arm(panic_count);
        sleep(3_000).await;
        leadership.resign().await;
        panics.arm(panic_count);
        sleep(3_000).await;

        panics.arm(0);
        elector.pause().await;
        elector.resume();
        sleep(1).await;
        assert_metric(&recorder.inner, IS_LEADER, 0.0);
    }

    let health = elector.health();
    assert!(health.is_recording, "{health:?}");
    assert!(health.warnings.is_empty(), "{health:?}");
    assert_in_range("the number of lost events", health.events_lost, 9..);
    assert_metric(&recorder.inner, "leader_election_events_dropped_total{}", health.events_lost as f64);

    let leadership = elector.campaign().await.unwrap();
    sleep(1).await;
    assert_metric(&recorder.inner, IS_LEADER, 1.0);

    // While every call of the recorder panics, the gauge is stale and the elector's health has a warning.
    panics.arm(EVERY_CALL);
    leadership.resign().await;
    sleep(1_000).await;
    let health = elector.health();
    assert!(!health.is_recording, "{health:?}");
    assert_contains(&health.warnings[0], "panicked");
    assert!(health.is_live, "broken telemetry must not restart the process");
    assert_metric(&recorder.inner, IS_LEADER, 1.0);

    // When the recorder works again, the next event corrects the gauge.
    panics.arm(0);
    elector.pause().await;
    sleep(1).await;
    assert_metric(&recorder.inner, IS_LEADER, 0.0);
    assert!(elector.health().is_recording, "{:?}", elector.health());
}

#[derive(Clone, Default)]
struct PanickingSubscriber {
    panics: PanicTrigger,
    event_count: Arc<AtomicU32>,
}

impl tracing::Subscriber for PanickingSubscriber {
    fn register_callsite(&self, _: &'static tracing::Metadata<'static>) -> tracing::subscriber::Interest {
        tracing::subscriber::Interest::sometimes()
    }
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target().starts_with("dynamo_elector")
    }
    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        self.panics.maybe_panic();
        tracing::span::Id::from_u64(1)
    }
    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn event(&self, _: &tracing::Event<'_>) {
        self.panics.maybe_panic();
        self.event_count.fetch_add(1, Ordering::SeqCst);
    }
    fn enter(&self, _: &tracing::span::Id) {
        self.panics.maybe_panic();
    }
    fn exit(&self, _: &tracing::span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn panicking_subscriber_loses_no_later_events() {
    trace_everywhere();
    let subscriber = PanickingSubscriber::default();
    let _logging = tracing::subscriber::set_default(subscriber.clone());
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);

    for panic_count in [1, 2, EVERY_CALL] {
        let _case = case!(panic_count);
        // Each round has a new table, because a second term would write the election's history. Recording those
        // requests does not call the panicking subscriber, so it would succeed and make `is_recording` true again.
        let locks = candidate().await;
        let elector = new_elector(&locks, "e");

        subscriber.panics.arm(panic_count);
        let leadership = elector.campaign().await.unwrap();
        sleep(1).await;
        assert_ne!(elector.health().events_lost, 0);
        assert_eq!(elector.health().is_recording, panic_count != EVERY_CALL);

        subscriber.panics.arm(0);
        subscriber.event_count.store(0, Ordering::SeqCst);
        leadership.resign().await;
        sleep(1).await;
        assert_in_range("the events of the demotion and release", subscriber.event_count.load(Ordering::SeqCst), 2..);
        assert!(elector.health().is_recording);
    }

    assert_metric(&recorder, "leader_election_transitions_total{name=e,to=leader}", 3.0);
}

/// Warnings about the store are rate-limited, so a brief failure can suppress the warning about the outage after it.
#[tokio::test(start_paused = true)]
async fn log_of_lost_lease_names_latest_store_error() {
    let (log, _logging) = Lines::record();
    let locks = candidate().await;
    let elector = new_elector(&locks, "e");
    let _leadership = elector.campaign().await.unwrap();
    let _lock = locks.acquire("k").await.unwrap();

    for (cause, length_ms) in [("a brief failure", 4_000), ("an outage", 12_000)] {
        locks.faults.set(move |_| refusal("AccessDeniedException", cause));
        sleep(length_ms).await;
        locks.faults.set(|_| Fault::Deliver);
        sleep(5_000).await;
    }

    let text = log.text();
    for loss in ["leadership lost", "lock lost"] {
        let line = text.lines().find(|line| line.contains(loss)).expect(&text);
        assert_contains(line, "an outage");
    }
}
