//! What users request from the task that holds their lock: one slot for each kind of request, never a queue.
//!
//! A user may send requests in a loop without a pause, from many threads. So only the last request of a kind counts,
//! and the requests take no more memory than one of each kind. The task decides when it takes the next one: no renewal
//! waits behind a user's requests (R10).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use crate::clock::Clock;
use crate::error::Error;
use crate::panics::catch_panic;
use crate::protocol::{EndReason, Moment};
use crate::store::DataChange;
use crate::timing::Timing;

/// Waits for the result of a requested heartbeat.
pub(crate) type HeartbeatWaiter = oneshot::Sender<Result<(), Error>>;

/// What a handle requests from the task that holds its lock.
pub(crate) enum ControlRequest {
    /// Cancels the token, lets work drain and then releases the lock.
    Resign(EndReason),
    /// The same, with a release that changes the record. `late` is answered only if the lease had expired before.
    Release { data: DataChange, delete: bool, late: oneshot::Sender<bool> },
    /// Sends a heartbeat now. Boxed: every lock would reserve its size.
    Heartbeat(Box<HeartbeatRequest>),
}

/// A heartbeat besides the scheduled ones. It combines all that were requested since the last one was taken.
#[derive(Default)]
pub(crate) struct HeartbeatRequest {
    /// Every write sets this until one of them succeeds.
    pub(crate) data: Option<DataChange>,
    /// The lease from now on.
    pub(crate) lease: Option<LeaseChange>,
    pub(crate) waiters: Vec<HeartbeatWaiter>,
    /// A caller requested the heartbeat itself, and not only a change of the data. It may have stopped waiting.
    requested: bool,
}

/// A lease that a user requests, with the timing that belongs to it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum LeaseChange {
    Set(Timing),
    /// Unless the lease is longer.
    AtLeast(Timing),
}

impl LeaseChange {
    /// What both requests together mean.
    fn then(self, later: Self) -> Self {
        match (self, later) {
            (_, Self::Set(_)) => later,
            (Self::Set(set), Self::AtLeast(least)) => Self::Set(longer(set, least)),
            (Self::AtLeast(one), Self::AtLeast(other)) => Self::AtLeast(longer(one, other)),
        }
    }

    /// The new timing, if this changes the present lease.
    pub(super) fn timing(self, present: Duration) -> Option<Timing> {
        match self {
            Self::Set(timing) => Some(timing),
            Self::AtLeast(timing) => Some(timing).filter(|timing| timing.lease() > present),
        }
    }
}

fn longer(one: Timing, other: Timing) -> Timing {
    if one.lease() >= other.lease() { one } else { other }
}

/// Callers that wait for a heartbeat, each with the time of its request.
#[derive(Default)]
pub(super) struct HeartbeatWaiters {
    waiting: Vec<(Moment, HeartbeatWaiter)>,
    /// Why the last heartbeat failed, while it is retried.
    failure: Option<Error>,
}

impl HeartbeatWaiters {
    pub(super) fn add(&mut self, now: Moment, waiters: Vec<HeartbeatWaiter>) {
        self.waiting.retain(|(_, waiter)| !waiter.is_closed());
        self.waiting.extend(waiters.into_iter().map(|waiter| (now, waiter)));
    }

    /// Answers every request made until `sent`: a heartbeat that was sent before a request does not answer it.
    pub(super) fn answer(&mut self, sent: Moment, result: &Result<(), Error>) {
        let answered = self.waiting.extract_if(.., |(requested, _)| *requested <= sent);
        answer_all(answered.map(|(_, waiter)| waiter), result);
    }

    /// A heartbeat has this result. After an error that may pass, callers wait for its retries.
    ///
    /// Returns whether they need another heartbeat, because an older one has succeeded and ended the retries.
    pub(super) fn on_result(&mut self, sent: Moment, result: Result<(), Error>) -> bool {
        if result.as_ref().is_err_and(|error| error.kind().is_transient()) {
            self.failure = result.err();
            return false;
        }
        self.answer(sent, &result);
        self.failure.take().is_some() && !self.waiting.is_empty()
    }

    /// The deadline has ended the retries.
    pub(super) fn on_deadline(&mut self) {
        if let Some(failure) = self.failure.take() {
            self.answer(Moment::NEVER, &Err(failure));
        }
    }
}

