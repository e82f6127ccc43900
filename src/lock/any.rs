//! The acquisition of any one of several locks: one request to the keeper for each key, and one answer for the caller.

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

/// As the caller has named them. Most callers want one certain lock.
pub(super) type Keys = SmallVec<[Key; 1]>;

/// The keys as the table has them.
pub(super) enum Wanted {
    One(Key),
    Any(Arc<KeySet>),
}

impl Wanted {
    pub(super) fn check(locks: &LockClient, keys: Keys) -> Result<Self, Error> {
        let mut keys: Keys = keys.into_iter().map(|key| locks.key(key)).collect::<Result<_, _>>()?;
        keys.sort();
        let why = match &keys[..] {
            [] => "there is no key to acquire: name at least one".to_owned(),
            [key] => return Ok(Self::One(key.clone())),
            _ if keys.len() > MAX_CHOICES.into() => format!("there are too many keys: name {MAX_CHOICES} at most"),
            _ => match keys.windows(2).find(|pair| pair[0] == pair[1]) {
                Some(pair) => format!("the key {} is named twice: name each one once", pair[0]),
                None => return Ok(Self::Any(locks.context().key_sets.get(&keys))),
            },
        };
        Err(Error::new(ErrorKind::InvalidInput, why))
    }

    /// The error of a caller that has got none of the locks in its time. It describes one of them.
    pub(super) fn not_free(&self, locks: &LockClient) -> Error {
        let keys = match self {
            Self::One(key) => return locks.context().not_free(key),
            Self::Any(set) => &set.keys,
        };
        let errors = keys.iter().map(|key| locks.context().not_free(key));
        // One paused lock must not look as if all were.
        let error = errors.min_by_key(Error::is_paused);
        error.unwrap_or_else(|| Error::new(ErrorKind::Timeout, "no lock is free")).of_several(keys.len())
    }
}

/// Acquires one of the locks. `None` if they are held. `wait`: for how long the caller waits behind earlier ones.
pub(super) async fn acquire(
    locks: &LockClient,
    set: &KeySet,
    wait: WaitPolicy,
    request: impl Fn(&Key, Arc<SharedChoice>) -> AcquireRequest + Send,
) -> Result<Option<Lock>, Error> {
    let end = match wait {
        WaitPolicy::Try => return first(locks, &set.keys, request).await,
        WaitPolicy::Until(end) => end,
        WaitPolicy::Unlimited => {
            // The semaphore is never closed. After a shutdown, each caller in turn gets its permit and its error.
            let _permit = set.admission.acquire().await;
            return first(locks, &set.keys, request).await;
        }
    };
    if let Ok(_permit) = set.admission.try_acquire() {
        return first(locks, &set.keys, request).await;
    }
    let clock = locks.context().clock;
    let began = clock.now();
    let Some(_permit) = admitted(locks, set, began, end).await? else { return Ok(None) };
    let result = first(locks, &set.keys, request).await;
    // Its campaigns may have begun too late for a look of their own.
    let ran_out = clock.now() >= end && result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable);
    if ran_out && were_held(locks, set, began).await? { Ok(None) } else { result }
}

/// Waits until this caller may have its campaigns. `None` if the locks are held until `end`.
async fn admitted<'a>(
    locks: &LockClient,
    set: &'a KeySet,
    began: Moment,
    end: Moment,
) -> Result<Option<SemaphorePermit<'a>>, Error> {
    let out_of_time = async {
        // The campaigns of earlier callers look at the records for this one too.
        on_keeper(locks, set, move |context, keys| keys.iter().for_each(|key| context.request_fresh_read(key, began)))
            .await?;
        locks.pause(end.since(locks.context().clock.now())).await?;
        if were_held(locks, set, began).await? {
            return Ok(None);
        }
        let message = format!("DynamoDB answered too slowly to acquire one of {} locks", set.keys.len());
        Err(Error::new(ErrorKind::Unavailable, message))
    };
    tokio::select! { biased;
        permit = set.admission.acquire() => Ok(permit.ok()),
        ended = out_of_time => ended,
    }
}

/// Whether each of the locks is known to have been held since `began`.
async fn were_held(locks: &LockClient, set: &KeySet, began: Moment) -> Result<bool, Error> {
    on_keeper(locks, set, move |context, keys| keys.iter().all(|key| context.was_held_since(key, began))).await
}

/// The queues of keys get all their inputs on the keeper.
async fn on_keeper<T: Send + 'static>(
    locks: &LockClient,
    set: &KeySet,
    input: impl FnOnce(&Context, &[Key]) -> T + Send + 'static,
) -> Result<T, Error> {
    let keys = Arc::clone(&set.keys);
    locks.keeper.call(|context| async move { Ok(input(&context, &keys)) }).await
}

/// The first lock that is won. Dropping the other requests withdraws them. `None` if the locks are held.
async fn first(
    locks: &LockClient,
    keys: &[Key],
    request: impl Fn(&Key, Arc<SharedChoice>) -> AcquireRequest + Send,
) -> Result<Option<Lock>, Error> {
    let number = u8::try_from(keys.len()).unwrap_or(MAX_CHOICES);
    let choice = Arc::new(SharedChoice { locks: number, state: watch::Sender::default() });
    // The first response that shows a free lock leads to the claim, so callers that start together must differ.
    let mut order: Vec<_> = keys.iter().map(|key| (locks.context().background_random.jitter(), key)).collect();
    order.sort_by(|one, other| one.0.total_cmp(&other.0));
    let mut answers = FuturesUnordered::new();
    for (_, key) in order {
        answers.push(locks.request(request(key, Arc::clone(&choice))));
    }
    let (mut is_held, mut failed, mut unusable) = (false, None, None);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Some(lock)) => return Ok(Some(lock)),
            Ok(None) => is_held = true,
            Err(error) => match error.kind() {
                ErrorKind::Timeout => is_held = true,
                kind if kind == ErrorKind::NoRecord || ErrorKind::OF_RECORDS.contains(&kind) => unusable = Some(error),
                // That lock may have been free.
                _ => failed = Some(error),
            },
        }
    }
    failed.or(unusable.filter(|_| !is_held)).map_or(Ok(None), Err)
}
