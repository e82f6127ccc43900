//! `unlock`: ends one term by force, and never a later one than that which was shown or named.

use std::time::Duration;

use clap::Args;
use dynamo_elector::{ErrorKind, LockRecord};
use tokio::time::{Instant, sleep};

use super::confirm::{can_ask, is_confirmed};
use super::repair_retire::{OperatorContext, RecordChangeOptions};
use crate::exit;
use crate::output::{ErrorText, InvalidInput, format_duration};
use crate::view::record::{RecordView, unlock_command};

/// How long the question waits for a heartbeat at most. A lease may last for hours.
const LONGEST_WATCH: Duration = Duration::from_secs(10);
const READ_EVERY: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct UnlockOptions {
    #[command(flatten)]
    pub(super) change: RecordChangeOptions,
    /// Releases only the term with this fencing token, which `status` shows. If a later term has begun, exits with
    /// status 1 and changes nothing.
    #[arg(long, value_name = "TOKEN")]
    fencing_token: Option<u64>,
    /// Releases only a term of this owner. For the records of other lock clients, which have no fencing token.
    #[arg(long, value_name = "OWNER")]
    holder: Option<String>,
}

impl UnlockOptions {
    fn allows(&self, record: &LockRecord) -> bool {
        self.fencing_token.is_none_or(|token| record.fencing_token() == Some(token))
            && self.holder.as_deref().is_none_or(|holder| record.owner() == holder)
    }

    fn is_bound(&self) -> bool {
        self.fencing_token.is_some() || self.holder.is_some()
    }
}

impl OperatorContext<'_> {
    pub(super) async fn unlock(&self, options: &UnlockOptions) -> anyhow::Result<u8> {
        let name = options.change.key.as_str();
        let seen = match self.locks.get(name).await {
            Ok(Some(seen)) => seen,
            Ok(None) => return self.report_absent(name).await,
            Err(error) if error.kind() == ErrorKind::MalformedRecord => {
                return Err(InvalidInput(format!("{}: `repair` does that", ErrorText::from(&error).message)).into());
            }
            Err(error) => return Err(error.into()),
        };
        let before = RecordView::new(&seen, self.store);
        if seen.is_released() {
            return self.report(&before, before.clone());
        }
        if !options.allows(&seen) {
            return self.report_other_term(name, &seen);
        }
        self.show(&before);
        if !self.confirm_release(options, &seen).await? {
            return Ok(exit::UNCHANGED);
        }
        match self.locks.force_release_term(&seen).await? {
            Some(after) if after.is_released() => self.report(&before, RecordView::new(&after, self.store)),
            Some(later) => self.report_other_term(name, &later),
            None => self.report(&before, RecordView::absent(name)),
        }
    }

    async fn confirm_release(&self, options: &UnlockOptions, seen: &LockRecord) -> anyhow::Result<bool> {
        let (owner, lease) = (seen.owner(), format_duration(seen.lease()));
        self.output.note(&format!(
            "If {owner} is alive, it may act concurrently with the next holder, for up to its lease of {lease}. If \
             it is dead, the next holder takes over after that lease anyway."
        ));
        if !options.change.yes && can_ask(self.output) {
            self.output.note(&format!("Waiting for a heartbeat of {owner}."));
            self.output.note(&self.sign_of_life(seen).await?);
        } else if !options.is_bound() {
            let bound = unlock_command(options.change.key.as_str(), owner, seen.fencing_token());
            self.output.note(&format!("To be sure that no later term is released, use `{bound} --yes`."));
        }
        Ok(options.change.yes || is_confirmed(self.output, "Release it?")?)
    }

    /// Watches the record for two heartbeats, and says what that shows. Silence proves no death.
    async fn sign_of_life(&self, seen: &LockRecord) -> anyhow::Result<String> {
        let (owner, began) = (seen.owner(), Instant::now());
        let watch = seen.heartbeat().map_or(seen.lease(), |heartbeat| heartbeat.saturating_mul(2)).min(LONGEST_WATCH);
        while began.elapsed() < watch {
            sleep(READ_EVERY).await;
            let now = self.locks.get(seen.key()).await?.filter(|now| !now.is_released());
            match now.filter(|now| (now.owner(), now.fencing_token()) == (owner, seen.fencing_token())) {
                None => return Ok(format!("The term of {owner} is over by now. A later term is not released.")),
                Some(now) if now.version() == seen.version() => {}
                Some(_) => return Ok(format!("{owner} is alive: it has just sent a heartbeat. Stop it instead.")),
            }
        }
        let due = seen
            .heartbeat()
            .map(|time| format!(", and one is due every {}", format_duration(time)))
            .unwrap_or_default();
        Ok(format!(
            "{owner} has sent no heartbeat for {}{due}. It may still act, unless its process is gone.",
            format_duration(watch)
        ))
    }

    fn report_other_term(&self, name: &str, other: &LockRecord) -> anyhow::Result<u8> {
        self.output.note(&format!(
            "{} holds {name} in another term than the one that you specified, so nothing was released.",
            other.owner()
        ));
        let record = RecordView::new(other, self.store);
        self.report(&record, record.clone())?;
        Ok(exit::UNCHANGED)
    }
}
