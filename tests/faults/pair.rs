//! A leader and a follower, each with its own network.

use std::time::Duration;

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, EndReason, ErrorKind, LockClientBuilder};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use tokio::time::Instant;

use crate::fixture::{TestClient, candidate};
use crate::support::{Idle, at, sleep, snapshot, within};

/// The values of the default timing, in milliseconds.
pub(super) const LEASE: u64 = 10_000;
pub(super) const HEARTBEAT: u64 = 2_500;
pub(super) const VALIDITY: u64 = 8_000;
pub(super) const POLL: u64 = 1_000;

pub(super) struct Replica {
    pub(super) faults: Faults,
    pub(super) locks: TestClient,
    pub(super) elector: Elector,
}

impl Replica {
    /// Starts a replica, which campaigns at once.
    pub(super) async fn start(engine: &Embedded, seed: u64) -> Self {
        Self::with(engine, seed, |builder| builder).await
    }

    pub(super) async fn with(
        engine: &Embedded,
        seed: u64,
        configure: impl FnOnce(LockClientBuilder) -> LockClientBuilder,
    ) -> Self {
        let locks = candidate().on(engine).seed(seed).with(configure).await;
        // Leaders stop without a notice here. Announced ends have their own tests.
        let elector = Elector::builder(&locks, "e").handoff_notice(Duration::ZERO).build().unwrap();
        drop(elector.start(Idle).unwrap());
        Self { faults: locks.faults.clone(), locks, elector }
    }

    /// Whether this replica may act now. Status and leadership must agree.
    pub(super) fn leads(&self) -> bool {
        let by_status = self.elector.status().latest().is_leader();
        let by_leadership = self.elector.leadership().is_some_and(|leadership| leadership.is_valid());
        assert!(by_status || !by_leadership, "the leadership is valid, but the status disagrees");
        by_status
    }

    pub(super) fn token(&self) -> Option<u64> {
        self.elector.status().latest().fencing_token()
    }

    pub(super) fn last_error(&self) -> Option<ErrorKind> {
        self.elector.status().latest().last_error.as_ref().map(|last_error| last_error.kind)
    }

    pub(super) fn last_end(&self) -> Option<EndReason> {
        self.elector.status().latest().last_end
    }

    /// Waits until this replica leads, for at most `bound` milliseconds. Returns how long it took.
    pub(super) async fn wait_until_leading(&self, bound: u64) -> Duration {
        let start = Instant::now();
        within(bound, self.elector.wait_for_leadership()).await.unwrap();
        start.elapsed()
    }
}

pub(super) struct Pair {
    pub(super) engine: Embedded,
    pub(super) one: Replica,
    pub(super) two: Replica,
    metrics: &'static PrometheusRecorder,
    _recording: metrics::LocalRecorderGuard<'static>,
}

impl Pair {
    /// The first replica leads, and the second one follows it.
    pub(super) async fn new() -> Self {
        Self::with(|builder| builder, |builder| builder).await
    }

    pub(super) async fn with(
        first: impl FnOnce(LockClientBuilder) -> LockClientBuilder,
        second: impl FnOnce(LockClientBuilder) -> LockClientBuilder,
    ) -> Self {
        // The guard must live as long as the pair, so the recorder is leaked.
        let metrics: &'static PrometheusRecorder = Box::leak(Box::new(PrometheusBuilder::new().build_recorder()));
        let recording = metrics::set_default_local_recorder(metrics);
        let engine = Embedded::in_memory().unwrap();
        let one = Replica::with(&engine, 1, first).await;
        one.wait_until_leading(5_000).await;
        let two = Replica::with(&engine, 2, second).await;
        within(5_000, two.elector.wait_for_leader()).await.unwrap();
        sleep(3_000).await;
        assert!(one.leads());
        assert!(!two.leads());
        Self { engine, one, two, metrics, _recording: recording }
    }

    /// Watches both replicas for `time` milliseconds, and fails if both lead at once. Returns when the first one
    /// stopped leading, and when the second one started.
    pub(super) async fn watch(&self, time: u64) -> (Option<Duration>, Option<Duration>) {
        let start = Instant::now();
        let (mut stopped, mut took_over) = (None, None);
        while start.elapsed() < Duration::from_millis(time) {
            match (self.one.leads(), self.two.leads()) {
                (true, true) => panic!("both lead at {:?}", start.elapsed()),
                (false, leads) => {
                    stopped.get_or_insert(start.elapsed());
                    if leads {
                        took_over.get_or_insert(start.elapsed());
                    }
                }
                (true, false) => assert!(stopped.is_none(), "the first replica leads again"),
            }
            sleep(10).await;
        }
        (stopped, took_over)
    }

    /// Shuts both down, so that they do not slow down the next rounds of a loop.
    pub(super) async fn close(self) {
        for replica in [&self.one, &self.two] {
            replica.faults.set(|_| Fault::Deliver);
            within(30_000, replica.elector.shutdown()).await;
        }
    }

    /// A metric of the election. Both replicas record it.
    pub(super) async fn metric(&self, series: &str) -> f64 {
        // The telemetry thread records with a short delay.
        sleep(1).await;
        at(&snapshot(self.metrics), series)
    }
}
