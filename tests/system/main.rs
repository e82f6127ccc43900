//! The library with real sockets, threads and signals, in real time. These tests cover what simulated time cannot.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod blocked_follower;
mod blocked_polls;
mod connection_faults;
mod default_log;
mod failing_connections;
mod frozen_jobs;
mod hostile;
mod last_log_line;
mod observability;
mod outliving_work;
mod partial_failures;
mod partitioned_watcher;
mod services;
mod stopping;
mod support;

use std::sync::atomic::Ordering;
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, ErrorKind, Leadership, LockClient, Role, Timing};
use dynamo_elector_rig::checks::{
    assert_acquired, assert_busy, assert_contains, assert_error, assert_in_range, assert_invalid, assert_valid, case,
};
use dynamo_elector_rig::clock::instant;
use dynamo_elector_rig::sdk::{ShortLived, renewing_client};
use dynamo_elector_rig::server::Server;
use futures::FutureExt;
use support::{embedded_client, http_client_builder};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The number of worker threads in the runtime that [`lead_in_new_runtime`] creates.
const WORKER_THREADS: usize = 2;

/// Waits until a test may open about `count` file descriptors. All tests together must fit into 256 descriptors. A test
/// that needs only a few reserves none.
async fn reserve_descriptors(count: u32) -> SemaphorePermit<'static> {
    static DESCRIPTORS: Semaphore = Semaphore::const_new(160);
    DESCRIPTORS.acquire_many(count).await.unwrap()
}

/// Creates a runtime like an application's, sends a request from it, and wins an election with the same SDK client.
fn lead_in_new_runtime(server: &Server, credentials: &ShortLived) -> (Runtime, Elector, Leadership) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(WORKER_THREADS).enable_all().build().unwrap();
    let client = renewing_client(&server.url(), credentials);

    let (elector, leadership) = runtime.block_on(async {
        // This request opens a connection that belongs to the user's runtime.
        client.list_tables().send().await.unwrap();

        let builder = LockClient::builder(&client, "locks").create_table().timing(Timing::aggressive());
        let locks = builder.build().await.unwrap();
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        (elector, leadership)
    });
    (runtime, elector, leadership)
}

/// Blocks the runtime's worker threads and the calling thread for `time`. Meanwhile calls `check` every 5 ms on the
/// calling thread, with the time that had elapsed before the call.
fn block_runtime(runtime: &Runtime, time: Duration, mut check: impl FnMut(Duration)) {
    for _ in 0..WORKER_THREADS {
        runtime.spawn(async move { std::thread::sleep(time) });
    }

    runtime.block_on(async {
        let start = instant();
        while start.elapsed() < time {
            check(start.elapsed());
            std::thread::sleep(Duration::from_millis(5));
        }
    });
}

/// Blocking the application's runtime for two lease durations delays no heartbeat (rule R10). The runtime has opened
/// connections with the same SDK client before, and the credentials expire while it is blocked.
#[test]
fn blocked_runtime_does_not_end_lease() {
    let server = Server::start();
    let credentials = ShortLived::default();
    let (runtime, _elector, leadership) = lead_in_new_runtime(&server, &credentials);
    let updates = || server.calls_since(0).iter().filter(|call| call.operation == "UpdateItem" && call.applied).count();
    let credential_loads = || credentials.provided.load(Ordering::SeqCst);
    let updates_before = updates();
    let loads_before = credential_loads();

    block_runtime(&runtime, Timing::aggressive().lease() * 2, |elapsed| {
        assert!(leadership.is_valid(), "the leadership ended after {elapsed:?}");
    });

    assert_in_range("the heartbeats in two leases", updates() - updates_before, 6..);
    assert_in_range("the renewals of the credentials", credential_loads() - loads_before, 1..);
    runtime.block_on(leadership.resign());
}

