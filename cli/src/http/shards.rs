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
use super::request::{Query, Refusal, unavailable};
use super::routes::scrape;
use super::starting::{Probe, Starting, unless};
use crate::metrics::Metrics;
use crate::supervisor::unkillable_processes;
use crate::view::groups::{Group, Groups};

/// This process, as a member of its group.
pub(super) struct Membership {
    pub(super) name: String,
    pub(super) shards: Shards,
    pub(super) groups: Groups,
    pub(super) metrics: Arc<Metrics>,
}

type Shared = State<Arc<Membership>>;

pub(super) fn routes(member: Membership, starting: &Starting) -> Router {
    Router::new()
        .route("/v1/shards", get(async |State(member): Shared| own(&member)))
        .route("/v1/shards/map", get(async |State(member): Shared| member.group().await.map(|group| document(&*group))))
        .route("/v1/shards/owner", get(owner))
        .route("/livez", get(live))
        .route("/healthz", get(live))
        .route("/readyz", starting.route(|member: &Arc<Membership>| probe(member.is_ready(), member)))
        .route("/startupz", starting.route(|member: &Arc<Membership>| probe(member.shards.map().is_some(), member)))
        .route("/metrics", get(async |State(member): Shared| scrape(&member.metrics)))
        .with_state(Arc::new(member))
}

impl Membership {
    /// It is a member, and no error needs an operator, as a denied permission does.
    fn is_ready(&self) -> bool {
        let status = self.shards.status();
        status.slot.is_some() && status.last_error.is_none_or(|error| error.kind().is_transient())
    }

    async fn group(&self) -> Result<Arc<Group>, Refusal> {
        self.groups.read(&self.name).await.and_then(Result::ok).ok_or(unavailable("the group can't be read"))
    }
}

fn document(content: &impl Serialize) -> Json<Value> {
    let mut document = json!(content);
    document["schema"] = SCHEMA.into();
    Json(document)
}

fn own(member: &Membership) -> Json<Value> {
    let status = member.shards.status();
    document(&json!({
        "name": member.name, "slot": status.slot, "state": status.state.map(|state| state.as_str()),
        "running": status.running, "failing": status.failing,
        "last_error": status.last_error.map(|error| error.to_string()),
    }))
}

/// A member that can't go on ends the process.
async fn live(State(member): Shared) -> Probe {
    unless(unkillable_processes(), probe(true, &member))
}

fn probe(passes: bool, member: &Membership) -> Probe {
    (if passes { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, own(member))
}

async fn owner(State(member): Shared, query: Query) -> Result<Json<Value>, Refusal> {
    let key = query.get("key").ok_or(Refusal(StatusCode::BAD_REQUEST, "name the key: add ?key="))?;
    let group = member.group().await?;
    Ok(document(&group.owner_of(key).ok_or(Refusal(StatusCode::NOT_FOUND, "there is no such shard"))?))
}
