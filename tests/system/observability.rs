//! The metrics and traces of the library's background threads, in real time and with a real Prometheus recorder.

use std::fmt::Debug;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use aws_credential_types::Credentials;
use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Elector, Embedded, LockClient, Timing};
use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks, assert_valid};
use dynamo_elector_rig::cli::wait_until;
use dynamo_elector_rig::sdk;
use dynamo_elector_rig::server::Server;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::runtime::Runtime;
use tracing::field::{Field, Visit};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::support::embedded_client;

/// The bounds of the histogram buckets that `docs/guide.md` recommends, in seconds.
fn recommended_buckets() -> Vec<f64> {
    let guide = include_str!("../../docs/guide.md");
    let (_, rest) = guide.split_once("const SECONDS: &[f64] = &[").unwrap();
    let (list, _) = rest.split_once("];").unwrap();

    let bounds = list.split(',').map(str::trim).filter(|bound| !bound.is_empty());
    bounds.map(|bound| bound.replace('_', "").parse().unwrap()).collect()
}

/// The telemetry thread does not see a thread-local recorder. So all tests share the recorder of the process, and each
/// test gives its elections names of their own.
fn global_recorder() -> &'static PrometheusHandle {
    static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();
    HANDLE.get_or_init(|| {
        let histograms = Matcher::Suffix("_seconds".into());
        let builder = PrometheusBuilder::new().set_buckets_for_metric(histograms, &recommended_buckets()).unwrap();
        builder.install_recorder().unwrap()
    })
}

