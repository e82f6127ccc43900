//! The checkpoint of a shard, which each owner leaves to the next (G12).

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::group_store::invalid;
use super::shard::Shard;
use crate::error::{Error, ErrorKind};
use crate::fence::Fence;
use crate::lock::Tries;
use crate::store::{DataChange, StoredCheckpoint};

/// The maximum size of a checkpoint's value, in bytes.
pub const MAX_CHECKPOINT_BYTES: usize = 4_096;

/// How long a load or a save is retried while its shard stays valid. Without this limit, blocked work would look
/// healthy. With it the work gets an error, which shows in the status.
const RETRY_FOR: Duration = Duration::from_secs(60);

/// The saved progress of a shard's work, from which the next owner resumes: see [`Shard::checkpoint`]. It holds a clone
/// of its [`Shard`].
///
/// # Guarantee
///
/// Once an owner has loaded the checkpoint, no save of an earlier owner is applied. A delayed save never overwrites a
/// later one. Neither guarantee depends on a clock.
pub struct Checkpoint {
    shard: Shard,
    value: Option<Vec<u8>>,
}

impl Shard {
    /// Loads the checkpoint of this shard. Loading is a write, which fences off earlier owners.
    ///
    /// After a [transient](ErrorKind::is_transient) error, such as throttling, the write is retried while the shard is
    /// valid, for a minute at most. During a drain the retries stop shortly before the drain timeout.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::NotHeld`] if the shard is no longer valid, or a later owner has loaded the checkpoint.
    /// - [`ErrorKind::MalformedRecord`] if the record is no checkpoint.
    /// - Otherwise the last error of the store.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the stored value unchanged.
    pub async fn checkpoint(&self) -> Result<Checkpoint, Error> {
        Ok(Checkpoint { value: self.write_checkpoint(None).await?, shard: self.clone() })
    }

    /// Writes this owner's fencing token to the checkpoint, and `value` if there is one. Returns the stored value.
    async fn write_checkpoint(&self, value: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, Error> {
        let membership = &self.0.membership;
        let token = self.fencing_token();
        let tries = membership.group.locks.tries(RETRY_FOR);

        // Send one request per shard at a time. If two overtook each other, DynamoDB would refuse the earlier one.
        let _guard = self.0.checkpoint_mutex.lock().await;
        // The permit is held during backoff too. That limits how many shards retry at once, and leaves write capacity
        // for the member's heartbeats.
        let _permit = membership.checkpoint_permits.acquire().await;

        // Take the sequence number before checking validity. Otherwise a thread that stalls after the check could get a
        // higher number than the restarted work, and overwrite that work's checkpoint.
        let number = membership.checkpoint_number.fetch_add(1, Ordering::SeqCst);
        if !self.is_valid() {
            return Err(self.not_held());
        }

        // The future is boxed, because every shard's task would otherwise be as large as a DynamoDB request.
        let written = Box::pin(self.write_with_retries(tries, number, value)).await?;
        written.map(|new| new.value).map_err(|found| {
            let message = format!(
                "a later owner has the checkpoint of shard {} (fencing token {}, here {token}): stop its work. If the \
                 map was deleted or restored from a backup, repair the group",
                self.name(),
                found.fencing_token
            );
            Error::new(ErrorKind::NotHeld, message)
        })
    }

    /// Retries the write after transient errors. All tries have the same sequence number, so a retry is accepted after
    /// an earlier try, but never overwrites a later request (G12).
    async fn write_with_retries(
        &self,
        mut tries: Tries<'_>,
        number: u64,
        value: Option<Vec<u8>>,
    ) -> Result<Result<StoredCheckpoint, StoredCheckpoint>, Error> {
        let group = &self.0.membership.group;
        let value = value.map_or(DataChange::Keep, DataChange::Set);
        let timing = group.locks.timing();

        loop {
            let error = match group.write_checkpoint(self.name(), self.fencing_token(), number, value.clone()).await {
                Err(error) if error.kind().is_transient() => error,
                result => {
                    let denied = result.as_ref().err().filter(|error| error.kind() == ErrorKind::AccessDenied);
                    *self.0.membership.checkpoint_denied.lock() = denied.map(|error| {
                        let key = group.checkpoint_key(self.name());
                        Error::new(error.kind(), format!("{key} needs the policy `shard-member`. {error}"))
                    });
                    return result;
                }
            };

            // The last try must end before the drain does: work that outlasts it delays the move by a lease.
            tries.end_within(self.drain_left(Duration::ZERO).saturating_sub(timing.attempt_timeout()));
            tries.back_off(error.clone()).await?;
            if !self.is_valid() {
                return Err(self.not_held().with_source(error));
            }
        }
    }
}

impl Checkpoint {
    /// The value that was loaded or saved last. `None` if no owner has saved one.
    pub fn value(&self) -> Option<&[u8]> {
        self.value.as_deref()
    }

    /// Stores a value for the next owner. This also works while the shard drains, so make it the last step of your
    /// work. It is retried like a [load](Shard::checkpoint). Saving a new value counts as progress, which keeps a shard
    /// from being moved because of its failures.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] above [`MAX_CHECKPOINT_BYTES`]: nothing is sent then. Otherwise as
    /// [`Shard::checkpoint`]. After any other error, `NotHeld` included, an earlier attempt may have saved the value.
    ///
    /// # Cancel safety
    ///
    /// The value may be saved, but never after a later load or save.
    pub async fn save(&mut self, value: impl Into<Vec<u8>>) -> Result<(), Error> {
        let value = value.into();
        check_value(self.shard.name(), &value)?;
        let is_new = self.value.as_ref() != Some(&value);
        self.value = self.shard.write_checkpoint(Some(value)).await?;
        self.shard.0.saved(is_new);
        Ok(())
    }

    /// A fence whose [transactions](Fence::transact) are refused once a later owner has loaded this checkpoint.
    pub fn fence(&self) -> Fence {
        let group = &self.shard.0.membership.group;
        let token = self.shard.fencing_token();
        let check = group.locks.context().store.fencing_token_check(&group.checkpoint_key(self.shard.name()), token);
        Fence::new(token, Some(check), group.locks.context().clock)
    }
}

pub(super) fn check_value(shard: &str, value: &[u8]) -> Result<(), Error> {
    if value.len() <= MAX_CHECKPOINT_BYTES {
        return Ok(());
    }
    Err(invalid(format!(
        "the checkpoint of shard {shard} has {} bytes, above the limit of {MAX_CHECKPOINT_BYTES}: store the data \
         elsewhere, and its address here",
        value.len()
    )))
}

impl std::fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The value is left out, because it may be secret.
        f.debug_struct("Checkpoint").field("shard", &self.shard).finish_non_exhaustive()
    }
}
