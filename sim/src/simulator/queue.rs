//! Future events, in the order of true time. Events at the same instant keep the order in which they were added.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

#[derive(Debug)]
pub(crate) struct Queue<E> {
    /// The time, the sequence number and the slot of each event. Events stay in their slots, because they are large.
    heap: BinaryHeap<Reverse<(u64, u64, usize)>>,
    slots: Vec<Option<E>>,
    free_slots: Vec<usize>,
    /// How many events were pushed. The count gives each its sequence number.
    pushed: u64,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Self { heap: BinaryHeap::new(), slots: Vec::new(), free_slots: Vec::new(), pushed: 0 }
    }
}

impl<E> Queue<E> {
    pub(crate) fn push(&mut self, at: u64, event: E) {
        let slot = match self.free_slots.pop() {
            Some(slot) => slot,
            None => {
                self.slots.push(None);
                self.slots.len() - 1
            }
        };
        self.slots[slot] = Some(event);

        self.pushed += 1;
        self.heap.push(Reverse((at, self.pushed, slot)));
    }

    pub(crate) fn next_at(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse((at, ..))| *at)
    }

    pub(crate) fn pop(&mut self) -> Option<E> {
        let Reverse((_, _, slot)) = self.heap.pop()?;
        self.free_slots.push(slot);
        self.slots[slot].take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_run_by_time_then_insertion_order() {
        let mut queue = Queue::default();
        for (at, event) in [(5, "c"), (1, "a"), (5, "d"), (1, "b")] {
            queue.push(at, event);
        }
        assert_eq!((queue.next_at(), queue.pop()), (Some(1), Some("a")));
        queue.push(1, "z");
        let rest: String = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(rest, "bzcd");
    }
}
