//! The set-up that all interop tests share: a server with its tables, the peer, and this crate's clients.

use std::time::Duration;

use dynamo_elector::{FencingTokens, LeaseFormat, LockClient, LockRecord, TableOptions};
use dynamo_elector_rig::peer::Settings;
use dynamo_elector_rig::sdk;
use dynamo_elector_rig::server::Server;
use tokio::runtime::Runtime;

use super::ours;
use super::peer::{Kind, Peer};

pub(crate) const PEER_LEASE: Duration = Duration::from_secs(2);
pub(crate) const PEER_HEARTBEAT: Duration = Duration::from_millis(500);
pub(crate) const OUR_LEASE: Duration = Duration::from_secs(3);
pub(crate) const OUR_HEARTBEAT: Duration = Duration::from_millis(750);
/// The interval between two reads of a waiting client.
pub(crate) const POLL: Duration = Duration::from_millis(100);

pub(crate) struct World {
    server: Server,
    pub(crate) runtime: Runtime,
    pub(crate) peer_kind: Kind,
}

impl World {
    /// Starts the server and creates its tables. The environment variable `INTEROP_PEER` chooses the kind of peer.
    pub(crate) fn new() -> Self {
        let server = Server::start();
        let runtime = Runtime::new().unwrap();

        let client = sdk::client(&server.url());
        runtime.block_on(async {
            for name in ["locks", "journal"] {
                let table = LockClient::builder(&client, name).table().unwrap();
                table.ensure(&TableOptions::on_demand()).await.unwrap();
            }
        });
        Self { server, runtime, peer_kind: Kind::from_env() }
    }

    fn settings(&self, owner: &str, lease: Duration, heartbeat: Duration) -> Settings {
        Settings {
            endpoint: self.server.url(),
            table: "locks".into(),
            owner: owner.into(),
            lease,
            heartbeat,
            poll: Some(POLL),
            attempt_timeout: None,
            check_interval: Settings::CHECK_INTERVAL,
        }
    }

    /// Starts the peer, whose owner name is `theirs`. The peer has sent no request yet.
    pub(crate) fn cold_peer(&self, lease: Duration, heartbeat: Duration) -> Peer {
        Peer::start(&self.peer_kind, &self.settings("theirs", lease, heartbeat))
    }

    /// Starts the peer and lets it send one request. A JVM's first request can take seconds, which must not count
    /// towards the times that a scenario checks.
    fn warm_peer(&self, heartbeat: Duration) -> Peer {
        let mut peer = self.cold_peer(PEER_LEASE, heartbeat);
        assert_eq!(peer.ask("get unused"), "absent");
        peer
    }

    pub(crate) fn peer(&self) -> Peer {
        self.warm_peer(PEER_HEARTBEAT)
    }

    pub(crate) fn peer_without_heartbeats(&self) -> Peer {
        self.warm_peer(Duration::ZERO)
    }

    /// Starts a client of this crate in a process of its own, so that a test can kill the client.
    pub(crate) fn our_process(&self, owner: &str, fencing_tokens: FencingTokens) -> Peer {
        let kind = Kind::Ours { lease_format: self.peer_kind.lease_format(), fencing_tokens };
        Peer::start(&kind, &self.settings(owner, OUR_LEASE, OUR_HEARTBEAT))
    }

    /// A client of this crate with the owner name `ours`, which writes leases in the peer's format.
    pub(crate) fn our_client(&self, fencing_tokens: FencingTokens) -> LockClient {
        self.our_client_with_format(self.peer_kind.lease_format(), fencing_tokens)
    }

    pub(crate) fn our_client_with_format(
        &self,
        lease_format: LeaseFormat,
        fencing_tokens: FencingTokens,
    ) -> LockClient {
        let settings = self.settings("ours", OUR_LEASE, OUR_HEARTBEAT);
        self.runtime.block_on(ours::client(&settings, lease_format, fencing_tokens))
    }

    /// Reads the record of the lock `job`, which all tests use.
    #[track_caller]
    pub(crate) fn record(&self, locks: &LockClient) -> LockRecord {
        self.runtime.block_on(locks.get("job")).unwrap().expect("the lock has no record")
    }
}
