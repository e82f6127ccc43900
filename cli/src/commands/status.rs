//! `status` and `is-leader`: who leads, and since when.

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

#[derive(Debug, Args)]
pub(crate) struct StatusOptions {
    #[command(flatten)]
    pub(super) name: Name,
    /// Trusts no clock: waits for the next heartbeat, for up to a lease. Without this option, the command waits only if the
    /// time of the last heartbeat leaves a doubt, and for 40 s at most.
    #[arg(long)]
    verify: bool,
}

#[derive(serde::Serialize)]
struct IsLeaderJson<'a> {
    name: &'a str,
    owner: &'a str,
    is_leader: bool,
}

/// `watch` applies without `--verify`.
pub(super) async fn find(locks: &LockClient, options: &StatusOptions, watch: WatchPolicy) -> Result<RecordRead, Error> {
    let key = Key::from(options.name.as_str());
    let first = RecordRead::fetch(locks, &key, None).await?;
    if first.liveness() == Liveness::Unknown {
        announce_watch();
    }
    first.watch_further(locks, &key, if options.verify { WatchPolicy::TO_BE_CERTAIN } else { watch }).await
}

/// Without this line, the wait looks like a hang.
pub(super) fn announce_watch() {
    if std::io::stderr().is_terminal() {
        _ = writeln!(std::io::stderr(), "No recent heartbeat is on record. Watching for one, for up to a lease.");
    }
}

pub(super) const STILL_UNKNOWN: &str =
    "The lease is longer than this command waits. Add --verify to wait for the whole lease.";

/// Scripts call these verbs in loops, so the table is checked only if the read fails. The check says better what is wrong.
async fn connect_and_find(
    store: &StoreOptions,
    options: &StatusOptions,
    watch: WatchPolicy,
) -> anyhow::Result<(LockClient, RecordRead)> {
    let locks = connect::build(store, connect::builder(store).await?.check_table_at_start(false)).await?;
    match find(&locks, options, watch).await {
        Ok(look) => Ok((locks, look)),
        Err(error) if error.kind().is_transient() => Err(error.into()),
        Err(error) => connect::connect(store).await.and(Err(error.into())),
    }
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: &StatusOptions) -> anyhow::Result<u8> {
    let ((locks, look), name) = (connect_and_find(store, options, WatchPolicy::IN_DOUBT).await?, options.name.as_str());
    let mut record = RecordView::from_read(&look, name);
    if let Some(found) = &look.record
        && let Some(failure) = failed_terms::read_problem(&locks, found).await
    {
        // Of an expired or doubted lease, that comes first.
        let first = record.problem.take().filter(|_| !found.is_released());
        record.problem = Some(first.into_iter().chain([failure]).collect::<Vec<_>>().join(" "));
    }
    if output.json {
        output.document(&record)?;
    } else {
        output.table(["", ""], record.details())?;
        if record.state == RecordState::Absent {
            let hint = hint_at_other_kind(&locks, name).await;
            output.note(&hint.unwrap_or_else(|| no_such_name(store, name)));
        }
    }
    Ok(exit_code(record.liveness(), output))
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
    // Scripts stop their work on a "no", so it must not rest on a clock.
    let (_, look) =
        connect_and_find(store, options, WatchPolicy { needs_silence: true, ..WatchPolicy::IN_DOUBT }).await?;
    let is_named = look.record.as_ref().is_some_and(|record| record.owner() == owner);
    let liveness = if is_named { look.liveness() } else { Liveness::Free };
    let is_leader = liveness == Liveness::Alive;
    if output.json {
        output.document(&IsLeaderJson { name: options.name.as_str(), owner, is_leader })?;
    }

    // A follower's script gets a "no" all day, so it hears nothing unless it seems to use the wrong name.
    if let Some(record) = &look.record
        && !is_named
        && !look.liveness().is_vacant()
        && (is_other_name_of_holder(record, owner) || std::io::stderr().is_terminal())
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
fn is_other_name_of_holder(record: &LockRecord, name: &str) -> bool {
    let name = name.trim();
    let title = title_of(record);
    let names = [record.owner(), &title, record.candidate_name().unwrap_or_default()];
    // A default owner name is `HOST-PID-RANDOM`.
    names.iter().any(|known| known.eq_ignore_ascii_case(name)) || record.owner().starts_with(&format!("{name}-"))
}
