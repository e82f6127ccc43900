//! Helpers for tests in simulated time. They read and write raw items, inspect requests, inject faults, bound waits,
//! and record logs and metrics. Times that are plain numbers are in milliseconds.

use std::collections::{BTreeMap, HashMap};
use std::future::{Future, IntoFuture};
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::http::HttpRequest;
use aws_sdk_dynamodb::config::{HttpClient, RuntimeComponents, SharedHttpClient};
use aws_sdk_dynamodb::primitives::Blob;
use aws_sdk_dynamodb::types::AttributeValue;
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
};
use dynamo_elector::testing::{Call, Fault, Faults};
use dynamo_elector::{Elector, Embedded, Error, ErrorKind, Leadership, ReleaseOutcome, Service, WorkResult};
use metrics_exporter_prometheus::PrometheusRecorder;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::caller::Caller;

pub type Item = HashMap<String, AttributeValue>;

pub fn text(text: &str) -> AttributeValue {
    AttributeValue::S(text.into())
}

pub fn number(number: u64) -> AttributeValue {
    AttributeValue::N(number.to_string())
}

pub fn bytes(bytes: impl Into<Vec<u8>>) -> AttributeValue {
    AttributeValue::B(Blob::new(bytes))
}

/// Writes a whole item to the lock table, as third-party clients do. It replaces any item with the same key.
#[track_caller]
pub fn put(engine: &Embedded, item: &[(&str, AttributeValue)]) -> impl Future<Output = ()> {
    let item = item.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
    restore(engine, item)
}

/// Writes back an item that [`raw`] has read earlier, as restoring a backup would.
#[track_caller]
pub fn restore(engine: &Embedded, item: Item) -> impl Future<Output = ()> {
    let caller = Caller::capture();
    async move {
        let put = engine.client().put_item().table_name("locks").set_item(Some(item));
        caller.expect(put.send().await, "put the item");
    }
}

/// The attributes of a valid record with which a third-party client holds the lock `job`.
pub fn record(version: &str, lease: &str) -> Vec<(&'static str, AttributeValue)> {
    vec![
        ("key", text("job")),
        ("ownerName", text("third-party")),
        ("leaseDuration", text(lease)),
        ("recordVersionNumber", text(version)),
    ]
}

/// Reads an item of the lock table directly from the engine, bypassing the library and any faults.
#[track_caller]
pub fn raw(engine: &Embedded, key: &str) -> impl Future<Output = Option<Item>> {
    let caller = Caller::capture();
    async move {
        let get = engine.client().get_item().table_name("locks").key("key", text(key)).consistent_read(true);
        caller.expect(get.send().await, &format!("read the item {key:?}")).item
    }
}

/// The size of a value, by the rules for DynamoDB's capacity units.
pub fn billed_size(value: &AttributeValue) -> usize {
    match value {
        AttributeValue::S(text) => text.len(),
        AttributeValue::B(bytes) => bytes.as_ref().len(),
        AttributeValue::N(number) => number.len() / 2 + 2,
        AttributeValue::M(map) => {
            3 + map.iter().map(|(name, value)| name.len() + billed_size(value) + 1).sum::<usize>()
        }
        AttributeValue::L(list) => 3 + list.iter().map(|value| billed_size(value) + 1).sum::<usize>(),
        _ => 1,
    }
}

/// Reads one attribute of the item `job`, which must exist.
#[track_caller]
pub fn attribute(engine: &Embedded, name: &str) -> impl Future<Output = Option<AttributeValue>> {
    let caller = Caller::capture();
    let read = raw(engine, "job");
    async move {
        match read.await {
            Some(mut item) => item.remove(name),
            None => caller.fail(format_args!("could not read {name}: the table has no item \"job\"")),
        }
    }
}

#[track_caller]
pub fn delete(engine: &Embedded, key: &str) -> impl Future<Output = ()> {
    let caller = Caller::capture();
    async move {
        let delete = engine.client().delete_item().table_name("locks").key("key", text(key));
        caller.expect(delete.send().await, &format!("delete the item {key:?}"));
    }
}

/// Parses the JSON body of a request.
#[track_caller]
pub fn body(call: &Call) -> serde_json::Value {
    match serde_json::from_str(&call.body) {
        Ok(body) => body,
        Err(error) => panic!("the body of {call:?} is not JSON: {error}"),
    }
}

/// The key of the item that a request addresses. It is empty if the request has no key.
#[track_caller]
pub fn key_of(call: &Call) -> String {
    body(call)["Key"]["key"]["S"].as_str().unwrap_or_default().to_owned()
}

/// The requests in the log of `faults`, without the first `from` of them.
#[track_caller]
pub fn since(faults: &Faults, from: usize) -> Vec<Call> {
    faults.calls()[from..].iter().map(|(call, _)| call.clone()).collect()
}