/// The store hangs while the application's runtime is blocked. `is_valid()` still turns `false` before the lease
/// expires (rules R9 and R10).
#[test]
fn blocked_thread_detects_its_own_deadline() {
    let server = Server::start();
    let (runtime, elector, leadership) = lead_in_new_runtime(&server, &ShortLived::default());
    let timing = Timing::aggressive();
    let status = elector.status();

    server.hang();
    let mut last_valid_after = Duration::ZERO;
    let mut first_invalid_after = None;
    let mut has_become_follower = false;
    // `elapsed` is read before the check, so a slow machine cannot make the test fail.
    block_runtime(&runtime, timing.lease(), |elapsed| {
        if leadership.is_valid() {
            assert_eq!(first_invalid_after, None, "a lost leadership must stay lost");
            last_valid_after = elapsed;
        } else {
            first_invalid_after.get_or_insert(elapsed);
            assert!(!status.latest().is_leader(), "the status must agree with the leadership");
            has_become_follower |= status.latest().role == Role::Follower;
        }
    });

    assert_invalid(&leadership);
    assert_in_range("the time until the last valid check", last_valid_after, ..=timing.validity());
    let first_invalid_after = first_invalid_after.expect("the leadership must end while the thread is blocked");
    assert_in_range(
        "the time until the first invalid check",
        first_invalid_after,
        timing.validity() - timing.heartbeat()..,
    );
    assert!(has_become_follower, "the role must change while user code is blocked");
    let is_cancelled = leadership.cancelled().now_or_never().is_some();
    assert!(is_cancelled, "the keeper is not blocked, so it must have fired the cancellation token");
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_endpoint_is_an_error() {
    // The listener is closed immediately, so its port refuses connections.
    let closed_port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let locks = http_client_builder(&format!("http://127.0.0.1:{closed_port}")).build().await.unwrap();
    assert!(!locks.table_was_checked(), "the client cannot have reached the table");

    let error = locks.acquire("job").wait_up_to(Duration::from_secs(2)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");

    // A campaign continues, and reports the error in the status.
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let campaign = timeout(Duration::from_secs(2), elector.campaign()).await;
    assert!(campaign.is_err(), "the campaign must continue, but returned {campaign:?}");
    let last_error = elector.status().latest().last_error.clone().unwrap();
    assert_eq!(last_error.kind, ErrorKind::Unavailable, "{last_error:?}");
}

/// Locks and leaderships may outlive the application's runtimes. Dropping them outside of a runtime neither blocks nor
/// panics, and the client's background thread still releases the leases.
#[test]
fn handles_can_be_dropped_outside_a_runtime() {
    let engine = Embedded::in_memory().unwrap();
    let runtime = Runtime::new().unwrap();
    let (lock, leadership, view) = runtime.block_on(async {
        let locks = embedded_client(&engine).await;
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        let view = leadership.view();
        let lock = locks.acquire("job").await.unwrap();
        (lock, leadership, view)
    });

    // The client's background thread has its own runtime, so it continues to renew both leases.
    drop(runtime);
    assert_valid(&lock);
    assert_valid(&leadership);
    std::thread::sleep(Timing::aggressive().lease());
    assert_valid(&lock);
    assert_valid(&leadership);

    drop(lock);
    drop(leadership);
    drop(view);

    Runtime::new().unwrap().block_on(async {
        let locks = embedded_client(&engine).await;
        let start = instant();
        for key in ["job", "e"] {
            while !locks.get(key).await.unwrap().unwrap().is_released() {
                assert!(start.elapsed() < Duration::from_secs(30), "the keeper has not released `{key}`");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn panicking_sdk_factory_is_a_build_error() {
    let engine = Embedded::in_memory().unwrap();
    let builder = LockClient::builder(&engine.client(), "locks");

    let built = builder.sdk_factory(|| async { panic!("injected: no configuration") }).build().await;

    assert_eq!(built.unwrap_err().kind(), ErrorKind::KeeperFailed);
}

/// Two engines open one database file, as two processes would.
#[tokio::test(flavor = "multi_thread")]
async fn two_engines_share_a_database_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locks.db");
    let first_engine = Embedded::open(&path).unwrap();
    let second_engine = Embedded::open(&path).unwrap();
    let first = embedded_client(&first_engine).await;
    let second = embedded_client(&second_engine).await;

    let lock = first.acquire("job").await.unwrap();
    assert_busy(second.try_acquire("job").await);

    lock.release().await.unwrap();
    let next = second.acquire("job").wait_up_to(Duration::from_secs(30)).await.unwrap();
    assert_eq!(next.fencing_token().unwrap(), 2);
}

#[test]
fn folder_is_no_database_file() {
    let folder = tempfile::tempdir().unwrap();

    let error = Embedded::open(folder.path()).unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}

/// A new database file at the same path would elect its own leaders, so the old engine must notice that its file is
/// gone.
#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn deleted_or_replaced_database_file_is_detected() {
    use std::os::unix::fs::PermissionsExt;

    // `change` is also the word that the engine's errors must contain.
    for change in ["deleted", "replaced"] {
        let _case = case!(change);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("locks.db");
        let old_engine = Embedded::open(&path).unwrap();
        let old_client = embedded_client(&old_engine).await;
        let lock = old_client.acquire("job").await.unwrap();

        for name in ["locks.db", "locks.db-wal", "locks.db-shm"] {
            let file = folder.path().join(name);
            // The files with the suffixes `-wal` and `-shm` do not always exist.
            let Ok(metadata) = std::fs::metadata(&file) else { continue };
            assert_eq!(metadata.permissions().mode() & 0o777, 0o600, "only its owner may access {name}");
            std::fs::rename(&file, folder.path().join(format!("old-{name}"))).unwrap();
        }
        let new_engine = if change == "replaced" { Some(Embedded::open(&path).unwrap()) } else { None };

        assert_error(lock.heartbeat().await, ErrorKind::Unavailable, change);
        let error = old_client.get("job").await.unwrap_err();
        assert_contains(&error, change);
        assert_contains(&error, "locks.db");
        timeout(Duration::from_secs(4), lock.cancelled()).await.expect("the lock must end at its deadline");

        if let Some(new_engine) = new_engine {
            let new_client = embedded_client(&new_engine).await;
            assert_acquired(new_client.try_acquire("job").await);
        }
    }
}
