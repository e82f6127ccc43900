//! Keeps a view of all elections in a table up to date, for `ui` and `top`.
//!
//! A record with a live holder is read once per heartbeat, and so are a few records that wait for a leader. All other
//! records are read only by the scans, because a table can have thousands of them.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use clap::Args;
use dynamo_elector::LockClient;
use futures::stream::{self, BoxStream, StreamExt};
use globset::GlobMatcher;

use super::scan::{self, ScanResult, ScannedRecord, Scanner};
use super::tracked_election::{StatusSource, TrackedElection};
use super::{View, sample_interval};
use crate::connect::{self, StoreOptions};
use crate::output::{InvalidInput, without_session_token};

#[derive(Debug, Args)]
pub(crate) struct TableOptions {
    /// The elections and locks to show: names, or patterns such as 'orders/*'. By default, all. Each one that is held
    /// is read at each heartbeat.
    #[arg(value_name = "GLOB|NAME")]
    pub(super) names: Vec<String>,
    /// How often to scan the table for new names. The interval grows if a scan consumes more than 350 read units.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = crate::input::duration)]
    pub(super) scan_every: Duration,
}

/// A [`View`] of a whole table, with the scans that find the table's elections.
pub(crate) struct TableView<'a> {
    view: Arc<View>,
    locks: LockClient,
    scans: BoxStream<'a, anyhow::Result<ScanResult>>,
}

impl<'a> TableView<'a> {
    /// Connects to the table, and waits for the first scan.
    pub(crate) async fn new(store: &'a StoreOptions, options: &TableOptions) -> anyhow::Result<Self> {
        let patterns: Vec<_> =
            options.names.iter().map(|name| scan::glob(name)).collect::<Result<_, _>>().map_err(InvalidInput)?;
        let locks = connect::connect(store).await?;
        let view = View::new(format!("table {}", store.describe_table()), &locks);

        let period = options.scan_every.max(Duration::from_secs(1));
        let scans = periodic_scans(Arc::clone(&view), store, patterns, period);
        let mut table = Self { view, locks, scans };
        if let Some(first_scan) = table.scans.next().await {
            table.apply_scan(first_scan?);
        }
        Ok(table)
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    /// Keeps the view up to date, and never returns. Scans and reads run concurrently, so that a long scan of a large
    /// table delays no update.
    pub(crate) async fn follow(mut self) {
        let view = self.view();
        let mut refreshes = std::pin::pin!(async {
            let mut ticks = sample_interval();
            loop {
                ticks.tick().await;
                view.refresh_due().await;
            }
        });

        let mut ticks = sample_interval();
        loop {
            tokio::select! {
                () = &mut refreshes => {}
                _ = ticks.tick() => view.start_due_reads(),
                Some(result) = self.scans.next() => self.on_scan(result),
            }
        }
    }

    fn on_scan(&self, result: anyhow::Result<ScanResult>) {
        let error = match result {
            Ok(scan) => {
                self.apply_scan(scan);
                None
            }
            Err(error) => Some(without_session_token(&format!("{error:#}"))),
        };
        *self.view.scan_error.lock().unwrap_or_else(PoisonError::into_inner) = error;
        self.view.notify();
    }

    /// Makes the view track exactly the entries that the scan has found. Known elections keep their history.
    pub(super) fn apply_scan(&self, scan: ScanResult) {
        self.view.groups.set(&self.locks, scan.groups);
        self.view.schedules.set(&self.locks, scan.schedules);

        let known = self.view.lock().clone();
        let mut elections = BTreeMap::new();
        for ScannedRecord { key, read, record } in scan.records {
            let name = record.name.unwrap_or_else(|| "(unreadable name)".to_owned());
            let election = match known.get(&name) {
                // A record that has become damaged starts afresh, because its earlier reads no longer describe it.
                Some(election) if read.is_some() => Arc::clone(election),
                _ => {
                    // Other programs may have written keys that are not valid for an election.
                    let key = key.filter(|key| self.locks.has_lock(key).is_ok());
                    let damage = record.error.map(|error| error.message);
                    let source = StatusSource::Table { damage, read_lock: tokio::sync::Mutex::default() };
                    Arc::new(TrackedElection::new(&name, key, source, self.locks.timing()))
                }
            };

            if let Some(read) = read {
                election.cache.insert_scanned(read);
            }
            election.update(None);
            elections.insert(name, election);
        }
        *self.view.lock() = elections;
    }
}

/// An endless stream of scans, of which the first starts without delay. Each successful scan stores its cost in `view`.
fn periodic_scans(
    view: Arc<View>,
    store: &StoreOptions,
    patterns: Vec<GlobMatcher>,
    period: Duration,
) -> BoxStream<'_, anyhow::Result<ScanResult>> {
    let initial_state = (Duration::ZERO, Scanner::default(), view, patterns);
    let scans = stream::unfold(initial_state, move |(delay, mut scanner, view, patterns)| async move {
        tokio::time::sleep(delay).await;
        let is_wanted =
            |name: &str| patterns.is_empty() || patterns.iter().any(|pattern| scan::matches_name(pattern, name));
        let result = scanner.scan(&view.locks, store, false, is_wanted).await;

        let regular_delay = scanner.pause(period);
        if result.is_ok() {
            *view.scan_cost.lock().unwrap_or_else(PoisonError::into_inner) = Some((scanner.units, regular_delay));
        }
        let next_delay = scanner.next_recheck().map_or(regular_delay, |recheck| recheck.min(regular_delay));
        Some((result, (next_delay, scanner, view, patterns)))
    });
    scans.boxed()
}
