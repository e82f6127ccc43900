//! Requests that make this process hand off, pause or resume. Unlike [operators' requests](super::operator_requests),
//! they act on the local elector and write no instruction into the record.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, post};
use axum::{Extension, Json, Router};

use super::api_state::ApiState;
use super::election::{PauseCause, ServedElection, StatusDocument};
use super::listener::Peer;
use super::request::{ApiError, QueryParams};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProcessAction {
    /// This process ends its term, so that another candidate takes over.
    HandOff,
    /// This process steps down, and does not campaign until `Resume`.
    Pause,
    Resume,
}

pub(super) fn routes() -> Router<Arc<ApiState>> {
    Router::new()
        .route("/v1/hand-off", route(ProcessAction::HandOff))
        .route("/v1/resign", route(ProcessAction::HandOff))
        .route("/v1/pause", route(ProcessAction::Pause))
        .route("/v1/resume", route(ProcessAction::Resume))
}

fn route(action: ProcessAction) -> MethodRouter<Arc<ApiState>> {
    post(move |state, peer, query, headers| handle(action, state, peer, query, headers))
}

async fn handle(
    action: ProcessAction,
    State(api): State<Arc<ApiState>>,
    Extension(peer): Extension<Peer>,
    query: QueryParams,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    api.authorizer.authorize(peer, &headers).await?;
    let election = api.requested_election(&query)?;
    let status = start(&election, action)?;

    let encoded_name: String = form_urlencoded::byte_serialize(status.name.as_bytes()).collect();
    let location = format!("/v1/status?name={encoded_name}");
    Ok((StatusCode::ACCEPTED, [(header::LOCATION, location)], Json(status)).into_response())
}

/// Starts `action`, and returns the status from before the action. This does not wait for the term to end: clients
/// learn of the end from `/v1/status` or `/v1/events`.
pub(super) fn start(election: &ServedElection, action: ProcessAction) -> Result<StatusDocument, ApiError> {
    let status = election.status_document();
    if status.role.stop_reason().is_some() {
        return Err(ApiError(StatusCode::CONFLICT, "this process has left the election"));
    }

    match action {
        ProcessAction::HandOff => {
            if !status.is_leader {
                return Err(ApiError(StatusCode::CONFLICT, "this process does not lead"));
            }
            // The handoff has a task of its own, so that it continues if the client disconnects.
            let elector = election.elector.clone();
            tokio::spawn(async move { elector.hand_off().await });
        }
        ProcessAction::Pause => election.set_paused(PauseCause::Operator, true),
        ProcessAction::Resume => election.set_paused(PauseCause::Operator, false),
    }
    Ok(status)
}
