//! `status` and `is-leader`: who leads, and since when.

use std::io::{IsTerminal, Write};

use clap::Args;
use dynamo_elector::{Error, LockClient, LockRecord};

use crate::connect::{self, StoreOptions};
use crate::exit;
use crate::input::Name;
use crate::output::{InvalidInput, Output, quoted};
use crate::view::groups::records::is_group;
use crate::view::record::{Record, State};
use crate::view::{failure, verify};

#[derive(Debug, Args)]
pub(crate) struct RecordOptions {
    #[command(flatten)]
    pub(super) name: Name,
    /// Also waits for the next heartbeat, for up to a lease. Without this option, that happens only if the last one
    /// looks a lease old, so a leader that has crashed is shown for a lease.
    #[arg(long)]
    verify: bool,
}

#[derive(serde::Serialize)]
struct Answer<'a> {
    name: &'a str,
    owner: &'a str,
    is_leader: bool,
}

pub(super) async fn find(locks: &LockClient, options: &RecordOptions) -> Result<Option<LockRecord>, Error> {
    let found = locks.get(options.name.as_str()).await?;
    let looks_dead = found.as_ref().is_some_and(|record| !record.is_expired() && verify::looks_dead(record));
    if looks_dead && std::io::stderr().is_terminal() {
        // Without this line, the wait looks like a hang. It is of no use if it can't be shown.
        _ = writeln!(
            std::io::stderr(),
            "The last heartbeat looks old. Watching the record for a lease, to be certain."
        );
    }
    if options.verify || looks_dead { verify::after(locks, options.name.as_str(), found).await } else { Ok(found) }
}

/// Scripts call these verbs in loops, so the table is checked only if the read fails. The check says better what is wrong.
async fn connect_and_find(
    store: &StoreOptions,
    options: &RecordOptions,
) -> anyhow::Result<(LockClient, Option<LockRecord>)> {
    let locks = connect::build(store, connect::builder(store).await?.check_table_at_start(false)).await?;
    match find(&locks, options).await {
        Ok(record) => Ok((locks, record)),
        Err(error) if error.kind().is_transient() => Err(error.into()),
        Err(error) => connect::connect(store).await.and(Err(error.into())),
    }
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &RecordOptions) -> anyhow::Result<u8> {
    let ((locks, found), name) = (connect_and_find(store, options).await?, options.name.as_str());
    let record = match found {
        Some(found) => Record { problem: failure::read(&locks, &found).await, ..Record::new(&found, store) },
        None => Record::absent(name),
    };
    if output.json {
        output.document(&record)?;
    } else {
        output.table(["", ""], record.details())?;
        if record.state == State::Absent && is_group(&locks, name).await.unwrap_or_default() {
            output.note(&format!("{name} is a group of shards: use `shards {} status`", quoted(name)));
        }
    }
    Ok(if record.leader.is_some() { 0 } else { exit::NO_LEADER })
}

pub(crate) async fn is_leader(store: &StoreOptions, output: Output, options: &RecordOptions) -> anyhow::Result<u8> {
    let owner = store.owner.as_deref().ok_or_else(|| {
        InvalidInput("name the process: --owner \"$ELECTION_OWNER\" in a command that this program runs".to_owned())
    })?;
    let (_, record) = connect_and_find(store, options).await?;
    let is_leader = record.is_some_and(|record| !record.is_expired() && record.owner() == owner);
    if output.json {
        output.document(&Answer { name: options.name.as_str(), owner, is_leader })?;
    }
    Ok(if is_leader { 0 } else { exit::NO_LEADER })
}
