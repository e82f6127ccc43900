//! Sends an operation in one or more attempts, so that slow answers and dead connections cost no lease (R11).
//!
//! [`ResendSchedule`] decides when a further attempt is due, and [`Sockets`](crate::protocol::Sockets) whether it is sent. It
//! uses a new connection, because the old ones may be dead.
//!
//! A refusal, a throttled request and a failed connection are answers too. The SDK's own retries handle those.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aws_sdk_dynamodb::Client;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep_until, timeout, timeout_at};

use super::operation::Op;
use super::permits::{Permit, Permits};
use crate::error::{Error, ErrorKind};
use crate::protocol::{Moment, ResendSchedule, SocketLimits, Urgency};
use crate::timing::Timing;

/// How long one client waits for answers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestTimeouts {
    /// `p`: an attempt without an answer for this time is overdue, and a further one is sent.
    pub(crate) resend: Duration,
    /// `A`: limits how long a request waits for its permit, and how long a start waits for the table's description.
    pub(crate) operation: Duration,
    /// How long the answer to an operation can be of use.
    pub(crate) response: Duration,
}

impl RequestTimeouts {
    pub(crate) fn of(timing: &Timing) -> Self {
        Self { resend: timing.attempt_timeout(), operation: timing.operation_timeout(), response: timing.validity() }
    }
}

/// The current SDK client, with its pool of connections.
#[derive(Clone)]
struct CurrentClient {
    client: Client,
    /// Rises by one with each new pool.
    generation: u64,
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
    for_leases: Arc<Permits>,
    for_others: Arc<Permits>,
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
            for_leases: Permits::new(SocketLimits::LEASES, timeouts.resend),
            for_others: Permits::new(SocketLimits::OTHERS, timeouts.resend),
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

    /// Asks for the permit of a first attempt, which may have to [wait](Permit::granted).
    pub(in crate::store) fn request(&self, urgency: Urgency) -> Permit {
        if urgency.left().is_some() { &self.for_leases } else { &self.for_others }.request(urgency)
    }

    /// Waits for the permit of a first attempt, for one operation timeout at most.
    pub(in crate::store) async fn permit(&self, urgency: Urgency) -> Result<Permit, Error> {
        let permit = self.request(urgency);
        if permit.is_waiting() {
            timeout(self.timeouts.operation, permit.granted()).await.map_err(|_| self.no_permit_error())?;
        }
        Ok(permit)
    }

    /// Sends the request that `make` creates, and returns its answer. While there is none, further attempts are sent
    /// for as long as an answer can be of use. The error of one attempt is returned only if no other one succeeds.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels all attempts. Each of them may have been applied, or may still be applied.
    pub(in crate::store) async fn send<T, F>(
        &self,
        op: Op,
        permit: Permit,
        make: impl Fn(Client) -> F + Send + Sync,
    ) -> Result<T, Error>
    where
        T: Send,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let CurrentClient { client, generation } = self.current().clone();
        let (permits, further) = (Arc::clone(permit.permits()), permit.further());
        let sent = permits.now();
        let (resends, over) = (permit.resends(sent, self.timeouts.resend), sent.after(self.timeouts.response));
        let make = &make;
        let attempt = |permit, client| Box::pin(self.attempt(op, permit, move || make(client)));
        let mut first = attempt(permit, client);
        match timeout_at(permits.instant(resends.due().min(over)), &mut first).await {
            Ok(answer) => answer,
            Err(_) => {
                let mut generation = generation;
                let again = || {
                    let permit = further()?;
                    let current = self.client_without(generation);
                    generation = current.generation;
                    Some(attempt(permit, current.client))
                };
                // Boxed: few operations get here, and the future of every operation would reserve memory for it.
                Box::pin(self.send_further(op, first, again, resends, &permits, over)).await
            }
        }
    }

    /// One attempt, which keeps its permit until it ends.
    async fn attempt<T, F>(&self, op: Op, permit: Permit, request: impl FnOnce() -> F + Send) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>> + Send,
    {
        tokio::select! { biased;
            answer = request() => answer.inspect(|_| permit.answered()),
            () = permit.revoked() => Err(self.no_response_error(op)),
        }
    }

    /// Sends further attempts beside the first one until the answer comes, or is of no use at `over`.
    async fn send_further<T, F>(
        &self,
        op: Op,
        first: Pin<Box<F>>,
        mut again: impl FnMut() -> Option<Pin<Box<F>>> + Send,
        mut resends: ResendSchedule,
        permits: &Permits,
        over: Moment,
    ) -> Result<T, Error>
    where
        T: Send,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let (mut attempts, mut last_error) = (FuturesUnordered::from_iter([first]), None);
        loop {
            let now = permits.now();
            if attempts.is_empty() || now >= over {
                return Err(last_error.unwrap_or_else(|| self.no_response_error(op)));
            }
            if now >= resends.due() {
                attempts.extend(again());
                resends.advance(now);
            }
            tokio::select! { biased;
                Some(answer) = attempts.next() => match answer {
                    Ok(answer) => return Ok(answer),
                    // Another attempt may have been applied, whatever the error of this one means.
                    Err(error) => last_error = Some(error.maybe_applied()),
                },
                () = sleep_until(permits.instant(resends.due().min(over))) => {}
            }
        }
    }

    /// The error of a request that has got no permit in time.
    pub(in crate::store) fn no_permit_error(&self) -> Error {
        let message = format!(
            "a request to table {} could not be sent in time: the table is too slow, or has too little capacity, for \
             the requests of this client",
            self.table
        );
        Error::new(ErrorKind::Throttled, message).never_applied()
    }

    /// The error of an operation that was not answered.
    pub(in crate::store) fn no_response_error(&self, op: Op) -> Error {
        let message = format!("{} on table {} was not answered in time", op.as_str(), self.table);
        Error::new(ErrorKind::Unavailable, message).with_source(std::io::Error::from(std::io::ErrorKind::TimedOut))
    }
}
