//! Requests that end or pause the term of this process, and of no other.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::{MethodRouter, post};
use axum::{Extension, Json, Router};

use super::api_state::ApiState;
use super::election::{PauseCause, ServedElection, StatusDocument};
use super::listener::Peer;
use super::request::{ApiError, QueryParams};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProcessAction {
    /// Another candidate takes over.
    HandOff,
    /// This process claims nothing until `Resume`.
    Pause,
    Resume,
}

pub(super) fn routes() -> Router<Arc<ApiState>> {
    Router::new()
        .route("/v1/hand-off", verb(ProcessAction::HandOff))
        .route("/v1/resign", verb(ProcessAction::HandOff))
        .route("/v1/pause", verb(ProcessAction::Pause))
        .route("/v1/resume", verb(ProcessAction::Resume))
}

fn verb(verb: ProcessAction) -> MethodRouter<Arc<ApiState>> {
    post(
        async move |State(app): State<Arc<ApiState>>,
                    Extension(peer): Extension<Peer>,
                    query: QueryParams,
                    headers: HeaderMap| {
            app.access.authorize(peer, &headers).await?;
            let report = start(&app.election(&query)?, verb)?;
            let name: String = form_urlencoded::byte_serialize(report.name.as_bytes()).collect();
            let location = format!("/v1/status?name={name}");
            Ok::<_, ApiError>((StatusCode::ACCEPTED, [(header::LOCATION, location)], Json(report)).into_response())
        },
    )
}

/// Returns before the term has ended: `/v1/status` and `/v1/events` show when it has.
pub(super) fn start(election: &ServedElection, verb: ProcessAction) -> Result<StatusDocument, ApiError> {
    let elector = election.elector.clone();
    let report = election.report();
    if report.role.stop_reason().is_some() {
        return Err(ApiError(StatusCode::CONFLICT, "this process has left the election"));
    }
    match verb {
        ProcessAction::HandOff if !report.is_leader => {
            return Err(ApiError(StatusCode::CONFLICT, "this process does not lead"));
        }
        // It goes on if the client disconnects.
        ProcessAction::HandOff => _ = tokio::spawn(async move { elector.hand_off().await }),
        ProcessAction::Pause | ProcessAction::Resume => {
            election.set_paused(PauseCause::Operator, verb == ProcessAction::Pause)
        }
    }
    Ok(report)
}
