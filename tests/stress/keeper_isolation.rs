//! The keeper is the thread that renews a client's leases and ends them at their deadlines. User code must not be able
//! to delay it, for example by holding a status or by calling the client in a loop.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, EndReason, Leadership, LockClient, Role, Status, Timing};
use dynamo_elector_rig::checks::{assert_in_range, assert_leads, assert_valid, is_update};
use futures::executor::block_on;
use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use tokio::runtime::Runtime;

use crate::support::reserve_machine;

fn timing() -> Timing {
    Timing::aggressive()
}

/// A leader with its own client and keeper.
struct TestLeader {
    _engine: Embedded,
    faults: Faults,
    writes: Arc<AtomicU64>,
    locks: LockClient,
    elector: Elector,
    leadership: Leadership,
}

impl TestLeader {
    async fn new() -> Self {
        let engine = Embedded::in_memory().unwrap();
        let faults = Faults::none();
        let writes = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&writes);
        faults.set(move |call| {
            if is_update(call) && call.body.contains(r#""key":{"S":"e"}"#) {
                counter.fetch_add(1, Ordering::SeqCst);
            }
            Fault::Deliver
        });

        let builder = LockClient::builder(&engine.client_with_faults(&faults), "locks").share_http_client(true);
        let locks = builder.create_table().timing(timing()).build().await.unwrap();
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        Self { _engine: engine, faults, writes, locks, elector, leadership }
    }

    /// How often the keeper has written the record of the election.
    fn writes(&self) -> u128 {
        self.writes.load(Ordering::SeqCst).into()
    }

    /// Checks that the term continues, and that the keeper sent more than half of the heartbeats due in `time`.
    #[track_caller]
    fn assert_renewed(&self, time: Duration) {
        assert_valid(&self.leadership);
        let writes = self.writes();
        let heartbeats_due = time.as_millis() / timing().heartbeat().as_millis();
        assert!(writes > heartbeats_due / 2, "{writes} writes for {heartbeats_due} heartbeats");
    }
}

/// A function that holds a status of the elector for the given time.
type HoldStatus = fn(&Elector, Duration);

const WAYS_TO_HOLD_STATUS: [(&str, HoldStatus); 6] = [
    ("in a match", hold_in_match),
    ("in a variable", hold_in_variable),
    ("across an await", hold_across_await),
    ("in a slow predicate", hold_in_slow_predicate),
    ("as an item of a stream", hold_as_stream_item),
    ("in a panicking predicate", hold_in_panicking_predicate),
];

fn hold_in_match(elector: &Elector, time: Duration) {
    match elector.status().latest().role {
        Role::Leader => std::thread::sleep(time),
        other => panic!("the elector must lead, but its role is {other:?}"),
    }
}

fn hold_in_variable(elector: &Elector, time: Duration) {
    let status: Arc<Status> = elector.status().latest();
    std::thread::sleep(time);
    assert_eq!(status.role, Role::Leader);
}

fn hold_across_await(elector: &Elector, time: Duration) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let watch = elector.status();
        let status = watch.latest();
        let cloned_watch = watch.clone();

        tokio::time::sleep(time).await;

        assert_eq!(status.role, Role::Leader, "a status is a snapshot");
        assert_in_range("the epoch of the watch's latest status", cloned_watch.latest().epoch, status.epoch + 1..);
    });
}

fn hold_in_slow_predicate(elector: &Elector, time: Duration) {
    let mut calls = 0;

    let status = block_on(elector.status().wait_for(|_| {
        calls += 1;
        std::thread::sleep(time);
        true
    }));

    assert_eq!(status.unwrap().role, Role::Leader);
    assert_eq!(calls, 1);
}

fn hold_as_stream_item(elector: &Elector, time: Duration) {
    let mut stream = elector.status().into_stream();
    let status = block_on(stream.next()).unwrap();
    std::thread::sleep(time);
    assert_eq!(status.role, Role::Leader);
}

fn hold_in_panicking_predicate(elector: &Elector, time: Duration) {
    let mut watch = elector.status();

    let result = catch_unwind(AssertUnwindSafe(|| block_on(watch.wait_for(|_| panic!("a panicking predicate")))));

    assert!(result.is_err(), "the panic must reach the caller: {result:?}");
    std::thread::sleep(time);
    assert_ne!(watch.latest().role, Role::Leader, "the watch must still show changes");
}

