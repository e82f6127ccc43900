//! The connection of one client of the self-test, which can delay, repeat and lose the client's own requests.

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

const VERSION: &str = "recordVersionNumber";

/// What happens to writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum WriteMode {
    #[default]
    Deliver,
    /// They wait for another mode.
    Hold,
    /// Each is sent twice, as after a lost response.
    Repeat,
    Lose,
}

/// The writes since the mode was set.
#[derive(Debug, Clone, Default)]
pub(super) struct InterceptedWrites {
    mode: WriteMode,
    is_waiting: bool,
    /// The round trips of those that were applied.
    pub(super) applied: Vec<Duration>,
    /// How many repetitions failed after their original was applied.
    pub(super) refused_repeats: usize,
    /// How many repetitions succeeded without returning the version that they wrote.
    pub(super) unproven_repeats: usize,
}

#[derive(Debug, Clone, Default)]
pub(super) struct FaultInjector(watch::Sender<InterceptedWrites>);

impl FaultInjector {
    /// Sends through `inner`, and refuses all items but the one whose `attribute` is `key`, and its fence record.
    pub(super) fn around(&self, inner: SharedHttpClient, attribute: &str, key: &str) -> SharedHttpClient {
        let (wire, item) = (self.clone(), Arc::new((attribute.to_owned(), key.to_owned())));
        http_client_fn(move |settings, components| {
            let inner = inner.http_connector(settings, components);
            SharedHttpConnector::new(FaultInjectingConnector { inner, writes: wire.0.clone(), item: Arc::clone(&item) })
        })
    }

    /// Returns what has happened in the mode before.
    pub(super) fn set(&self, mode: WriteMode) -> InterceptedWrites {
        self.0.send_replace(InterceptedWrites { mode, ..InterceptedWrites::default() })
    }

    /// Waits until a write is held.
    pub(super) async fn holds_write(&self) {
        _ = self.0.subscribe().wait_for(|writes| writes.is_waiting).await;
    }
}

#[derive(Debug, Clone)]
struct FaultInjectingConnector {
    inner: SharedHttpConnector,
    writes: watch::Sender<InterceptedWrites>,
    item: Arc<(String, String)>,
}

impl HttpConnector for FaultInjectingConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::new(self.clone().send(request))
    }
}

impl FaultInjectingConnector {
    async fn send(self, request: HttpRequest) -> Result<HttpResponse, ConnectorError> {
        let body: Value = serde_json::from_slice(request.body().bytes().unwrap_or_default()).unwrap_or_default();
        let (attribute, scratch) = &*self.item;
        // Leaders would also write a history of their terms, and go on without it.
        let is_scratch = |key: &Value| key.as_str().is_some_and(|key| key.trim_end_matches("#fence") == scratch);
        if body.get("Key").is_some_and(|key| !is_scratch(&key[attribute]["S"])) {
            return Err(ConnectorError::user("the self-test uses its scratch key alone".into()));
        }
        if body.get("UpdateExpression").is_none() {
            return self.inner.call(request).await;
        }
        self.writes.send_modify(|writes| writes.is_waiting = writes.mode == WriteMode::Hold);
        _ = self.writes.subscribe().wait_for(|writes| writes.mode != WriteMode::Hold).await;
        let mode = self.writes.borrow().mode;
        if mode == WriteMode::Lose {
            return Err(ConnectorError::io("the self-test has cut this client off".into()));
        }
        let (copy, sent) = (request.try_clone(), Instant::now());
        let response = self.inner.call(request).await?;
        if response.status().is_success() {
            let time = sent.elapsed();
            let (mut is_refused, mut is_unproven) = (false, false);
            if let Some(copy) = copy.filter(|_| mode == WriteMode::Repeat) {
                let mut repeated = self.inner.call(copy).await?;
                let text = ByteStream::new(repeated.take_body()).collect().await;
                let text = text.map_err(|error| ConnectorError::io(error.into()))?.to_vec();
                let returned: Value = serde_json::from_slice(&text).unwrap_or_default();
                let shows_version = returned["Attributes"][VERSION] == body["ExpressionAttributeValues"][":version"];
                (is_refused, is_unproven) =
                    (repeated.status().is_client_error(), repeated.status().is_success() && !shows_version);
            }
            self.writes.send_modify(|writes| {
                writes.applied.push(time);
                writes.refused_repeats += usize::from(is_refused);
                writes.unproven_repeats += usize::from(is_unproven);
            });
        }
        Ok(response)
    }
}
