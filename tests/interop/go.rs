//! A scripted Go peer. It sends the requests that dynamolock v5.0.0 really sent, in the order of its algorithm,
//! with the test's key, owner, lease, versions and data. The requests were captured with their responses in
//! `dynamolock-v5.0.0.requests.jsonl`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dynamo_elector_rig::clock::{instant, now};
use dynamo_elector_rig::peer::Settings;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde_json::{Map, Value, json};
use tokio::runtime::Runtime;

use super::commands::{
    Commands, TICK_INTERVAL, exit_at_end_of_input, parse_attributes, parse_data, parse_millis, print_error, serve,
};

/// The attributes that dynamolock itself manages. It calls all others *additional* attributes.
const OWN_ATTRIBUTES: [&str; 6] = ["key", "ownerName", "leaseDuration", "recordVersionNumber", "isReleased", "data"];
/// The test server checks no signature.
const AUTHORIZATION: &str =
    "AWS4-HMAC-SHA256 Credential=x/20260101/us-east-1/dynamodb/aws4_request, SignedHeaders=host, Signature=0";

/// A captured request. The discriminant is the request's line in the capture, counted from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Captured {
    Get = 1,
    Heartbeat = 3,
    HeartbeatReplacingData = 4,
    HeartbeatDeletingData = 5,
    Release = 6,
    Delete = 12,
    PutFree = 14,
    PutExpired = 19,
}

struct Request {
    operation: String,
    body: Value,
}

impl Request {
    /// Replaces a value of the captured request. `pointer` is a JSON pointer into the body.
    fn set(&mut self, pointer: &str, value: Value) {
        let place = self.body.pointer_mut(pointer);
        *place.unwrap_or_else(|| panic!("the captured {} has no {pointer}", self.operation)) = value;
    }
}

/// What the client knows of a lock that it holds.
#[derive(Debug, Clone)]
struct HeldLock {
    version: String,
    /// The start of the lease, which dynamolock calls the lookup time.
    lease_start: Instant,
    /// After a refused heartbeat, dynamolock stops the heartbeats without marking the lock as lost.
    has_heartbeats: bool,
}

/// A version of another client's record that a waiting client has read.
struct Observation {
    version: Value,
    first_seen_at: Instant,
    lease: Duration,
}

#[derive(Clone)]
struct GoPeer {
    settings: Settings,
    runtime: Arc<Runtime>,
    http: Client<HttpConnector, Full<Bytes>>,
    capture: Arc<Vec<Value>>,
    held: Arc<Mutex<HashMap<String, HeldLock>>>,
    /// Heartbeats and releases exclude each other, as in dynamolock.
    one_write_at_a_time: Arc<Mutex<()>>,
}

pub(super) fn main() {
    let lines = include_str!("dynamolock-v5.0.0.requests.jsonl").lines();
    let mut peer = GoPeer {
        settings: Settings::from_env(),
        runtime: Arc::new(Runtime::new().unwrap()),
        http: Client::builder(TokioExecutor::new()).build_http(),
        capture: Arc::new(lines.map(|line| serde_json::from_str(line).unwrap()).collect()),
        held: Arc::default(),
        one_write_at_a_time: Arc::default(),
    };

    if !peer.settings.heartbeat.is_zero() {
        let peer = peer.clone();
        std::thread::spawn(move || peer.send_heartbeats_forever());
    }
    serve("dynamolock-scripted", "v5.0.0", &mut peer);
}

impl Commands for GoPeer {
    fn execute(&mut self, command: &str, arguments: &[&str]) -> Result<String, String> {
        let response = match (command, arguments) {
            ("acquire", [key, wait, data, attributes]) => {
                let is_acquired =
                    self.acquire(key, parse_millis(wait), parse_data(data), &parse_attributes(attributes))?;
                if is_acquired { "acquired" } else { "refused" }
            }
            ("try", [key]) => {
                let is_acquired = self.try_acquire(key)?;
                if is_acquired { "acquired" } else { "refused" }
            }
            ("beat", [key, data]) => {
                let is_renewed = self.heartbeat(key, parse_data(data))?;
                if is_renewed { "ok" } else { "lost" }
            }
            ("release", [key, mode]) => {
                let captured = if *mode == "delete" { Captured::Delete } else { Captured::Release };
                if self.release(key, captured)? { "released" } else { "lost" }
            }
            ("believes", [key]) if self.is_valid(key) => "yes",
            ("believes", [_]) => "no",
            ("get", [key]) => return self.get(key),
            ("contend", [key, hold, pause]) => self.contend(key, parse_millis(hold), parse_millis(pause)),
            _ => return Err(format!("not a command: {command} {arguments:?}")),
        };
        Ok(response.to_owned())
    }
}

