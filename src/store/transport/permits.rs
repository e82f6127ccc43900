//! Limits the requests in flight. When no permit is free, the next one goes to the request with the earliest deadline.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

use crate::protocol::Moment;

/// A number of permits, and the requests that wait for one.
#[derive(Debug, Clone)]
pub(in crate::store) struct Permits {
    queue: Arc<Mutex<Queue>>,
}

#[derive(Debug)]
struct Queue {
    free: usize,
    arrivals: u64,
    /// By deadline, then in the order of arrival.
    waiting: BTreeMap<(Moment, u64), oneshot::Sender<Permit>>,
}

/// Allows one request. Dropping it returns the permit.
#[derive(Debug)]
pub(crate) struct Permit {
    /// `None` only while the permit is passed on.
    permits: Option<Permits>,
}

impl Permits {
    pub(in crate::store) fn new(count: usize) -> Self {
        Self { queue: Arc::new(Mutex::new(Queue { free: count, arrivals: 0, waiting: BTreeMap::new() })) }
    }

    /// Waits for a permit.
    ///
    /// # Cancel safety
    ///
    /// A future that is dropped before it completes takes no permit.
    pub(in crate::store) async fn acquire(&self, deadline: Moment) -> Permit {
        let receiver = {
            let mut queue = self.lock();
            if queue.free > 0 {
                queue.free -= 1;
                return self.permit();
            }
            let (sender, receiver) = oneshot::channel();
            queue.arrivals += 1;
            let arrival = queue.arrivals;
            queue.waiting.insert((deadline, arrival), sender);
            receiver
        };
        match receiver.await {
            Ok(permit) => permit,
            // Cannot happen: the queue drops a sender only after it has used it.
            Err(_) => std::future::pending().await,
        }
    }

    fn permit(&self) -> Permit {
        Permit { permits: Some(self.clone()) }
    }

    /// Gives a permit to the next waiting request, or returns it to the queue.
    fn pass_on(self) {
        let mut next = self.permit();
        loop {
            let waiting = {
                let mut queue = self.lock();
                let first = queue.waiting.pop_first();
                if first.is_none() {
                    queue.free += 1;
                }
                first
            };
            let Some((_, sender)) = waiting else {
                next.permits = None;
                return;
            };
            match sender.send(next) {
                Ok(()) => return,
                // The request was cancelled while it waited.
                Err(permit) => next = permit,
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(permits) = self.permits.take() {
            permits.pass_on();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn at(nanos: u64) -> Moment {
        Moment::from_nanos(nanos)
    }

    #[test]
    fn permits_go_to_earliest_deadline_then_fifo() {
        let permits = Permits::new(1);
        let first = permits.acquire(at(9)).now_or_never().expect("the permit is free");
        let mut waiting: Vec<_> =
            [30, 10, 20, 10].into_iter().map(|deadline| Box::pin(permits.acquire(at(deadline)))).collect();
        assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));
        let mut holder = first;
        for expected in [1, 3, 2, 0] {
            drop(holder);
            let given: Vec<_> = waiting.iter_mut().map(|request| request.now_or_never()).collect();
            let served: Vec<usize> = (0..4).filter(|index| given[*index].is_some()).collect();
            assert_eq!(served, [expected]);
            holder = given.into_iter().flatten().next().expect("one request has got the permit");
            waiting[expected] = Box::pin(permits.acquire(Moment::NEVER));
            assert!(waiting[expected].as_mut().now_or_never().is_none());
        }
    }

    #[test]
    fn cancelled_waiter_does_not_keep_a_permit() {
        let permits = Permits::new(2);
        let [one, two] = [1, 2].map(|deadline| permits.acquire(at(deadline)).now_or_never().expect("both are free"));
        let (mut cancelled, mut given, mut stays) =
            (Box::pin(permits.acquire(at(1))), Box::pin(permits.acquire(at(2))), Box::pin(permits.acquire(at(3))));
        for request in [&mut cancelled, &mut given, &mut stays] {
            assert!(request.now_or_never().is_none());
        }
        drop(cancelled);
        drop(one);
        // This request has been given a permit and is dropped before it is polled again.
        drop(given);
        let three = stays.now_or_never().expect("the permit was passed on");
        assert!(permits.acquire(at(0)).now_or_never().is_none(), "both are taken");
        drop((two, three));
        let all = [1, 2].map(|deadline| permits.acquire(at(deadline)).now_or_never());
        assert!(all.iter().all(Option::is_some), "both are returned");
    }
}
