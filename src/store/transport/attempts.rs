//! Sends an operation in one or more attempts, so that slow answers and dead connections cost no lease (R11).
//!
//! An attempt is *overdue* when it has had no answer for [`RequestTimeouts::resend`]. It is not cancelled: a further
//! attempt is sent beside it on a new connection, and the first answer counts (request hedging). So a slow answer
//! still counts, a connection that is being made is kept, and a dead connection costs one pause. Where every answer is
//! equally late, few further attempts are sent before it is expected.
//!
//! A refusal, a throttled request and a failed connection are answers too. The SDK's own retries handle those.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aws_sdk_dynamodb::Client;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use super::operation::Op;
use super::permits::Permit;
use crate::error::{Error, ErrorKind};
use crate::timing::Timing;

/// Limit for overdue attempts of one client, for each of two kinds: those for held leases, and all others.
///
/// Above the limit, an operation cancels its overdue attempt and fails, as other clients do after a timeout. Without a
/// limit, thousands of locks could use up the sockets of the process.
const MAX_OVERDUE: usize = 256;

/// How long one client waits for answers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestTimeouts {
    /// `p`: an attempt without an answer for this time is overdue, and a further one is sent.
    pub(crate) resend: Duration,
    /// `A`: limits how long a request waits for its permit, and how long a start waits for the table's description.
    pub(crate) operation: Duration,
    /// How long the answer to an operation can be of use.
    pub(crate) answer: Duration,
}

impl RequestTimeouts {
    pub(crate) fn of(timing: &Timing) -> Self {
        Self { resend: timing.attempt_timeout(), operation: timing.operation_timeout(), answer: timing.validity() }
    }
}

/// The current SDK client, with its pool of connections.
#[derive(Clone)]
struct CurrentClient {
    client: Client,
    /// Rises by one with each new pool.
    generation: u64,
}

/// What depends on the answer to an operation.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Urgency {
    /// A held lease, which ends after this time unless the operation succeeds. No further attempt is sent after that.
    Lease(Duration),
    /// No held lease.
    Normal,
    /// No held lease, and the operation can be repeated later. One attempt is enough.
    Low,
}

/// Makes a client with an empty pool.
pub(crate) type Connect = Box<dyn Fn() -> Client + Send + Sync>;

/// Sends attempts, and replaces connections that may be dead.
pub(in crate::store) struct Attempts {
    current: Mutex<CurrentClient>,
    /// `None`: the user provides the connections, so they are never replaced here.
    reconnect: Option<Connect>,
    timeouts: RequestTimeouts,
    table: String,
    overdue: Arc<Semaphore>,
    /// Separate, so that overdue reads of followers never cause a heartbeat to be cancelled.
    overdue_renewals: Arc<Semaphore>,
    delays: Mutex<Delays>,
    /// Separate, since writes may be slow while reads are not.
    renewal_delays: Mutex<Delays>,
}

type Attempt<'a, T> = Pin<Box<dyn Future<Output = (Instant, Result<T, Error>)> + Send + 'a>>;

/// An attempt that keeps its permit until it ends. Its answer comes with the time at which it was `sent`.
fn with_permit<'a, T>(
    permit: OwnedSemaphorePermit,
    sent: Instant,
    attempt: impl Future<Output = Result<T, Error>> + Send + 'a,
) -> Attempt<'a, T> {
    Box::pin(async move {
        let _permit = permit;
        (sent, attempt.await)
    })
}

impl Attempts {
    pub(in crate::store) fn new(
        client: Client,
        reconnect: Option<Connect>,
        table: &str,
        timeouts: RequestTimeouts,
    ) -> Self {
        Self {
            current: Mutex::new(CurrentClient { client, generation: 0 }),
            reconnect,
            timeouts,
            table: table.to_owned(),
            overdue: Arc::new(Semaphore::new(MAX_OVERDUE)),
            overdue_renewals: Arc::new(Semaphore::new(MAX_OVERDUE)),
            delays: Mutex::default(),
            renewal_delays: Mutex::default(),
        }
    }

    pub(in crate::store) fn timeouts(&self) -> RequestTimeouts {
        self.timeouts
    }

    pub(in crate::store) fn client(&self) -> Client {
        self.current().client.clone()
    }

    fn current(&self) -> MutexGuard<'_, CurrentClient> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn delays(&self, urgency: Urgency) -> MutexGuard<'_, Delays> {
        let delays = if matches!(urgency, Urgency::Lease(_)) { &self.renewal_delays } else { &self.delays };
        delays.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A client without the connections of the pool `overdue`: one of them did not answer, so none of them is trusted.
    /// The first caller replaces the pool for all others.
    fn client_without(&self, overdue: u64) -> CurrentClient {
        let mut current = self.current();
        if current.generation == overdue
            && let Some(reconnect) = &self.reconnect
        {
            *current = CurrentClient { client: reconnect(), generation: overdue + 1 };
        }
        current.clone()
    }

    /// Sends the request that `make` creates, and returns its answer. While there is none, further attempts are sent
    /// for as long as an answer can be of use.
    ///
    /// The operation returns its `permit` as soon as the first attempt is overdue. From then on, the error of one
    /// attempt is returned only if no other attempt succeeds.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels all attempts. Each of them may have been applied, or may still be applied.
    pub(in crate::store) async fn send<T, F>(
        &self,
        op: Op,
        permit: Option<Permit>,
        urgency: Urgency,
        make: impl Fn(Client) -> F + Send + Sync,
    ) -> Result<T, Error>
    where
        T: Send,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let CurrentClient { client, generation } = self.current().clone();
        let sent = Instant::now();
        let mut first = Box::pin(make(client));
        match timeout(self.timeouts.resend, &mut first).await {
            Ok(answer) => answer.inspect(|_| self.delays(urgency).answered(sent.elapsed(), true)),
            Err(_) => {
                drop(permit);
                // Boxed: few operations get here, and the future of every operation would reserve memory for it.
                Box::pin(self.send_further(op, urgency, first, sent, generation, make)).await
            }
        }
    }

