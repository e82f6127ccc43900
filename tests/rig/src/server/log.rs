//! A log of all requests: the client, the time, the cost, and whether the record changed.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::Value;

/// One logged request. Its timestamps come from [`crate::clock::now`].
#[derive(Debug, Clone)]
pub struct Call {
    pub client: usize,
    pub operation: String,
    /// The item's partition key, or an empty string for an operation on a table.
    pub key: String,
    /// When the server had received the whole request, before any simulated network delay. On one host this is also
    /// when the client sent the request.
    pub arrived: u64,
    /// When the engine had served the request.
    pub served: Option<u64>,
    /// When the response was sent. `None` if the request or the response was lost.
    pub answered: Option<u64>,
    /// Whether the request changed the record.
    pub applied: bool,
    /// The consumed capacity units. The engine reports them only if the request asks for them.
    pub units: f64,
}

impl Call {
    pub fn is_write(&self) -> bool {
        matches!(self.operation.as_str(), "UpdateItem" | "PutItem" | "DeleteItem" | "TransactWriteItems")
    }
}

/// The requests to all ports of a store. The log only grows.
#[derive(Clone, Default)]
pub struct Log {
    calls: Arc<Mutex<Vec<Call>>>,
}

impl Log {
    fn lock(&self) -> MutexGuard<'_, Vec<Call>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a request and returns its index.
    pub fn arrived(&self, client: usize, operation: &str, body: &Value, at: u64) -> usize {
        let call = Call {
            client,
            operation: operation.into(),
            key: partition_key(body).unwrap_or_default().into(),
            arrived: at,
            served: None,
            answered: None,
            applied: false,
            units: 0.0,
        };

        let mut calls = self.lock();
        calls.push(call);
        calls.len() - 1
    }

    /// Records the engine's response to the request with the index `call`.
    pub fn served(&self, call: usize, status: u16, response: &[u8], at: u64) {
        let mut calls = self.lock();
        let call = &mut calls[call];
        call.served = Some(at);
        call.applied = status == 200 && call.is_write();
        call.units = units(call, status, response);
    }

    pub(super) fn answered(&self, call: usize, at: u64) {
        self.lock()[call].answered = Some(at);
    }

    /// The requests of one client that arrived at or after `from`.
    pub fn of(&self, client: usize, from: u64) -> Vec<Call> {
        self.lock().iter().filter(|call| call.client == client && call.arrived >= from).cloned().collect()
    }

    /// For each answered request, the nanoseconds from its arrival to its response.
    pub fn round_trips(&self) -> Vec<u64> {
        self.lock().iter().filter_map(|call| Some(call.answered? - call.arrived)).collect()
    }

    /// All applied writes to `key`, of all clients, in the order in which the server has noted them as served.
    pub fn writes_applied(&self, key: &str) -> Vec<Call> {
        let mut calls: Vec<Call> = self.lock().iter().filter(|call| call.applied && call.key == key).cloned().collect();
        calls.sort_by_key(|call| call.served);
        calls
    }
}

/// The partition key of the item that a request addresses. For a transaction, this is the key of the first item.
fn partition_key(body: &Value) -> Option<&str> {
    if let Some(key) = item_key(body) {
        return Some(key);
    }

    let first_action = body["TransactItems"][0].as_object()?.values().next()?;
    item_key(first_action)
}

/// The partition key in an action on one item. A put has the key in `Item`, and all other actions have it in `Key`.
fn item_key(action: &Value) -> Option<&str> {
    action["Key"]["key"]["S"].as_str().or(action["Item"]["key"]["S"].as_str())
}

/// The capacity units that the engine reports. The response to a refused write reports none, so a refused write counts
/// as one unit, which DynamoDB charges for records below 1 KB.
fn units(call: &Call, status: u16, response: &[u8]) -> f64 {
    let response: Value = serde_json::from_slice(response).unwrap_or(Value::Null);
    let consumed = &response["ConsumedCapacity"];

    // A transaction reports the units of each table.
    if let Value::Array(tables) = consumed {
        return tables.iter().filter_map(|table| table["CapacityUnits"].as_f64()).sum();
    }
    if status == 200 {
        return consumed["CapacityUnits"].as_f64().unwrap_or_default();
    }

    let is_refusal = response["__type"].as_str().is_some_and(|name| name.contains("ConditionalCheckFailed"));
    if is_refusal && call.is_write() { 1.0 } else { 0.0 }
}
