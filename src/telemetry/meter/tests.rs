use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use super::*;
use crate::telemetry::CandidateGauges;
use crate::telemetry::event::CALLBACKS;
use crate::telemetry::facade::Facade;

/// A meter with its own recorder. The harness passes events to the meter as the telemetry queue would.
struct Harness {
    recorder: PrometheusRecorder,
    meter: Meter,
    gauges: Arc<GaugeState>,
}

impl Harness {
    fn new(election_labels: ElectionLabels) -> Self {
        let (recorder, gauges) = (PrometheusBuilder::new().build_recorder(), Arc::new(GaugeState::default()));
        let meter =
            metrics::with_local_recorder(&recorder, || Meter::new(route(), Arc::clone(&gauges), election_labels));
        Self { recorder, meter, gauges }
    }

    fn send(&mut self, event: &Event) {
        self.gauges.apply(event);
        metrics::with_local_recorder(&self.recorder, || self.meter.record(event));
    }

    /// Applies `event` to the gauge state but does not pass it to the meter, as happens when the queue is full.
    fn drop_event(&self, event: &Event) {
        self.gauges.apply(event);
    }

    /// All series whose `name{label=value,…}` begins with this text, without the label `table`.
    fn values(&self, beginning: &str) -> Vec<(String, f64)> {
        let text = self.recorder.handle().render();
        let samples = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let seen = samples.map(|line| {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let series = series
                .replace('"', "")
                .replace(",table=locks", "")
                .replace("{table=locks,", "{")
                .replace("{table=locks}", "{}");
            (if series.contains('{') { series } else { series + "{}" }, value.parse().unwrap())
        });
        seen.filter(|(series, _)| series.starts_with(beginning)).collect()
    }

    fn value(&self, series: &str) -> Option<f64> {
        self.values(series).first().map(|(_, value)| *value)
    }
}

fn registered(name: &str) -> Event {
    Event::Registered { name: name.into() }
}

const FOLLOWING: CandidateGauges =
    CandidateGauges { is_leading: false, is_draining: false, is_paused: false, is_operator_paused: false };
const LEADING: CandidateGauges = CandidateGauges { is_leading: true, ..FOLLOWING };
const PAUSED: CandidateGauges = CandidateGauges { is_paused: true, ..FOLLOWING };

fn changed(name: &str, before: CandidateGauges, after: CandidateGauges) -> Event {
    Event::Gauges { name: name.into(), before, after }
}

fn elected(name: &str) -> Event {
    changed(name, FOLLOWING, LEADING)
}

fn ended(name: &str) -> Event {
    changed(name, LEADING, FOLLOWING)
}

fn watchdog(name: &str, age: u64) -> Event {
    Event::Watchdog { name: name.into(), age: Duration::from_secs(age) }
}

#[test]
fn master_status_without_labels_counts_led_elections() {
    let mut harness = Harness::new(ElectionLabels::Together);
    for name in ["a", "b", "c"] {
        harness.send(&registered(name));
    }
    assert_eq!(harness.value("leader_election_master_status{}"), Some(0.0));
    harness.send(&elected("c"));
    for _ in 0..1_000 {
        harness.send(&elected("a"));
        harness.send(&elected("b"));
        assert_eq!(harness.value("leader_election_master_status{}"), Some(3.0));
        harness.send(&ended("a"));
        harness.send(&ended("b"));
        assert_eq!(harness.value("leader_election_master_status{}"), Some(1.0));
    }
    assert!(harness.values("leader_election_fencing_token").is_empty(), "one token for several elections");
    harness.send(&Event::Elected { name: "a".into(), owner: "node".into(), token: 7 });
    assert!(harness.values("leader_election_fencing_token").is_empty());
    let named: Vec<_> = harness.values("").into_iter().filter(|(series, _)| series.contains("name=")).collect();
    assert!(named.is_empty(), "{named:?}");
}

/// Each client has its own telemetry thread; all of them write to the recorder of the process.
#[test]
fn gauges_add_up_across_clients_of_a_process() {
    let mut harness = Harness::new(ElectionLabels::Each);
    let other = Arc::new(GaugeState::default());
    harness.send(&registered("a"));
    harness.send(&elected("a"));
    metrics::with_local_recorder(&harness.recorder, || {
        let mut meter = Meter::new(route(), Arc::clone(&other), ElectionLabels::Each);
        other.apply(&registered("a"));
        meter.record(&registered("a"));
    });
    assert_eq!(harness.value("leader_election_master_status{name=a}"), Some(1.0), "a second candidate changes nothing");
    harness.send(&ended("a"));
    assert_eq!(harness.value("leader_election_master_status{name=a}"), Some(0.0));
}

/// A full queue drops events. A gauge that has missed an event must be correct again after the next event.
#[test]
fn gauges_recover_after_dropped_events() {
    let mut harness = Harness::new(ElectionLabels::Each);
    harness.drop_event(&registered("a"));
    harness.send(&elected("a"));
    assert_eq!(harness.value("leader_election_master_status{name=a}"), Some(1.0));
    harness.drop_event(&ended("a"));
    let other = registered("b");
    harness.gauges.apply(&other);
    metrics::with_local_recorder(&harness.recorder, || {
        harness.meter.lost(1);
        harness.meter.record(&other);
    });
    assert_eq!(harness.value("leader_election_master_status{name=a}"), Some(0.0));
    assert_eq!(harness.value("leader_election_events_dropped_total{}"), Some(1.0));
}

