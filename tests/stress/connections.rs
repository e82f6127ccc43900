//! Connections that break silently, and connections that are slow to open. The tests use real sockets and the SDK's own
//! HTTP client.

use std::future::IntoFuture;
use std::time::Duration;

use dynamo_elector::{Elector, LockClient, LockClientBuilder, Role, Timing};
use dynamo_elector_rig::checks::assert_contains;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::sdk::{ShortLived, renewing_client};
use dynamo_elector_rig::server::{Distance, Faults, Server, certificate};
use futures::future::join_all;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{reserve_machine, subprocess, successful_output};

/// What happens to the open connections of a port. New connections work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Breakage {
    /// The connections stay open but lose all data, as behind a NAT or a firewall that has forgotten them.
    LoseData,
    Close,
}

impl Breakage {
    fn apply(self, port: &Server) {
        port.set_faults(match self {
            Self::LoseData => Faults { dead_before: now(), ..Faults::default() },
            Self::Close => Faults { closed_before: now(), ..Faults::default() },
        });
    }
}

#[derive(Clone, Copy)]
struct Profile {
    name: &'static str,
    timing: Timing,
}

impl Profile {
    fn all() -> [Self; 4] {
        [
            Self { name: "aggressive", timing: Timing::aggressive() },
            Self { name: "fast", timing: Timing::fast() },
            Self { name: "default", timing: Timing::default() },
            Self { name: "economy", timing: Timing::economy() },
        ]
    }

    /// The profile with the longest lease takes the most time, so the tests give it only their hardest case.
    fn has_longest_lease(self) -> bool {
        self.name == "economy"
    }

    /// A leader that is still valid after this time has renewed its lease.
    fn longer_than_validity(self) -> Duration {
        self.timing.validity() + Duration::from_secs(1)
    }
}

fn distant_port(server: &Server, round_trip_ms: u64) -> Server {
    server.open_port(Distance { round_trip: Duration::from_millis(round_trip_ms), delays_handshakes: true })
}

fn builder(endpoint: &str, table: String, timing: Timing) -> LockClientBuilder {
    let client = renewing_client(endpoint, &ShortLived::default());
    LockClient::builder(&client, table).create_table().timing(timing)
}

/// The fencing token of the elector's term, if the elector leads.
fn current_term(elector: &Elector) -> Option<u64> {
    elector.leadership().map(|leadership| leadership.fencing_token())
}

