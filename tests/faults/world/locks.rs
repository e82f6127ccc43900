//! The invariants of locks:
//!
//! - A key has at most one valid lock (I1), and its fencing tokens rise (I2).
//! - A valid lock shows the data and the attributes of its record.
//! - A caller that never had a lock changes none of its data, except by the `data` of its claim, as documented.
//! - A requested heartbeat succeeds once the table is healthy.
//! - `is_expired()` is never true while the holder is valid.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};

use aws_smithy_types::base64;
use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{Embedded, Lock, LockClient, Timing};
use futures::FutureExt;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::invariants::Invariants;
use crate::support::sleep;

/// What the test knows about one key.
#[derive(Debug, Default)]
struct KeyState {
    /// The latest lock that was valid when its caller got it.
    holder: Weak<Lock>,
    /// The data that the latest holder had. `None` if there was none, or if a holder may have deleted the record since.
    checkpoint: Option<String>,
    /// All data that may replace a checkpoint.
    overwrites: BTreeSet<String>,
    /// For each process, when the latest fault of its requests for this key is over.
    healthy_from: BTreeMap<String, Instant>,
}

#[derive(Debug)]
pub(crate) struct LockInvariants {
    engine: Embedded,
    invariants: Arc<Invariants>,
    keys: Mutex<BTreeMap<String, KeyState>>,
}

fn data_of(item: &Value) -> Option<String> {
    let encoded = item["data"]["B"].as_str()?;
    Some(String::from_utf8(base64::decode(encoded).unwrap()).unwrap())
}

impl LockInvariants {
    /// The additional attribute that each claim must set to a text of its own.
    pub(crate) const ATTRIBUTE: &str = "caller";

    pub(super) fn new(engine: &Embedded, invariants: &Arc<Invariants>) -> Self {
        Self { engine: engine.clone(), invariants: Arc::clone(invariants), keys: Mutex::default() }
    }

    fn with_key<T>(&self, key: &str, act: impl FnOnce(&mut KeyState) -> T) -> T {
        act(self.keys.lock().unwrap().entry(key.to_owned()).or_default())
    }

    /// The item as JSON, or `Null` if there is none. The read bypasses the SDK, so that no other task runs meanwhile.
    fn stored_item(&self, key: &str) -> Value {
        let request = json!({ "TableName": "locks", "Key": { "key": { "S": key } }, "ConsistentRead": true });
        let response = self.engine.dispatch("GetItem", request.to_string().into_bytes());
        let (status, body) = response.now_or_never().expect("an engine in memory responds immediately");

        assert_eq!(status, 200, "the status of the read of {key}");
        serde_json::from_slice::<Value>(&body).unwrap()["Item"].take()
    }

    /// Notes for how long `fault` disturbs the process. Before a write, which could hide a loss, checks the checkpoint.
    pub(super) fn on_request(&self, process: &str, key: &str, call: &Call, fault: &Fault) {
        if call.operation == "UpdateItem" {
            self.check_checkpoint(key);
        }

        let over_at = match fault {
            Fault::Deliver | Fault::Duplicate { .. } => return,
            Fault::Delay { request, response } => Instant::now() + *request + *response,
            // The client must first notice that there is no response.
            Fault::LoseRequest | Fault::LoseResponse => Instant::now() + Timing::default().operation_timeout(),
            _ => Instant::now(),
        };
        self.with_key(key, |state| {
            let healthy_from = state.healthy_from.entry(process.to_owned()).or_insert(over_at);
            *healthy_from = over_at.max(*healthy_from);
        });
    }

    /// The lock on `key` that a caller has, if that lock is valid.
    pub(crate) fn valid_lock(&self, key: &str) -> Option<Arc<Lock>> {
        self.with_key(key, |state| state.holder.upgrade()).filter(|lock| lock.is_valid())
    }

    /// Checks a lock that a caller has just got. The caller holds it until it drops or unwraps the `Arc`.
    pub(crate) fn check_new_lock(&self, process: &str, lock: &Arc<Lock>) {
        // The lock may have expired while its caller was stalled.
        if !lock.is_valid() {
            return;
        }

        let key = lock.key().to_string();
        if self.valid_lock(&key).is_some() {
            self.invariants.report_violation(format!("{process} gets {key} while another lock on it is valid"));
        }
        self.with_key(&key, |state| state.holder = Arc::downgrade(lock));

        if let Ok(token) = lock.fencing_token() {
            self.invariants.check_new_term(&key, process, token);
        }
        self.check_content(process, lock);
    }

