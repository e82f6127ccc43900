//! Locks and terms that each belong to one client: the paths of `serve --for-clients`.
//!
//! A client can renew or release only a lease whose random id it knows, so no log or page may show these ids. Each name
//! that `--for-clients` allows also allows its slots, `NAME/0` to `NAME/63`.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, post};
use axum::{Extension, Json, Router};
use dynamo_elector::ErrorKind;
use serde_json::json;

use super::api_state::ApiState;
use super::connection::DisconnectNotifier;
use super::election::SCHEMA;
use super::listener::Peer;
use super::request::{ApiError, QueryParams, refusal};
use crate::broker::{AcquireError, Broker, GrantedLease, LeaseRequest, ProcessBinding};
use crate::input;
use crate::output::{format_duration, millis};

const HOUR: Duration = Duration::from_secs(3_600);
const WAIT: RangeInclusive<Duration> = Duration::ZERO..=HOUR;
/// A shorter time would be lost to a busy host.
const TTL: RangeInclusive<Duration> = Duration::from_secs(1)..=HOUR;
const DEFAULT_TTL: Duration = Duration::from_secs(10);

pub(super) fn routes() -> Router<Arc<ApiState>> {
    Router::new()
        .route("/v1/locks", post(lock))
        .route("/v1/terms", post(term))
        .route("/v1/leases/{id}/renew", post(renew))
        .route("/v1/leases/{id}", delete(release))
        .method_not_allowed_fallback(async || {
            ApiError(StatusCode::METHOD_NOT_ALLOWED, "use POST to take or renew a lease, and DELETE to release it")
        })
}

/// The broker, for a request that may use it.
struct AuthorizedBroker(Arc<Broker>);

impl FromRequestParts<Arc<ApiState>> for AuthorizedBroker {
    type Rejection = ApiError;

    async fn from_request_parts(request: &mut Parts, app: &Arc<ApiState>) -> Result<Self, ApiError> {
        let off = ApiError(StatusCode::NOT_FOUND, "there is no such path: only `serve --for-clients` has it");
        let broker = app.broker.clone().ok_or(off)?;
        let peer = request.extensions.get().copied().unwrap_or(Peer::Network);
        app.access.authorize(peer, &request.headers).await?;
        Ok(Self(broker))
    }
}

/// What is wrong with the parameters of a request.
struct InvalidParameter(String);

impl IntoResponse for InvalidParameter {
    fn into_response(self) -> Response {
        refusal(StatusCode::BAD_REQUEST, &self.0, json!({}))
    }
}

async fn lock(
    AuthorizedBroker(broker): AuthorizedBroker,
    Extension(peer): Extension<Peer>,
    Extension(open): Extension<DisconnectNotifier>,
    query: QueryParams,
) -> Result<Response, InvalidParameter> {
    let mut wish = wish(&query, peer, &["name", "wait", "ttl", "slots", "settle"])?;
    // A client that names a `ttl` wants to lose the lock after that time, whatever keeps it from renewing.
    let may_hang = query.get("ttl").is_none() && wish.process_binding.is_some() && broker.is_auto_started();
    wish.connection = may_hang.then(|| open.watch());
    Ok(answer(&wish.name.clone(), broker.lock(wish).await))
}

async fn term(
    AuthorizedBroker(broker): AuthorizedBroker,
    Extension(peer): Extension<Peer>,
    query: QueryParams,
) -> Result<Response, InvalidParameter> {
    let wish = wish(&query, peer, &["name", "wait", "ttl", "settle"])?;
    Ok(answer(&wish.name.clone(), broker.term(wish).await))
}

async fn renew(
    AuthorizedBroker(broker): AuthorizedBroker,
    Path(id): Path<String>,
    query: QueryParams,
) -> Result<Response, InvalidParameter> {
    check_names(&query, &[])?;
    Ok(match broker.renew(lease_id(&id)?).await {
        Some(renewed) => {
            let valid_for_ms = millis(renewed.valid_for);
            Json(json!({ "schema": SCHEMA, "valid_for_ms": valid_for_ms, "stop": renewed.must_stop })).into_response()
        }
        None => ApiError(StatusCode::GONE, "this lease is lost or released: stop its work").into_response(),
    })
}

async fn release(
    AuthorizedBroker(broker): AuthorizedBroker,
    Path(id): Path<String>,
    query: QueryParams,
) -> Result<StatusCode, InvalidParameter> {
    check_names(&query, &["failed"])?;
    let has_failed = match query.get("failed").map(str::to_ascii_lowercase).as_deref() {
        None | Some("false" | "0" | "no") => false,
        Some("true" | "1" | "yes" | "") => true,
        Some(_) => return Err(InvalidParameter("failed must be true or false".to_owned())),
    };
    broker.release(lease_id(&id)?, has_failed).await;
    Ok(StatusCode::NO_CONTENT)
}

