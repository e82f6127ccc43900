//! A client keeps its working connections if a fault hits only some connections, or lasts only a moment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, LockClient, Timing};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::sdk;
use dynamo_elector_rig::server::{Distance, Faults, NewConnections, Request, Response, Server, certificate};
use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Without simulated latency, concurrent requests would not keep their connections busy.
const DISTANCE: Distance = Distance { round_trip: Duration::from_millis(60), delays_handshakes: true };

/// Answers a request with the status 500 if `fails` says so.
fn failing_server(fails: impl Fn(&Request) -> bool + Send + Sync + 'static) -> Server {
    let engine = Embedded::in_memory().unwrap();

    Server::with_handler(move |request| {
        let fails = fails(&request);
        let response = request.dispatch(engine.clone());
        async move { if fails { Response::error(500, "InternalServerError") } else { response.await } }
    })
}

async fn client(server: &Server) -> LockClient {
    let sdk = sdk::client(&format!("https://{}", server.address));
    let settings = LockClient::builder(&sdk, "locks").root_certificates(certificate().as_bytes());
    settings.create_table().build().await.unwrap()
}

/// Sends concurrent reads, and returns how many of them have failed.
async fn read_at_once(locks: &LockClient, count: usize) -> usize {
    let results = join_all((0..count).map(|number| locks.get(format!("read-{number}")))).await;
    results.iter().filter(|result| result.is_err()).count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the gate runs it"]
async fn few_reads_fail_while_one_of_two_servers_gives_errors() {
    const BURSTS: usize = 60;
    const READS_PER_BURST: usize = 16;
    const TIME_BETWEEN_BURSTS: Duration = Duration::from_millis(150);
    const MAX_CONCURRENT_BURSTS: usize = 8;
    let _descriptors = crate::reserve_descriptors(160).await;

    // This handler models a load balancer that assigns new connections alternately to a healthy and a failing server,
    // beginning with the healthy one.
    let leads_to_bad_server = Mutex::new(BTreeMap::new());
    let server = failing_server(move |request| {
        let mut leads_to_bad_server = leads_to_bad_server.lock();
        let is_turn_of_bad_server = leads_to_bad_server.len() % 2 == 1;
        *leads_to_bad_server.entry(request.connection_opened).or_insert(is_turn_of_bad_server)
    });
    let server = server.open_port(Distance { round_trip: Duration::from_millis(20), ..DISTANCE });
    let locks = client(&server).await;

    // A burst does not wait for the retries of the bursts before it.
    let ticks = futures::stream::iter(0..BURSTS).then(|_| sleep(TIME_BETWEEN_BURSTS));
    let bursts = ticks.map(|()| read_at_once(&locks, READS_PER_BURST)).buffer_unordered(MAX_CONCURRENT_BURSTS);
    let failed_reads: usize = bursts.collect::<Vec<_>>().await.iter().sum();

    let reads = BURSTS * READS_PER_BURST;
    println!("{failed_reads} of {reads} reads failed");
    assert!(failed_reads * 200 < reads, "{failed_reads} of {reads} reads failed, which is 0.5 % or more");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the gate runs it"]
async fn one_error_costs_no_lock_if_new_connections_fail_right_after_the_trial() {
    // A client that gave up its pool would keep only the trial's connection, which is too slow to renew all these locks
    // in time. A long round trip achieves that with few locks. Hundreds of locks would expire on a busy machine anyway.
    const LOCKS: usize = 40;
    const FAR: Distance = Distance { round_trip: Duration::from_millis(300), delays_handshakes: false };
    let timing = Timing::default();
    let _descriptors = crate::reserve_descriptors(140).await;

    let next_request_fails = Arc::new(AtomicBool::new(false));
    let trial_arrived = Arc::new(Notify::new());
    let server = failing_server(fail_once(Arc::clone(&next_request_fails), Arc::clone(&trial_arrived)));
    let server = server.open_port(FAR);
    let locks = client(&server).await;

    let acquisitions =
        futures::stream::iter(0..LOCKS).map(async |number| locks.acquire(format!("lock-{number}")).await);
    let held: Vec<_> = acquisitions.buffered(16).map(Result::unwrap).collect().await;
    // These reads open as many connections as the heartbeats can keep busy.
    read_at_once(&locks, LOCKS).await;

    next_request_fails.store(true, Ordering::Relaxed);
    // After an error, the client tries a request on a new connection (a *trial*). A timeout is ignored here, because a
    // client that makes no trial must keep its locks too.
    _ = timeout(timing.heartbeat() * 2, trial_arrived.notified()).await;
    server.set_faults(Faults { new_connections: NewConnections::AreRefused, ..Faults::default() });
    sleep(timing.lease() + timing.heartbeat()).await;

    let lost_locks = held.iter().filter(|lock| !lock.is_valid()).count();
    assert_eq!(lost_locks, 0, "of {LOCKS} locks");
}

/// Returns a predicate that fails one request when `next_request_fails` is set. The predicate notifies `trial_arrived`
/// when a request arrives on a connection that was opened after that failure.
fn fail_once(next_request_fails: Arc<AtomicBool>, trial_arrived: Arc<Notify>) -> impl Fn(&Request) -> bool {
    let failed_at = Mutex::new(u64::MAX);

    move |request| {
        if request.connection_opened > *failed_at.lock() {
            trial_arrived.notify_one();
        }

        let fails = next_request_fails.swap(false, Ordering::Relaxed);
        if fails {
            *failed_at.lock() = now();
        }
        fails
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the gate runs it"]
async fn term_goes_on_after_a_short_hang_of_a_proxy_with_http2() {
    const HANG: Duration = Duration::from_millis(3_500);
    let timing = Timing::default();

    // The proxy begins to hang this long after the term begins. Each hang covers the first heartbeat and at least one
    // of its resends.
    let beginnings = [timing.heartbeat() / 10, timing.heartbeat() / 2, timing.heartbeat().mul_f64(0.7)];
    let terms = beginnings.map(async |beginning| {
        let server = Server::start().open_http2_port(DISTANCE);
        let locks = client(&server).await;
        let elector = Elector::builder(&locks, "election").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        sleep(beginning).await;

        // The proxy completes handshakes, but never responds on a connection that was opened before `hang_ends`.
        let hang_ends = now() + u64::try_from(HANG.as_nanos()).unwrap();
        server.set_faults(Faults { dead_before: hang_ends, ..Faults::default() });
        sleep(timing.lease()).await;

        leadership.end_reason()
    });

    assert_eq!(join_all(terms).await, [None; 3]);
}
