//! Scenarios for every other client. The leases are short: 2 s for the other client, 3 s for this crate's.

use std::time::{Duration, Instant};

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{
    Elector, ErrorKind, FencingTokens, Handoff, Key, Leadership, LeaseFormat, LockClient, LockRecord, Service,
    WorkResult,
};
use dynamo_elector_rig::clock::instant;
use dynamo_elector_rig::peer::Settings;
use dynamo_elector_rig::sdk;
use dynamo_elector_rig::server::Server;
use tokio::runtime::Runtime;

use super::ours;
use super::peer::{Kind, Peer};

const PEER_LEASE: Duration = Duration::from_secs(2);
const OUR_LEASE: Duration = Duration::from_secs(3);
const REFRESH: Duration = Duration::from_millis(100);
/// How much a busy machine may add to any duration.
const SLACK: Duration = Duration::from_millis(900);
/// `aGVsbG8=` is `hello`.
const HELLO: &str = "aGVsbG8=";

/// A table, a kind of peer, and this crate's clients.
pub(super) struct World {
    server: Server,
    runtime: Runtime,
    kind: Kind,
}

impl World {
    pub(super) fn new(kind: &Kind) -> Self {
        let (server, runtime) = (Server::start(), Runtime::new().unwrap());
        let client = sdk::client(&server.url());
        runtime.block_on(async {
            for table in ["locks", "journal"] {
                let table = LockClient::builder(&client, table).table().unwrap();
                table.ensure(&dynamo_elector::TableOptions::on_demand()).await.unwrap();
            }
        });
        Self { server, runtime, kind: kind.clone() }
    }

    pub(super) fn settings(&self, owner: &str, lease: Duration, heartbeat: Duration) -> Settings {
        Settings {
            endpoint: self.server.url(),
            table: "locks".into(),
            owner: owner.into(),
            lease,
            heartbeat,
            poll: Some(REFRESH),
            attempt_timeout: None,
            check_interval: Settings::CHECK_INTERVAL,
        }
    }

    fn peer(&self) -> Peer {
        self.peer_with_heartbeat(PEER_LEASE / 4)
    }

    fn peer_with_heartbeat(&self, heartbeat: Duration) -> Peer {
        let mut peer = Peer::start(&self.kind, &self.settings("theirs", PEER_LEASE, heartbeat), &[]);
        // A JVM's first request can take seconds, which must not count towards the times that the scenarios check.
        assert_eq!(peer.ask("get unused"), "absent");
        peer
    }

    fn text(&self) -> LeaseFormat {
        if self.kind.writes_millis() { LeaseFormat::Milliseconds } else { LeaseFormat::GoDuration }
    }

    fn ours(&self) -> LockClient {
        self.client(self.text(), FencingTokens::LockRecord)
    }

    fn client(&self, text: LeaseFormat, fencing: FencingTokens) -> LockClient {
        self.runtime.block_on(ours::client(&self.settings("ours", OUR_LEASE, OUR_LEASE / 4), text, fencing))
    }

    /// An elector of this crate that leads.
    fn leader(&self, locks: &LockClient) -> Elector {
        self.runtime.block_on(async {
            let elector = Elector::builder(locks, "job").build().unwrap();
            drop(elector.start(Idle).unwrap());
            tokio::time::timeout(OUR_LEASE, elector.wait_for_leadership()).await.unwrap().unwrap();
            elector
        })
    }

    fn get(&self, locks: &LockClient) -> LockRecord {
        self.runtime.block_on(locks.get("job")).unwrap().expect("a record")
    }
}

fn is_blue(record: &LockRecord) -> bool {
    record.attributes().get("team") == Some(&AttributeValue::S("blue".into()))
}

#[track_caller]
fn assert_within(start: Instant, min: Duration, max: Duration) {
    let took = start.elapsed();
    assert!(took + SLACK / 3 >= min && took <= max + SLACK, "{took:?} is not between {min:?} and {max:?}");
}