pub(super) fn answer_all(waiters: impl IntoIterator<Item = HeartbeatWaiter>, result: &Result<(), Error>) {
    for waiter in waiters {
        // The caller may have gone. Its waker is user code, whose panic must not end this task.
        catch_panic(|| drop(waiter.send(result.clone())));
    }
}

/// Which requested heartbeats the task takes now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeartbeatFilter {
    None,
    /// Not those that only change the data.
    Requested,
    All,
}

/// The end that the handles share. Dropping it releases the lock, unless it was [lent](Self::lend).
pub(crate) struct ControlSender {
    channel: Arc<ControlChannel>,
    is_lent: bool,
}

/// The end of the task.
pub(crate) struct ControlReceiver(Arc<ControlChannel>);

struct ControlChannel {
    clock: Clock,
    pending: Mutex<PendingRequests>,
    changed: Notify,
}

#[derive(Default)]
struct PendingRequests {
    heartbeat: Option<Box<HeartbeatRequest>>,
    /// The first planned end and the first immediate one. Further ones change nothing.
    resign: [Option<EndReason>; 2],
    release: Option<ControlRequest>,
    handles_gone: bool,
    /// When the first immediate end was requested: a resignation, a release, or the drop of the last handle.
    given_up_at: Option<Moment>,
    task_gone: bool,
}

/// Waiters that have gone are only removed once there are this many.
const MAX_CLOSED_WAITERS: usize = 64;

pub(crate) fn control_channel(clock: Clock) -> (ControlSender, ControlReceiver) {
    let channel = Arc::new(ControlChannel { clock, pending: Mutex::default(), changed: Notify::new() });
    (ControlSender { channel: Arc::clone(&channel), is_lent: false }, ControlReceiver(channel))
}

impl ControlChannel {
    /// No user code runs, and nothing is awaited, while this lock is held.
    fn pending(&self) -> MutexGuard<'_, PendingRequests> {
        self.pending.lock()
    }

    /// Call it before an immediate end is requested. The task may see that request only after a pause of the process.
    fn note_given_up(&self) {
        let now = self.clock.glance(self.clock.total_set_back());
        let mut pending = self.pending();
        pending.given_up_at = pending.given_up_at.or(now);
    }
}

impl ControlSender {
    /// Another sender, which does not keep the lock and does not release it.
    pub(super) fn lend(&self) -> Self {
        Self { channel: Arc::clone(&self.channel), is_lent: true }
    }

    pub(crate) fn resign(&self, reason: EndReason) {
        if !reason.is_planned() {
            self.channel.note_given_up();
        }
        self.channel.pending().resign[usize::from(!reason.is_planned())].get_or_insert(reason);
        self.channel.changed.notify_one();
    }

    /// The receiver learns whether a lease that had expired was released.
    pub(crate) fn release(&self, data: DataChange, delete: bool) -> oneshot::Receiver<bool> {
        self.channel.note_given_up();
        let (late, is_released) = oneshot::channel();
        let mut pending = self.channel.pending();
        if !pending.task_gone {
            pending.release = Some(ControlRequest::Release { data, delete, late });
        }
        drop(pending);
        self.channel.changed.notify_one();
        is_released
    }

    /// Joins a heartbeat that is already requested, if there is one. `false` if the lock has ended.
    pub(crate) fn request_heartbeat(
        &self,
        data: Option<DataChange>,
        lease: Option<LeaseChange>,
        waiter: Option<HeartbeatWaiter>,
    ) -> bool {
        // Dropped after the lock: data may be large.
        let (mut closed, mut replaced) = (Vec::new(), None);
        {
            let mut pending = self.channel.pending();
            if pending.task_gone {
                return false;
            }
            let heartbeat = pending.heartbeat.get_or_insert_default();
            if data.is_some() {
                replaced = std::mem::replace(&mut heartbeat.data, data);
            }
            heartbeat.lease = match (heartbeat.lease, lease) {
                (Some(before), Some(lease)) => Some(before.then(lease)),
                (before, lease) => lease.or(before),
            };
            heartbeat.requested |= waiter.is_some();
            let waiters = &mut heartbeat.waiters;
            if waiters.len() >= MAX_CLOSED_WAITERS && waiters.len() == waiters.capacity() {
                closed.extend(waiters.extract_if(.., |waiter| waiter.is_closed()));
            }
            waiters.extend(waiter);
        }
        drop((closed, replaced));
        self.channel.changed.notify_one();
        true
    }
}

