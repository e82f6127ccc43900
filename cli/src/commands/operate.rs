//! The commands with which operators change an election or a lock from outside, such as `hand-off` and `unlock`.

pub(super) mod confirm;
mod instructions;
mod repair_retire;
mod unlock;

use clap::Subcommand;
use dynamo_elector::LockClient;

use crate::connect::{StoreOptions, connect};
use crate::output::{InvalidInput, Output, shell_quote};
use crate::requests::ElectionChange;
use crate::view::non_election_names::group_of_record;
use instructions::{InstructionOptions, PauseOptions, StepDownOptions, TransferOptions};
use repair_retire::{OperatorContext, RecordChangeOptions, RepairOptions};
use unlock::UnlockOptions;

#[derive(Debug, Subcommand)]
pub(crate) enum OperatorCommand {
    /// Asks the leader to hand off: another candidate takes over.
    ///
    /// The leader stops its work even if no standby is running, and then leads again only after a lease (10 s).
    /// `transfer` avoids that: the leader stays unless the named candidate is ready.
    HandOff(StepDownOptions),
    /// Asks the leader to stop its work and step down immediately, without announcing a handoff.
    Resign(StepDownOptions),
    /// Moves leadership to a specific candidate. If that candidate is not ready, the leader stays.
    Transfer(TransferOptions),
    /// Pauses an election, and waits until the leader's lease has ended. Nobody leads until it is resumed.
    Pause(PauseOptions),
    /// Resumes a paused election.
    Resume(InstructionOptions),
    /// Releases an election or lock by force, without waiting for the lease to expire. If the holder is alive, it runs
    /// concurrently with the next holder.
    Unlock(UnlockOptions),
    /// Repairs a damaged record, and releases it.
    Repair(RepairOptions),
    /// Empties the record of an unused election or lock, and keeps its fencing token.
    Retire(RecordChangeOptions),
}

impl OperatorCommand {
    /// Refuses to change a record that belongs to a group of shards, because `shards` has its own commands for that.
    async fn refuse_shard_groups(&self, locks: &LockClient) -> anyhow::Result<()> {
        let name = match self {
            Self::HandOff(options) | Self::Resign(options) => options.instruct.name.as_str(),
            Self::Transfer(options) => options.step_down.instruct.name.as_str(),
            Self::Pause(options) => options.instruct.name.as_str(),
            Self::Unlock(options) => options.change.key.as_str(),
            Self::Retire(options) => options.key.as_str(),
            // `resume` and `repair` are allowed, because they only make a record usable again.
            Self::Resume(_) | Self::Repair(_) => return Ok(()),
        };

        if let Some(group) = group_of_record(locks, name).await? {
            let advice = format!("use `shards {0} drain` or `shards {0} pause`", shell_quote(group));
            return Err(InvalidInput(format!("{name} belongs to a group of shards: {advice}")).into());
        }
        Ok(())
    }
}

pub(crate) async fn run(store: &StoreOptions, output: Output, command: OperatorCommand) -> anyhow::Result<u8> {
    let locks = connect(store).await?;
    command.refuse_shard_groups(&locks).await?;

    let operator = OperatorContext { locks, store, output };
    match command {
        OperatorCommand::HandOff(options) => operator.step_down(options, ElectionChange::HandOff).await,
        OperatorCommand::Resign(options) => operator.step_down(options, ElectionChange::Resign).await,
        OperatorCommand::Transfer(options) => operator.transfer(options).await,
        OperatorCommand::Pause(options) => operator.pause(options).await,
        OperatorCommand::Resume(options) => operator.resume(options).await,
        OperatorCommand::Unlock(options) => operator.unlock(&options).await,
        OperatorCommand::Repair(options) => operator.repair(&options).await,
        OperatorCommand::Retire(options) => operator.retire(&options).await,
    }
}
