//! A leader and a follower of the election `e`, each with its own network. Times that are plain numbers are in
//! milliseconds.

use std::time::Duration;

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, EndReason, ErrorKind, LockClientBuilder};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use tokio::time::Instant;

use crate::checks::assert_in_range;
use crate::fixture::{TestClient, candidate};
use crate::support::{Idle, at, millis, sleep, snapshot, within};

// The values of the default timing.
pub(super) const LEASE: u64 = 10_000;
pub(super) const HEARTBEAT: u64 = 2_500;
pub(super) const VALIDITY: u64 = 8_000;
pub(super) const POLL: u64 = 1_000;

/// The time between a candidate's retries after an error that is not transient, such as denied access.
pub(super) const SLOW_RETRY: u64 = 10 * POLL;

/// The time between two samples of [`Pair::watch`].
const SAMPLE_PERIOD: u64 = 10;

pub(super) struct Replica {
    pub(super) faults: Faults,
    pub(super) locks: TestClient,
    pub(super) elector: Elector,
}

impl Replica {
    /// Starts a replica, which campaigns immediately.
    pub(super) async fn start(engine: &Embedded, seed: u64) -> Self {
        Self::with(engine, seed, |settings| settings).await
    }

    pub(super) async fn with(
        engine: &Embedded,
        seed: u64,
        configure: impl FnOnce(LockClientBuilder) -> LockClientBuilder,
    ) -> Self {
        let locks = candidate().on(engine).seed(seed).with(configure).await;
        // These leaders do not announce a handoff before they stop. Announced handoffs have their own tests.
        let elector = Elector::builder(&locks, "e").handoff_notice(Duration::ZERO).build().unwrap();
        drop(elector.start(Idle).unwrap());
        Self { faults: locks.faults.clone(), locks, elector }
    }

    /// Injects `fault` into all later requests of this replica.
    pub(super) fn inject(&self, fault: Fault) {
        self.faults.set(move |_| fault.clone());
    }

    pub(super) fn restore_network(&self) {
        self.inject(Fault::Deliver);
    }

    /// Whether this replica may act now. Fails if its status contradicts its leadership.
    #[track_caller]
    pub(super) fn leads(&self) -> bool {
        let is_leader = self.elector.status().latest().is_leader();
        if self.elector.leadership().is_some_and(|leadership| leadership.is_valid()) {
            assert!(is_leader, "the leadership is valid, but the status disagrees");
        }
        is_leader
    }

    pub(super) fn fencing_token(&self) -> Option<u64> {
        self.elector.status().latest().fencing_token()
    }

    pub(super) fn last_error(&self) -> Option<ErrorKind> {
        self.elector.status().latest().last_error.as_ref().map(|last_error| last_error.kind)
    }

    #[track_caller]
    pub(super) fn last_error_message(&self) -> String {
        self.elector.status().latest().last_error.clone().expect("the status has no error").message
    }

    pub(super) fn last_end(&self) -> Option<EndReason> {
        self.elector.status().latest().last_end
    }

    /// Checks that the status has an error of this kind, and that the replica is live but not ready.
    #[track_caller]
    pub(super) fn assert_unready_because(&self, kind: ErrorKind) {
        assert_eq!(self.last_error(), Some(kind));

        let health = self.elector.health();
        assert!(health.is_live, "{health:?}");
        assert!(!health.is_ready, "{health:?}");
    }

    /// Waits until this replica leads, for at most `bound`. Returns the length of the wait.
    pub(super) async fn wait_until_leading(&self, bound: u64) -> Duration {
        let start = Instant::now();
        within(bound, self.elector.wait_for_leadership()).await.unwrap();
        start.elapsed()
    }
}

/// The changes of leadership during a [`Pair::watch`], counted from its start.
#[derive(Debug, Default)]
pub(super) struct Watched {
    /// When the first replica stopped leading.
    pub(super) stopped_after: Option<Duration>,
    /// When the second replica started leading.
    pub(super) took_over_after: Option<Duration>,
}

/// The result of a [`Pair::watch`] during which the first replica stopped leading and the second took over.
#[derive(Debug)]
pub(super) struct Failover {
    pub(super) stopped_after: Duration,
    pub(super) took_over_after: Duration,
}

impl Failover {
    /// Checks that the leader stopped [`VALIDITY`] after its last successful heartbeat. That heartbeat was sent up to
    /// one heartbeat interval before [`Pair::watch`] began.
    #[track_caller]
    pub(super) fn assert_stopped_at_deadline(&self) {
        let earliest = millis(VALIDITY - HEARTBEAT - SAMPLE_PERIOD);
        assert_in_range("the time until the leader stopped", self.stopped_after, earliest..=millis(VALIDITY));
    }

    /// Checks that the follower took over soon after the leader's release, without waiting for the lease to expire.
    #[track_caller]
    pub(super) fn assert_took_over_after_release(&self) {
        assert!(self.took_over_after > self.stopped_after, "{self:?}");
        assert_in_range("the time without a leader", self.gap(), ..=millis(2_000 + POLL + 100));
    }

    /// The time without a leader.
    pub(super) fn gap(&self) -> Duration {
        self.took_over_after - self.stopped_after
    }
}

