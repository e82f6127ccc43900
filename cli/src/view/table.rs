//! All elections of a table: who follows them, and what that costs.
//!
//! A record with a live holder is read once per heartbeat, and so are a few records that wait for a leader. All other
//! records cost nothing but the scans, because a table can have thousands of them.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use clap::Args;
use dynamo_elector::LockClient;
use futures::stream::{self, BoxStream, StreamExt};

use super::scan::{self, ScannedRecord, Scanner};
use super::tracked_election::{StatusSource, TrackedElection};
use super::{View, samples};
use crate::connect::{self, StoreOptions};
use crate::output::InvalidInput;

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

/// What a listing has found.
type Listing = anyhow::Result<scan::ScanResult>;

/// Follows a table.
pub(crate) struct TableView<'a> {
    view: Arc<View>,
    locks: LockClient,
    listings: BoxStream<'a, Listing>,
}

impl<'a> TableView<'a> {
    /// Lists the table for the first time.
    pub(crate) async fn new(store: &'a StoreOptions, options: &TableOptions) -> anyhow::Result<Self> {
        let patterns: Vec<_> =
            options.names.iter().map(|name| scan::glob(name)).collect::<Result<_, _>>().map_err(InvalidInput)?;
        let locks = connect::connect(store).await?;
        let view = View::new(format!("table {}", store.describe_table()), &locks);
        let every = options.scan_every.max(Duration::from_secs(1));
        let start = (Duration::ZERO, Scanner::default(), Arc::clone(&view), patterns);
        let listings = stream::unfold(start, move |(pause, mut scanner, view, patterns)| async move {
            tokio::time::sleep(pause).await;
            let is_wanted =
                |name: &str| patterns.is_empty() || patterns.iter().any(|pattern| scan::matches_name(pattern, name));
            let found = scanner.scan(&view.locks, store, false, is_wanted).await;
            let pause = scanner.pause(every);
            if found.is_ok() {
                *view.scans.lock().unwrap_or_else(PoisonError::into_inner) = Some((scanner.units, pause));
            }
            Some((found, (scanner.next_recheck().unwrap_or(pause).min(pause), scanner, view, patterns)))
        });
        let mut table = Self { view, locks, listings: listings.boxed() };
        if let Some(found) = table.listings.next().await {
            table.update(found?);
        }
        Ok(table)
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    /// Keeps the view up to date for ever. Listing a large table delays no change.
    pub(crate) async fn follow(mut self) {
        let view = self.view();
        let mut reviews = std::pin::pin!(async {
            let mut period = samples();
            loop {
                period.tick().await;
                view.refresh_due().await;
            }
        });
        let mut samples = samples();
        loop {
            tokio::select! {
                () = &mut reviews => {}
                _ = samples.tick() => view.start_due_reads(),
                Some(found) = self.listings.next() => {
                    let error = found.map(|found| self.update(found)).err().map(|error| format!("{error:#}"));
                    *self.view.error.lock().unwrap_or_else(PoisonError::into_inner) = error;
                    self.view.notify();
                }
            }
        }
    }

    pub(super) fn update(&self, found: scan::ScanResult) {
        self.view.groups.set(&self.locks, found.groups);
        self.view.schedules.set(&self.locks, found.schedules);
        let before = self.view.lock().clone();
        let mut elections = BTreeMap::new();
        for ScannedRecord { key, read: look, record } in found.records {
            let name = record.name.clone().unwrap_or_else(|| "(unreadable name)".to_owned());
            // The last look at a record says nothing once it is damaged.
            let known = before.get(&name).filter(|_| look.is_some());
            let election = known.cloned().unwrap_or_else(|| {
                // Other programs may have written keys that no election can have.
                let key = key.filter(|key| self.locks.has_lock(key).is_ok());
                let source = StatusSource::Table {
                    damage: record.error.map(|error| error.message),
                    reading: tokio::sync::Mutex::default(),
                };
                Arc::new(TrackedElection::new(&name, key, source, self.locks.timing()))
            });
            if let Some(look) = look {
                election.recorded.offer(look);
            }
            election.note(None);
            elections.insert(name, election);
        }
        *self.view.lock() = elections;
    }
}
