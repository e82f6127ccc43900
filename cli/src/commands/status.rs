//! `status` and `is-leader`: report who leads an election or holds a lock.

use std::io::{IsTerminal, Write};

use clap::Args;
use dynamo_elector::{Error, Key, LockClient, LockRecord};

use crate::connect::{self, StoreOptions};
use crate::exit;
use crate::input::Name;
use crate::output::{InvalidInput, Output, shell_quote};
use crate::view::failed_terms;
use crate::view::liveness::{Liveness, RecordRead, WatchPolicy};
use crate::view::non_election_names::hint_at_other_kind;
use crate::view::record::{RecordState, RecordView, title_of};
use crate::view::same_name::hint_at_working_group;

pub(super) const STILL_UNKNOWN: &str =
    "The lease is longer than this command waits. Add --verify to wait for the whole lease.";

#[derive(Debug, Args)]
pub(crate) struct StatusOptions {
    #[command(flatten)]
    pub(super) name: Name,
    /// Trusts no clock: waits for the next heartbeat, for up to a lease. Without this option, the command waits only if
    /// the time of the last heartbeat leaves a doubt, and for 40 s at most.
    #[arg(long)]
    verify: bool,
}

#[derive(serde::Serialize)]
struct IsLeaderJson<'a> {
    name: &'a str,
    owner: &'a str,
    is_leader: bool,
}

/// Reads the record, and polls it for as long as `default_policy` requires. `--verify` overrides that policy.
pub(super) async fn read_record(
    locks: &LockClient,
    options: &StatusOptions,
    default_policy: WatchPolicy,
) -> Result<RecordRead, Error> {
    let key = Key::from(options.name.as_str());
    let first_read = RecordRead::fetch(locks, &key, None).await?;
    if first_read.liveness() == Liveness::Unknown {
        announce_watch();
    }

    let policy = if options.verify { WatchPolicy::TO_BE_CERTAIN } else { default_policy };
    first_read.watch_further(locks, &key, policy).await
}

/// Tells a user at a terminal that the command is waiting for a heartbeat, so that the wait does not look like a hang.
pub(super) fn announce_watch() {
    if std::io::stderr().is_terminal() {
        _ = writeln!(std::io::stderr(), "No recent heartbeat is on record. Watching for one, for up to a lease.");
    }
}

/// Connects and reads the record. Scripts call these commands in loops, so the usual check of the table is skipped
/// unless the read fails.
async fn connect_and_read(
    store: &StoreOptions,
    options: &StatusOptions,
    default_policy: WatchPolicy,
) -> anyhow::Result<(LockClient, RecordRead)> {
    let builder = connect::builder(store).await?.check_table_at_start(false);
    let locks = connect::build(store, builder).await?;

    match read_record(&locks, options, default_policy).await {
        Ok(read) => Ok((locks, read)),
        Err(error) if error.kind().is_transient() => Err(error.into()),
        Err(error) => {
            // Connect again with the check of the table, whose error explains the problem better.
            connect::connect(store).await?;
            Err(error.into())
        }
    }
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &StatusOptions) -> anyhow::Result<u8> {
    let name = options.name.as_str();
    let (locks, read) = connect_and_read(store, options, WatchPolicy::IN_DOUBT).await?;

    let mut view = RecordView::from_read(&read, name);
    if let Some(record) = &read.record
        && let Some(failure) = failed_terms::read_problem(&locks, record).await
    {
        // If the lease is expired or in doubt, that problem is shown before the failure of earlier terms.
        view.problem = match view.problem.take() {
            Some(lease_problem) if !record.is_released() => Some(format!("{lease_problem} {failure}")),
            _ => Some(failure),
        };
    }

    // The problems of a record that is left over from before a move to shards would only mislead.
    if read.record.is_some()
        && !view.is_lock
        && view.liveness().is_vacant()
        && let Some(hint) = hint_at_working_group(&locks, name).await
    {
        view.problem = Some(hint);
    }

    if output.json {
        output.document(&view)?;
    } else {
        output.table(["", ""], view.details())?;
        if view.state == RecordState::Absent {
            let hint = hint_at_other_kind(&locks, name).await;
            output.note(&hint.unwrap_or_else(|| no_such_name(store, name)));
        }
    }
    Ok(exit_code(view.liveness(), output))
}

fn no_such_name(store: &StoreOptions, name: &str) -> String {
    format!(
        "The table {} has no record of {name}. `list` shows its names, and the slots of semaphores.",
        store.describe_table()
    )
}

fn exit_code(liveness: Liveness, output: Output) -> u8 {
    match liveness {
        Liveness::Alive => 0,
        Liveness::Free | Liveness::Silent => exit::NO_LEADER,
        Liveness::Unknown => {
            output.note(STILL_UNKNOWN);
            exit::UNKNOWN
        }
    }
}

pub(crate) async fn is_leader(store: &StoreOptions, output: Output, options: &StatusOptions) -> anyhow::Result<u8> {
    let owner = store.owner.as_deref().ok_or_else(|| {
        InvalidInput("name the process: --owner \"$ELECTION_OWNER\" in a command that dynamo-elector runs".to_owned())
    })?;

    // Scripts stop their work if the answer is no. So an old timestamp, which may come from a wrong clock, is not
    // enough: the holder counts as dead only after a whole lease without a heartbeat.
    let policy = WatchPolicy { needs_silence: true, ..WatchPolicy::IN_DOUBT };
    let (_, read) = connect_and_read(store, options, policy).await?;

    let is_owner = read.record.as_ref().is_some_and(|record| record.owner() == owner);
    let liveness = if is_owner { read.liveness() } else { Liveness::Free };
    if output.json {
        let is_leader = liveness == Liveness::Alive;
        output.document(&IsLeaderJson { name: options.name.as_str(), owner, is_leader })?;
    }

    // On a follower the answer is always no, so a script gets this note only if `--owner` looks like a mistake.
    if let Some(record) = &read.record
        && !is_owner
        && !read.liveness().is_vacant()
        && (is_alias_of_holder(record, owner) || std::io::stderr().is_terminal())
    {
        output.note(&format!(
            "The owner of {} is {}, not {}. --owner takes the whole owner name, and no --id or host name.",
            options.name.as_str(),
            shell_quote(record.owner()),
            shell_quote(owner)
        ));
    }
    Ok(exit_code(liveness, output))
}

/// Whether `name` is the holder's `--id`, its host, its title in `list`, or its owner name in another spelling.
fn is_alias_of_holder(record: &LockRecord, name: &str) -> bool {
    let name = name.trim();
    let title = title_of(record);
    let aliases = [record.owner(), &title, record.candidate_name().unwrap_or_default()];

    // A default owner name is `HOST-PID-RANDOM`.
    let is_host = record.owner().starts_with(&format!("{name}-"));
    is_host || aliases.iter().any(|alias| alias.eq_ignore_ascii_case(name))
}
