//! A metrics recorder that keeps the gauges of each simulated process apart.
//!
//! All simulated processes share one thread, and so one recorder. But each process has a lock client that records its
//! metrics in a task of its own, so the current task identifies the process.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use tokio::task::Id;

/// The gauges of one process by the name of their metric. Labels are ignored, because a process has one election or
/// group, and one job at most.
#[derive(Clone, Default)]
pub(crate) struct Gauges(Arc<Mutex<BTreeMap<String, Arc<AtomicU64>>>>);

impl Gauges {
    /// The value of a gauge, or 0 if the process has no such gauge yet.
    pub(crate) fn value(&self, metric: &str) -> f64 {
        let gauges = self.0.lock().unwrap();
        gauges.get(metric).map_or(0.0, |bits| f64::from_bits(bits.load(Ordering::Acquire)))
    }
}

#[derive(Clone, Default)]
pub(crate) struct GaugeRecorder {
    /// The telemetry task of each lock client with its gauges, in the order in which the clients were built.
    processes: Arc<Mutex<Vec<(Id, Gauges)>>>,
}

impl GaugeRecorder {
    pub(crate) fn process_count(&self) -> usize {
        self.processes.lock().unwrap().len()
    }

    /// The gauges of the lock client that was built last.
    pub(crate) fn newest_process(&self) -> Gauges {
        let processes = self.processes.lock().unwrap();
        let (_, gauges) = processes.last().unwrap();
        gauges.clone()
    }

    fn current_process(&self) -> Gauges {
        let current_task = tokio::task::id();
        let mut processes = self.processes.lock().unwrap();
        if let Some((_, gauges)) = processes.iter().find(|(task, _)| *task == current_task) {
            return gauges.clone();
        }

        let gauges = Gauges::default();
        processes.push((current_task, gauges.clone()));
        gauges
    }
}

impl Recorder for GaugeRecorder {
    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        // The job `*` stands for the schedule as a whole, and its gauges are always 0.
        if key.labels().any(|label| label.value() == "*") {
            return Gauge::noop();
        }

        let Gauges(gauges) = self.current_process();
        let bits = Arc::clone(gauges.lock().unwrap().entry(key.name().to_owned()).or_default());
        Gauge::from_arc(bits)
    }

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }

    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
}
