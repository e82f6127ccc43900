//! The acquisition of any one of several locks: one request to the keeper for each key, and one result for the caller.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use smallvec::SmallVec;
use tokio::sync::{SemaphorePermit, watch};

use super::{Lock, LockClient};
use crate::error::{Error, ErrorKind};
use crate::lease::{AcquireRequest, Context, KeySet, SharedChoice};
use crate::protocol::{MAX_CHOICES, Moment, WaitPolicy};
use crate::store::Key;

/// The keys that a caller has passed, not yet validated. Most callers pass one key, which is stored without allocation.
pub(super) type Keys = SmallVec<Key, 1>;

/// The validated keys of an acquisition, in the form in which the table stores them.
pub(super) enum WantedKeys {
    One(Key),
    Any(Arc<KeySet>),
}

impl WantedKeys {
    /// Fails if a key is invalid or appears twice, or if there are no keys or too many.
    pub(super) fn new(locks: &LockClient, keys: Keys) -> Result<Self, Error> {
        let invalid = |message: String| Error::new(ErrorKind::InvalidInput, message);
        let mut keys: Keys = keys.into_iter().map(|key| locks.key(key)).collect::<Result<_, _>>()?;
        keys.sort();

        if let [key] = &keys[..] {
            return Ok(Self::One(key.clone()));
        }

        if keys.is_empty() {
            return Err(invalid("there is no key to acquire: name at least one".to_owned()));
        }
        if keys.len() > MAX_CHOICES.into() {
            return Err(invalid(format!("there are too many keys: name {MAX_CHOICES} at most")));
        }
        if let Some(pair) = keys.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(invalid(format!("the key {} is named twice: name each one once", pair[0])));
        }
        Ok(Self::Any(locks.context().key_sets.get(&keys)))
    }

    /// The error for a caller that `began` to wait at that moment, and has got none of the locks within its time limit.
    /// The error describes one of the locks.
    pub(super) fn timeout_error(&self, locks: &LockClient, began: Moment) -> Error {
        let keys = match self {
            Self::One(key) => return locks.context().not_free(key, began),
            Self::Any(set) => &set.keys,
        };

        // Prefer a lock that is not paused, so that the error reports a pause only if all the locks are paused.
        let errors = keys.iter().map(|key| locks.context().not_free(key, began));
        let error = errors.min_by_key(Error::is_paused);
        let error = error.unwrap_or_else(|| Error::new(ErrorKind::Timeout, "no lock is free"));
        error.of_several(keys.len())
    }
}

/// Acquires one of the locks in `set`. Returns `None` if they are held.
///
/// Only callers with a permit of [`KeySet::admission`] run campaigns, which limits the number of campaigns for one set.
/// `queue_policy` says how long this caller waits for a permit. With `Try`, the caller proceeds without a permit.
pub(super) async fn acquire(
    locks: &LockClient,
    set: &KeySet,
    queue_policy: WaitPolicy,
    request_for: impl Fn(&Key, Arc<SharedChoice>) -> AcquireRequest + Send,
) -> Result<Option<Lock>, Error> {
    let deadline = match queue_policy {
        WaitPolicy::Try => return race_campaigns(locks, &set.keys, request_for).await,
        WaitPolicy::Until(deadline) => deadline,
        WaitPolicy::Unlimited => {
            // The semaphore is never closed. After a shutdown, each caller in turn gets a permit, and then the error.
            let _permit = set.admission.acquire().await;
            return race_campaigns(locks, &set.keys, request_for).await;
        }
    };

    if let Ok(_permit) = set.admission.try_acquire() {
        return race_campaigns(locks, &set.keys, request_for).await;
    }

    let clock = locks.context().clock;
    let began = clock.now();
    let Some(_permit) = wait_for_permit(locks, set, began, deadline).await? else { return Ok(None) };
    let result = race_campaigns(locks, &set.keys, request_for).await;

    // The permit may have come so late that the campaigns had no time to read the records. They then report
    // `Unavailable`, although the reads of earlier callers may have shown that the locks were held.
    let ran_out_of_time =
        clock.now() >= deadline && result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable);
    if !ran_out_of_time {
        return result;
    }
    let were_all_held = were_all_held_since(locks, set, began).await?;
    if were_all_held { Ok(None) } else { result }
}

