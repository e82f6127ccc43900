//! A simulated process: a lock client with its own network and gauges.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Embedded, LockClient, LockClientBuilder};
use tokio::time::Instant;

use crate::fixture::plain;
use crate::gauges::{GaugeRecorder, Gauges};
use crate::network::{Network, is_for_side_record, is_write};
use crate::support::sleep;

pub(crate) struct Process {
    /// The name of the process in the test's output, such as `candidate-2`.
    pub(crate) name: String,
    pub(crate) locks: LockClient,
    pub(crate) gauges: Gauges,
    pub(crate) network: Network,
    network_since: Instant,
    faults: Faults,
    seed: u64,
    /// Whether a write of the election's record was denied since the last call of `set_network`.
    was_write_denied: Arc<AtomicBool>,
}

impl Process {
    /// Starts a process whose network works. The process's name is also its owner name, unless `settings` sets
    /// another owner name.
    pub(crate) async fn start(
        engine: &Embedded,
        recorder: &GaugeRecorder,
        role: &str,
        settings: impl FnOnce(LockClientBuilder) -> LockClientBuilder,
    ) -> Self {
        // A client registers its gauges after a short delay. Wait, so that `process_count` includes all earlier
        // clients.
        sleep(1).await;
        let number = recorder.process_count();
        let seed = number as u64;
        let name = format!("{role}-{number}");

        let faults = Faults::none();
        let locks = settings(plain(engine, &faults).owner(&name).simulated(seed)).build().await.unwrap();
        sleep(1).await;
        assert_eq!(recorder.process_count(), number + 1, "the client records its gauges in one task");

        let gauges = recorder.newest_process();
        let mut process = Self {
            name,
            locks,
            gauges,
            network: Network::Working,
            network_since: Instant::now(),
            faults,
            seed,
            was_write_denied: Arc::default(),
        };
        process.set_network(Network::Working);
        process
    }

    pub(crate) fn set_network(&mut self, network: Network) {
        self.network = network.clone();
        self.network_since = Instant::now();
        self.was_write_denied = Arc::default();

        let was_write_denied = Arc::clone(&self.was_write_denied);
        let mut rng = fastrand::Rng::with_seed(self.seed);
        self.faults.set(move |call| {
            let fault = network.fault_of(call, &mut rng);
            if fault == Fault::AccessDenied && is_write(call) && !is_for_side_record(call) {
                was_write_denied.store(true, Ordering::Relaxed);
            }
            fault
        });
    }

    /// Whether `time` has passed since the last `set_network`, so that no request from before that call is in flight.
    pub(crate) fn has_had_network_for(&self, time: Duration) -> bool {
        self.network_since.elapsed() >= time
    }

    /// Whether all writes of the election's record fail with `AccessDenied`, and the process has tried such a write.
    pub(crate) fn knows_writes_are_denied(&self) -> bool {
        self.network.denies_election_writes() && self.was_write_denied.load(Ordering::Relaxed)
    }
}
