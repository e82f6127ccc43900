//! Sends an operation in one or more attempts, so that slow responses and dead connections cost no lease (R11).
//!
//! An attempt that is sent while the first attempt still has no response is a *resend*. [`ResendSchedule`] decides when
//! a resend is due, and [`Sockets`](crate::protocol::Sockets) whether there is room for it. Some resends ask
//! [`Connections`] for a new connection, because the open ones may be dead.
//!
//! Refusals, throttling and failed connections cause no resend. The SDK's own retries handle them within an attempt.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodb::Client;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep_until, timeout, timeout_at};

use super::connections::Connections;
use super::operation::Op;
use super::permits::{Permit, Permits};
use super::sdk_errors::is_connection_error;
use crate::error::{Error, ErrorKind};
use crate::protocol::{Moment, ResendSchedule, SocketLimits, Urgency};
use crate::timing::Timing;

/// How long one client waits for responses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestTimeouts {
    /// An attempt without a response for this time is overdue, and is resent. The rules call this time `p`.
    pub(crate) resend: Duration,
    /// Limits how long a request waits for its permit, and how long a starting client waits for the table's
    /// description. The rules call this time `A`.
    pub(crate) operation: Duration,
    /// Limits an operation with all its attempts, because a later response would be of no use.
    pub(crate) response: Duration,
}

impl RequestTimeouts {
    pub(crate) fn of(timing: &Timing) -> Self {
        Self { resend: timing.attempt_timeout(), operation: timing.operation_timeout(), response: timing.validity() }
    }
}

/// Sends the attempts of all operations of one client.
pub(in crate::store) struct Attempts {
    client: Client,
    connections: Connections,
    timeouts: RequestTimeouts,
    table: String,
    /// Requests for held leases have their own permits, so that other requests cannot delay them.
    lease_permits: Arc<Permits>,
    other_permits: Arc<Permits>,
}

impl Attempts {
    pub(in crate::store) fn new(
        client: Client,
        connections: Connections,
        table: &str,
        timeouts: RequestTimeouts,
    ) -> Self {
        Self {
            client,
            connections,
            timeouts,
            table: table.to_owned(),
            lease_permits: Permits::new(SocketLimits::LEASES, timeouts.resend),
            other_permits: Permits::new(SocketLimits::OTHERS, timeouts.resend),
        }
    }

    pub(in crate::store) fn timeouts(&self) -> RequestTimeouts {
        self.timeouts
    }

    pub(in crate::store) fn client(&self) -> Client {
        self.client.clone()
    }

    /// Asks for the permit of a first attempt, which may have to [wait](Permit::granted).
    pub(in crate::store) fn request_permit(&self, urgency: Urgency) -> Permit {
        let is_for_lease = urgency.left().is_some();
        let permits = if is_for_lease { &self.lease_permits } else { &self.other_permits };
        permits.request(urgency)
    }

    /// Waits for the permit of a first attempt, for one operation timeout at most.
    pub(in crate::store) async fn permit(&self, urgency: Urgency) -> Result<Permit, Error> {
        let permit = self.request_permit(urgency);
        if permit.is_waiting() {
            timeout(self.timeouts.operation, permit.granted()).await.map_err(|_| self.no_permit_error())?;
        }
        Ok(permit)
    }

    /// Sends a request by calling `send_request`, and returns the response. While there is no response, the request is
    /// resent, until [`RequestTimeouts::response`] has passed. The error of an attempt is returned only if no other
    /// attempt succeeds.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels all attempts. Each of them may have been applied, or may still be applied.
    pub(in crate::store) async fn send<T, F>(
        &self,
        op: Op,
        permit: Permit,
        send_request: impl Fn(Client) -> F + Send + Sync,
    ) -> Result<T, Error>
    where
        T: Send,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let permits = Arc::clone(permit.permits());
        let request_resend_permit = permit.resend_permits();

        let sent = permits.now();
        let schedule = permit.resend_schedule(sent, self.timeouts.resend);
        let deadline = sent.after(self.timeouts.response);

        let send_request = &send_request;
        let start_attempt = |permit| Box::pin(self.attempt(op, permit, move || send_request(self.client())));
        let mut first_attempt = start_attempt(permit);
        let overdue_at = permits.instant(schedule.due().min(deadline));
        if let Ok(result) = timeout_at(overdue_at, &mut first_attempt).await {
            // A response may pass the checks of `ResponseCheck` and still be useless, such as a proxy's empty one.
            if let Err(error) = &result
                && error.kind() == ErrorKind::Unavailable
                && !is_connection_error(error)
            {
                self.connections.suspect_pool();
            }
            return result;
        }

        let start_resend = || request_resend_permit().map(start_attempt);
        // Few operations get here. Without the box, the future of every operation would reserve memory for the resends.
        Box::pin(self.resend_until_response(op, first_attempt, start_resend, schedule, &permits, deadline)).await
    }

    /// Runs one attempt, which keeps its permit until it ends. The attempt fails if its permit is revoked.
    async fn attempt<T, F>(&self, op: Op, permit: Permit, request: impl FnOnce() -> F + Send) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>> + Send,
    {
        tokio::select! { biased;
            result = request() => {
                if result.is_ok() {
                    permit.on_response();
                }
                result
            }
            () = permit.revoked() => Err(self.no_response_error(op)),
        }
    }

    /// Starts resends beside the first attempt, until an attempt succeeds, all attempts have failed, or `deadline` has
    /// passed. `start_resend` returns `None` if there is no permit for a resend.
    async fn resend_until_response<T, F>(
        &self,
        op: Op,
        first_attempt: Pin<Box<F>>,
        start_resend: impl Fn() -> Option<Pin<Box<F>>> + Send,
        mut schedule: ResendSchedule,
        permits: &Permits,
        deadline: Moment,
    ) -> Result<T, Error>
    where
        T: Send,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let mut attempts = FuturesUnordered::from_iter([first_attempt]);
        let mut last_error = None;

        loop {
            let now = permits.now();
            if attempts.is_empty() || now >= deadline {
                return Err(last_error.unwrap_or_else(|| self.no_response_error(op)));
            }

            if now >= schedule.due() {
                if let Some(resend) = start_resend() {
                    if schedule.wants_new_connection(now) {
                        // The resend is polled next, so it becomes the trial unless it must wait for credentials.
                        self.connections.suspect_pool();
                    }
                    attempts.push(resend);
                }
                schedule.advance(now);
            }

            tokio::select! { biased;
                Some(result) = attempts.next() => match result {
                    Ok(response) => return Ok(response),
                    // Even if this attempt was certainly not applied, another attempt may have been.
                    Err(error) => last_error = Some(error.maybe_applied()),
                },
                () = sleep_until(permits.instant(schedule.due().min(deadline))) => {}
            }
        }
    }

    /// The error for a request that was not sent, because it got no permit in time.
    pub(in crate::store) fn no_permit_error(&self) -> Error {
        let message = format!(
            "a request to table {} could not be sent in time: the table is too slow, or has too little capacity, for \
             the requests of this client",
            self.table
        );
        Error::new(ErrorKind::Throttled, message).never_applied()
    }

    /// The error for an operation whose response has not arrived in time.
    pub(in crate::store) fn no_response_error(&self, op: Op) -> Error {
        let message = format!("{} on table {} was not answered in time", op.as_str(), self.table);
        Error::new(ErrorKind::Unavailable, message).with_source(std::io::Error::from(std::io::ErrorKind::TimedOut))
    }
}
