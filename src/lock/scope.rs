//! Runs work under a lock, and releases the lock however the work ends.

use std::pin::pin;
use std::time::Duration;

use super::client::LockClient;
use super::handle::Lock;
use crate::error::{BoxError, Error};
use crate::lease::{DRAIN, LeaseState, WorkGuard};
use crate::work::{self, Outcome};

/// See [`Acquire::run`](crate::Acquire::run).
pub(super) async fn run<T>(
    locks: &LockClient,
    lock: Lock,
    work: impl AsyncFnOnce(&Lock) -> Result<T, BoxError>,
) -> Result<T, Error> {
    let state = lock.state();
    let mut output = None;

    // I5: the keeper does not release the lock while this guard exists. The guard is created before the `ensure` below,
    // so either the keeper sees the guard, or `ensure` sees that the lock is ending and the work never starts.
    let work_guard = WorkGuard::new(state);
    let guarded_work = async {
        lock.ensure(Duration::ZERO)?;
        let running_work = pin!(work(&lock));
        let value = state.poll_while(|| state.is_valid(), running_work).await?;
        output = Some(value);
        Ok(())
    };
    let outcome = work::run(guarded_work, wait_until_work_must_be_dropped(locks, state), || state.must_stop()).await;

    // Work that blocks its thread can't be dropped in time, so it may have returned after the lock was lost. Its output
    // is then discarded, because `Ok` promises that the lock was valid until the end of the work.
    let is_held = state.is_valid();
    if !is_held {
        output = None;
    }
    let result = output.ok_or_else(|| lock.ended());
    drop(work_guard);

    // If the lock was lost, its release is of little use to other clients, and the store is probably not responding.
    // The caller must learn of the loss soon, so this function then waits for only one attempt of the release, and the
    // keeper continues the release in the background.
    tokio::select! { biased;
        released = lock.release().into_future() => { released?; }
        _ = locks.pause(locks.timing().attempt_timeout()), if !is_held => {}
    }

    match outcome {
        Outcome::Failed(mut failure) => {
            failure.resume_panic();
            Err(failure.into_error())
        }
        Outcome::Ended | Outcome::Stopped | Outcome::TimedOut => result,
    }
}

/// Waits until the lock is lost, or until the drain timeout has passed after a voluntary end (R7).
async fn wait_until_work_must_be_dropped(locks: &LockClient, state: &LeaseState) {
    let drain_timeout = async {
        state.cancelled().await;

        let now = state.clock().now();
        let drain_deadline = state.cancelled_at().unwrap_or(now).after(DRAIN);
        // The pause fails only if the keeper has ended. The lock has then ended too, so the work must be dropped now.
        _ = locks.pause(drain_deadline.since(now)).await;
    };

    tokio::select! { biased;
        () = state.invalid() => {}
        () = drain_timeout => {}
    }
}
