//! Connections that break without a sign, and connections that are slow to open. Tested with real sockets and the SDK's
//! own HTTP client.

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Elector, LockClient, LockClientBuilder, Role, Timing};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::sdk::{ShortLived, renewing_client};
use dynamo_elector_rig::server::{Distance, Faults, Server, certificate};
use futures::future::join_all;
use tokio::time::Instant;

/// What happens to the open connections of a port. New connections work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cut {
    /// They stay open but lose all data, as behind a middlebox that has forgotten them.
    Drop,
    /// They are closed.
    Close,
}

impl Cut {
    fn apply(self, port: &Server) {
        port.set_faults(match self {
            Self::Drop => Faults { dead_before: now(), ..Faults::default() },
            Self::Close => Faults { closed_before: now(), ..Faults::default() },
        });
    }
}

fn distant_port(server: &Server, round_trip_ms: u64) -> Server {
    server.open_port(Distance { round_trip: Duration::from_millis(round_trip_ms), delays_handshakes: true })
}

fn profiles() -> [(&'static str, Timing); 4] {
    [
        ("aggressive", Timing::aggressive()),
        ("fast", Timing::fast()),
        ("default", Timing::default()),
        ("economy", Timing::economy()),
    ]
}

fn builder(endpoint: &str, table: String, timing: Timing) -> LockClientBuilder {
    let client = renewing_client(endpoint, &ShortLived::default());
    LockClient::builder(&client, table).create_table().timing(timing)
}

/// Checks that the elector leads without interruption for this time.
async fn assert_keeps_leading(elector: &Elector, time: Duration, what: &str) {
    let leadership = elector.leadership().unwrap_or_else(|| panic!("{what}: the elector must lead"));
    let token = leadership.fencing_token();
    drop(leadership);
    let start = Instant::now();
    while start.elapsed() < time {
        let leads = elector.leadership().is_some_and(|leadership| leadership.fencing_token() == token);
        assert!(leads, "{what}: lost after {:?}, {:?}", start.elapsed(), elector.status().latest().last_end);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until one term has lasted this long. The burst of requests before may have ended a term on a busy machine.
async fn wait_for_steady_leader(elector: &Elector, time: Duration) {
    let term = || elector.leadership().map(|leadership| leadership.fencing_token());
    loop {
        elector.wait_for_leadership().await.unwrap();
        let first = term();
        tokio::time::sleep(time).await;
        if first.is_some() && term() == first {
            return;
        }
    }
}

/// Connections of earlier bursts are idle and broken. However many there are, the leader must keep its lease.
#[test]
fn dead_idle_connections_do_not_end_leadership() {
    let _alone = crate::alone();
    tokio::runtime::Runtime::new().unwrap().block_on(break_idle_connections());
}

async fn break_idle_connections() {
    let server = Server::start();
    // One burst at a time, because an overloaded server is not what this tests.
    let bursts = Arc::new(tokio::sync::Semaphore::new(1));
    let all = profiles().into_iter().flat_map(|profile| [1_u32, 6, 40, 200].map(|idle| (profile, idle)));
    // The longest lease takes the most time, so it only runs with the most connections.
    let all = all.filter(|((name, _), idle)| *name != "economy" || *idle == 200);
    let cases = all.map(|((name, timing), idle)| {
        let (port, bursts) = (distant_port(&server, 20), Arc::clone(&bursts));
        async move {
            let locks = builder(&port.url(), format!("locks-{name}-{idle}"), timing).build().await.unwrap();
            let running = Elector::builder(&locks, "e").start().unwrap();
            running.elector().wait_for_leadership().await.unwrap();
            // This many concurrent requests open as many connections.
            let burst = bursts.acquire().await.unwrap();
            let held = join_all((0..idle).map(|n| locks.acquire(format!("lock-{n}")).into_future())).await;
            join_all(held.into_iter().map(|lock| lock.unwrap().release().into_future())).await;
            drop(burst);
            let settled = Duration::from_secs(5).min(timing.heartbeat() * 2);
            let steady =
                tokio::time::timeout(Duration::from_secs(60), wait_for_steady_leader(running.elector(), settled)).await;
            steady.unwrap_or_else(|_| panic!("{name}, before: no steady leader"));
            for _ in 0..if name == "economy" { 1 } else { 2 } {
                Cut::Drop.apply(&port);
                let what = format!("{name}, {idle} idle connections");
                assert_keeps_leading(running.elector(), timing.validity() + Duration::from_secs(1), &what).await;
            }
            running.shutdown().await.unwrap();
        }
    });
    join_all(cases).await;
}

/// A process reads its trusted certificates once, from the environment. So this test runs in its own process.
#[test]
fn leader_is_elected_over_slow_tls_connections() {
    let _alone = crate::alone();
    let folder = tempfile::tempdir().unwrap();
    let trust = folder.path().join("authority.pem");
    let child = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "connections::tls_election_subprocess", "--ignored", "--nocapture"])
        .env("SSL_CERT_FILE", &trust)
        .env("TLS_TEST_AUTHORITY", &trust)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&child.stdout).into_owned() + &String::from_utf8_lossy(&child.stderr);
    println!("{text}");
    assert!(child.status.success() && text.contains("1 passed"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "started by the test before it, in a process that trusts its certificate"]
async fn tls_election_subprocess() {
    let Some(trust) = std::env::var_os("TLS_TEST_AUTHORITY") else { return };
    std::fs::write(trust, certificate()).unwrap();
    let server = &Server::start();
    let all = [20_u64, 100, 200, 300].into_iter().flat_map(|round_trip| {
        let cuts = [Cut::Drop, Cut::Close];
        profiles().into_iter().flat_map(move |profile| cuts.map(|cut| (round_trip, profile, cut)))
    });
    // The longest lease takes the most time, so it only runs with the longest round trip.
    let all = all.filter(|(round_trip, (name, _), _)| *name != "economy" || *round_trip == 300);
    let results = join_all(all.map(|(round_trip, (name, timing), cut)| async move {
        let port = distant_port(server, round_trip);
        let endpoint = format!("https://{}", port.address);
        let table = format!("locks-{name}-{round_trip}-{cut:?}");
        let what = format!("{name} at {round_trip} ms, {cut:?}");
        let locks = builder(&endpoint, table, timing).build().await.unwrap_or_else(|error| panic!("{what}: {error}"));
        let start = Instant::now();
        let running = Elector::builder(&locks, "e").start().unwrap();
        let elected = running.elector().wait_for_leadership();
        tokio::time::timeout(timing.lease() * 2, elected)
            .await
            .unwrap_or_else(|_| panic!("{what}: no leader"))
            .unwrap();
        let took = start.elapsed();
        assert_keeps_leading(running.elector(), timing.heartbeat().min(Duration::from_secs(2)) * 2, &what).await;
        cut.apply(&port);
        assert_keeps_leading(running.elector(), timing.validity() + Duration::from_secs(1), &what).await;
        assert_eq!(running.elector().status().latest().role, Role::Leader);
        running.shutdown().await.unwrap();
        format!("{what}: elected after {} ms, kept", took.as_millis())
    }))
    .await;
    println!("{}", results.join("\n"));
}
