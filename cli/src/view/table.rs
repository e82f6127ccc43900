//! Keeps a view of all elections in a table up to date, for `ui` and `top`.
//!
//! A record with a live holder is read once per heartbeat, and so are a few records that wait for a leader. All other
//! records are read only by the scans, because a table can have thousands of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use dynamo_elector::Error;
use globset::GlobMatcher;

use super::discovery::MIN_SCAN_PERIOD;
use super::read_progress::ReadFailure;
use super::read_schedule::VACANT_PERIOD;
use super::scan::{self, ScanResult, ScannedRecord, Scanner};
use super::tracked_election::{StatusSource, TrackedElection};
use super::{View, sample_interval};
use crate::connect::{self, StoreOptions};
use crate::output::InvalidInput;

#[derive(Debug, Args)]
pub(crate) struct TableOptions {
    /// The elections and locks to show: names, or patterns such as 'orders/*'. By default, all. Each one that is held
    /// is read at each heartbeat.
    #[arg(value_name = "GLOB|NAME")]
    pub(super) names: Vec<String>,
    /// How often to scan the table for new names. The interval grows if a scan consumes more than 350 read units. A small
    /// table is scanned 20 times as often while somebody looks at it.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = crate::input::duration)]
    pub(super) scan_every: Duration,
}

/// A [`View`] of a whole table, with the scans that find the table's elections.
pub(crate) struct TableView<'a> {
    view: Arc<View>,
    store: &'a StoreOptions,
    patterns: Vec<GlobMatcher>,
    scan_period: Duration,
    scanner: Scanner,
}

impl<'a> TableView<'a> {
    /// Connects to the table, and waits for the first scan. Fails only if a later scan would fail too, so that a view can
    /// start during an outage.
    pub(crate) async fn new(store: &'a StoreOptions, options: &TableOptions) -> anyhow::Result<Self> {
        let patterns: Vec<_> =
            options.names.iter().map(|name| scan::glob(name)).collect::<Result<_, _>>().map_err(InvalidInput)?;
        let locks = connect::connect(store).await?;
        let view = View::new(format!("table {}", store.describe_table()), &locks);
        let scan_period = options.scan_every.max(MIN_SCAN_PERIOD);
        let table = Self { view, store, patterns, scan_period, scanner: Scanner::default() };

        let mut scanner = Scanner::default();
        if let Err(error) = table.scan(&mut scanner).await
            && !error.downcast_ref::<Error>().is_some_and(|error| error.kind().is_transient())
        {
            return Err(error);
        }
        Ok(Self { scanner, ..table })
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    /// Keeps the view up to date, and never returns. Scans and reads run concurrently, so that a long scan of a large
    /// table delays no update.
    pub(crate) async fn follow(mut self) {
        let scanner = std::mem::take(&mut self.scanner);
        tokio::join!(self.repeat_scans(scanner), self.look_up_missing_names(), self.read_records(), self.read_terms());
    }

    async fn repeat_scans(&self, mut scanner: Scanner) {
        loop {
            self.view.discovery.until_scan_is_due().await;
            // The view shows the error.
            drop(self.scan(&mut scanner).await);
        }
    }

    async fn read_records(&self) {
        let mut ticks = sample_interval();
        loop {
            ticks.tick().await;
            self.view.start_due_reads();
        }
    }

    async fn read_terms(&self) {
        let mut ticks = sample_interval();
        loop {
            ticks.tick().await;
            self.view.refresh_due().await;
        }
    }

    /// Reads the records of the names that open pages wait for, and tracks those that exist.
    async fn look_up_missing_names(&self) {
        loop {
            tokio::time::sleep(VACANT_PERIOD).await;
            for name in self.view.discovery.take_missing_names() {
                // After an error the page asks again.
                if self.is_wanted(&name)
                    && let Ok(found) = scan::look_up(&self.view.locks, self.store, &name).await
                {
                    self.add_found(found);
                }
            }
        }
    }

    async fn scan(&self, scanner: &mut Scanner) -> anyhow::Result<()> {
        let discovery = &self.view.discovery;
        let in_flight = discovery.progress.begin(discovery.scan_patience());
        let scanned = scanner.scan(&self.view.locks, self.store, false, |name| self.is_wanted(name)).await;

        let result = scanned.map(|scan| self.apply_scan(scan));
        in_flight.end(result.as_ref().err().map(ReadFailure::from));
        discovery.plan_next_scan(scanner, self.scan_period, result.is_ok());
        self.view.notify();
        result
    }

    fn is_wanted(&self, name: &str) -> bool {
        self.patterns.is_empty() || self.patterns.iter().any(|pattern| scan::matches_name(pattern, name))
    }

    /// Makes the view track exactly the entries that the scan has found.
    pub(super) fn apply_scan(&self, scan: ScanResult) {
        self.view.groups.set(&self.view.locks, scan.groups);
        self.view.schedules.set(&self.view.locks, scan.schedules);
        let elections = self.elections_of(scan.records);
        *self.view.lock() = elections;
    }

    /// Makes the view track these entries too.
    fn add_found(&self, found: ScanResult) {
        self.view.groups.add(&self.view.locks, found.groups);
        self.view.schedules.add(&self.view.locks, found.schedules);
        let elections = self.elections_of(found.records);
        self.view.lock().extend(elections);
    }

    /// The tracked elections for `records`, by name. Known elections keep their history.
    fn elections_of(&self, records: Vec<ScannedRecord>) -> BTreeMap<String, Arc<TrackedElection>> {
        let locks = &self.view.locks;
        let known = self.view.lock().clone();
        let mut elections = BTreeMap::new();
        for ScannedRecord { key, read, record } in records {
            let name = record.name.unwrap_or_else(|| "(unreadable name)".to_owned());
            let election = match known.get(&name) {
                // A record that has become damaged starts afresh, because its earlier reads no longer describe it.
                Some(election) if read.is_some() => Arc::clone(election),
                _ => {
                    // Other programs may have written keys that are not valid for an election.
                    let key = key.filter(|key| locks.has_lock(key).is_ok());
                    let damage = record.error.map(|error| error.message);
                    let source = StatusSource::Table { damage, read_lock: tokio::sync::Mutex::default() };
                    Arc::new(TrackedElection::new(&name, key, source, locks.timing()))
                }
            };

            // The direct reads of a live holder are timed to follow its heartbeats, and a scan would shift them.
            if let Some(read) = read
                && !election.is_read_at_each_heartbeat()
            {
                election.cache.insert_scanned(read);
            }
            election.update(None);
            elections.insert(name, election);
        }
        elections
    }
}