/// The lock is read, waited for, and acquired after its release. The format of the lease follows the record, not this
/// client's setting.
pub(super) fn peer_lock_is_acquired_after_its_release(kind: &Kind) {
    let world = World::new(kind);
    let wrong = if kind.writes_millis() { LeaseFormat::GoDuration } else { LeaseFormat::Milliseconds };
    let locks = world.client(wrong, FencingTokens::LockRecord);
    let mut peer = world.peer();
    assert_eq!(peer.ask(&format!("acquire job 0 {HELLO} team=blue")), "acquired");
    for _ in 0..3 {
        let record = world.get(&locks);
        assert_eq!((record.owner(), record.lease(), record.data()), ("theirs", PEER_LEASE, Some(&b"hello"[..])));
        assert!(is_blue(&record) && !record.is_released(), "{record:?}");
        assert!(!record.is_expired(), "a live holder's lock never counts as expired");
        assert_eq!(record.fencing_token(), None);
        std::thread::sleep(PEER_LEASE / 2);
    }
    world.runtime.block_on(async {
        assert!(locks.try_acquire("job").await.unwrap().is_none());
        let waiting = tokio::spawn({
            let locks = locks.clone();
            async move { locks.acquire("job").wait_up_to(Duration::from_secs(20)).await }
        });
        tokio::time::sleep(PEER_LEASE + PEER_LEASE / 2).await;
        assert!(!waiting.is_finished(), "the peer's heartbeats must be noticed");
        let released = instant();
        assert_eq!(peer.ask("release job keep"), "released");
        let lock = waiting.await.unwrap().unwrap();
        assert_within(released, Duration::ZERO, REFRESH);
        assert_eq!(lock.data().as_deref(), Some(&b"hello"[..]));
    });
    let record = world.get(&locks);
    assert_eq!(
        (record.owner(), record.lease_format()),
        ("ours", world.text()),
        "the format of the record must be kept"
    );
    assert!(is_blue(&record));
}

pub(super) fn peer_acquires_our_lock_after_release(kind: &Kind) {
    let world = World::new(kind);
    let locks = world.ours();
    let lock = world.runtime.block_on(async { locks.acquire("job").data("hello").await }).unwrap();
    let mut peer = world.peer();
    let record = peer.ask("get job");
    assert!(record.starts_with("record ours 3000 0 ") && record.ends_with(HELLO), "{record}");
    assert_eq!(peer.ask("try job"), "refused");
    peer.send("acquire job 20000 - -");
    assert_eq!(peer.line(OUR_LEASE * 2), None, "the peer must notice our heartbeats");
    let released = instant();
    world.runtime.block_on(async { lock.release().await }).unwrap();
    assert_eq!(peer.answer(), "acquired");
    assert_within(released, Duration::ZERO, REFRESH);
    assert_eq!(world.get(&locks).owner(), "theirs");
}

pub(super) fn dead_peers_lock_is_taken_over(kind: &Kind) {
    let world = World::new(kind);
    let locks = world.ours();
    let mut peer = world.peer();
    assert_eq!(peer.ask(&format!("acquire job 0 {HELLO} team=blue")), "acquired");
    world.runtime.block_on(async {
        let waiting = tokio::spawn(async move { locks.acquire("job").await });
        tokio::time::sleep(PEER_LEASE).await;
        peer.kill();
        let died = instant();
        let lock = waiting.await.unwrap().unwrap();
        // The wait is a quarter longer than the peer's lease, because such a client keeps no margin itself. The last
        // heartbeat is up to one interval old.
        assert_within(died, PEER_LEASE * 5 / 4 - PEER_LEASE / 4, PEER_LEASE * 5 / 4 + REFRESH);
        assert_eq!(lock.data().as_deref(), Some(&b"hello"[..]), "the data is kept");
        assert!(lock.attributes().contains_key("team"));
    });
}

/// R12: tries that do not wait also notice the expiry.
pub(super) fn repeated_tries_take_over_dead_peers_lock(kind: &Kind) {
    try_takes_over(kind, PEER_LEASE, Duration::from_millis(500));
}

