//! The callers of one client that want any one lock of the same keys.
//!
//! A caller has a campaign, and a task, for each of its keys. Only the earliest callers of a set of keys get their
//! campaigns. Later callers wait in order, and share one copy of the keys. So memory grows with callers plus keys, and
//! not with their product.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::store::Key;

/// How many campaigns, of about 6 KB each, the callers of one set have at most. Each admitted caller can claim one lock
/// per round trip. So 16 locks of a set of 64 are claimed concurrently, and all locks of a set of up to 32.
const MOST_CAMPAIGNS: usize = 1_024;

type Sets = Mutex<BTreeMap<Arc<[Key]>, Weak<KeySet>>>;

/// The sets of keys that have callers.
#[derive(Default)]
pub(crate) struct KeySets(Arc<Sets>);

pub(crate) struct KeySet {
    /// The keys, in sorted order.
    pub(crate) keys: Arc<[Key]>,
    /// A caller holds a permit while it has campaigns. Permits are granted in the order of arrival.
    pub(crate) admission: Semaphore,
    all: Arc<Sets>,
}

impl KeySets {
    /// Returns the set of these keys, and creates it for its first caller. `keys` must be sorted, and at least two.
    pub(crate) fn get(&self, keys: &[Key]) -> Arc<KeySet> {
        let mut all = self.0.lock();
        if let Some(set) = all.get(keys).and_then(Weak::upgrade) {
            return set;
        }

        let admission = Semaphore::new(MOST_CAMPAIGNS / keys.len().max(1));
        let set = Arc::new(KeySet { keys: keys.into(), admission, all: Arc::clone(&self.0) });
        all.insert(Arc::clone(&set.keys), Arc::downgrade(&set));
        set
    }
}

impl Drop for KeySet {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        // A new caller may have replaced the entry since the last reference was dropped.
        if all.get(&self.keys).is_some_and(|set| set.strong_count() == 0) {
            all.remove(&self.keys);
        }
    }
}
