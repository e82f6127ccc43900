//! Wakes waiting tasks from the keeper's thread.
//!
//! A waker is user code, since the executor that polls the future has made it. If one panics, all others are woken all
//! the same, and the keeper continues. If one blocks, it blocks the keeper: every executor assumes that wakers only
//! schedule.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};

use crate::panics::catch_panic;

/// The tasks that wait for a change. Wakers are cloned, woken and dropped outside of its lock.
#[derive(Debug, Default)]
pub(crate) struct WakerSet {
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    latest_id: u64,
    /// Most sets have one waker, for which the tree would allocate room for eleven.
    first: Option<(u64, Waker)>,
    others: BTreeMap<u64, Waker>,
}

impl Waiting {
    /// Returns the waker that it replaces.
    fn insert(&mut self, id: u64, waker: Waker) -> Option<Waker> {
        if self.first.as_ref().map_or(self.others.is_empty(), |(first, _)| *first == id) {
            return self.first.replace((id, waker)).map(|(_, replaced)| replaced);
        }
        self.others.insert(id, waker)
    }

    fn remove(&mut self, id: u64) -> Option<Waker> {
        self.first.take_if(|(first, _)| *first == id).map(|(_, waker)| waker).or_else(|| self.others.remove(&id))
    }

    fn take_all(&mut self) -> impl Iterator<Item = Waker> + use<> {
        self.first.take().into_iter().chain(std::mem::take(&mut self.others)).map(|(_, waker)| waker)
    }
}

impl WakerSet {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }

    /// Wakes all waiting tasks. Call it after the change.
    pub(crate) fn wake_all(&self) {
        let woken = self.waiting().take_all();
        for waker in woken {
            catch_panic(|| waker.wake());
        }
    }

    /// Waits until `check` returns a value. It runs after each [`wake_all`](Self::wake_all), and must not call user
    /// code.
    ///
    /// Cancel safe: a dropped future removes its waker.
    pub(crate) async fn until<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        let mut registration = Registration { set: self, id: None };
        poll_fn(|context| {
            if let Some(value) = check() {
                return Poll::Ready(value);
            }
            registration.register(context.waker());
            // The change may have come after the check and before the registration.
            check().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Removes its waker when it is dropped.
struct Registration<'a> {
    set: &'a WakerSet,
    id: Option<u64>,
}

impl Registration<'_> {
    fn register(&mut self, waker: &Waker) {
        let waker = waker.clone();
        let replaced = {
            let mut waiting = self.set.waiting();
            let id = *self.id.get_or_insert_with(|| {
                waiting.latest_id += 1;
                waiting.latest_id
            });
            waiting.insert(id, waker)
        };
        drop(replaced);
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        let removed = self.set.waiting().remove(id);
        drop(removed);
    }
}

/// An event that happens once, and the tasks that wait for it.
///
/// It is a `CancellationToken` without children, which holds no lock while wakers run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Completion(Arc<(AtomicBool, WakerSet)>);

/// Completes its [`Completion`] when it is dropped.
#[derive(Debug)]
pub(crate) struct CompletionGuard(Completion);

impl Completion {
    pub(crate) fn when_dropped(&self) -> CompletionGuard {
        CompletionGuard(self.clone())
    }

    /// Cancel safe.
    pub(crate) async fn wait(&self) {
        self.0.1.until(|| self.0.0.load(Ordering::Acquire).then_some(())).await;
    }
}

impl Drop for CompletionGuard {
    fn drop(&mut self) {
        let Completion(state) = &self.0;
        state.0.store(true, Ordering::Release);
        state.1.wake_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;
    use std::task::Wake;

    use super::*;

    /// Counts its wake-ups, and panics at each if the second field is set.
    struct Counts(AtomicU32, bool);

    impl Wake for Counts {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
            assert!(!self.1, "injected");
        }
    }

    /// Polls once, with a new waker.
    fn poll<F: Future + Unpin>(future: &mut F, panics: bool) -> (Poll<F::Output>, Arc<Counts>) {
        let counts = Arc::new(Counts(AtomicU32::new(0), panics));
        let waker = Waker::from(Arc::clone(&counts));
        (std::pin::Pin::new(future).poll(&mut std::task::Context::from_waker(&waker)), counts)
    }

    #[test]
    fn panicking_waker_does_not_prevent_other_wakeups() {
        let (set, open) = (WakerSet::default(), AtomicBool::new(false));
        let check = || open.load(Ordering::SeqCst).then_some(());
        let mut waits: Vec<_> = (0..3).map(|_| Box::pin(set.until(check))).collect();
        let polled: Vec<_> = waits.iter_mut().enumerate().map(|(index, wait)| poll(wait, index == 1)).collect();
        open.store(true, Ordering::SeqCst);
        set.wake_all();
        for (result, counts) in polled {
            assert!(result.is_pending());
            assert_eq!(counts.0.load(Ordering::SeqCst), 1);
        }
        assert!(waits.iter_mut().all(|wait| poll(wait, false).0.is_ready()));
    }

    #[test]
    fn dropped_waiter_removes_its_waker() {
        let set = WakerSet::default();
        let mut waits: Vec<_> = (0..4).map(|_| Box::pin(set.until(|| None::<()>))).collect();
        let mut wakers = Vec::new();
        for dropped in [0, 1, 1, 0] {
            wakers.extend(waits.iter_mut().map(|wait| poll(wait, false).1));
            drop(waits.remove(dropped));
            let kept = wakers.iter().filter(|waker| Arc::strong_count(waker) > 1).count();
            assert_eq!(kept, waits.len(), "one waker for each task, however often it is polled");
        }
    }
}
