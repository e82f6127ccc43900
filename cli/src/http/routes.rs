//! All paths, and the responses that read the state of this process.
//!
//! With several elections, `?name=` says which one is meant.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use dynamo_elector::Health;
use serde_json::{Map, Value, json};

use super::api_state::ApiState;
use super::election::{SCHEMA, ServedElection, StatusDocument};
use super::probes::{ProbeResponse, StartupGate, unless};
use super::request::{ApiError, QueryParams, unavailable};
use super::{client_leases, events, operator_requests, process_actions};
use crate::metrics::Metrics;
use crate::output::millis;
use crate::supervisor::unkillable_processes;

pub(super) fn routes(app: Arc<ApiState>, starting: &StartupGate) -> Router {
    Router::new()
        .route("/", get(name))
        .route("/leader", get(leader))
        .route("/primary", get(leader))
        .route("/follower", get(follower))
        .route("/replica", get(follower))
        .route("/livez", get(live))
        .route("/healthz", get(live))
        .route("/readyz", starting.route(ready))
        // The store has responded once.
        .route(
            "/startupz",
            starting.route(|app: &Arc<ApiState>| {
                probe(app, ServedElection::health, |health| health.last_contact.is_some())
            }),
        )
        .route("/metrics", get(async |State(app): State<Arc<ApiState>>| scrape(&app.metrics)))
        .route("/v1/status", get(status))
        .route("/v1/elections", get(elections))
        // Names may have slashes.
        .route("/v1/elections/{*name}", get(election))
        .route("/v1/history/{*name}", get(history))
        .route("/v1/token", get(token))
        .route("/v1/leader/address", get(leader_address))
        .route("/v1/events", get(events::events))
        .route("/v1/changes", get(events::changes))
        .merge(process_actions::routes())
        .merge(operator_requests::routes())
        .merge(client_leases::routes())
        .fallback(async || ApiError(StatusCode::NOT_FOUND, "there is no such path"))
        .with_state(app)
}

fn role(has_role: bool, report: &StatusDocument) -> Response {
    if has_role {
        Json(report).into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], Json(report)).into_response()
    }
}

async fn leader(State(app): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let election = app.election(&query)?;
    let report = election.report();
    let accepts_standby = query.get("standby") == Some("200");
    Ok(role(report.serves() || accepts_standby && election.is_standby(&report), &report))
}

async fn follower(State(app): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let election = app.election(&query)?;
    let report = election.report();
    Ok(role(report.leader.is_some() && election.is_standby(&report), &report))
}

/// The document of Kubernetes' retired leader elector, which its clients still read.
async fn name(State(app): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let election = app.election(&query)?;
    let report = election.report();
    // After a restart with the same `--owner`, the record still has the name that clients compare with their own.
    let leader = report.leader.map(|leader| leader.info).filter(|it| report.is_leader || it.owner != election.owner());
    let name = leader.as_ref().map_or("", |leader| &leader.owner);
    let last_update = leader.as_ref().and_then(|leader| leader.acquired_at.as_deref());
    Ok(Json(json!({ "name": name, "last_update": last_update })).into_response())
}

async fn status(State(app): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    Ok(Json(app.election(&query)?.report()).into_response())
}

async fn elections(State(app): State<Arc<ApiState>>) -> Response {
    let reports: Vec<_> = app.all_elections().iter().map(ServedElection::report).collect();
    Json(json!({ "schema": SCHEMA, "elections": reports })).into_response()
}

async fn election(State(app): State<Arc<ApiState>>, Path(name): Path<String>) -> Result<Response, ApiError> {
    Ok(Json(app.named(&name)?.report()).into_response())
}

async fn history(State(app): State<Arc<ApiState>>, Path(name): Path<String>) -> Result<Response, ApiError> {
    app.named(&name)?;
    let (terms, has_gaps) = app.view.fresh_terms(&name).await;
    let terms = terms.iter().map(|term| {
        json!({
            "owner": term.owner, "fencing_token": term.fencing_token, "acquired_at": term.acquired_at,
            "seen_ms_ago": millis(term.began_ago), "ended_ms_ago": term.ended_ago.map(millis),
            "is_leader": term.is_alive, "end_reason": term.end_reason, "release": term.release,
        })
    });
    let terms: Value = terms.collect();
    Ok(Json(json!({ "schema": SCHEMA, "name": name, "has_gaps": has_gaps, "terms": terms })).into_response())
}

async fn token(State(app): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let report = app.election(&query)?.report();
    let Some(token) = report.fencing_token else {
        return Err(ApiError(StatusCode::CONFLICT, "this process does not lead"));
    };
    let body = json!({
        "schema": SCHEMA, "name": report.name, "fencing_token": token, "valid_for_ms": report.valid_for_ms,
    });
    Ok(([("fencing-token", token.to_string())], Json(body)).into_response())
}

/// Only to `http` and `https`, because any client that may write the record chooses the target.
async fn leader_address(State(app): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let leader = app.election(&query)?.report().leader.ok_or_else(|| unavailable("there is no leader"))?;
    let address = leader.info.advertised_text().filter(|address| {
        let uri = address.parse::<Uri>().ok();
        uri.is_some_and(|uri| {
            matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some_and(|host| !host.is_empty())
        })
    });
    let address = address.and_then(|address| HeaderValue::from_str(address).ok());
    let address = address.ok_or_else(|| unavailable("the leader advertises no URL"))?;
    Ok((StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, address)]).into_response())
}

/// A restart of the container or service kills the processes that this one can't.
async fn live(State(app): State<Arc<ApiState>>) -> ProbeResponse {
    unless(unkillable_processes(), probe(&app, ServedElection::health, |health| health.is_live))
}

fn ready(app: &Arc<ApiState>) -> ProbeResponse {
    let is_closing = app.broker.as_ref().is_some_and(|broker| broker.is_closing());
    unless(
        is_closing.then(|| "this process is stopping".to_owned()),
        probe(app, ServedElection::readiness, |health| health.is_ready),
    )
}

/// Never depends on leadership. All elections have to pass.
fn probe(app: &ApiState, health_of: fn(&ServedElection) -> Health, passes: fn(&Health) -> bool) -> ProbeResponse {
    let mut all_pass = true;
    let mut elections = Map::new();
    for election in &app.elections {
        let health = health_of(election);
        all_pass &= passes(&health);
        elections.insert(election.name().to_owned(), json!(health));
    }
    let status = if all_pass { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(json!({ "schema": SCHEMA, "elections": Value::Object(elections) })))
}

pub(super) fn scrape(metrics: &Metrics) -> Response {
    match metrics.render() {
        Some(text) => ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response(),
        None => (StatusCode::NOT_FOUND, "the metrics go to the log of this process\n").into_response(),
    }
}
