//! Scans the table for the elections, locks, shard groups and schedules whose names match a filter.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use dynamo_elector::{Error, ErrorKind, Key, LockClient, LockRecord};
use futures::{Stream, StreamExt, stream};
use globset::{Glob, GlobMatcher};
use tokio::time::Instant;

use super::groups::records::{group_of_map, group_of_slot, map_name, with_partition};
use super::liveness::{Liveness, RecordRead};
use super::once_record::is_archive;
use super::record::{RecordView, name, without_default_sort};
use crate::connect::StoreOptions;
use crate::connect::scan_meter::consumed;

/// The suffix of the scratch key that `doctor --self-test` writes.
pub(crate) const SELF_TEST_SUFFIX: &str = "#self-test";
/// The suffix of the record that lists an election's scheduled jobs.
const SCHEDULE_SUFFIX: &str = "#schedule";

/// The budget of read units for one scan period. A table that needs more units is scanned less often, so that all large
/// tables cost the same. With one scan a minute, the budget is 15 million units a month.
const UNITS_PER_PERIOD: f64 = 350.0;
/// The assumed read units of one record, for stores that report no consumed capacity. Large scans of such stores must
/// be spaced out too, because they take time.
const UNITS_PER_RECORD: f64 = 0.07;

/// How many records without a live holder are read individually. A table can have thousands of such records, so the
/// rest are read only by scans.
pub(crate) const MAX_EXTRA_RECORDS: usize = 10;
/// The seconds between extra scans while more than [`MAX_EXTRA_RECORDS`] holders are in doubt. After the first delay
/// most live holders have sent a heartbeat. After the later delays, the leases of the usual timings have expired.
const RECHECK_DELAYS: [u64; 4] = [3, 10, 13, 14];

pub(crate) fn glob(text: &str) -> Result<GlobMatcher, String> {
    Glob::new(text).map(|glob| glob.compile_matcher()).map_err(|error| error.to_string())
}

/// Whether `name` matches the pattern or equals it literally. A name may contain glob characters such as brackets.
pub(crate) fn matches_name(glob: &GlobMatcher, name: &str) -> bool {
    glob.glob().glob() == name || glob.is_match(name)
}

pub(crate) struct ScannedRecord {
    /// `None` if the record is so damaged that its key can't be read.
    pub(crate) key: Option<Key>,
    /// `None` if the record is damaged.
    pub(crate) read: Option<RecordRead>,
    /// Shows the holder's liveness at the time of the scan.
    pub(crate) record: RecordView,
}

impl ScannedRecord {
    /// Whether the record has a holder that has never been seen writing, but is not proven dead either.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.record.liveness() == Liveness::Unknown && self.read.as_ref().is_some_and(|read| !read.has_changed())
    }

    /// Whether the record is the lease of a member of one of these groups, and is neither damaged nor paused.
    fn is_healthy_slot(&self, groups: &[Key]) -> bool {
        let is_slot = self.key.as_ref().and_then(group_of_slot).is_some_and(|group| groups.contains(&group));
        is_slot && self.record.error.is_none() && self.record.pause.is_none()
    }
}

/// Each list is sorted by name.
pub(crate) struct ScanResult {
    pub(crate) records: Vec<ScannedRecord>,
    /// The names and keys of the shard groups.
    pub(crate) groups: Vec<(String, Key)>,
    /// The names and keys of the elections that have scheduled jobs.
    pub(crate) schedules: Vec<(String, Key)>,
}

/// Scans a table repeatedly, and compares each record with the previous scan to tell whether its holder is alive.
#[derive(Default)]
pub(crate) struct Scanner {
    previous_reads: HashMap<Key, RecordRead>,
    /// How many records of the last scan are [in doubt](ScannedRecord::is_in_doubt).
    pub(crate) holders_in_doubt: usize,
    rechecks_done: usize,
    /// The read units that the last scan consumed. A failed scan counts too, because it may have read most of the
    /// table.
    pub(super) units: f64,
}

impl Scanner {
    /// Scans the table once, and returns the entries whose names are wanted. The internal records of schedules and
    /// shard groups are left out, unless `include_internal` is set.
    pub(crate) async fn scan(
        &mut self,
        locks: &LockClient,
        store: &StoreOptions,
        include_internal: bool,
        is_wanted: impl Fn(&str) -> bool,
    ) -> anyhow::Result<ScanResult> {
        self.collect(locks.list(), store, include_internal, is_wanted).await
    }

