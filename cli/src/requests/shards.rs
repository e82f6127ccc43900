//! Requests that change a group of shards.

use anyhow::Context;
use dynamo_elector::shards::{GroupStatus, MemberState, MemberStatus, ShardAdmin, ShardState, ShardStatus};
use dynamo_elector::{Error, ErrorKind, LockClient};

use super::outcome::{OutcomeKind, RequestOutcome};
use super::wait::RequestWait;
use crate::output::shell_quote;
use crate::supervisor::AncestorLeases;
use crate::view::same_name::leader_beside_group;

#[derive(Debug, Clone)]
pub(crate) enum GroupChange {
    Add(Vec<String>),
    Remove(Vec<String>),
    Pause(Vec<String>),
    Resume(Vec<String>),
    SetCheckpoint { shard: String, value: String },
    DeleteCheckpoint { shard: String },
    SetCount(u32),
    Drain { member: String },
    Undrain { member: String },
    Repair,
}

impl GroupChange {
    /// Whether the change names `shard`, or concerns the whole group.
    pub(crate) fn concerns(&self, shard: &str) -> bool {
        match self {
            Self::Add(names) | Self::Remove(names) | Self::Pause(names) | Self::Resume(names) => {
                names.iter().any(|name| name == shard)
            }
            Self::SetCheckpoint { shard: name, .. } | Self::DeleteCheckpoint { shard: name } => name == shard,
            Self::SetCount(_) | Self::Drain { .. } | Self::Undrain { .. } | Self::Repair => true,
        }
    }

    pub(crate) async fn store(self, admin: &ShardAdmin, group: &str) -> Result<GroupRequest, Error> {
        let mut already_paused = Vec::new();
        match &self {
            Self::Add(shards) => admin.add(shards.clone()).await?,
            Self::Remove(shards) => admin.remove(shards.clone()).await?,
            Self::Pause(shards) => already_paused = admin.try_pause(shards.clone()).await?,
            Self::Resume(shards) => admin.resume(shards.clone()).await?,
            Self::SetCheckpoint { shard, value } => admin.set_checkpoint(shard, value.clone()).await?,
            Self::DeleteCheckpoint { shard } => admin.delete_checkpoint(shard).await?,
            Self::SetCount(count) => admin.set_count(*count).await?,
            Self::Drain { member } => admin.drain(member).await?,
            Self::Undrain { member } => admin.undrain(member).await?,
            Self::Repair => _ = admin.repair().await?,
        }
        Ok(GroupRequest { admin: admin.clone(), group: group.to_owned(), change: self, already_paused })
    }
}

/// The refusal to add `shards`, if one of them was removed and would skip items by its old checkpoint.
pub(crate) async fn refuse_old_checkpoints(
    admin: &ShardAdmin,
    group: &str,
    shards: &[String],
) -> Result<Option<RequestOutcome>, Error> {
    let with_checkpoints = admin.with_old_checkpoints(shards.to_vec()).await?;
    if with_checkpoints.is_empty() {
        return Ok(None);
    }

    let names: Vec<_> = with_checkpoints.iter().map(|shard| shell_quote(shard)).collect();
    let message = format!(
        "nothing was added, because these shards were removed and still have their checkpoints: {}. To start one afresh, \
         first run `shards {} delete-checkpoint SHARD`. To continue from the checkpoints, add --keep-checkpoint",
        names.join(" "),
        shell_quote(group)
    );
    Ok(Some(RequestOutcome::refused(ErrorKind::Refused, message)))
}

/// A change that is in the table. The members may not have seen it yet.
pub(crate) struct GroupRequest {
    admin: ShardAdmin,
    group: String,
    change: GroupChange,
    /// The shards of a pause that an earlier request has paused.
    already_paused: Vec<String>,
}

impl GroupRequest {
    pub(crate) async fn outcome(self, locks: LockClient, wait: RequestWait) -> anyhow::Result<RequestOutcome> {
        match &self.change {
            GroupChange::Remove(shards) => {
                let removing = |group: &GroupStatus| marked_shards(group, shards, ShardState::Removing);
                let outcome = self.until_stopped(wait, "removed", removing).await?;
                self.check_election(&locks, outcome).await
            }
            GroupChange::Pause(shards) => {
                let paused = |group: &GroupStatus| marked_shards(group, shards, ShardState::Paused);
                let outcome = self.until_stopped(wait, "paused", paused).await?;
                let outcome = self.check_election(&locks, outcome).await?;
                Ok(self.check_earlier_pause(outcome))
            }
            GroupChange::Drain { member } => {
                self.until_stopped(wait, "drained", |group| shards_of_drained(group, member)).await
            }
            GroupChange::Add(_) => Ok(RequestOutcome::done("added")),
            GroupChange::Resume(_) => Ok(RequestOutcome::done("resumed")),
            GroupChange::SetCheckpoint { shard, .. } => Ok(self.checkpoint_outcome(shard, "set").await),
            GroupChange::DeleteCheckpoint { shard } => Ok(self.checkpoint_outcome(shard, "deleted").await),
            GroupChange::SetCount(_) => Ok(RequestOutcome::done("start members with the new count")),
            GroupChange::Undrain { .. } => Ok(RequestOutcome::done("the member takes shards again")),
            GroupChange::Repair => Ok(RequestOutcome::done("repaired")),
        }
    }

    /// A shard can have a checkpoint before it is added and after it is removed. But its name may also be mistyped.
    async fn checkpoint_outcome(&self, shard: &str, changed: &str) -> RequestOutcome {
        // This read only serves the message, so it may fail.
        let is_unknown_shard = self.admin.map().await.is_ok_and(|map| map.shard(shard).is_none());
        if is_unknown_shard {
            return RequestOutcome::done(format!("the checkpoint is {changed}, but the group has no shard {shard:?}"));
        }
        RequestOutcome::done(format!("the checkpoint is {changed}"))
    }

