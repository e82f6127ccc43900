//! A log of all requests: the client, the time, the cost, and whether the record changed.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Serialize;
use serde_json::Value;

use crate::statistics::{Summary, seconds};

/// One request.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) client: usize,
    pub(crate) operation: String,
    /// The item's partition key. It is empty for operations on a table.
    pub(crate) key: String,
    /// When the whole request had arrived, before any delay. On one host this is also when it was sent.
    pub(crate) arrived: u64,
    /// When the engine had served it.
    pub(crate) served: Option<u64>,
    /// When the response was sent. `None` if it was lost.
    pub(crate) answered: Option<u64>,
    /// Whether it changed the record.
    pub(crate) applied: bool,
    /// Capacity units.
    pub(crate) units: f64,
}

impl Call {
    pub(crate) fn is_write(&self) -> bool {
        matches!(self.operation.as_str(), "UpdateItem" | "PutItem" | "DeleteItem" | "TransactWriteItems")
    }
}

/// Requests and their capacity units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, serde::Deserialize)]
pub(crate) struct Cost {
    pub(crate) reads: usize,
    pub(crate) read_units: f64,
    pub(crate) writes: usize,
    pub(crate) write_units: f64,
}

impl Cost {
    /// The price in millionths of a dollar, at the rates of `docs/capacity.md`.
    pub(crate) fn microdollars(self) -> f64 {
        self.read_units * 0.125 + self.write_units * 0.625
    }

    /// Whether the engine can report the capacity units of this operation.
    pub(crate) fn is_reported_for(operation: &str) -> bool {
        let reported = ["GetItem", "PutItem", "UpdateItem", "DeleteItem", "Query", "Scan", "TransactWriteItems"];
        reported.contains(&operation)
    }

    pub(crate) fn of<'a>(calls: impl IntoIterator<Item = &'a Call>) -> Self {
        let mut cost = Self::default();
        for call in calls.into_iter().filter(|call| !call.key.is_empty()) {
            if call.is_write() {
                cost.writes += 1;
                cost.write_units += call.units;
            } else {
                cost.reads += 1;
                cost.read_units += call.units;
            }
        }
        cost
    }
}

/// Shared by all endpoints of a network. Nothing is removed from it.
#[derive(Clone, Default)]
pub(crate) struct Log {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    calls: Vec<Call>,
    clients: usize,
}

impl Log {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn next_client(&self) -> usize {
        let mut inner = self.lock();
        inner.clients += 1;
        inner.clients
    }

    /// Adds a request and returns its index.
    pub(crate) fn arrived(&self, client: usize, operation: &str, body: &Value, at: u64) -> usize {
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
        let mut inner = self.lock();
        inner.calls.push(call);
        inner.calls.len() - 1
    }

    pub(crate) fn served(&self, call: usize, status: u16, response: &[u8], at: u64) {
        let mut inner = self.lock();
        let call = &mut inner.calls[call];
        call.served = Some(at);
        call.applied = status == 200 && call.is_write();
        call.units = units(call, status, response);
    }

    pub(super) fn answered(&self, call: usize, at: u64) {
        self.lock().calls[call].answered = Some(at);
    }

    /// The requests of one client that arrived at or after `from`.
    pub(crate) fn of(&self, client: usize, from: u64) -> Vec<Call> {
        let inner = self.lock();
        inner.calls.iter().filter(|call| call.client == client && call.arrived >= from).cloned().collect()
    }

    /// The measured round trip in milliseconds: the median of all answered requests. It exceeds the configured one
    /// because timers are late by up to a millisecond each way.
    pub(crate) fn round_trip_ms(&self) -> f64 {
        let inner = self.lock();
        let times = inner.calls.iter().filter_map(|call| Some(seconds(call.arrived, call.answered?) * 1e3));
        Summary::of(&times.collect::<Vec<_>>()).p50
    }

    /// All applied writes to `key`, of all clients, in the order in which they were applied.
    pub(crate) fn writes_applied(&self, key: &str) -> Vec<Call> {
        let inner = self.lock();
        let mut calls: Vec<Call> = inner.calls.iter().filter(|call| call.applied && call.key == key).cloned().collect();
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
