//! Logs why a candidate is waiting, so that a follower does not look stuck.

use dynamo_elector::{Elector, Role};
use futures::StreamExt;

/// Spawns a task that logs each new reason to wait. `owner` is the owner name of this process.
pub(crate) fn log_waiting(elector: &Elector, owner: &str) {
    let name = elector.name().to_owned();
    let owner = owner.to_owned();
    let mut statuses = elector.status().into_stream();

    tokio::spawn(async move {
        let mut logged = None;
        while let Some(status) = statuses.next().await {
            let reason = if status.role != Role::Follower {
                None
            } else if let Some(leader) = &status.leader
                && leader.owner != owner
            {
                // The leader's name is escaped and truncated, because another client has written it.
                Some(format!("{:.200} leads", crate::output::escape(&leader.owner)))
            } else if status.election_pause.is_some() {
                Some("the election is paused".to_owned())
            } else {
                None
            };

            if reason != logged
                && let Some(reason) = &reason
            {
                tracing::info!(%name, "waiting: {reason}");
            }
            logged = reason;
        }
    });
}
