//! Scenarios that every peer must pass. `PROTOCOL.md` describes the commands that the tests send to the peer.

use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{
    Elector, Error, ErrorKind, FencingTokens, Handoff, Key, Leadership, LeaseFormat, Lock, LockClient, LockRecord,
    Service, WorkResult,
};
use dynamo_elector_rig::checks::{assert_acquired, assert_busy, assert_does_not_lead, assert_in_range, assert_valid};
use dynamo_elector_rig::clock::{instant, now};
use futures::TryStreamExt;
use tokio::time::{sleep, timeout};

use super::peer::Peer;
use super::world::{OUR_LEASE, PEER_LEASE, POLL, World};

/// How much longer than expected a busy machine may make a measured time.
const SLACK: Duration = Duration::from_millis(900);

const HELLO: &[u8] = b"hello";
const HELLO_BASE64: &str = "aGVsbG8=";
const WORLD_BASE64: &str = "d29ybGQ=";

/// Acquires the free lock without data and attributes.
const ACQUIRE: &str = "acquire job 0 - -";
/// Acquires the free lock with the data `hello` and the attribute `team`.
const ACQUIRE_WITH_DATA: &str = "acquire job 0 aGVsbG8= team=blue";
/// Waits up to 20 s for the lock.
const WAIT_FOR_LOCK: &str = "acquire job 20000 - -";
const RELEASE: &str = "release job keep";

/// The value of the attribute that [`ACQUIRE_WITH_DATA`] sets.
fn team(record: &LockRecord) -> Option<&str> {
    record.attributes().get("team").map(|value| value.as_s().unwrap().as_str())
}

/// Checks that this crate's client has waited for `wait` after the peer's last write, and has then claimed the lock
/// within one `poll` and the slack.
#[track_caller]
fn assert_our_client_waited(world: &World, wait: Duration, poll: Duration) {
    let gap = world.first_succession().gap;
    assert_in_range("the time from the peer's last write to the claim", gap, wait..=wait + poll + SLACK);
}

/// Checks that this crate's client has sent its release soon after the timestamp `given_up_at`, and that the peer has
/// then claimed the lock at once. The peer's reads are counted instead of its time, because a JVM on a busy machine can
/// need more than a second for its first write.
#[track_caller]
fn assert_peer_noticed_release(world: &World, given_up_at: u64) {
    let succession = world.first_succession();
    let delay = Duration::from_nanos(succession.last_write_at.saturating_sub(given_up_at));
    assert_in_range("the time until the release", delay, ..=SLACK);

    // A peer may confirm the release with a second read.
    assert_in_range("the peer's reads between the release and its claim", succession.reads, ..=2);
}

/// How long this crate's client waits before it takes over the peer's lock. The client adds a quarter to the lease,
/// because a third-party holder keeps no safety margin.
fn takeover_wait(peer_lease: Duration) -> Duration {
    peer_lease * 5 / 4
}

/// This crate's client reads the peer's lock, waits for it, and acquires it after the release. The client keeps the
/// `LeaseFormat` that the peer has written, although the client is configured with a different format.
#[test]
fn peer_lock_is_acquired_after_its_release() {
    let world = World::new();
    let other_format = if world.peer_kind.is_like_java() { LeaseFormat::GoDuration } else { LeaseFormat::Milliseconds };
    let locks = world.our_client_with_format(other_format, FencingTokens::LockRecord);
    let mut peer = world.peer();
    assert_eq!(peer.ask(ACQUIRE_WITH_DATA), "acquired");

    for _ in 0..3 {
        let record = world.record(&locks);
        assert_eq!(record.owner(), "theirs");
        assert_eq!(record.lease(), PEER_LEASE);
        assert_eq!(record.data(), Some(HELLO));
        assert_eq!(team(&record), Some("blue"));
        assert_eq!(record.fencing_token(), None);
        assert!(!record.is_released(), "{record:?}");
        assert!(!record.is_expired(), "a live holder's lock never counts as expired: {record:?}");
        std::thread::sleep(PEER_LEASE / 2);
    }

    world.runtime.block_on(async {
        assert_busy(locks.try_acquire("job").await);
        let waiting = tokio::spawn({
            let locks = locks.clone();
            async move { locks.acquire("job").wait_up_to(Duration::from_secs(20)).await }
        });
        sleep(PEER_LEASE * 3 / 2).await;
        assert!(!waiting.is_finished(), "the waiting client must notice the peer's heartbeats");

        assert_eq!(peer.ask(RELEASE), "released");
        let lock = waiting.await.unwrap().unwrap();
        assert_our_client_waited(&world, Duration::ZERO, POLL);
        assert_eq!(lock.data().as_deref(), Some(HELLO));
    });

    let record = world.record(&locks);
    assert_eq!(record.owner(), "ours");
    assert_eq!(record.lease_format(), world.peer_kind.lease_format(), "the format of the record must be kept");
    assert_eq!(team(&record), Some("blue"));
}

