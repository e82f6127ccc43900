//! Exports this process's metrics: to Prometheus through the HTTP server, or to CloudWatch through stderr.

mod per_election_recorder;
mod recent_jobs;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, ValueEnum};
use metrics_cloudwatch_embedded::{Builder, Collector};
use parking_lot::Mutex;
use serde_json::Value;

use crate::output;
use per_election_recorder::PerElectionRecorder;
pub(crate) use recent_jobs::set_current_jobs;
use recent_jobs::{JOB_LABEL, is_forgotten};

/// How often metrics are printed in CloudWatch's embedded metric format (EMF). CloudWatch stores one value per minute.
const EMF_PERIOD: Duration = Duration::from_secs(60);
/// How long the last print of the metrics waits for a reader of stderr that takes nothing.
const EMF_EXIT_TIMEOUT: Duration = Duration::from_secs(1);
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

/// The metrics exporter that this process has installed.
pub(crate) enum Metrics {
    /// Nothing is recorded, because there is no HTTP server that Prometheus could scrape.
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
    /// Installs the global metrics recorder. Call this before building the lock client, because the client registers
    /// its metrics when it is built.
    pub(crate) fn record(self, has_server: bool) -> anyhow::Result<Metrics> {
        Ok(match self.metrics {
            MetricsDestination::Http if !has_server => Metrics::Unused,
            MetricsDestination::Http => Metrics::Prometheus(PerElectionRecorder::install()?),
            MetricsDestination::Emf => {
                // CloudWatch parses an EMF document only if the document is alone on its line.
                output::start_lines_with_newline();
                let collector = Builder::new().cloudwatch_namespace(EMF_NAMESPACE).init();
                let collector = collector.map_err(anyhow::Error::from_boxed)?;

                // Print from a separate thread, because a write blocks while nobody reads stderr.
                std::thread::Builder::new().name("emf".to_owned()).spawn(move || {
                    loop {
                        std::thread::sleep(EMF_PERIOD);
                        for line in flush_emf(collector) {
                            output::print(line);
                        }
                    }
                })?;
                Metrics::Emf(collector)
            }
        })
    }
}

impl Metrics {
    /// Renders the metrics in Prometheus's text format. Returns `None` if they are not exported to Prometheus.
    pub(crate) fn render(&self) -> Option<String> {
        match self {
            Self::Prometheus(metrics) => Some(metrics.render()),
            Self::Emf(_) | Self::Unused => None,
        }
    }

    /// Removes the Prometheus series of every election whose name `is_wanted` rejects, at each later scrape or upkeep.
    pub(crate) fn keep_only(&self, is_wanted: impl Fn(&str) -> bool + Send + Sync + 'static) {
        if let Self::Prometheus(metrics) = self {
            metrics.keep_only(is_wanted);
        }
    }

    /// Periodically drains the histograms' sample buffers, which would otherwise grow as long as nothing scrapes them.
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
    /// Prints the EMF metrics that were recorded since the last periodic print, so that they are not lost at exit.
    fn drop(&mut self) {
        if let Self::Emf(collector) = self {
            output::print_with_timeout(flush_emf(collector), EMF_EXIT_TIMEOUT);
        }
    }
}

/// Returns the lines to print for the metrics that were recorded since the last call.
fn flush_emf(collector: &Collector) -> Vec<String> {
    // These totals can be a static, because a process has only one collector.
    static PRINTED_TOTALS: Mutex<BTreeMap<String, f64>> = Mutex::new(BTreeMap::new());

    let mut printed_totals = PRINTED_TOTALS.lock();
    let mut flushed = Vec::new();
    if collector.flush(&mut flushed).is_err() {
        return Vec::new();
    }
    with_capacity_deltas(&flushed, &mut printed_totals).lines().map(str::to_owned).collect()
}

/// Replaces each total of consumed capacity units in the EMF `lines` with its increase since the last print.
///
/// CloudWatch sums the values that it receives, so the collector flushes counters as increases. Capacity units are
/// fractional and therefore recorded as a gauge, which the collector flushes as a total. `printed_totals` has the
/// previous total for each set of labels. The lines of forgotten jobs are left out, because the collector keeps all series.
fn with_capacity_deltas(lines: &[u8], printed_totals: &mut BTreeMap<String, f64>) -> String {
    const CAPACITY_METRIC: &str = "leader_election_capacity_units_total";

    let documents = serde_json::Deserializer::from_slice(lines).into_iter::<BTreeMap<String, Value>>();
    let mut converted = String::new();
    for mut document in documents.map_while(Result::ok) {
        if document.get(JOB_LABEL).and_then(Value::as_str).is_some_and(is_forgotten) {
            continue;
        }
        if let Some(total) = document.get(CAPACITY_METRIC).and_then(Value::as_f64) {
            let labels = document.values().filter(|value| value.is_string()).map(Value::to_string).collect();
            let previous_total = printed_totals.insert(labels, total).unwrap_or(0.0);
            document.insert(CAPACITY_METRIC.to_owned(), (total - previous_total).into());
        }
        converted.push_str(&Value::from_iter(document).to_string());
        converted.push('\n');
    }
    converted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_units_are_printed_as_increases_per_operation() {
        let line = |op, units: f64| format!("{{\"leader_election_capacity_units_total\":{units:?},\"op\":\"{op}\"}}\n");
        let mut printed = BTreeMap::new();
        for (op, total, increase) in [("get", 1.5, 1.5), ("put", 4.0, 4.0), ("get", 2.0, 0.5), ("put", 4.0, 0.0)] {
            assert_eq!(with_capacity_deltas(line(op, total).as_bytes(), &mut printed), line(op, increase));
        }
    }
}
