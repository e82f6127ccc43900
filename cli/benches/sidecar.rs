//! Compares locking through the sidecar (`serve --for-clients`) and through the library: time, requests and memory.
//!
//! Run `cargo bench --bench sidecar` on an idle machine. The sidecar and the library use one DynamoDB emulator, with a
//! round trip of 20 ms. The benchmark fails if the sidecar adds more than 2 ms or any request, or needs more than 15 MB
//! for 1,000 leases. The environment variable `PROGRAM` selects another `dynamo-elector` binary.

#![allow(clippy::unwrap_used, reason = "a benchmark may panic")]

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use dynamo_elector::LockClient;
use dynamo_elector_rig::cli::{Running, Server as Sidecar, built_program, wait_until};
use dynamo_elector_rig::server::{Distance, Server};
use dynamo_elector_rig::{clock, sdk};

/// How often the library and the sidecar each take and release a lock.
const TURNS: usize = 200;
/// How many clients take leases from the sidecar concurrently.
const CLIENTS: usize = 10;

const MAX_ADDED_MILLIS: f64 = 2.0;
const MAX_ADDED_BYTES: i64 = 15_000_000;

fn main() {
    // Skip the benchmark under `cargo test --all-targets`, which does not pass `--bench`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }

    // The library and the sidecar connect to different ports, so that their requests can be counted separately.
    let store = Server::start();
    let distance = Distance { round_trip: Duration::from_millis(20), delays_handshakes: false };
    let library_port = store.open_port(distance);
    let sidecar_port = store.open_port(distance);

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let settings = LockClient::builder(&sdk::client(&library_port.url()), "locks").create_table();
    let locks = runtime.block_on(settings.build()).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let (process, sidecar) = start_sidecar(&sidecar_port, &folder.path().join("socket"));

    let began = clock::now();
    let mut library_times = Vec::new();
    let mut sidecar_times = Vec::new();
    for turn in 0..TURNS {
        // Each key is used twice, first without a record and then with one. The uses are far apart, because a client
        // that reacquires a lock in quick succession may pause to give other clients a chance.
        let key = turn % (TURNS / 2);
        library_times.push(millis_of(|| runtime.block_on(turn_in_library(&locks, &format!("library/{key}")))));
        sidecar_times.push(millis_of(|| turn_in_sidecar(&sidecar, &format!("client/{key}"))));
    }

    let [library_p50, library_p99] = p50_and_p99(library_times);
    let [sidecar_p50, sidecar_p99] = p50_and_p99(sidecar_times);
    let library_requests = requests_for_locks(&library_port, began);
    let sidecar_requests = requests_for_locks(&sidecar_port, began);
    println!(
        "acquire and release, p50 and p99 in ms: library [{library_p50:.2}, {library_p99:.2}], \
         sidecar [{sidecar_p50:.2}, {sidecar_p99:.2}]"
    );
    println!("requests for {TURNS} turns: library {library_requests}, sidecar {sidecar_requests}");

    let added_kib = measure_held_leases(&process, &sidecar);

    let added_millis = sidecar_p50 - library_p50;
    assert!(added_millis <= MAX_ADDED_MILLIS, "the sidecar adds {added_millis:.2} ms");
    assert!(sidecar_requests <= library_requests, "the sidecar sends {sidecar_requests} requests");
    assert!(added_kib * 1_024 <= MAX_ADDED_BYTES, "the leases take {added_kib} KiB");
}

fn start_sidecar(store: &Server, socket: &Path) -> (Running, Sidecar) {
    let program = std::env::var_os("PROGRAM").map_or_else(built_program, PathBuf::from);
    let mut command = Command::new(program);
    command.env_clear();
    command.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    command.args(["--region", "eu-central-1", "--endpoint-url", &store.url()]);
    command.args(["serve", "--for-clients", "*", "--listen", &format!("unix:{}", socket.display())]);

    let process = Running::start(command);
    let sidecar = Sidecar::Unix(socket.to_owned());
    wait_until("the sidecar", || sidecar.send("GET /readyz", "").is_ok());
    (process, sidecar)
}

async fn turn_in_library(locks: &LockClient, name: &str) {
    let lock = locks.acquire(name).await.unwrap();
    _ = lock.release().await;
}

fn turn_in_sidecar(sidecar: &Sidecar, name: &str) {
    let lease = take_lease(sidecar, name);
    let response = sidecar.send(&format!("DELETE {lease}"), "").unwrap();
    assert_eq!(response.status, 204);
}

/// Counts the requests that have a key, which excludes the lock client's periodic checks of the table.
fn requests_for_locks(port: &Server, since: u64) -> usize {
    port.calls_since(since).iter().filter(|call| !call.key.is_empty()).count()
}

/// Lets the sidecar hold more and more leases. Returns by how many KiB its memory has grown in the end.
fn measure_held_leases(process: &Running, sidecar: &Sidecar) -> i64 {
    let idle_kib = resident_kib(process);
    let mut added_kib = 0;
    let mut held = Vec::new();

    for leases in [100, 300, 1_000] {
        let new_numbers = held.len()..leases;
        let new_leases = new_numbers.len();
        let acquisition = millis_of(|| held.extend(take_leases(sidecar, new_numbers))) / new_leases as f64;

        // After this wait, each lease has had a heartbeat, so the memory includes the connections for heartbeats.
        std::thread::sleep(Duration::from_secs(6));
        let renewal = millis_of(|| renew_leases(sidecar, &held)) / leases as f64;
        added_kib = resident_kib(process) - idle_kib;

        println!(
            "{leases} leases: {acquisition:.2} ms for each new one, {renewal:.2} ms for a renewal, {added_kib} KiB more"
        );
    }
    added_kib
}

/// Takes one lease for each number, with concurrent clients. Returns the paths of the leases.
fn take_leases(sidecar: &Sidecar, numbers: Range<usize>) -> Vec<String> {
    std::thread::scope(|scope| {
        let mut clients = Vec::new();
        for client in 0..CLIENTS {
            let names = numbers.clone().skip(client).step_by(CLIENTS).map(|number| format!("held/{number}"));
            clients.push(scope.spawn(move || names.map(|name| take_lease(sidecar, &name)).collect::<Vec<_>>()));
        }

        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    })
}

/// Returns the path of the lease. Each request has a new connection, as those of the Python and the Node client do.
fn take_lease(sidecar: &Sidecar, name: &str) -> String {
    let response = sidecar.post(&format!("/v1/locks?name={name}&wait=10s&ttl=10m"));
    response.header("location").unwrap_or_else(|| panic!("{response:?}")).to_owned()
}

fn renew_leases(sidecar: &Sidecar, leases: &[String]) {
    for lease in leases {
        assert_eq!(sidecar.post(&format!("{lease}/renew")).status, 200);
    }
}

fn millis_of(work: impl FnOnce()) -> f64 {
    let start = Instant::now();
    work();
    start.elapsed().as_secs_f64() * 1e3
}

fn p50_and_p99(mut times: Vec<f64>) -> [f64; 2] {
    times.sort_by(f64::total_cmp);
    [50, 99].map(|percent| times[times.len() * percent / 100])
}

/// The result is signed, because the difference of two readings is negative if the kernel has taken pages back.
fn resident_kib(process: &Running) -> i64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.pid())).unwrap();
    let size = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    size.split_whitespace().next().unwrap().parse().unwrap()
}
