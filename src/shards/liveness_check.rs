//! Proves to an operator that members have stopped, when no member is left to evict them (G5).
//!
//! It only reads, because an operator may not write slots. A strong read that is sent a lease after a version was seen, and
//! finds it still there, shows that the holder has reached its deadline (R2). A later heartbeat does not revive it (R8).

use futures::TryStreamExt;
use futures::stream::FuturesUnordered;

use super::group_store::GroupStore;
use super::plan::SlotTerm;
use crate::error::Error;
use crate::lock::OPERATOR_PATIENCE;
use crate::protocol::looks_alive;
use crate::store::LockRecord;

/// Whether all these members have stopped. That takes a lease at most.
pub(super) async fn have_stopped(group: &GroupStore, terms: &[SlotTerm]) -> Result<bool, Error> {
    let mut proofs = FuturesUnordered::new();
    for term in terms {
        proofs.push(has_stopped(group, *term));
    }
    // The first sign of life ends all waits.
    while let Some(is_proven) = proofs.try_next().await? {
        if !is_proven {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn has_stopped(group: &GroupStore, term: SlotTerm) -> Result<bool, Error> {
    let (locks, clock) = (&group.locks, group.locks.context().clock);
    let first = read(group, term).await?;
    let seen_at = clock.now();
    if is_over(first.as_ref(), term) {
        return Ok(true);
    }
    // A guess that keeps the answer quick while members live. If it is wrong, the operator is told to wait.
    let is_fresh = |record: &LockRecord| looks_alive(&record.observed(), locks.context().version_time());
    if first.as_ref().is_some_and(is_fresh) {
        return Ok(false);
    }
    // Without a record no heartbeat is applied either, since each names the version before it.
    let lease = first.as_ref().map_or(locks.timing().lease(), LockRecord::lease);
    loop {
        tokio::time::sleep(locks.timing().poll()).await;
        let sent_at = clock.now();
        let latest = read(group, term).await?;
        if latest.as_ref().map(LockRecord::version) != first.as_ref().map(LockRecord::version) {
            return Ok(is_over(latest.as_ref(), term));
        }
        if sent_at.since(seen_at) >= lease {
            return Ok(true);
        }
    }
}

async fn read(group: &GroupStore, term: SlotTerm) -> Result<Option<LockRecord>, Error> {
    group.locks.tries(OPERATOR_PATIENCE).send(|| group.locks.get(group.slot_key(term.slot))).await
}

/// Whether the slot was released after this term (I5), or has a later one (I1).
fn is_over(record: Option<&LockRecord>, term: SlotTerm) -> bool {
    record.is_some_and(|record| {
        let token = record.fencing_token().unwrap_or(0);
        token > term.token || (token == term.token && record.is_released())
    })
}