/// The value of a placeholder, such as `:owner`, in the expressions of a request.
#[track_caller]
pub fn value(call: &Call, placeholder: &str) -> Option<serde_json::Value> {
    body(call)["ExpressionAttributeValues"].get(placeholder).cloned()
}

/// Whether a request tries to acquire a lease.
#[track_caller]
pub fn claims(call: &Call) -> bool {
    if call.operation != "UpdateItem" {
        return false;
    }

    let sets_owner = value(call, ":owner").is_some();
    let writes_history = key_of(call).ends_with("#terms");
    let has_end_reason = value(call, ":why").is_some();
    // A follower checks its write permission with an acquisition that has fencing token 0 and a condition that always
    // fails.
    let checks_permission = value(call, ":token").is_some_and(|token| token["N"] == "0");
    sets_owner && !writes_history && !has_end_reason && !checks_permission
}

/// Whether a request releases a lease, by marking the record as released or by deleting it.
pub fn is_release(call: &Call) -> bool {
    call.operation == "DeleteItem" || call.body.contains(":released")
}

/// Partitions a client from DynamoDB: every further request is lost, and gets no response.
pub fn cut(faults: &Faults) {
    faults.set(|_| Fault::LoseRequest);
}

/// Calls `fault` to choose the fault for each `UpdateItem` request. The argument is 1 for the first such request, 2 for
/// the second, and so on. All other requests are delivered.
pub fn on_updates(faults: &Faults, mut fault: impl FnMut(u32) -> Fault + Send + 'static) {
    let mut updates = 0;
    faults.set(move |call| {
        if call.operation != "UpdateItem" {
            return Fault::Deliver;
        }
        updates += 1;
        fault(updates)
    });
}

/// A fault that delays the request and the response by these numbers of milliseconds.
pub fn slow(request: u64, response: u64) -> Fault {
    Fault::Delay { request: millis(request), response: millis(response) }
}

/// A fault that makes DynamoDB refuse the request with this exception.
pub fn refusal(exception: &str, message: &str) -> Fault {
    let body =
        serde_json::json!({ "__type": format!("com.amazonaws.dynamodb.v20120810#{exception}"), "message": message });
    Fault::Respond { status: 400, body: body.to_string() }
}

pub fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub async fn sleep(length: u64) {
    tokio::time::sleep(millis(length)).await;
}

/// Polls `work` for `length` milliseconds and then drops it. Returns its output if it finishes earlier.
pub async fn drop_after<T>(length: u64, work: impl IntoFuture<Output = T>) -> Option<T> {
    tokio::time::timeout(millis(length), work.into_future()).await.ok()
}

/// Returns the output of `work`, or fails the test after `bound` milliseconds.
#[track_caller]
pub fn within<F: IntoFuture>(bound: u64, work: F) -> impl Future<Output = F::Output> {
    Caller::capture().within(bound, work)
}

/// Polls `work` once and drops it. Fails the test if that poll finishes the work.
#[track_caller]
pub fn poll_once<T>(work: impl IntoFuture<Output = T>) -> impl Future<Output = ()> {
    let caller = Caller::capture();
    async move {
        let mut work = Box::pin(work.into_future());
        if futures::poll!(&mut work).is_ready() {
            caller.fail("the future finished at its first poll, so the test could not cancel it");
        }
    }
}

/// Returns the kind of the error in `result`. Fails the test if there is no error, or if the error's message is very
/// short or has several lines.
#[track_caller]
pub fn kind<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorKind {
    let error = result.expect_err("expected an error, but the call returned");

    let message = error.to_string();
    assert!(message.len() > 20, "the error message is too short to be useful: {message:?}");
    assert!(!message.contains('\n'), "the error message has more than one line: {message:?}");

    error.kind()
}

/// Runs `work` in simulated time on a new runtime, so that no task is left over from the run of another seed.
pub fn simulated<F: Future>(seed: u64, work: impl FnOnce(u64) -> F) -> F::Output {
    // The seed is printed so that the output of a failed test shows which seed failed.
    println!("starting seed {seed}");

    // The SDK jitters its retries with this generator.
    fastrand::seed(seed);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(work(seed))
}

/// Work that does nothing until its term ends.
pub async fn work_until_cancelled(leadership: Leadership) -> WorkResult {
    leadership.cancelled().await;
    Ok(())
}

/// Work that ignores the end of its lease. It notes the time of its latest step.
pub async fn step_forever(last_step: Arc<Mutex<Option<Instant>>>) -> WorkResult {
    loop {
        *last_step.lock().unwrap() = Some(Instant::now());
        sleep(50).await;
    }
}

/// A service that does nothing while it leads.
pub struct Idle;

impl Service for Idle {
    async fn on_elected(&mut self, _: Leadership) -> WorkResult {
        Ok(())
    }
}

