//! A scripted Go peer. It sends the requests that dynamolock v5.0.0 really sent, in the order of its algorithm, with
//! its own key, owner, lease, versions and data. The requests were captured with their responses in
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

use super::commands::{Verbs, attributes, serve};

/// Line numbers of the capture, from 0. The capture also says what the program was doing at each request.
mod captured {
    pub(super) const GET: usize = 1;
    pub(super) const PUT_FREE: usize = 14;
    pub(super) const PUT_EXPIRED: usize = 19;
    pub(super) const HEARTBEAT: usize = 3;
    pub(super) const HEARTBEAT_WITH_DATA: usize = 4;
    pub(super) const HEARTBEAT_WITHOUT_DATA: usize = 5;
    pub(super) const RELEASE: usize = 6;
    pub(super) const DELETE: usize = 12;
}

struct Capture {
    requests: Vec<Value>,
}

impl Capture {
    fn load() -> Self {
        let lines = include_str!("dynamolock-v5.0.0.requests.jsonl").lines();
        Self { requests: lines.map(|line| serde_json::from_str(line).unwrap()).collect() }
    }

    /// The request of `line` with these values filled in. Each place is a JSON pointer into the captured request.
    fn fill(&self, line: usize, table: &str, places: &[(&str, Value)]) -> (String, Value) {
        let captured = &self.requests[line];
        let mut request = captured["request"].clone();
        for (place, value) in places.iter().chain([&("/TableName", json!(table))]) {
            *request.pointer_mut(place).unwrap_or_else(|| panic!("line {line} has no {place}")) = value.clone();
        }
        (captured["operation"].as_str().unwrap().to_owned(), request)
    }
}

/// What the client knows of a lock that it holds.
#[derive(Debug, Clone)]
struct Held {
    version: String,
    /// The start of its lease.
    lookup: Instant,
    /// After a loss, the client stops the heartbeats without marking the lock as lost.
    has_heartbeats: bool,
}

/// The client's own attributes. All others are additional ones.
const OWN: [&str; 6] = ["key", "ownerName", "leaseDuration", "recordVersionNumber", "isReleased", "data"];

#[derive(Debug, PartialEq, Eq)]
enum Put {
    Applied,
    Refused,
}

#[derive(Clone)]
struct Go {
    settings: Settings,
    runtime: Arc<Runtime>,
    http: Client<HttpConnector, Full<Bytes>>,
    capture: Arc<Capture>,
    held: Arc<Mutex<HashMap<String, Held>>>,
    /// Heartbeats and releases exclude each other, as in the original.
    mutex: Arc<Mutex<()>>,
}

pub(super) fn main() {
    let go = Go {
        settings: Settings::from_env(),
        runtime: Arc::new(Runtime::new().unwrap()),
        http: Client::builder(TokioExecutor::new()).build_http(),
        capture: Arc::new(Capture::load()),
        held: Arc::default(),
        mutex: Arc::default(),
    };
    if !go.settings.heartbeat.is_zero() {
        let client = go.clone();
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(client.settings.heartbeat);
                let keys: Vec<String> = client.held.lock().unwrap().keys().cloned().collect();
                for key in keys {
                    // A failed heartbeat is logged and retried in the next round, as in the original.
                    let _ = client.heartbeat(&key, "-");
                }
            }
        });
    }
    serve("dynamolock-scripted", "v5.0.0", &mut { go });
}

fn text(value: &str) -> Value {
    json!({ "S": value })
}

impl Go {
    fn send(&self, (operation, body): (String, Value)) -> Result<Value, String> {
        let request = hyper::Request::post(&self.settings.endpoint)
            .header("x-amz-target", format!("DynamoDB_20120810.{operation}"))
            .header("content-type", "application/x-amz-json-1.0")
            .header("authorization", "AWS4-HMAC-SHA256 Credential=x/20260101/us-east-1/dynamodb/aws4_request, SignedHeaders=host, Signature=0")
            .body(Full::new(Bytes::from(body.to_string())))
            .unwrap();
        self.runtime.block_on(async {
            let response = self.http.request(request).await.map_err(|error| error.to_string())?;
            let applied = response.status().is_success();
            let body = response.into_body().collect().await.map_err(|error| error.to_string())?.to_bytes();
            let body = String::from_utf8_lossy(&body).into_owned();
            if applied { serde_json::from_str(&body).map_err(|error| error.to_string()) } else { Err(body) }
        })
    }

    /// A conditional write. Returns whether its condition held.
    fn put(&self, request: (String, Value)) -> Result<Put, String> {
        match self.send(request) {
            Ok(_) => Ok(Put::Applied),
            Err(error) if error.contains("ConditionalCheckFailed") => Ok(Put::Refused),
            Err(error) => Err(error),
        }
    }

    fn key(key: &str) -> (&'static str, Value) {
        ("/Key/key", text(key))
    }