impl GoPeer {
    /// A copy of a captured request, for this peer's table.
    fn request(&self, captured: Captured) -> Request {
        let line = &self.capture[captured as usize];
        let operation = line["operation"].as_str().unwrap().to_owned();
        let mut request = Request { operation, body: line["request"].clone() };
        request.set("/TableName", json!(self.settings.table));
        request
    }

    /// A copy of a captured write whose condition is that this peer still holds the lock.
    fn holders_request(&self, captured: Captured, key: &str, lock: &HeldLock) -> Request {
        let mut request = self.request(captured);
        request.set("/Key/key", text(key));
        request.set("/ExpressionAttributeValues/:0", text(&lock.version));
        request.set("/ExpressionAttributeValues/:1", text(&self.settings.owner));
        request
    }

    /// Returns the body of a successful response, or the text of the error.
    fn send(&self, request: &Request) -> Result<Value, String> {
        let request = hyper::Request::post(&self.settings.endpoint)
            .header("x-amz-target", format!("DynamoDB_20120810.{}", request.operation))
            .header("content-type", "application/x-amz-json-1.0")
            .header("authorization", AUTHORIZATION)
            .body(Full::new(Bytes::from(request.body.to_string())))
            .unwrap();

        self.runtime.block_on(async {
            let response = self.http.request(request).await.map_err(|error| error.to_string())?;
            let is_success = response.status().is_success();
            let body = response.into_body().collect().await.map_err(|error| error.to_string())?.to_bytes();
            let body = String::from_utf8_lossy(&body).into_owned();
            if is_success { serde_json::from_str(&body).map_err(|error| error.to_string()) } else { Err(body) }
        })
    }