pub(super) fn try_takes_over(kind: &Kind, lease: Duration, every: Duration) {
    let world = World::new(kind);
    let locks = world.ours();
    let mut peer = Peer::start(kind, &world.settings("theirs", lease, lease / 4), &[]);
    assert_eq!(peer.ask("acquire job 0 - -"), "acquired");
    world.runtime.block_on(async {
        assert!(locks.try_acquire("job").await.unwrap().is_none());
        // Waits for a heartbeat. The peer is killed right after it, so it is the last one.
        let version = |record: Option<LockRecord>| record.expect("a record").version().to_owned();
        let first = version(locks.get("job").await.unwrap());
        let last_heartbeat = loop {
            tokio::time::sleep(Duration::from_millis(20)).await;
            if version(locks.get("job").await.unwrap()) != first {
                break instant();
            }
        };
        peer.kill();
        while locks.try_acquire("job").await.unwrap().is_none() {
            assert!(last_heartbeat.elapsed() < lease * 3, "the lock must be taken over");
            tokio::time::sleep(every).await;
        }
        assert_within(last_heartbeat, lease * 5 / 4, lease * 5 / 4 + every);
    });
}

/// Whether the peer's own try ever takes over a dead lock if it is called repeatedly.
pub(super) fn own_try_takes_over(kind: &Kind) -> bool {
    let world = World::new(kind);
    let (mut dead, mut peer) = (world.peer(), world.peer());
    assert_eq!(dead.ask("acquire job 0 - -"), "acquired");
    dead.kill();
    let died = instant();
    while died.elapsed() < PEER_LEASE * 4 {
        if peer.ask("try job") == "acquired" {
            println!("{} took it over {:?} after its holder died", peer.name, died.elapsed());
            return true;
        }
        std::thread::sleep(PEER_LEASE / 4);
    }
    false
}

pub(super) fn peer_takes_over_our_dead_lock(kind: &Kind) {
    let world = World::new(kind);
    let text = if kind.writes_millis() { "java" } else { "go" };
    let mut ours = Peer::start(&Kind::Ours, &world.settings("ours", OUR_LEASE, OUR_LEASE / 4), &[("PEER_TEXT", text)]);
    assert_eq!(ours.ask(&format!("acquire job 0 {HELLO} team=blue")), "acquired");
    let mut peer = world.peer();
    peer.send("acquire job 20000 - -");
    assert_eq!(peer.line(OUR_LEASE), None);
    ours.kill();
    let died = instant();
    assert_eq!(peer.answer(), "acquired");
    assert_within(died, OUR_LEASE - OUR_LEASE / 4, OUR_LEASE + REFRESH * 2);
    let record = world.get(&world.ours());
    assert_eq!((record.owner(), record.data()), ("theirs", Some(&b"hello"[..])), "the data is kept");
    assert_eq!(is_blue(&record), kind.keeps_attributes());
}

/// These clients can release a lock by deleting its record. The Java client does so by default.
pub(super) fn record_deleted_by_peer_is_free_immediately(kind: &Kind) {
    let world = World::new(kind);
    let locks = world.ours();
    let mut peer = world.peer();
    assert_eq!(peer.ask("acquire job 0 - -"), "acquired");
    world.runtime.block_on(async {
        let waiting = tokio::spawn(async move { locks.acquire("job").await });
        tokio::time::sleep(PEER_LEASE / 2).await;
        assert_eq!(peer.ask("release job delete"), "released");
        let released = instant();
        assert!(waiting.await.unwrap().unwrap().is_valid());
        assert_within(released, Duration::ZERO, REFRESH);
    });
}

struct Idle;

impl Service for Idle {
    async fn on_elected(&mut self, _: Leadership) -> WorkResult {
        Ok(())
    }
}

/// An election whose lock another client also wants. The peer ignores the leader's announcement, and its own record
/// must not contain one for this crate's followers.
pub(super) fn announced_handoff_does_not_affect_peer(kind: &Kind) {
    let world = World::new(kind);
    let locks = world.client(world.text(), FencingTokens::FenceRecord);
    let mut peer = world.peer();
    let elector = world.leader(&locks);
    peer.send("acquire job 20000 - -");
    assert_eq!(peer.line(OUR_LEASE), None, "the peer must notice our heartbeats");
    let handed_off = world.runtime.spawn({
        let elector = elector.clone();
        async move { elector.hand_off().await }
    });
    let announced = instant();
    while world.get(&locks).ending().is_none() {
        assert!(announced.elapsed() < SLACK, "the end is not announced");
        std::thread::sleep(Duration::from_millis(5));
    }
    while elector.status().latest().is_leader() {
        assert_eq!(peer.line(Duration::from_millis(5)), None, "the peer must ignore the announcement");
    }
    assert!(announced.elapsed() > REFRESH);
    let released = instant();
    assert_eq!(peer.answer(), "acquired");
    assert_within(released, Duration::ZERO, REFRESH);
    assert!(world.runtime.block_on(handed_off).is_ok());

    for _ in 0..3 {
        let record = world.get(&locks);
        assert_eq!(
            (record.owner(), record.ending(), record.heartbeat()),
            ("theirs", None, None),
            "the peer's record has no announcement"
        );
        std::thread::sleep(PEER_LEASE / 2);
    }
    assert!(!elector.status().latest().is_leader());
    assert_eq!(peer.ask("release job keep"), "released");
    world.runtime.block_on(async {
        tokio::time::timeout(OUR_LEASE, elector.wait_for_leadership()).await.unwrap().unwrap();
        elector.shutdown().await;
    });
}

