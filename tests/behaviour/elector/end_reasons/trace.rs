//! An elector under test, and a log of the events at the end of its term.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};

use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{
    Demoted, Elector, ElectorBuilder, EndReason, Leadership, ReleaseOutcome, Role, Service, ServiceHandle, Status,
    StatusWatch, TermEnded, Transition, WorkResult,
};
use dynamo_elector_rig::simulated::caller::Caller;
use futures::StreamExt;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use tokio::sync::Notify;

use crate::fixture::{TestClient, candidate};
use crate::support::{drop_after, key_of, sleep, snapshot};

/// How long a test waits for an event, in milliseconds.
const LONGEST_WAIT: u64 = 120_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    /// The work has started.
    Elected,
    /// The elector has published `Transition::Demoted`.
    Demoted,
    /// The work has seen its cancellation token fire.
    WorkCancelled,
    WorkEnded,
    OnDemotedReturned,
    /// The elector has sent the release to DynamoDB.
    ReleaseWritten,
    /// The elector has published `Transition::Released`, and its status shows the outcome.
    Released,
}

/// The events so far, in order. Clones share the log.
#[derive(Clone, Default)]
pub(super) struct Log {
    events: Arc<Mutex<Vec<Event>>>,
    changed: Arc<Notify>,
}

impl Log {
    pub(super) fn record(&self, event: Event) {
        self.events.lock().unwrap().push(event);
        self.changed.notify_waiters();
    }

    pub(super) fn has(&self, event: Event) -> bool {
        self.events.lock().unwrap().contains(&event)
    }

    fn events(&self) -> Vec<Event> {
        self.events.lock().unwrap().clone()
    }

    async fn wait_for(&self, caller: Caller, event: Event) {
        let recorded = async {
            loop {
                let changed = self.changed.notified();
                if self.has(event) {
                    return;
                }
                changed.await;
            }
        };
        if drop_after(LONGEST_WAIT, recorded).await.is_none() {
            let events = self.events();
            caller.fail(format_args!("no event {event:?} within {LONGEST_WAIT} ms, only {events:?}"));
        }
    }

    /// The events at the end of the first term. Concurrent events are put into a fixed order.
    fn end_of_first_term(&self) -> Vec<Event> {
        let mut events = self.events();
        let released = events.iter().position(|event| *event == Event::Released).unwrap();
        events.truncate(released + 1);
        events.retain(|event| *event != Event::Elected);

        // The cancellation token and the transition wake two tasks, which may run in either order.
        if events.starts_with(&[Event::WorkCancelled, Event::Demoted]) {
            events.swap(0, 1);
        }
        // If the work ends first, the keeper sends the release in the same step in which it publishes the demotion.
        if events.starts_with(&[Event::WorkEnded, Event::ReleaseWritten]) {
            events.swap(1, 2);
        }
        events
    }

    /// Spawns a task that records the transitions of `elector`.
    fn record_transitions(&self, elector: &Elector) {
        let log = self.clone();
        let mut transitions = elector.transitions();
        let status = elector.status();
        tokio::spawn(async move {
            while let Some(transition) = transitions.next().await {
                match transition {
                    Transition::Demoted { reason, .. } => {
                        if reason.is_forced() {
                            assert_ne!(status.latest().role, Role::Leader, "the role after the forced end {reason}");
                        }
                        log.record(Event::Demoted);
                    }
                    Transition::Released { .. } => log.record(Event::Released),
                    _ => {}
                }
            }
        });
    }
}

/// For each call of a callback, its argument and the elector's status at the time.
type Calls<T> = Arc<Mutex<Vec<(T, Arc<Status>)>>>;

/// What a test can ask the work to do.
#[derive(Default)]
pub(super) struct Commands {
    pub(super) resign: Notify,
    pub(super) fail: Notify,
}

/// An elector whose events, callbacks and metrics are recorded.
pub(super) struct Trace {
    pub(super) locks: TestClient,
    /// A client of another process.
    pub(super) rival: TestClient,
    pub(super) elector: Elector,
    pub(super) log: Log,
    pub(super) commands: Arc<Commands>,
    on_demoted_calls: Calls<Demoted>,
    on_released_calls: Calls<TermEnded>,
    metrics: &'static PrometheusRecorder,
    _recording: metrics::LocalRecorderGuard<'static>,
}

