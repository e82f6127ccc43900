//! What operators do with an election or a lock, whoever holds it.

pub(super) mod confirm;
mod instruct;

use std::time::Duration;

use clap::{Args, Subcommand};
use dynamo_elector::{ErrorKind, LockClient};

use crate::connect::{StoreOptions, connect};
use crate::exit;
use crate::input::Name;
use crate::output::{InvalidInput, Output, quoted, span};
use crate::view::groups::records::{is_group, possible_group};
use crate::view::record::{Record, State};
use confirm::is_confirmed;
use instruct::{InstructOptions, Instructor, PauseOptions, StepDownOptions, TransferOptions};

#[derive(Debug, Subcommand)]
pub(crate) enum Operation {
    /// Asks the leader to hand off: another candidate takes over.
    HandOff(StepDownOptions),
    /// Asks the leader to step down at once, without an announcement. Its work must stop as soon as it hears that.
    Resign(StepDownOptions),
    /// Makes a certain candidate the next leader. If it is not ready, the leader stays.
    Transfer(TransferOptions),
    /// Pauses an election: its leader hands off, and nobody leads until it is resumed.
    Pause(PauseOptions),
    /// Ends the pause of an election.
    Resume(InstructOptions),
    /// Releases an election or lock, whoever holds it. Its holder may act until its next heartbeat.
    Unlock(ChangeOptions),
    /// Repairs a damaged record, and releases it.
    Repair(RepairOptions),
    /// Empties the record of a lock that is no longer used, and keeps its fencing token.
    Retire(ChangeOptions),
}

#[derive(Debug, Args)]
pub(crate) struct ChangeOptions {
    #[command(flatten)]
    key: Name,
    /// Does not ask. Required without a terminal, and with `--json`.
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RepairOptions {
    #[command(flatten)]
    change: ChangeOptions,
    /// The largest fencing token that was ever given out, or 0 if nothing checks them. Needed for a damaged record.
    #[arg(long, value_name = "TOKEN")]
    above: Option<u64>,
    /// Also repairs a record that a newer version of this program wrote.
    #[arg(long)]
    newer_format: bool,
}

/// The result of a change.
#[derive(serde::Serialize)]
struct Changed {
    is_record_changed: bool,
    #[serde(flatten)]
    record: Record,
}

impl Operation {
    /// A paused slot can't be evicted, an unlocked one makes two owners, and an emptied map loses its fencing tokens.
    async fn refuse_groups(&self, store: &StoreOptions) -> anyhow::Result<()> {
        let name = match self {
            Self::HandOff(options) | Self::Resign(options) => options.instruct.name.as_str(),
            Self::Transfer(options) => options.step_down.instruct.name.as_str(),
            Self::Pause(options) => options.instruct.name.as_str(),
            Self::Unlock(options) | Self::Retire(options) => options.key.as_str(),
            // They only undo harm.
            Self::Resume(_) | Self::Repair(_) => return Ok(()),
        };
        if let Some(group) = possible_group(name)
            && is_group(&connect(store).await?, group).await?
        {
            let advice = format!("use `shards {0} drain` or `shards {0} pause`", quoted(group));
            return Err(InvalidInput(format!("{name} belongs to a group of shards: {advice}")).into());
        }
        Ok(())
    }
}

pub(crate) async fn run(store: &StoreOptions, output: Output, operation: Operation) -> anyhow::Result<u8> {
    operation.refuse_groups(store).await?;
    let instructor = Instructor { store, output };
    let operator = async || Ok::<_, anyhow::Error>(Operator { locks: connect(store).await?, store, output });
    match operation {
        Operation::HandOff(options) => instructor.hand_off(options).await,
        Operation::Resign(options) => instructor.resign(options).await,
        Operation::Transfer(options) => instructor.transfer(options).await,
        Operation::Pause(options) => instructor.pause(options).await,
        Operation::Resume(options) => instructor.resume(options).await,
        Operation::Unlock(options) => operator().await?.unlock(&options).await,
        Operation::Repair(options) => operator().await?.repair(&options).await,
        Operation::Retire(options) => operator().await?.retire(&options).await,
    }
}

struct Operator<'a> {
    locks: LockClient,
    store: &'a StoreOptions,
    output: Output,
}

