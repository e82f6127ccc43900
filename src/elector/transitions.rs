//! The streams of transitions that users read, and the buffer behind those streams.
//!
//! The buffer has many readers. A slow reader misses some transitions, because the writer never waits for a reader
//! (R10).

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::stream::BoxStream;
use futures::{Stream, StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};

use crate::status::Transition;
use crate::telemetry::Name;
use crate::wake::WakerSet;

/// The transitions of one election, in order. From [`Elector::transitions`](crate::Elector::transitions).
#[must_use = "a stream does nothing unless it is polled"]
pub struct Transitions(BoxStream<'static, Transition>);

/// The transitions of several elections; those of one election are in order. From
/// [`ElectorSet::transitions`](crate::ElectorSet::transitions) and
/// [`Observer::transitions`](crate::Observer::transitions).
#[must_use = "a stream does nothing unless it is polled"]
pub struct MergedTransitions(BoxStream<'static, ElectionTransition>);

/// A transition, and the election that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct ElectionTransition {
    /// The name of the election. `None` for [`Transition::Missed`], because the missed transitions may belong to any
    /// election.
    pub election: Option<Arc<str>>,
    /// What changed.
    pub transition: Transition,
}

impl Transitions {
    /// A stream of the transitions from `reader`. The stream is empty if `has_stopped`, which means that `Stopped` was
    /// published before the reader was created.
    pub(super) fn new(reader: Reader<Transition>, has_stopped: bool) -> Self {
        let next = |(mut reader, has_stopped): (Reader<Transition>, bool)| async move {
            if has_stopped {
                return None;
            }

            let transition = match reader.read().await {
                Read::Item(transition) => transition,
                Read::Missed(missed) => Transition::Missed(missed),
                Read::Closed => return None,
            };
            let has_stopped = matches!(transition, Transition::Stopped { .. });
            Some((transition, (reader, has_stopped)))
        };
        Self(stream::unfold((reader, has_stopped), next).fuse().boxed())
    }

    /// A stream that begins with `latest`, the last transition that was published before `reader` was created.
    pub(super) fn from_latest(latest: Option<Transition>, reader: Reader<Transition>) -> Self {
        let has_stopped = matches!(latest, Some(Transition::Stopped { .. }));
        let later = Self::new(reader, has_stopped);
        Self(stream::iter(latest).chain(later).boxed())
    }
}

impl MergedTransitions {
    pub(super) fn new(reader: Reader<(Name, Transition)>) -> Self {
        let next = |mut reader: Reader<(Name, Transition)>| async move {
            let (election, transition) = match reader.read().await {
                Read::Item((name, transition)) => (Some(name), transition),
                Read::Missed(missed) => (None, Transition::Missed(missed)),
                Read::Closed => return None,
            };
            Some((ElectionTransition { election, transition }, reader))
        };
        Self(stream::unfold(reader, next).fuse().boxed())
    }
}

impl Stream for Transitions {
    type Item = Transition;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Transition>> {
        self.0.poll_next_unpin(context)
    }
}

impl Stream for MergedTransitions {
    type Item = ElectionTransition;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ElectionTransition>> {
        self.0.poll_next_unpin(context)
    }
}

impl std::fmt::Debug for Transitions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transitions").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for MergedTransitions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MergedTransitions").finish_non_exhaustive()
    }
}

/// The writing side of a buffer. The readers' streams end when the last clone of this handle is dropped.
#[derive(Clone)]
pub(super) struct TransitionBuffer<T> {
    writer: Arc<Writer<T>>,
}

/// Closes the buffer on drop.
struct Writer<T> {
    shared: Arc<Shared<T>>,
}

struct Shared<T> {
    /// Locked only to push, copy or count items, and never while user code runs.
    queue: Mutex<Queue<T>>,
    waiting: WakerSet,
}

/// The items that some reader has not read yet. Items are numbered in the order in which they were pushed.
struct Queue<T> {
    capacity: usize,
    items: VecDeque<Item<T>>,
    /// The number of the item at the front of `items`.
    first_number: u64,
    reader_count: usize,
    is_closed: bool,
}

struct Item<T> {
    value: T,
    /// How many readers have not read this item. The item is dropped when all readers have read it.
    unread_by: usize,
}

pub(super) struct Reader<T> {
    shared: Arc<Shared<T>>,
    /// The number of the item that this reader gets next.
    next_number: u64,
}

/// The result of [`Reader::read`].
enum Read<T> {
    Item(T),
    /// This many items were dropped before they were read.
    Missed(u64),
    Closed,
}

impl<T> Shared<T> {
    fn queue(&self) -> MutexGuard<'_, Queue<T>> {
        self.queue.lock()
    }
}

impl<T> Queue<T> {
    /// The number that the next pushed item will get.
    fn end_number(&self) -> u64 {
        self.first_number + self.items.len() as u64
    }

    fn drop_first(&mut self) {
        let dropped = self.items.pop_front();
        if dropped.is_some() {
            self.first_number += 1;
        }
    }

    /// Drops the items that all readers have read.
    fn drop_read_items(&mut self) {
        while self.items.front().is_some_and(|item| item.unread_by == 0) {
            self.drop_first();
        }
    }

