//! The paths of `run --shards`.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use dynamo_elector::shards::Shards;
use serde::Serialize;
use serde_json::{Value, json};

use super::election::SCHEMA;
use super::probes::{ProbeResponse, StartupGate, unless};
use super::request::{ApiError, QueryParams, unavailable};
use super::routes::scrape;
use crate::metrics::Metrics;
use crate::supervisor::unkillable_processes;
use crate::view::groups::{Group, TrackedGroups};

/// This process, as a member of its group.
pub(super) struct ShardApiState {
    pub(super) name: String,
    pub(super) shards: Shards,
    pub(super) groups: TrackedGroups,
    pub(super) metrics: Arc<Metrics>,
}

pub(super) fn routes(member: ShardApiState, starting: &StartupGate) -> Router {
    Router::new()
        .route("/v1/shards", get(async |State(member): State<Arc<ShardApiState>>| own(&member)))
        .route(
            "/v1/shards/map",
            get(async |State(member): State<Arc<ShardApiState>>| member.group().await.map(|group| document(&*group))),
        )
        .route("/v1/shards/owner", get(owner))
        .route("/livez", get(live))
        .route("/healthz", get(live))
        .route("/readyz", starting.route(|member: &Arc<ShardApiState>| probe(member.is_ready(), member)))
        .route("/startupz", starting.route(|member: &Arc<ShardApiState>| probe(member.shards.map().is_some(), member)))
        .route("/metrics", get(async |State(member): State<Arc<ShardApiState>>| scrape(&member.metrics)))
        .with_state(Arc::new(member))
}

impl ShardApiState {
    /// It is a member, and no error needs an operator, as a denied permission does.
    fn is_ready(&self) -> bool {
        let status = self.shards.status();
        status.slot.is_some() && status.last_error.is_none_or(|error| error.kind().is_transient())
    }

    async fn group(&self) -> Result<Arc<Group>, ApiError> {
        self.groups.read(&self.name).await.and_then(Result::ok).ok_or(unavailable("the group can't be read"))
    }
}

fn document(content: &impl Serialize) -> Json<Value> {
    let mut document = json!(content);
    document["schema"] = SCHEMA.into();
    Json(document)
}

fn own(member: &ShardApiState) -> Json<Value> {
    let status = member.shards.status();
    document(&json!({
        "name": member.name, "slot": status.slot, "state": status.state.map(|state| state.as_str()),
        "running": status.running, "failing": status.failing,
        "last_error": status.last_error.map(|error| error.to_string()),
    }))
}

/// A member that can't go on ends the process.
async fn live(State(member): State<Arc<ShardApiState>>) -> ProbeResponse {
    unless(unkillable_processes(), probe(true, &member))
}

fn probe(passes: bool, member: &ShardApiState) -> ProbeResponse {
    (if passes { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, own(member))
}

async fn owner(State(member): State<Arc<ShardApiState>>, query: QueryParams) -> Result<Json<Value>, ApiError> {
    let key = query.get("key").ok_or(ApiError(StatusCode::BAD_REQUEST, "name the key: add ?key="))?;
    let group = member.group().await?;
    Ok(document(&group.owner_of(key).ok_or(ApiError(StatusCode::NOT_FOUND, "there is no such shard"))?))
}
