//! Removes what an acquisition has left behind although its record was to be deleted. [`LeftoverSearch`] decides.

use std::sync::Arc;

use super::context::Context;
use crate::protocol::{Consistency, CreatingWrites, LeftoverSearch, ReadResult, ReceivedAt, SentAt, Urgency, Write};
use crate::store::{Key, RecordFields, Use, Written};

/// While a client searches under so many keys, it leaves further ones alone: its store is in trouble already.
const MAX_KEYS: usize = 1_024;

/// The acquisition that has sent these writes is over, and so is its work.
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
    if is_new {
        let (context, key) = (Arc::clone(context), key.clone());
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

async fn search(context: &Context, key: &Key) {
    loop {
        context.clock.sleep_until(context.clock.now().after(LeftoverSearch::PERIOD)).await;
        let reads = context.sweeps.lock().get_mut(key).and_then(|sweep| sweep.reads(context.clock.now()));
        match reads {
            // After a failure, the next read is the next try.
            Some(true) => _ = remove(context, key).await,
            Some(false) => {}
            None => return drop(context.sweeps.lock().remove(key)),
        }
    }
}

/// Deletes the record if it is a leftover.
async fn remove(context: &Context, key: &Key) -> Option<()> {
    let found = context.store.read(key, Consistency::Eventual, Urgency::Low).await.ok()?;
    let ReadResult::Record(record) = found.seen() else { return None };
    // R15: the pause of an operator would be deleted too.
    if record.is_paused() || !context.sweeps.lock().get(key)?.deletes(&record.version, context.clock.now()) {
        return None;
    }
    let names = std::iter::once(record.version).collect();
    let write = Write::release(context.background_random.version()?, names, record.lease);
    let fields = RecordFields { delete_on_release: true, ..RecordFields::default() };
    let (permit, sent) = (context.store.permit(Urgency::Low).await.ok()?, SentAt(context.clock.now()));
    if let Written::Applied(_) = context.store.write(permit, key, &write, &fields).await.ok()? {
        context.observe_write(key, Use::Lock, ReadResult::Absent, sent, ReceivedAt(context.clock.now()));
        context.wake_queue(key);
    }
    Some(())
}
