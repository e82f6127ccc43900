//! Removes what an acquisition has left behind although its record was to be deleted. [`LeftoverSearch`] decides.

use std::sync::Arc;

use super::context::Context;
use crate::protocol::{Consistency, CreatingWrites, LeftoverSearch, ReadResult, ReceivedAt, SentAt, Urgency, Write};
use crate::store::{Key, RecordFields, Use, Written};

/// The most keys under which a client searches at once. Leftovers under further keys stay, because so many leftovers
/// mean that the store is in trouble already.
const MAX_KEYS: usize = 1_024;

/// Starts the search for records that `writes` may bring back. Call this once their acquisition and its work are over.
pub(super) fn sweep_after(context: &Arc<Context>, key: &Key, writes: CreatingWrites) {
    let Some(version) = writes.deleted_version() else { return };
    context.with_cached(key, |cached| cached.known.observation.deleted(version.clone()));

    let leftovers = writes.leftovers(context.clock.now());
    let mut sweeps = context.sweeps.lock();
    let is_new = !sweeps.contains_key(key);
    if leftovers.is_empty() || (is_new && sweeps.len() >= MAX_KEYS) {
        return;
    }
    sweeps.entry(key.clone()).or_default().add(leftovers);

    // One task searches for all leftovers of a key.
    if is_new {
        let context = Arc::clone(context);
        let key = key.clone();
        tokio::spawn(async move {
            // I8: nothing is sent after a shutdown.
            tokio::select! { biased;
                () = context.closing.cancelled() => {}
                () = context.keeper_ended.cancelled() => {}
                () = search(&context, &key) => {}
            }
        });
    }
}

/// Reads the record whenever the [`LeftoverSearch`] of `key` says so, until that search is over.
async fn search(context: &Context, key: &Key) {
    loop {
        context.clock.sleep_until(context.clock.now().after(LeftoverSearch::PERIOD)).await;

        let is_read_due =
            context.sweeps.lock().get_mut(key).and_then(|sweep| sweep.begin_due_read(context.clock.now()));
        match is_read_due {
            // A failure needs no retry of its own, because the next scheduled read tries again.
            Some(true) => _ = delete_if_leftover(context, key).await,
            Some(false) => {}
            None => {
                context.sweeps.lock().remove(key);
                return;
            }
        }
    }
}

/// Reads the record, and deletes it if it is a leftover. Returns `None` if it is none, or if a request fails.
async fn delete_if_leftover(context: &Context, key: &Key) -> Option<()> {
    let found = context.store.read(key, Consistency::Eventual, Urgency::Low).await.ok()?;
    let ReadResult::Record(record) = found.seen() else { return None };
    if record.is_paused() {
        // R15: deleting the record would delete the operator's pause too.
        return None;
    }
    let is_leftover = context.sweeps.lock().get(key)?.deletes(&record.version, context.clock.now());
    if !is_leftover {
        return None;
    }

    let accepted_versions = std::iter::once(record.version).collect();
    let version = context.background_random.version()?;
    let write = Write::release(version, accepted_versions, record.lease);
    let fields = RecordFields { delete_on_release: true, ..RecordFields::default() };

    let permit = context.store.permit(Urgency::Low).await.ok()?;
    let sent = SentAt(context.clock.now());
    let written = context.store.write(permit, key, &write, &fields).await.ok()?;
    if let Written::Applied(_) = written {
        context.observe_write(key, Use::Lock, ReadResult::Absent, sent, ReceivedAt(context.clock.now()));
        context.wake_queue(key);
    }
    Some(())
}