/// Returns a copy of `client` that passes each HTTP request to `forward`. `forward` may send the request on to the
/// store, or respond by itself.
#[track_caller]
pub fn between<F>(client: &Client, forward: F) -> Client
where
    F: Fn(HttpRequest, &SharedHttpConnector) -> HttpConnectorFuture + Send + Sync + 'static,
{
    let store = client.config().http_client().expect("the embedded engine is an HTTP client");
    let between = Between { forward: Arc::new(forward), store };
    Client::from_conf(client.config().to_builder().http_client(between).build())
}

/// The wrapper with which [`between`] intercepts requests. It serves both as the SDK's HTTP client and as that client's
/// connectors. `S` is the wrapped HTTP client or connector.
struct Between<F, S> {
    forward: Arc<F>,
    store: S,
}

impl<F, S> std::fmt::Debug for Between<F, S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Between").finish_non_exhaustive()
    }
}

impl<F> HttpClient for Between<F, SharedHttpClient>
where
    F: Fn(HttpRequest, &SharedHttpConnector) -> HttpConnectorFuture + Send + Sync + 'static,
{
    fn http_connector(&self, settings: &HttpConnectorSettings, components: &RuntimeComponents) -> SharedHttpConnector {
        let store = self.store.http_connector(settings, components);
        SharedHttpConnector::new(Between { forward: Arc::clone(&self.forward), store })
    }
}

impl<F> HttpConnector for Between<F, SharedHttpConnector>
where
    F: Fn(HttpRequest, &SharedHttpConnector) -> HttpConnectorFuture + Send + Sync + 'static,
{
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        (self.forward)(request, &self.store)
    }
}

/// Makes sure that a test's own subscriber gets all events of its thread.
///
/// `tracing` caches for each call site whether any subscriber is interested. If a thread without a subscriber reaches
/// the call site first, other threads miss the event. A global subscriber that answers "sometimes" prevents that.
pub fn trace_everywhere() {
    struct SometimesInterested;

    impl tracing::Subscriber for SometimesInterested {
        fn register_callsite(&self, _: &'static tracing::Metadata<'static>) -> tracing::subscriber::Interest {
            tracing::subscriber::Interest::sometimes()
        }
        fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
            false
        }
        fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
            tracing::span::Id::from_u64(1)
        }
        fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
        fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
        fn event(&self, _: &tracing::Event<'_>) {}
        fn enter(&self, _: &tracing::span::Id) {}
        fn exit(&self, _: &tracing::span::Id) {}
    }

    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| tracing::subscriber::set_global_default(SometimesInterested).unwrap());
}

/// The text that a `tracing` subscriber has logged.
#[derive(Clone, Default)]
pub struct Lines(Arc<Mutex<Vec<u8>>>);

impl Lines {
    /// Records what this thread logs, until the returned guard is dropped.
    pub fn record() -> (Self, tracing::subscriber::DefaultGuard) {
        trace_everywhere();
        let lines = Self::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        (lines, tracing::subscriber::set_default(subscriber))
    }

    pub fn clear(&self) {
        self.0.lock().unwrap().clear();
    }

    pub fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }

    /// The lines of the level `ERROR`, which are those that a program without a subscriber prints.
    pub fn errors(&self) -> Vec<String> {
        self.text().lines().filter(|line| line.contains("ERROR")).map(str::to_owned).collect()
    }
}

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The value of each recorded series, keyed by `name{label=value,…}` with sorted labels. A histogram's number of
/// observations is stored under the histogram's name, without the suffix `_count`.
pub fn snapshot(recorder: &PrometheusRecorder) -> BTreeMap<String, f64> {
    let text = recorder.handle().render();
    let samples = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));

    let mut metrics = BTreeMap::new();
    for line in samples {
        let (series, value) = line.rsplit_once(' ').unwrap();
        let series = series.replace('"', "");
        let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((&series, ""));

        // Nearly all tests use the table `locks`, so the keys omit that label.
        let mut labels: Vec<&str> = labels.split(',').filter(|label| *label != "table=locks").collect();
        labels.sort_unstable();
        let key = format!("{}{{{}}}", name.trim_end_matches("_count"), labels.join(","));
        metrics.insert(key, value.parse().unwrap());
    }
    metrics
}

/// The value of a series in a [`snapshot`]. A missing series gives NaN, which is equal to no expected value.
pub fn at(metrics: &BTreeMap<String, f64>, key: &str) -> f64 {
    metrics.get(key).copied().unwrap_or(f64::NAN)
}

/// Starts a handoff in a new task.
pub fn hand_off(elector: &Elector) -> JoinHandle<Option<ReleaseOutcome>> {
    let elector = elector.clone();
    tokio::spawn(async move { elector.hand_off().await })
}