#[test]
fn peer_acquires_our_lock_after_release() {
    let world = World::new();
    let locks = world.our_client(FencingTokens::LockRecord);
    let lock = world.runtime.block_on(async { locks.acquire("job").data("hello").await }).unwrap();
    let mut peer = world.peer();

    // The test ignores whether the peer calls the lock expired, because dynamolock says so of every foreign lock.
    let record = peer.ask("get job");
    assert!(record.starts_with("record ours 3000 0 "), "{record}");
    assert!(record.ends_with(HELLO_BASE64), "{record}");
    assert_eq!(peer.ask("try job"), "refused");
    peer.send(WAIT_FOR_LOCK);
    assert_eq!(peer.line_within(OUR_LEASE * 2), None, "the peer must notice our heartbeats");

    let given_up_at = now();
    world.runtime.block_on(async { lock.release().await }).unwrap();

    assert_eq!(peer.response(), "acquired");
    assert_peer_noticed_release(&world, given_up_at);
    assert_eq!(world.record(&locks).owner(), "theirs");
}

#[test]
fn dead_peers_lock_is_taken_over() {
    let world = World::new();
    let locks = world.our_client(FencingTokens::LockRecord);
    let mut peer = world.peer();
    assert_eq!(peer.ask(ACQUIRE_WITH_DATA), "acquired");

    world.runtime.block_on(async {
        let waiting = tokio::spawn(async move { locks.acquire("job").await });
        sleep(PEER_LEASE).await;

        peer.kill();
        let lock = waiting.await.unwrap().unwrap();

        assert_our_client_waited(&world, takeover_wait(PEER_LEASE), POLL);
        assert_eq!(lock.data().as_deref(), Some(HELLO), "the takeover must keep the data");
        assert!(lock.attributes().contains_key("team"), "{:?}", lock.attributes());
    });
}

/// Repeated calls of `try_acquire` notice that the lease has expired, although no single call waits (R12).
#[test]
fn repeated_tries_take_over_dead_peers_lock() {
    let try_interval = Duration::from_millis(500);
    check_that_tries_take_over(PEER_LEASE, try_interval);
}

#[test]
fn tries_take_over_lock_with_long_lease() {
    let lease_in_dynamolocks_readme = Duration::from_secs(20);
    let try_interval = Duration::from_secs(1);
    check_that_tries_take_over(lease_in_dynamolocks_readme, try_interval);
}

fn check_that_tries_take_over(peer_lease: Duration, try_interval: Duration) {
    let world = World::new();
    let locks = world.our_client(FencingTokens::LockRecord);
    let mut peer = world.cold_peer(peer_lease, peer_lease / 4);
    assert_eq!(peer.ask(ACQUIRE), "acquired");

    world.runtime.block_on(async {
        assert_busy(locks.try_acquire("job").await);
        wait_for_heartbeat(&locks).await;
        let last_heartbeat_at = instant();
        peer.kill();

        while locks.try_acquire("job").await.unwrap().is_none() {
            assert_in_range("the time without a takeover", last_heartbeat_at.elapsed(), ..peer_lease * 3);
            sleep(try_interval).await;
        }

        assert_our_client_waited(&world, takeover_wait(peer_lease), try_interval);
    });
}

async fn wait_for_heartbeat(locks: &LockClient) {
    let first = locks.get("job").await.unwrap().unwrap();
    loop {
        sleep(Duration::from_millis(20)).await;
        let latest = locks.get("job").await.unwrap().unwrap();
        if latest.version() != first.version() {
            return;
        }
    }
}

/// Repeated non-blocking attempts of the Java client take over a dead holder's lock. Those of dynamolock never do,
/// because dynamolock does not remember between calls what it has read.
#[test]
fn own_try_takes_over_only_in_java() {
    let world = World::new();
    let mut holder = world.peer();
    let mut peer = world.peer();
    assert_eq!(holder.ask(ACQUIRE), "acquired");

    holder.kill();
    let killed_at = instant();
    let mut has_taken_over = false;
    while killed_at.elapsed() < PEER_LEASE * 4 {
        has_taken_over = peer.ask("try job") == "acquired";
        if has_taken_over {
            println!("{} took the lock over {:?} after its holder died", peer.name, killed_at.elapsed());
            break;
        }
        std::thread::sleep(PEER_LEASE / 4);
    }

    assert_eq!(has_taken_over, world.peer_kind.is_like_java());
}