impl Trace {
    pub(super) async fn new(configure: impl FnOnce(ElectorBuilder) -> ElectorBuilder) -> Self {
        // The guard borrows the recorder and lives in the same struct, so the recorder is leaked.
        let recorder: &'static PrometheusRecorder = Box::leak(Box::new(PrometheusBuilder::new().build_recorder()));
        let recording = metrics::set_default_local_recorder(recorder);

        let [locks, rival] = candidate().pair().await;
        let elector = configure(Elector::builder(&locks, "e")).build().unwrap();
        let log = Log::default();
        log.record_transitions(&elector);

        let trace = Self {
            locks,
            rival,
            elector,
            log,
            commands: Arc::default(),
            on_demoted_calls: Arc::default(),
            on_released_calls: Arc::default(),
            metrics: recorder,
            _recording: recording,
        };
        trace.restore_network();
        trace
    }

    /// Starts an elector and waits until it leads.
    #[track_caller]
    pub(super) fn leading(
        configure: impl FnOnce(ElectorBuilder) -> ElectorBuilder,
    ) -> impl Future<Output = (Self, ServiceHandle)> {
        let caller = Caller::capture();
        async move {
            let trace = Self::new(configure).await;
            let running = trace.start();
            trace.wait_for_election(caller).await;
            (trace, running)
        }
    }

    pub(super) fn start(&self) -> ServiceHandle {
        let worker = Worker {
            log: self.log.clone(),
            commands: Arc::clone(&self.commands),
            on_demoted_calls: Arc::clone(&self.on_demoted_calls),
            on_released_calls: Arc::clone(&self.on_released_calls),
            status: self.elector.status(),
        };
        self.elector.start(worker).unwrap()
    }

    #[track_caller]
    pub(super) fn wait_until_leading(&self) -> impl Future<Output = ()> {
        self.wait_for_election(Caller::capture())
    }

    async fn wait_for_election(&self, caller: Caller) {
        let result = drop_after(LONGEST_WAIT, self.elector.wait_for_leadership()).await;
        if !matches!(result, Some(Ok(()))) {
            caller.fail(format_args!("the elector did not lead within {LONGEST_WAIT} ms: {result:?}"));
        }
        self.log.wait_for(caller, Event::Elected).await;
    }

    #[track_caller]
    pub(super) fn wait_for(&self, event: Event) -> impl Future<Output = ()> {
        self.log.wait_for(Caller::capture(), event)
    }

    /// Makes the elector's network deliver all requests, and record each release.
    pub(super) fn restore_network(&self) {
        let log = self.log.clone();
        self.locks.faults.set(move |call: &Call| {
            // The key matters, because writes to the election's history also set `isReleased`.
            if call.operation == "UpdateItem" && key_of(call) == "e" && call.body.contains(":released") {
                log.record(Event::ReleaseWritten);
            }
            Fault::Deliver
        });
    }

    /// Waits for the end of the first term. Checks the order of its events, and that the status, the callbacks and the
    /// metrics all report `reason` and `outcome`.
    #[track_caller]
    pub(super) fn check(
        &self,
        reason: EndReason,
        outcome: ReleaseOutcome,
        order: &[Event],
    ) -> impl Future<Output = ()> {
        let caller = Caller::capture();
        let check_without_metrics = self.check_without_metrics(reason, outcome, order);
        async move {
            check_without_metrics.await;

            // Metrics are recorded with a short delay.
            sleep(1).await;
            self.check_metrics(caller, reason, outcome);
        }
    }

    /// Like [`check`](Self::check), but ignores the metrics.
    #[track_caller]
    pub(super) fn check_without_metrics(
        &self,
        reason: EndReason,
        outcome: ReleaseOutcome,
        order: &[Event],
    ) -> impl Future<Output = ()> {
        let caller = Caller::capture();
        async move {
            self.log.wait_for(caller, Event::Released).await;
            check_eq(caller, &self.log.end_of_first_term()[..], order, "the order of events");

            let status = self.elector.status().latest();
            check_eq(caller, status.last_end, Some(reason), "`last_end` in the status");
            check_eq(caller, status.last_release, Some(outcome), "`last_release` in the status");

            if order.contains(&Event::OnDemotedReturned) {
                // `on_released` is called after the transition has been published.
                sleep(1).await;
                self.check_callbacks(caller, reason, outcome);
            }
        }
    }

