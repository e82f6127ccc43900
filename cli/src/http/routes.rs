//! The router of the election API, and the handlers that only read the state of this process.
//!
//! If the process has several elections, a request selects its election with `?name=`.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use dynamo_elector::Health;
use serde_json::{Map, Value, json};

use super::api_state::ApiState;
use super::election::{SCHEMA, ServedElection, StatusDocument};
use super::probes::{ProbeResponse, StartupGate, fail_on_problem};
use super::request::{ApiError, QueryParams, is_web_url, unavailable};
use super::{client_leases, events, operator_requests, process_actions};
use crate::metrics::Metrics;
use crate::output::millis;
use crate::supervisor::unkillable_processes;

pub(super) fn routes(api: Arc<ApiState>, startup_gate: &StartupGate) -> Router {
    Router::new()
        .route("/", get(leader_name))
        .route("/leader", get(leader_probe))
        .route("/primary", get(leader_probe))
        .route("/follower", get(follower_probe))
        .route("/replica", get(follower_probe))
        .route("/livez", get(liveness_probe))
        .route("/healthz", get(liveness_probe))
        .route("/readyz", startup_gate.route(readiness_probe))
        .route("/startupz", startup_gate.route(startup_probe))
        .route("/metrics", get(async |State(api): State<Arc<ApiState>>| metrics_response(&api.metrics)))
        .route("/v1/status", get(status))
        .route("/v1/elections", get(all_statuses))
        // These paths use a wildcard, because the name of an election may contain slashes.
        .route("/v1/elections/{*name}", get(status_by_name))
        .route("/v1/history/{*name}", get(history))
        .route("/v1/token", get(fencing_token))
        .route("/v1/leader/address", get(redirect_to_leader))
        .route("/v1/events", get(events::event_stream))
        .route("/v1/changes", get(events::long_poll))
        .merge(process_actions::routes())
        .merge(operator_requests::routes())
        .merge(client_leases::routes())
        .fallback(async || ApiError(StatusCode::NOT_FOUND, "there is no such path"))
        .with_state(api)
}

/// Responds with 200 if this process has the role that a load balancer asks about, and otherwise with 503.
fn role_response(has_role: bool, status: &StatusDocument) -> Response {
    if has_role {
        Json(status).into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], Json(status)).into_response()
    }
}

async fn leader_probe(State(api): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let election = api.requested_election(&query)?;
    let status = election.status_document();
    let accepts_standby = query.get("standby") == Some("200");
    let has_role = status.is_serving() || (accepts_standby && election.is_standby(&status));
    Ok(role_response(has_role, &status))
}

async fn follower_probe(State(api): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let election = api.requested_election(&query)?;
    let status = election.status_document();
    let has_role = status.leader.is_some() && election.is_standby(&status);
    Ok(role_response(has_role, &status))
}

/// Serves the same JSON as Kubernetes' retired `leader-elector` sidecar, so that the clients of that sidecar work.
async fn leader_name(State(api): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let election = api.requested_election(&query)?;
    let status = election.status_document();

    // A client takes itself for the leader if it gets its own name. After a restart with the same `--owner`, the
    // record still has that name, so the name is hidden unless this process really leads.
    let leader = status.leader.map(|leader| leader.info);
    let leader = leader.filter(|leader| status.is_leader || leader.owner != election.owner());

    let name = leader.as_ref().map_or("", |leader| &leader.owner);
    let last_update = leader.as_ref().and_then(|leader| leader.acquired_at.as_deref());
    Ok(Json(json!({ "name": name, "last_update": last_update })).into_response())
}

async fn status(State(api): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    Ok(Json(api.requested_election(&query)?.status_document()).into_response())
}

async fn all_statuses(State(api): State<Arc<ApiState>>) -> Response {
    let statuses: Vec<_> = api.all_elections().iter().map(ServedElection::status_document).collect();
    Json(json!({ "schema": SCHEMA, "elections": statuses })).into_response()
}

