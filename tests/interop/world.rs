//! The set-up that all interop tests share: a server with its tables, the peer, and this crate's clients.

use std::time::Duration;

use dynamo_elector::{FencingTokens, LeaseFormat, LockClient, LockRecord, TableOptions};
use dynamo_elector_rig::peer::Settings;
use dynamo_elector_rig::sdk;
use dynamo_elector_rig::server::{Distance, Server};
use tokio::runtime::Runtime;

use super::ours;
use super::peer::{Kind, Peer};

pub(crate) const PEER_LEASE: Duration = Duration::from_secs(2);
pub(crate) const PEER_HEARTBEAT: Duration = Duration::from_millis(500);
pub(crate) const OUR_LEASE: Duration = Duration::from_secs(3);
const OUR_HEARTBEAT: Duration = Duration::from_millis(750);
/// The interval between two reads of a waiting client.
pub(crate) const POLL: Duration = Duration::from_millis(100);

/// How the lock has passed from one client to another, according to the server's log.
pub(crate) struct Succession {
    /// When the former holder's last write has arrived, as a timestamp of [`dynamo_elector_rig::clock::now`].
    pub(crate) last_write_at: u64,
    /// The time from the former holder's last write to the successor's claim.
    pub(crate) gap: Duration,
    /// How often the successor has read the lock between those two writes.
    pub(crate) reads: usize,
}

pub(crate) struct World {
    /// The port for this crate's clients.
    our_port: Server,
    /// The peer has a port of its own, so that the server's log tells its requests apart.
    peer_port: Server,
    pub(crate) runtime: Runtime,
    pub(crate) peer_kind: Kind,
}

impl World {
    /// Starts the server and creates its tables. The environment variable `INTEROP_PEER` chooses the kind of peer.
    pub(crate) fn new() -> Self {
        let our_port = Server::start();
        let peer_port = our_port.open_port(Distance::default());
        let runtime = Runtime::new().unwrap();

        let client = sdk::client(&our_port.url());
        runtime.block_on(async {
            for name in ["locks", "journal"] {
                let table = LockClient::builder(&client, name).table().unwrap();
                table.ensure(&TableOptions::on_demand()).await.unwrap();
            }
        });
        Self { our_port, peer_port, runtime, peer_kind: Kind::from_env() }
    }

    fn settings(port: &Server, owner: &str, lease: Duration, heartbeat: Duration) -> Settings {
        Settings {
            endpoint: port.url(),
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
        Peer::start(&self.peer_kind, &Self::settings(&self.peer_port, "theirs", lease, heartbeat))
    }

    /// Starts the peer and lets it send one request. A JVM's first request can take seconds, in which a short lease
    /// would expire.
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
        Peer::start(&kind, &Self::settings(&self.our_port, owner, OUR_LEASE, OUR_HEARTBEAT))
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
        let settings = Self::settings(&self.our_port, "ours", OUR_LEASE, OUR_HEARTBEAT);
        self.runtime.block_on(ours::client(&settings, lease_format, fencing_tokens))
    }

    /// Reads the record of the lock `job`, which all tests use.
    #[track_caller]
    pub(crate) fn record(&self, locks: &LockClient) -> LockRecord {
        self.runtime.block_on(locks.get("job")).unwrap().expect("the lock has no record")
    }

    /// The first time that the lock `job` has passed between this crate's client and the peer, in either direction.
    #[track_caller]
    pub(crate) fn first_succession(&self) -> Succession {
        let log = self.our_port.log();
        let mut writes = log.writes_applied("job");
        // The server notes a write as served only after other clients can read it, so the arrivals give the order.
        writes.sort_by_key(|write| write.arrived);
        let change = writes.windows(2).find(|pair| pair[0].client != pair[1].client);
        let Some([last_write, claim]) = change else { panic!("only one client has written the lock: {writes:?}") };

        let mut reads = log.of(claim.client, last_write.served.unwrap());
        reads.retain(|call| call.key == "job" && !call.is_write() && call.arrived < claim.arrived);

        let gap = Duration::from_nanos(claim.arrived - last_write.arrived);
        Succession { last_write_at: last_write.arrived, gap, reads: reads.len() }
    }
}
