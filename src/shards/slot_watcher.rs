//! Tries to acquire the slots of the watched members. Acquiring a slot proves that its member has stopped (G5).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use futures::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::local_member::LocalMember;
use super::plan::SlotTerm;
use crate::lease::{AcquireRequest, Purpose};

pub(super) struct SlotWatcher<'a> {
    local: &'a LocalMember,
    watched: BTreeMap<SlotTerm, AbortHandle>,
    waits: FuturesUnordered<Abortable<BoxFuture<'a, SlotTerm>>>,
}

impl<'a> SlotWatcher<'a> {
    pub(super) fn new(local: &'a LocalMember) -> Self {
        Self { local, watched: BTreeMap::new(), waits: FuturesUnordered::new() }
    }

    /// Starts watching each of `terms` that is new, and stops watching all members that are not in `terms`.
    pub(super) fn watch(&mut self, terms: &[SlotTerm]) {
        for (_, wait) in self.watched.extract_if(.., |term, _| !terms.contains(term)) {
            wait.abort();
        }

        for &term in terms {
            if let Entry::Vacant(entry) = self.watched.entry(term) {
                let (wait, handle) = abortable(take_over(self.local, term).boxed());
                self.waits.push(wait);
                entry.insert(handle);
            }
        }
    }

    /// Waits until one of the watched slots is acquired, and returns it with its new fencing token. Cancel safe.
    pub(super) async fn takeover(&mut self) -> SlotTerm {
        loop {
            match self.waits.next().await {
                Some(Ok(takeover)) => return takeover,
                Some(Err(_aborted)) => {}
                None => std::future::pending().await,
            }
        }
    }
}

async fn take_over(local: &LocalMember, term: SlotTerm) -> SlotTerm {
    loop {
        let request = AcquireRequest::new(local.group.slot_key(term.slot), Purpose::Eviction);
        let acquired = local.group.locks.request(request).await;
        match acquired.and_then(|lock| lock.map(|lock| lock.fencing_token()).transpose()) {
            Ok(Some(token)) if token > term.token => return SlotTerm { token, ..term },
            // A token that is too small proves nothing: the slot's record was deleted or restored from a backup. Try
            // again, because each acquisition raises the token.
            Ok(_) => {}
            Err(error) => local.store_failed(error),
        }
        tokio::time::sleep(local.settings.timing.poll).await;
    }
}
