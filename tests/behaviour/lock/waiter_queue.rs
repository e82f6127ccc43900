//! Several waiters for one lock: their order, their requests, and how they give up.

use std::future::IntoFuture;

use dynamo_elector::ErrorKind;
use dynamo_elector::testing::Fault;
use futures::future::join_all;
use tokio::time::Instant;

use crate::fixture::{admin, lock_user};
use crate::support::{drop_after, kind, millis, sleep, within};
use crate::workers::{clients, requests, turn};

#[tokio::test(start_paused = true)]
async fn waiters_of_one_client_follow_each_other_at_once_and_in_order() {
    let (all, start) = (clients(1, 0).await, Instant::now());
    let tokens = join_all((0..8).map(|_| turn(&all[0], 50))).await;
    assert!(start.elapsed() <= millis(420), "400 ms of work took {:?}", start.elapsed());
    assert_eq!(tokens, [1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(requests(&all), (1, 9), "a claim for each, and one release");
}

#[tokio::test(start_paused = true)]
async fn eight_clients_keep_the_lock_in_use() {
    for (round_trip, hold, limit) in [(0, 50, 550), (20, 50, 900), (0, 200, 1_800)] {
        let (all, start) = (clients(8, round_trip).await, Instant::now());
        join_all(all.iter().map(|locks| turn(locks, hold))).await;
        let (took, (reads, writes)) = (start.elapsed(), requests(&all));
        println!("round trip {round_trip} ms, 8 times {hold} ms: {took:?}, {reads} reads, {writes} writes");
        assert!(took <= millis(limit));
        // Ten reads cost as much as a write. No client needs less than 16 writes.
        assert!(hold > 50 || writes + reads / 10 <= 3 * 16);
    }
}

#[tokio::test(start_paused = true)]
async fn one_waiter_reads_for_all() {
    let mut reads = Vec::new();
    for waiters in [1, 50] {
        let all = clients(2, 20).await;
        let _held = all[0].acquire("job").await.unwrap();
        let waits = (0..waiters).map(|_| all[1].acquire("job").wait_up_to(millis(3_000)).into_future());
        let results = within(3_002, join_all(waits)).await;
        assert!(results.into_iter().all(|result| kind(result) == ErrorKind::Timeout));
        reads.push(requests(&all[1..]).0);
    }
    assert_eq!(reads[0], reads[1]);
}

/// The second of three gives up: in the queue, at its head, with its claim in flight, or with the lock.
#[tokio::test(start_paused = true)]
async fn waiter_that_gives_up_passes_its_turn_on() {
    for (after, is_dropped) in (5..150).step_by(10).flat_map(|after| [(after, true), (after, false)]) {
        let all = clients(1, 20).await;
        let second = async {
            if is_dropped {
                drop_after(after, all[0].acquire("job")).await;
            } else if let Err(error) = within(after + 2, all[0].acquire("job").wait_up_to(millis(after))).await {
                // The first caller holds the lock from the response to its claim.
                let expected = if after < 40 { ErrorKind::Unavailable } else { ErrorKind::Timeout };
                assert_eq!(error.kind(), expected, "after {after} ms");
            }
        };
        within(260, async { tokio::join!(biased; turn(&all[0], 50), second, turn(&all[0], 50)) }).await;
    }
}

#[tokio::test(start_paused = true)]
async fn queued_waiters_report_failures_of_the_store() {
    for (fault, expected) in [
        (Fault::Throttle, ErrorKind::Throttled),
        (Fault::LoseRequest, ErrorKind::Unavailable),
        (Fault::AccessDenied, ErrorKind::AccessDenied),
    ] {
        for operation in ["GetItem", "UpdateItem"] {
            let (all, fault) = (clients(1, 0).await, fault.clone());
            all[0].faults.set(move |call| if call.operation == operation { fault.clone() } else { Fault::Deliver });
            let waits = [5_000, 3_000, 5_000].map(|wait| all[0].acquire("job").wait_up_to(millis(wait)).into_future());
            let kinds: Vec<_> = within(5_002, join_all(waits)).await.into_iter().map(kind).collect();
            assert_eq!(kinds, [expected; 3], "{operation}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn tries_and_reentries_do_not_wait_in_the_queue() {
    let all = clients(1, 20).await;
    let tried = all[0].try_acquire("job").await.unwrap().unwrap();
    let [first, second] = [(); 2].map(|()| tokio::spawn(all[0].acquire("job").into_future()));
    sleep(14_300).await;
    assert!(within(25, all[0].try_acquire("job")).await.unwrap().is_none());
    drop(within(1, all[0].acquire("job").reentrant()).await.unwrap());
    tried.release().await.unwrap();
    let again = within(25, all[0].acquire("job").reentrant()).await.unwrap();
    let first = within(1, first).await.unwrap().unwrap();
    assert_eq!(first.fencing_token().unwrap(), again.fencing_token().unwrap());
    let third = tokio::spawn(all[0].acquire("job").into_future());
    sleep(1).await;
    all[0].shutdown().await;
    assert_eq!([kind(second.await.unwrap()), kind(third.await.unwrap())], [ErrorKind::ShutDown; 2]);
}

#[tokio::test(start_paused = true)]
async fn queued_waiter_gives_up_only_on_a_live_holder() {
    for is_dead in [false, true] {
        let all = clients(2, 20).await;
        let _held = all[0].acquire("job").await.unwrap();
        if is_dead {
            all[0].fail_keeper();
        }
        let _first = tokio::spawn(all[1].acquire("job").wait_up_to(millis(6_000)).into_future());
        sleep(1).await;
        let second = all[1].acquire("job").take_over_if_dead().wait_up_to(millis(500));
        assert_eq!(within(if is_dead { 10_100 } else { 3_100 }, second).await.is_ok(), is_dead);
    }
}

#[tokio::test(start_paused = true)]
async fn pause_for_others_fails_no_try_and_no_short_wait() {
    let all = clients(1, 20).await;
    for wait in [0, 30, 150] {
        for _ in 0..10 {
            let lock = all[0].acquire("job").wait_up_to(millis(wait)).await.unwrap();
            sleep(1_000).await;
            lock.release().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_says_whether_the_lock_is_paused() {
    let [one, two] = admin().pair().await;
    let _held = one.acquire("job").await.unwrap();
    for is_paused in [false, true] {
        let waits = [0, 500, 300].map(|wait| two.acquire("job").wait_up_to(millis(wait)).into_future());
        for error in join_all(waits).await.into_iter().map(Result::unwrap_err) {
            assert_eq!((error.kind(), error.is_paused()), (ErrorKind::Timeout, is_paused));
        }
        one.operator("ann").pause_after_term("job").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn queue_moves_on_when_a_local_lease_expires() {
    let (locks, start) = (lock_user().with(|settings| settings.heartbeats(false)).await, Instant::now());
    let _forgotten = locks.acquire("job").await.unwrap();
    assert_eq!(within(10_200, join_all([turn(&locks, 50), turn(&locks, 50)])).await, [2, 3]);
    assert!(start.elapsed() >= locks.timing().lease());
}

/// After a long hold the earlier callers read rarely, so the latest one is the first to notice the release.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn caller_with_time_to_spare_keeps_its_place_after_an_unnoticed_release() {
    let limits = [(Some(120_000), 120_000), (None, 120_000), (None, 6_000), (Some(600_000), 30_000)];
    for (earlier_limit, latest_limit) in limits {
        for held_for in (40_100..42_500).step_by(600) {
            let all = clients(2, 20).await;
            let held = all[0].acquire("job").await.unwrap();
            let token_after = async |delay: u64, limit: Option<u64>| {
                sleep(delay).await;
                let acquire = all[1].acquire("job");
                let acquire = if let Some(limit) = limit { acquire.wait_up_to(millis(limit)) } else { acquire };
                acquire.run(async |lock| Ok(lock.fencing_token()?)).await.unwrap()
            };
            let release = async {
                sleep(held_for).await;
                held.release().await.unwrap();
            };
            let (first, second, third, ()) = tokio::join!(
                token_after(1, earlier_limit),
                token_after(2, earlier_limit),
                token_after(held_for + 200, Some(latest_limit)),
                release
            );
            assert_eq!([first, second, third], [2, 3, 4], "{earlier_limit:?}, {latest_limit} ms, after {held_for} ms");
        }
    }
}