    /// The format is `<nanoseconds>:<52 base32 characters>`.
    fn version() -> String {
        const BASE32: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
        let random = std::iter::repeat_with(|| char::from(BASE32[fastrand::usize(0..32)])).take(52);
        format!("{}:{}", now(), random.collect::<String>())
    }

    fn lease_text(&self) -> Value {
        let seconds = self.settings.lease.as_secs_f64();
        assert!(seconds < 60.0, "Go writes minutes otherwise");
        text(&format!("{seconds}s"))
    }

    fn read(&self, key: &str) -> Result<Option<Value>, String> {
        let response = self.send(self.capture.fill(captured::GET, &self.settings.table, &[Self::key(key)]))?;
        Ok(response.get("Item").filter(|item| !item.is_null()).cloned())
    }

    /// Claims the lock with a whole new item. It contains these additional attributes, and keeps the data that was read
    /// unless `data` replaces it.
    fn claim(
        &self,
        line: usize,
        key: &str,
        existing: Option<&Value>,
        data: &str,
        attributes: &Map<String, Value>,
    ) -> Result<bool, String> {
        let version = Self::version();
        let mut places = vec![
            ("/Item/key", text(key)),
            ("/Item/ownerName", text(&self.settings.owner)),
            ("/Item/leaseDuration", self.lease_text()),
            ("/Item/recordVersionNumber", text(&version)),
        ];
        if line == captured::PUT_EXPIRED {
            let old = existing.expect("an expired record was read");
            places.push(("/ExpressionAttributeValues/:0", old["recordVersionNumber"].clone()));
        }
        let (operation, mut request) = self.capture.fill(line, &self.settings.table, &places);
        let item = request["Item"].as_object_mut().unwrap();
        item.extend(attributes.clone());
        let kept = existing.and_then(|existing| existing.get("data")).filter(|_| data == "-").cloned();
        if let Some(data) = kept.or_else(|| (data != "-").then(|| json!({ "B": data }))) {
            item.insert("data".into(), data);
        }
        let sent = instant();
        let applied = self.put((operation, request))? == Put::Applied;
        if applied {
            self.held.lock().unwrap().insert(key.to_owned(), Held { version, lookup: sent, has_heartbeats: true });
        }
        Ok(applied)
    }

    /// The client's loop: reads the record, claims it if it is free, and otherwise waits for the lease of the record
    /// and the additional time.
    ///
    /// Additional attributes of an earlier read take precedence over the current ones. The original merges them in this
    /// way, and so it restores old values.
    fn acquire(&self, key: &str, wait: Duration, data: &str, more: &[(String, String)]) -> Result<bool, String> {
        let start = instant();
        let mut time_limit = wait;
        let mut observed: Option<(Value, Instant, Duration)> = None;
        let mut attributes: Map<String, Value> = more.iter().map(|(name, value)| (name.clone(), text(value))).collect();
        loop {
            let existing = self.read(key)?;
            for (name, value) in existing.as_ref().and_then(Value::as_object).into_iter().flatten() {
                if !OWN.contains(&name.as_str()) {
                    attributes.entry(name.clone()).or_insert_with(|| value.clone());
                }
            }
            let line = match &existing {
                None => Some(captured::PUT_FREE),
                Some(item) => {
                    let lease = go_duration(item["leaseDuration"]["S"].as_str().unwrap_or_default())?;
                    let version = &item["recordVersionNumber"];
                    match &observed {
                        _ if item.get("isReleased").is_some() => Some(captured::PUT_FREE),
                        Some((seen, since, lease)) if seen == version => {
                            (instant().duration_since(*since) > *lease).then_some(captured::PUT_EXPIRED)
                        }
                        _ => {
                            if observed.is_none() {
                                time_limit += lease;
                            }
                            observed = Some((version.clone(), instant(), lease));
                            None
                        }
                    }
                }
            };
            if let Some(line) = line {
                if self.claim(line, key, existing.as_ref(), data, &attributes)? {
                    return Ok(true);
                }
            } else if start.elapsed() > time_limit {
                return Ok(false);
            }
            std::thread::sleep(self.settings.poll.expect("the tests choose the pause"));
        }
    }

    /// `FailIfLocked`: refuses if the record is held, whoever holds it and for however long.
    fn try_once(&self, key: &str) -> Result<bool, String> {
        let existing = self.read(key)?;
        if existing.as_ref().is_some_and(|item| item.get("isReleased").is_none()) {
            return Ok(false);
        }
        let mut attributes = existing.as_ref().and_then(Value::as_object).cloned().unwrap_or_default();
        attributes.retain(|name, _| !OWN.contains(&name.as_str()));
        self.claim(captured::PUT_FREE, key, existing.as_ref(), "-", &attributes)
    }

