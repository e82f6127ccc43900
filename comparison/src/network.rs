//! One engine for all clients, and an HTTP endpoint for each of them. An endpoint simulates a client's network: it adds
//! the round trip and the faults, and logs every request.

mod log;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dynamo_elector::Embedded;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::clock::now;
pub(crate) use log::{Call, Cost, Log};

/// Faults of one client's network. By default there are none.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Faults {
    /// The share of requests that are lost: never applied, never answered.
    pub(crate) request_loss: f64,
    /// The share of responses that are lost: the request is applied, but never answered.
    pub(crate) response_loss: f64,
    /// Loses all requests and responses. Connections are still accepted.
    pub(crate) cut: bool,
    /// Added to the way of each response.
    pub(crate) response_delay: Duration,
    /// Connections that were opened before this time lose all requests.
    pub(crate) dead_before: u64,
}

/// The engine, and the log of all requests to it.
#[derive(Clone)]
pub(crate) struct Network {
    engine: Embedded,
    log: Log,
    round_trip: Duration,
}

/// One client's access to the engine.
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    /// Identifies the client in the log.
    pub(crate) client: usize,
    faults: Arc<Mutex<Faults>>,
    accept_task: tokio::task::JoinHandle<()>,
}

impl Endpoint {
    pub(crate) fn set_faults(&self, faults: Faults) {
        *self.faults.lock().unwrap_or_else(PoisonError::into_inner) = faults;
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

impl Network {
    /// Creates `tables` with the partition key `key`. The second field names the attribute for DynamoDB's time to live.
    pub(crate) async fn start(round_trip: Duration, tables: &[(&str, Option<&str>)]) -> anyhow::Result<Self> {
        let network = Self { engine: Embedded::in_memory()?, log: Log::default(), round_trip };
        for (table, expires_by) in tables {
            network
                .dispatch(
                    "CreateTable",
                    &json!({
                        "TableName": table, "BillingMode": "PAY_PER_REQUEST",
                        "KeySchema": [{ "AttributeName": "key", "KeyType": "HASH" }],
                        "AttributeDefinitions": [{ "AttributeName": "key", "AttributeType": "S" }],
                    }),
                )
                .await?;
            if let Some(attribute) = expires_by {
                let specification = json!({ "AttributeName": attribute, "Enabled": true });
                let body = json!({ "TableName": table, "TimeToLiveSpecification": specification });
                network.dispatch("UpdateTimeToLive", &body).await?;
            }
        }
        Ok(network)
    }

    async fn dispatch(&self, operation: &str, body: &Value) -> anyhow::Result<()> {
        let (status, response) = self.engine.dispatch(operation, body.to_string().into_bytes()).await;
        anyhow::ensure!(status == 200, "{operation}: {}", String::from_utf8_lossy(&response));
        Ok(())
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    /// Opens an endpoint for one more client, without faults.
    pub(crate) async fn endpoint(&self) -> anyhow::Result<Endpoint> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let faults = Arc::new(Mutex::new(Faults::default()));
        let client = self.log.next_client();
        let handler = Handler { network: self.clone(), client, faults: Arc::clone(&faults), connected: 0 };
        let accept_task = tokio::spawn(async move {
            loop {
                // An error means that the client closed its connection first.
                let Ok((stream, _)) = listener.accept().await else { continue };
                let _ = stream.set_nodelay(true);
                let handler = Handler { connected: now(), ..handler.clone() };
                let service = service_fn(move |request| handler.clone().handle(request));
                let mut connection = hyper::server::conn::http1::Builder::new();
                connection.timer(TokioTimer::new());
                tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
            }
        });
        Ok(Endpoint { address, client, faults, accept_task })
    }
}

/// Serves the requests of one client.
#[derive(Clone)]
struct Handler {
    network: Network,
    client: usize,
    faults: Arc<Mutex<Faults>>,
    /// When its connection was opened.
    connected: u64,
}

impl Handler {
    fn faults(&self) -> Faults {
        *self.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn handle(self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let target = request.headers().get("x-amz-target").and_then(|value| value.to_str().ok()).map(str::to_owned);
        let body = request.into_body().collect().await;
        let (Some(target), Ok(body)) = (target, body) else { return Ok(response(400, Vec::new())) };
        let body = serde_json::from_slice(&body.to_bytes()).unwrap_or(Value::Null);
        let operation = target.rsplit('.').next().unwrap_or_default().to_owned();
        // In a separate task: a request that was sent is applied, even if the client closes the connection.
        match tokio::spawn(self.deliver(operation, body)).await {
            Ok(Some((status, body))) => Ok(response(status, body)),
            _ => std::future::pending().await,
        }
    }

    /// Returns the engine's response, or `None` if the request or the response is lost.
    async fn deliver(self, operation: String, mut body: Value) -> Option<(u16, Vec<u8>)> {
        let Network { engine, log, round_trip } = &self.network;
        let call = log.arrived(self.client, &operation, &body, now());
        let faults = self.faults();
        if faults.cut || self.connected < faults.dead_before || fastrand::f64() < faults.request_loss {
            return None;
        }
        tokio::time::sleep(*round_trip / 2).await;
        if Cost::is_reported_for(&operation) {
            body["ReturnConsumedCapacity"] = json!("TOTAL");
        }
        let (status, response) = engine.dispatch(&operation, body.to_string().into_bytes()).await;
        log.served(call, status, &response, now());
        let faults = self.faults();
        if faults.cut || fastrand::f64() < faults.response_loss {
            return None;
        }
        tokio::time::sleep(*round_trip / 2 + faults.response_delay).await;
        if self.faults().cut {
            return None;
        }
        log.answered(call, now());
        Some((status, response))
    }
}

/// The engine's response in the form that DynamoDB sends.
fn response(status: u16, body: Vec<u8>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = hyper::StatusCode::from_u16(status).unwrap_or(hyper::StatusCode::INTERNAL_SERVER_ERROR);
    let json = hyper::header::HeaderValue::from_static("application/x-amz-json-1.0");
    response.headers_mut().insert(hyper::header::CONTENT_TYPE, json);
    response
}

#[cfg(test)]
mod tests;
