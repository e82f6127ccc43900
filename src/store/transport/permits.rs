//! Executes what [`Sockets`] decides: a request waits for its permit, and is dropped if another one gets its socket.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::protocol::{Moment, ResendSchedule, Socket, SocketLimits, SocketState, Sockets, Urgency};

/// The sockets of one client, for one kind of requests.
#[derive(Debug)]
pub(super) struct Permits {
    /// Moments count from here, by the timers of the runtime. No lease is judged by them.
    origin: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    sockets: Sockets,
    wakers: BTreeMap<Socket, Waker>,
}

/// The right to send one attempt, or a place in the queue for it. Dropping it passes the socket on.
#[derive(Debug)]
pub(crate) struct Permit {
    permits: Arc<Permits>,
    socket: Socket,
    urgency: Urgency,
}

impl Permits {
    pub(super) fn new(limits: SocketLimits, period: Duration) -> Arc<Self> {
        let state = State { sockets: Sockets::new(limits, period), wakers: BTreeMap::new() };
        Arc::new(Self { origin: Instant::now(), state: Mutex::new(state) })
    }

    pub(super) fn now(&self) -> Moment {
        Moment::default().after(self.origin.elapsed())
    }

    pub(super) fn instant(&self, moment: Moment) -> Instant {
        self.origin + moment.since(Moment::default())
    }

    pub(super) fn request(self: &Arc<Self>, urgency: Urgency) -> Permit {
        let socket = self.input(|state, now| state.sockets.request(urgency, now));
        Permit { permits: Arc::clone(self), socket, urgency }
    }

    /// Only tasks of this crate are woken, so no user code runs under the lock.
    fn input<T>(&self, input: impl FnOnce(&mut State, Moment) -> T) -> T {
        let state = &mut *self.state.lock();
        let result = input(state, self.now());
        state.sockets.changed().filter_map(|socket| state.wakers.remove(&socket)).for_each(Waker::wake);
        result
    }
}

impl Permit {
    pub(super) fn permits(&self) -> &Arc<Permits> {
        &self.permits
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.permits.state.lock().sockets.state(self.socket) == SocketState::Waiting
    }

    /// Waits until the attempt may be sent. Cancel safe.
    pub(crate) fn granted(&self) -> impl Future<Output = ()> + Send {
        self.leaves(SocketState::Waiting)
    }

    /// Waits until the socket is taken away. Cancel safe.
    pub(super) fn revoked(&self) -> impl Future<Output = ()> + Send {
        self.leaves(SocketState::Open)
    }

    fn leaves(&self, current: SocketState) -> impl Future<Output = ()> + Send {
        std::future::poll_fn(move |context| {
            let mut state = self.permits.state.lock();
            if state.sockets.state(self.socket) != current {
                return Poll::Ready(());
            }
            state.wakers.insert(self.socket, context.waker().clone());
            Poll::Pending
        })
    }

    /// The plan for further attempts, if the first one is `sent` then.
    pub(super) fn resends(&self, sent: Moment, period: Duration) -> ResendSchedule {
        let state = self.permits.state.lock();
        ResendSchedule::new(self.urgency, sent, self.socket.lease_ends(), period, state.sockets.delays())
    }

    /// Asks for the permit of a further attempt at the same request.
    pub(super) fn further(&self) -> impl Fn() -> Option<Self> + Send + Sync + use<> {
        let (permits, first, urgency) = (Arc::clone(&self.permits), self.socket, self.urgency);
        move || {
            let socket = permits.input(|state, now| state.sockets.request_further(first, now))?;
            Some(Self { permits: Arc::clone(&permits), socket, urgency })
        }
    }

    pub(super) fn answered(&self) {
        self.permits.input(|state, now| state.sockets.on_response(self.socket, now));
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.permits.input(|state, now| {
            state.wakers.remove(&self.socket);
            state.sockets.close(self.socket, now);
        });
    }
}