pub(super) struct Pair {
    pub(super) engine: Embedded,
    /// The leader of the first term.
    pub(super) one: Replica,
    /// The follower of the first term.
    pub(super) two: Replica,
    metrics: &'static PrometheusRecorder,
    _recording: metrics::LocalRecorderGuard<'static>,
}

impl Pair {
    pub(super) async fn new() -> Self {
        Self::with(|settings| settings, |settings| settings).await
    }

    pub(super) async fn with(
        configure_one: impl FnOnce(LockClientBuilder) -> LockClientBuilder,
        configure_two: impl FnOnce(LockClientBuilder) -> LockClientBuilder,
    ) -> Self {
        // The `LocalRecorderGuard` borrows the recorder and is stored in the `Pair`, so the recorder is leaked.
        let metrics: &'static PrometheusRecorder = Box::leak(Box::new(PrometheusBuilder::new().build_recorder()));
        let recording = metrics::set_default_local_recorder(metrics);

        let engine = Embedded::in_memory().unwrap();
        let one = Replica::with(&engine, 1, configure_one).await;
        one.wait_until_leading(5_000).await;
        let two = Replica::with(&engine, 2, configure_two).await;
        within(5_000, two.elector.wait_for_leader()).await.unwrap();
        sleep(3_000).await;

        assert!(one.leads());
        assert!(!two.leads());
        Self { engine, one, two, metrics, _recording: recording }
    }

    pub(super) fn replicas(&self) -> [&Replica; 2] {
        [&self.one, &self.two]
    }

    /// How many of the two replicas lead.
    pub(super) fn leaders(&self) -> usize {
        self.replicas().iter().filter(|replica| replica.leads()).count()
    }

    /// The fencing token of whichever replica leads.
    pub(super) fn fencing_token(&self) -> Option<u64> {
        self.one.fencing_token().max(self.two.fencing_token())
    }

    /// Waits until either replica leads, for at most `bound`.
    pub(super) async fn wait_for_leader(&self, bound: u64) {
        let start = Instant::now();
        while self.leaders() == 0 {
            sleep(5).await;
            assert_in_range("the time without a leader", start.elapsed(), ..=millis(bound));
        }
    }

    /// Watches both replicas for `time`. Fails if both lead at once, or if the first replica stops and leads again.
    pub(super) async fn watch(&self, time: u64) -> Watched {
        let start = Instant::now();
        let mut watched = Watched::default();
        while start.elapsed() < millis(time) {
            if self.one.leads() {
                assert!(!self.two.leads(), "both replicas lead after {:?}", start.elapsed());
                assert_eq!(watched.stopped_after, None, "the first replica leads again");
            } else {
                watched.stopped_after.get_or_insert(start.elapsed());
                if self.two.leads() {
                    watched.took_over_after.get_or_insert(start.elapsed());
                }
            }
            sleep(SAMPLE_PERIOD).await;
        }
        watched
    }

    /// Watches for `time`, within which the first replica must stop and the second replica must take over.
    pub(super) async fn watch_failover(&self, time: u64) -> Failover {
        let watched = self.watch(time).await;
        Failover {
            stopped_after: watched.stopped_after.expect("the first replica still leads"),
            took_over_after: watched.took_over_after.expect("the second replica has not taken over"),
        }
    }

    /// Watches for `time`, throughout which the first replica must continue its first term.
    pub(super) async fn assert_first_term_continues(&self, time: u64) {
        let watched = self.watch(time).await;
        assert_eq!(watched.stopped_after, None, "the leader must continue");
        assert_eq!(self.one.fencing_token(), Some(1));
    }

    /// Watches for `time`. The first replica must stop leading within [`VALIDITY`], and the second must not take over.
    pub(super) async fn assert_term_ends_without_successor(&self, time: u64) {
        let watched = self.watch(time).await;
        let stopped_after = watched.stopped_after.expect("the first replica still leads");
        assert_in_range("the time until the leader stopped", stopped_after, ..=millis(VALIDITY));
        assert_eq!(watched.took_over_after, None, "the second replica must not take over");
    }

    /// Shuts both replicas down, so that they do not slow down the next cases of a test.
    pub(super) async fn close(self) {
        for replica in self.replicas() {
            replica.restore_network();
            within(30_000, replica.elector.shutdown()).await;
        }
    }

    /// The value of a series, such as `name{label=value}`. Both replicas record into the same series.
    pub(super) async fn metric(&self, series: &str) -> f64 {
        // Metrics are recorded with a short delay.
        sleep(1).await;
        at(&snapshot(self.metrics), series)
    }

    /// How many renewals have failed with this kind of error.
    pub(super) async fn renew_failures(&self, kind: ErrorKind) -> f64 {
        self.metric(&format!("leader_election_renew_failures_total{{kind={},name=e}}", kind.as_str())).await
    }

    /// The count of `leader_election_store_failures_total` for this kind of error.
    pub(super) async fn store_failures(&self, kind: ErrorKind) -> f64 {
        self.metric(&format!("leader_election_store_failures_total{{kind={},name=e}}", kind.as_str())).await
    }
}
