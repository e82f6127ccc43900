//! Requests that concern a whole election of the table, whichever process leads it.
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
use super::request::{ApiError, QueryParams, refusal, unavailable};
use crate::output::{ErrorText, millis};
use crate::view::non_election_names::{group_of_record, hint_at_other_kind};
use crate::view::requests::RequestOutcome;
use crate::view::{ElectionChange, ElectionRequest, TrackRequestError, TrackedRequest};

/// How long a response waits for the record.
const MAX_READ: Duration = Duration::from_secs(5);

pub(super) fn routes() -> Router<Arc<ApiState>> {
    Router::new().route("/v1/operator/{action}", post(instruct)).route("/v1/operator/requests/{id}", get(request))
}

/// The document of a request.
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
    /// `None` while this process waits for the end.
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

async fn instruct(
    State(app): State<Arc<ApiState>>,
    Extension(peer): Extension<Peer>,
    Path(action): Path<String>,
    query: QueryParams,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    app.access.authorize(peer, &headers).await?;
    let bad = |why| ApiError(StatusCode::BAD_REQUEST, why);
    let change = ElectionChange::named(&action, query.get("to"))
        .ok_or(ApiError(StatusCode::NOT_FOUND, "there is no such path"))?;
    let name = query.get("name").ok_or(bad("name the election: add ?name="))?;
    let by = query.get("by").ok_or(bad("the operator's name is missing: add &by="))?.to_owned();
    let needs_leader = change.needs_leader();
    let order = ElectionRequest { change, by, reason: query.get("reason").map(str::to_owned), term: None };
    match timeout(MAX_READ, app.view.is_led(name)).await.map_err(|_| unavailable("the table does not respond"))? {
        Ok(None) => {
            let hint = hint_at_other_kind(&app.view.locks, name).await;
            let why = hint.as_deref().unwrap_or("no process has ever led such an election");
            return Ok(refusal(StatusCode::NOT_FOUND, why, json!({})));
        }
        Ok(Some(false)) if needs_leader => {
            return Err(ApiError(StatusCode::CONFLICT, "no process leads this election"));
        }
        Ok(Some(_)) => {}
        Err(error) if error.kind() == ErrorKind::InvalidInput => return Err(bad("no election can have this name")),
        Err(_) => return Err(unavailable("the record can't be read")),
    }
    let group = group_of_record(&app.view.locks, name).await.map_err(|_| unavailable("the record can't be read"))?;
    if group.is_some() && order.change != ElectionChange::Resume {
        return Err(bad("this record belongs to a group of shards: use the verb `shards`"));
    }
    let request = app.view.instruct(name, order).map_err(|why| match why {
        TrackRequestError::Invalid(_) => bad("a name or reason must be one line of 1 to 256 bytes"),
        TrackRequestError::Busy => unavailable("too many requests are in progress"),
    })?;
    let location = format!("/v1/operator/requests/{}", request.id);
    Ok((StatusCode::ACCEPTED, [(header::LOCATION, location)], Json(OperatorRequestDocument::from(request)))
        .into_response())
}

async fn request(State(app): State<Arc<ApiState>>, Path(id): Path<String>) -> Result<Response, ApiError> {
    let found = id.parse().ok().and_then(|id| app.view.requests.get(id));
    let request = found.ok_or(ApiError(StatusCode::NOT_FOUND, "this request is unknown or has expired"))?;
    Ok(Json(OperatorRequestDocument::from(request)).into_response())
}
