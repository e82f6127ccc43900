//! Lets an operator prove that members have stopped, when no live member is left to evict them (G5).
//!
//! The check only reads, because operators have no permission to write slots. If a strongly consistent read finds a
//! slot's version unchanged after a whole lease, the holder has passed its deadline (R2). A late heartbeat can't revive
//! it (R8).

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
    let mut checks = FuturesUnordered::new();
    for term in terms {
        checks.push(has_stopped(group, *term));
    }

    // One live member settles the answer, so the other checks need not finish.
    while let Some(is_stopped) = checks.try_next().await? {
        if !is_stopped {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn has_stopped(group: &GroupStore, term: SlotTerm) -> Result<bool, Error> {
    let locks = &group.locks;
    let clock = locks.context().clock;

    let first = read(group, term).await?;
    let seen_at = clock.now();
    if has_term_ended(first.as_ref(), term) {
        return Ok(true);
    }

    // If the last heartbeat has a recent timestamp, assume that the member is alive instead of waiting for the next
    // one. If that is wrong, the operator only has to try again.
    let is_fresh = |record: &LockRecord| looks_alive(&record.observed(), locks.context().version_time());
    if first.as_ref().is_some_and(is_fresh) {
        return Ok(false);
    }

    // A deleted record is watched for a lease too. Its holder can't renew, because a heartbeat needs the previous
    // version.
    let lease = first.as_ref().map_or(locks.timing().lease(), LockRecord::lease);
    loop {
        tokio::time::sleep(locks.timing().poll()).await;
        let sent_at = clock.now();
        let latest = read(group, term).await?;
        if latest.as_ref().map(LockRecord::version) != first.as_ref().map(LockRecord::version) {
            return Ok(has_term_ended(latest.as_ref(), term));
        }
        if sent_at.since(seen_at) >= lease {
            return Ok(true);
        }
    }
}

async fn read(group: &GroupStore, term: SlotTerm) -> Result<Option<LockRecord>, Error> {
    group.locks.tries(OPERATOR_PATIENCE).send(|| group.locks.get(group.slot_key(term.slot))).await
}

/// Whether the record shows that the member has released its slot (I5), or that another process has acquired it (I1).
fn has_term_ended(record: Option<&LockRecord>, term: SlotTerm) -> bool {
    let Some(record) = record else { return false };
    let token = record.fencing_token().unwrap_or(0);
    token > term.token || (token == term.token && record.is_released())
}
