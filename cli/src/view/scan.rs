//! Finds the records of a table by their names.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use dynamo_elector::{Key, LockClient, LockRecord};
use futures::StreamExt;
use globset::{Glob, GlobMatcher};
use tokio::time::Instant;

use super::groups::records::{beside, group_of_map, group_of_slot};
use super::liveness::{Liveness, RecordRead};
use super::record::{RecordView, as_given, name};
use crate::connect::StoreOptions;
use crate::connect::scan_meter::consumed;

/// The end of the scratch key of `doctor --self-test`.
pub(crate) const SELF_TEST_SUFFIX: &str = "#self-test";

/// A table whose scan takes more read units is scanned less often, so that all larger tables cost the same. Once a minute,
/// these are 15 million a month.
const UNITS_PER_PERIOD: f64 = 350.0;
/// What a small record costs, for stores that report no capacity. Their scans take time too.
const UNITS_PER_RECORD: f64 = 0.07;

/// How many records without a living holder are worth reads of their own. A table can have thousands, so more are left to
/// the scans.
pub(crate) const MAX_EXTRA_RECORDS: usize = 10;
/// The seconds between scans while more holders than that are in doubt. After the first pause most living ones have sent a
/// heartbeat, and after the others the usual leases have run out.
const RECHECKS: [u64; 4] = [3, 10, 13, 14];

pub(crate) fn glob(text: &str) -> Result<GlobMatcher, String> {
    Glob::new(text).map(|glob| glob.compile_matcher()).map_err(|error| error.to_string())
}

/// Whether a record has this name, or one that fits. Names may have brackets, too.
pub(crate) fn matches_name(glob: &GlobMatcher, name: &str) -> bool {
    glob.glob().glob() == name || glob.is_match(name)
}

pub(crate) struct ScannedRecord {
    /// `None` if a damaged record hides it.
    pub(crate) key: Option<Key>,
    /// `None` if the record is damaged.
    pub(crate) read: Option<RecordRead>,
    /// With the verdict at the time of the read.
    pub(crate) record: RecordView,
}

impl ScannedRecord {
    /// Whether nothing shows that its holder has lived lately, or that it is dead.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.record.liveness() == Liveness::Unknown && self.read.as_ref().is_some_and(|look| !look.has_changed())
    }
}

/// All are sorted by name.
pub(crate) struct ScanResult {
    pub(crate) records: Vec<ScannedRecord>,
    /// Groups of shards.
    pub(crate) groups: Vec<(String, Key)>,
    /// Elections with scheduled jobs.
    pub(crate) schedules: Vec<(String, Key)>,
}

/// Scans a table repeatedly, and judges each record by what the scans before have shown.
#[derive(Default)]
pub(crate) struct Scanner {
    looks: HashMap<Key, RecordRead>,
    /// How many holders the last scan has left in doubt.
    pub(crate) holders_in_doubt: usize,
    rechecks: usize,
    /// The read units of the last scan. One that has failed may have read nearly all.
    pub(super) units: f64,
}

impl Scanner {
    /// What has one of these names.
    pub(crate) async fn scan(
        &mut self,
        locks: &LockClient,
        store: &StoreOptions,
        all: bool,
        is_wanted: impl Fn(&str) -> bool,
    ) -> anyhow::Result<ScanResult> {
        let (mut found, mut groups, mut scheduled) = (Vec::<ScannedRecord>::new(), Vec::new(), HashSet::new());
        let (began, consumed_before, mut items) = (Instant::now(), consumed(), locks.list().enumerate());
        self.units = 0.0;
        while let Some((index, item)) = items.next().await {
            let reported = consumed() - consumed_before;
            self.units = if reported > 0.0 { reported } else { (index + 1) as f64 * UNITS_PER_RECORD };
            scheduled.extend(item.as_ref().ok().and_then(election_of_schedule).map(|key| as_given(&key, store)));
            groups.extend(item.as_ref().ok().and_then(group_of_map).map(|group| as_given(&group, store)));
            let listed = match item {
                Ok(record) if !all && is_hidden(&record) => continue,
                Ok(record) => {
                    let (key, name) = (as_given(record.key(), store), name(&record, store));
                    let look = RecordRead::new(Some(record), began).after(self.looks.get(&key));
                    ScannedRecord { key: Some(key), record: RecordView::from_read(&look, &name), read: Some(look) }
                }
                Err(error) => ScannedRecord {
                    key: error.key().map(|key| as_given(&key, store)),
                    read: None,
                    record: RecordView::damaged(&error, store).ok_or(error)?,
                },
            };
            // A damaged record without a name could be any of them.
            found.extend(listed.record.name.as_deref().is_none_or(&is_wanted).then_some(listed));
        }
        self.units = self.units.max(consumed() - consumed_before);
        found.sort_by(|one, other| one.record.name.cmp(&other.record.name));
        // A damaged or paused slot needs an operator.
        found.retain(|ScannedRecord { key, record, .. }| {
            let is_slot = key.as_ref().and_then(group_of_slot).is_some_and(|group| groups.contains(&group));
            all || !is_slot || record.error.is_some() || record.pause.is_some()
        });
        self.looks = found.iter().filter_map(|it| it.key.clone().zip(it.read.clone())).collect();
        self.holders_in_doubt = found.iter().filter(|listed| listed.is_in_doubt()).count();
        let mut groups: Vec<_> =
            groups.into_iter().map(|key| (key.to_string(), key)).filter(|(name, _)| is_wanted(name)).collect();
        groups.sort_by(|(one, _), (other, _)| one.cmp(other));
        let schedules =
            found.iter().filter_map(|it| Some((it.record.name.clone()?, scheduled.take(it.key.as_ref()?)?)));
        Ok(ScanResult { schedules: schedules.collect(), records: found, groups })
    }

    /// The time until an extra scan, if too many holders are in doubt to read each record.
    pub(crate) fn next_recheck(&mut self) -> Option<Duration> {
        let seconds = RECHECKS.get(self.rechecks).filter(|_| self.holders_in_doubt > MAX_EXTRA_RECORDS)?;
        self.rechecks += 1;
        Some(Duration::from_secs(*seconds))
    }

    /// The time until the next regular scan. `every` is that of a small table.
    pub(crate) fn pause(&self, every: Duration) -> Duration {
        Duration::try_from_secs_f64(every.as_secs_f64() * (self.units / UNITS_PER_PERIOD).max(1.0)).unwrap_or(every)
    }
}

fn is_hidden(record: &LockRecord) -> bool {
    let is_of_schedule = record.is_released() && record.is_of_schedule();
    is_of_schedule || record.is_of_shards() || record.key().partition().ends_with(SELF_TEST_SUFFIX)
}

/// The election whose list of jobs this is.
fn election_of_schedule(record: &LockRecord) -> Option<Key> {
    let election = record.key().partition().strip_suffix("#schedule").filter(|_| record.is_of_schedule())?;
    Some(beside(record.key(), election))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_tables_are_read_no_faster_than_one_of_350_read_units() {
        let scanners = [0.0, 350.0, 525.0, 70_000.0].map(|units| Scanner { units, ..Scanner::default() });
        assert_eq!(scanners.map(|scanner| scanner.pause(Duration::from_secs(60)).as_secs()), [60, 60, 90, 12_000]);
    }
}
