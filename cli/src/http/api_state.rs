//! What all requests share.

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
use crate::view::View;

/// How many clients may wait for news at a time.
pub(super) const MAX_STREAMS: usize = 256;

#[derive(Debug)]
pub(super) struct ApiState {
    /// Those in which this process campaigns for as long as it lives.
    pub(super) elections: Vec<ServedElection>,
    /// Has the elections of clients, which come and go.
    pub(super) broker: Option<Arc<Broker>>,
    pub(super) journal: TransitionLog,
    /// What people see of them.
    pub(super) view: Arc<View>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) access: Authorizer,
    /// A permit for each client that waits for news.
    pub(super) streams: Arc<Semaphore>,
    pub(super) closing: CancellationToken,
}

impl ApiState {
    pub(super) fn new(
        elections: Vec<ServedElection>,
        broker: Option<Arc<Broker>>,
        view: Arc<View>,
        access: Authorizer,
        metrics: Arc<Metrics>,
        closing: CancellationToken,
    ) -> Arc<Self> {
        let journal = TransitionLog::new(elections.len());
        let streams = Arc::new(Semaphore::new(MAX_STREAMS));
        Arc::new(Self { elections, broker, journal, view, metrics, access, streams, closing })
    }

    fn index(&self, name: &str) -> Result<usize, ApiError> {
        let found = self.elections.iter().position(|election| election.name() == name);
        found.ok_or(ApiError(StatusCode::NOT_FOUND, "this process does not take part in that election"))
    }

    /// The elections that a request is about.
    pub(super) fn filter(&self, query: &QueryParams) -> Result<ElectionFilter, ApiError> {
        query.get("name").map(|name| self.index(name)).transpose()
    }

    /// Of this process, or of its clients.
    pub(super) fn named(&self, name: &str) -> Result<ServedElection, ApiError> {
        let of_client =
            self.broker.as_ref().and_then(|broker| Some(ServedElection::for_broker(&broker.elector(name)?, broker)));
        of_client.map_or_else(|| self.index(name).map(|index| self.elections[index].clone()), Ok)
    }

    pub(super) fn all_elections(&self) -> Vec<ServedElection> {
        let for_clients =
            |broker| Broker::electors(broker).into_iter().map(move |it| ServedElection::for_broker(&it, broker));
        self.elections.iter().cloned().chain(self.broker.as_deref().into_iter().flat_map(for_clients)).collect()
    }

    /// The election that a request is about.
    pub(super) fn election(&self, query: &QueryParams) -> Result<ServedElection, ApiError> {
        match (query.get("name"), &self.elections[..]) {
            (Some(name), _) => self.named(name),
            (None, [only]) => Ok(only.clone()),
            (None, []) => Err(ApiError(StatusCode::BAD_REQUEST, "name the election: add ?name=")),
            (None, _) => Err(ApiError(StatusCode::BAD_REQUEST, "there are several elections: add ?name=")),
        }
    }
}

/// Follows all elections until they have stopped. It misses nothing that happens after this call.
pub(super) fn record(app: Arc<ApiState>) -> impl Future<Output = ()> + Send + 'static {
    let elections = app.elections.iter().enumerate();
    let streams: Vec<_> = elections
        .map(|(index, election)| election.elector.transitions().map(move |transition| (index, transition)))
        .collect();
    async move {
        let mut changes = stream::select_all(streams);
        while let Some((election, transition)) = changes.next().await {
            app.journal.add(election, transition);
        }
        // With clients alone there is nothing to follow, and the streams last as long as the server.
        if app.elections.is_empty() {
            app.closing.cancelled().await;
        }
        app.journal.changed.send_replace(true);
    }
}
