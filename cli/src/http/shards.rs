//! The HTTP API of `run --shards`: this member's status, the group's shard map, health probes and metrics.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use dynamo_elector::shards::Shards;
use serde::Serialize;
use serde_json::{Value, json};

use super::election::SCHEMA;
use super::probes::{ProbeResponse, StartupGate, fail_on_problem};
use super::request::{ApiError, QueryParams, unavailable};
use super::routes::metrics_response;
use crate::metrics::Metrics;
use crate::supervisor::unkillable_processes;
use crate::view::groups::{Group, TrackedGroups};

/// The state that the handlers share when this process is a member of a shard group.
pub(super) struct ShardApiState {
    pub(super) group_name: String,
    pub(super) shards: Shards,
    pub(super) groups: TrackedGroups,
    pub(super) metrics: Arc<Metrics>,
}

pub(super) fn routes(member: ShardApiState, startup_gate: &StartupGate) -> Router {
    Router::new()
        .route("/v1/shards", get(async |State(member): State<Arc<ShardApiState>>| member_status(&member)))
        .route("/v1/shards/map", get(shard_map))
        .route("/v1/shards/owner", get(owner_of_key))
        .route("/livez", get(liveness_probe))
        .route("/healthz", get(liveness_probe))
        .route("/readyz", startup_gate.route(readiness_probe))
        .route("/startupz", startup_gate.route(startup_probe))
        .route("/metrics", get(async |State(member): State<Arc<ShardApiState>>| metrics_response(&member.metrics)))
        .with_state(Arc::new(member))
}

impl ShardApiState {
    async fn read_group(&self) -> Result<Arc<Group>, ApiError> {
        match self.groups.read(&self.group_name).await {
            Some(Ok(group)) => Ok(group),
            Some(Err(_)) | None => Err(unavailable("the group can't be read")),
        }
    }
}

fn with_schema(content: &impl Serialize) -> Json<Value> {
    let mut document = json!(content);
    document["schema"] = SCHEMA.into();
    Json(document)
}

fn member_status(member: &ShardApiState) -> Json<Value> {
    let status = member.shards.status();
    with_schema(&json!({
        "name": member.group_name,
        "slot": status.slot,
        "state": status.state.map(|state| state.as_str()),
        "running": status.running,
        "failing": status.failing,
        "last_error": status.last_error.map(|error| error.to_string()),
    }))
}

async fn shard_map(State(member): State<Arc<ShardApiState>>) -> Result<Json<Value>, ApiError> {
    let group = member.read_group().await?;
    Ok(with_schema(&*group))
}

async fn owner_of_key(State(member): State<Arc<ShardApiState>>, query: QueryParams) -> Result<Json<Value>, ApiError> {
    let key = query.get("key").ok_or(ApiError(StatusCode::BAD_REQUEST, "name the key: add ?key="))?;
    let group = member.read_group().await?;
    let owner = group.owner_of(key).ok_or(ApiError(StatusCode::NOT_FOUND, "there is no such shard"))?;
    Ok(with_schema(&owner))
}

/// Fails only while child processes have survived a kill. The member itself needs no check, because the process exits
/// after a fatal error of the member.
async fn liveness_probe(State(member): State<Arc<ShardApiState>>) -> ProbeResponse {
    fail_on_problem(unkillable_processes(), probe_response(true, &member))
}

/// Passes if this process has joined the group and has no permanent error, such as a denied permission.
fn readiness_probe(member: &Arc<ShardApiState>) -> ProbeResponse {
    let status = member.shards.status();
    let is_ready = status.slot.is_some() && status.last_error.is_none_or(|error| error.kind().is_transient());
    probe_response(is_ready, member)
}

/// Passes when this process has read the group's shard map at least once.
fn startup_probe(member: &Arc<ShardApiState>) -> ProbeResponse {
    probe_response(member.shards.map().is_some(), member)
}

fn probe_response(passes: bool, member: &ShardApiState) -> ProbeResponse {
    let status = if passes { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, member_status(member))
}
