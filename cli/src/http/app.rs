//! What all requests share.

use std::sync::Arc;

use axum::http::StatusCode;
use futures::{StreamExt, stream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::access::Access;
use super::election::Election;
use super::journal::{Filter, Journal};
use super::request::{Query, Refusal};
use crate::metrics::Metrics;
use crate::view::View;

/// How many clients may wait for news at a time.
pub(super) const MAX_STREAMS: usize = 256;

#[derive(Debug)]
pub(super) struct App {
    pub(super) elections: Vec<Election>,
    pub(super) journal: Journal,
    /// What people see of them.
    pub(super) view: Arc<View>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) access: Access,
    /// A permit for each client that waits for news.
    pub(super) streams: Arc<Semaphore>,
    pub(super) closing: CancellationToken,
}

impl App {
    pub(super) fn new(
        elections: Vec<Election>,
        view: Arc<View>,
        access: Access,
        metrics: Arc<Metrics>,
        closing: CancellationToken,
    ) -> Arc<Self> {
        let journal = Journal::new(elections.len());
        let streams = Arc::new(Semaphore::new(MAX_STREAMS));
        Arc::new(Self { elections, journal, view, metrics, access, streams, closing })
    }

    pub(super) fn named(&self, name: &str) -> Result<usize, Refusal> {
        let found = self.elections.iter().position(|election| election.name() == name);
        found.ok_or(Refusal(StatusCode::NOT_FOUND, "this process takes no part in such an election"))
    }

    /// The elections that a request is about.
    pub(super) fn filter(&self, query: &Query) -> Result<Filter, Refusal> {
        query.get("name").map(|name| self.named(name)).transpose()
    }

    /// The election that a request is about.
    pub(super) fn election(&self, query: &Query) -> Result<&Election, Refusal> {
        match self.filter(query)? {
            Some(index) => Ok(&self.elections[index]),
            None if self.elections.len() == 1 => Ok(&self.elections[0]),
            None => Err(Refusal(StatusCode::BAD_REQUEST, "there are several elections: add ?name=")),
        }
    }
}

/// Follows all elections until they have stopped. It misses nothing that happens after this call.
pub(super) fn record(app: Arc<App>) -> impl Future<Output = ()> + Send + 'static {
    let elections = app.elections.iter().enumerate();
    let streams: Vec<_> = elections
        .map(|(index, election)| election.elector.transitions().map(move |transition| (index, transition)))
        .collect();
    async move {
        let mut changes = stream::select_all(streams);
        while let Some((election, transition)) = changes.next().await {
            app.journal.add(election, transition);
        }
        app.journal.changed.send_replace(true);
    }
}