    /// Sends a conditional write. Returns whether its condition held.
    fn write(&self, request: &Request) -> Result<bool, String> {
        match self.send(request) {
            Ok(_) => Ok(true),
            Err(error) if error.contains("ConditionalCheckFailed") => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn read(&self, key: &str) -> Result<Option<Value>, String> {
        let mut request = self.request(Captured::Get);
        request.set("/Key/key", text(key));
        let response = self.send(&request)?;
        Ok(response.get("Item").filter(|item| !item.is_null()).cloned())
    }

    fn lease_attribute(&self) -> Value {
        let seconds = self.settings.lease.as_secs_f64();
        assert!(seconds < 60.0, "Go would write a lease of {seconds} s with minutes");
        text(&format!("{seconds}s"))
    }

    /// Claims the lock with a whole new item, which has these additional attributes. The item keeps the data of the
    /// `existing` item unless `data` replaces it. Returns whether the claim succeeded.
    fn claim(
        &self,
        captured: Captured,
        key: &str,
        existing: Option<&Value>,
        data: Option<&str>,
        attributes: &Map<String, Value>,
    ) -> Result<bool, String> {
        let version = new_version();
        let mut request = self.request(captured);
        request.set("/Item/key", text(key));
        request.set("/Item/ownerName", text(&self.settings.owner));
        request.set("/Item/leaseDuration", self.lease_attribute());
        request.set("/Item/recordVersionNumber", text(&version));
        if captured == Captured::PutExpired {
            let expired = existing.expect("a takeover follows a read of the expired record");
            request.set("/ExpressionAttributeValues/:0", expired["recordVersionNumber"].clone());
        }

        let item = request.body["Item"].as_object_mut().unwrap();
        item.extend(attributes.clone());
        if let Some(data) = data {
            item.insert("data".into(), binary(data));
        } else if let Some(old_data) = existing.and_then(|existing| existing.get("data")) {
            item.insert("data".into(), old_data.clone());
        }

        let lease_start = instant();
        let is_claimed = self.write(&request)?;
        if is_claimed {
            self.held.lock().unwrap().insert(key.to_owned(), HeldLock { version, lease_start, has_heartbeats: true });
        }
        Ok(is_claimed)
    }

    /// The acquisition loop of dynamolock, which claims the record when it is free or has not changed for a lease. The
    /// loop gives up after the record's lease plus `wait`. Returns whether the lock was acquired.
    fn acquire(
        &self,
        key: &str,
        wait: Duration,
        data: Option<&str>,
        attributes: &[(&str, &str)],
    ) -> Result<bool, String> {
        let start = instant();
        let mut time_limit = wait;
        let mut observation: Option<Observation> = None;
        let mut attributes = attributes.iter().map(|&(name, value)| (name.to_owned(), text(value))).collect();

        loop {
            let existing = self.read(key)?;
            merge_additional_attributes(&mut attributes, existing.as_ref());

            let mut claim = None;
            if let Some(item) = &existing {
                let lease = parse_go_duration(item["leaseDuration"]["S"].as_str().unwrap_or_default())?;
                let version = &item["recordVersionNumber"];
                if is_released(item) {
                    claim = Some(Captured::PutFree);
                } else if let Some(unchanged) = observation.as_ref().filter(|seen| seen.version == *version) {
                    if unchanged.first_seen_at.elapsed() > unchanged.lease {
                        claim = Some(Captured::PutExpired);
                    }
                } else {
                    if observation.is_none() {
                        time_limit += lease;
                    }
                    observation = Some(Observation { version: version.clone(), first_seen_at: instant(), lease });
                }
            } else {
                claim = Some(Captured::PutFree);
            }

            if let Some(captured) = claim {
                if self.claim(captured, key, existing.as_ref(), data, &attributes)? {
                    return Ok(true);
                }
            } else if start.elapsed() > time_limit {
                return Ok(false);
            }
            std::thread::sleep(self.settings.poll.expect("the tests set the poll interval"));
        }
    }

    /// Imitates dynamolock's option `FailIfLocked`, which gives up on any record that is not released, however old.
    fn try_acquire(&self, key: &str) -> Result<bool, String> {
        let existing = self.read(key)?;
        if existing.as_ref().is_some_and(|item| !is_released(item)) {
            return Ok(false);
        }

        let mut attributes = Map::new();
        merge_additional_attributes(&mut attributes, existing.as_ref());
        self.claim(Captured::PutFree, key, existing.as_ref(), None, &attributes)
    }

    fn send_heartbeats_forever(&self) {
        loop {
            std::thread::sleep(self.settings.heartbeat);
            let keys: Vec<String> = self.held.lock().unwrap().keys().cloned().collect();
            for key in keys {
                // dynamolock only logs a failed heartbeat, and tries again in the next round.
                let _ = self.heartbeat(&key, None);
            }
        }
    }

    /// `data` is the new data in base64, or `delete`. Returns whether the lease was renewed.
    fn heartbeat(&self, key: &str, data: Option<&str>) -> Result<bool, String> {
        let _guard = self.one_write_at_a_time.lock().unwrap();
        let Some(lock) = self.held.lock().unwrap().get(key).cloned() else { return Ok(false) };
        if !lock.has_heartbeats || lock.lease_start.elapsed() > self.settings.lease {
            return Ok(false);
        }

        let mut request = match data {
            None => self.holders_request(Captured::Heartbeat, key, &lock),
            Some("delete") => self.holders_request(Captured::HeartbeatDeletingData, key, &lock),
            Some(data) => {
                let mut request = self.holders_request(Captured::HeartbeatReplacingData, key, &lock);
                request.set("/ExpressionAttributeValues/:4", binary(data));
                request
            }
        };
        let version = new_version();
        request.set("/ExpressionAttributeValues/:2", self.lease_attribute());
        request.set("/ExpressionAttributeValues/:3", text(&version));

        let lease_start = instant();
        let is_renewed = self.write(&request)?;
        let mut held = self.held.lock().unwrap();
        if is_renewed {
            held.insert(key.to_owned(), HeldLock { version, lease_start, has_heartbeats: true });
        } else if let Some(lock) = held.get_mut(key) {
            lock.has_heartbeats = false;
        }
        Ok(is_renewed)
    }

    /// `captured` is the request that keeps or deletes the record. Returns whether the peer still held the lock.
    fn release(&self, key: &str, captured: Captured) -> Result<bool, String> {
        let _guard = self.one_write_at_a_time.lock().unwrap();
        let Some(lock) = self.held.lock().unwrap().remove(key) else { return Ok(false) };
        self.write(&self.holders_request(captured, key, &lock))
    }

    fn is_valid(&self, key: &str) -> bool {
        let held = self.held.lock().unwrap();
        held.get(key).is_some_and(|lock| lock.lease_start.elapsed() <= self.settings.lease)
    }

    /// The method `Get` of dynamolock knows no lease start for another client's lock. So it reports such a lock as
    /// expired, whatever the holder does.
    fn get(&self, key: &str) -> Result<String, String> {
        let Some(item) = self.read(key)? else { return Ok("absent".into()) };

        let owner = item["ownerName"]["S"].as_str().unwrap_or("-");
        let lease_ms = parse_go_duration(item["leaseDuration"]["S"].as_str().unwrap_or("-"))?.as_millis();
        let released = u8::from(item["isReleased"] == text("1"));
        let expired = u8::from(!self.is_valid(key));
        let data = item["data"]["B"].as_str().unwrap_or("-");
        Ok(format!("record {owner} {lease_ms} {released} {expired} {data}"))
    }

    fn contend(&self, key: &str, hold: Duration, pause: Duration) -> ! {
        exit_at_end_of_input();
        loop {
            match self.acquire(key, Duration::from_secs(3_600), None, &[]) {
                Ok(true) => self.hold_and_release(key, hold),
                Ok(false) => print_error("refused"),
                Err(error) => print_error(&error),
            }
            std::thread::sleep(pause);
        }
    }

    /// Holds the acquired lock for up to `hold`, reports the term on stdout, and releases the lock.
    fn hold_and_release(&self, key: &str, hold: Duration) {
        println!("from {} -", now());
        let start = instant();
        while self.is_valid(key) && start.elapsed() < hold {
            println!("tick {}", now());
            std::thread::sleep(TICK_INTERVAL);
        }

        println!("to {}", now());
        let _ = self.release(key, Captured::Release);
    }
}

fn text(value: &str) -> Value {
    json!({ "S": value })
}

fn binary(base64: &str) -> Value {
    json!({ "B": base64 })
}

fn is_released(item: &Value) -> bool {
    item.get("isReleased").is_some()
}

/// Adds the item's additional attributes. As in dynamolock, the value of an earlier read takes precedence, so an
/// acquisition that has waited restores old values.
fn merge_additional_attributes(attributes: &mut Map<String, Value>, item: Option<&Value>) {
    let Some(item) = item.and_then(Value::as_object) else { return };
    for (name, value) in item {
        if !OWN_ATTRIBUTES.contains(&name.as_str()) {
            attributes.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
}

/// A record version in the format of dynamolock: `<nanoseconds>:<52 base32 characters>`.
fn new_version() -> String {
    const BASE32: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
    let random: String = (0..52).map(|_| char::from(BASE32[fastrand::usize(0..32)])).collect();
    format!("{}:{random}", now())
}

/// Parses a lease as Go does. Digits without a unit are an error.
fn parse_go_duration(text: &str) -> Result<Duration, String> {
    let error = || format!("cannot parse lease duration {text:?}");
    let unit_start = text.find(|c: char| c.is_ascii_alphabetic()).ok_or_else(error)?;
    let (digits, unit) = text.split_at(unit_start);
    let number: f64 = digits.parse().map_err(|_| error())?;

    match unit {
        "s" => Ok(Duration::from_secs_f64(number)),
        "ms" => Ok(Duration::from_secs_f64(number / 1_000.0)),
        _ => Err(error()),
    }
}
