//! A recorder for Prometheus that can forget an election. The exporter can't remove series, so each election gets a
//! recorder of its own, and a scrape merges their texts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder};

/// The buckets of `docs/guide.md`.
const SECONDS: &[f64] = &[
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0, 60.0,
    300.0, 900.0, 3_600.0, 21_600.0, 86_400.0,
];

type ElectionFilter = Arc<dyn Fn(&str) -> bool + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct PerElectionRecorder(Arc<Mutex<RecorderRegistry>>);

#[derive(Default)]
struct RecorderRegistry {
    /// By the label `name`, if the series have one.
    by_name: BTreeMap<Option<String>, PrometheusRecorder>,
    /// For the recorders to come.
    descriptions: BTreeMap<KeyName, (Option<Unit>, SharedString)>,
    is_wanted: Option<ElectionFilter>,
}

fn new_recorder() -> Result<PrometheusRecorder, BuildError> {
    Ok(PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), SECONDS)?.build_recorder())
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
        self.wanted().iter().for_each(PrometheusHandle::run_upkeep);
    }

    /// The format allows each metric only once, with all its series below its comments.
    pub(super) fn render(&self) -> String {
        let mut metrics = BTreeMap::<String, String>::new();
        for text in self.wanted().iter().map(PrometheusHandle::render) {
            for metric in text.split_terminator("\n\n") {
                let (comments, series): (Vec<_>, Vec<_>) = metric.lines().partition(|line| line.starts_with('#'));
                metrics.entry(comments.join("\n")).or_default().extend(series.into_iter().flat_map(|it| [it, "\n"]));
            }
        }
        metrics.iter().flat_map(|(comments, series)| [comments.as_str(), "\n", series.as_str(), "\n"]).collect()
    }

    fn recorders(&self) -> MutexGuard<'_, RecorderRegistry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drops the others.
    fn wanted(&self) -> Vec<PrometheusHandle> {
        let (names, is_wanted) = {
            let recorders = self.recorders();
            (recorders.by_name.keys().flatten().cloned().collect::<Vec<_>>(), recorders.is_wanted.clone())
        };
        // Nothing is locked meanwhile, because `is_wanted` takes a lock under which metrics are recorded.
        let unwanted: Vec<_> =
            names.into_iter().filter(|name| is_wanted.as_ref().is_some_and(|it| !it(name))).collect();
        let mut recorders = self.recorders();
        for name in unwanted {
            recorders.by_name.remove(&Some(name));
        }
        recorders.by_name.values().map(PrometheusRecorder::handle).collect()
    }

    /// The exporter treats the descriptions of all kinds of metrics alike.
    fn describe(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        let mut recorders = self.recorders();
        if !recorders.descriptions.contains_key(&key) {
            recorders.by_name.values().for_each(|recorder| recorder.describe_counter(key.clone(), unit, text.clone()));
            recorders.descriptions.insert(key, (unit, text));
        }
    }

    fn register<T>(&self, key: &Key, register: impl FnOnce(&PrometheusRecorder) -> T) -> Option<T> {
        let name = key.labels().find(|label| label.key() == "name").map(|label| label.value().to_owned());
        let mut recorders = self.recorders();
        if let Some(recorder) = recorders.by_name.get(&name) {
            return Some(register(recorder));
        }
        // It has succeeded in `install`, with the same settings.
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
