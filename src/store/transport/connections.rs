//! The connections of one client. [`Reconnects`] decides where each HTTP request is sent and which connections are
//! closed, and this module executes those decisions (R11).
//!
//! Depending on its behaviour version, the SDK itself closes every connection that delivers a server's error, or none.
//! Neither will do: the first causes a storm of handshakes in an outage, and the second keeps a leader on a failing
//! connection until its term ends.

use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodb::config::http::HttpRequest;
use aws_sdk_dynamodb::config::{ConfigBag, SharedHttpClient};
use aws_smithy_runtime_api::client::connection::{CaptureSmithyConnection, ConnectionMetadata};
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn};
use aws_smithy_types::config_bag::{Storable, StoreReplace};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::dropped_requests::DroppedRequests;
use super::pool::PoolSettings;
use crate::protocol::{ConnectionHealth, GiveUp, Moment, Reconnects, Route};

/// All clones share the same connections.
#[derive(Debug, Clone)]
pub(crate) struct Connections {
    /// The zero of the moments that [`Reconnects`] gets.
    origin: Instant,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    reconnects: Reconnects,
    /// `None` if the user's HTTP client has the connections.
    own: Option<OwnPools>,
}

#[derive(Debug)]
struct OwnPools {
    settings: PoolSettings,
    current: SharedHttpConnector,
    dropped_requests: Arc<DroppedRequests>,
    /// Trials share this pool, because a pool takes long to build. It is given up at the first result, so it never has an
    /// idle connection, and each trial opens a new one.
    for_trials: Option<SharedHttpConnector>,
    /// The connection of `current` that has failed last, until a trial begins.
    failed_connection: Option<ConnectionMetadata>,
}

/// Marks a request as a trial, both in the request itself and in the state of its SDK operation.
#[derive(Debug, Clone)]
struct Trial {
    pool: SharedHttpConnector,
    /// `None` if the cause of the trial is an overdue response. A dead connection never returns to its pool.
    failed_connection: Option<ConnectionMetadata>,
}

impl Storable for Trial {
    type Storer = StoreReplace<Self>;
}

impl Connections {
    /// Without `own_pools`, the HTTP client of the user's SDK configuration opens the connections.
    pub(crate) fn new(attempt_timeout: Duration, own_pools: Option<PoolSettings>) -> Self {
        let own = own_pools.map(|settings| OwnPools {
            current: settings.empty_pool(),
            dropped_requests: DroppedRequests::new(settings.response_timeout),
            settings,
            for_trials: None,
            failed_connection: None,
        });
        let state = State { reconnects: Reconnects::new(attempt_timeout), own };
        Self { origin: Instant::now(), state: Arc::new(Mutex::new(state)) }
    }

    fn now(&self) -> Moment {
        Moment::default().after(self.origin.elapsed())
    }

    /// The HTTP client that replaces the user's. `None` if there are no own pools.
    pub(super) fn http_client(&self) -> Option<SharedHttpClient> {
        self.state.lock().own.as_ref()?;

        let connector = SharedHttpConnector::new(self.clone());
        Some(http_client_fn(move |_, _| connector.clone()))
    }

    pub(super) fn suspect_pool(&self) {
        self.state.lock().reconnects.suspect_pool();
    }

    /// Marks `request` as a trial, if one is due.
    pub(super) fn route(&self, request: &mut HttpRequest, operation: &mut ConfigBag) {
        let State { reconnects, own: Some(own) } = &mut *self.state.lock() else { return };
        if reconnects.route(self.now()) == Route::Pool {
            return;
        }

        let pool = own.for_trials.get_or_insert_with(|| own.settings.empty_pool());
        let trial = Trial { pool: pool.clone(), failed_connection: own.failed_connection.take() };
        request.add_extension(trial.clone());
        operation.interceptor_state().store_put(trial);
    }

    /// Handles the end of the latest HTTP request of `operation`.
    pub(super) fn on_result(&self, health: ConnectionHealth, operation: &mut ConfigBag) {
        let trial = take_trial(operation);
        let failed_connection = match health {
            ConnectionHealth::Works | ConnectionHealth::DeliversRefusal => None,
            ConnectionHealth::Fails => {
                // The request may have got no connection. The embedded engine has none, and a user's HTTP client may not
                // reveal them.
                let Some(connection) = connection_of(operation) else { return };
                Some(connection)
            }
        };

        let State { reconnects, own } = &mut *self.state.lock();
        match (own, trial) {
            (Some(own), Some(trial)) => {
                let give_up = reconnects.on_trial_result(health, self.now());
                own.end_trial(trial, give_up);
            }
            (Some(own), None) => {
                reconnects.on_pool_result(health, self.now());
                if failed_connection.is_some() {
                    own.failed_connection = failed_connection;
                }
            }
            // A user's HTTP client can't be told to use a new connection, so a failed one is closed without a trial.
            (None, _) => {
                if let Some(connection) = failed_connection
                    && reconnects.try_spend(self.now())
                {
                    connection.poison();
                }
            }
        }
    }
}

impl OwnPools {
    fn end_trial(&mut self, trial: Trial, give_up: GiveUp) {
        self.for_trials = None;

        match give_up {
            GiveUp::Nothing => {}
            GiveUp::FailedConnection => {
                if let Some(connection) = trial.failed_connection {
                    connection.poison();
                }
            }
            // Requests in flight keep their connections until they end.
            GiveUp::Pool => self.current = trial.pool,
        }
    }
}

impl HttpConnector for Connections {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        if let Some(trial) = request.extension::<Trial>() {
            return trial.pool.clone().call(request);
        }

        let state = self.state.lock();
        let own = state.own.as_ref().expect("only own pools have an HTTP client");
        Arc::clone(&own.dropped_requests).send(&own.current, request)
    }
}

/// Removes the mark of a trial, because the SDK keeps the state of an operation for its retries.
fn take_trial(operation: &mut ConfigBag) -> Option<Trial> {
    let trial = operation.interceptor_state().load::<Trial>()?.clone();
    operation.interceptor_state().unset::<Trial>();
    Some(trial)
}

fn connection_of(operation: &ConfigBag) -> Option<ConnectionMetadata> {
    operation.load::<CaptureSmithyConnection>()?.get()
}