/// The current value of a series, which is a metric's name with its labels.
fn scrape(series: &str) -> Option<f64> {
    let text = global_recorder().render();
    text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

#[track_caller]
fn wait_for_value(series: &str, expected: f64) {
    for _ in 0..3_000 {
        if scrape(series) == Some(expected) {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("{series} is {:?}, not {expected}", scrape(series));
}

fn is_library_thread() -> bool {
    std::thread::current().name().is_some_and(|name| name.starts_with("dynamo-elector"))
}

/// Records every field that the library's own threads trace, at every level and from every target, the SDK included.
#[derive(Clone, Default)]
struct LibraryTrace(Arc<Mutex<Vec<String>>>);

impl LibraryTrace {
    /// Installs a subscriber for the whole process, because a thread-local one would miss the events of other threads.
    fn install() -> Self {
        let trace = Self::default();
        tracing::subscriber::set_global_default(tracing_subscriber::registry().with(trace.clone())).unwrap();
        trace
    }

    fn text(&self) -> String {
        self.0.lock().unwrap().join("\n")
    }
}

impl Visit for LibraryTrace {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.lock().unwrap().push(format!("{}={value:?}", field.name()));
    }
}

impl<S: tracing::Subscriber> Layer<S> for LibraryTrace {
    fn on_new_span(&self, span: &tracing::span::Attributes<'_>, _: &tracing::span::Id, _: Context<'_, S>) {
        if is_library_thread() {
            span.record(&mut self.clone());
        }
    }

    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if is_library_thread() {
            event.record(&mut self.clone());
        }
    }
}

/// The requests are signed and sent over HTTP. No trace event of any level and no metric label contains credentials or
/// the content of records. Tracing is off on the thread that renews leases, where the SDK would trace whole requests.
///
/// The test needs a new process, because the subscriber would get some events of other tests' keepers: a keeper notices a
/// new subscriber only when it wakes.
#[test]
fn credentials_and_data_never_appear_in_telemetry() {
    assert_passes_in_new_process("observability::secrets_subprocess");
}

#[test]
#[ignore = "started by the test before it, as a process of its own"]
fn secrets_subprocess() {
    if std::env::var_os("INSTALLS_SUBSCRIBER").is_none() {
        return;
    }
    let trace = LibraryTrace::install();
    let recorder = global_recorder();
    let server = Server::start();
    let credentials = Credentials::new("secret-id", "secret-key", Some("secret-session".into()), None, "test");
    let client = aws_sdk_dynamodb::Client::from_conf(sdk::config(&server.url(), credentials).build());

    Runtime::new().unwrap().block_on(async {
        let builder = LockClient::builder(&client, "locks").owner("traced-node").create_table();
        let locks = builder.timing(Timing::aggressive()).build().await.unwrap();
        let elector = Elector::builder(&locks, "traced").advertise("secret-address").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        leadership.advertise("secret-data").unwrap();
        let note = AttributeValue::S("secret-note".into());
        let lock = locks.acquire("job").data("secret-data").attribute("note", note).await.unwrap();
        lock.release().await.unwrap();

        // An outage adds the events of failed requests.
        server.hang();
        leadership.cancelled().await;
        drop(leadership);
        elector.shutdown().await;
        locks.shutdown().await;
    });

    for expected in ["traced-node", "reason=deadline", "the store fails; retrying"] {
        wait_until(expected, || trace.text().contains(expected));
    }
    wait_for_value(r#"leader_election_terms_ended_total{name="traced",reason="deadline",table="locks"}"#, 1.0);
    assert_lacks(trace.text(), "secret");
    assert_lacks(recorder.render(), "secret");
}

#[tokio::test]
#[ignore = "started by the test after it, as a process of its own"]
async fn late_subscriber_subprocess() {
    if std::env::var_os("INSTALLS_SUBSCRIBER").is_none() {
        return;
    }
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;
    let elector = Elector::builder(&locks, "late").stop_after_failure(true).build().unwrap();

    let trace = LibraryTrace::install();
    elector.run(async |_| Err("no disk".into())).await.unwrap_err();

    wait_until("the log of the failed work", || trace.text().contains("no disk"));
}

/// A process can install only one global subscriber, so this test needs a new process.
#[test]
fn subscriber_that_is_installed_after_the_client_gets_its_events() {
    assert_passes_in_new_process("observability::late_subscriber_subprocess");
}

#[track_caller]
fn assert_passes_in_new_process(test: &str) {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--ignored"])
        .env("INSTALLS_SUBSCRIBER", "1")
        .output()
        .unwrap();

    assert_contains(String::from_utf8_lossy(&output.stdout), "test result: ok. 1 passed");
}

/// The telemetry thread's metrics reach the global recorder, and show a term's start, renewals and release.
#[test]
fn term_metrics_are_scraped_in_real_time() {
    const RELEASES: &str = r#"leader_election_release_total{name="in-real-time",outcome="released",table="locks"}"#;
    const IS_LEADER: &str = r#"leader_election_master_status{name="in-real-time",table="locks"}"#;
    const MARGIN_COUNT: &str = r#"leader_election_renewal_margin_seconds_count{name="in-real-time",table="locks"}"#;
    const MARGIN_SUM: &str = r#"leader_election_renewal_margin_seconds_sum{name="in-real-time",table="locks"}"#;
    // The recorder must be installed before the client records its first metric.
    global_recorder();
    let engine = Embedded::in_memory().unwrap();
    let runtime = Runtime::new().unwrap();

    runtime.block_on(async {
        let locks = embedded_client(&engine).await;
        let elector = Elector::builder(&locks, "in-real-time").build().unwrap();
        wait_for_value(RELEASES, 0.0);

        let leadership = elector.campaign().await.unwrap();
        wait_for_value(IS_LEADER, 1.0);
        wait_until("two heartbeats", || scrape(MARGIN_COUNT) >= Some(2.0));
        leadership.resign().await;
    });

    wait_for_value(IS_LEADER, 0.0);
    wait_for_value(RELEASES, 1.0);
    // The renewal margin is the time for which the lease was still valid when it was renewed, so the margin is clearly
    // less than `timing.validity()`.
    let timing = Timing::aggressive();
    let max_margin = timing.validity() - timing.heartbeat() / 3;
    let mean_margin = scrape(MARGIN_SUM).unwrap() / scrape(MARGIN_COUNT).unwrap();
    assert_in_range("the mean margin in seconds", mean_margin, ..=max_margin.as_secs_f64());
}

/// Blocks each event of the library's threads while `is_blocking` is set.
struct BlockingLayer {
    is_blocking: Arc<AtomicBool>,
}

impl<S: tracing::Subscriber> Layer<S> for BlockingLayer {
    fn on_event(&self, _: &tracing::Event<'_>, _: Context<'_, S>) {
        while is_library_thread() && self.is_blocking.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// The keeper does not wait for a tracing subscriber that blocks. The term continues, and `health()` reports that no
/// telemetry is being recorded.
#[tokio::test]
async fn blocking_subscriber_is_reported_only_in_health() {
    let is_blocking = Arc::new(AtomicBool::new(true));
    let layer = BlockingLayer { is_blocking: Arc::clone(&is_blocking) };
    let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry().with(layer));
    let engine = Embedded::in_memory().unwrap();
    let locks = embedded_client(&engine).await;
    let elector = Elector::builder(&locks, "blocked").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    assert!(elector.health().is_recording, "a short block must not be reported");

    wait_until("the report of the block", || !elector.health().is_recording);
    let health = elector.health();
    assert_contains(&health.warnings[0], "has blocked for");
    assert!(health.is_live, "{health:?}");
    assert!(health.is_ready, "{health:?}");
    assert_valid(&leadership);

    is_blocking.store(false, Ordering::SeqCst);
    wait_until("the recovery", || elector.health().is_recording);
    assert_valid(&leadership);
}
