//! User code that holds, delays or repeats calls must not delay the keeper's heartbeats or deadlines.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, EndReason, Leadership, LockClient, Role, Status, Timing};
use futures::StreamExt;
use futures::executor::block_on;

const TIMING: fn() -> Timing = Timing::aggressive;

/// A leader with its own client and keeper, and the number of its writes.
struct TestLeader {
    engine: Embedded,
    faults: Faults,
    sent: Arc<AtomicU64>,
    locks: LockClient,
    elector: Elector,
    leadership: Leadership,
}

impl TestLeader {
    async fn new() -> Self {
        let (engine, faults) = (Embedded::in_memory().unwrap(), Faults::none());
        let sent = Arc::<AtomicU64>::default();
        let sent_log = Arc::clone(&sent);
        faults.set(move |call| {
            if call.operation == "UpdateItem" && call.body.contains(r#""key":{"S":"e"}"#) {
                sent_log.fetch_add(1, Ordering::SeqCst);
            }
            Fault::Deliver
        });
        let builder = LockClient::builder(&engine.client_with_faults(&faults), "locks").share_http_client(true);
        let locks = builder.create_table().timing(TIMING()).build().await.unwrap();
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        Self { engine, faults, sent, locks, elector, leadership }
    }

    /// The term has gone on, and at least half of the heartbeats that were due in `time` were sent.
    #[track_caller]
    fn assert_renewed(&self, time: Duration) {
        assert!(self.leadership.is_valid(), "{:?}", self.leadership.end_reason());
        let (sent, due) = (self.sent.load(Ordering::SeqCst), time.as_millis() / TIMING().heartbeat().as_millis());
        assert!(u128::from(sent) > due / 2, "{sent} writes for {due} heartbeats");
    }
}

/// A way to hold a status for three leases.
type Hold = fn(&Elector, Duration);

fn status_in_match(elector: &Elector, time: Duration) {
    match elector.status().latest().role {
        Role::Leader => std::thread::sleep(time),
        other => panic!("{other:?}"),
    }
}

fn status_in_variable(elector: &Elector, time: Duration) {
    let status: Arc<Status> = elector.status().latest();
    std::thread::sleep(time);
    assert_eq!(status.role, Role::Leader);
}

fn status_across_await(elector: &Elector, time: Duration) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let watch = elector.status();
        let (status, clone) = (watch.latest(), watch.clone());
        tokio::time::sleep(time).await;
        assert_eq!(status.role, Role::Leader, "a status is a snapshot");
        assert!(clone.latest().epoch > status.epoch, "the watch shows later changes");
    });
}

fn slow_predicate(elector: &Elector, time: Duration) {
    let mut calls = 0;
    let status = block_on(elector.status().wait_for(|_| {
        calls += 1;
        std::thread::sleep(time);
        true
    }));
    assert_eq!((status.unwrap().role, calls), (Role::Leader, 1));
}

fn stream_item(elector: &Elector, time: Duration) {
    let mut stream = elector.status().into_stream();
    let item = block_on(stream.next()).unwrap();
    std::thread::sleep(time);
    assert_eq!(item.role, Role::Leader);
}

fn panicking_predicate(elector: &Elector, time: Duration) {
    let mut watch = elector.status();
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        block_on(watch.wait_for(|_| panic!("a panicking predicate"))).map(|_| ())
    }));
    assert!(result.is_err());
    std::thread::sleep(time);
    assert_ne!(watch.latest().role, Role::Leader, "the watch still works");
}

/// A tokio watch channel would let each of these block the keeper: no heartbeats, and no cancellation at the deadline.
#[test]
fn held_status_does_not_delay_heartbeats_or_cancellation() {
    let _alone = crate::alone();
    let holds: [Hold; 6] =
        [status_in_match, status_in_variable, status_across_await, slow_predicate, stream_item, panicking_predicate];
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let leaders = runtime.block_on(futures::future::join_all(holds.map(|_| TestLeader::new())));
    let healthy = TIMING().lease() * 2;
    let holding_threads: Vec<_> = leaders
        .iter()
        .zip(holds)
        .map(|(leader, hold)| {
            let elector = leader.elector.clone();
            std::thread::spawn(move || hold(&elector, TIMING().lease() * 3 + Duration::from_millis(500)))
        })
        .collect();
    std::thread::sleep(healthy);
    for leader in &leaders {
        leader.assert_renewed(healthy);
        leader.faults.set(|_| Fault::LoseRequest);
    }
    for (index, leader) in leaders.iter().enumerate() {
        block_on(leader.leadership.cancelled());
        assert!(!holding_threads[index].is_finished(), "hold {index}: the token must fire while the status is held");
    }
    holding_threads.into_iter().for_each(|thread| thread.join().unwrap());
}

/// Five seconds, or the number in `HOLDING_UP_SECONDS`.
fn time() -> Duration {
    Duration::from_secs(std::env::var("HOLDING_UP_SECONDS").map_or(5, |text| text.parse().unwrap()))
}

