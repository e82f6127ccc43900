//! An HTTP client wrapper for the self-test, which can delay, duplicate or drop the writes of one lock client.

use std::sync::Arc;
use std::time::Duration;

use aws_smithy_runtime_api::client::http::{
    HttpClient, HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_runtime_api::http::StatusCode;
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
    /// What the store did with each duplicate.
    pub(super) repeats: Vec<RepeatOutcome>,
}

/// The store's response to the duplicate of a write that it has applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RepeatOutcome {
    /// The duplicate has succeeded, and has returned the version that it wrote.
    Confirmed,
    /// The duplicate has succeeded without returning that version.
    Unconfirmed,
    /// The duplicate's condition has failed, although the item still has that version.
    Refused,
    /// The response says nothing about conditions, for this reason.
    Inconclusive(String),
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

        let mut outcome = None;
        if mode == WriteMode::Repeat
            && let Some(duplicate) = duplicate
        {
            let mut repeated = self.inner.call(duplicate).await?;
            let bytes = ByteStream::new(repeated.take_body()).collect().await;
            let bytes = bytes.map_err(|error| ConnectorError::io(error.into()))?.to_vec();
            let returned: Value = serde_json::from_slice(&bytes).unwrap_or_default();
            let written_version = &body["ExpressionAttributeValues"][":version"];
            outcome = Some(RepeatOutcome::of(repeated.status(), &returned, written_version));
        }

        self.writes.send_modify(|writes| {
            writes.round_trips.push(round_trip);
            writes.repeats.extend(outcome);
        });
        Ok(response)
    }
}

impl RepeatOutcome {
    fn of(status: StatusCode, returned: &Value, written_version: &Value) -> Self {
        if status.is_success() {
            let shows_version = returned["Attributes"][VERSION_ATTRIBUTE] == *written_version;
            return if shows_version { Self::Confirmed } else { Self::Unconfirmed };
        }

        let error_type = returned["__type"].as_str().unwrap_or_default();
        let code = error_type.rsplit('#').next().unwrap_or_default();
        if code != "ConditionalCheckFailedException" {
            return Self::Inconclusive(format!("failed with HTTP status {status} {code}"));
        }

        // On a slow table, the holder sends its next write before the duplicate arrives. Then the refusal is right.
        let stored_version = &returned["Item"][VERSION_ATTRIBUTE];
        if !stored_version.is_null() && stored_version != written_version {
            return Self::Inconclusive("was overtaken by a later write, because the table is slow".to_owned());
        }
        Self::Refused
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_failed_condition_on_the_written_version_is_a_refusal() {
        let written = json!({ "S": "written" });
        let refusal = |version: &str| {
            let item = json!({ VERSION_ATTRIBUTE: { "S": version } });
            json!({ "__type": "com.amazonaws.dynamodb.v20120810#ConditionalCheckFailedException", "Item": item })
        };
        let outcome = |returned: &Value| RepeatOutcome::of(StatusCode::try_from(400).unwrap(), returned, &written);

        assert_eq!(outcome(&refusal("written")), RepeatOutcome::Refused);
        for returned in [refusal("later"), json!({ "__type": "a#ThrottlingException" }), Value::Null] {
            assert!(matches!(outcome(&returned), RepeatOutcome::Inconclusive(_)), "{returned}");
        }
    }
}
