//! The state that the handlers of the election API share, and the lookup of the election that a request names.

use std::sync::Arc;

use axum::http::StatusCode;
use futures::{StreamExt, stream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::authorization::Authorizer;
use super::election::ServedElection;
use super::request::{ApiError, QueryParams};
use super::transition_log::{ElectionFilter, TransitionLog};
use crate::broker::Broker;
use crate::metrics::Metrics;
use crate::requests::RequestTracker;
use crate::view::View;

/// The maximum number of event streams and long polls that may be open concurrently.
pub(super) const MAX_SUBSCRIBERS: usize = 256;

#[derive(Debug)]
pub(super) struct ApiState {
    /// The elections in which this process campaigns for its whole lifetime.
    pub(super) elections: Vec<ServedElection>,
    /// Holds locks and terms on behalf of clients. The broker's elections come and go, and are not in `elections`.
    pub(super) broker: Option<Arc<Broker>>,
    pub(super) transitions: TransitionLog,
    /// The snapshots and histories of elections, for the web UI, `/v1/history` and operators' requests.
    pub(super) view: Arc<View>,
    pub(super) requests: RequestTracker,
    pub(super) metrics: Arc<Metrics>,
    pub(super) authorizer: Authorizer,
    /// Each open event stream or long poll holds one of these permits.
    pub(super) subscriber_permits: Arc<Semaphore>,
    /// Cancelled when the server begins to shut down.
    pub(super) closing: CancellationToken,
}

impl ApiState {
    pub(super) fn new(
        elections: Vec<ServedElection>,
        broker: Option<Arc<Broker>>,
        view: Arc<View>,
        authorizer: Authorizer,
        metrics: Arc<Metrics>,
        closing: CancellationToken,
    ) -> Arc<Self> {
        let transitions = TransitionLog::new(elections.len());
        let subscriber_permits = Arc::new(Semaphore::new(MAX_SUBSCRIBERS));
        let requests = RequestTracker::new(view.change_counter());
        Arc::new(Self {
            elections,
            broker,
            transitions,
            view,
            requests,
            metrics,
            authorizer,
            subscriber_permits,
            closing,
        })
    }

    fn election_index(&self, name: &str) -> Result<usize, ApiError> {
        let index = self.elections.iter().position(|election| election.name() == name);
        index.ok_or(ApiError(StatusCode::NOT_FOUND, "this process does not take part in that election"))
    }

    /// Selects the election that `?name=` names, or all elections if the request has no such parameter.
    pub(super) fn requested_filter(&self, query: &QueryParams) -> Result<ElectionFilter, ApiError> {
        query.get("name").map(|name| self.election_index(name)).transpose()
    }

    /// Looks for an election first among the broker's elections, and then among this process's own.
    pub(super) fn election_by_name(&self, name: &str) -> Result<ServedElection, ApiError> {
        if let Some(broker) = &self.broker
            && let Some(elector) = broker.elector(name)
        {
            return Ok(ServedElection::for_broker(&elector, broker));
        }
        let index = self.election_index(name)?;
        Ok(self.elections[index].clone())
    }

    pub(super) fn all_elections(&self) -> Vec<ServedElection> {
        let mut elections = self.elections.clone();
        if let Some(broker) = &self.broker {
            for elector in broker.electors() {
                elections.push(ServedElection::for_broker(&elector, broker));
            }
        }
        elections
    }

    /// The election that `?name=` names. A request may omit the parameter if this process has only one election.
    pub(super) fn requested_election(&self, query: &QueryParams) -> Result<ServedElection, ApiError> {
        if let Some(name) = query.get("name") {
            return self.election_by_name(name);
        }
        match &self.elections[..] {
            [only] => Ok(only.clone()),
            [] => Err(ApiError(StatusCode::BAD_REQUEST, "name the election: add ?name=")),
            _ => Err(ApiError(StatusCode::BAD_REQUEST, "there are several elections: add ?name=")),
        }
    }
}

/// Returns a future that appends the transitions of all elections to the log, until the electors have stopped. This
/// call subscribes immediately, so that no transition is lost before the future is first polled.
pub(super) fn record_transitions(api: Arc<ApiState>) -> impl Future<Output = ()> + Send + 'static {
    let mut streams = Vec::new();
    for (index, election) in api.elections.iter().enumerate() {
        streams.push(election.elector.transitions().map(move |transition| (index, transition)));
    }

    async move {
        let mut transitions = stream::select_all(streams);
        while let Some((index, transition)) = transitions.next().await {
            api.transitions.append(index, transition);
        }

        // A server with only a broker has no elections of its own. Its log stays open until the server shuts down.
        if api.elections.is_empty() {
            api.closing.cancelled().await;
        }
        api.transitions.is_finished.send_replace(true);
    }
}
