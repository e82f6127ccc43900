//! `shards`: lets operators inspect and change a group of shards.

use std::io::IsTerminal;
use std::time::Duration;

use clap::{Args, Subcommand};
use dynamo_elector::shards::{MemberState, ShardAdmin};
use dynamo_elector::{Error, ErrorKind, LockClient};
use futures::{StreamExt, TryStreamExt};
use serde_json::json;

use super::operate::confirm::is_confirmed;
use crate::connect::{StoreOptions, connect};
use crate::exit;
use crate::input::Name;
use crate::output::{Colour, InvalidInput, Output, ago, millis, print_bytes};
use crate::requests::shards::{GroupChange, refuse_old_checkpoints};
use crate::requests::{RequestOutcome, RequestWait, change_error};
use crate::view::groups::{Group, Member, read_verified, verify_unless_member_alive};
use crate::view::job::since;
use crate::view::liveness::WatchPolicy;

/// Accepts a recent timestamp in a member's record as proof of life, so that a command rarely waits for a heartbeat.
const QUICK_CHECK: WatchPolicy = WatchPolicy { needs_heartbeat: false, ..WatchPolicy::FOR_HEARTBEAT };
const MAX_CONCURRENT_READS: usize = 32;

#[derive(Debug, Args)]
#[command(mut_arg("name", |name| name.help("The name of the group")))]
pub(crate) struct ShardsOptions {
    #[command(flatten)]
    name: Name,
    #[command(subcommand)]
    command: Option<ShardsCommand>,
}

#[derive(Debug, Subcommand)]
enum ShardsCommand {
    /// Shows the members and their shares, after waiting for a heartbeat from one of them. Exits with status 1 if no
    /// member is alive, if a shard is failing or has no owner, or if members keep crashing.
    Status {
        /// Waits up to one lease for a heartbeat from every member. Without this option, a crashed member is shown
        /// until another member evicts it.
        #[arg(long)]
        verify: bool,
    },
    /// Shows each shard and its owner, with the same exit status as `status`. Waits for a heartbeat only if a member is
    /// new, or if no member has written within its lease.
    List {
        /// Also shows when each checkpoint was saved, which takes one read per shard.
        #[arg(long)]
        saved: bool,
    },
    /// Shows the shard that a key belongs to, and its owner. Exits with status 1 if there is no owner.
    Owner {
        /// The key, which is hashed to a shard number. With named shards, the name of the shard.
        key: String,
    },
    /// Prints the checkpoint of a shard. Exits with status 1 if there is no checkpoint.
    Checkpoint {
        /// The shard's name or number.
        shard: String,
    },
    #[command(flatten)]
    Change(GroupChangeCommand),
}

