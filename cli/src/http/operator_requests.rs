//! Operators' requests to hand off, transfer, pause or resume any election in the table, whichever process leads it.
//!
//! The server remembers the last 100 requests, and follows each for five minutes. If the leader's work has not stopped
//! by then, the final outcome is `in_progress`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use dynamo_elector::ErrorKind;
use serde::Serialize;
use serde_json::json;
use tokio::time::timeout;

use super::api_state::ApiState;
use super::election::SCHEMA;
use super::listener::Peer;
use super::request::{ApiError, QueryParams, error_response, unavailable};
use crate::output::{ErrorText, millis};
use crate::requests::{ElectionChange, ElectionRequest, RequestOutcome, TrackRequestError, TrackedRequest};
use crate::view::non_election_names::{group_of_record, hint_at_other_kind};

/// The timeout of the read that checks whether an election exists and has a leader.
const RECORD_READ_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn routes() -> Router<Arc<ApiState>> {
    Router::new()
        .route("/v1/operator/{action}", post(submit_request))
        .route("/v1/operator/requests/{id}", get(request_status))
}

/// The JSON document that describes an operator's request and its outcome so far.
#[derive(Debug, Serialize)]
struct OperatorRequestDocument {
    schema: u32,
    id: String,
    name: String,
    #[serde(flatten)]
    order: Option<ElectionRequest>,
    #[serde(flatten)]
    outcome: RequestOutcome,
    leader: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorText>,
    began_ms_ago: u64,
    /// `None` while the server still waits for the outcome of the request.
    ended_ms_ago: Option<u64>,
}

impl From<TrackedRequest> for OperatorRequestDocument {
    fn from(request: TrackedRequest) -> Self {
        Self {
            schema: SCHEMA,
            id: request.id.to_string(),
            order: request.election_request().cloned(),
            leader: request.answer.leader().map(str::to_owned),
            error: request.answer.outcome.error(),
            name: request.name,
            outcome: request.answer.outcome,
            began_ms_ago: millis(request.began.elapsed()),
            ended_ms_ago: request.ended.map(|ended| millis(ended.elapsed())),
        }
    }
}

async fn submit_request(
    State(api): State<Arc<ApiState>>,
    Extension(peer): Extension<Peer>,
    Path(action): Path<String>,
    query: QueryParams,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    api.authorizer.authorize(peer, &headers).await?;

    let Some(change) = ElectionChange::named(&action, query.get("to")) else {
        return Err(ApiError(StatusCode::NOT_FOUND, "there is no such path"));
    };
    let name = query.get("name").ok_or(bad_request("name the election: add ?name="))?;
    let by = query.get("by").ok_or(bad_request("the operator's name is missing: add &by="))?.to_owned();
    let needs_leader = change.needs_leader();
    let reason = query.get("reason").map(str::to_owned);
    let order = ElectionRequest { change, by, reason, term: None, pause_count: None };

    // The election must exist, and some actions also need a leader.
    let Ok(has_leader) = timeout(RECORD_READ_TIMEOUT, api.view.is_led(name)).await else {
        return Err(unavailable("the table does not respond"));
    };
    match has_leader {
        Ok(None) => {
            let hint = hint_at_other_kind(&api.view.locks, name).await;
            let message = hint.as_deref().unwrap_or("no process has ever led such an election");
            return Ok(error_response(StatusCode::NOT_FOUND, message, json!({})));
        }
        Ok(Some(false)) if needs_leader => {
            return Err(ApiError(StatusCode::CONFLICT, "no process leads this election"));
        }
        Ok(Some(_)) => {}
        Err(error) if error.kind() == ErrorKind::InvalidInput => {
            return Err(bad_request("no election can have this name"));
        }
        Err(_) => return Err(unavailable("the record can't be read")),
    }

    let group = group_of_record(&api.view.locks, name).await.map_err(|_| unavailable("the record can't be read"))?;
    if group.is_some() && order.change != ElectionChange::Resume {
        return Err(bad_request("this record belongs to a group of shards: use the verb `shards`"));
    }

    let request = api.requests.instruct(&api.view, name, order).map_err(|error| match error {
        TrackRequestError::Invalid(_) => {
            bad_request("a name or reason must be one line of 1 to 256 bytes, and a name must not be blank")
        }
        TrackRequestError::Busy => unavailable("too many requests are in progress"),
    })?;
    let location = format!("/v1/operator/requests/{}", request.id);
    let document = OperatorRequestDocument::from(request);
    Ok((StatusCode::ACCEPTED, [(header::LOCATION, location)], Json(document)).into_response())
}

const fn bad_request(message: &'static str) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, message)
}

async fn request_status(State(api): State<Arc<ApiState>>, Path(id): Path<String>) -> Result<Response, ApiError> {
    let Some(request) = id.parse().ok().and_then(|id| api.requests.get(id)) else {
        return Err(ApiError(StatusCode::NOT_FOUND, "this request is unknown or has expired"));
    };
    Ok(Json(OperatorRequestDocument::from(request)).into_response())
}