impl Operator<'_> {
    async fn unlock(&self, options: &ChangeOptions) -> anyhow::Result<u8> {
        let before = self.read(options.key.as_str()).await?;
        if let Some(error) = &before.error {
            return Err(InvalidInput(format!("{}: `repair` does that", error.message)).into());
        }
        let Some(leader) = before.leader.as_ref() else { return self.report(&before, before.clone()) };
        let heartbeat = before.heartbeat_ms.map(Duration::from_millis);
        let until = heartbeat.map_or_else(String::new, |time| format!(", in up to {}", span(time)));
        let breaks = format!(
            "{} loses it at its next heartbeat{until}. Until then, it may act beside the next holder.",
            leader.owner
        );
        if !self.confirm(options, &before, &breaks, "Release it?")? {
            return Ok(exit::UNCHANGED);
        }
        self.ensure_unchanged(options.key.as_str(), &before).await?;
        let after = self.locks.force_release(options.key.as_str()).await?;
        let after =
            after.map_or_else(|| Record::absent(options.key.as_str()), |record| Record::new(&record, self.store));
        self.report(&before, after)
    }

    async fn repair(&self, options: &RepairOptions) -> anyhow::Result<u8> {
        let key = options.change.key.as_str();
        let before = self.read(key).await?;
        // Without a lock record, there may still be a fence record.
        if before.state == State::Absent && !self.store.fence_record {
            return self.report(&before, before.clone());
        }
        if before.state == State::Damaged && options.above.is_none() {
            let advice = "add --above with the largest fencing token that was ever given out, or 0 if nothing checks \
                          them. A larger one in the record stays";
            return Err(InvalidInput(format!("{key} is damaged, and may have lost its fencing token: {advice}")).into());
        }
        let breaks = "If the record is sound, it is not changed. Otherwise, its holder loses it at its next heartbeat, \
                      and may act beside the next holder until then.";
        if !self.confirm(&options.change, &before, breaks, "Repair it?")? {
            return Ok(exit::UNCHANGED);
        }
        self.ensure_unchanged(key, &before).await?;
        let mut repair = self.locks.repair(key);
        if let Some(token) = options.above {
            repair = repair.above(token);
        }
        if options.newer_format {
            repair = repair.newer_format();
        }
        let after = match repair.await {
            Ok(record) => Record::new(&record, self.store),
            // Its fence record is repaired.
            Err(error) if error.kind() == ErrorKind::NoRecord => Record::absent(key),
            Err(error) => return Err(error.into()),
        };
        self.report(&before, after)
    }

    async fn retire(&self, options: &ChangeOptions) -> anyhow::Result<u8> {
        let before = self.read(options.key.as_str()).await?;
        if before.state == State::Absent {
            return self.report(&before, before.clone());
        }
        if let Some(leader) = &before.leader {
            let message = format!("{} holds {}: release it first, by `unlock`", leader.owner, options.key.as_str());
            return Err(InvalidInput(message).into());
        }
        let breaks = "Its data, its additional attributes and any pause are deleted. Its fencing token stays.";
        if !self.confirm(options, &before, breaks, "Empty it?")? {
            return Ok(exit::UNCHANGED);
        }
        self.report(&before, Record::new(&self.locks.retire(options.key.as_str()).await?, self.store))
    }

    async fn read(&self, key: &str) -> anyhow::Result<Record> {
        match self.locks.get(key).await {
            Ok(Some(record)) => Ok(Record::new(&record, self.store)),
            Ok(None) => Ok(Record::absent(key)),
            Err(error) => Ok(Record::damaged(&error, self.store).ok_or(error)?),
        }
    }

    fn confirm(&self, options: &ChangeOptions, record: &Record, breaks: &str, question: &str) -> anyhow::Result<bool> {
        for [title, text] in record.details() {
            self.output.note(&format!("{title:14} {text}"));
        }
        if let Some(error) = &record.error {
            self.output.note(&error.message);
        }
        self.output.note(breaks);
        Ok(options.yes || is_confirmed(self.output, question)?)
    }

    /// People need time to decide, and another process may lead by then.
    async fn ensure_unchanged(&self, key: &str, before: &Record) -> anyhow::Result<()> {
        let now = self.read(key).await?;
        let term =
            |record: &Record| (record.state, record.fencing_token, record.leader.as_ref().map(|it| it.owner.clone()));
        if term(&now) != term(before) {
            let message = format!("{key} has changed since it was shown, and nothing was done: start again");
            return Err(InvalidInput(message).into());
        }
        Ok(())
    }

    /// Prints what has become of the record.
    fn report(&self, before: &Record, record: Record) -> anyhow::Result<u8> {
        let code = if record.state == State::Absent { exit::UNCHANGED } else { 0 };
        // A change leaves a released record. The version alone also changes by a heartbeat.
        let term = |record: &Record| (record.state, record.version.clone());
        let is_record_changed = record.leader.is_none() && term(before) != term(&record);
        if self.output.json {
            self.output.document(&Changed { is_record_changed, record })?;
            return Ok(code);
        }
        let name = record.name.as_deref().unwrap_or_default();
        let end = if is_record_changed { "" } else { " (the record was not changed)" };
        let token = record.fencing_token.map(|token| format!(", fencing token {token}")).unwrap_or_default();
        self.output.line(&format!("{name}: {}{token}{end}", record.state_text()))?;
        Ok(code)
    }
}
