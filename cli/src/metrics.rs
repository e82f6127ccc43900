//! Where the metrics of this process go: to clients of its HTTP server, or into its log.

mod per_election_recorder;

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use clap::{Args, ValueEnum};
use metrics_cloudwatch_embedded::{Builder, Collector};
use serde_json::Value;

use crate::output;
use per_election_recorder::PerElectionRecorder;

/// CloudWatch keeps one value a minute.
const EMF_PERIOD: Duration = Duration::from_secs(60);
const EMF_NAMESPACE: &str = "dynamo-elector";

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct MetricsOptions {
    /// Where metrics go.
    #[arg(long, value_enum, default_value_t)]
    metrics: MetricsDestination,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum MetricsDestination {
    /// To `/metrics` of the HTTP server, for Prometheus.
    #[default]
    Http,
    /// To stderr, once a minute, in CloudWatch's embedded metric format.
    Emf,
}

/// The metrics of this process.
pub(crate) enum Metrics {
    /// Nobody could read them.
    Unused,
    Prometheus(PerElectionRecorder),
    Emf(&'static Collector),
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Unused => "Metrics::Unused",
            Self::Prometheus(_) => "Metrics::Prometheus",
            Self::Emf(_) => "Metrics::Emf",
        })
    }
}

impl MetricsOptions {
    /// Starts to record. Call it before the lock client is built, which registers its metrics then.
    pub(crate) fn record(self, has_server: bool) -> anyhow::Result<Metrics> {
        Ok(match self.metrics {
            MetricsDestination::Http if !has_server => Metrics::Unused,
            MetricsDestination::Http => Metrics::Prometheus(PerElectionRecorder::install()?),
            MetricsDestination::Emf => {
                // CloudWatch reads JSON only from a line that has nothing else.
                output::start_lines_with_newline();
                let collector = Builder::new().cloudwatch_namespace(EMF_NAMESPACE).init();
                let collector = collector.map_err(anyhow::Error::from_boxed)?;
                // A thread of its own, since nobody may read stderr, and then a write takes for ever.
                std::thread::Builder::new().name("emf".to_owned()).spawn(move || {
                    loop {
                        std::thread::sleep(EMF_PERIOD);
                        print(collector);
                    }
                })?;
                Metrics::Emf(collector)
            }
        })
    }
}

impl Metrics {
    /// The text for Prometheus, if it is to have one.
    pub(crate) fn render(&self) -> Option<String> {
        match self {
            Self::Prometheus(metrics) => Some(metrics.render()),
            Self::Emf(_) | Self::Unused => None,
        }
    }

    /// From now on, Prometheus gets no series of other elections.
    pub(crate) fn keep_only(&self, is_wanted: impl Fn(&str) -> bool + Send + Sync + 'static) {
        if let Self::Prometheus(metrics) = self {
            metrics.keep_only(is_wanted);
        }
    }

    /// Histograms grow until they are rendered, so this also empties them when nothing scrapes.
    pub(crate) async fn upkeep(&self) {
        let Self::Prometheus(metrics) = self else { return };
        let mut period = tokio::time::interval(Duration::from_secs(5));
        loop {
            period.tick().await;
            metrics.run_upkeep();
        }
    }
}

impl Drop for Metrics {
    /// Prints what has happened since the last minute.
    fn drop(&mut self) {
        if let Self::Emf(collector) = self {
            print(collector);
        }
    }
}

fn print(collector: &Collector) {
    // A process has one collector.
    static PRINTED: Mutex<BTreeMap<String, f64>> = Mutex::new(BTreeMap::new());
    let (mut printed, mut lines) = (PRINTED.lock().unwrap_or_else(PoisonError::into_inner), Vec::new());
    if collector.flush(&mut lines).is_ok() {
        let lines = with_increases(&lines, &mut printed);
        // Nothing stays locked, since nobody may read stderr.
        drop(printed);
        lines.lines().for_each(output::print);
    }
}

/// CloudWatch sums values, so counters are flushed as increases. Capacity units have fractions and are a rising gauge,
/// which needs the same. `printed` has the totals so far, by their labels.
fn with_increases(lines: &[u8], printed: &mut BTreeMap<String, f64>) -> String {
    const UNITS: &str = "leader_election_capacity_units_total";
    let documents = serde_json::Deserializer::from_slice(lines).into_iter::<BTreeMap<String, Value>>();
    let line = |mut document: BTreeMap<String, Value>| {
        if let Some(total) = document.get(UNITS).and_then(Value::as_f64) {
            let labels = document.values().filter(|value| value.is_string()).map(Value::to_string).collect();
            document.insert(UNITS.to_owned(), (total - printed.insert(labels, total).unwrap_or(0.0)).into());
        }
        Value::from_iter(document).to_string() + "\n"
    };
    documents.map_while(Result::ok).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_units_of_each_operation_sum_up_to_its_total() {
        let line = |op, units: f64| format!("{{\"leader_election_capacity_units_total\":{units:?},\"op\":\"{op}\"}}\n");
        let mut printed = BTreeMap::new();
        for (op, total, increase) in [("get", 1.5, 1.5), ("put", 4.0, 4.0), ("get", 2.0, 0.5), ("put", 4.0, 0.0)] {
            assert_eq!(with_increases(line(op, total).as_bytes(), &mut printed), line(op, increase));
        }
    }
}
