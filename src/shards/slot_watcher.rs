//! Waits for the slots of other members, in order to prove them gone (G5).

use std::collections::BTreeMap;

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

    pub(super) fn watch(&mut self, terms: &[SlotTerm]) {
        self.watched.extract_if(.., |term, _| !terms.contains(term)).for_each(|(_, wait)| wait.abort());
        for term in terms {
            self.watched.entry(*term).or_insert_with(|| {
                let (wait, handle) = abortable(take_over(self.local, *term).boxed());
                self.waits.push(wait);
                handle
            });
        }
    }

    /// The next acquisition of a watched slot. Cancel safe.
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
            // The record of the slot was deleted or restored. Each acquisition raises its token.
            Ok(_) => {}
            Err(error) => local.store_failed(error),
        }
        tokio::time::sleep(local.settings.timing.poll).await;
    }
}
