//! An HTTP client wrapper for the self-test, which can delay, duplicate or drop the writes of one lock client.

use std::sync::Arc;
use std::time::Duration;

use aws_smithy_runtime_api::client::http::{
    HttpClient, HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::byte_stream::ByteStream;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

const VERSION_ATTRIBUTE: &str = "recordVersionNumber";

/// What the fault injector does with each `UpdateItem` request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum WriteMode {
    #[default]
    Deliver,
    /// Delays each write until another mode is set.
    Hold,
    /// Sends each successful write a second time, like a retry after a lost response.
    Repeat,
    /// Fails each write without sending it, like a network partition.
    Lose,
}

/// The current mode, and statistics of the writes since that mode was set.
#[derive(Debug, Clone, Default)]
pub(super) struct InterceptedWrites {
    mode: WriteMode,
    is_holding_write: bool,
    /// The round-trip time of each write that the store applied.
    pub(super) round_trips: Vec<Duration>,
    /// How many duplicates the store refused although it had applied the original write.
    pub(super) refused_repeats: usize,
    /// How many duplicates succeeded without returning the version that they wrote.
    pub(super) unproven_repeats: usize,
}

#[derive(Debug, Clone, Default)]
pub(super) struct FaultInjector(watch::Sender<InterceptedWrites>);

impl FaultInjector {
    /// Returns an HTTP client that injects faults and sends through `inner`. The client refuses requests for any item
    /// other than the scratch item and its fence record.
    pub(super) fn wrap(&self, inner: SharedHttpClient, partition_key: &str, scratch_key: &str) -> SharedHttpClient {
        let writes = self.0.clone();
        let partition_key: Arc<str> = partition_key.into();
        let scratch_key: Arc<str> = scratch_key.into();
        http_client_fn(move |settings, components| {
            SharedHttpConnector::new(FaultInjectingConnector {
                inner: inner.http_connector(settings, components),
                writes: writes.clone(),
                partition_key: Arc::clone(&partition_key),
                scratch_key: Arc::clone(&scratch_key),
            })
        })
    }

    /// Switches to `mode`, and returns the statistics of the previous mode.
    pub(super) fn set_mode(&self, mode: WriteMode) -> InterceptedWrites {
        self.0.send_replace(InterceptedWrites { mode, ..InterceptedWrites::default() })
    }

    pub(super) async fn wait_for_held_write(&self) {
        _ = self.0.subscribe().wait_for(|writes| writes.is_holding_write).await;
    }
}

#[derive(Debug, Clone)]
struct FaultInjectingConnector {
    inner: SharedHttpConnector,
    writes: watch::Sender<InterceptedWrites>,
    /// The name of the table's partition key attribute.
    partition_key: Arc<str>,
    scratch_key: Arc<str>,
}

impl HttpConnector for FaultInjectingConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::new(self.clone().send(request))
    }
}

impl FaultInjectingConnector {
    async fn send(self, request: HttpRequest) -> Result<HttpResponse, ConnectorError> {
        let body: Value = serde_json::from_slice(request.body().bytes().unwrap_or_default()).unwrap_or_default();

        // A leader also writes its term history to another item. That write is refused, and the leader continues.
        let is_scratch = |key: &Value| {
            let value = key[&*self.partition_key]["S"].as_str();
            value.is_some_and(|value| value.trim_end_matches("#fence") == &*self.scratch_key)
        };
        if body.get("Key").is_some_and(|key| !is_scratch(key)) {
            return Err(ConnectorError::user("the self-test uses its scratch key alone".into()));
        }
        let is_write = body.get("UpdateExpression").is_some();
        if !is_write {
            return self.inner.call(request).await;
        }

        self.writes.send_modify(|writes| writes.is_holding_write = writes.mode == WriteMode::Hold);
        _ = self.writes.subscribe().wait_for(|writes| writes.mode != WriteMode::Hold).await;
        let mode = self.writes.borrow().mode;
        if mode == WriteMode::Lose {
            return Err(ConnectorError::io("the self-test has cut this client off".into()));
        }

        let duplicate = request.try_clone();
        let sent_at = Instant::now();
        let response = self.inner.call(request).await?;
        if !response.status().is_success() {
            return Ok(response);
        }
        let round_trip = sent_at.elapsed();

        let mut is_refused = false;
        let mut is_unproven = false;
        if mode == WriteMode::Repeat
            && let Some(duplicate) = duplicate
        {
            let mut repeated = self.inner.call(duplicate).await?;
            let bytes = ByteStream::new(repeated.take_body()).collect().await;
            let bytes = bytes.map_err(|error| ConnectorError::io(error.into()))?.to_vec();
            let returned: Value = serde_json::from_slice(&bytes).unwrap_or_default();
            let written_version = &body["ExpressionAttributeValues"][":version"];
            let shows_version = returned["Attributes"][VERSION_ATTRIBUTE] == *written_version;
            is_refused = repeated.status().is_client_error();
            is_unproven = repeated.status().is_success() && !shows_version;
        }

        self.writes.send_modify(|writes| {
            writes.round_trips.push(round_trip);
            if is_refused {
                writes.refused_repeats += 1;
            }
            if is_unproven {
                writes.unproven_repeats += 1;
            }
        });
        Ok(response)
    }
}
