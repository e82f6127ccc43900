//! The history of an election: the candidate that overwrites a term in the record adds that term to the history, in the
//! background. That candidate is usually the next leader.
//!
//! No decision depends on the history. A leader leaves an unreadable or newer item unchanged. If the leader is killed
//! before its write, the term before its own is missing.

use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::context::Context;
use super::event::{LeaseEvent, LeaseObserver};
use super::random::no_randomness;
use super::request::AcquireRequest;
use crate::error::{Error, ErrorKind};
use crate::protocol::{Backoff, Consistency, Retry};
use crate::store::{Key, PastTerm};
use crate::wake::Completion;

/// For how many leases after its first failure a leader tries to record a term. After a longer outage, that term is
/// missing from the history.
const PATIENCE_IN_LEASES: u32 = 3;

/// For how long after the takeover a stop waits for the entry, because the process may exit afterwards. No decision
/// depends on the history, so a slow table must not use up the grace period of the process.
const STOP_PATIENCE: Duration = Duration::from_millis(500);

/// Records a term that has ended, in the background and with the lowest urgency. If all tries fail, only the last
/// failure is reported.
pub(super) fn record_in_background(context: &Arc<Context>, request: &AcquireRequest, term: PastTerm) {
    let context = Arc::clone(context);
    let key = request.key.clone();
    let observer = Arc::downgrade(&request.observer);

    let may_stop = Arc::new(Completion::default());
    let stop_delay = may_stop.when_dropped();
    let stop_deadline = context.clock.now().after(STOP_PATIENCE);
    context.last_work.add(Arc::<Completion>::downgrade(&may_stop));
    if let Some(election) = request.election() {
        election.last_work.add(Arc::<Completion>::downgrade(&may_stop));
    }

    tokio::spawn(async move {
        let limit_stop_delay = async {
            context.clock.sleep_until(stop_deadline).await;
            drop((stop_delay, may_stop));
            pending::<()>().await;
        };

        tokio::select! { biased;
            () = context.keeper_ended.cancelled() => {}
            () = record(&context, &key, &term, &observer) => {}
            () = limit_stop_delay => {}
        }
    });
}

/// Adds `term` to the history, and retries after transient errors.
async fn record(context: &Context, key: &Key, term: &PastTerm, observer: &Weak<dyn LeaseObserver>) {
    let lease = context.settings.timing.lease();
    let mut retry = None;

    loop {
        let recorded = {
            // Thousands of elections may have changed hands together. Their histories are updated one at a time, so
            // that they do not delay reads and claims.
            let _permit = context.term_histories.acquire().await;
            add(context, key, term).await
        };
        let Err(error) = recorded else { return };

        let now = context.clock.now();
        // Nobody waits for the entry, so the pauses are long from the start.
        let retry = retry.get_or_insert_with(|| {
            Retry::until(now.after(lease.saturating_mul(PATIENCE_IN_LEASES)))
                .with_backoff(Backoff { first: lease, longest: lease })
        });
        let tries_again = if error.kind().is_transient() { back_off(context, retry).await } else { false };
        if !tries_again {
            if let Some(observer) = observer.upgrade() {
                observer.on_event(LeaseEvent::TermNotRecorded { error: &error });
            }
            return;
        }
    }
}

/// Reads the history and writes it back with `term`. Repeats the write if another client has changed the history first.
async fn add(context: &Context, key: &Key, term: &PastTerm) -> Result<(), Error> {
    let version = context.background_random.version().ok_or_else(no_randomness)?;
    // A stale read does no harm: the write is then refused, and the refusal shows the current history.
    let mut history = context.store.read_history(key, Consistency::Eventual).await?;
    let mut retry = Retry::until(context.clock.now().after(context.settings.timing.operation_timeout()));

    loop {
        let has_changed = history.add(term.clone());
        if !has_changed {
            return Ok(());
        }

        // The item gets the term's owner name, which is short, because this client's own name may be long.
        match context.store.write_history(key, &history, &version, &term.owner).await? {
            Ok(()) => return Ok(()),
            Err(current) => history = current,
        }

        // Terms end rarely, so the history that the refusal has shown is still the latest one after a pause.
        let tries_again = back_off(context, &mut retry).await;
        if !tries_again {
            return Err(Error::new(ErrorKind::Unavailable, format!("the history of {key} changed before each write")));
        }
    }
}

/// Waits until the next try is due. `false` if there is no time for one.
async fn back_off(context: &Context, retry: &mut Retry) -> bool {
    let now = context.clock.now();
    let jitter = context.background_random.jitter();
    let Some(next) = retry.after_failure(now, jitter) else { return false };

    context.clock.sleep_until(next).await;
    true
}
