//! The service: two elections, a scheduled job, shards, and the routes that report on them.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRef, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::shards::Shards;
use dynamo_elector::web::{self, LeaderOnly};
use dynamo_elector::{Elector, ElectorSet, LeaderInfo};
use futures::FutureExt;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::options::Options;

/// The buckets of `docs/guide.md`: fine around a second for heartbeats, up to a day for terms.
const SECONDS: &[f64] = &[
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0, 60.0,
    300.0, 900.0, 3_600.0, 21_600.0, 86_400.0,
];

/// The state of the request handlers.
#[derive(Clone)]
struct App {
    jobs: Elector,
    elections: ElectorSet,
    metrics: PrometheusHandle,
}

pub(super) async fn run(options: &Options, address: &str) -> anyhow::Result<()> {
    // Installed before the lock client, which describes its metrics when it is built.
    let metrics = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), SECONDS)?
        .install_recorder()?;
    // Bound before the elections start, because the leader advertises this address.
    let listener = TcpListener::bind(address).await?;
    let own = format!("http://{}", listener.local_addr()?);

    let locks = options.locks()?.build().await?;
    let elections = ElectorSet::new(&locks);
    let jobs = elections.elector("jobs").advertise(own.as_str()).start()?.into_elector();
    // This election changes its leader regularly. Each leader runs the job.
    let max_term = 3 * locks.timing().lease();
    let reports = elections.elector("reports").advertise(own.as_str()).max_term(max_term).build()?;
    let refresh = Job::every("refresh", Duration::from_secs(2)).at_least_once();
    Schedule::builder(&reports).job(refresh, async |_| Ok(())).build()?.start()?;
    let shards = Shards::builder(&locks, "orders").count(4).build()?;
    let member = shards.clone();
    let member = tokio::spawn(async move { member.run(|shard| shard.cancelled().map(Ok)).await });
    elections.shutdown_on_signal()?;
    if let Some(seconds) = options.seconds {
        let elections = elections.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            elections.shutdown().await;
        });
    }

    println!("{own}");
    let app = App { jobs: jobs.clone(), elections: elections.clone(), metrics };
    tokio::spawn(upkeep(app.metrics.clone()));
    // Serves until the leader's requests have ended and the lease is released. Later requests find the next leader.
    let stopped = async move {
        jobs.stopped().await;
    };
    axum::serve(listener, routes(app)).with_graceful_shutdown(stopped).await?;
    elections.shutdown().await; // waits for the other elections, too
    shards.shutdown().await;
    Ok(member.await??)
}

fn routes(app: App) -> Router {
    let probes = web::probes(app.elections.clone());
    Router::new()
        .route("/jobs", get(jobs))
        .route("/leader", get(leader))
        .route("/metrics", get(metrics))
        .with_state(app)
        .merge(probes)
}

/// `LeaderOnly` takes the election from here.
impl FromRef<App> for Elector {
    fn from_ref(app: &App) -> Self {
        app.jobs.clone()
    }
}

async fn jobs(leadership: LeaderOnly) -> Result<Json<Value>, StatusCode> {
    let work = async { 42 }; // real work sends the fencing token with every write
    let done = leadership.guard(work).await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    Ok(Json(json!({ "jobs": done, "fencing_token": leadership.fencing_token() })))
}

/// The leader's owner name and advertised address, or `null`.
async fn leader(State(app): State<App>) -> Json<Option<Arc<LeaderInfo>>> {
    Json(app.jobs.status().latest().leader.clone())
}

async fn metrics(State(app): State<App>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], app.metrics.render())
}

/// Histograms grow until they are rendered, so this also empties them when nothing scrapes.
async fn upkeep(metrics: PrometheusHandle) {
    let mut period = tokio::time::interval(Duration::from_secs(5));
    loop {
        period.tick().await;
        metrics.run_upkeep();
    }
}
