//! `list`: scans the table, and prints all its elections, locks and groups of shards.

use std::collections::HashSet;
use std::io::IsTerminal;

use clap::Args;
use dynamo_elector::LockClient;
use futures::StreamExt;
use globset::GlobMatcher;
use tokio::time::{Instant, sleep};

use super::status::announce_watch;
use crate::connect::{StoreOptions, connect};
use crate::exit;
use crate::output::{Output, shell_quote};
use crate::view::liveness::{WATCH_TIME_LIMIT, WatchPolicy};
use crate::view::record::{Leader, RecordState, RecordView};
use crate::view::scan::{MAX_EXTRA_RECORDS, ScanResult, ScannedRecord, Scanner, glob, matches_name};

const MAX_CONCURRENT_WATCHES: usize = 64;

const HEADER: [&str; 6] = ["NAME", "STATE", "OWNER", "TOKEN", "ACQUIRED", "DETAILS"];

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    /// Which names to list, such as 'orders/*'. By default, all.
    #[arg(value_parser = glob)]
    glob: Option<GlobMatcher>,
    /// Also lists the records of scheduled jobs and of shards.
    #[arg(long)]
    all: bool,
}

#[derive(serde::Serialize)]
struct TableListingJson<'a> {
    table: &'a str,
    records: &'a [RecordView],
    /// The names of the groups of shards.
    groups: &'a [String],
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &ListOptions) -> anyhow::Result<u8> {
    let locks = connect(store).await?;
    let is_wanted = |name: &str| options.glob.as_ref().is_none_or(|glob| matches_name(glob, name));
    let mut scanner = Scanner::default();
    let start = Instant::now();
    let mut scan = scanner.scan(&locks, store, options.all, is_wanted).await?;

    // Finding out whether a holder is alive can take a lease. A terminal therefore gets a provisional table
    // immediately, whereas a script gets only the final table.
    let mut provisional_rows = None;
    if scanner.holders_in_doubt > 0 {
        if !output.json && std::io::stdout().is_terminal() {
            provisional_rows = Some(print_provisional_table(output, &scan)?);
        } else {
            announce_watch();
        }
    }

    // If many holders are in doubt, further scans look for their heartbeats. If only a few are, each record is polled.
    while let Some(delay) = scanner.next_recheck() {
        sleep(delay).await;
        scan = scanner.scan(&locks, store, options.all, is_wanted).await?;
    }
    let groups: Vec<String> = scan.groups.into_iter().map(|(name, _)| name).collect();
    let policy = WatchPolicy { time_limit: WATCH_TIME_LIMIT.saturating_sub(start.elapsed()), ..WatchPolicy::IN_DOUBT };
    let are_few_in_doubt = scanner.holders_in_doubt <= MAX_EXTRA_RECORDS;
    let records = watch_unknown_holders(&locks, scan.records, are_few_in_doubt, policy).await;

    let is_empty = records.is_empty() && groups.is_empty();
    let is_damaged = |record: &RecordView| record.state == RecordState::Damaged;
    if output.json {
        output.document(&TableListingJson { table: &store.table, records: &records, groups: &groups })?;
    } else if let Some(names) = provisional_rows {
        let to_reprint = records.iter().filter(|record| names.contains(&record.name) || is_damaged(record));
        output.table(HEADER, to_reprint.map(row).collect())?;
    } else if is_empty {
        let what = if options.glob.is_some() { "record with such a name" } else { "election, lock or group" };
        output.note(&format!("the table {} has no {what}", store.describe_table()));
    } else {
        let mut rows: Vec<_> = records.iter().map(row).collect();
        rows.extend(groups.iter().map(|name| group_row(name)));
        output.table(HEADER, rows)?;
    }

    if is_empty && options.glob.is_some() {
        return Ok(exit::NO_SUCH_NAME);
    }
    Ok(if records.iter().any(is_damaged) { exit::FINDINGS } else { 0 })
}

/// Prints the result of the first scan, and returns the names of the records whose state is not known yet.
fn print_provisional_table(output: Output, scan: &ScanResult) -> anyhow::Result<HashSet<Option<String>>> {
    let mut in_doubt = HashSet::new();
    let mut rows = Vec::new();
    for scanned in &scan.records {
        let [name, mut state, owner, token, acquired, mut details] = row(&scanned.record);
        if scanned.is_in_doubt() {
            in_doubt.insert(scanned.record.name.clone());
            state = String::from("checking");
            details = String::from("no recent heartbeat");
        }
        rows.push([name, state, owner, token, acquired, details]);
    }
    rows.extend(scan.groups.iter().map(|(name, _)| group_row(name)));

    output.table(HEADER, rows)?;
    output.line("")?;
    output.line("Waiting up to a lease for heartbeats of the rows marked checking (Ctrl-C quits).")?;
    Ok(in_doubt)
}

/// Polls the records whose state the scans have left unknown, and returns all records in their original order.
///
/// A holder that has shown a recent heartbeat is always polled. Other holders are polled only if `are_few_in_doubt`.
async fn watch_unknown_holders(
    locks: &LockClient,
    records: Vec<ScannedRecord>,
    are_few_in_doubt: bool,
    policy: WatchPolicy,
) -> Vec<RecordView> {
    let resolve = async |(index, scanned): (usize, ScannedRecord)| {
        let must_watch = scanned.record.state == RecordState::Unknown && (are_few_in_doubt || !scanned.is_in_doubt());
        let record = if must_watch { watch_holder(locks, scanned, policy).await } else { scanned.record };
        (index, record)
    };

    let watches = futures::stream::iter(records).enumerate().map(resolve);
    let mut resolved: Vec<_> = watches.buffer_unordered(MAX_CONCURRENT_WATCHES).collect().await;
    resolved.sort_by_key(|(index, _)| *index);
    resolved.into_iter().map(|(_, record)| record).collect()
}

/// Polls one record to find out whether its holder is alive. If a read fails, returns the record as it was scanned.
async fn watch_holder(locks: &LockClient, scanned: ScannedRecord, policy: WatchPolicy) -> RecordView {
    let Some(key) = scanned.key else { return scanned.record };
    let Some(first_read) = scanned.read else { return scanned.record };

    match first_read.watch_further(locks, &key, policy).await {
        Ok(last_read) => RecordView::from_read(&last_read, scanned.record.name.as_deref().unwrap_or_default()),
        Err(_) => scanned.record,
    }
}

fn group_row(name: &str) -> [String; 6] {
    let details = format!("see `shards {} status`", shell_quote(name));
    [name, "shards", "-", "-", "-", &details].map(str::to_owned)
}

fn row(record: &RecordView) -> [String; 6] {
    let dash = || "-".to_owned();
    let holder = record.holder();
    [
        record.name.clone().unwrap_or_else(dash),
        record.state_text().to_owned(),
        holder.map_or_else(dash, Leader::title),
        record.token_text(),
        holder.map_or_else(dash, Leader::acquired),
        details(record).unwrap_or_default(),
    ]
}

/// The text for the DETAILS column, which has room only for the most important fact about the record.
fn details(record: &RecordView) -> Option<String> {
    if let Some(error) = &record.error {
        Some(error.message.clone())
    } else if let Some(problem) = &record.problem {
        Some(problem.clone())
    } else if let Some(pause) = record.pause_text() {
        Some(pause)
    } else if record.last_leader.is_some()
        && let Some(written) = &record.written
    {
        Some(format!("last heartbeat {written}"))
    } else if let Some(stopped) = &record.stopped {
        Some(stopped.clone())
    } else {
        record.holder()?.advertised.clone()
    }
}
