//! Sends the transitions of elections to clients, as server-sent events or in the response to a long poll.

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
use super::transition_log::{ElectionFilter, LoggedTransition, TransitionBatch, transition_name};

const DEFAULT_LONG_POLL_WAIT: Duration = Duration::from_secs(30);
const MAX_LONG_POLL_WAIT: Duration = Duration::from_secs(60);
/// How long a client is told to wait before it reconnects to a broken event stream.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// An idle event stream sends a comment at this interval, so that proxies and clients know that it is alive.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The cursor of one event stream or long poll in the transition log.
struct TransitionSubscriber {
    api: Arc<ApiState>,
    filter: ElectionFilter,
    /// The sequence number of the latest transition that this subscriber has read.
    sequence: u64,
    /// Wakes the subscriber after each new transition, and says whether the log is finished.
    is_log_finished: watch::Receiver<bool>,
    _permit: OwnedSemaphorePermit,
}

impl TransitionSubscriber {
    /// Starts after the latest transition in the log. Fails if there are too many subscribers.
    fn new(api: &Arc<ApiState>, filter: ElectionFilter) -> Result<Self, ApiError> {
        let permit = Arc::clone(&api.subscriber_permits)
            .try_acquire_owned()
            .map_err(|_| unavailable("too many clients wait for changes"))?;
        let sequence = api.transitions.latest_sequence(filter);
        let is_log_finished = api.transitions.is_finished.subscribe();
        Ok(Self { api: Arc::clone(api), filter, sequence, is_log_finished, _permit: permit })
    }

    /// Waits for the next transitions. Returns `None` if the server shuts down and the log has no more transitions.
    async fn next_batch(&mut self) -> Option<TransitionBatch> {
        loop {
            // Mark the notification as seen before reading the log, so that a later transition wakes the wait below.
            let is_log_finished = *self.is_log_finished.borrow_and_update();
            let batch = self.api.transitions.read_after(self.filter, self.sequence);
            self.sequence = match batch.transitions.last() {
                Some(last) => last.sequence(self.filter),
                None => self.sequence + batch.missed,
            };
            if batch.missed > 0 || !batch.transitions.is_empty() {
                return Some(batch);
            }

            let is_closing = self.api.closing.is_cancelled();
            if is_closing && is_log_finished {
                return None;
            }
            tokio::select! {
                changed = self.is_log_finished.changed() => changed.ok()?,
                () = self.api.closing.cancelled(), if !is_closing => {}
            }
        }
    }

    /// The current status documents of the elections that this subscriber follows.
    fn snapshot(&self) -> Value {
        let mut statuses = Vec::new();
        for (index, election) in self.api.elections.iter().enumerate() {
            if self.filter.is_none_or(|only| only == index) {
                statuses.push(election.status_document().without_lease_times());
            }
        }
        json!({ "schema": SCHEMA, "elections": statuses })
    }

    fn event(&self, name: &str, sequence: u64, data: &Value) -> Event {
        Event::default().event(name).id(self.api.transitions.position(sequence)).data(data.to_string())
    }

    fn snapshot_event(&self) -> Event {
        self.event("snapshot", self.sequence, &self.snapshot()).retry(RECONNECT_DELAY)
    }

    fn transition_event(&self, logged: &LoggedTransition) -> Event {
        let election = &self.api.elections[logged.election_index];
        let mut data = transition_document(&self.api, logged);
        data["schema"] = json!(SCHEMA);
        data["status"] = json!(election.status_document().without_lease_times());
        self.event(transition_name(&logged.transition), logged.sequence(self.filter), &data)
    }

    fn missed_event(&self, missed: Option<u64>, sequence: u64) -> Event {
        self.event("missed", sequence, &json!({ "schema": SCHEMA, "missed": missed }))
    }
}

fn transition_document(api: &ApiState, logged: &LoggedTransition) -> Value {
    let name = api.elections[logged.election_index].name();
    json!({ "name": name, "epoch": logged.epoch, "transition": logged.transition })
}

