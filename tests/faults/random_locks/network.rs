//! Random faults for the requests of one process.
//!
//! The client sends a request in several attempts, so independent faults would almost never make a whole write fail.
//! Here all attempts of a write usually meet the same fault, and faults come in incidents that last for several writes.

use std::collections::{BTreeMap, VecDeque};
use std::iter::repeat_n;
use std::time::Duration;

use dynamo_elector::Timing;
use dynamo_elector::testing::{Call, Fault};
use fastrand::Rng;
use tokio::time::Instant;

use crate::support::{body, claims, key_of, millis};

/// The faults of a process that acquires locks.
pub(super) struct CallerNetwork {
    rng: Rng,
    timing: Timing,
    /// For each key, the faults that its next writes meet in the current incident.
    incidents: BTreeMap<String, VecDeque<Fault>>,
    /// The fault of each write of an incident. The values in a write's expressions identify it.
    write_faults: BTreeMap<String, Fault>,
}

impl CallerNetwork {
    pub(super) fn new(rng: Rng, timing: Timing) -> Self {
        Self { rng, timing, incidents: BTreeMap::new(), write_faults: BTreeMap::new() }
    }

    pub(super) fn next(&mut self, call: &Call) -> Fault {
        if !matches!(call.operation.as_str(), "UpdateItem" | "DeleteItem") {
            return self.single_fault();
        }
        let request = body(call);
        let write = request["ExpressionAttributeValues"].to_string();
        if let Some(fault) = self.write_faults.get(&write) {
            return fault.clone();
        }

        // Most incidents begin at a claim, because the client then knows the least about the record.
        let key = request["Key"].to_string();
        let mut incident = self.incidents.remove(&key).unwrap_or_default();
        if incident.is_empty() {
            let percentage = if claims(call) { 70 } else { 3 };
            if self.rng.u8(..100) < percentage {
                incident = if self.rng.u8(..4) == 0 { self.outage() } else { self.overload() };
            }
        }

        let Some(fault) = incident.pop_front() else { return self.single_fault() };
        self.incidents.insert(key, incident);
        self.write_faults.insert(write, fault.clone());
        fault
    }

    /// A few writes fail. Usually the next write is then applied without a response, so that only a read can show it.
    fn outage(&mut self) -> VecDeque<Fault> {
        let mut faults: VecDeque<Fault> = repeat_n(self.failure(), self.few_writes()).collect();
        if self.rng.u8(..4) > 0 {
            faults.push_back(Fault::LoseResponse);
        }
        faults
    }

    /// A few writes take about as long as the client waits before it sends the next one. Then some writes fail.
    fn overload(&mut self) -> VecDeque<Fault> {
        let latency = self.timing.heartbeat().mul_f64(0.95 + 0.75 * self.rng.f64());
        let slow_writes = repeat_n(delay(latency, &mut self.rng), self.few_writes());

        let failure = if self.rng.u8(..4) == 0 { Fault::Throttle } else { self.failure() };
        let failed_writes = repeat_n(failure, self.rng.usize(2..9));
        slow_writes.chain(failed_writes).collect()
    }

    /// A number around two, because a claim is given up at its third failed write.
    fn few_writes(&mut self) -> usize {
        self.rng.choice([1, 2, 2, 2, 3]).unwrap()
    }

    /// A failure after which the client can't know whether the write was applied.
    fn failure(&mut self) -> Fault {
        match self.rng.u8(..6) {
            0 => Fault::ServerError,
            1 => Fault::ConnectError,
            // The empty response of a proxy.
            _ => Fault::Respond { status: 200, body: "{}".to_owned() },
        }
    }

    /// The fault of one attempt, outside of an incident.
    fn single_fault(&mut self) -> Fault {
        let up_to_two_leases = self.timing.lease().mul_f64(2.0 * self.rng.f64());
        match self.rng.u8(..60) {
            0 => Fault::LoseRequest,
            1 => Fault::LoseResponse,
            2 => Fault::Throttle,
            3 => Fault::ServerError,
            4..6 => Fault::StaleRead,
            6..8 => Fault::Duplicate { after: up_to_two_leases },
            8..10 => delay(up_to_two_leases, &mut self.rng),
            _ => Fault::Deliver,
        }
    }
}

/// Divides `latency` between the request and the response. Usually the response gets all of it.
fn delay(latency: Duration, rng: &mut Rng) -> Fault {
    let request = if rng.u8(..4) == 0 { latency.mul_f64(rng.f64()) } else { Duration::ZERO };
    Fault::Delay { request, response: latency - request }
}

/// The faults of a process that only reads: from time to time, all responses for a key are slow for a while.
pub(super) struct ReaderNetwork {
    rng: Rng,
    /// For each key, the delay of its requests, and until when that delay applies.
    delays: BTreeMap<String, (Fault, Instant)>,
}

impl ReaderNetwork {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, delays: BTreeMap::new() }
    }

    pub(super) fn next(&mut self, call: &Call) -> Fault {
        let key = key_of(call);
        if let Some((fault, until)) = self.delays.get(&key)
            && Instant::now() < *until
        {
            return fault.clone();
        }
        if self.rng.u8(..3) > 0 {
            return Fault::Deliver;
        }

        let latency = millis(self.rng.u64(2_500..6_500));
        let fault = delay(latency, &mut self.rng);
        self.delays.insert(key, (fault.clone(), Instant::now() + latency));
        fault
    }
}