#[derive(Debug, Subcommand)]
enum GroupChangeCommand {
    /// Adds shards to a group of named shards.
    Add(AddShardsOptions),
    /// Stops and removes named shards, and keeps their checkpoints. Waits until they have no owner.
    Remove(StopShardsOptions),
    /// Stops shards until they are resumed. Waits until they have no owner.
    Pause(StopShardsOptions),
    /// Resumes paused shards.
    Resume(ShardSelection),
    /// Sets the checkpoint of a shard that is paused, or not in the group.
    SetCheckpoint {
        /// The shard's name or number.
        shard: String,
        /// The new value.
        #[arg(allow_hyphen_values = true)]
        value: String,
    },
    /// Deletes the checkpoint of a shard that is paused or removed.
    DeleteCheckpoint {
        /// The shard's name or number.
        shard: String,
    },
    /// Changes the number of shards, and keeps the checkpoints. All shards must have stopped.
    Count {
        /// The new number of shards. Members that were started with a different number exit with an error.
        count: u32,
    },
    /// Moves all shards away from a member, until that member is restarted or undrained. Waits until it owns none.
    Drain {
        /// The member's `--id`, host name, owner name or slot.
        member: String,
        #[command(flatten)]
        limit: StopWaitOptions,
    },
    /// Lets a drained member have shards again.
    Undrain {
        /// The member's `--id`, host name, owner name or slot.
        member: String,
    },
    /// Raises the fencing tokens after the table was restored from a backup. If no member is running, also replaces a
    /// damaged shard map with an empty one.
    Repair {
        /// Skips the confirmation prompt. Required without a terminal, and with `--json`.
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct ShardSelection {
    /// The shards' names or numbers, as separate arguments.
    #[arg(required = true, value_name = "SHARD")]
    shards: Vec<String>,
}

#[derive(Debug, Args)]
struct AddShardsOptions {
    #[command(flatten)]
    chosen: ShardSelection,
    /// Lets a shard that was removed continue from its old checkpoint. Without this option, such a shard is refused.
    #[arg(long)]
    keep_checkpoint: bool,
}

#[derive(Debug, Args)]
struct StopShardsOptions {
    #[command(flatten)]
    chosen: ShardSelection,
    #[command(flatten)]
    limit: StopWaitOptions,
}

#[derive(Debug, Args)]
struct StopWaitOptions {
    /// How long to wait for the work to stop. Then the exit status is 2, and the change stays in force. By default
    /// there is no limit.
    #[arg(long, value_name = "DURATION", value_parser = crate::input::duration)]
    wait: Option<Duration>,
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: ShardsOptions) -> anyhow::Result<u8> {
    let name = options.name.as_str();
    let locks = connect(store).await?;
    let admin = ShardAdmin::new(&locks, name)?;

    match options.command.unwrap_or(ShardsCommand::Status { verify: false }) {
        ShardsCommand::Status { verify: true } => {
            let group = read_verified(&locks, name, WatchPolicy::TO_BE_CERTAIN).await?;
            show(output, &group, print_members)
        }
        ShardsCommand::Status { verify: false } => {
            let group = read_group(&locks, &admin, name, WatchPolicy::FOR_HEARTBEAT).await?;
            show(output, &group, print_members)
        }
        ShardsCommand::List { saved: false } => {
            let group = read_group(&locks, &admin, name, QUICK_CHECK).await?;
            show(output, &group, print_shards)
        }
        ShardsCommand::List { saved: true } => {
            let mut group = read_group(&locks, &admin, name, QUICK_CHECK).await?;
            add_checkpoint_ages(&admin, &mut group).await?;
            show(output, &group, print_checkpoint_ages)
        }
        ShardsCommand::Owner { key } => {
            let group = Group::new(name, &admin.status().await?);
            let group = verify_unless_member_alive(&locks, group, QUICK_CHECK).await?;
            show_owner(output, &group, &key)
        }
        ShardsCommand::Checkpoint { shard } => {
            let checkpoint = admin.checkpoint(&shard).await?;
            show_checkpoint(output, &shard, checkpoint)
        }
        ShardsCommand::Change(command) => change_group(output, &locks, &admin, name, command).await,
    }
}

/// Reads the group, and checks that at least one member is alive. If the group has new members, checks every member.
async fn read_group(locks: &LockClient, admin: &ShardAdmin, name: &str, policy: WatchPolicy) -> Result<Group, Error> {
    let status = admin.status().await?;

    // If every process crashes within a lease of its start, no member lives long enough to evict another. The map then
    // fills with dead members in the state `New`.
    let has_new_members = status.members.iter().any(|member| member.state == MemberState::New);
    if has_new_members {
        read_verified(locks, name, WatchPolicy::FOR_HEARTBEAT).await
    } else {
        verify_unless_member_alive(locks, Group::new(name, &status), policy).await
    }
}

async fn change_group(
    output: Output,
    locks: &LockClient,
    admin: &ShardAdmin,
    name: &str,
    command: GroupChangeCommand,
) -> anyhow::Result<u8> {
    warn_of_likely_mistakes(output, admin, name, &command).await;

    let question = "Fencing tokens jump, and a damaged map loses its added names and pauses. Repair it?";
    let needs_confirmation = matches!(command, GroupChangeCommand::Repair { yes: false });
    if needs_confirmation && !is_confirmed(output, question)? {
        return Ok(exit::UNCHANGED);
    }

    if let GroupChangeCommand::Add(AddShardsOptions { chosen, keep_checkpoint: false }) = &command
        && let Some(refusal) = refuse_old_checkpoints(admin, name, &chosen.shards).await?
    {
        return show_outcome(output, name, &refusal);
    }

    let (change, wait_limit) = match command {
        GroupChangeCommand::Add(options) => (GroupChange::Add(options.chosen.shards), None),
        GroupChangeCommand::Remove(options) => (GroupChange::Remove(options.chosen.shards), options.limit.wait),
        GroupChangeCommand::Pause(options) => (GroupChange::Pause(options.chosen.shards), options.limit.wait),
        GroupChangeCommand::Resume(chosen) => (GroupChange::Resume(chosen.shards), None),
        GroupChangeCommand::SetCheckpoint { shard, value } => (GroupChange::SetCheckpoint { shard, value }, None),
        GroupChangeCommand::DeleteCheckpoint { shard } => (GroupChange::DeleteCheckpoint { shard }, None),
        GroupChangeCommand::Count { count } => (GroupChange::SetCount(count), None),
        GroupChangeCommand::Drain { member, limit } => (GroupChange::Drain { member }, limit.wait),
        GroupChangeCommand::Undrain { member } => (GroupChange::Undrain { member }, None),
        GroupChangeCommand::Repair { .. } => (GroupChange::Repair, None),
    };
    let request = change.store(admin, name).await.map_err(change_error)?;
    let outcome = request.outcome(locks.clone(), RequestWait::printing(output, wait_limit)).await?;
    show_outcome(output, name, &outcome)
}

fn show_outcome(output: Output, name: &str, outcome: &RequestOutcome) -> anyhow::Result<u8> {
    if output.json {
        output.document(&json!({ "name": name, "outcome": outcome.status, "message": outcome.message }))?;
    } else {
        output.line(&format!("{name}: {}", outcome.message))?;
    }
    Ok(outcome.exit_code())
}

async fn warn_of_likely_mistakes(output: Output, admin: &ShardAdmin, name: &str, command: &GroupChangeCommand) {
    match command {
        GroupChangeCommand::Add(AddShardsOptions { chosen, .. })
        | GroupChangeCommand::Remove(StopShardsOptions { chosen, .. }) => {
            if let Some(shard) = chosen.shards.iter().find(|shard| shard.contains(',')) {
                output.note(&format!("warning: {shard:?} is one shard; separate several by spaces"));
            }
        }
        GroupChangeCommand::SetCheckpoint { .. } | GroupChangeCommand::DeleteCheckpoint { .. } => {
            // An unknown group is not an error, because checkpoints may be imported before the first member starts.
            let is_unknown_group = admin.map().await.is_err_and(|error| error.kind() == ErrorKind::NoRecord);
            if is_unknown_group {
                output.note(&format!(
                    "warning: the table has no group {name}; unless its members have yet to start, check the name"
                ));
            }
        }
        _ => {}
    }
}

/// Prints the group, as JSON or with `print_text`, and returns the exit code.
fn show(output: Output, group: &Group, print_text: fn(Output, &Group) -> anyhow::Result<()>) -> anyhow::Result<u8> {
    if output.json {
        output.document(group)?;
    } else {
        print_text(output, group)?;
    }
    Ok(if group.problems.is_empty() { 0 } else { exit::FINDINGS })
}

fn print_members(output: Output, group: &Group) -> anyhow::Result<()> {
    output.line(&format!("{}: {}", group.name, group.summary()))?;

    if !group.members.is_empty() {
        let header = ["SLOT", "MEMBER", "STATE", "SHARDS", "WEIGHT", "OWNER", "ADVERTISED"];
        output.table(header, group.members.iter().map(member_row).collect())?;
    }

    if let Some(names) = group.names("paused") {
        output.marked_line("paused", Colour::Yellow, &names)?;
    }
    for problem in &group.problems {
        output.marked_line("problem", Colour::Red, &problem.to_string())?;
    }
    Ok(())
}

fn member_row(member: &Member) -> [String; 7] {
    [
        member.slot.to_string(),
        member.title(),
        member.state.to_owned(),
        member.share(),
        member.weight.to_string(),
        member.owner.clone().unwrap_or_default(),
        member.advertised.clone().unwrap_or_default(),
    ]
}

fn print_shards(output: Output, group: &Group) -> anyhow::Result<()> {
    let rows = group.shards.iter().map(|shard| {
        let member = group.member(shard.slot).map(Member::title).unwrap_or_default();
        let slot = shard.slot.map(|slot| slot.to_string()).unwrap_or_default();
        [shard.name.clone(), shard.state.to_owned(), slot, member]
    });
    output.table(["SHARD", "STATE", "SLOT", "MEMBER"], rows.collect())
}

/// Reads when the checkpoint of each shard was saved.
async fn add_checkpoint_ages(admin: &ShardAdmin, group: &mut Group) -> anyhow::Result<()> {
    let reads: Vec<_> = group.shards.iter().map(|shard| admin.checkpoint_saved_at(&shard.name)).collect();
    let save_times: Vec<_> = futures::stream::iter(reads).buffered(MAX_CONCURRENT_READS).try_collect().await?;

    for (shard, saved_at) in group.shards.iter_mut().zip(save_times) {
        shard.saved_ms_ago = saved_at.map(|time| millis(since(time)));
    }
    Ok(())
}

fn print_checkpoint_ages(output: Output, group: &Group) -> anyhow::Result<()> {
    let rows = group.shards.iter().map(|shard| {
        let member = group.member(shard.slot).map(Member::title).unwrap_or_default();
        let saved = shard.saved_ms_ago.map(|age| ago(Duration::from_millis(age))).unwrap_or_default();
        [shard.name.clone(), shard.state.to_owned(), member, saved]
    });
    output.table(["SHARD", "STATE", "MEMBER", "SAVED"], rows.collect())
}

fn show_owner(output: Output, group: &Group, key: &str) -> anyhow::Result<u8> {
    let owner = group.owner_of(key).ok_or_else(|| InvalidInput(format!("{} has no shard {key}", group.name)))?;

    if output.json {
        output.document(&owner)?;
    } else {
        let row = |title: &str, text: &str| [title.to_owned(), text.to_owned()];
        let mut rows = vec![row("shard", owner.shard), row("state", owner.state)];
        if let Some(member) = owner.member {
            rows.push(row("member", &member.title()));
            if let Some(advertised) = &member.advertised {
                rows.push(row("advertised", advertised));
            }
        }
        output.table(["", ""], rows)?;
    }

    Ok(if owner.member.is_some() { 0 } else { exit::NO_LEADER })
}

fn show_checkpoint(output: Output, shard: &str, checkpoint: Option<Vec<u8>>) -> anyhow::Result<u8> {
    if output.json {
        let text = checkpoint.as_deref().and_then(|bytes| std::str::from_utf8(bytes).ok());
        output.document(&json!({ "shard": shard, "text": text, "bytes": checkpoint }))?;
    } else if let Some(bytes) = &checkpoint {
        if std::io::stdout().is_terminal() {
            output.line(&String::from_utf8_lossy(bytes))?;
        } else {
            // A script gets the exact bytes, without escaping and without a newline.
            print_bytes(bytes)?;
        }
    } else {
        output.note(&format!("{shard} has no checkpoint"));
    }

    Ok(if checkpoint.is_some() { 0 } else { exit::NO_LEADER })
}