#[test]
fn late_recorder_receives_all_metrics() {
    let gauges = Arc::new(GaugeState::default());
    let mut meter = Meter::new(route(), Arc::clone(&gauges), ElectionLabels::Each);
    for event in [registered("a"), elected("a")] {
        gauges.apply(&event);
        meter.record(&event);
    }
    let mut harness = Harness { recorder: PrometheusBuilder::new().build_recorder(), meter, gauges };
    harness.send(&Event::Recovered { name: "a".into() });
    assert_eq!(harness.value("leader_election_master_status{name=a}"), Some(1.0));
    assert_eq!(harness.value("leader_election_terms_ended_total{name=a,reason=deadline}"), Some(0.0));
    assert_eq!(harness.value("leader_election_requests_total{op=Scan}"), Some(0.0));
}

#[test]
fn watchdog_age_is_per_election_or_maximum() {
    let mut each = Harness::new(ElectionLabels::Each);
    let mut together = Harness::new(ElectionLabels::Together);
    for harness in [&mut each, &mut together] {
        for (name, age) in [("a", 9), ("b", 2), ("a", 4)] {
            harness.send(&registered(name));
            harness.send(&watchdog(name, age));
        }
    }
    assert_eq!(each.value("leader_election_watchdog_age_seconds{name=a}"), Some(4.0));
    assert_eq!(each.value("leader_election_watchdog_age_seconds{name=b}"), Some(2.0));
    assert_eq!(together.value("leader_election_watchdog_age_seconds{}"), Some(4.0));
    together.send(&Event::Stopped { name: "a".into() });
    assert_eq!(
        together.value("leader_election_watchdog_age_seconds{}"),
        Some(2.0),
        "a stopped elector has no watchdog"
    );
    each.send(&Event::Gone { name: "b".into() });
    assert_eq!(each.value("leader_election_watchdog_age_seconds{name=b}"), Some(0.0));
}

#[test]
fn paused_gauge_counts_each_election_once() {
    let mut harness = Harness::new(ElectionLabels::Together);
    for name in ["a", "a", "b"] {
        harness.send(&registered(name));
        harness.send(&changed(name, FOLLOWING, PAUSED));
    }
    assert_eq!(harness.value("leader_election_paused{}"), Some(2.0));
    harness.send(&changed("a", PAUSED, FOLLOWING));
    assert_eq!(harness.value("leader_election_paused{}"), Some(2.0), "the election has another paused candidate");
    harness.send(&changed("a", PAUSED, FOLLOWING));
    assert_eq!(harness.value("leader_election_paused{}"), Some(1.0));
    harness.send(&Event::Gone { name: "b".into() });
    assert_eq!(harness.value("leader_election_paused{}"), Some(0.0), "no candidate is left");
}

#[test]
fn callback_failures_are_counted_per_callback() {
    let mut harness = Harness::new(ElectionLabels::Each);
    harness.send(&registered("a"));
    let failures = harness.values("leader_election_callback_failures_total{name=a,callback=");
    assert_eq!(failures.len(), CALLBACKS.len(), "{failures:?}");
    let failed = Event::CallbackFailed { name: "a".into(), callback: "on_demoted", why: "broken".into() };
    harness.send(&failed);
    for (series, value) in harness.values("leader_election_callback_failures_total{") {
        let expected = if series.contains("on_demoted") { 1.0 } else { 0.0 };
        assert_eq!(value.to_bits(), f64::to_bits(expected), "{series}");
    }
}

fn job_event(what: JobEvent) -> Event {
    Event::Job { name: "a".into(), job: "tick".into(), what }
}

fn recorded(next_run: f64, last_success: f64) -> Event {
    job_event(JobEvent::Recorded(JobGauges { next_run, last_success, failures: 0, is_behind: false, is_paused: false }))
}

/// A daily job has few events, so after a dropped event its gauges must recover without waiting for the job's next event.
#[test]
fn job_gauges_recover_after_dropped_events() {
    let mut harness = Harness::new(ElectionLabels::Each);
    harness.send(&registered("a"));
    harness.send(&job_event(JobEvent::Registered));
    harness.send(&recorded(60.0, 10.0));
    harness.drop_event(&recorded(120.0, 70.0));
    metrics::with_local_recorder(&harness.recorder, || harness.meter.lost(1));
    let value =
        |metric: &str| harness.value(&format!("scheduled_job_{metric}_timestamp_seconds{{name=a,job_name=tick}}"));
    assert_eq!(value("next_run"), Some(120.0));
    assert_eq!(value("last_success"), Some(70.0));
}

#[test]
fn late_recorder_receives_series_of_jobs() {
    let gauges = Arc::new(GaugeState::default());
    let mut meter = Meter::new(route(), Arc::clone(&gauges), ElectionLabels::Each);
    for event in [registered("a"), job_event(JobEvent::Registered), recorded(60.0, 0.0)] {
        gauges.apply(&event);
        meter.record(&event);
    }
    let mut harness = Harness { recorder: PrometheusBuilder::new().build_recorder(), meter, gauges };
    harness.send(&Event::Recovered { name: "a".into() });
    assert_eq!(harness.value("scheduled_job_next_run_timestamp_seconds{name=a,job_name=tick}"), Some(60.0));
    assert_eq!(harness.value("scheduled_job_missed_total{name=a,job_name=tick,reason=late}"), Some(0.0));
}

#[test]
fn jobs_of_elections_without_labels_have_no_gauges() {
    let mut harness = Harness::new(ElectionLabels::Together);
    harness.send(&registered("a"));
    harness.send(&job_event(JobEvent::Registered));
    harness.send(&recorded(60.0, 10.0));
    assert_eq!(harness.value("scheduled_job_runs_total{job_name=tick,outcome=failed}"), Some(0.0));
    for gauge in ["next_run", "last_success", "consecutive_failures"] {
        assert!(harness.values(&format!("scheduled_job_{gauge}")).is_empty(), "{gauge}");
    }
}

fn route() -> Route {
    Route { table: "locks".into(), facade: Facade::V0_25 }
}
