//! Repairs the record of a lock, and the fence record beside it.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;

use super::client::LockClient;
use super::records::{no_record, refuse_newer};
use super::tries::OPERATOR_PATIENCE;
use crate::error::{Error, ErrorKind};
use crate::lease::{Context, FencingTokens};
use crate::protocol::{Consistency, MAX_FENCING_TOKEN, Urgency};
use crate::store::{Key, LockRecord, Store, StoredItem, Written};

/// A pending [`LockClient::repair`]; await it.
#[must_use = "a repair does nothing until it is awaited"]
#[derive(Debug)]
pub struct Repair {
    locks: LockClient,
    key: Key,
    options: RepairOptions,
}

#[derive(Debug, Clone, Copy, Default)]
struct RepairOptions {
    above: Option<u64>,
    newer_format: bool,
}

impl Repair {
    pub(super) fn new(locks: LockClient, key: Key) -> Self {
        Self { locks, key, options: RepairOptions::default() }
    }

    /// The largest fencing token that any term has had so far. Later tokens will be above it.
    ///
    /// This is needed in two cases: the stored fencing token is so large that no term can follow it, which means that
    /// it was forged, or a fence record has no readable fencing token. `token` replaces a forged value, but a valid
    /// value that is larger than `token` stays.
    ///
    /// **If this token is too small, deposed leaders can write past the fence.** The record of the lock, fenced
    /// resources, and the logs of leaders (`token`) show earlier tokens. If a fence record was lost, or restored from a
    /// backup, while a leader is active, use the token of that leader.
    ///
    /// Clients remember the largest fencing token that they have seen, so restart all clients that have seen the forged
    /// one.
    pub fn above(mut self, token: u64) -> Self {
        self.options.above = Some(token);
        self
    }

    /// Also repairs a record that a newer version of this crate wrote, as if it were damaged. Use this if that version
    /// was rolled back, or if the record was forged.
    ///
    /// **This version does not know what the attributes of the newer version mean.** A client that holds the lock loses
    /// it at its next heartbeat, and until then may act concurrently with the next holder. The fencing token is used if
    /// it can be read; see [`above`](Self::above).
    pub fn newer_format(mut self) -> Self {
        self.options.newer_format = true;
        self
    }
}

impl IntoFuture for Repair {
    type Output = Result<LockRecord, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Self { locks, key, options } = self;
            let key = locks.key(key)?;
            if options.above.is_some_and(|above| above >= MAX_FENCING_TOKEN) {
                let message = format!(
                    "no fencing token can follow that one: the maximum is {MAX_FENCING_TOKEN}, so give a smaller token"
                );
                return Err(Error::new(ErrorKind::InvalidInput, message));
            }

            let repair = |context: Arc<Context>, key: Key| async move {
                if context.settings.fencing == FencingTokens::FenceRecord {
                    repair_fence(&context, &key, options).await?;
                }
                repair_record(&context, &key, options).await
            };
            // A retry is safe, because each try reads the records again and skips those that are already repaired.
            let mut tries = locks.tries(OPERATOR_PATIENCE);
            tries.send(|| locks.keeper.call(|context| repair(context, key.clone()))).await
        })
    }
}

async fn repair_record(context: &Context, key: &Key, options: RepairOptions) -> Result<LockRecord, Error> {
    let Some(item) = context.store.read_item(key, Consistency::Strong, Urgency::Normal).await? else {
        return Err(no_record(key));
    };

    let is_newer = Store::is_newer(&item);
    if is_newer && !options.newer_format {
        let message = format!(
            "{key} was written by a newer version of this crate: repair it with that one, or as Repair::newer_format"
        );
        return Err(Error::new(ErrorKind::NewerFormat, message));
    }

    // A sound record is returned unchanged.
    if let StoredItem::Record(record) = context.store.decode(Some(&item), key)
        && !is_newer
        && !record.is_exhausted()
    {
        refuse_newer(&record)?;
        return Ok(*record);
    }

    // The repaired record always gets a fencing token, because without one the lock would never have fencing tokens
    // again. By calling `repair`, the operator guarantees that no term has had a larger one.
    let largest_seen = context.with_cached(key, |cached| cached.known.observation.next_fencing_token() - 1);
    let fencing_token = match (Store::sound_fencing_token(&item), options.above) {
        (Some(stored), above) => stored.max(above.unwrap_or(largest_seen)),
        (None, Some(above)) => above,
        (None, None) if Store::has_absurd_fencing_token(&item) => return Err(needs_above(key)),
        (None, None) => largest_seen,
    };
    if fencing_token >= MAX_FENCING_TOKEN {
        return Err(needs_above(key));
    }

    let lease = context.lease_format(key).format(context.settings.timing.lease());
    let (sent, version) = context.new_version()?;
    match context.store.repair(key, &item, lease, fencing_token, &version).await? {
        Written::Applied(repaired) => context.record_after_write(key, sent, repaired),
        Written::Refused(_) => Err(changed_concurrently(key)),
    }
}

/// Writes `options.above` into the fence record if its fencing token is missing, unreadable, smaller than that, or so
/// large that no later term could seal a larger one.
async fn repair_fence(context: &Context, key: &Key, options: RepairOptions) -> Result<(), Error> {
    let fence_key = key.fence();
    let item = context.store.read_item(&fence_key, Consistency::Strong, Urgency::Normal).await?;
    let stored_fencing_token = item.as_ref().and_then(Store::sound_fencing_token);

    let Some(above) = options.above else {
        let is_damaged = item.is_some() && stored_fencing_token.is_none();
        return if is_damaged { Err(needs_above(&fence_key)) } else { Ok(()) };
    };
    if stored_fencing_token.is_some_and(|stored| stored >= above) {
        return Ok(());
    }

    let (_, version) = context.new_version()?;
    let lease_format = context.lease_format(key);
    match context.store.repair_fence(&fence_key, item.as_ref(), above, &version, lease_format).await? {
        Written::Applied(_) => Ok(()),
        Written::Refused(_) => Err(changed_concurrently(&fence_key)),
    }
}

fn changed_concurrently(key: &Key) -> Error {
    Error::new(ErrorKind::Held, format!("{key} changed concurrently: check the record and try again"))
}

fn needs_above(key: &Key) -> Error {
    let message = format!(
        "the fencing token under {key} is missing or out of range: repair it again, with Repair::above and the \
         largest number that was handed out"
    );
    Error::new(ErrorKind::MalformedRecord, message)
}
