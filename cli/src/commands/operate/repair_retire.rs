//! `repair` and `retire`, and the code that prints a record before and after a change, which `unlock` also uses.

use clap::Args;
use dynamo_elector::{ErrorKind, LockClient};

use super::confirm::is_confirmed;
use crate::commands::lock::once_archive;
use crate::connect::StoreOptions;
use crate::exit;
use crate::input::Name;
use crate::output::{InvalidInput, Output};
use crate::requests::change_error;
use crate::view::non_election_names::hint_at_other_kind;
use crate::view::problem::unlock_command;
use crate::view::record::{RecordState, RecordView};
use crate::view::same_name::hint_at_working_group;

#[derive(Debug, Args)]
pub(crate) struct RecordChangeOptions {
    #[command(flatten)]
    pub(super) key: Name,
    /// Skips the confirmation prompt. Required without a terminal, and with `--json`.
    #[arg(long, short)]
    pub(super) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RepairOptions {
    #[command(flatten)]
    change: RecordChangeOptions,
    /// The largest fencing token that was ever given out, or 0 if nothing checks them. Needed for a damaged record.
    #[arg(long, value_name = "TOKEN")]
    above: Option<u64>,
    /// Also repairs a record that was written by a newer version of dynamo-elector.
    #[arg(long)]
    newer_format: bool,
}

/// The JSON output of `repair`, `retire` and `unlock`.
#[derive(serde::Serialize)]
struct RecordChangeJson {
    is_record_changed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    #[serde(flatten)]
    record: RecordView,
}

/// The lock client and the global options that every operator command needs.
pub(super) struct OperatorContext<'a> {
    pub(super) locks: LockClient,
    pub(super) store: &'a StoreOptions,
    pub(super) output: Output,
}

