//! What an operator sees: metrics by their names, and trace events.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dynamo_elector::testing::{Call, Fault, Faults};
use dynamo_elector::{Elector, Embedded, LockClient};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use crate::fixture::candidate;
use crate::support::{Lines, at, sleep, snapshot, trace_everywhere};

#[tokio::test(start_paused = true)]
async fn metrics_follow_an_election_from_start_to_end() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    tokio::time::sleep(Duration::from_millis(1)).await;
    let zero = snapshot(&recorder);
    assert_eq!(
        at(&zero, "leader_election_master_status{name=e}").to_bits(),
        0.0_f64.to_bits(),
        "recorded from the start: {zero:?}"
    );

    let leadership = elector.campaign().await.unwrap();
    tokio::time::sleep(Duration::from_secs(11)).await;
    let leads = snapshot(&recorder);
    for (key, value) in [
        ("leader_election_master_status{name=e}", 1.0),
        ("leader_election_fencing_token{name=e}", 1.0),
        ("leader_election_transitions_total{name=e,to=leader}", 1.0),
        ("leader_election_acquire_attempts_total{name=e,outcome=acquired}", 1.0),
        ("leader_election_renew_duration_seconds{name=e}", 4.0),
        ("leader_election_renewal_margin_seconds{name=e}", 4.0),
        ("leader_election_requests_total{op=UpdateItem}", 5.0),
        ("leader_election_requests_total{op=GetItem}", 1.0),
    ] {
        assert!(
            (at(&leads, key) - value).abs() < 1e-9,
            "{key} is {}, {value} expected, in {leads:#?}",
            at(&leads, key)
        );
    }

    locks.faults.set(|_| Fault::ServerError);
    leadership.cancelled().await;
    tokio::time::sleep(Duration::from_millis(1)).await;
    let lost = snapshot(&recorder);
    assert!(at(&lost, "leader_election_master_status{name=e}").abs() < 1e-9, "{lost:#?}");
    assert!((at(&lost, "leader_election_terms_ended_total{name=e,reason=deadline}") - 1.0).abs() < 1e-9, "{lost:#?}");
    assert!(at(&lost, "leader_election_renew_failures_total{kind=unavailable,name=e}") >= 3.0, "{lost:#?}");
    assert!((at(&lost, "leader_election_term_duration_seconds{name=e}") - 1.0).abs() < 1e-9, "{lost:#?}");

    locks.faults.set(|_| Fault::Deliver);
    drop(leadership);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let released = snapshot(&recorder);
    assert!(
        (at(&released, "leader_election_release_total{name=e,outcome=released}") - 1.0).abs() < 1e-9,
        "{released:#?}"
    );
    assert!((at(&released, "leader_election_drain_seconds{name=e}") - 1.0).abs() < 1e-9, "{released:#?}");
}

#[tokio::test(start_paused = true)]
async fn traces_report_changes_once_without_secrets() {
    let (lines, _guard) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").advertise("secret-address").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    locks.faults.set(|_| Fault::AccessDenied);
    leadership.cancelled().await;
    drop(leadership);
    tokio::time::sleep(Duration::from_secs(30)).await;
    let text = lines.text();
    let times = |what: &str| text.matches(what).count();
    assert_eq!(times("elected"), 1, "{text}");
    assert_eq!(times("leadership lost"), 1, "{text}");
    assert_eq!(times("the store fails; retrying"), 1, "only changes of state are logged: {text}");
    assert!(text.contains("leadership{name=e table=locks owner=node-1 token=1}"), "one span per term: {text}");
    assert_eq!(times("secret-address"), 0, "{text}");
}

/// The process may end right after a shutdown, so its events must have been logged by then.
#[tokio::test]
async fn shutdown_waits_until_events_are_logged() {
    let (lines, _guard) = Lines::record();
    let engine = Embedded::in_memory().unwrap();
    for round in 0..10 {
        let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();
        let elector = Elector::builder(&locks, format!("e-{round}")).start().unwrap().into_elector();
        elector.wait_for_leadership().await.unwrap();
        elector.shutdown().await;
        assert!(lines.text().contains(&format!("stopped name=e-{round}")), "round {round}");
    }
}

