//! Polling, the time limit and progress reports for an operator's request that waits for its effect.

use std::time::Duration;

use anyhow::Context;
use dynamo_elector::{Error, Key, LockClient, LockRecord};
use tokio::time::{Instant, sleep, timeout};

use super::outcome::RequestOutcome;
use crate::output::{Output, format_duration};

/// The time between two reads grows with the wait, so that a drain of an hour costs few reads.
const SHORTEST_POLL: Duration = Duration::from_millis(250);
const LONGEST_POLL: Duration = Duration::from_secs(2);
/// How long the HTTP API, the pages and `top` wait for the effect of a request.
const BACKGROUND_LIMIT: Duration = Duration::from_secs(300);
/// How long the leader may take to confirm a request for a job, if the wait has no limit.
const CONFIRMATION_LIMIT: Duration = Duration::from_secs(30);
/// How long a failing read is retried while waiting for a leader to drain. The library retries an operator's write for
/// the same time.
const RETRY_READS_FOR: Duration = Duration::from_secs(15);

/// The time limit of a request, and the callback that receives the request's progress.
pub(crate) struct RequestWait {
    began: Instant,
    pub(super) limit: Duration,
    on_progress: Box<dyn Fn(RequestOutcome) + Send + Sync>,
    last_message: String,
}

impl RequestWait {
    fn new(limit: Duration, on_progress: impl Fn(RequestOutcome) + Send + Sync + 'static) -> Self {
        Self { began: Instant::now(), limit, on_progress: Box::new(on_progress), last_message: String::new() }
    }

    pub(crate) fn silent(limit: Duration) -> Self {
        Self::new(limit, drop)
    }

    /// Prints the progress on stderr. Without a limit, the wait lasts until the effect has happened.
    pub(crate) fn printing(output: Output, limit: Option<Duration>) -> Self {
        Self::new(limit.unwrap_or(Duration::MAX), move |progress| {
            output.note(&format!("waiting: {}", progress.message));
        })
    }

    pub(crate) fn in_background(on_progress: impl Fn(RequestOutcome) + Send + Sync + 'static) -> Self {
        Self::new(BACKGROUND_LIMIT, on_progress)
    }

    pub(super) fn is_over(&self) -> bool {
        self.began.elapsed() >= self.limit
    }

    /// The time until the limit. `None` if the wait has no limit.
    pub(super) fn time_left(&self) -> Option<Duration> {
        if self.limit == Duration::MAX { None } else { Some(self.limit.saturating_sub(self.began.elapsed())) }
    }

    pub(super) fn report(&mut self, message: &str) {
        if message != self.last_message {
            self.last_message = message.to_owned();
            (self.on_progress)(RequestOutcome::in_progress(message));
        }
    }

    pub(super) async fn until_next_poll(&self) {
        let waited = self.began.elapsed();
        let poll = (waited / 20).min(LONGEST_POLL).min(self.limit.saturating_sub(waited));
        sleep(poll.max(SHORTEST_POLL)).await;
    }

    /// Waits until the leader has carried out a request. For the messages, `request` names the request, and `risk` says
    /// what can still happen until the leader has confirmed it.
    pub(super) async fn confirm(
        &mut self,
        request: &str,
        risk: &str,
        confirmation: impl Future<Output = Result<RequestOutcome, Error>> + Send,
    ) -> anyhow::Result<RequestOutcome> {
        let unconfirmed = format!("{request} is stored, but no leader has confirmed it");
        self.report(&format!("{unconfirmed} yet: {risk}"));

        let time_left = self.time_left();
        let Ok(result) = timeout(time_left.unwrap_or(CONFIRMATION_LIMIT), confirmation).await else {
            let limit = if time_left.is_some() { self.limit } else { CONFIRMATION_LIMIT };
            return Ok(RequestOutcome::in_progress(format!("{unconfirmed} within {}: {risk}", format_duration(limit))));
        };
        result.with_context(|| format!("{request} was stored, but {risk}"))
    }

    /// Reads an election's record at the next poll.
    pub(super) async fn read_again(&self, locks: &LockClient, key: &Key) -> Result<Option<LockRecord>, Error> {
        let began = Instant::now();
        loop {
            self.until_next_poll().await;
            let result = locks.get(key).await;
            let is_transient = result.as_ref().is_err_and(|error| error.kind().is_transient());
            if !is_transient || began.elapsed() >= RETRY_READS_FOR || self.is_over() {
                return result;
            }
        }
    }
}