impl OperatorContext<'_> {
    pub(super) async fn repair(&self, options: &RepairOptions) -> anyhow::Result<u8> {
        let key = options.change.key.as_str();
        let before = self.read(key).await?;
        // With fence records, continue even if the lock's record is absent, because its fence record may need repair.
        if before.state == RecordState::Absent && !self.store.fence_record {
            let remark = options.above.map(|above| self.next_token_text(&before, above));
            return self.report_absent(key, remark).await;
        }
        if before.state == RecordState::Damaged && options.above.is_none() {
            let advice = "add --above with the largest fencing token that was ever given out, or 0 if nothing checks \
                          them. If the record has a larger token, that token is kept";
            return Err(InvalidInput(format!("{key} is damaged, and may have lost its fencing token: {advice}")).into());
        }

        let warning = "If the record is intact, it is not changed. Otherwise it is released, and a holder that is alive \
                       may act concurrently with the next holder. So stop that process first.";
        if !self.confirm(&options.change, &before, warning, "Repair it?")? {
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
            Ok(record) => RecordView::new(&record, self.store),
            // The lock has no record, so only its fence record was repaired.
            Err(error) if error.kind() == ErrorKind::NoRecord => RecordView::absent(key),
            Err(error) => return Err(change_error(error)),
        };
        let remark = options.above.map(|above| self.next_token_text(&after, above));
        self.report_change(&before, after, remark).await
    }

    /// Says whether `repair --above` has had its effect. The lock's record alone does not show that: a fence record is
    /// raised without a change of that record, and an intact record keeps a smaller token.
    fn next_token_text(&self, repaired: &RecordView, above: u64) -> String {
        if self.store.fence_record {
            return format!("With --fence-record, the next fencing token will be above {above}.");
        }
        if repaired.fencing_token.unwrap_or(0) >= above {
            return format!("The next fencing token will be above {above}.");
        }
        format!(
            "The next fencing token may not be above {above}, because `repair` raises only that of a damaged record \
             or a fence record. To raise it, see LeaderElectionTokenRegressed in the runbook."
        )
    }

    pub(super) async fn retire(&self, options: &RecordChangeOptions) -> anyhow::Result<u8> {
        let name = options.key.as_str();
        let before = self.read(name).await?;
        if before.state == RecordState::Absent {
            return self.report_absent(name, None).await;
        }
        if let Some(holder) = before.holder() {
            let owner = &holder.owner;
            let unlock = unlock_command(name, owner, holder.fencing_token);
            let message =
                format!("{owner} holds {name}: stop that process. If it is gone for certain, run `{unlock}` first");
            return Err(InvalidInput(message).into());
        }

        let warning = if before.is_lock {
            "Its data, its additional attributes and any pause are deleted, and so are the keys of --once: their commands \
             would run again. Its fencing token stays."
        } else {
            "Its address, its additional attributes and any pause are deleted, so a running candidate will lead again. \
             Its fencing token stays, as do the data and the --once keys of a lock with the same name."
        };
        if !self.confirm(options, &before, warning, "Empty it?")? {
            return Ok(exit::UNCHANGED);
        }
        self.ensure_unchanged(name, &before).await?;

        let after = self.locks.retire(name).await.map_err(change_error)?;
        if before.is_lock
            && let Err(error) = once_archive::empty(&self.locks, name).await
        {
            self.output
                .note(&format!("The older keys of --once no longer count, but their record is not emptied: {error}"));
        }
        self.report_change(&before, RecordView::new(&after, self.store), None).await
    }

    /// Reads a record. An absent or damaged record is a state of the result, and not an error.
    async fn read(&self, key: &str) -> anyhow::Result<RecordView> {
        match self.locks.get(key).await {
            Ok(Some(record)) => Ok(RecordView::new(&record, self.store)),
            Ok(None) => Ok(RecordView::absent(key)),
            Err(error) => Ok(RecordView::damaged(&error, self.store).ok_or(error)?),
        }
    }

    /// Prints the record and the warning, and then asks for confirmation unless `--yes` was given.
    fn confirm(
        &self,
        options: &RecordChangeOptions,
        record: &RecordView,
        warning: &str,
        question: &str,
    ) -> anyhow::Result<bool> {
        self.show(record);
        self.output.note(warning);
        Ok(options.yes || is_confirmed(self.output, question)?)
    }

    pub(super) fn show(&self, record: &RecordView) {
        for [title, text] in record.details() {
            self.output.note(&format!("{title:14} {text}"));
        }
        if let Some(error) = &record.error {
            self.output.note(&error.message);
        }
    }

    /// Fails if the term or the pause has changed since the record was shown. Another process may have acquired the
    /// lease while the operator was reading the prompt.
    async fn ensure_unchanged(&self, key: &str, before: &RecordView) -> anyhow::Result<()> {
        let current = self.read(key).await?;

        // Heartbeats change the version of a held record, so its term is identified by fencing token and owner. If the
        // record has no holder, a new version means that another term has come and gone.
        let owner = |record: &RecordView| record.leader.as_ref().map(|leader| leader.owner.clone());
        let has_same_holder = current.leader.is_some()
            && current.fencing_token == before.fencing_token
            && owner(&current) == owner(before);
        let is_same_term = current.version == before.version || has_same_holder;

        if !is_same_term || current.pause != before.pause {
            let message = format!("{key} has changed since it was shown, and nothing was done: start again");
            return Err(InvalidInput(message).into());
        }
        Ok(())
    }

    pub(super) async fn report_absent(&self, name: &str, remark: Option<String>) -> anyhow::Result<u8> {
        if let Some(hint) = hint_at_other_kind(&self.locks, name).await {
            self.output.note(&hint);
        }
        self.report(&RecordView::absent(name), RecordView::absent(name), remark)
    }

    /// Like [`report`](Self::report), and also points to a working group of shards with the same name. If the command
    /// has changed nothing, the operator probably meant that group.
    pub(super) async fn report_change(
        &self,
        before: &RecordView,
        after: RecordView,
        remark: Option<String>,
    ) -> anyhow::Result<u8> {
        let name = after.name.clone().unwrap_or_default();
        let may_be_left_over = !before.is_lock && after.state == RecordState::Released;
        let is_changed = is_record_changed(before, &after);
        let code = self.report(before, after, remark)?;

        if may_be_left_over && let Some(hint) = hint_at_working_group(&self.locks, &name).await {
            self.output.note(&hint);
            if !is_changed {
                return Ok(exit::UNCHANGED);
            }
        }
        Ok(code)
    }

    /// Prints the state of the record after a command, followed by the command's own `remark`. Returns the exit code.
    pub(super) fn report(&self, before: &RecordView, after: RecordView, remark: Option<String>) -> anyhow::Result<u8> {
        let code = if after.state == RecordState::Absent { exit::UNCHANGED } else { 0 };
        let is_record_changed = is_record_changed(before, &after);

        let mut sentences = Vec::new();
        if is_record_changed && let Some(holder) = before.holder() {
            let owner = &holder.owner;
            sentences
                .push(format!("This has not stopped {owner}. If it is alive, its work goes on for up to a lease."));
        }
        sentences.extend(remark);
        let message = if sentences.is_empty() { None } else { Some(sentences.join(" ")) };

        if self.output.json {
            self.output.document(&RecordChangeJson { is_record_changed, message, record: after })?;
            return Ok(code);
        }

        let name = after.name.as_deref().unwrap_or_default();
        let token = after.fencing_token.map(|token| format!(", fencing token {token}")).unwrap_or_default();
        let unchanged = if is_record_changed { "" } else { " (the record was not changed)" };
        self.output.line(&format!("{name}: {}{token}{unchanged}", after.state_text()))?;
        if let Some(message) = message {
            self.output.note(&message);
        }
        Ok(code)
    }
}

/// Every change by these commands leaves the record released. A held record with a new version has only had a heartbeat.
fn is_record_changed(before: &RecordView, after: &RecordView) -> bool {
    let differs = before.state != after.state || before.version != after.version;
    after.leader.is_none() && differs
}