/// With ten minutes of errors there are a few lines a minute, and the last one reports the current state.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn recurring_store_errors_do_not_flood_the_log() {
    type Script = fn(u64, &Call) -> Fault;
    let scripts: [(&str, Script); 4] = [
        ("writes denied", |_, call| if call.operation == "UpdateItem" { Fault::AccessDenied } else { Fault::Deliver }),
        ("every other request denied", |at, _| if at % 2 == 0 { Fault::AccessDenied } else { Fault::Deliver }),
        ("three failures in turn", |at, _| match at % 3 {
            0 => Fault::AccessDenied,
            1 => Fault::ServerError,
            _ => Fault::Throttle,
        }),
        ("responses late by up to a second", |at, _| crate::support::slow(0, at * 377 % 1_000)),
    ];
    for (what, script) in scripts {
        let (lines, _guard) = Lines::record();
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "e").start().unwrap().into_elector();
        elector.wait_for_leadership().await.unwrap();
        lines.clear();
        let mut at = 0;
        locks.faults.set(move |call| {
            at += 1;
            script(at, call)
        });
        tokio::time::sleep(Duration::from_secs(600)).await;
        let text = lines.text();
        let store_lines = text.lines().filter(|line| line.contains("the store ")).count();
        assert!(store_lines <= 30, "{what}: {store_lines} lines\n{text}");
        locks.faults.set(|_| Fault::Deliver);
        elector.wait_for_leadership().await.unwrap();
        tokio::time::sleep(Duration::from_secs(30)).await;
        let text = lines.text();
        let last = text.lines().rfind(|line| line.contains("the store "));
        assert!(last.is_none_or(|line| line.contains("answers again")), "{what}: {last:?}");
        elector.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn elections_in_different_tables_have_separate_metrics() {
    let (lines, _traced) = Lines::record();
    let recorder = PrometheusBuilder::new().build_recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let here = candidate().await;
    let there = LockClient::embedded(&here.engine, "others").simulated(2).build().await.unwrap();
    let leads = Elector::builder(&here, "e").build().unwrap().campaign().await.unwrap();
    let other = Elector::builder(&there, "e").build().unwrap();
    tokio::time::sleep(Duration::from_millis(1)).await;
    let metrics = snapshot(&recorder);
    assert_eq!(at(&metrics, "leader_election_master_status{name=e}").to_bits(), 1.0_f64.to_bits());
    assert_eq!(at(&metrics, "leader_election_master_status{name=e,table=others}").to_bits(), 0.0_f64.to_bits());
    assert!(lines.text().contains("leadership{name=e table=locks"), "{}", lines.text());
    drop((leads, other));
}