    /// The index in `items` of the item with this number. `None` if that item was dropped.
    fn index_of(&self, number: u64) -> Option<usize> {
        let offset = number.checked_sub(self.first_number)?;
        usize::try_from(offset).ok()
    }
}

impl<T: Clone> TransitionBuffer<T> {
    /// Creates a buffer that keeps up to `capacity` items for the slowest reader.
    pub(super) fn new(capacity: usize) -> Self {
        let queue = Queue { capacity, items: VecDeque::new(), first_number: 0, reader_count: 0, is_closed: false };
        let shared = Arc::new(Shared { queue: Mutex::new(queue), waiting: WakerSet::default() });
        Self { writer: Arc::new(Writer { shared }) }
    }

    /// Adds an item without waking the readers. The caller must then call [`notify`](Self::notify).
    pub(super) fn push(&self, value: T) {
        let mut queue = self.writer.shared.queue();
        if queue.reader_count == 0 {
            return;
        }

        if queue.items.len() >= queue.capacity {
            queue.drop_first();
        }
        let unread_by = queue.reader_count;
        queue.items.push_back(Item { value, unread_by });
    }

    /// Wakes the readers. The caller must hold no lock, because wakers are user code.
    pub(super) fn notify(&self) {
        self.writer.shared.waiting.wake_all();
    }

    /// A reader of all items from now on.
    pub(super) fn reader(&self) -> Reader<T> {
        let shared = Arc::clone(&self.writer.shared);
        let next_number = {
            let mut queue = shared.queue();
            queue.reader_count += 1;
            queue.end_number()
        };
        Reader { shared, next_number }
    }
}

impl<T> Drop for Writer<T> {
    fn drop(&mut self) {
        self.shared.queue().is_closed = true;
        self.shared.waiting.wake_all();
    }
}

impl<T: Clone> Reader<T> {
    /// Waits for the next item. Cancel safe.
    async fn read(&mut self) -> Read<T> {
        let shared = Arc::clone(&self.shared);
        shared.waiting.until(|| self.try_read()).await
    }

    /// Returns `None` if the reader has to wait for the next item.
    fn try_read(&mut self) -> Option<Read<T>> {
        let mut queue = self.shared.queue();
        if self.next_number < queue.first_number {
            let missed = queue.first_number - self.next_number;
            self.next_number = queue.first_number;
            return Some(Read::Missed(missed));
        }

        let index = queue.index_of(self.next_number)?;
        if let Some(item) = queue.items.get_mut(index) {
            let value = item.value.clone();
            item.unread_by -= 1;
            self.next_number += 1;
            queue.drop_read_items();
            return Some(Read::Item(value));
        }

        if queue.is_closed { Some(Read::Closed) } else { None }
    }
}

impl<T> Drop for Reader<T> {
    fn drop(&mut self) {
        let mut queue = self.shared.queue();
        queue.reader_count -= 1;

        // If this reader's next item was dropped, the reader has read none of the remaining items.
        let first_unread = queue.index_of(self.next_number).unwrap_or(0);
        for item in queue.items.iter_mut().skip(first_unread) {
            item.unread_by -= 1;
        }
        queue.drop_read_items();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// All items that can be read now; a negative number stands for that many missed ones.
    fn read_all(reader: &mut Reader<u32>) -> Vec<i64> {
        std::iter::from_fn(|| match reader.read().now_or_never()? {
            Read::Item(item) => Some(i64::from(item)),
            Read::Missed(missed) => Some(-i64::try_from(missed).unwrap()),
            Read::Closed => None,
        })
        .collect()
    }

    #[test]
    fn readers_receive_events_in_order_with_gaps_reported() {
        let buffer = TransitionBuffer::new(4);
        buffer.push(0);
        let (mut early, mut slow) = (buffer.reader(), buffer.reader());
        (1..=2).for_each(|item| buffer.push(item));
        let mut late = buffer.reader();
        (3..=4).for_each(|item| buffer.push(item));
        assert_eq!(read_all(&mut early), [1, 2, 3, 4]);
        assert_eq!(read_all(&mut late), [3, 4]);
        (5..=6).for_each(|item| buffer.push(item));
        assert_eq!(read_all(&mut late), [5, 6]);
        assert_eq!(read_all(&mut slow), [-2, 3, 4, 5, 6], "two items did not fit");
        assert_eq!(read_all(&mut early), [5, 6]);
        assert_eq!(buffer.writer.shared.queue().items.len(), 0, "all readers have read them");
        buffer.push(7);
        drop((early, slow));
        drop(buffer);
        assert_eq!(read_all(&mut late), [7]);
        assert!(matches!(late.read().now_or_never(), Some(Read::Closed)));
        assert_eq!(late.shared.queue().items.len(), 0);
    }

    #[test]
    fn events_without_readers_are_not_kept() {
        let buffer = TransitionBuffer::new(4);
        let reader = buffer.reader();
        (1..=3).for_each(|item| buffer.push(item));
        drop(reader);
        buffer.push(4);
        assert_eq!(buffer.writer.shared.queue().items.len(), 0);
        assert_eq!(read_all(&mut buffer.reader()), [] as [i64; 0]);
    }
}