    /// Keeps a script from resuming shards that it has not paused.
    fn check_earlier_pause(&self, outcome: RequestOutcome) -> RequestOutcome {
        if outcome.status != OutcomeKind::Done {
            return outcome;
        }

        let shards = match self.already_paused.as_slice() {
            [] => return outcome,
            [shard] => format!("shard {} was", shell_quote(shard)),
            several => {
                let names: Vec<_> = several.iter().map(|shard| shell_quote(shard)).collect();
                format!("the shards {} were", names.join(" "))
            }
        };
        RequestOutcome::new(OutcomeKind::AlreadyPaused, format!("{}, but {shards} already paused", outcome.message))
    }

    /// Turns a successful stop into a refusal if the leader of an election does work under the same name.
    async fn check_election(&self, locks: &LockClient, outcome: RequestOutcome) -> anyhow::Result<RequestOutcome> {
        if outcome.status != OutcomeKind::Done {
            return Ok(outcome);
        }

        let leader = leader_beside_group(locks, &self.group).await;
        let leader = leader.context("the shards have stopped, but an election with their name may have a leader")?;
        let Some(leader) = leader else { return Ok(outcome) };
        let message = format!(
            "the shards have stopped, but {} is also an election, and its leader {leader} keeps working: use `pause {}`",
            self.group,
            shell_quote(&self.group)
        );
        Ok(RequestOutcome::incomplete(OutcomeKind::PartlyDone, message))
    }

    /// Waits until no live member owns any of the shards that `must_stop` returns. That proves that their work has
    /// stopped, because a member gives up a shard only afterwards. `must_stop` returns `None` if another operator has
    /// undone the change.
    async fn until_stopped(
        &self,
        mut wait: RequestWait,
        changed: &str,
        must_stop: impl Fn(&GroupStatus) -> Option<Vec<ShardStatus>> + Send + Sync,
    ) -> anyhow::Result<RequestOutcome> {
        let mut were_all_expired = false;
        loop {
            let group = self.admin.status().await.context("the change is stored, but the work may not have stopped")?;
            let Some(shards) = must_stop(&group) else {
                return Ok(RequestOutcome::new(
                    OutcomeKind::Overtaken,
                    format!("no longer {changed}, so the work goes on"),
                ));
            };
            let owned: Vec<_> = shards.iter().filter_map(|shard| Some((shard, owner_of(&group, shard)?))).collect();

            // An expiry is trusted only after a second read, because the first responses may be stale if this process
            // was suspended while receiving them.
            let are_all_expired = owned.iter().all(|(_, member)| member.is_expired);
            if owned.is_empty() || (are_all_expired && were_all_expired) {
                return Ok(RequestOutcome::done(format!("{changed}; the work has stopped")));
            }
            were_all_expired = are_all_expired;

            let running = match owned.as_slice() {
                [(shard, _)] => format!("the work of shard {} has not stopped yet", shard.name),
                several => format!("the work of {} shards has not stopped yet", several.len()),
            };
            if owned.iter().any(|(shard, member)| self.is_own_work(shard, member)) {
                return Ok(RequestOutcome::in_progress(format!(
                    "{changed}, but {running}: this command is part of that work"
                )));
            }
            if wait.is_over() {
                return Ok(RequestOutcome::in_progress(format!("{changed}, but {running}")));
            }

            wait.report(&running);
            wait.until_next_poll().await;
        }
    }

    /// Whether this process was started by the shard's own command. Waiting for that command to stop would deadlock.
    fn is_own_work(&self, shard: &ShardStatus, member: &MemberStatus) -> bool {
        std::env::var("ELECTION_SHARD").is_ok_and(|own| own == shard.name)
            && AncestorLeases::inherited().owners(&self.group).any(|owner| member.owner.as_deref() == Some(owner))
    }
}

/// The member that owns a shard, unless that member has released or lost its lease.
fn owner_of<'a>(group: &'a GroupStatus, shard: &ShardStatus) -> Option<&'a MemberStatus> {
    group.members.iter().find(|member| Some(member.slot) == shard.owner && member.owner.is_some())
}

/// The named shards, which an operator has put into the state `mark`. `None` if that change has been undone.
fn marked_shards(group: &GroupStatus, names: &[String], mark: ShardState) -> Option<Vec<ShardStatus>> {
    let shards: Vec<_> = names.iter().filter_map(|name| group.map.shard(name)).collect();
    // If another operator has removed a shard meanwhile, its work stops too, so the change still counts as in force.
    if shards.iter().any(|shard| shard.state != mark && shard.state != ShardState::Removing) {
        return None;
    }
    Some(shards)
}

/// The shards that a drained member still owns. `None` if the drain has been undone. As in [`ShardAdmin::drain`],
/// `name` is a member's name, its owner name, or else its slot.
fn shards_of_drained(group: &GroupStatus, name: &str) -> Option<Vec<ShardStatus>> {
    let has_name = |member: &&MemberStatus| [member.name.as_deref(), member.owner.as_deref()].contains(&Some(name));
    let mut members: Vec<_> = group.members.iter().filter(has_name).collect();
    if members.is_empty() {
        members.extend(group.members.iter().find(|member| name.parse() == Ok(member.slot)));
    }

    if members.iter().any(|member| matches!(member.state, MemberState::New | MemberState::Active)) {
        return None;
    }
    Some(group.map.shards().filter(|shard| members.iter().any(|member| Some(member.slot) == shard.owner)).collect())
}