/// Each of many candidates logs as much as a single one does.
#[tokio::test(start_paused = true)]
async fn thirty_failing_candidates_do_not_flood_the_log() {
    const CANDIDATES: usize = 30;
    let (lines, _guard) = Lines::record();
    let engine = Embedded::in_memory().unwrap();
    let mut at = 0_u64;
    let faults = Faults::script(move |call| {
        at += 1;
        match (call.operation.as_str(), at % 7) {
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
    tokio::time::sleep(Duration::from_secs(600)).await;
    let text = lines.text();
    let line_count = text.lines().count();
    println!("{line_count} lines of {CANDIDATES} candidates in ten minutes");
    assert!((CANDIDATES..=CANDIDATES * 30).contains(&line_count), "{line_count} lines\n{text}");
    drop(candidates);
}

/// Plain locks have their own trace events but share metrics, because there may be any number of keys.
#[tokio::test(start_paused = true)]
async fn plain_locks_share_metrics_and_trace_changes_once() {
    let (lines, _traced) = Lines::record();
    let recorder = PrometheusBuilder::new().build_recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().await;
    let lock = locks.acquire("e").data("secret").await.unwrap();
    let other = locks.acquire("election").await.unwrap();
    other.release().await.unwrap();
    locks.faults.set(|_| Fault::ServerError);
    lock.cancelled().await;
    locks.faults.set(|_| Fault::Deliver);
    lock.release().await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let counted = snapshot(&recorder);
    for (name, value) in [
        ("dynamodb_locks_acquired_total{}", 2.0),
        ("dynamodb_locks_held{}", 0.0),
        ("dynamodb_locks_ended_total{reason=deadline}", 1.0),
        ("dynamodb_locks_ended_total{reason=resigned}", 1.0),
        ("dynamodb_locks_released_total{outcome=released}", 2.0),
    ] {
        assert!((at(&counted, name) - value).abs() < 1e-9, "{name} in {counted:#?}");
    }
    assert!(at(&counted, "dynamodb_locks_renew_failures_total{kind=unavailable}") >= 3.0, "{counted:#?}");
    let text = lines.text();
    let times = |what: &str| text.matches(what).count();
    assert_eq!(times("the store fails; retrying"), 1, "only changes of state are logged: {text}");
    assert_eq!((times("lock lost"), times("the store answers again"), times("secret")), (1, 1, 0), "{text}");
}

/// Two elections share a partition key. Their metrics must be separate.
#[tokio::test(start_paused = true)]
async fn elections_with_different_sort_keys_have_separate_metrics() {
    let (lines, _traced) = Lines::record();
    let recorder = PrometheusBuilder::new().build_recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().with(|settings| settings.sort_key_name("part").sort_key_value("usual")).await;
    let other = Elector::builder(&locks, ("e", "other")).build().unwrap();
    let default_part = Elector::builder(&locks, "e").build().unwrap();
    let (_one, _two) = (other.campaign().await.unwrap(), default_part.campaign().await.unwrap());
    tokio::time::sleep(Duration::from_secs(1)).await;
    let counted = snapshot(&recorder);
    for name in ["e/other", "e"] {
        let series = format!("leader_election_master_status{{name={name}}}");
        assert!((at(&counted, &series) - 1.0).abs() < 1e-9, "{series} in {counted:#?}");
        assert!(lines.text().contains(&format!("leadership{{name={name} ")), "{}", lines.text());
    }
}

/// How many of the next calls panic.
#[derive(Clone, Default)]
struct PanicTrigger(Arc<AtomicU32>);

impl PanicTrigger {
    fn arm(&self, count: u32) {
        self.0.store(count, Ordering::SeqCst);
    }

    fn maybe_panic(&self) {
        let armed = self.0.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        assert!(armed.is_err(), "a panicking recorder");
    }
}

struct PanickingRecorder(PrometheusRecorder, PanicTrigger);

impl Recorder for PanickingRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.1.maybe_panic();
        self.0.register_counter(key, metadata)
    }
    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.1.maybe_panic();
        self.0.register_gauge(key, metadata)
    }
    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.1.maybe_panic();
        self.0.register_histogram(key, metadata)
    }
}

