//! Wakes waiting tasks from the keeper's thread.
//!
//! A waker counts as user code, because it comes from the executor that polls the user's future. If a waker panics, the
//! other tasks are still woken, and the keeper continues. If a waker blocks, it blocks the keeper. That is accepted,
//! because every executor assumes that wakers only schedule a task.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};

use crate::panics::catch_panic;

/// The tasks that wait for a change. Their wakers are user code, so they are cloned, woken and dropped outside of the
/// lock.
#[derive(Debug, Default)]
pub(crate) struct WakerSet {
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    latest_id: u64,
    /// One waker is stored inline, because most sets have no more, and a `BTreeMap` would allocate room for eleven.
    first: Option<(u64, Waker)>,
    others: BTreeMap<u64, Waker>,
}

impl Waiting {
    /// Stores the waker of the registration `id`, and returns that registration's previous waker.
    fn insert(&mut self, id: u64, waker: Waker) -> Option<Waker> {
        let belongs_in_first = match &self.first {
            Some((first_id, _)) => *first_id == id,
            // Unless `others` is empty, it may already have a waker for `id`.
            None => self.others.is_empty(),
        };

        if belongs_in_first {
            let replaced = self.first.replace((id, waker));
            replaced.map(|(_, waker)| waker)
        } else {
            self.others.insert(id, waker)
        }
    }

    fn remove(&mut self, id: u64) -> Option<Waker> {
        let first = self.first.take_if(|(first_id, _)| *first_id == id);
        match first {
            Some((_, waker)) => Some(waker),
            None => self.others.remove(&id),
        }
    }

    fn take_all(&mut self) -> impl Iterator<Item = Waker> + use<> {
        let first = self.first.take();
        let others = std::mem::take(&mut self.others);
        first.into_iter().chain(others).map(|(_, waker)| waker)
    }

    fn new_id(&mut self) -> u64 {
        self.latest_id += 1;
        self.latest_id
    }
}

impl WakerSet {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }

    /// Wakes all waiting tasks. Call this after making the change that they wait for.
    pub(crate) fn wake_all(&self) {
        let wakers = self.waiting().take_all();
        for waker in wakers {
            catch_panic(|| waker.wake());
        }
    }

    /// Waits until `check` returns a value. `check` runs again after each [`wake_all`](Self::wake_all), and must not
    /// call user code.
    ///
    /// Cancel safe: a dropped future removes its waker.
    pub(crate) async fn until<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        let mut registration = Registration { set: self, id: None };
        poll_fn(|context| {
            if let Some(value) = check() {
                return Poll::Ready(value);
            }

            registration.register(context.waker());

            // A change between the first check and the registration has not woken this task, so check again.
            match check() {
                Some(value) => Poll::Ready(value),
                None => Poll::Pending,
            }
        })
        .await
    }
}

/// The entry of one waiting future in a [`WakerSet`]. Dropping the registration removes the future's waker from the
/// set.
struct Registration<'a> {
    set: &'a WakerSet,
    /// `None` until the first waker is registered.
    id: Option<u64>,
}

impl Registration<'_> {
    fn register(&mut self, waker: &Waker) {
        let waker = waker.clone();
        let replaced = {
            let mut waiting = self.set.waiting();
            let id = *self.id.get_or_insert_with(|| waiting.new_id());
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
/// This works like a `CancellationToken` without children, but holds no lock while wakers run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Completion(Arc<CompletionState>);

#[derive(Debug, Default)]
struct CompletionState {
    is_complete: AtomicBool,
    waiting: WakerSet,
}

/// Completes its [`Completion`] on drop.
#[derive(Debug)]
pub(crate) struct CompletionGuard(Completion);

impl Completion {
    /// Returns a guard whose drop completes the event.
    pub(crate) fn when_dropped(&self) -> CompletionGuard {
        CompletionGuard(self.clone())
    }

    /// Waits until the event has happened. Cancel safe.
    pub(crate) async fn wait(&self) {
        let Self(state) = self;
        let check = || if state.is_complete.load(Ordering::Acquire) { Some(()) } else { None };
        state.waiting.until(check).await;
    }
}

impl Drop for CompletionGuard {
    fn drop(&mut self) {
        let Completion(state) = &self.0;
        state.is_complete.store(true, Ordering::Release);
        state.waiting.wake_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;
    use std::task::Wake;

    use super::*;

    /// A waker that counts its wake-ups, and panics at each of them if the second field is set.
    struct Counts(AtomicU32, bool);

    impl Wake for Counts {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
            assert!(!self.1, "injected");
        }
    }

    /// Polls `future` once, with a new waker. Returns the result and that waker.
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
