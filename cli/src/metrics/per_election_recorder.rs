//! A Prometheus recorder that can remove all series of an election, or of one of its jobs.
//!
//! The exporter crate can't remove a series. So each election and each job gets a separate inner recorder, which can be
//! dropped, and a scrape merges the output of all inner recorders.

use std::collections::BTreeMap;
use std::sync::Arc;

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::formatting::write_help_line;
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use parking_lot::{Mutex, MutexGuard};

use super::recent_jobs::{JOB_LABEL, is_forgotten};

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
    by_owner: BTreeMap<SeriesOwner, PrometheusRecorder>,
    /// The help text of each metric. The inner recorders have none, so that a thousand jobs need no thousand copies.
    descriptions: BTreeMap<KeyName, SharedString>,
    is_wanted: Option<ElectionFilter>,
}

/// The election and the job to which a series belongs, by its labels.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct SeriesOwner {
    election: Option<String>,
    job: Option<String>,
}

fn new_recorder() -> Result<PrometheusRecorder, BuildError> {
    let builder =
        PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), BUCKETS_SECONDS)?;
    Ok(builder.build_recorder())
}

impl PerElectionRecorder {
    pub(super) fn install() -> anyhow::Result<Self> {
        let recorder = Self::default();
        recorder.recorders().by_owner.insert(SeriesOwner::default(), new_recorder()?);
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
        let mut series_by_type_line = BTreeMap::<String, String>::new();
        for handle in &self.prune_and_list() {
            for metric in handle.render().split_terminator("\n\n") {
                let Some((type_line, series)) = metric.split_once('\n') else { continue };
                let merged = series_by_type_line.entry(type_line.to_owned()).or_default();
                merged.push_str(series);
                merged.push('\n');
            }
        }

        let recorders = self.recorders();
        let mut text = String::new();
        for (type_line, series) in &series_by_type_line {
            // The line has the form `# TYPE name kind`.
            let name = type_line.split(' ').nth(2).unwrap_or_default();
            if let Some(help) = recorders.descriptions.get(name) {
                write_help_line(&mut text, name, None, None, help);
            }
            text.extend([type_line.as_str(), "\n", series.as_str(), "\n"]);
        }
        text
    }

    fn recorders(&self) -> MutexGuard<'_, RecorderRegistry> {
        self.0.lock()
    }

    /// Drops the recorders of unwanted elections and of forgotten jobs, and returns handles to the remaining recorders.
    fn prune_and_list(&self) -> Vec<PrometheusHandle> {
        let recorders = self.recorders();
        let owners: Vec<_> = recorders.by_owner.keys().cloned().collect();
        let is_wanted = recorders.is_wanted.clone();
        drop(recorders);

        // Call `is_wanted` with the registry unlocked, to avoid a deadlock. The filter takes a second lock, and threads
        // that hold this second lock record metrics, which locks the registry.
        let is_unwanted = |owner: &SeriesOwner| {
            let has_unwanted_election = match (&owner.election, &is_wanted) {
                (Some(election), Some(is_wanted)) => !is_wanted(election),
                _ => false,
            };
            has_unwanted_election || owner.job.as_deref().is_some_and(is_forgotten)
        };
        let unwanted: Vec<_> = owners.into_iter().filter(is_unwanted).collect();

        let mut recorders = self.recorders();
        for owner in &unwanted {
            recorders.by_owner.remove(owner);
        }
        recorders.by_owner.values().map(PrometheusRecorder::handle).collect()
    }

    fn describe(&self, key: KeyName, text: SharedString) {
        self.recorders().descriptions.entry(key).or_insert(text);
    }

    /// Calls `register` with the recorder of the key's election and job, and creates that recorder if necessary.
    fn register<T>(&self, key: &Key, register: impl FnOnce(&PrometheusRecorder) -> T) -> Option<T> {
        let label = |name| key.labels().find(|label| label.key() == name).map(|label| label.value().to_owned());
        let owner = SeriesOwner { election: label("name"), job: label(JOB_LABEL) };
        let mut recorders = self.recorders();
        if let Some(recorder) = recorders.by_owner.get(&owner) {
            return Some(register(recorder));
        }

        // `new_recorder` won't fail here, because it has succeeded in `install` with the same settings.
        let recorder = new_recorder().ok()?;
        Some(register(recorders.by_owner.entry(owner).or_insert(recorder)))
    }
}

impl Recorder for PerElectionRecorder {
    fn describe_counter(&self, key: KeyName, _: Option<Unit>, text: SharedString) {
        self.describe(key, text);
    }

    fn describe_gauge(&self, key: KeyName, _: Option<Unit>, text: SharedString) {
        self.describe(key, text);
    }

    fn describe_histogram(&self, key: KeyName, _: Option<Unit>, text: SharedString) {
        self.describe(key, text);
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
