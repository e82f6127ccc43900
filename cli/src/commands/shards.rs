//! `shards`: what operators do with a group of shards.

use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use dynamo_elector::ErrorKind;
use dynamo_elector::shards::{MemberState, ShardAdmin};
use futures::{StreamExt, TryStreamExt};
use serde_json::json;

use super::operate::confirm::is_confirmed;
use crate::connect::{StoreOptions, connect};
use crate::exit;
use crate::input::Name;
use crate::output::{Colour, InvalidInput, Output, ago, millis};
use crate::view::groups::{Group, Member, read_verified, verify_unless_member_alive};
use crate::view::job::since;
use crate::view::liveness::WatchPolicy;
use crate::view::requests::RequestWait;
use crate::view::requests::shards::GroupChange;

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
    Add(ShardSelection),
    /// Stops and removes named shards, and keeps their checkpoints. Waits until their work has stopped.
    Remove(StopShardsOptions),
    /// Stops shards until they are resumed. Waits until their work has stopped.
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
    /// Moves all shards away from a member, until that member is restarted or undrained. Waits until its work has
    /// stopped.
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
struct StopShardsOptions {
    #[command(flatten)]
    chosen: ShardSelection,
    #[command(flatten)]
    limit: StopWaitOptions,
}

#[derive(Debug, Args)]
struct StopWaitOptions {
    /// How long to wait for the work to stop. Then the exit status is 2, and the change stays in force. By default there is
    /// no limit.
    #[arg(long, value_name = "DURATION", value_parser = crate::input::duration)]
    wait: Option<Duration>,
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: ShardsOptions) -> anyhow::Result<u8> {
    let (name, locks) = (options.name.as_str(), connect(store).await?);
    let admin = ShardAdmin::new(&locks, name)?;
    let at_a_glance = WatchPolicy { needs_heartbeat: false, ..WatchPolicy::FOR_HEARTBEAT };
    let read = async || verify_unless_member_alive(&locks, Group::new(name, &admin.status().await?), at_a_glance).await;
    // Processes that all die within a lease of their starts evict none, so the map fills with dead new members.
    let check = async |watch| match admin.status().await? {
        status if status.members.iter().any(|member| member.state == MemberState::New) => {
            read_verified(&locks, name, WatchPolicy::FOR_HEARTBEAT).await
        }
        status => verify_unless_member_alive(&locks, Group::new(name, &status), watch).await,
    };
    match options.command.unwrap_or(ShardsCommand::Status { verify: false }) {
        ShardsCommand::Status { verify: true } => {
            show(output, &read_verified(&locks, name, WatchPolicy::TO_BE_CERTAIN).await?, print_members)
        }
        ShardsCommand::Status { verify: false } => {
            show(output, &check(WatchPolicy::FOR_HEARTBEAT).await?, print_members)
        }
        ShardsCommand::List { saved: false } => show(output, &check(at_a_glance).await?, print_shards),
        ShardsCommand::List { saved: true } => {
            show(output, &with_ages(&admin, check(at_a_glance).await?).await?, print_saves)
        }
        ShardsCommand::Owner { key } => show_owner(output, &read().await?, &key),
        ShardsCommand::Checkpoint { shard } => show_checkpoint(output, &shard, admin.checkpoint(&shard).await?),
        ShardsCommand::Change(change) => apply(output, &admin, name, change).await,
    }
}

async fn apply(output: Output, admin: &ShardAdmin, name: &str, change: GroupChangeCommand) -> anyhow::Result<u8> {
    if let GroupChangeCommand::Add(chosen) | GroupChangeCommand::Remove(StopShardsOptions { chosen, .. }) = &change
        && let Some(shard) = chosen.shards.iter().find(|shard| shard.contains(','))
    {
        output.note(&format!("warning: {shard:?} is one shard; separate several by spaces"));
    }
    // Positions may be imported before the first member starts, so a wrong name can't be refused.
    if matches!(change, GroupChangeCommand::SetCheckpoint { .. } | GroupChangeCommand::DeleteCheckpoint { .. })
        && admin.map().await.is_err_and(|error| error.kind() == ErrorKind::NoRecord)
    {
        output.note(&format!(
            "warning: the table has no group {name}; unless its members have yet to start, check the name"
        ));
    }

    let question = "Fencing tokens jump, and a damaged map loses its added names and pauses. Repair it?";
    if matches!(change, GroupChangeCommand::Repair { yes: false }) && !is_confirmed(output, question)? {
        return Ok(exit::UNCHANGED);
    }

    let (change, limit) = match change {
        GroupChangeCommand::Add(chosen) => (GroupChange::Add(chosen.shards), None),
        GroupChangeCommand::Remove(StopShardsOptions { chosen, limit }) => {
            (GroupChange::Remove(chosen.shards), limit.wait)
        }
        GroupChangeCommand::Pause(StopShardsOptions { chosen, limit }) => {
            (GroupChange::Pause(chosen.shards), limit.wait)
        }
        GroupChangeCommand::Resume(chosen) => (GroupChange::Resume(chosen.shards), None),
        GroupChangeCommand::SetCheckpoint { shard, value } => (GroupChange::SetCheckpoint { shard, value }, None),
        GroupChangeCommand::DeleteCheckpoint { shard } => (GroupChange::DeleteCheckpoint { shard }, None),
        GroupChangeCommand::Count { count } => (GroupChange::SetCount(count), None),
        GroupChangeCommand::Drain { member, limit } => (GroupChange::Drain { member }, limit.wait),
        GroupChangeCommand::Undrain { member } => (GroupChange::Undrain { member }, None),
        GroupChangeCommand::Repair { .. } => (GroupChange::Repair, None),
    };
    let request = change.store(admin, name).await?;
    let outcome = request.outcome(RequestWait::printing(output, limit)).await?;

    if output.json {
        output.document(&json!({ "name": name, "outcome": outcome.status, "message": outcome.message }))?;
    } else {
        output.line(&format!("{name}: {}", outcome.message))?;
    }
    Ok(outcome.exit_code())
}

