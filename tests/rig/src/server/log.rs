//! A log of all requests: the client, the time, the cost, and whether the record changed.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::Value;

/// One request. Its times are those of [`crate::clock::now`].
#[derive(Debug, Clone)]
pub struct Call {
    pub client: usize,
    pub operation: String,
    /// The item's partition key. It is empty for operations on a table.
    pub key: String,
    /// When the whole request had arrived, before any delay. On one host this is also when it was sent.
    pub arrived: u64,
    /// When the engine had served it.
    pub served: Option<u64>,
    /// When the response was sent. `None` if it was lost.
    pub answered: Option<u64>,
    /// Whether it changed the record.
    pub applied: bool,
    /// Capacity units, if the request asks for them.
    pub units: f64,
}

impl Call {
    pub fn is_write(&self) -> bool {
        matches!(self.operation.as_str(), "UpdateItem" | "PutItem" | "DeleteItem" | "TransactWriteItems")
    }
}

/// Shared by all ports of a server. Nothing is removed from it.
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
        let key = body["Key"]["key"]["S"].as_str().or(body["Item"]["key"]["S"].as_str());
        // For a transaction, the key of its first item.
        let key = key.or_else(|| {
            let first = body["TransactItems"][0].as_object()?.values().next()?;
            first["Key"]["key"]["S"].as_str().or(first["Item"]["key"]["S"].as_str())
        });
        let call = Call {
            client,
            operation: operation.into(),
            key: key.unwrap_or_default().into(),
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

    /// All applied writes to `key`, of all clients, in the order in which they were applied.
    pub fn writes_applied(&self, key: &str) -> Vec<Call> {
        let mut calls: Vec<Call> = self.lock().iter().filter(|call| call.applied && call.key == key).cloned().collect();
        calls.sort_by_key(|call| call.served);
        calls
    }
}

/// The capacity units that the engine reports. The response to a refused write has none: it counts as one unit, which
/// DynamoDB charges for records below 1 KB.
fn units(call: &Call, status: u16, response: &[u8]) -> f64 {
    let response: Value = serde_json::from_slice(response).unwrap_or(Value::Null);
    let is_refusal = response["__type"].as_str().is_some_and(|name| name.contains("ConditionalCheckFailed"));
    match (&response["ConsumedCapacity"], status) {
        (Value::Array(tables), _) => tables.iter().filter_map(|table| table["CapacityUnits"].as_f64()).sum(),
        (table, 200) => table["CapacityUnits"].as_f64().unwrap_or_default(),
        _ if is_refusal && call.is_write() => 1.0,
        _ => 0.0,
    }
}