pub(super) fn peer_notices_takeover(kind: &Kind) {
    let world = World::new(kind);
    let locks = world.ours();
    let mut without_heartbeats = world.peer_with_heartbeat(Duration::ZERO);
    assert_eq!(without_heartbeats.ask("acquire job 0 - -"), "acquired");
    let lock = world.runtime.block_on(async { locks.acquire("job").await }).unwrap();
    assert_eq!(
        without_heartbeats.ask("believes job"),
        "no",
        "the takeover must wait until the peer's lock has expired"
    );
    // The client may refuse by itself, or after a request to the table.
    let late = without_heartbeats.ask("beat job -");
    assert!(late == "lost" || late.starts_with("error"), "{late}");
    assert_eq!(without_heartbeats.ask("release job keep"), "lost");
    std::thread::sleep(OUR_LEASE);
    assert!(lock.is_valid(), "the peer must not affect the new holder");
}

pub(super) fn operator_can_force_release_peers_lock(kind: &Kind) {
    let world = World::new(kind);
    let locks = world.ours();
    let mut peer = world.peer_with_heartbeat(Duration::ZERO);
    assert_eq!(peer.ask("acquire job 0 - -"), "acquired");
    assert_eq!(peer.ask("beat job -"), "ok");
    world.runtime.block_on(async {
        let record = locks.force_release("job").await.unwrap().expect("a record");
        assert!(record.is_released() && record.owner() == "theirs", "{record:?}");
        assert_eq!(peer.ask("beat job -"), "lost", "the peer's next heartbeat must be refused");
        assert!(locks.try_acquire("job").await.unwrap().is_some(), "the lock is free at once");
    });
}

pub(super) fn data_and_attributes_survive_in_both_directions(kind: &Kind) {
    let world = World::new(kind);
    let locks = world.ours();
    let mut peer = world.peer();
    assert_eq!(peer.ask(&format!("acquire job 0 {HELLO} team=blue")), "acquired");
    assert_eq!(peer.ask("release job keep"), "released");
    world.runtime.block_on(async {
        let region = AttributeValue::S("eu".into());
        let lock = locks.acquire("job").attribute("region", region).await.unwrap();
        assert_eq!(lock.data().as_deref(), Some(&b"hello"[..]));
        lock.release().await.unwrap();
    });
    let record = world.get(&locks);
    assert!(is_blue(&record) && record.attributes().len() == 2, "{:?}", record.attributes());
    assert_eq!(peer.ask("acquire job 0 - -"), "acquired");
    assert_eq!(peer.ask("beat job d29ybGQ="), "ok");
    let record = world.get(&locks);
    assert_eq!(record.data(), Some(&b"world"[..]));
    let kept = if kind.keeps_attributes() { 2 } else { 0 };
    assert_eq!(record.attributes().len(), kept, "{:?}", record.attributes());
    assert_eq!(peer.ask("beat job delete"), "ok");
    assert_eq!(peer.ask("release job keep"), "released");
    let lock = world.runtime.block_on(async { locks.acquire("job").await }).unwrap();
    assert_eq!((lock.data(), lock.attributes().len()), (None, kept));
}

