//! Metrics and traces of a keeper and a telemetry thread in real time, and a real recorder.

use std::fmt::Debug;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use aws_credential_types::Credentials;
use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Elector, Embedded, LockClient, Timing};
use dynamo_elector_rig::cli::wait_until;
use dynamo_elector_rig::sdk;
use dynamo_elector_rig::server::Server;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tracing::field::{Field, Visit};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// The buckets that `docs/guide.md` recommends.
fn seconds() -> Vec<f64> {
    let document = include_str!("../../docs/guide.md");
    let bounds = document.split("const SECONDS: &[f64] = &[").nth(1).unwrap().split("];").next().unwrap();
    bounds
        .split(',')
        .map(str::trim)
        .filter(|bound| !bound.is_empty())
        .map(|bound| bound.replace('_', "").parse().unwrap())
        .collect()
}

/// The telemetry thread does not see a thread-local recorder. So there is one for the process, and each test names its
/// own elections.
fn global_recorder() -> &'static PrometheusHandle {
    static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();
    HANDLE.get_or_init(|| {
        let builder = PrometheusBuilder::new();
        let builder = builder.set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &seconds()).unwrap();
        builder.install_recorder().unwrap()
    })
}

/// Everything that the crate's own threads trace, at every level and from every target, the SDK included.
#[derive(Clone, Default)]
struct OwnThreads(Arc<Mutex<Vec<String>>>);

impl OwnThreads {
    /// Installed for the whole process. A subscriber of the test's thread would not receive the keeper's events.
    fn record() -> Self {
        let own = Self::default();
        tracing::subscriber::set_global_default(tracing_subscriber::registry().with(own.clone())).unwrap();
        own
    }

    fn is_own() -> bool {
        std::thread::current().name().is_some_and(|name| name.starts_with("dynamo-elector"))
    }
}

impl Visit for OwnThreads {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.lock().unwrap().push(format!("{}={value:?}", field.name()));
    }
}

impl<S: tracing::Subscriber> Layer<S> for OwnThreads {
    fn on_new_span(&self, span: &tracing::span::Attributes<'_>, _: &tracing::span::Id, _: Context<'_, S>) {
        if Self::is_own() {
            span.record(&mut self.clone());
        }
    }

    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if Self::is_own() {
            event.record(&mut self.clone());
        }
    }
}

/// The requests are signed and sent over HTTP. No trace event of any level and no label contains credentials or the
/// content of records. The keeper thread traces nothing, because the SDK would trace whole requests there.
#[test]
fn credentials_and_data_never_appear_in_telemetry() {
    let (traced, metrics, server) = (OwnThreads::record(), global_recorder(), Server::start());
    let credentials = Credentials::new("secret-id", "secret-key", Some("secret-session".into()), None, "test");
    let client = aws_sdk_dynamodb::Client::from_conf(sdk::config(&server.url(), credentials).build());
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let builder = LockClient::builder(&client, "locks").owner("traced-node").create_table();
        let locks = builder.timing(Timing::aggressive()).build().await.unwrap();
        let elector = Elector::builder(&locks, "traced").advertise("secret-address").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        leadership.advertise("secret-data").unwrap();
        let lock = locks
            .acquire("job")
            .data("secret-data")
            .attribute("note", AttributeValue::S("secret-note".into()))
            .await
            .unwrap();
        lock.release().await.unwrap();
        server.hang();
        leadership.cancelled().await;
        drop(leadership);
        elector.shutdown().await;
        locks.shutdown().await;
    });
    let trace_text = || traced.0.lock().unwrap().join("\n");
    for expected in ["traced-node", "reason=deadline", "the store fails; retrying"] {
        wait_until(expected, || trace_text().contains(expected));
    }
    let ended = r#"leader_election_terms_ended_total{name="traced",reason="deadline",table="locks"} 1"#;
    wait_until(ended, || metrics.render().contains(ended));
    for (what, text) in [("traced", trace_text()), ("scraped", metrics.render())] {
        assert!(!text.contains("secret"), "{what}: {text}");
    }
}

/// The telemetry thread's metrics reach the recorder of the process and agree with the events.
#[test]
fn term_metrics_are_scraped_in_real_time() {
    let metrics = global_recorder();
    let line = |series: &str| {
        let text = metrics.render();
        text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse::<f64>().ok())
    };
    let eventually = |series: &str, value: f64| {
        for _ in 0..3_000 {
            if line(series) == Some(value) {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("{series} is {:?}, not {value}", line(series));
    };
    let engine = Embedded::in_memory().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let locks = LockClient::embedded(&engine, "locks").timing(Timing::aggressive()).build().await.unwrap();
        let elector = Elector::builder(&locks, "in-real-time").build().unwrap();
        eventually(r#"leader_election_release_total{name="in-real-time",outcome="released",table="locks"}"#, 0.0);
        let leadership = elector.campaign().await.unwrap();
        eventually(r#"leader_election_master_status{name="in-real-time",table="locks"}"#, 1.0);
        let heartbeats = r#"leader_election_renewal_margin_seconds_count{name="in-real-time",table="locks"}"#;
        wait_until("two heartbeats", || line(heartbeats) >= Some(2.0));
        leadership.resign().await;
    });
    eventually(r#"leader_election_master_status{name="in-real-time",table="locks"}"#, 0.0);
    eventually(r#"leader_election_release_total{name="in-real-time",outcome="released",table="locks"}"#, 1.0);
    let margins = line(r#"leader_election_renewal_margin_seconds_sum{name="in-real-time",table="locks"}"#).unwrap();
    let count = line(r#"leader_election_renewal_margin_seconds_count{name="in-real-time",table="locks"}"#).unwrap();
    let timing = Timing::aggressive();
    let max_margin = (timing.validity() - timing.heartbeat() / 3).as_secs_f64();
    assert!(margins / count <= max_margin, "the margin is the validity that was left: {margins} / {count}");
}

/// Blocks each event while the flag is set.
struct BlockingLayer(Arc<std::sync::atomic::AtomicBool>);

impl<S: tracing::Subscriber> Layer<S> for BlockingLayer {
    fn on_event(&self, _: &tracing::Event<'_>, _: Context<'_, S>) {
        while OwnThreads::is_own() && self.0.load(std::sync::atomic::Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// The keeper does not wait for a blocking subscriber. The leadership continues, and health reports that nothing is
/// recorded.
#[test]
fn blocking_subscriber_is_reported_only_in_health() {
    use std::sync::atomic::{AtomicBool, Ordering};
    let blocked = Arc::new(AtomicBool::new(true));
    let subscriber = tracing_subscriber::registry().with(BlockingLayer(Arc::clone(&blocked)));
    let _traced = tracing::subscriber::set_default(subscriber);
    let engine = Embedded::in_memory().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let locks = LockClient::embedded(&engine, "locks").timing(Timing::aggressive()).build().await.unwrap();
        let elector = Elector::builder(&locks, "blocked").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        assert!(elector.health().is_recording);
        wait_until("the report", || !elector.health().is_recording);
        let health = elector.health();
        assert!(health.warnings[0].contains("has blocked for"), "{health:?}");
        assert!(health.is_live && health.is_ready && leadership.is_valid(), "{health:?}");
        blocked.store(false, Ordering::SeqCst);
        wait_until("the recovery", || elector.health().is_recording);
        assert!(leadership.is_valid());
    });
}
