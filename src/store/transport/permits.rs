//! Limits how many attempts are in flight. The state machine [`Sockets`] decides which attempts may be sent, and this
//! module wakes their tasks. An attempt waits for its [`Permit`], and is dropped if a more urgent attempt gets its
//! socket.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::protocol::{Moment, ResendSchedule, Socket, SocketLimits, SocketState, Sockets, Urgency};

/// Issues the permits of one client for one class of requests: the requests for held leases, or all other requests.
#[derive(Debug)]
pub(super) struct Permits {
    /// The zero of the [`Moment`]s in this module. They use the runtime's clock, which may stop in a suspend, so they
    /// must not be compared with the deadlines of leases.
    origin: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    sockets: Sockets,
    /// The tasks that wait for the state of their socket to change.
    wakers: BTreeMap<Socket, Waker>,
}

/// The right to send one attempt, or a place in the queue for that right. Dropping the permit passes its socket on to a
/// waiting request.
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

    /// Runs `input` on the locked state, and wakes the tasks whose sockets have changed. Waking them under the lock is
    /// safe, because they are tasks of this crate, so no user code runs.
    fn input<T>(&self, input: impl FnOnce(&mut State, Moment) -> T) -> T {
        let state = &mut *self.state.lock();
        let result = input(state, self.now());

        for socket in state.sockets.changed() {
            if let Some(waker) = state.wakers.remove(&socket) {
                waker.wake();
            }
        }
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
        self.state_changes_from(SocketState::Waiting)
    }

    /// Waits until the socket is taken away and given to another attempt. Cancel safe.
    pub(super) fn revoked(&self) -> impl Future<Output = ()> + Send {
        self.state_changes_from(SocketState::Open)
    }

    /// Waits until the socket's state is no longer `current`.
    fn state_changes_from(&self, current: SocketState) -> impl Future<Output = ()> + Send {
        std::future::poll_fn(move |context| {
            let mut state = self.permits.state.lock();
            if state.sockets.state(self.socket) != current {
                return Poll::Ready(());
            }
            state.wakers.insert(self.socket, context.waker().clone());
            Poll::Pending
        })
    }

    /// The schedule of resends for this permit's request, whose first attempt is sent at `sent`.
    pub(super) fn resend_schedule(&self, sent: Moment, period: Duration) -> ResendSchedule {
        let state = self.permits.state.lock();
        ResendSchedule::new(self.urgency, sent, self.socket.lease_ends(), period, state.sockets.delays())
    }

    /// Returns a function that asks for a permit to resend this permit's request. That function returns `None` if there
    /// is no room for a resend, and can be called after this permit has moved into its attempt.
    pub(super) fn resend_permits(&self) -> impl Fn() -> Option<Self> + Send + Sync + use<> {
        let permits = Arc::clone(&self.permits);
        let first = self.socket;
        let urgency = self.urgency;

        move || {
            let socket = permits.input(|state, now| state.sockets.request_further(first, now))?;
            Some(Self { permits: Arc::clone(&permits), socket, urgency })
        }
    }

    /// Reports that the attempt has got a response, so that [`Sockets`] records its latency.
    pub(super) fn on_response(&self) {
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