    /// Checks that a valid lock shows the content of its record, and makes its data the checkpoint. Call this only
    /// while no heartbeat with data is pending.
    pub(crate) fn check_content(&self, process: &str, lock: &Lock) {
        if !lock.is_valid() {
            return;
        }

        let key = lock.key().to_string();
        let item = self.stored_item(&key);
        let stored = (data_of(&item), item[Self::ATTRIBUTE]["S"].as_str().map(str::to_owned));
        let shown_data = lock.data().map(|data| String::from_utf8(data).unwrap());
        let shown_attribute = lock.attributes().get(Self::ATTRIBUTE).and_then(|value| value.as_s().ok().cloned());
        let shown = (shown_data, shown_attribute);
        if shown != stored {
            self.invariants.report_violation(format!("{process} sees {shown:?} in {key}, whose record has {stored:?}"));
        }

        self.check_checkpoint(&key);
        self.with_key(&key, |state| state.checkpoint = data_of(&item));
    }

    /// Notes that a holder, or a claim with `data`, is about to write `data`.
    pub(crate) fn allow_overwrite(&self, key: &str, data: &str) {
        self.with_key(key, |state| state.overwrites.insert(data.to_owned()));
    }

    /// Notes that a caller which has had the lock is about to delete the record by its release.
    pub(crate) fn allow_deletion(&self, key: &str) {
        self.check_checkpoint(key);
        self.with_key(key, |state| state.checkpoint = None);
    }

    /// Checks that the record still has the data of its latest holder, or data that was allowed to replace it.
    pub(crate) fn check_checkpoint(&self, key: &str) {
        let Some(checkpoint) = self.with_key(key, |state| state.checkpoint.clone()) else { return };
        let stored = data_of(&self.stored_item(key));

        let is_allowed =
            |data: &String| *data == checkpoint || self.with_key(key, |state| state.overwrites.contains(data));
        if !stored.as_ref().is_some_and(is_allowed) {
            self.with_key(key, |state| state.checkpoint = None);
            let violation =
                format!("a caller that never had {key} has changed its data from {checkpoint:?} to {stored:?}");
            self.invariants.report_violation(violation);
        }
    }

    /// Requests a heartbeat, and returns whether it has succeeded. Checks that it fails only if the lock ends, and that
    /// it does not stay pending for a heartbeat period in which no request of this process for the key meets a fault.
    pub(crate) async fn check_heartbeat(
        &self,
        process: &str,
        locks: &LockClient,
        lock: &Lock,
        data: Option<String>,
    ) -> bool {
        let key = lock.key().to_string();
        let mut heartbeat = lock.heartbeat();
        if let Some(data) = data {
            self.allow_overwrite(&key, &data);
            heartbeat = heartbeat.data(data);
        }

        let requested_at = Instant::now();
        let becomes_overdue = async {
            loop {
                sleep(20).await;
                let healthy_from = self.with_key(&key, |state| state.healthy_from.get(process).copied());
                let due_from = healthy_from.unwrap_or(requested_at).max(requested_at);
                if due_from.elapsed() > locks.timing().heartbeat() {
                    return;
                }
            }
        };

        // After a stall both futures may be ready, so the heartbeat comes first.
        let failure = tokio::select! { biased;
            result = heartbeat.into_future() => match result {
                Ok(()) => return true,
                Err(error) => format!("has failed: {error}"),
            },
            () = becomes_overdue => "is still pending on a healthy table".to_owned(),
        };
        if lock.is_valid() {
            self.invariants.report_violation(format!("the heartbeat of {process} for the valid lock {key} {failure}"));
        }
        false
    }

    /// Reads the record. If one lock was valid from the send to the response, checks that the record has not expired,
    /// and returns `true`.
    pub(crate) async fn check_expiry(&self, process: &str, locks: &LockClient, key: &str) -> bool {
        // A strong reference would delay the release of the lock.
        let lock = self.valid_lock(key).map(|lock| Arc::downgrade(&lock)).unwrap_or_default();
        let Ok(record) = locks.get(key).await else { return false };
        if !lock.upgrade().is_some_and(|lock| lock.is_valid()) {
            return false;
        }

        if record.as_ref().is_none_or(|record| record.is_expired()) {
            let violation = format!("{process} sees {key} as expired while its holder is valid: {record:?}");
            self.invariants.report_violation(violation);
        }
        true
    }
}
