//! The history of an election: each leader records the term before its own, beside its own work.
//!
//! No decision depends on the history. A leader leaves an unreadable or newer item unchanged. If the leader is killed
//! before its write, the term before its own is missing.

use std::sync::{Arc, Weak};

use super::context::Context;
use super::event::{LeaseEvent, LeaseObserver};
use super::random::no_randomness;
use crate::error::{Error, ErrorKind};
use crate::protocol::{Backoff, Consistency, Retry};
use crate::store::{Key, PastTerm};

/// For how many leases after its first failure a leader tries to record a term. A longer outage costs an entry.
const PATIENCE_IN_LEASES: u32 = 3;

/// Records a term that has ended, in the background and as the least urgent request. Only the last of its failures is
/// reported, and nothing depends on it.
pub(super) fn record_in_background(
    context: &Arc<Context>,
    key: &Key,
    term: PastTerm,
    observer: &Arc<dyn LeaseObserver>,
) {
    let (context, key, observer) = (Arc::clone(context), key.clone(), Arc::downgrade(observer));
    tokio::spawn(async move {
        let ended = context.keeper_ended.clone();
        tokio::select! { biased;
            () = ended.cancelled() => {}
            () = record(&context, &key, &term, &observer) => {}
        }
    });
}

async fn record(context: &Context, key: &Key, term: &PastTerm, observer: &Weak<dyn LeaseObserver>) {
    let (lease, mut retry) = (context.settings.timing.lease(), None);
    loop {
        let recorded = {
            // Thousands of elections may have changed hands together. Their reads and claims go first.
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
        if !(error.kind().is_transient() && back_off(context, retry).await) {
            if let Some(observer) = observer.upgrade() {
                observer.on_event(LeaseEvent::TermNotRecorded { error: &error });
            }
            return;
        }
    }
}

async fn add(context: &Context, key: &Key, term: &PastTerm) -> Result<(), Error> {
    let version = context.background_random.version().ok_or_else(no_randomness)?;
    // An old answer is corrected by the write that it leads to.
    let mut history = context.store.read_history(key, Consistency::Eventual).await?;
    let mut retry = Retry::until(context.clock.now().after(context.settings.timing.operation_timeout()));
    loop {
        if !history.add(term.clone()) {
            return Ok(());
        }
        // The owner of a term is short. That of this client may not be.
        match context.store.write_history(key, &history, &version, &term.owner).await? {
            Ok(()) => return Ok(()),
            Err(other) => history = other,
        }
        // Terms end rarely, so the history that the refusal has shown is still the latest one after a pause.
        if !back_off(context, &mut retry).await {
            return Err(Error::new(ErrorKind::Unavailable, format!("the history of {key} changed before each write")));
        }
    }
}

/// Waits until the next try is due. `false` if there is no time for one.
async fn back_off(context: &Context, retry: &mut Retry) -> bool {
    let Some(next) = retry.after_failure(context.clock.now(), context.background_random.jitter()) else { return false };
    context.clock.sleep_until(next).await;
    true
}