/// Each of this crate's terms uses a new client without observations.
pub(super) fn tokens_increase_across_peers_terms(kind: &Kind) {
    let world = World::new(kind);
    let mut peer = world.peer();
    let term = |fencing| {
        let locks = world.client(world.text(), fencing);
        world.runtime.block_on(async {
            let lock = locks.acquire("job").await.unwrap();
            let token = lock.fencing_token();
            lock.release().await.unwrap();
            token
        })
    };
    let mut last = 0;
    let mut assert_increases = |token: u64| {
        assert!(token > last, "{token} after {last}");
        last = token;
    };
    for _ in 0..2 {
        assert_eq!(peer.ask("acquire job 0 - -"), "acquired");
        assert_eq!(peer.ask("beat job -"), "ok");
        assert_eq!(peer.ask("release job keep"), "released");
        assert_increases(term(FencingTokens::FenceRecord).unwrap());
    }
    assert_eq!(peer.ask("acquire job 0 - -"), "acquired");
    assert_eq!(peer.ask("release job delete"), "released");
    assert_increases(term(FencingTokens::FenceRecord).unwrap());

    // The peer reads the record. After three terms of this crate it writes back the attributes that it has read.
    let locks = world.client(world.text(), FencingTokens::FenceRecord);
    world.runtime.block_on(async {
        let mut lock = locks.acquire("job").await.unwrap();
        peer.send("acquire job 20000 - -");
        tokio::time::sleep(REFRESH * 5).await;
        for _ in 0..2 {
            assert_increases(lock.fencing_token().unwrap());
            lock.release().await.unwrap();
            match locks.try_acquire("job").await.unwrap() {
                Some(next) => lock = next,
                None => return,
            }
            tokio::time::sleep(REFRESH * 5).await;
        }
        assert_increases(lock.fencing_token().unwrap());
        lock.release().await.unwrap();
    });
    assert_eq!(peer.answer(), "acquired");
    assert_eq!(peer.ask("release job keep"), "released");
    assert_increases(term(FencingTokens::FenceRecord).unwrap());

    assert_eq!(peer.ask("acquire job 0 - -"), "acquired");
    assert_eq!(peer.ask("release job keep"), "released");
    assert_eq!(
        term(FencingTokens::LockRecord).unwrap_err().kind(),
        ErrorKind::FencingUnavailable,
        "an old token must not be used again"
    );
    let listed = world.runtime.block_on(async {
        use futures::TryStreamExt;
        world.client_of_listing().await.list().try_collect::<Vec<_>>().await.unwrap()
    });
    let keys: Vec<&Key> = listed.iter().map(LockRecord::key).collect();
    assert_eq!(keys, [&Key::from("job")], "fence records are not listed as locks");
}

impl World {
    async fn client_of_listing(&self) -> LockClient {
        ours::client(&self.settings("ours", OUR_LEASE, OUR_LEASE / 4), self.text(), FencingTokens::LockRecord).await
    }
}

/// The peer ignores what operators write into the record, and its lock stays intact.
pub(super) fn instructions_do_not_affect_peer(kind: &Kind) {
    let world = World::new(kind);
    let locks = world.client(world.text(), FencingTokens::FenceRecord);
    let mut peer = world.peer();
    let operator = locks.operator("alice").wait(OUR_LEASE);
    let elector = world.leader(&locks);
    peer.send("acquire job 20000 - -");
    assert_eq!(peer.line(REFRESH), None, "we lead");
    match world.runtime.block_on(operator.hand_off("job")).unwrap() {
        Handoff::Done(record) => assert_eq!((record.owner(), peer.answer().as_str()), ("theirs", "acquired")),
        other => panic!("{other:?}"),
    }
    let refused = world.runtime.block_on(operator.hand_off("job")).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Refused, "it hears nothing: {refused}");
    let paused = world.runtime.block_on(operator.pause("job")).unwrap();
    assert!(paused.pause().is_some() && paused.owner() == "theirs", "{paused:?}");
    std::thread::sleep(PEER_LEASE * 2);
    let held = world.get(&locks);
    assert!(held.owner() == "theirs" && !held.is_released(), "its heartbeats go on: {held:?}");
    assert_eq!(peer.ask("believes job"), "yes");

    assert_eq!(peer.ask("release job keep"), "released");
    std::thread::sleep(OUR_LEASE);
    assert!(!elector.status().latest().is_leader(), "the pause has outlasted the release");
    world.runtime.block_on(async {
        operator.resume("job").await.unwrap();
        tokio::time::timeout(OUR_LEASE, elector.wait_for_leadership()).await.unwrap().unwrap();
        elector.shutdown().await;
    });
}
