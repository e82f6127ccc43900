//! Logs for whom a candidate waits, so that it does not look stuck.

use dynamo_elector::{Elector, Role};
use futures::StreamExt;

/// Starts the task that logs each new reason to wait. `owner` is this process.
pub(crate) fn log_waiting(elector: &Elector, owner: &str) {
    let (name, owner) = (elector.name().to_owned(), owner.to_owned());
    let mut statuses = elector.status().into_stream();
    tokio::spawn(async move {
        let mut logged = None;
        while let Some(status) = statuses.next().await {
            let reason = match &status.leader {
                _ if status.role != Role::Follower => None,
                // The name is another client's text.
                Some(leader) if leader.owner != owner => {
                    Some(format!("{:.200} leads", crate::output::escape(&leader.owner)))
                }
                _ => status.election_pause.as_ref().map(|_| "the election is paused".to_owned()),
            };
            if let Some(reason) = reason.as_ref().filter(|_| reason != logged) {
                tracing::info!(%name, "waiting: {reason}");
            }
            logged = reason;
        }
    });
}