    /// Sends further attempts beside the first one, which is overdue.
    async fn send_further<T, F>(
        &self,
        op: Op,
        urgency: Urgency,
        first: Pin<Box<F>>,
        sent: Instant,
        mut generation: u64,
        make: impl Fn(Client) -> F + Send + Sync,
    ) -> Result<T, Error>
    where
        T: Send,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let deadline = sent + self.timeouts.answer;
        let no_attempt_after = match urgency {
            Urgency::Lease(left) => deadline.min(sent + left),
            Urgency::Normal => deadline,
            Urgency::Low => sent,
        };
        let (mut next, mut last_error) = (Instant::now(), None);
        let delays = *self.delays(urgency);
        let expected = sent + delays.expected();
        let mut spare = if matches!(urgency, Urgency::Lease(_)) { delays.spare_attempts() } else { 0 };
        let mut attempts: FuturesUnordered<Attempt<'_, T>> = FuturesUnordered::new();
        let overdue = match urgency {
            Urgency::Lease(_) => &self.overdue_renewals,
            Urgency::Normal | Urgency::Low => &self.overdue,
        };
        let Ok(permit) = Arc::clone(overdue).try_acquire_owned() else { return Err(self.unanswered(op)) };
        attempts.push(with_permit(permit, sent, first));
        loop {
            let now = Instant::now();
            if spare == 0 {
                next = next.max(expected);
            }
            if now >= next && now < no_attempt_after {
                if let Ok(permit) = Arc::clone(overdue).try_acquire_owned() {
                    let current = self.client_without(generation);
                    generation = current.generation;
                    attempts.push(with_permit(permit, now, make(current.client)));
                    spare = spare.saturating_sub(1);
                }
                next = now + self.pause(urgency, no_attempt_after - now);
            }
            // Timers may fire late: with a `next` in the past and no attempt left to send, this would be a busy loop.
            let wake = if now < no_attempt_after && next < no_attempt_after { next } else { deadline };
            tokio::select! { biased;
                Some((its_send, answer)) = attempts.next() => match answer {
                    Ok(answer) => {
                        self.delays(urgency).answered(its_send.elapsed(), its_send == sent);
                        return Ok(answer);
                    }
                    // An overdue attempt may have been applied, whatever the error of this one means.
                    Err(error) => last_error = Some(error.maybe_applied()),
                },
                () = sleep_until(wake) => {}
            }
            if attempts.is_empty() || Instant::now() >= deadline {
                return Err(last_error.unwrap_or_else(|| self.unanswered(op)));
            }
        }
    }

    /// The time until the next attempt, with `left` until the last one may be sent.
    ///
    /// For a held lease it is at most half of `resend`, and gets shorter towards the end of the lease. An attempt that
    /// is sent right after an outage, or is answered sooner than the others, saves the lease.
    fn pause(&self, urgency: Urgency, left: Duration) -> Duration {
        let resend = self.timeouts.resend;
        match urgency {
            Urgency::Lease(_) => (left / 4).clamp(resend / 8, resend / 2),
            Urgency::Normal | Urgency::Low => resend,
        }
    }

    /// The error of an operation that was not answered.
    pub(in crate::store) fn unanswered(&self, op: Op) -> Error {
        Error::new(ErrorKind::Unavailable, format!("{} on table {} was not answered in time", op.as_str(), self.table))
    }
}

/// For how long a lost attempt makes further losses likely.
const LOSS_MEMORY: Duration = Duration::from_secs(60);

/// How long the latest answers took, each from the send of its own attempt. They show a store that is steadily slow,
/// where further attempts only add load.
#[derive(Debug, Default, Clone, Copy)]
struct Delays {
    latest: [Duration; 4],
    /// When a further attempt was last answered before the first one.
    overtaken: Option<Instant>,
}

impl Delays {
    fn answered(&mut self, took: Duration, by_first_attempt: bool) {
        self.latest.rotate_right(1);
        self.latest[0] = took;
        if !by_first_attempt {
            self.overtaken = Some(Instant::now());
        }
    }

    /// The time within which an answer is expected. Zero where delays differ by more than a quarter: a further attempt
    /// may then be the quicker one.
    fn expected(mut self) -> Duration {
        self.latest.sort_unstable();
        let [shortest, .., longest] = self.latest;
        if longest <= shortest + shortest / 4 { longest + longest / 4 } else { Duration::ZERO }
    }

    /// How many further attempts a heartbeat gets before its answer is expected. It needs one at least: when a loss
    /// shows, the answer to another attempt may come too late for the lease.
    fn spare_attempts(self) -> u32 {
        if self.overtaken.is_some_and(|at| at.elapsed() < LOSS_MEMORY) { 2 } else { 1 }
    }
}