#[test]
fn peer_takes_over_our_dead_lock() {
    let world = World::new();
    let mut ours = world.our_process("ours", FencingTokens::LockRecord);
    assert_eq!(ours.ask(ACQUIRE_WITH_DATA), "acquired");
    let mut peer = world.peer();
    peer.send(WAIT_FOR_LOCK);
    assert_eq!(peer.line_within(OUR_LEASE), None, "the peer must wait while the holder lives");

    ours.kill();

    assert_eq!(peer.response(), "acquired");
    let takeover = world.first_succession();
    assert_in_range("the time from the last heartbeat to the takeover", takeover.gap, OUR_LEASE..);
    // A peer may add a quarter to the lease, as this crate does, and a slow peer sends fewer reads. One further read
    // finds the last heartbeat, and one finds the lease expired.
    let polls = usize::try_from(takeover_wait(OUR_LEASE).as_millis() / POLL.as_millis()).unwrap();
    assert_in_range("the peer's reads before the takeover", takeover.reads, ..=polls + 2);

    let record = world.record(&world.our_client(FencingTokens::LockRecord));
    assert_eq!(record.owner(), "theirs");
    assert_eq!(record.data(), Some(HELLO), "the takeover must keep the data");
    let expected_team = if world.peer_kind.keeps_attributes() { Some("blue") } else { None };
    assert_eq!(team(&record), expected_team);
}

/// The peers can release a lock by deleting its record. The Java client does so by default.
#[test]
fn record_deleted_by_peer_is_free_immediately() {
    let world = World::new();
    let locks = world.our_client(FencingTokens::LockRecord);
    let mut peer = world.peer();
    assert_eq!(peer.ask(ACQUIRE), "acquired");

    world.runtime.block_on(async {
        let waiting = tokio::spawn(async move { locks.acquire("job").await });
        sleep(PEER_LEASE / 2).await;

        assert_eq!(peer.ask("release job delete"), "released");

        assert_valid(&waiting.await.unwrap().unwrap());
        assert_our_client_waited(&world, Duration::ZERO, POLL);
    });
}

struct IdleService;

impl Service for IdleService {
    async fn on_elected(&mut self, _: Leadership) -> WorkResult {
        Ok(())
    }
}

/// Starts an elector of this crate for the lock `job`, and waits until the elector leads.
async fn start_leader(locks: &LockClient) -> Elector {
    let elector = Elector::builder(locks, "job").build().unwrap();
    drop(elector.start(IdleService).unwrap());
    wait_until_leading(&elector).await;
    elector
}

async fn wait_until_leading(elector: &Elector) {
    let elected = timeout(OUR_LEASE, elector.wait_for_leadership()).await;
    elected.expect("the elector must lead within one lease").unwrap();
}

/// The peer waits for the lock while the leader announces a handoff in the lock's record. The peer must ignore that
/// announcement, and must not keep it in the record, where it would mislead this crate's followers.
#[test]
fn announced_handoff_does_not_affect_peer() {
    let world = World::new();
    let locks = world.our_client(FencingTokens::FenceRecord);
    let mut peer = world.peer();
    let elector = world.runtime.block_on(start_leader(&locks));
    peer.send(WAIT_FOR_LOCK);
    assert_eq!(peer.line_within(OUR_LEASE), None, "the peer must notice our heartbeats");

    let handoff = world.runtime.spawn({
        let elector = elector.clone();
        async move { elector.hand_off().await }
    });
    let requested_at = instant();
    while world.record(&locks).ending().is_none() {
        assert_in_range("the time without an announcement", requested_at.elapsed(), ..SLACK);
        std::thread::sleep(Duration::from_millis(5));
    }
    while elector.status().latest().is_leader() {
        assert_eq!(peer.line_within(Duration::from_millis(5)), None, "the peer must ignore the announcement");
    }
    let notice = requested_at.elapsed();
    assert!(notice > POLL, "the announcement lasted {notice:?}, so the peer may not have read it");

    let given_up_at = now();
    assert_eq!(peer.response(), "acquired");
    world.runtime.block_on(handoff).unwrap();
    assert_peer_noticed_release(&world, given_up_at);

    for _ in 0..3 {
        let record = world.record(&locks);
        assert_eq!(record.owner(), "theirs");
        assert_eq!(record.ending(), None);
        assert_eq!(record.heartbeat(), None);
        std::thread::sleep(PEER_LEASE / 2);
    }
    assert_does_not_lead(&elector);

    assert_eq!(peer.ask(RELEASE), "released");
    world.runtime.block_on(wait_until_leading(&elector));
    world.runtime.block_on(elector.shutdown());
}