/// If the status were borrowed from a tokio watch channel, each of [`WAYS_TO_HOLD_STATUS`] would block the keeper. The
/// keeper would then send no heartbeats, and would not cancel the work at the deadline.
#[test]
fn held_status_does_not_delay_heartbeats_or_cancellation() {
    let _machine = reserve_machine();
    let runtime = Runtime::new().unwrap();
    let leaders = runtime.block_on(join_all(WAYS_TO_HOLD_STATUS.map(|_| TestLeader::new())));
    let healthy_time = timing().lease() * 2;
    let holding_time = timing().lease() * 3 + Duration::from_millis(500);

    let mut holding_threads = Vec::new();
    for (leader, (way, hold)) in leaders.iter().zip(WAYS_TO_HOLD_STATUS) {
        let elector = leader.elector.clone();
        holding_threads.push((way, std::thread::spawn(move || hold(&elector, holding_time))));
    }

    std::thread::sleep(healthy_time);
    for leader in &leaders {
        leader.assert_renewed(healthy_time);
        leader.faults.set(|_| Fault::LoseRequest);
    }

    for (leader, (way, thread)) in leaders.iter().zip(&holding_threads) {
        block_on(leader.leadership.cancelled());
        assert!(!thread.is_finished(), "the cancellation token must fire while the status is held {way}");
    }
    for (_, thread) in holding_threads {
        thread.join().unwrap();
    }
}

/// How long a test repeats its calls: five seconds, or the number in `CALL_LOOP_SECONDS`.
fn loop_time() -> Duration {
    Duration::from_secs(std::env::var("CALL_LOOP_SECONDS").map_or(5, |text| text.parse().unwrap()))
}

/// Repeats `work` on this many threads for [`loop_time`]. Returns how often the work ran.
fn repeat_on_threads(threads: usize, work: impl Fn() + Sync) -> u64 {
    let time = loop_time();
    let must_stop = AtomicBool::new(false);
    let rounds = AtomicU64::new(0);

    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !must_stop.load(Ordering::Relaxed) {
                    work();
                    rounds.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        std::thread::sleep(time);
        must_stop.store(true, Ordering::Relaxed);
    });
    rounds.into_inner()
}

#[test]
fn concurrent_status_reads_do_not_delay_heartbeats() {
    let _machine = reserve_machine();
    let runtime = Runtime::new().unwrap();
    let leader = runtime.block_on(TestLeader::new());
    let elector = &leader.elector;

    let reads = repeat_on_threads(100, || {
        assert_leads(elector);
        let health = elector.health();
        assert!(health.is_live, "{health:?}");
        let transition = elector.transitions().next().now_or_never();
        assert!(transition.is_none(), "a steady leader has no transition: {transition:?}");
        drop(elector.leadership().unwrap());
    });

    println!("{reads} reads");
    leader.assert_renewed(loop_time());
}

/// Calls of `advertise` in a loop must not queue up ahead of the heartbeats.
#[test]
fn advertising_in_a_loop_does_not_end_leadership() {
    let _machine = reserve_machine();
    let runtime = Runtime::new().unwrap();
    let leader = runtime.block_on(TestLeader::new());
    let leadership = &leader.leadership;
    let next_value = AtomicU64::new(0);
    let writes_before = leader.writes();

    let calls = repeat_on_threads(4, || {
        leadership.advertise(next_value.fetch_add(1, Ordering::Relaxed).to_string()).unwrap();
    });

    assert_valid(leadership);
    assert_eq!(leadership.end_reason(), None);
    let writes = leader.writes() - writes_before;
    println!("{calls} calls, {writes} writes");
    assert_in_range("the calls of `advertise`", calls, 10_001..);
    // The keeper coalesces the calls into about five writes per heartbeat interval at most.
    let max_writes = 3 + 5 * loop_time().as_millis() / timing().heartbeat().as_millis();
    assert_in_range("the writes", writes, ..=max_writes);

    // The last value reaches both the record and the leader's own status.
    leadership.advertise("the last one").unwrap();
    std::thread::sleep(timing().heartbeat());
    let record = runtime.block_on(leader.locks.get("e")).unwrap().unwrap();
    assert_eq!(record.data(), Some(&b"the last one"[..]));
    let status = leader.elector.status().latest();
    assert_eq!(status.leader.as_ref().unwrap().advertised_text(), Some("the last one"));
}