/// A release with a garbled id must not look as if it had released something.
fn lease_id(text: &str) -> Result<uuid::Uuid, InvalidParameter> {
    text.trim()
        .parse()
        .map_err(|_| InvalidParameter("this is not a lease ID: use the field `id` of the response".to_owned()))
}

/// A misspelt parameter would silently get its default.
fn check_names(query: &QueryParams, known: &[&str]) -> Result<(), InvalidParameter> {
    let mut seen = Vec::new();
    for name in query.names() {
        if !known.contains(&name) {
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(InvalidParameter(format!("there is no parameter {name:.40?}: this path has {known}")));
        }
        if seen.contains(&name) {
            return Err(InvalidParameter(format!("the parameter {name} is given twice")));
        }
        seen.push(name);
    }
    Ok(())
}

fn wish(query: &QueryParams, peer: Peer, known: &[&str]) -> Result<LeaseRequest, InvalidParameter> {
    check_names(query, known)?;
    let duration = |name, limits: RangeInclusive<Duration>, default| {
        let Some(text) = query.get(name) else { return Ok(default) };
        let time = input::duration_without_unit_hint(text).map_err(|why| InvalidParameter(format!("{name}: {why}")))?;
        let outside = || InvalidParameter(format!("{name} must be from {} to 1 h", format_duration(*limits.start())));
        Some(time).filter(|time| limits.contains(time)).ok_or_else(outside)
    };
    let name = query.get("name").filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| {
        InvalidParameter(
            "the name is missing or empty: name the lock or election (over HTTP, add ?name= \
             to the URL; no body is read)"
                .to_owned(),
        )
    })?;
    // Decoding has replaced each invalid byte by this character, so different names would become one.
    if name.contains(char::REPLACEMENT_CHARACTER) {
        return Err(InvalidParameter("the name is not UTF-8".to_owned()));
    }
    let process_binding = match (query.get("settle"), peer) {
        (None, _) => None,
        (Some(_), Peer::Local { process: Some(process), .. }) => {
            Some(ProcessBinding { process, settle: duration("settle", WAIT, Duration::ZERO)? })
        }
        (Some(_), _) => {
            let why = "settle needs a process that the sidecar can see: use a Unix socket, and share the PID namespace";
            return Err(InvalidParameter(why.to_owned()));
        }
    };
    Ok(LeaseRequest {
        process_binding,
        connection: None,
        name: name.to_owned(),
        slots: query
            .get("slots")
            .map(input::slots)
            .transpose()
            .map_err(|why| InvalidParameter(format!("slots: {why}")))?,
        wait: duration("wait", WAIT, Duration::ZERO)?,
        ttl: duration("ttl", TTL, DEFAULT_TTL)?,
    })
}

fn answer(name: &str, result: Result<GrantedLease, AcquireError>) -> Response {
    let GrantedLease { id, fencing_token, slot, promised } = match result {
        Ok(granted) => granted,
        Err(refused) => return refused.into_response(),
    };
    let body = json!({
        "schema": SCHEMA, "id": id.to_string(), "name": name, "slot": slot, "fencing_token": fencing_token,
        "valid_for_ms": millis(promised.valid_for),
    });
    (StatusCode::CREATED, [(header::LOCATION, format!("/v1/leases/{id}"))], Json(body)).into_response()
}

impl IntoResponse for AcquireError {
    fn into_response(self) -> Response {
        let plain = |status, why: &str| refusal(status, why, json!({}));
        match self {
            Self::Forbidden => plain(StatusCode::FORBIDDEN, "clients may not hold this name: add it to --for-clients"),
            Self::OwnElection => {
                plain(StatusCode::FORBIDDEN, "this process leads that election for the whole machine: see --name")
            }
            Self::Full(limit) => plain(StatusCode::TOO_MANY_REQUESTS, &limit.to_string()),
            Self::Closing => plain(StatusCode::SERVICE_UNAVAILABLE, "this process is stopping"),
            Self::Held { holder, is_paused } => {
                let why = match &holder {
                    _ if is_paused => "it is paused by an operator".to_owned(),
                    Some(holder) => format!("it is held by {holder}"),
                    None => "it could not be acquired in time: ask again, with a longer wait".to_owned(),
                };
                refusal(
                    StatusCode::CONFLICT,
                    &why,
                    json!({ "holder": holder, "is_paused": is_paused, "may_be_dead": false }),
                )
            }
            Self::HolderMayBeDead => {
                let why = "its holder may be dead: ask again, to take over after a whole lease without a heartbeat";
                refusal(StatusCode::CONFLICT, why, json!({ "holder": null, "is_paused": false, "may_be_dead": true }))
            }
            Self::Failed { kind, message } => {
                let status = match kind {
                    ErrorKind::InvalidInput => StatusCode::BAD_REQUEST,
                    kind if kind.is_transient() => StatusCode::SERVICE_UNAVAILABLE,
                    _ => StatusCode::INTERNAL_SERVER_ERROR,
                };
                refusal(status, &message, json!({ "kind": kind.as_str() }))
            }
        }
    }
}
