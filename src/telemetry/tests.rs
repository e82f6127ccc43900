//! Overflows of the queue. The recorder itself sends the events that would arrive while the telemetry thread reports
//! losses, so no test depends on time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

use super::*;

const IS_LEADER: &str = "leader_election_master_status";
const FENCING_TOKEN: &str = "leader_election_fencing_token";
const EVENTS_DROPPED: &str = "leader_election_events_dropped_total";

/// The load ends after this many reports of losses, so that a queue that never recovers fails a test without hanging.
const MAX_REPORTS: usize = 10;

/// The telemetry of a client, and a recorder that keeps only the three metrics above.
struct Harness {
    telemetry: Telemetry,
    /// The bits of each gauge's value, by metric and election.
    gauges: RefCell<BTreeMap<(String, String), Arc<AtomicU64>>>,
    events_dropped: Arc<AtomicU64>,
    /// How often losses were reported. Each report updates all gauges.
    reports: Cell<usize>,
    events_during_report: usize,
}

impl Harness {
    fn new(events_during_report: usize) -> Self {
        Self {
            telemetry: Telemetry::start(false, "locks".into(), ElectionLabels::Each, Clock::simulated()).unwrap(),
            gauges: RefCell::default(),
            events_dropped: Arc::default(),
            reports: Cell::new(0),
            events_during_report,
        }
    }

    /// Sends events that change no gauge.
    fn send_load(&self, events: usize) {
        for _ in 0..events {
            self.telemetry.send(Event::Requests { op: Op::GetItem, count: 1, units: 0.5 });
        }
    }

    fn elect(&self, name: &Name, token: u64) {
        let before = CandidateGauges::default();
        let after = CandidateGauges { is_leading: true, ..before };
        self.telemetry.send(Event::Registered { name: name.clone() });
        self.telemetry.send(Event::Gauges { name: name.clone(), before, after });
        self.telemetry.send(Event::Elected { name: name.clone(), owner: "node".into(), token });
    }

    fn gauge(&self, metric: &str, name: &Name) -> Option<f64> {
        let gauges = self.gauges.borrow();
        let bits = gauges.get(&(metric.to_owned(), name.to_string()))?;
        Some(f64::from_bits(bits.load(Ordering::Relaxed)))
    }
}

impl Recorder for Harness {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let is_report = key.name() == EVENTS_DROPPED && self.telemetry.events_lost() > 0;
        if !is_report {
            return Counter::noop();
        }

        self.reports.set(self.reports.get() + 1);
        if self.reports.get() < MAX_REPORTS {
            self.send_load(self.events_during_report);
        }
        Counter::from_arc(self.events_dropped.clone())
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        if ![IS_LEADER, FENCING_TOKEN].contains(&key.name()) {
            return Gauge::noop();
        }

        let name = key.labels().find(|label| label.key() == "name").unwrap();
        let series = (key.name().to_owned(), name.value().to_owned());
        Gauge::from_arc(self.gauges.borrow_mut().entry(series).or_default().clone())
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

/// Waits without sending an event. Simulated time advances only when the telemetry task has nothing left to do.
async fn until_queue_is_empty() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn losses_stop_after_overflow_and_metrics_end_right() {
    for elections in [1, 10, 1_000, QUEUE_CAPACITY, 10_000] {
        // The time for a report grows with the number of elections.
        let harness = Harness::new(elections / 4);
        let _recording = metrics::set_default_local_recorder(&harness);
        let names: Vec<Name> = (0..elections).map(|number| format!("election-{number}").into()).collect();
        until_queue_is_empty().await;

        harness.send_load(QUEUE_CAPACITY);
        for name in &names {
            harness.elect(name, 7);
        }
        until_queue_is_empty().await;

        // The queue is still full during the first report, so a second report counts what is lost meanwhile.
        let reports = harness.reports.get();
        assert!((1..=2).contains(&reports), "{elections} elections: all gauges were updated {reports} times");
        let counted = harness.events_dropped.load(Ordering::Relaxed);
        assert_eq!(counted, harness.telemetry.events_lost(), "the lost events with {elections} elections");
        for name in &names {
            assert_eq!(harness.gauge(IS_LEADER, name), Some(1.0), "{name} of {elections}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fencing_token_is_that_of_latest_term_after_overflow() {
    let harness = Harness::new(0);
    let _recording = metrics::set_default_local_recorder(&harness);
    let elected_once = Name::from("once");
    let elected_twice = Name::from("twice");
    until_queue_is_empty().await;

    // The event of the first term is recorded after the loss of the second term's event has been reported.
    harness.elect(&elected_twice, 1);
    harness.send_load(QUEUE_CAPACITY);
    harness.telemetry.send(Event::Elected { name: elected_twice.clone(), owner: "node".into(), token: 2 });
    harness.elect(&elected_once, 7);
    until_queue_is_empty().await;

    assert_eq!(harness.gauge(FENCING_TOKEN, &elected_once), Some(7.0));
    assert_eq!(harness.gauge(FENCING_TOKEN, &elected_twice), Some(2.0));
}