/// An event that a stream sends before it reads the transition log again.
enum QueuedEvent {
    Rendered(Event),
    /// A transition is rendered only when it is sent, so that its event includes the election's latest status.
    Transition(LoggedTransition),
}

/// Handles `/v1/events`, the stream of server-sent events. A client resumes a stream by sending `Last-Event-ID`.
pub(super) async fn event_stream(
    State(api): State<Arc<ApiState>>,
    query: QueryParams,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let filter = api.requested_filter(&query)?;
    let mut subscriber = TransitionSubscriber::new(&api, filter)?;

    let mut queue = VecDeque::new();
    if let Some(position) = headers.get("last-event-id").and_then(|position| position.to_str().ok()) {
        if let Some(sequence) = api.transitions.parse_position(filter, position) {
            subscriber.sequence = sequence;
        } else {
            // The position is not from this process, so the number of missed transitions is unknown.
            queue.push_back(QueuedEvent::Rendered(subscriber.missed_event(None, subscriber.sequence)));
            queue.push_back(QueuedEvent::Rendered(subscriber.snapshot_event()));
        }
    } else {
        queue.push_back(QueuedEvent::Rendered(subscriber.snapshot_event()));
    }

    let events = stream::unfold((subscriber, queue), |(mut subscriber, mut queue)| async move {
        while queue.is_empty() {
            let previous_sequence = subscriber.sequence;
            let batch = subscriber.next_batch().await?;
            if batch.missed > 0 {
                let missed = subscriber.missed_event(Some(batch.missed), previous_sequence + batch.missed);
                queue.push_back(QueuedEvent::Rendered(missed));
            }
            queue.extend(batch.transitions.into_iter().map(QueuedEvent::Transition));
        }

        let event = match queue.pop_front()? {
            QueuedEvent::Rendered(event) => event,
            QueuedEvent::Transition(logged) => subscriber.transition_event(&logged),
        };
        Some((Ok::<_, Infallible>(event), (subscriber, queue)))
    });
    Ok(super::sse::respond(events, KeepAlive::new().interval(KEEP_ALIVE_INTERVAL)))
}

/// Handles `/v1/changes`, which waits for transitions after the position `?after=`.
pub(super) async fn long_poll(State(api): State<Arc<ApiState>>, query: QueryParams) -> Result<Response, ApiError> {
    let filter = api.requested_filter(&query)?;
    let wait = match query.get("wait") {
        Some(text) => humantime::parse_duration(text)
            .map_err(|_| ApiError(StatusCode::BAD_REQUEST, "wait must be a duration such as 30s"))?,
        None => DEFAULT_LONG_POLL_WAIT,
    };
    let mut subscriber = TransitionSubscriber::new(&api, filter)?;

    // A client without a valid position immediately gets the current status, and a position to continue from.
    let Some(position) = query.get("after") else {
        return Ok(long_poll_response(&subscriber, &[], true));
    };
    let Some(sequence) = api.transitions.parse_position(filter, position) else {
        return Ok(long_poll_response(&subscriber, &[], false));
    };

    subscriber.sequence = sequence;
    match tokio::time::timeout(wait.min(MAX_LONG_POLL_WAIT), subscriber.next_batch()).await {
        Ok(Some(batch)) => Ok(long_poll_response(&subscriber, &batch.transitions, batch.missed == 0)),
        Ok(None) | Err(_) => Ok(StatusCode::NO_CONTENT.into_response()),
    }
}

/// `is_complete` is false if the client may have missed transitions.
fn long_poll_response(
    subscriber: &TransitionSubscriber,
    transitions: &[LoggedTransition],
    is_complete: bool,
) -> Response {
    let mut body = subscriber.snapshot();
    body["epoch"] = json!(subscriber.sequence);
    body["next"] = json!(subscriber.api.transitions.position(subscriber.sequence));
    body["changes"] = transitions.iter().map(|logged| transition_document(&subscriber.api, logged)).collect();
    body["is_complete"] = json!(is_complete);
    Json(body).into_response()
}
