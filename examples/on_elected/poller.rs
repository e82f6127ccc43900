//! A service with callbacks: only the leader is subscribed to a partner, and polls it.

use std::time::Duration;

use dynamo_elector::{Demoted, Elector, Error, Leadership, LockClient, Service, ServiceHandle, TermEnded, WorkResult};

use super::partner::Partner; // your own client

/// How long a poll may take.
const POLL_TIME: Duration = Duration::from_millis(500);

/// Campaigns in the background. Await `shutdown()` on the result before `main` returns, so that the lease is released.
pub(crate) fn start(locks: &LockClient, partner: Partner) -> Result<ServiceHandle, Error> {
    let elector = Elector::builder(locks, "poll-the-partner").build()?;
    elector.start(Poller { partner, polls: 0 })
}

/// State that outlives a term. The callbacks run in order on one task, so they need no mutex.
///
/// Load shared state, such as a cursor, again in `on_elected`, because another leader may have changed it.
struct Poller {
    partner: Partner,
    polls: u64,
}

impl Service for Poller {
    /// This process leads. An error ends the term and is logged. `Ok` does not end the term.
    async fn on_elected(&mut self, leadership: Leadership) -> WorkResult {
        println!("elected, fencing token {}", leadership.fencing_token());
        // The first `?` is for the end of the term, the second for an error of `subscribe`.
        leadership.guard(self.partner.subscribe(leadership.fencing_token())).await??;

        loop {
            // `guard` would drop a poll in progress when a deploy begins. This way the poll finishes during the drain.
            leadership.ensure(POLL_TIME)?;
            self.partner.poll(leadership.fencing_token()).await?;
            self.polls += 1;
            leadership.guard(tokio::time::sleep(Duration::from_millis(200))).await?;
        }
    }

    /// The term ends. The release waits for this callback, so undo here what `on_elected` has started.
    async fn on_demoted(&mut self, term: Demoted) {
        println!("demoted ({}), {:.1?} left to stop", term.reason, term.time_left);
        self.partner.unsubscribe(term.fencing_token).await;
    }

    /// Another process may lead by now, so only count and log here.
    async fn on_released(&mut self, term: TermEnded) {
        println!("{} after {:.1?}, {} polls so far", term.outcome.as_str(), term.held_for, self.polls);
    }
}
