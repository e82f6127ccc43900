//! An axum service with leadership metrics, probes, and a route that only the leader serves. Needs the feature `axum`.

use std::time::Duration;

use axum::{Json, Router, extract::State, routing::get};
use dynamo_elector::web::{self, LeaderOnly, leader_only};
use dynamo_elector::{Elector, LockClient};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// The buckets that the dashboard and the alerts need: fine around a second for heartbeats, up to a day for terms.
const SECONDS: &[f64] = &[
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0, 60.0,
    300.0, 900.0, 3_600.0, 21_600.0, 86_400.0,
];

/// Call this before you build the lock client, which describes its metrics when it is built.
pub(crate) fn install_metrics() -> anyhow::Result<PrometheusHandle> {
    let builder = PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), SECONDS)?;
    let metrics = builder.install_recorder()?;
    let upkeep = metrics.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            upkeep.run_upkeep(); // or histograms keep growing while nothing scrapes them
        }
    });
    Ok(metrics)
}

/// Serves until SIGTERM or Ctrl-C, and returns when the lease is released and all requests have ended.
///
/// Followers redirect clients to the leader's `own_url`, so clients must be able to reach it. In a container, take it
/// from your configuration, such as the pod's IP address: the listener's address is usually `0.0.0.0`.
pub(crate) async fn serve(
    locks: &LockClient,
    listener: TcpListener,
    own_url: &str,
    metrics: PrometheusHandle,
) -> anyhow::Result<()> {
    let elector = Elector::builder(locks, "jobs").advertise(own_url).start()?.into_elector();
    elector.shutdown_on_signal()?;

    let routes = Router::new()
        .route("/jobs", get(leader_only(jobs)))
        .route("/leader", get(async |State(elector): State<Elector>| Json(elector.status().latest().leader.clone())))
        .route("/metrics", get(move || std::future::ready(metrics.render())))
        .with_state(elector.clone())
        .merge(web::probes(elector.clone())); // /livez and /readyz
    axum::serve(listener, routes).with_graceful_shutdown(async move { _ = elector.stopped().await }).await?;
    Ok(())
}

/// A deploy lets this handler finish within the drain timeout. If the lease ends first, the response is 503.
async fn jobs(leadership: LeaderOnly) -> Json<Value> {
    let done = async { 42 }.await; // real work sends the fencing token with every write
    Json(json!({ "jobs": done, "fencing_token": leadership.fencing_token() }))
}