/// Checks that the elector's current term lasts for this time.
async fn assert_keeps_leading(elector: &Elector, time: Duration, case: &str) {
    let term = current_term(elector);
    assert!(term.is_some(), "{case}: the elector must lead");

    let start = Instant::now();
    while start.elapsed() < time {
        assert_eq!(
            current_term(elector),
            term,
            "{case}: the term ended after {:?} with {:?}",
            start.elapsed(),
            elector.status().latest().last_end
        );
        sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until one term has lasted for this time.
async fn wait_for_steady_leader(elector: &Elector, time: Duration) {
    loop {
        elector.wait_for_leadership().await.unwrap();
        let term = current_term(elector);
        sleep(time).await;
        if term.is_some() && current_term(elector) == term {
            return;
        }
    }
}

/// A burst of requests leaves idle connections in the pool, which then break. However many such connections there are,
/// the leader must keep its lease.
#[test]
fn dead_idle_connections_do_not_end_leadership() {
    let _machine = reserve_machine();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let server = Server::start();
    let one_burst_at_a_time = Mutex::new(());

    let mut cases = Vec::new();
    for profile in Profile::all() {
        let counts: &[u32] = if profile.has_longest_lease() { &[200] } else { &[1, 6, 40, 200] };
        for &idle_connections in counts {
            let port = distant_port(&server, 20);
            cases.push(lead_with_dead_connections(port, profile, idle_connections, &one_burst_at_a_time));
        }
    }

    runtime.block_on(join_all(cases));
}

/// The mutex `one_burst_at_a_time` serialises the request bursts of all cases, so that they do not overload the server.
async fn lead_with_dead_connections(port: Server, profile: Profile, connections: u32, one_burst_at_a_time: &Mutex<()>) {
    let Profile { name, timing } = profile;
    let case = format!("{name}, {connections} idle connections");
    let locks = builder(&port.url(), format!("locks-{name}-{connections}"), timing).build().await.unwrap();
    let running = Elector::builder(&locks, "e").start().unwrap();
    let elector = running.elector();
    elector.wait_for_leadership().await.unwrap();

    // Each concurrent request opens a connection.
    let burst = one_burst_at_a_time.lock().await;
    let held = join_all((0..connections).map(|number| locks.acquire(format!("lock-{number}")).into_future())).await;
    join_all(held.into_iter().map(|lock| lock.unwrap().release().into_future())).await;
    drop(burst);

    // On a busy machine the burst may have ended a term.
    let steady_time = Duration::from_secs(5).min(timing.heartbeat() * 2);
    let steady = timeout(Duration::from_secs(60), wait_for_steady_leader(elector, steady_time)).await;
    assert!(steady.is_ok(), "{case}: no steady leader after the burst");

    let rounds = if profile.has_longest_lease() { 1 } else { 2 };
    for _ in 0..rounds {
        Breakage::LoseData.apply(&port);
        assert_keeps_leading(elector, profile.longer_than_validity(), &case).await;
    }
    running.shutdown().await.unwrap();
}

/// A process reads its trusted certificates once, from the environment. So the elections run in a child process.
#[test]
fn leader_is_elected_over_slow_tls_connections() {
    let _machine = reserve_machine();
    let folder = tempfile::tempdir().unwrap();
    let authority = folder.path().join("authority.pem");
    let mut command = subprocess("connections::tls_election_subprocess");
    command.env("SSL_CERT_FILE", &authority).env("TLS_TEST_AUTHORITY", &authority);

    let output = successful_output("the elections over TLS", &mut command);

    println!("{output}");
    assert_contains(output, "1 passed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "started by the test before it, in a process that trusts its certificate"]
async fn tls_election_subprocess() {
    let Some(authority) = std::env::var_os("TLS_TEST_AUTHORITY") else { return };
    std::fs::write(authority, certificate()).unwrap();
    let server = Server::start();

    let mut cases = Vec::new();
    for round_trip_ms in [20, 100, 200, 300] {
        for profile in Profile::all() {
            if profile.has_longest_lease() && round_trip_ms != 300 {
                continue;
            }
            for breakage in [Breakage::LoseData, Breakage::Close] {
                cases.push(lead_over_tls(&server, round_trip_ms, profile, breakage));
            }
        }
    }

    let reports = join_all(cases).await;
    println!("{}", reports.join("\n"));
}

/// Checks that a candidate is elected, and keeps its term when its connections break. Returns a line for the output.
async fn lead_over_tls(server: &Server, round_trip_ms: u64, profile: Profile, breakage: Breakage) -> String {
    let Profile { name, timing } = profile;
    let case = format!("{name} at {round_trip_ms} ms, {breakage:?}");
    let port = distant_port(server, round_trip_ms);
    let endpoint = format!("https://{}", port.address);
    let table = format!("locks-{name}-{round_trip_ms}-{breakage:?}");
    let locks = builder(&endpoint, table, timing).build().await.expect(&case);

    let start = Instant::now();
    let running = Elector::builder(&locks, "e").start().unwrap();
    let elector = running.elector();
    let elected = timeout(timing.lease() * 2, elector.wait_for_leadership()).await;
    elected.unwrap_or_else(|_| panic!("{case}: no leader within two leases")).unwrap();
    let elected_after = start.elapsed();
    assert_keeps_leading(elector, timing.heartbeat().min(Duration::from_secs(2)) * 2, &case).await;

    breakage.apply(&port);

    assert_keeps_leading(elector, profile.longer_than_validity(), &case).await;
    assert_eq!(elector.status().latest().role, Role::Leader, "{case}");
    running.shutdown().await.unwrap();
    format!("{case}: elected after {} ms, kept", elected_after.as_millis())
}
