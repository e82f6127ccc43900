//! `list`: all elections and locks of a table.

use clap::Args;
use globset::GlobMatcher;

use crate::connect::{StoreOptions, connect};
use crate::exit;
use crate::output::{Output, quoted};
use crate::view::record::{Record, State};
use crate::view::scan::{fits, glob, scan};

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
struct Listing<'a> {
    table: &'a str,
    records: &'a [Record],
    /// The names of the groups of shards.
    groups: &'a [String],
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &ListOptions) -> anyhow::Result<u8> {
    let locks = connect(store).await?;
    let found = scan(&locks, store, options.all, |name| options.glob.as_ref().is_none_or(|glob| fits(glob, name)));
    let found = found.await?;
    let groups: Vec<String> = found.groups.into_iter().map(|(name, _)| name).collect();
    let records: Vec<Record> = found.records.into_iter().map(|(_, record)| record).collect();
    if output.json {
        output.document(&Listing { table: &store.table, records: &records, groups: &groups })?;
    } else if records.is_empty() && groups.is_empty() {
        output.note("no record has such a name");
    } else {
        let header = ["NAME", "STATE", "OWNER", "TOKEN", "ACQUIRED", "DETAILS"];
        output.table(header, records.iter().map(row).chain(groups.iter().map(|name| group_row(name))).collect())?;
    }
    Ok(if records.iter().any(|record| record.state == State::Damaged) { exit::FINDINGS } else { 0 })
}

fn group_row(name: &str) -> [String; 6] {
    [name, "shards", "-", "-", "-", &format!("see `shards {} status`", quoted(name))].map(str::to_owned)
}

fn row(record: &Record) -> [String; 6] {
    let none = || "-".to_owned();
    let leader = record.leader.as_ref();
    let problem = record.error.as_ref().map(|error| error.message.clone()).or_else(|| record.problem.clone());
    [
        record.name.clone().unwrap_or_else(none),
        record.state_text().to_owned(),
        leader.map_or_else(none, |leader| leader.owner.clone()),
        record.token_text(),
        leader.map_or_else(none, |leader| leader.acquired()),
        problem.or_else(|| record.pause_text()).or_else(|| leader?.advertised.clone()).unwrap_or_default(),
    ]
}