impl Drop for ControlSender {
    fn drop(&mut self) {
        if !self.is_lent {
            self.channel.note_given_up();
            self.channel.pending().handles_gone = true;
        }
        self.channel.changed.notify_one();
    }
}

impl ControlReceiver {
    /// When the user first requested an immediate end.
    pub(crate) fn given_up_at(&self) -> Option<Moment> {
        self.0.pending().given_up_at
    }

    /// The next request that may be taken now; `None` when no handle is left. Cancel safe.
    pub(crate) async fn next(&self, heartbeats: HeartbeatFilter) -> Option<ControlRequest> {
        loop {
            if let Some(request) = self.take(heartbeats) {
                return request;
            }
            self.0.changed.notified().await;
        }
    }

    fn take(&self, heartbeats: HeartbeatFilter) -> Option<Option<ControlRequest>> {
        let mut pending = self.0.pending();
        let requested = pending.heartbeat.as_ref().is_some_and(|heartbeat| heartbeat.requested);
        // A heartbeat comes before an end that was requested after it: the release then carries its data.
        let ends = pending.handles_gone || pending.release.is_some() || pending.resign.iter().any(Option::is_some);
        if (ends || heartbeats == HeartbeatFilter::All || (heartbeats == HeartbeatFilter::Requested && requested))
            && let Some(heartbeat) = pending.heartbeat.take()
        {
            return Some(Some(ControlRequest::Heartbeat(heartbeat)));
        }
        if let Some(reason) = pending.resign.iter_mut().find_map(Option::take) {
            return Some(Some(ControlRequest::Resign(reason)));
        }
        if let Some(release) = pending.release.take() {
            return Some(Some(release));
        }
        pending.handles_gone.then_some(None)
    }
}

impl Drop for ControlReceiver {
    fn drop(&mut self) {
        let requests = {
            let mut pending = self.0.pending();
            pending.task_gone = true;
            (pending.heartbeat.take(), pending.release.take())
        };
        // Dropping the waiters reports the end of the lock to their callers, and runs their wakers.
        catch_panic(|| drop(requests));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(number: u32) -> Option<DataChange> {
        Some(DataChange::Set(number.to_string().into_bytes()))
    }

    #[tokio::test]
    async fn pending_requests_are_coalesced_per_kind() {
        let (controls, requests) = control_channel(Clock::System);
        let (open, _waits) = oneshot::channel();
        assert!(controls.request_heartbeat(None, None, Some(open)));
        for number in 0..100_000 {
            // A caller that does not wait for the answer.
            let (done, _) = oneshot::channel();
            assert!(controls.request_heartbeat(data(number), None, Some(done)));
        }
        for _ in 0..1_000 {
            controls.resign(EndReason::HandedOff);
            controls.resign(EndReason::Resigned);
        }
        let Some(ControlRequest::Heartbeat(heartbeat)) = requests.next(HeartbeatFilter::Requested).await else {
            panic!("a heartbeat first")
        };
        assert_eq!(heartbeat.data, data(99_999), "the last one counts");
        assert!(heartbeat.waiters.len() <= 2 * MAX_CLOSED_WAITERS, "{} waiters are kept", heartbeat.waiters.len());
        assert!(matches!(
            requests.next(HeartbeatFilter::All).await,
            Some(ControlRequest::Resign(EndReason::HandedOff))
        ));
        assert!(matches!(requests.next(HeartbeatFilter::All).await, Some(ControlRequest::Resign(EndReason::Resigned))));
        drop(controls);
        assert!(requests.next(HeartbeatFilter::All).await.is_none());
    }

    #[tokio::test]
    async fn requested_heartbeat_waits_until_allowed() {
        let (controls, requests) = control_channel(Clock::System);
        controls.request_heartbeat(data(1), None, None);
        for heartbeats in [HeartbeatFilter::None, HeartbeatFilter::Requested] {
            assert!(futures::FutureExt::now_or_never(requests.next(heartbeats)).is_none());
        }
        assert!(matches!(requests.next(HeartbeatFilter::All).await, Some(ControlRequest::Heartbeat(_))));
        drop(requests);
        assert!(!controls.request_heartbeat(data(2), None, None), "the lock has ended");
    }
}
