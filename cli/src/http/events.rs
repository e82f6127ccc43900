//! Changes as they happen: a stream of server-sent events, and a long poll for clients without them.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, KeepAlive};
use axum::response::{IntoResponse, Response};
use futures::stream;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::api_state::ApiState;
use super::election::SCHEMA;
use super::request::{ApiError, QueryParams, unavailable};
use super::transition_log::{ElectionFilter, LoggedTransition, TransitionBatch, TransitionName};

/// How long a long poll waits by default, and at most.
const WAIT: Duration = Duration::from_secs(30);
const MAX_WAIT: Duration = Duration::from_secs(60);
/// When a client connects again.
const RETRY: Duration = Duration::from_secs(1);
/// So that proxies and clients know that the stream is alive.
const COMMENT_INTERVAL: Duration = Duration::from_secs(15);

/// A client that waits for changes.
struct TransitionSubscriber {
    app: Arc<ApiState>,
    filter: ElectionFilter,
    /// The number of the latest change that it has.
    number: u64,
    changed: watch::Receiver<bool>,
    _permit: OwnedSemaphorePermit,
}

impl TransitionSubscriber {
    /// It starts after the latest change. `None`: too many clients wait.
    fn new(app: &Arc<ApiState>, filter: ElectionFilter) -> Option<Self> {
        let permit = Arc::clone(&app.streams).try_acquire_owned().ok()?;
        let (number, changed) = (app.journal.latest(filter), app.journal.changed.subscribe());
        Some(Self { app: Arc::clone(app), filter, number, changed, _permit: permit })
    }

    /// The next changes. `None` if there will be none.
    async fn next(&mut self) -> Option<TransitionBatch> {
        loop {
            // Seen before the journal is read: a change in between wakes this reader.
            let is_last = *self.changed.borrow_and_update();
            let batch = self.app.journal.after(self.filter, self.number);
            self.number = batch.changes.last().map_or(self.number + batch.missed, |last| last.number(self.filter));
            if batch.missed > 0 || !batch.changes.is_empty() {
                return Some(batch);
            }
            let is_closing = self.app.closing.is_cancelled();
            if is_closing && is_last {
                return None;
            }
            tokio::select! {
                changed = self.changed.changed() => changed.ok()?,
                () = self.app.closing.cancelled(), if !is_closing => {}
            }
        }
    }

    /// Status of the elections that this reader follows, without times: nobody knows how old a line of a stream is.
    fn snapshot(&self) -> Value {
        let elections = self.app.elections.iter().enumerate();
        let followed = elections.filter(|(index, _)| self.filter.is_none_or(|only| only == *index));
        let reports: Vec<_> = followed.map(|(_, election)| election.report().without_promise()).collect();
        json!({ "schema": SCHEMA, "elections": reports })
    }

    fn event(&self, kind: &str, number: u64, data: &Value) -> Event {
        Event::default().event(kind).id(self.app.journal.position(number)).data(data.to_string())
    }

    fn snapshot_event(&self, number: u64) -> Event {
        self.event("snapshot", number, &self.snapshot()).retry(RETRY)
    }

    fn change_event(&self, change: &LoggedTransition) -> Event {
        let mut data = describe(&self.app, change);
        data["schema"] = json!(SCHEMA);
        data["status"] = json!(self.app.elections[change.election].report().without_promise());
        self.event(&TransitionName(&change.transition).to_string(), change.number(self.filter), &data)
    }

    fn missed_event(&self, missed: Option<u64>, number: u64) -> Event {
        self.event("missed", number, &json!({ "schema": SCHEMA, "missed": missed }))
    }
}

fn describe(app: &ApiState, change: &LoggedTransition) -> Value {
    json!({ "name": app.elections[change.election].name(), "epoch": change.epoch, "transition": change.transition })
}

/// What a stream sends before it waits again.
enum QueuedEvent {
    Event(Event),
    LoggedTransition(LoggedTransition),
}

/// `/v1/events`
pub(super) async fn events(
    State(app): State<Arc<ApiState>>,
    query: QueryParams,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let filter = app.filter(&query)?;
    let mut reader =
        TransitionSubscriber::new(&app, filter).ok_or_else(|| unavailable("too many clients wait for changes"))?;
    let mut first = VecDeque::new();
    let position = headers.get("last-event-id").and_then(|position| position.to_str().ok());
    match position.map(|position| app.journal.number(filter, position)) {
        Some(Some(number)) => reader.number = number,
        // The client knows another process, so it can't be said how much it missed.
        Some(None) => {
            first.push_back(QueuedEvent::Event(reader.missed_event(None, reader.number)));
            first.push_back(QueuedEvent::Event(reader.snapshot_event(reader.number)));
        }
        None => first.push_back(QueuedEvent::Event(reader.snapshot_event(reader.number))),
    }
    let events = stream::unfold((reader, first), |(mut reader, mut next)| async move {
        while next.is_empty() {
            let before = reader.number;
            let batch = reader.next().await?;
            if batch.missed > 0 {
                next.push_back(QueuedEvent::Event(reader.missed_event(Some(batch.missed), before + batch.missed)));
            }
            next.extend(batch.changes.into_iter().map(QueuedEvent::LoggedTransition));
        }
        let event = match next.pop_front()? {
            QueuedEvent::Event(event) => event,
            QueuedEvent::LoggedTransition(change) => reader.change_event(&change),
        };
        Some((Ok::<_, Infallible>(event), (reader, next)))
    });
    Ok(super::sse::respond(events, KeepAlive::new().interval(COMMENT_INTERVAL)))
}

/// `/v1/changes`
pub(super) async fn changes(State(app): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let filter = app.filter(&query)?;
    let wait = match query.get("wait") {
        Some(text) => humantime::parse_duration(text)
            .map_err(|_| ApiError(StatusCode::BAD_REQUEST, "wait must be a duration such as 30s"))?,
        None => WAIT,
    };
    let mut reader =
        TransitionSubscriber::new(&app, filter).ok_or_else(|| unavailable("too many clients wait for changes"))?;
    let position = query.get("after").map(|position| app.journal.number(filter, position));
    let Some(Some(number)) = position else {
        // A client without a position starts with the present state.
        return Ok(respond(&reader, &[], position.is_none()));
    };
    reader.number = number;
    match tokio::time::timeout(wait.min(MAX_WAIT), reader.next()).await {
        Ok(Some(batch)) => Ok(respond(&reader, &batch.changes, batch.missed == 0)),
        Ok(None) | Err(_) => Ok(StatusCode::NO_CONTENT.into_response()),
    }
}

fn respond(reader: &TransitionSubscriber, changes: &[LoggedTransition], is_complete: bool) -> Response {
    let mut body = reader.snapshot();
    body["epoch"] = json!(reader.number);
    body["next"] = json!(reader.app.journal.position(reader.number));
    body["changes"] = changes.iter().map(|change| describe(&reader.app, change)).collect();
    body["is_complete"] = json!(is_complete);
    Json(body).into_response()
}