    async fn collect(
        &mut self,
        items: impl Stream<Item = Result<LockRecord, Error>> + Unpin,
        store: &StoreOptions,
        include_internal: bool,
        is_wanted: impl Fn(&str) -> bool,
    ) -> anyhow::Result<ScanResult> {
        let mut records = Vec::new();
        let mut group_keys = Vec::new();
        let mut schedule_keys = HashSet::new();
        let began = Instant::now();
        let consumed_before = consumed();
        let mut items = items.enumerate();
        self.units = 0.0;

        while let Some((index, item)) = items.next().await {
            let reported = consumed() - consumed_before;
            self.units = if reported > 0.0 { reported } else { (index + 1) as f64 * UNITS_PER_RECORD };

            if let Ok(record) = &item {
                schedule_keys.extend(election_of_schedule(record).map(|key| without_default_sort(&key, store)));
                group_keys.extend(group_of_map(record).map(|key| without_default_sort(&key, store)));
                if !include_internal && is_internal(record) {
                    continue;
                }
            }

            let scanned = self.convert_item(item, began, store)?;
            // A damaged record without a readable name is always kept, because it may be one of the wanted records.
            if scanned.record.name.as_deref().is_none_or(&is_wanted) {
                records.push(scanned);
            }
        }
        self.units = self.units.max(consumed() - consumed_before);

        records.sort_by(|one, other| one.record.name.cmp(&other.record.name));
        if !include_internal {
            // Damaged and paused slots stay in the list, because they need an operator's attention.
            records.retain(|scanned| !scanned.is_healthy_slot(&group_keys));
        }
        self.previous_reads =
            records.iter().filter_map(|scanned| scanned.key.clone().zip(scanned.read.clone())).collect();
        self.holders_in_doubt = records.iter().filter(|scanned| scanned.is_in_doubt()).count();

        let mut groups: Vec<_> =
            group_keys.into_iter().map(|key| (key.to_string(), key)).filter(|(name, _)| is_wanted(name)).collect();
        groups.sort_by(|(one, _), (other, _)| one.cmp(other));

        let mut schedules = Vec::new();
        for scanned in &records {
            if let (Some(name), Some(key)) = (&scanned.record.name, &scanned.key)
                && let Some(key) = schedule_keys.take(key)
            {
                schedules.push((name.clone(), key));
            }
        }
        Ok(ScanResult { records, groups, schedules })
    }

    /// An error that reports a malformed record becomes a damaged record. Any other error is returned.
    fn convert_item(
        &self,
        item: Result<LockRecord, Error>,
        scan_began: Instant,
        store: &StoreOptions,
    ) -> Result<ScannedRecord, Error> {
        match item {
            Ok(record) => {
                let key = without_default_sort(record.key(), store);
                let name = name(&record, store);
                let read = RecordRead::new(Some(record), scan_began).with_previous(self.previous_reads.get(&key));
                Ok(ScannedRecord { key: Some(key), record: RecordView::from_read(&read, &name), read: Some(read) })
            }
            Err(error) => {
                let key = error.key().map(|key| without_default_sort(&key, store));
                let record = RecordView::damaged(&error, store).ok_or(error)?;
                Ok(ScannedRecord { key, read: None, record })
            }
        }
    }

    /// The delay until an extra scan, if too many holders are in doubt to read their records individually.
    pub(crate) fn next_recheck(&mut self) -> Option<Duration> {
        if self.holders_in_doubt <= MAX_EXTRA_RECORDS {
            return None;
        }
        let seconds = RECHECK_DELAYS.get(self.rechecks_done)?;
        self.rechecks_done += 1;
        Some(Duration::from_secs(*seconds))
    }

    /// The delay until the next regular scan. This is `period` for a small table, and longer for a large table.
    pub(crate) fn pause(&self, period: Duration) -> Duration {
        let slowdown = (self.units / UNITS_PER_PERIOD).max(1.0);
        Duration::try_from_secs_f64(period.as_secs_f64() * slowdown).unwrap_or(period)
    }
}

/// Returns what a scan would find under `name`, from direct reads.
pub(super) async fn look_up(locks: &LockClient, store: &StoreOptions, name: &str) -> anyhow::Result<ScanResult> {
    let keys = [name.to_owned(), map_name(name), format!("{name}{SCHEDULE_SUFFIX}")];
    let reads = futures::future::join_all(keys.map(|key| locks.get(key))).await;

    // A name can be too long for a suffix, and a role may be allowed to read only some of the keys.
    let is_out_of_reach = |error: &Error| matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::AccessDenied);
    let mut items: Vec<_> = reads.into_iter().filter_map(Result::transpose).collect();
    items.retain(|item| !item.as_ref().is_err_and(is_out_of_reach));
    Scanner::default().collect(stream::iter(items), store, false, |_| true).await
}

/// Whether the record belongs to a schedule, a shard group, a self-test or `lock --once`, and so is no election or
/// lock of a user.
fn is_internal(record: &LockRecord) -> bool {
    let is_of_schedule = record.is_released() && record.is_of_schedule();
    let is_of_self_test = record.key().partition().ends_with(SELF_TEST_SUFFIX);
    is_of_schedule || record.is_of_shards() || is_of_self_test || is_archive(record)
}

/// If `record` is the list of an election's scheduled jobs, returns the key of that election.
fn election_of_schedule(record: &LockRecord) -> Option<Key> {
    let election = record.key().partition().strip_suffix(SCHEDULE_SUFFIX)?;
    if record.is_of_schedule() { Some(with_partition(record.key(), election)) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_period_grows_above_350_read_units() {
        let period = Duration::from_secs(60);
        for (units, expected_seconds) in [(0.0, 60), (350.0, 60), (525.0, 90), (70_000.0, 12_000)] {
            let scanner = Scanner { units, ..Scanner::default() };
            assert_eq!(scanner.pause(period).as_secs(), expected_seconds, "{units} read units");
        }
    }
}
