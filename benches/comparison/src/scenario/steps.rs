//! Steps that several scenarios take.

use std::time::Duration;

use anyhow::Context;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::exclusion::{Hold, overlaps};
use dynamo_elector_rig::server::Log;

use crate::network::Network;
use crate::peer::{Kind, LeaseSettings, Mark, Peer, Turn};

const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a client that holds `key`.
pub(crate) async fn start_holder(
    kind: &Kind,
    network: &Network,
    settings: LeaseSettings,
    key: &str,
) -> anyhow::Result<Peer> {
    let peer = Peer::start(kind, network, settings).await?;
    peer.acquire(key, ACQUIRE_TIMEOUT).await?;
    Ok(peer)
}

/// Starts a client that waits for `key`. Returns the client, and a position in the client's event list that precedes
/// the `Acquired` event.
pub(crate) async fn start_follower(
    kind: &Kind,
    network: &Network,
    settings: LeaseSettings,
    key: &str,
) -> anyhow::Result<(Peer, Mark)> {
    let peer = Peer::start(kind, network, settings).await?;
    let mark = follow(&peer, settings, &[key.to_owned()]).await?;
    Ok((peer, mark))
}

/// Makes a client wait for `keys`. Returns a position in the client's event list that precedes the `Acquired` events.
///
/// The function returns 3.5 to 4.5 heartbeats after the client has read all keys, so that the scenario's next step
/// happens at a random phase of the client's polling.
pub(crate) async fn follow(peer: &Peer, settings: LeaseSettings, keys: &[String]) -> anyhow::Result<Mark> {
    let from = now();
    let mark = peer.mark();
    for key in keys {
        peer.send(&format!("acquire {key}"))?;
    }

    let has_read_all = || {
        let calls = peer.endpoint.calls_since(from);
        keys.iter().all(|key| calls.iter().any(|call| call.key == *key && call.answered.is_some()))
    };
    let first_reads = async {
        while !has_read_all() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    // The timeout is long because an elector does not campaign for up to a lease after a handoff.
    tokio::time::timeout(settings.lease * 3, first_reads).await?;

    tokio::time::sleep(settings.heartbeat.mul_f64(3.5 + fastrand::f64())).await;
    Ok(mark)
}

/// The times at which the table applied the two writes between which a lock changed its holder.
#[derive(Debug, PartialEq)]
pub(crate) struct Takeover {
    /// The old holder's last write: a heartbeat or the release.
    pub(crate) last_write: u64,
    /// The new holder's first write after `last_write`.
    pub(crate) first_write: u64,
}

impl Takeover {
    /// Finds the latest takeover of `key` from `holder` by `next`. Fails if there was none.
    pub(crate) fn find(network: &Network, key: &str, holder: &Peer, next: &Peer) -> anyhow::Result<Self> {
        Self::in_log(network.log(), key, holder.endpoint.client, next.endpoint.client)
            .context("no takeover was applied")
    }

    fn in_log(log: &Log, key: &str, old_client: usize, new_client: usize) -> Option<Self> {
        let writes = log.writes_applied(key);
        let last = writes.iter().rposition(|call| call.client == old_client)?;
        let first = writes[last..].iter().find(|call| call.client == new_client)?;
        Some(Self { last_write: writes[last].served?, first_write: first.served? })
    }
}

/// Fails if two workers held the lock at the same time.
pub(crate) fn ensure_exclusive(turns: &[Turn]) -> anyhow::Result<()> {
    let as_hold = |turn: &Turn| Hold { holder: turn.worker, token: None, from: turn.from, until: turn.until };
    let holds: Vec<_> = turns.iter().map(as_hold).collect();

    let overlaps = overlaps(&holds);
    anyhow::ensure!(overlaps.is_empty(), "two workers had the lock at once: {:?}", overlaps.first());
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const KEY: &str = "k";
    const OLD: usize = 1;
    const NEW: usize = 2;

    /// A log in which these clients have written to `KEY`, at the times 1, 2, 3 and so on.
    fn log_of_writes(clients: &[usize]) -> Log {
        let log = Log::default();
        for (client, at) in clients.iter().zip(1_u64..) {
            let call = log.arrived(*client, "UpdateItem", &json!({ "Key": { "key": { "S": KEY } } }), at);
            log.served(call, 200, b"{}", at);
        }
        log
    }

    #[test]
    fn succession_pairs_last_write_with_successors_first() {
        let takeover = |clients: &[usize]| Takeover::in_log(&log_of_writes(clients), KEY, OLD, NEW);

        assert_eq!(takeover(&[OLD, OLD, NEW, NEW]), Some(Takeover { last_write: 2, first_write: 3 }));
        // `in_log` ignores a write of the new holder that precedes the old holder's last write.
        assert_eq!(takeover(&[NEW, OLD, OLD, NEW, NEW]), Some(Takeover { last_write: 3, first_write: 4 }));
        assert_eq!(takeover(&[OLD, OLD]), None);
        assert_eq!(takeover(&[NEW, NEW]), None);
        assert_eq!(Takeover::in_log(&log_of_writes(&[OLD, NEW]), "another key", OLD, NEW), None);
    }
}