async fn status_by_name(State(api): State<Arc<ApiState>>, Path(name): Path<String>) -> Result<Response, ApiError> {
    Ok(Json(api.election_by_name(&name)?.status_document()).into_response())
}

async fn history(State(api): State<Arc<ApiState>>, Path(name): Path<String>) -> Result<Response, ApiError> {
    // The lookup only serves to reject an unknown election with 404.
    api.election_by_name(&name)?;

    let (terms, has_gaps) = api.view.fresh_terms(&name).await;
    let terms: Value = terms
        .iter()
        .map(|term| {
            json!({
                "owner": term.owner,
                "fencing_token": term.fencing_token,
                "acquired_at": term.acquired_at,
                "seen_ms_ago": millis(term.began_ago),
                "ended_ms_ago": term.ended_ago.map(millis),
                "is_leader": term.is_alive,
                "end_reason": term.end_reason,
                "release": term.release,
            })
        })
        .collect();
    Ok(Json(json!({ "schema": SCHEMA, "name": name, "has_gaps": has_gaps, "terms": terms })).into_response())
}

async fn fencing_token(State(api): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let status = api.requested_election(&query)?.status_document();
    let Some(token) = status.fencing_token else {
        return Err(ApiError(StatusCode::CONFLICT, "this process does not lead"));
    };

    let body = json!({
        "schema": SCHEMA,
        "name": status.name,
        "fencing_token": token,
        "valid_for_ms": status.valid_for_ms,
    });
    Ok(([("fencing-token", token.to_string())], Json(body)).into_response())
}

/// Redirects to the address that the leader advertises. Only `http` and `https` URLs are allowed, because any client
/// with write access to the record can choose this address.
async fn redirect_to_leader(State(api): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let status = api.requested_election(&query)?.status_document();
    let leader = status.leader.ok_or_else(|| unavailable("there is no leader"))?;

    let url = leader.info.advertised_text().filter(|address| is_web_url(address));
    let Some(location) = url.and_then(|url| HeaderValue::from_str(url).ok()) else {
        return Err(unavailable("the leader advertises no URL"));
    };
    Ok((StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]).into_response())
}

/// Fails also while child processes have survived a kill, so that a restart of the container or service ends them.
async fn liveness_probe(State(api): State<Arc<ApiState>>) -> ProbeResponse {
    fail_on_problem(unkillable_processes(), probe_elections(&api, ServedElection::health, |health| health.is_live))
}

fn readiness_probe(api: &Arc<ApiState>) -> ProbeResponse {
    let is_closing = api.broker.as_ref().is_some_and(|broker| broker.is_closing());
    let problem = if is_closing { Some("this process is stopping".to_owned()) } else { None };
    fail_on_problem(problem, probe_elections(api, ServedElection::readiness, |health| health.is_ready))
}

/// Passes when each elector has had at least one response from DynamoDB.
fn startup_probe(api: &Arc<ApiState>) -> ProbeResponse {
    probe_elections(api, ServedElection::health, |health| health.last_contact.is_some())
}

/// Responds with 200 only if the health of every election passes. Whether this process leads does not matter.
fn probe_elections(
    api: &ApiState,
    health_of: fn(&ServedElection) -> Health,
    passes: fn(&Health) -> bool,
) -> ProbeResponse {
    let mut all_pass = true;
    let mut elections = Map::new();
    for election in &api.elections {
        let health = health_of(election);
        all_pass &= passes(&health);
        elections.insert(election.name().to_owned(), json!(health));
    }

    let status = if all_pass { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(json!({ "schema": SCHEMA, "elections": Value::Object(elections) })))
}

pub(super) fn metrics_response(metrics: &Metrics) -> Response {
    match metrics.render() {
        Some(text) => ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response(),
        None => (StatusCode::NOT_FOUND, "the metrics go to the log of this process\n").into_response(),
    }
}