    fn heartbeat(&self, key: &str, data: &str) -> Result<bool, String> {
        let _guard = self.mutex.lock().unwrap();
        let Some(held) = self.held.lock().unwrap().get(key).cloned().filter(|held| held.has_heartbeats) else {
            return Ok(false);
        };
        if held.lookup.elapsed() > self.settings.lease {
            return Ok(false);
        }
        let new = Self::version();
        let mut places = vec![
            Self::key(key),
            ("/ExpressionAttributeValues/:0", text(&held.version)),
            ("/ExpressionAttributeValues/:1", text(&self.settings.owner)),
            ("/ExpressionAttributeValues/:2", self.lease_text()),
            ("/ExpressionAttributeValues/:3", text(&new)),
        ];
        let line = match data {
            "-" => captured::HEARTBEAT,
            "delete" => captured::HEARTBEAT_WITHOUT_DATA,
            data => {
                places.push(("/ExpressionAttributeValues/:4", json!({ "B": data })));
                captured::HEARTBEAT_WITH_DATA
            }
        };
        let sent = instant();
        let applied = self.put(self.capture.fill(line, &self.settings.table, &places))? == Put::Applied;
        let mut locks = self.held.lock().unwrap();
        if applied {
            locks.insert(key.to_owned(), Held { version: new, lookup: sent, has_heartbeats: true });
        } else if let Some(lock) = locks.get_mut(key) {
            lock.has_heartbeats = false;
        }
        Ok(applied)
    }

    fn release(&self, key: &str, delete: bool) -> Result<bool, String> {
        let _guard = self.mutex.lock().unwrap();
        let Some(held) = self.held.lock().unwrap().remove(key) else { return Ok(false) };
        let line = if delete { captured::DELETE } else { captured::RELEASE };
        let places = [
            Self::key(key),
            ("/ExpressionAttributeValues/:0", text(&held.version)),
            ("/ExpressionAttributeValues/:1", text(&self.settings.owner)),
        ];
        Ok(self.put(self.capture.fill(line, &self.settings.table, &places))? == Put::Applied)
    }

    fn is_valid(&self, key: &str) -> bool {
        let locks = self.held.lock().unwrap();
        locks.get(key).is_some_and(|held| held.lookup.elapsed() <= self.settings.lease)
    }

    /// `Get` returns a lock of another client without a lookup time, so it counts as expired, whatever its holder does.
    fn get(&self, key: &str) -> Result<String, String> {
        let Some(item) = self.read(key)? else { return Ok("absent".into()) };
        let field = |name: &str| item[name]["S"].as_str().unwrap_or("-").to_owned();
        let released = u8::from(item["isReleased"] == text("1"));
        let lease = go_duration(&field("leaseDuration"))?.as_millis();
        let data = item["data"]["B"].as_str().unwrap_or("-");
        let expired = u8::from(!self.is_valid(key));
        Ok(format!("record {} {lease} {released} {expired} {data}", field("ownerName")))
    }

    fn contend(&self, key: &str, hold: Duration, pause: Duration) -> ! {
        std::thread::spawn(|| {
            std::io::stdin().lines().for_each(drop);
            std::process::exit(0);
        });
        loop {
            match self.acquire(key, Duration::from_secs(3_600), "-", &[]) {
                Ok(true) => {
                    println!("from {} -", now());
                    let start = instant();
                    while self.is_valid(key) && start.elapsed() < hold {
                        println!("tick {}", now());
                        std::thread::sleep(Duration::from_millis(5));
                    }
                    println!("to {}", now());
                    let _ = self.release(key, false);
                }
                Ok(false) => println!("error refused"),
                Err(error) => println!("error {}", error.replace('\n', " ")),
            }
            std::thread::sleep(pause);
        }
    }
}

/// Parses a lease as Go does. Digits without a unit are an error.
fn go_duration(text: &str) -> Result<Duration, String> {
    let error = || format!("cannot parse lease duration {text:?}");
    let (digits, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).ok_or_else(error)?);
    let number: f64 = digits.parse().map_err(|_| error())?;
    match unit {
        "s" => Ok(Duration::from_secs_f64(number)),
        "ms" => Ok(Duration::from_secs_f64(number / 1_000.0)),
        _ => Err(error()),
    }
}

impl Verbs for Go {
    fn execute(&mut self, verb: &str, arguments: &[&str]) -> Result<String, String> {
        let response = |yes: bool, words: [&str; 2]| Ok(words[usize::from(!yes)].to_owned());
        let millis = |text: &str| Duration::from_millis(text.parse().unwrap());
        match (verb, arguments) {
            ("acquire", [key, wait, data, more]) => {
                response(self.acquire(key, millis(wait), data, &attributes(more))?, ["acquired", "refused"])
            }
            ("try", [key]) => response(self.try_once(key)?, ["acquired", "refused"]),
            ("beat", [key, data]) => response(self.heartbeat(key, data)?, ["ok", "lost"]),
            ("release", [key, mode]) => response(self.release(key, *mode == "delete")?, ["released", "lost"]),
            ("believes", [key]) => response(self.is_valid(key), ["yes", "no"]),
            ("get", [key]) => self.get(key),
            ("contend", [key, hold, pause]) => self.contend(key, millis(hold), millis(pause)),
            _ => Err(format!("not a command: {verb} {arguments:?}")),
        }
    }
}