/// Polls a call once, and then drops the call without waiting for its result.
fn start_and_abandon(call: impl IntoFuture) {
    drop(call.into_future().now_or_never());
}

/// Four threads call a client, its lock and its elector in a loop, mostly without waiting for the results.
#[test]
fn request_loops_neither_delay_heartbeats_nor_leak_memory() {
    let _machine = reserve_machine();
    let runtime = Runtime::new().unwrap();
    let leader = runtime.block_on(TestLeader::new());
    let TestLeader { locks, elector, .. } = &leader;
    let lock = runtime.block_on(async { locks.acquire("job").await.unwrap() });
    let megabytes_before = resident_megabytes();

    let rounds = repeat_on_threads(4, || {
        start_and_abandon(locks.acquire("other"));
        start_and_abandon(locks.try_acquire("other"));
        start_and_abandon(locks.get("other"));
        start_and_abandon(lock.heartbeat());
        drop(lock.data());
        drop(lock.attributes());
        drop(elector.leadership().unwrap());
        elector.resume();
    });
    drop(lock);

    leader.assert_renewed(loop_time());
    let growth = resident_megabytes().saturating_sub(megabytes_before);
    assert!(growth < 100, "the process grew by {growth} MB in {rounds} rounds");
}

/// The resident memory of this process, or 0 on a system without `/proc`.
fn resident_megabytes() -> u64 {
    const KILOBYTES_PER_PAGE: u64 = 4;
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
    pages * KILOBYTES_PER_PAGE / 1_024
}

const LOSSES: usize = 150;
/// How many elections run at a time. In a debug build the keeper can't renew all [`LOSSES`] leases concurrently: its
/// requests would time out, and the test would take minutes.
const CONCURRENT_LOSSES: usize = 15;

/// What the work of a term reads immediately after its cancellation.
#[derive(Debug)]
struct ReasonsAtCancellation {
    in_status: Option<EndReason>,
    in_leadership: Option<EndReason>,
}

/// Wins the election with this name, and loses the term through `force_release`.
async fn lose_term(locks: LockClient, election: String) -> ReasonsAtCancellation {
    let elector = Elector::builder(&locks, election.clone()).stop_after_success(true).build().unwrap();
    let reasons_by_term = Arc::new(Mutex::new(Vec::new()));

    let work = {
        let elector = elector.clone();
        let reasons_by_term = Arc::clone(&reasons_by_term);
        async move |leadership: Leadership| {
            locks.force_release(election.clone()).await?;
            let guarded = leadership.guard(std::future::pending::<()>()).await;
            let in_status = elector.status().latest().last_end;
            let in_leadership = leadership.end_reason();
            guarded.expect_err("only the cancellation can end the guarded future");
            reasons_by_term.lock().unwrap().push(ReasonsAtCancellation { in_status, in_leadership });
            Ok(())
        }
    };
    elector.run(work).await.unwrap();

    reasons_by_term.lock().unwrap().remove(0)
}

/// The end reason must be set before the cancellation token fires, so that the work can read the reason.
#[test]
fn end_reason_is_set_before_cancellation() {
    let _machine = reserve_machine();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build().unwrap();

    let results: Vec<_> = runtime.block_on(async {
        let engine = Embedded::in_memory().unwrap();
        let locks = LockClient::embedded(&engine, "locks").timing(timing()).build().await.unwrap();
        let losses = (0..LOSSES).map(|number| tokio::spawn(lose_term(locks.clone(), format!("e-{number}"))));
        futures::stream::iter(losses).buffer_unordered(CONCURRENT_LOSSES).collect().await
    });

    for result in results {
        let reasons = result.unwrap();
        // Any reason for a lost lease passes, because on a slow machine the lease may expire before `force_release`.
        assert!(reasons.in_status.is_some_and(EndReason::is_forced), "{reasons:?}");
        assert_eq!(reasons.in_leadership, reasons.in_status);
    }
}