/// Waits for the permit to run campaigns. If `deadline` comes first, returns `None` if the locks are known to have been
/// held, and an error otherwise.
async fn wait_for_permit<'a>(
    locks: &LockClient,
    set: &'a KeySet,
    began: Moment,
    deadline: Moment,
) -> Result<Option<SemaphorePermit<'a>>, Error> {
    let timeout = async {
        // This caller has no campaigns yet, so it asks the campaigns of earlier callers to read the records for it.
        let request_reads = move |context: &Context, keys: &[Key]| {
            for key in keys {
                context.request_fresh_read(key, began);
            }
        };
        on_keeper(locks, set, request_reads).await?;

        locks.pause(deadline.since(locks.context().clock.now())).await?;

        let were_all_held = were_all_held_since(locks, set, began).await?;
        if were_all_held {
            return Ok(None);
        }
        let message = format!("DynamoDB answered too slowly to acquire one of {} locks", set.keys.len());
        Err(Error::new(ErrorKind::Unavailable, message))
    };

    tokio::select! { biased;
        permit = set.admission.acquire() => Ok(permit.ok()),
        result = timeout => result,
    }
}

/// Whether each of the locks is known to have been held at some moment since `began`.
async fn were_all_held_since(locks: &LockClient, set: &KeySet, began: Moment) -> Result<bool, Error> {
    on_keeper(locks, set, move |context, keys| keys.iter().all(|key| context.was_held_since(key, began))).await
}

/// Calls `function` with the keys of `set` on the keeper, because only the keeper may update the queue of callers of a key.
async fn on_keeper<T: Send + 'static>(
    locks: &LockClient,
    set: &KeySet,
    function: impl FnOnce(&Context, &[Key]) -> T + Send + 'static,
) -> Result<T, Error> {
    let keys = Arc::clone(&set.keys);
    locks.keeper.call(|context| async move { Ok(function(&context, &keys)) }).await
}

/// Starts a campaign for each key, and returns the first lock that is won, or `None` if the locks are held. Returning
/// drops the other requests, which withdraws them.
async fn race_campaigns(
    locks: &LockClient,
    keys: &[Key],
    request_for: impl Fn(&Key, Arc<SharedChoice>) -> AcquireRequest + Send,
) -> Result<Option<Lock>, Error> {
    let lock_count = u8::try_from(keys.len()).unwrap_or(MAX_CHOICES);
    let choice = SharedChoice { locks: lock_count, state: watch::Sender::default(), has_logged_wait: false.into() };
    let choice = Arc::new(choice);

    // The caller claims the first lock that a response shows as free. The keys are shuffled, so that callers which start
    // at the same time do not all claim the same lock.
    let mut shuffled: Vec<_> = keys.iter().map(|key| (locks.context().background_random.jitter(), key)).collect();
    shuffled.sort_by(|one, other| one.0.total_cmp(&other.0));

    let mut replies = FuturesUnordered::new();
    for (_, key) in shuffled {
        let request = request_for(key, Arc::clone(&choice));
        replies.push(locks.request(request));
    }

    let mut is_any_held = false;
    let mut request_error = None;
    let mut record_error = None;
    while let Some(reply) = replies.next().await {
        match reply {
            Ok(Some(lock)) => return Ok(Some(lock)),
            Ok(None) => is_any_held = true,
            Err(error) => match error.kind() {
                ErrorKind::Timeout => is_any_held = true,
                ErrorKind::NoRecord => record_error = Some(error),
                kind if ErrorKind::OF_RECORDS.contains(&kind) => record_error = Some(error),
                _ => request_error = Some(error),
            },
        }
    }

    // The lock whose request failed may have been free, so the caller must not be told that the locks are held.
    if let Some(error) = request_error {
        return Err(error);
    }
    // A missing or unusable record is an error only if no other lock is worth waiting for.
    match record_error {
        Some(error) if !is_any_held => Err(error),
        _ => Ok(None),
    }
}