    fn check_callbacks(&self, caller: Caller, reason: EndReason, outcome: ReleaseOutcome) {
        let Some((demoted, status)) = self.on_demoted_calls.lock().unwrap().first().cloned() else {
            caller.fail("`on_demoted` was not called");
        };
        check_eq(caller, demoted.reason, reason, "the reason that `on_demoted` got");
        if demoted.fencing_token == 0 {
            caller.fail(format_args!("`on_demoted` got no fencing token: {demoted:?}"));
        }
        if demoted.time_left.is_zero() {
            caller.fail(format_args!("`on_demoted` got no time to stop the work: {demoted:?}"));
        }
        check_eq(caller, status.last_end, Some(reason), "`last_end` during `on_demoted`");
        check_eq(caller, status.last_release, None, "`last_release` during `on_demoted`");

        let Some((ended, status)) = self.on_released_calls.lock().unwrap().first().cloned() else {
            caller.fail("`on_released` was not called");
        };
        check_eq(caller, ended.fencing_token, demoted.fencing_token, "the fencing token that `on_released` got");
        check_eq(caller, ended.reason, reason, "the reason that `on_released` got");
        check_eq(caller, ended.outcome, outcome, "the outcome that `on_released` got");
        if ended.held_for < demoted.held_for {
            caller.fail(format_args!("`held_for` fell between the callbacks: {demoted:?}, then {ended:?}"));
        }
        check_eq(caller, status.last_release, Some(outcome), "`last_release` during `on_released`");
    }

    fn check_metrics(&self, caller: Caller, reason: EndReason, outcome: ReleaseOutcome) {
        let metrics = snapshot(self.metrics);
        let is_leader = self.elector.status().latest().is_leader();
        for (series, expected) in [
            (format!("leader_election_terms_ended_total{{name=e,reason={reason}}}"), 1.0),
            (format!("leader_election_release_total{{name=e,outcome={}}}", outcome.as_str()), 1.0),
            ("leader_election_term_duration_seconds{name=e}".into(), 1.0),
            ("leader_election_drain_seconds{name=e}".into(), 1.0),
            ("leader_election_master_status{name=e}".into(), f64::from(is_leader)),
        ] {
            let Some(value) = metrics.get(&series) else {
                caller.fail(format_args!("the metric {series} is missing in {metrics:#?}"));
            };
            check_eq(caller, *value, expected, &format!("the metric {series}"));
        }
    }
}

fn check_eq<T: PartialEq + Debug>(caller: Caller, actual: T, expected: T, what: &str) {
    if actual != expected {
        caller.fail(format_args!("{what} is wrong\n  actual: {actual:?}\nexpected: {expected:?}"));
    }
}

/// A service that works until it is cancelled or gets a command, and then takes 300 ms to stop.
struct Worker {
    log: Log,
    commands: Arc<Commands>,
    on_demoted_calls: Calls<Demoted>,
    on_released_calls: Calls<TermEnded>,
    status: StatusWatch,
}

impl Service for Worker {
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        self.log.record(Event::Elected);

        let mut result = Ok(());
        tokio::select! { biased;
            () = leadership.cancelled() => self.log.record(Event::WorkCancelled),
            () = self.commands.resign.notified() => {
                let cancelled = leadership.cancelled();
                tokio::select! { biased;
                    () = cancelled => self.log.record(Event::WorkCancelled),
                    outcome = leadership.resign() => panic!("`resign` returned {outcome:?} while the work still ran"),
                }
            }
            () = self.commands.fail.notified() => result = Err("injected failure".into()),
        }

        sleep(300).await;
        self.log.record(Event::WorkEnded);
        result
    }

    async fn on_demoted(&mut self, demoted: Demoted) {
        let status = self.status.latest();
        // A release that did not wait for this callback would be written during this sleep.
        sleep(100).await;
        self.on_demoted_calls.lock().unwrap().push((demoted, status));
        self.log.record(Event::OnDemotedReturned);
    }

    async fn on_released(&mut self, term: TermEnded) {
        self.on_released_calls.lock().unwrap().push((term, self.status.latest()));
    }
}