/// An operator requests a handoff and a pause through the lock's record. The peer ignores both, and keeps its lock.
#[test]
fn instructions_do_not_affect_peer() {
    let world = World::new();
    let locks = world.our_client(FencingTokens::FenceRecord);
    let mut peer = world.peer();
    let operator = locks.operator("alice").wait(OUR_LEASE);
    let elector = world.runtime.block_on(start_leader(&locks));
    peer.send(WAIT_FOR_LOCK);
    assert_eq!(peer.line_within(POLL), None, "the peer must wait while the elector leads");

    let handoff = world.runtime.block_on(operator.hand_off("job")).unwrap();
    let Handoff::Done(record) = handoff else { panic!("the leader must hand off to the peer: {handoff:?}") };
    assert_eq!(record.owner(), "theirs");
    assert_eq!(peer.response(), "acquired");

    let error = world.runtime.block_on(operator.hand_off("job")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused, "the peer reads no instructions, so it can't hand off: {error}");

    let paused = world.runtime.block_on(operator.pause("job")).unwrap();
    assert!(paused.pause().is_some(), "{paused:?}");
    assert_eq!(paused.owner(), "theirs");

    // The peer's heartbeats continue during the pause.
    std::thread::sleep(PEER_LEASE * 2);
    let record = world.record(&locks);
    assert_eq!(record.owner(), "theirs");
    assert!(!record.is_released(), "{record:?}");
    assert_eq!(peer.ask("believes job"), "yes");

    // The election stays paused after the peer has released the lock.
    assert_eq!(peer.ask(RELEASE), "released");
    std::thread::sleep(OUR_LEASE);
    assert_does_not_lead(&elector);

    world.runtime.block_on(operator.resume("job")).unwrap();
    world.runtime.block_on(wait_until_leading(&elector));
    world.runtime.block_on(elector.shutdown());
}

#[test]
fn peer_notices_takeover() {
    let world = World::new();
    let locks = world.our_client(FencingTokens::LockRecord);
    let mut peer = world.peer_without_heartbeats();
    assert_eq!(peer.ask(ACQUIRE), "acquired");

    let lock = world.runtime.block_on(async { locks.acquire("job").await }).unwrap();

    assert_eq!(peer.ask("believes job"), "no", "the takeover must wait until the peer's lock has expired");
    // The peer may refuse the late heartbeat by itself, or after a request to the table.
    let late_heartbeat = peer.ask("beat job -");
    assert!(late_heartbeat == "lost" || late_heartbeat.starts_with("error"), "{late_heartbeat}");
    assert_eq!(peer.ask(RELEASE), "lost");

    // The peer's late requests have not affected the new holder.
    std::thread::sleep(OUR_LEASE);
    assert_valid(&lock);
}

#[test]
fn operator_can_force_release_peers_lock() {
    let world = World::new();
    let locks = world.our_client(FencingTokens::LockRecord);
    let mut peer = world.peer_without_heartbeats();
    assert_eq!(peer.ask(ACQUIRE), "acquired");
    assert_eq!(peer.ask("beat job -"), "ok");

    world.runtime.block_on(async {
        let record = locks.force_release("job").await.unwrap().expect("`force_release` found no lease");

        assert!(record.is_released(), "{record:?}");
        assert_eq!(record.owner(), "theirs");
        assert_eq!(peer.ask("beat job -"), "lost", "the peer's next heartbeat must be refused");
        assert_acquired(locks.try_acquire("job").await);
    });
}

#[test]
fn data_and_attributes_survive_in_both_directions() {
    let world = World::new();
    let locks = world.our_client(FencingTokens::LockRecord);
    let mut peer = world.peer();
    assert_eq!(peer.ask(ACQUIRE_WITH_DATA), "acquired");
    assert_eq!(peer.ask(RELEASE), "released");

    // This crate's client keeps the peer's data and attribute, and adds a second attribute.
    world.runtime.block_on(async {
        let lock = locks.acquire("job").attribute("region", AttributeValue::S("eu".into())).await.unwrap();
        assert_eq!(lock.data().as_deref(), Some(HELLO));
        lock.release().await.unwrap();
    });
    let record = world.record(&locks);
    assert_eq!(team(&record), Some("blue"));
    assert_eq!(record.attributes().len(), 2, "{:?}", record.attributes());

    // The peer replaces the data.
    assert_eq!(peer.ask(ACQUIRE), "acquired");
    assert_eq!(peer.ask(&format!("beat job {WORLD_BASE64}")), "ok");
    let record = world.record(&locks);
    assert_eq!(record.data(), Some(&b"world"[..]));
    let kept_attributes = if world.peer_kind.keeps_attributes() { 2 } else { 0 };
    assert_eq!(record.attributes().len(), kept_attributes, "{:?}", record.attributes());

    // The peer deletes the data.
    assert_eq!(peer.ask("beat job delete"), "ok");
    assert_eq!(peer.ask(RELEASE), "released");
    let lock = world.runtime.block_on(async { locks.acquire("job").await }).unwrap();
    assert_eq!(lock.data(), None);
    assert_eq!(lock.attributes().len(), kept_attributes, "{:?}", lock.attributes());
}