/// Runs `work` repeatedly on this many threads until the time is over. Returns how often it ran.
fn run_in_threads<F: Fn() + Send + Sync + 'static>(threads: usize, time: Duration, work: F) -> u64 {
    let (work, stop, runs) = (Arc::new(work), Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let threads: Vec<_> = (0..threads)
        .map(|_| {
            let (work, stop, runs) = (Arc::clone(&work), Arc::clone(&stop), Arc::clone(&runs));
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    work();
                    runs.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();
    std::thread::sleep(time);
    stop.store(true, Ordering::Relaxed);
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    runs.load(Ordering::Relaxed)
}

/// Reads of the status in a loop, from many threads, must not delay the keeper.
#[test]
fn concurrent_status_reads_do_not_delay_heartbeats() {
    let _alone = crate::alone();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let busy = runtime.block_on(TestLeader::new());
    let elector = busy.elector.clone();
    let runs = run_in_threads(100, time(), move || {
        let status = elector.status();
        assert!(status.latest().is_leader(), "{:?}", status.latest());
        assert!(elector.health().is_live, "{:?}", elector.health());
        assert!(futures::FutureExt::now_or_never(elector.transitions().next()).is_none());
        drop(elector.leadership().unwrap());
    });
    println!("{runs} reads");
    busy.assert_renewed(time());
}

/// Calls of `advertise` in a loop must not queue up ahead of the heartbeats.
#[test]
fn advertising_in_a_loop_does_not_end_leadership() {
    let _alone = crate::alone();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let leader = runtime.block_on(TestLeader::new());
    let (leadership, count) = (Arc::new(leader.leadership), AtomicU64::new(0));
    let (shared, writes) = (Arc::clone(&leadership), leader.sent.load(Ordering::SeqCst));
    let runs = run_in_threads(4, time(), move || {
        shared.advertise(format!("{}", count.fetch_add(1, Ordering::Relaxed))).unwrap();
    });
    assert!(leadership.is_valid(), "the lease has ended: {:?}", leadership.end_reason());
    assert_eq!(leadership.end_reason(), None);
    let writes = leader.sent.load(Ordering::SeqCst) - writes;
    let max_writes = 3 + 5 * time().as_millis() / TIMING().heartbeat().as_millis();
    println!("{runs} calls, {writes} writes");
    assert!(
        runs > 10_000 && u128::from(writes) <= max_writes,
        "{writes} writes for {runs} calls, {max_writes} at most"
    );
    // The last value counts, in the record and in the leader's own status.
    leadership.advertise("the last one").unwrap();
    std::thread::sleep(TIMING().heartbeat());
    let record = runtime.block_on(leader.locks.get("e")).unwrap().unwrap();
    assert_eq!(record.data(), Some(&b"the last one"[..]));
    assert_eq!(leader.elector.status().latest().leader.as_ref().unwrap().advertised_text(), Some("the last one"));
    drop(leader.engine);
}

/// Calls to the client, its lock and its elector in a loop, mostly without waiting for the results.
#[test]
fn request_loops_neither_delay_heartbeats_nor_leak_memory() {
    let _alone = crate::alone();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let busy = runtime.block_on(TestLeader::new());
    let lock = Arc::new(runtime.block_on(async { busy.locks.acquire("job").await.unwrap() }));
    let (locks, elector) = (busy.locks.clone(), busy.elector.clone());
    let poll_once = |future: &mut (dyn Future<Output = ()> + Unpin)| {
        let _ = futures::FutureExt::now_or_never(future);
    };
    let before = resident();
    let runs = run_in_threads(4, time(), move || {
        poll_once(&mut Box::pin(async { drop(locks.acquire("other").await) }));
        poll_once(&mut Box::pin(async { drop(locks.try_acquire("other").await) }));
        poll_once(&mut Box::pin(async { drop(locks.get("other").await) }));
        poll_once(&mut Box::pin(async { drop(lock.heartbeat().await) }));
        drop((lock.data(), lock.attributes()));
        drop(elector.leadership().unwrap());
        elector.resume();
    });
    busy.assert_renewed(time());
    let growth = resident().saturating_sub(before);
    assert!(growth < 100, "{growth} MB for {runs} rounds");
}

/// Resident memory of this process, in MB.
fn resident() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0) * 4 / 1_024
}

/// The keeper of a debug build can't renew all 150 leases at once. Its requests would time out, and the test would take
/// minutes.
const CONCURRENT_LOSSES: usize = 15;

/// The end reason must be set before the token fires, so that work can read it.
#[test]
fn end_reason_is_set_before_cancellation() {
    let _alone = crate::alone();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build().unwrap();
    let results = runtime.block_on(async {
        let engine = Embedded::in_memory().unwrap();
        let locks = LockClient::embedded(&engine, "locks").timing(TIMING()).build().await.unwrap();
        let losses = (0..150).map(|number| {
            let locks = locks.clone();
            tokio::spawn(async move {
                let elector = Elector::builder(&locks, format!("e-{number}")).stop_after_success(true).build().unwrap();
                let (status_source, results) = (elector.clone(), Arc::new(Mutex::new(Vec::new())));
                let (results_log, name) = (Arc::clone(&results), format!("e-{number}"));
                let work = elector.run(async move |leadership| {
                    locks.force_release(name.clone()).await?;
                    let work = leadership.guard(std::future::pending::<()>()).await;
                    let reasons = (status_source.status().latest().last_end, leadership.end_reason());
                    results_log.lock().unwrap().push((reasons, work.unwrap_err().to_string()));
                    Ok(())
                });
                work.await.unwrap();
                results.lock().unwrap().remove(0)
            })
        });
        futures::stream::iter(losses).buffer_unordered(CONCURRENT_LOSSES).collect::<Vec<_>>().await
    });
    let results: Vec<_> = results.into_iter().map(Result::unwrap).collect();
    // The reason itself does not matter: on a slow machine the deadline may come first.
    let is_consistent = |is_consistent: &(Option<EndReason>, Option<EndReason>)| {
        is_consistent.0.is_some_and(EndReason::is_forced) && is_consistent.0 == is_consistent.1
    };
    let wrong: Vec<_> = results.iter().filter(|(reasons, _)| !is_consistent(reasons)).collect();
    assert!(wrong.is_empty(), "{} of {} losses: {:?}", wrong.len(), results.len(), wrong[0]);
}