/// A panic of the recorder must not end the telemetry thread. Otherwise the gauge would stay 1 without any warning.
#[tokio::test(start_paused = true)]
async fn panicking_recorder_loses_no_later_events() {
    let panics = PanicTrigger::default();
    let recorder = PanickingRecorder(PrometheusBuilder::new().build_recorder(), panics.clone());
    let _counted = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let status = || at(&snapshot(&recorder.0), "leader_election_master_status{name=e}");
    let counted = |series: &str| at(&snapshot(&recorder.0), series);
    sleep(100).await;

    // Panics at each of the first calls after an election, including the one for the gauge.
    for count in 1..=8 {
        let leadership = elector.campaign().await.unwrap();
        panics.arm(count);
        sleep(3_000).await;
        leadership.resign().await;
        panics.arm(count);
        sleep(3_000).await;
        panics.arm(0);
        elector.pause().await;
        elector.resume();
        sleep(1).await;
        assert!(status().abs() < 1e-9, "{count} panics: {}", status());
    }
    let health = elector.health();
    assert!(health.is_recording && health.warnings.is_empty() && health.events_lost > 8, "{health:?}");
    let lost = f64::from(u32::try_from(health.events_lost).unwrap());
    assert!((counted("leader_election_events_dropped_total{}") - lost).abs() < 1e-9, "lost events are counted");

    // Every call panics from now on. The telemetry thread cannot record, and reports that.
    let leadership = elector.campaign().await.unwrap();
    sleep(1).await;
    assert!((status() - 1.0).abs() < 1e-9);
    panics.arm(u32::MAX);
    leadership.resign().await;
    sleep(1_000).await;
    let health = elector.health();
    assert!(!health.is_recording && health.warnings[0].contains("panicked"), "{health:?}");
    assert!(health.is_live, "broken telemetry must not restart the process");
    assert!((status() - 1.0).abs() < 1e-9, "nothing reaches the recorder");
    panics.arm(0);
    elector.pause().await;
    sleep(1).await;
    assert!(status().abs() < 1e-9, "the status is {}", status());
    assert!(elector.health().is_recording, "{:?}", elector.health());
}

/// Counts events, and panics when triggered.
struct Subscriber(PanicTrigger, Arc<AtomicU32>);

impl tracing::Subscriber for Subscriber {
    fn register_callsite(&self, _: &'static tracing::Metadata<'static>) -> tracing::subscriber::Interest {
        tracing::subscriber::Interest::sometimes()
    }
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target().starts_with("dynamo_elector")
    }
    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        self.0.maybe_panic();
        tracing::span::Id::from_u64(1)
    }
    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn event(&self, _: &tracing::Event<'_>) {
        self.0.maybe_panic();
        self.1.fetch_add(1, Ordering::SeqCst);
    }
    fn enter(&self, _: &tracing::span::Id) {
        self.0.maybe_panic();
    }
    fn exit(&self, _: &tracing::span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn panicking_subscriber_loses_no_later_events() {
    trace_everywhere();
    let (panics, seen) = (PanicTrigger::default(), Arc::<AtomicU32>::default());
    let _traced = tracing::subscriber::set_default(Subscriber(panics.clone(), Arc::clone(&seen)));
    let recorder = PrometheusBuilder::new().build_recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    for panic_count in [1, 2, u32::MAX] {
        // Each term is the first one of its election. Otherwise requests for the history would follow, whose events are
        // recorded without a subscriber.
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "e").build().unwrap();
        panics.arm(panic_count);
        let leadership = elector.campaign().await.unwrap();
        sleep(1).await;
        assert!(elector.health().events_lost > 0);
        assert_eq!(elector.health().is_recording, panic_count != u32::MAX || panics.0.load(Ordering::SeqCst) == 0);
        panics.arm(0);
        let before = seen.load(Ordering::SeqCst);
        leadership.resign().await;
        sleep(1).await;
        assert!(seen.load(Ordering::SeqCst) >= before + 2, "the end and the release must be traced");
        assert!(elector.health().is_recording);
    }
    let counted = snapshot(&recorder);
    let elected = at(&counted, "leader_election_transitions_total{name=e,to=leader}");
    assert!((elected - 3.0).abs() < 1e-9, "the metrics are complete: {elected}");
}

#[tokio::test(start_paused = true)]
async fn loss_names_the_last_error_although_a_blip_has_used_up_the_warning() {
    let (lines, _guard) = Lines::record();
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let _leadership = elector.campaign().await.unwrap();
    let _lock = locks.acquire("k").await.unwrap();
    for (cause, length) in [("a blip", 4_000), ("an outage", 12_000)] {
        locks.faults.set(move |_| crate::support::refusal("AccessDeniedException", cause));
        sleep(length).await;
        locks.faults.set(|_| Fault::Deliver);
        sleep(5_000).await;
    }

    let text = lines.text();
    for loss in ["leadership lost", "lock lost"] {
        let line = text.lines().find(|line| line.contains(loss)).expect(&text);
        assert!(line.contains("an outage"), "{text}");
    }
}
