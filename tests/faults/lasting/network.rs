//! A client whose network has constant latency and loses some messages, and whose DynamoDB partition throttles writes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture};
use dynamo_elector::testing::{Call, Fault, Faults};
use dynamo_elector::{Embedded, LockClient, LockClientBuilder};
use tokio::time::Instant;

use crate::checks::is_read;
use crate::support::{between, slow};

/// The write capacity of a DynamoDB partition: a token bucket that holds one second's worth of writes. A write whose
/// condition fails uses capacity too.
#[derive(Clone)]
pub(super) struct Partition {
    writes_per_second: f64,
    budget: Arc<Mutex<Budget>>,
}

struct Budget {
    writes: f64,
    refilled_at: Instant,
}

impl Partition {
    pub(super) fn new(writes_per_second: f64) -> Self {
        let budget = Budget { writes: writes_per_second, refilled_at: Instant::now() };
        Self { writes_per_second, budget: Arc::new(Mutex::new(budget)) }
    }

    /// Takes one write from the budget. Returns `false` if the write must be throttled.
    fn admit_write(&self) -> bool {
        let mut budget = self.budget.lock().unwrap();
        let refill = budget.refilled_at.elapsed().as_secs_f64() * self.writes_per_second;
        budget.writes = (budget.writes + refill).min(self.writes_per_second);
        budget.refilled_at = Instant::now();

        if budget.writes < 1.0 {
            return false;
        }
        budget.writes -= 1.0;
        true
    }
}

#[derive(Clone, Default)]
pub(super) struct Network {
    /// The time from a request to its response, in milliseconds.
    pub(super) round_trip: u64,
    /// The share of requests without a response. Half of these requests are applied.
    pub(super) loss: f64,
    /// The limit on writes, if there is one.
    pub(super) partition: Option<Partition>,
}

impl Network {
    /// A network without loss or throttling.
    pub(super) fn with_round_trip(round_trip: u64) -> Self {
        Self { round_trip, ..Self::default() }
    }

    fn fault_of(&self, call: &Call, rng: &mut fastrand::Rng) -> Fault {
        if rng.f64() < self.loss {
            return if rng.bool() { Fault::LoseRequest } else { Fault::LoseResponse };
        }
        if !is_read(call) && self.partition.as_ref().is_some_and(|partition| !partition.admit_write()) {
            return Fault::Throttle;
        }

        let outbound = self.round_trip / 2;
        slow(outbound, self.round_trip - outbound)
    }
}

/// Counts the requests that wait for their response, each of which needs its own socket.
#[derive(Default)]
struct Sockets {
    open: AtomicUsize,
    peak: AtomicUsize,
    last_opened_at: Mutex<Option<Instant>>,
}

impl Sockets {
    fn open(self: &Arc<Self>) -> Socket {
        let already_open = self.open.fetch_add(1, Ordering::Relaxed);

        // A new attempt may be sent just before the attempt that it replaces is dropped, within the same millisecond.
        // So the peak counts only the sockets that are open before the first request of a millisecond.
        let now = Instant::now();
        let last_opened_at = self.last_opened_at.lock().unwrap().replace(now);
        if last_opened_at != Some(now) {
            self.peak.fetch_max(already_open, Ordering::Relaxed);
        }
        Socket(Arc::clone(self))
    }
}

struct Socket(Arc<Sockets>);

impl Drop for Socket {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(super) struct Client {
    pub(super) locks: LockClient,
    pub(super) faults: Faults,
    seed: u64,
    sockets: Arc<Sockets>,
}

impl Client {
    pub(super) async fn new(
        engine: &Embedded,
        seed: u64,
        configure: impl FnOnce(LockClientBuilder) -> LockClientBuilder,
    ) -> Self {
        let faults = Faults::none();
        let sockets = Arc::new(Sockets::default());
        let shared_sockets = Arc::clone(&sockets);
        let sdk = between(&engine.client_with_faults(&faults), move |request, store| {
            let socket = shared_sockets.open();
            let response = store.call(request);
            HttpConnectorFuture::new(async move {
                let _socket = socket;
                response.await
            })
        });

        let settings = LockClient::builder(&sdk, "locks").share_http_client(true).owner(format!("node-{seed}"));
        let locks = configure(settings.simulated(seed)).build().await.unwrap();
        Self { locks, faults, seed, sockets }
    }

    /// Sends all further requests through `network`.
    pub(super) fn connect(&self, network: &Network) {
        let network = network.clone();
        let mut rng = fastrand::Rng::with_seed(self.seed);
        self.faults.set(move |call| network.fault_of(call, &mut rng));
    }

    pub(super) fn peak_sockets(&self) -> usize {
        self.sockets.peak.load(Ordering::Relaxed)
    }

    /// How many requests the client has sent. `calls()` keeps only the latest requests, so its length would be too
    /// small.
    pub(super) fn requests(&self) -> u64 {
        self.faults.calls().last().map_or(0, |(call, _)| call.number + 1)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.locks.fail_keeper();
    }
}
