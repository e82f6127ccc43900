//! `list`: all elections and locks of a table.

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

/// How many records are watched at a time.
const WATCHED: usize = 64;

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
    let (mut scanner, began) = (Scanner::default(), Instant::now());
    let mut found = scanner.scan(&locks, store, options.all, is_wanted).await?;

    // A person sees the table at once. A script gets one table, in which each state is proven.
    let mut shown_in_doubt = None;
    if scanner.holders_in_doubt > 0 && !output.json && std::io::stdout().is_terminal() {
        shown_in_doubt = Some(show_first_scan(output, &found)?);
    } else if scanner.holders_in_doubt > 0 {
        announce_watch();
    }

    while let Some(pause) = scanner.next_recheck() {
        sleep(pause).await;
        found = scanner.scan(&locks, store, options.all, is_wanted).await?;
    }
    let groups: Vec<String> = found.groups.into_iter().map(|(name, _)| name).collect();
    let watch = WatchPolicy { time_limit: WATCH_TIME_LIMIT.saturating_sub(began.elapsed()), ..WatchPolicy::IN_DOUBT };
    let records = settle(&locks, found.records, scanner.holders_in_doubt <= MAX_EXTRA_RECORDS, watch).await;

    let is_empty = records.is_empty() && groups.is_empty();
    if output.json {
        output.document(&TableListingJson { table: &store.table, records: &records, groups: &groups })?;
    } else if let Some(names) = shown_in_doubt {
        let is_news = |record: &&RecordView| names.contains(&record.name) || record.state == RecordState::Damaged;
        output.table(HEADER, records.iter().filter(is_news).map(row).collect())?;
    } else if is_empty {
        let what = if options.glob.is_some() { "record with such a name" } else { "election, lock or group" };
        output.note(&format!("the table {} has no {what}", store.describe_table()));
    } else {
        output.table(HEADER, records.iter().map(row).chain(groups.iter().map(|name| group_row(name))).collect())?;
    }
    Ok(match records.iter().any(|record| record.state == RecordState::Damaged) {
        _ if is_empty && options.glob.is_some() => exit::NO_SUCH_NAME,
        true => exit::FINDINGS,
        false => 0,
    })
}

/// Prints all rows, and returns the names of those whose state is not known yet.
fn show_first_scan(output: Output, found: &ScanResult) -> anyhow::Result<HashSet<Option<String>>> {
    let mut in_doubt = HashSet::new();
    let mut rows = Vec::new();
    for listed in &found.records {
        let [name, mut state, owner, token, acquired, mut details] = row(&listed.record);
        if listed.is_in_doubt() {
            in_doubt.insert(listed.record.name.clone());
            state = String::from("checking");
            details = String::from("no recent heartbeat");
        }
        rows.push([name, state, owner, token, acquired, details]);
    }
    rows.extend(found.groups.iter().map(|(name, _)| group_row(name)));

    output.table(HEADER, rows)?;
    output.line("")?;
    output.line("Waiting up to a lease for heartbeats of the rows marked checking (Ctrl-C quits).")?;
    Ok(in_doubt)
}

/// Watches the holders that the scans have left unknown: those that were seen writing, and the others if they `are_few`. A
/// record that can't be read stays as it is.
async fn settle(locks: &LockClient, found: Vec<ScannedRecord>, are_few: bool, watch: WatchPolicy) -> Vec<RecordView> {
    let settle = async |(index, listed): (usize, ScannedRecord)| {
        let is_watched = listed.record.state == RecordState::Unknown && (are_few || !listed.is_in_doubt());
        let (Some(key), Some(look), true) = (listed.key, listed.read, is_watched) else {
            return (index, listed.record);
        };
        let name = listed.record.name.clone().unwrap_or_default();
        (
            index,
            look.watch_further(locks, &key, watch)
                .await
                .map_or(listed.record, |look| RecordView::from_read(&look, &name)),
        )
    };
    let mut settled: Vec<_> =
        futures::stream::iter(found).enumerate().map(settle).buffer_unordered(WATCHED).collect().await;
    settled.sort_by_key(|(index, _)| *index);
    settled.into_iter().map(|(_, record)| record).collect()
}

fn group_row(name: &str) -> [String; 6] {
    [name, "shards", "-", "-", "-", &format!("see `shards {} status`", shell_quote(name))].map(str::to_owned)
}

fn row(record: &RecordView) -> [String; 6] {
    let none = || "-".to_owned();
    let leader = record.holder();
    let problem = record.error.as_ref().map(|error| error.message.clone()).or_else(|| record.problem.clone());
    let expired = || record.last_leader.as_ref().and(record.written.as_ref()).map(|at| format!("last heartbeat {at}"));
    [
        record.name.clone().unwrap_or_else(none),
        record.state_text().to_owned(),
        leader.map_or_else(none, Leader::title),
        record.token_text(),
        leader.map_or_else(none, Leader::acquired),
        problem
            .or_else(|| record.pause_text())
            .or_else(expired)
            .or_else(|| record.stopped.clone())
            .or_else(|| leader?.advertised.clone())
            .unwrap_or_default(),
    ]
}
