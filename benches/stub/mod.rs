//! A store that responds immediately, and two clients of that store: this crate's client, and the SDK alone, which
//! sends the same requests.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::retry::RetryConfig;
use aws_sdk_dynamodb::config::timeout::TimeoutConfig;
use aws_sdk_dynamodb::config::{BehaviorVersion, Credentials, Region, StalledStreamProtectionConfig};
use aws_sdk_dynamodb::types::{
    AttributeValue, ReturnConsumedCapacity, ReturnValue, ReturnValuesOnConditionCheckFailure,
};
use aws_smithy_runtime_api::client::http::{
    HttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::runtime_components::RuntimeComponents;
use aws_smithy_types::body::SdkBody;
use dynamo_elector::{Lock, LockClient, LockClientBuilder, Timing};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

/// A key whose record never changes. All other keys are absent.
const FIXED_KEY: &str = "other";
/// The record of [`FIXED_KEY`].
const RECORD: &str = r#"{"key":{"S":"other"},"ownerName":{"S":"node-1"},"leaseDuration":{"S":"10s"},"recordVersionNumber":{"S":"0f9c2a52-6d3a-4a86-9b35-8f2b8a3b0f11"},"stampedVersion":{"S":"1:0f9c2a52-6d3a-4a86-9b35-8f2b8a3b0f11"},"fencingToken":{"N":"7"},"heartbeatMillis":{"N":"2500"},"acquiredAt":{"S":"2026-01-01T00:00:00Z"}}"#;
/// The part of each successful response that reports the consumed capacity.
const CAPACITY: &str = r#""ConsumedCapacity":{"TableName":"locks","CapacityUnits":1.0}"#;

/// An HTTP client that responds in place of DynamoDB, and reports every write as applied.
#[derive(Debug, Clone, Default)]
struct Stub {
    /// The body of the last request. Requests are recorded only while `request_of` runs.
    last_request: Arc<Mutex<Option<Vec<u8>>>>,
}

impl HttpConnector for Stub {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let target = request.headers().get("x-amz-target").unwrap_or_default();
        let body = request.body().bytes().unwrap_or_default();
        if let Some(last_request) = &mut *self.last_request.lock().unwrap() {
            last_request.clear();
            last_request.extend_from_slice(body);
        }

        let body_contains = |part: &str| body.windows(part.len()).any(|window| window == part.as_bytes());
        let operation = target.rsplit('.').next().unwrap_or_default();
        let (status, response) = match operation {
            "UpdateItem" => (200, format!(r#"{{"Attributes":{},{CAPACITY}}}"#, written_attributes(body))),
            "GetItem" if body_contains(FIXED_KEY) => (200, format!(r#"{{"Item":{RECORD},{CAPACITY}}}"#)),
            "GetItem" => (200, format!("{{{CAPACITY}}}")),
            _ => (400, r#"{"__type":"com.amazon.coral.service#AccessDeniedException","message":"no"}"#.to_owned()),
        };
        HttpConnectorFuture::ready(Ok(HttpResponse::new(status.try_into().unwrap(), SdkBody::from(response))))
    }
}

/// The attributes in the response to a write. The version is enough to prove that the write was applied.
fn written_attributes(body: &[u8]) -> String {
    const BEFORE_VERSION: &[u8] = br#"":version":{"S":""#;

    // The SDK serializes the values in random order, so the cost of a search that stops at the first match would vary.
    // This search scans the whole body, so that it costs the same in each run.
    let mut start = 0;
    for (position, window) in body.windows(BEFORE_VERSION.len()).enumerate() {
        if window == BEFORE_VERSION {
            start = position + BEFORE_VERSION.len();
        }
    }
    assert!(start > 0, "the write has no version");

    let version = body[start..].split(|byte| *byte == b'"').next().unwrap();
    let version = std::str::from_utf8(version).unwrap();
    format!(r#"{{"recordVersionNumber":{{"S":"{version}"}}}}"#)
}

impl HttpClient for Stub {
    fn http_connector(&self, _: &HttpConnectorSettings, _: &RuntimeComponents) -> SharedHttpConnector {
        SharedHttpConnector::new(self.clone())
    }
}

impl Stub {
    /// The last request that `work` sends.
    async fn request_of(&self, work: impl Future) -> Value {
        *self.last_request.lock().unwrap() = Some(Vec::new());
        work.await;

        let last_request = self.last_request.lock().unwrap().take().unwrap();
        serde_json::from_slice(&last_request).unwrap()
    }

    fn locks(&self) -> LockClientBuilder {
        LockClient::builder(&self.sdk(), "locks").share_http_client(true)
    }

    /// The SDK's client, with the timeouts that this crate sets for its own client.
    fn sdk(&self) -> Client {
        let timing = Timing::default();
        let timeouts = TimeoutConfig::builder()
            .operation_timeout(timing.operation_timeout())
            .operation_attempt_timeout(timing.attempt_timeout());

        let config = aws_sdk_dynamodb::Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .region(Region::from_static("local"))
            .credentials_provider(Credentials::new("stub", "stub", None, None, "stub"))
            .retry_config(RetryConfig::standard())
            .timeout_config(timeouts.build())
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
            .http_client(self.clone());
        Client::from_conf(config.build())
    }
}

/// A held lock that a background thread renews, and a runtime for the lock's caller.
pub(crate) fn held_lock() -> (Runtime, Lock) {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let lock = runtime.block_on(async {
        let locks = Stub::default().locks().build().await.unwrap();
        locks.acquire("job").await.unwrap()
    });
    (runtime, lock)
}

/// The parts of a request that this crate sent, so that the SDK alone can send it again.
struct Request {
    client: Client,
    table: String,
    key: HashMap<String, AttributeValue>,
    names: HashMap<String, String>,
    values: HashMap<String, AttributeValue>,
    /// Empty for a read.
    update: String,
    /// Empty for a read.
    condition: String,
    consistent_read: Option<bool>,
}

impl Request {
    /// Parses the JSON body of a request, which `client` will send again.
    fn parse(client: Client, body: &Value) -> Self {
        let object = |field: &str| body[field].as_object().cloned().unwrap_or_default();
        let attributes =
            |field: &str| object(field).into_iter().map(|(name, value)| (name, attribute(&value))).collect();
        let text = |field: &str| body[field].as_str().map(str::to_owned);
        let names = object("ExpressionAttributeNames")
            .into_iter()
            .map(|(placeholder, name)| (placeholder, name.as_str().unwrap().to_owned()));

        Self {
            client,
            table: text("TableName").unwrap(),
            key: attributes("Key"),
            names: names.collect(),
            values: attributes("ExpressionAttributeValues"),
            update: text("UpdateExpression").unwrap_or_default(),
            condition: text("ConditionExpression").unwrap_or_default(),
            consistent_read: body["ConsistentRead"].as_bool(),
        }
    }

    /// Sends the request as an `UpdateItem`. Each call builds the request anew, as a caller of the SDK does.
    async fn update(&self) {
        let request = self
            .client
            .update_item()
            .table_name(&self.table)
            .set_key(Some(self.key.clone()))
            .set_expression_attribute_names(Some(self.names.clone()))
            .set_expression_attribute_values(Some(self.values.clone()))
            .update_expression(&self.update)
            .condition_expression(&self.condition)
            .return_values(ReturnValue::UpdatedNew)
            .return_values_on_condition_check_failure(ReturnValuesOnConditionCheckFailure::AllOld)
            .return_consumed_capacity(ReturnConsumedCapacity::Total);
        Box::pin(request.send()).await.unwrap();
    }

    /// Sends the request as a `GetItem`, and does not decode the record.
    async fn get(&self) {
        let request = self
            .client
            .get_item()
            .table_name(&self.table)
            .set_key(Some(self.key.clone()))
            .set_consistent_read(self.consistent_read)
            .return_consumed_capacity(ReturnConsumedCapacity::Total);
        assert!(Box::pin(request.send()).await.unwrap().item.is_some());
    }
}

fn attribute(value: &Value) -> AttributeValue {
    match (value["S"].as_str(), value["N"].as_str(), value["BOOL"].as_bool()) {
        (Some(text), None, None) => AttributeValue::S(text.into()),
        (None, Some(number), None) => AttributeValue::N(number.into()),
        (None, None, Some(flag)) => AttributeValue::Bool(flag),
        _ => panic!("not an attribute of a heartbeat: {value}"),
    }
}

/// A `LockClient` with a held lock, and the same requests for the plain AWS SDK. The benchmark and the client's
/// background tasks share one thread, and tokio's paused clock advances only when that thread is idle.
pub(crate) struct OneThread {
    runtime: Runtime,
    locks: LockClient,
    lock: Lock,
    /// The request of the lock's heartbeat.
    heartbeat_request: Request,
    /// The request of a read of [`FIXED_KEY`].
    read_request: Request,
}

impl OneThread {
    pub(crate) fn new() -> Self {
        // The runtime has no I/O driver. With a driver, each switch between tasks would cost a system call that the SDK
        // alone does not make.
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let stub = Stub::default();

        let (locks, lock, heartbeat_request, read_request) = runtime.block_on(async {
            let locks = stub.locks().simulated(1).build().await.unwrap();
            let lock = locks.acquire("job").await.unwrap();

            let heartbeat_body = stub.request_of(lock.heartbeat().into_future()).await;
            let read_body = stub.request_of(locks.get(FIXED_KEY)).await;
            let heartbeat_request = Request::parse(stub.sdk(), &heartbeat_body);
            let read_request = Request::parse(stub.sdk(), &read_body);

            // The comparison is fair only if the SDK alone sends the same requests as this crate.
            assert_eq!(stub.request_of(heartbeat_request.update()).await, heartbeat_body);
            assert_eq!(stub.request_of(read_request.get()).await, read_body);
            (locks, lock, heartbeat_request, read_request)
        });
        Self { runtime, locks, lock, heartbeat_request, read_request }
    }

    pub(crate) fn renew(&self) {
        self.runtime.block_on(async { self.lock.heartbeat().await.unwrap() });
    }

    pub(crate) fn renew_by_sdk(&self) {
        self.runtime.block_on(self.heartbeat_request.update());
    }

    pub(crate) fn read(&self) {
        self.runtime.block_on(async { assert!(self.locks.get(FIXED_KEY).await.unwrap().is_some()) });
    }

    pub(crate) fn read_by_sdk(&self) {
        self.runtime.block_on(self.read_request.get());
    }
}