/// Acquires and releases the lock with a new client, which has observed no earlier term. Returns the fencing token.
fn term_of_new_client(world: &World, fencing_tokens: FencingTokens) -> Result<u64, Error> {
    let locks = world.our_client(fencing_tokens);
    world.runtime.block_on(async {
        let lock = locks.acquire("job").await.unwrap();
        let fencing_token = lock.fencing_token();
        lock.release().await.unwrap();
        fencing_token
    })
}

/// Holds the lock for up to three terms while the peer waits for it, and returns the fencing tokens of these terms.
/// When the peer gets the lock, it writes back the attributes that it has read during the first term.
async fn terms_while_peer_waits(locks: &LockClient, peer: &mut Peer) -> Vec<u64> {
    let hold_and_release = async |lock: Lock| {
        sleep(POLL * 5).await;
        let fencing_token = lock.fencing_token().unwrap();
        lock.release().await.unwrap();
        fencing_token
    };

    let first_lock = locks.acquire("job").await.unwrap();
    peer.send(WAIT_FOR_LOCK);
    let mut fencing_tokens = vec![hold_and_release(first_lock).await];

    for _ in 0..2 {
        // The peer may win the lock after any release.
        let Some(lock) = locks.try_acquire("job").await.unwrap() else { break };
        fencing_tokens.push(hold_and_release(lock).await);
    }
    fencing_tokens
}

/// `FencingTokens::FenceRecord` counts terms in a separate item, so fencing tokens increase whatever the peer does to
/// the lock's record.
#[test]
fn tokens_increase_across_peers_terms() {
    let world = World::new();
    let mut peer = world.peer();
    let mut fencing_tokens = Vec::new();

    // The peer overwrites the record.
    for _ in 0..2 {
        assert_eq!(peer.ask(ACQUIRE), "acquired");
        assert_eq!(peer.ask("beat job -"), "ok");
        assert_eq!(peer.ask(RELEASE), "released");
        fencing_tokens.push(term_of_new_client(&world, FencingTokens::FenceRecord).unwrap());
    }

    // The peer deletes the record.
    assert_eq!(peer.ask(ACQUIRE), "acquired");
    assert_eq!(peer.ask("release job delete"), "released");
    fencing_tokens.push(term_of_new_client(&world, FencingTokens::FenceRecord).unwrap());

    // The peer acquires the lock after a wait, and writes back the stale attributes that it read while it waited.
    let locks = world.our_client(FencingTokens::FenceRecord);
    fencing_tokens.extend(world.runtime.block_on(terms_while_peer_waits(&locks, &mut peer)));
    assert_eq!(peer.response(), "acquired");
    assert_eq!(peer.ask(RELEASE), "released");
    fencing_tokens.push(term_of_new_client(&world, FencingTokens::FenceRecord).unwrap());

    assert_in_range("the first fencing token", fencing_tokens[0], 1..);
    assert!(fencing_tokens.is_sorted_by(|earlier, later| earlier < later), "{fencing_tokens:?}");

    // With `FencingTokens::LockRecord`, a client that acquires the lock after the peer gets an error instead of a stale
    // fencing token.
    assert_eq!(peer.ask(ACQUIRE), "acquired");
    assert_eq!(peer.ask(RELEASE), "released");
    let error = term_of_new_client(&world, FencingTokens::LockRecord).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::FencingUnavailable, "{error}");

    let lister = world.our_client(FencingTokens::LockRecord);
    let listed: Vec<LockRecord> = world.runtime.block_on(async { lister.list().try_collect().await }).unwrap();
    let keys: Vec<&Key> = listed.iter().map(LockRecord::key).collect();
    assert_eq!(keys, [&Key::from("job")], "fence records must not be listed as locks");
}
