//! A Prometheus recorder that can remove all series of an election.
//!
//! The exporter crate can't remove a series. So each election gets a separate inner recorder, which can be dropped, and
//! a scrape merges the output of all inner recorders.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder};

/// The histogram buckets that the dashboard and the alerts need. `docs/guide.md` lists the same buckets.
const BUCKETS_SECONDS: &[f64] = &[
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0, 60.0,
    300.0, 900.0, 3_600.0, 21_600.0, 86_400.0,
];

type ElectionFilter = Arc<dyn Fn(&str) -> bool + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct PerElectionRecorder(Arc<Mutex<RecorderRegistry>>);

#[derive(Default)]
struct RecorderRegistry {
    /// One recorder for each value of the label `name`. The recorder at `None` has the series without that label.
    by_name: BTreeMap<Option<String>, PrometheusRecorder>,
    /// The unit and help text of each metric, kept so that recorders that are created later get them too.
    descriptions: BTreeMap<KeyName, (Option<Unit>, SharedString)>,
    is_wanted: Option<ElectionFilter>,
}

fn new_recorder() -> Result<PrometheusRecorder, BuildError> {
    let builder =
        PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), BUCKETS_SECONDS)?;
    Ok(builder.build_recorder())
}

impl PerElectionRecorder {
    pub(super) fn install() -> anyhow::Result<Self> {
        let recorder = Self::default();
        recorder.recorders().by_name.insert(None, new_recorder()?);
        metrics::set_global_recorder(recorder.clone()).map_err(|error| anyhow::anyhow!("{error}"))?;
        Ok(recorder)
    }

    pub(super) fn keep_only(&self, is_wanted: impl Fn(&str) -> bool + Send + Sync + 'static) {
        self.recorders().is_wanted = Some(Arc::new(is_wanted));
    }

    pub(super) fn run_upkeep(&self) {
        for handle in self.prune_and_list() {
            handle.run_upkeep();
        }
    }

    /// Merges the output of all recorders. Prometheus's text format allows each metric only once, so the series of all
    /// elections are grouped below one `# HELP` and `# TYPE` header.
    pub(super) fn render(&self) -> String {
        let mut series_by_header = BTreeMap::<String, String>::new();
        for handle in &self.prune_and_list() {
            for metric in handle.render().split_terminator("\n\n") {
                let (header, series): (Vec<_>, Vec<_>) = metric.lines().partition(|line| line.starts_with('#'));
                let merged = series_by_header.entry(header.join("\n")).or_default();
                for line in series {
                    merged.push_str(line);
                    merged.push('\n');
                }
            }
        }
        series_by_header.iter().flat_map(|(header, series)| [header.as_str(), "\n", series.as_str(), "\n"]).collect()
    }

    fn recorders(&self) -> MutexGuard<'_, RecorderRegistry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drops the recorders of elections that are no longer wanted, and returns handles to the remaining recorders.
    fn prune_and_list(&self) -> Vec<PrometheusHandle> {
        let recorders = self.recorders();
        let names: Vec<_> = recorders.by_name.keys().flatten().cloned().collect();
        let is_wanted = recorders.is_wanted.clone();
        drop(recorders);

        // Call `is_wanted` with the registry unlocked, to avoid a deadlock. The filter takes a second lock, and threads
        // that hold this second lock record metrics, which locks the registry.
        let unwanted: Vec<_> = match &is_wanted {
            Some(is_wanted) => names.into_iter().filter(|name| !is_wanted(name)).collect(),
            None => Vec::new(),
        };

        let mut recorders = self.recorders();
        for name in unwanted {
            recorders.by_name.remove(&Some(name));
        }
        recorders.by_name.values().map(PrometheusRecorder::handle).collect()
    }

    /// Describes a metric of any kind. `describe_counter` also serves for gauges and histograms, because the exporter
    /// stores all descriptions in the same way.
    fn describe(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        let mut recorders = self.recorders();
        if recorders.descriptions.contains_key(&key) {
            return;
        }

        for recorder in recorders.by_name.values() {
            recorder.describe_counter(key.clone(), unit, text.clone());
        }
        recorders.descriptions.insert(key, (unit, text));
    }

    /// Calls `register` with the recorder of the key's election, and creates that recorder if necessary.
    fn register<T>(&self, key: &Key, register: impl FnOnce(&PrometheusRecorder) -> T) -> Option<T> {
        let name = key.labels().find(|label| label.key() == "name").map(|label| label.value().to_owned());
        let mut recorders = self.recorders();
        if let Some(recorder) = recorders.by_name.get(&name) {
            return Some(register(recorder));
        }

        // `new_recorder` won't fail here, because it has succeeded in `install` with the same settings.
        let recorder = new_recorder().ok()?;
        for (key, (unit, text)) in &recorders.descriptions {
            recorder.describe_counter(key.clone(), *unit, text.clone());
        }
        Some(register(recorders.by_name.entry(name).or_insert(recorder)))
    }
}

impl Recorder for PerElectionRecorder {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(key, unit, text);
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(key, unit, text);
    }

    fn describe_histogram(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(key, unit, text);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.register(key, |recorder| recorder.register_counter(key, metadata)).unwrap_or_else(Counter::noop)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.register(key, |recorder| recorder.register_gauge(key, metadata)).unwrap_or_else(Gauge::noop)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.register(key, |recorder| recorder.register_histogram(key, metadata)).unwrap_or_else(Histogram::noop)
    }
}
