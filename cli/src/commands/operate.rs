//! What operators do with an election or a lock, whoever holds it.

mod change;
pub(super) mod confirm;
mod instruct;
mod unlock;

use clap::Subcommand;
use dynamo_elector::LockClient;

use crate::connect::{StoreOptions, connect};
use crate::output::{InvalidInput, Output, shell_quote};
use crate::view::Change;
use crate::view::other_kinds::group_of_record;
use change::{ChangeOptions, Operator, RepairOptions};
use instruct::{InstructOptions, PauseOptions, StepDownOptions, TransferOptions};
use unlock::UnlockOptions;

#[derive(Debug, Subcommand)]
pub(crate) enum Operation {
    /// Asks the leader to hand off: another candidate takes over.
    ///
    /// The leader stops its work even if no standby is running, and then leads again only after a lease (10 s). `transfer`
    /// avoids that: the leader stays unless the named candidate is ready.
    HandOff(StepDownOptions),
    /// Asks the leader to stop its work and step down immediately, without announcing a handoff.
    Resign(StepDownOptions),
    /// Moves leadership to a specific candidate. If that candidate is not ready, the leader stays.
    Transfer(TransferOptions),
    /// Pauses an election, and waits until the leader's work has stopped. Nobody leads until it is resumed.
    Pause(PauseOptions),
    /// Resumes a paused election.
    Resume(InstructOptions),
    /// Releases an election or lock by force, without waiting for the lease to expire. If the holder is alive, it runs
    /// concurrently with the next holder.
    Unlock(UnlockOptions),
    /// Repairs a damaged record, and releases it.
    Repair(RepairOptions),
    /// Empties the record of a lock that is no longer used, and keeps its fencing token.
    Retire(ChangeOptions),
}

impl Operation {
    async fn refuse_groups(&self, locks: &LockClient) -> anyhow::Result<()> {
        let name = match self {
            Self::HandOff(options) | Self::Resign(options) => options.instruct.name.as_str(),
            Self::Transfer(options) => options.step_down.instruct.name.as_str(),
            Self::Pause(options) => options.instruct.name.as_str(),
            Self::Unlock(options) => options.change.key.as_str(),
            Self::Retire(options) => options.key.as_str(),
            // They only undo harm.
            Self::Resume(_) | Self::Repair(_) => return Ok(()),
        };
        if let Some(group) = group_of_record(locks, name).await? {
            let advice = format!("use `shards {0} drain` or `shards {0} pause`", shell_quote(group));
            return Err(InvalidInput(format!("{name} belongs to a group of shards: {advice}")).into());
        }
        Ok(())
    }
}

pub(crate) async fn run(store: &StoreOptions, output: Output, operation: Operation) -> anyhow::Result<u8> {
    let locks = connect(store).await?;
    operation.refuse_groups(&locks).await?;

    let operator = Operator { locks, store, output };
    match operation {
        Operation::HandOff(options) => operator.step_down(options, Change::HandOff).await,
        Operation::Resign(options) => operator.step_down(options, Change::Resign).await,
        Operation::Transfer(options) => operator.transfer(options).await,
        Operation::Pause(options) => operator.pause(options).await,
        Operation::Resume(options) => operator.resume(options).await,
        Operation::Unlock(options) => operator.unlock(&options).await,
        Operation::Repair(options) => operator.repair(&options).await,
        Operation::Retire(options) => operator.retire(&options).await,
    }
}