fn show(output: Output, group: &Group, print: fn(Output, &Group) -> anyhow::Result<()>) -> anyhow::Result<u8> {
    if output.json {
        output.document(group)?;
    } else {
        print(output, group)?;
    }
    Ok(if group.problems.is_empty() { 0 } else { exit::FINDINGS })
}

fn print_members(output: Output, group: &Group) -> anyhow::Result<()> {
    output.line(&format!("{}: {}", group.name, group.summary()))?;
    let row = |member: &Member| {
        [
            member.slot.to_string(),
            member.title(),
            member.state.to_owned(),
            member.share(),
            member.weight.to_string(),
            member.owner.clone().unwrap_or_default(),
            member.advertised.clone().unwrap_or_default(),
        ]
    };
    if !group.members.is_empty() {
        let header = ["SLOT", "MEMBER", "STATE", "SHARDS", "WEIGHT", "OWNER", "ADVERTISED"];
        output.table(header, group.members.iter().map(row).collect())?;
    }
    if let Some(names) = group.names("paused") {
        output.marked_line("paused", Colour::Yellow, &names)?;
    }
    group.problems.iter().try_for_each(|problem| output.marked_line("problem", Colour::Red, &problem.to_string()))
}

fn print_shards(output: Output, group: &Group) -> anyhow::Result<()> {
    let rows = group.shards.iter().map(|shard| {
        let member = group.member(shard.slot);
        let slot = shard.slot.map(|slot| slot.to_string()).unwrap_or_default();
        [shard.name.clone(), shard.state.to_owned(), slot, member.map(Member::title).unwrap_or_default()]
    });
    output.table(["SHARD", "STATE", "SLOT", "MEMBER"], rows.collect())
}

async fn with_ages(admin: &ShardAdmin, mut group: Group) -> anyhow::Result<Group> {
    const READS_AT_ONCE: usize = 32;
    let reads: Vec<_> = group.shards.iter().map(|shard| admin.checkpoint_saved_at(&shard.name)).collect();
    let times: Vec<_> = futures::stream::iter(reads).buffered(READS_AT_ONCE).try_collect().await?;
    for (shard, time) in group.shards.iter_mut().zip(times) {
        shard.saved_ms_ago = time.map(|time| millis(since(time)));
    }
    Ok(group)
}

fn print_saves(output: Output, group: &Group) -> anyhow::Result<()> {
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
        let lines = [
            ("shard", Some(owner.shard.to_owned())),
            ("state", Some(owner.state.to_owned())),
            ("member", owner.member.map(Member::title)),
            ("advertised", owner.member.and_then(|member| member.advertised.clone())),
        ];
        output.table(["", ""], lines.into_iter().filter_map(|(title, text)| Some([title.into(), text?])).collect())?;
    }
    Ok(if owner.member.is_some() { 0 } else { exit::NO_LEADER })
}

fn show_checkpoint(output: Output, shard: &str, value: Option<Vec<u8>>) -> anyhow::Result<u8> {
    let mut stdout = std::io::stdout();
    match &value {
        _ if output.json => {
            let text = value.as_deref().and_then(|value| std::str::from_utf8(value).ok());
            output.document(&json!({ "shard": shard, "text": text, "bytes": value }))?;
        }
        Some(value) if std::io::IsTerminal::is_terminal(&stdout) => output.line(&String::from_utf8_lossy(value))?,
        Some(value) => stdout.write_all(value).and_then(|()| stdout.flush())?,
        None => output.note(&format!("{shard} has no checkpoint")),
    }
    Ok(if value.is_some() { 0 } else { exit::NO_LEADER })
}
