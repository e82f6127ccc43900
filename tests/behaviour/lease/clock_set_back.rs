//! The clock goes back, as in a container that is restored elsewhere. Waits and checks that began before take no longer
//! than without that, apart from the wait for a lease (R9).

use std::future::IntoFuture;

use dynamo_elector::Elector;
use dynamo_elector::testing::Fault;
use tokio::time::Instant;

use crate::fixture::{candidate, lock_user};
use crate::support::{drop_after, millis, sleep, slow, within};

/// How long a client runs before its clock is set back.
const RUNS: u64 = 600_000;
const SET_BACK: u64 = 500_000;

#[tokio::test(start_paused = true)]
async fn acquire_waits_its_full_timeout() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    // The keeper compares its clocks only later.
    sleep(RUNS + 100).await;
    two.set_clock_back(millis(SET_BACK));
    let waiting = tokio::spawn(two.acquire("job").wait_up_to(millis(60_000)).into_future());
    sleep(5_000).await;
    lock.release().await.unwrap();
    let next = within(60_000, waiting).await.unwrap();
    assert!(next.is_ok(), "{next:?}");
}

#[tokio::test(start_paused = true)]
async fn handoff_yields_no_longer() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    sleep(RUNS).await;
    leadership.hand_off().await;
    locks.set_clock_back(millis(SET_BACK));
    sleep(1_000).await;
    let began = Instant::now();
    // As in a loop with `select!`, which drops the campaign when something else happens.
    while drop_after(8_000, elector.campaign()).await.is_none() {
        assert!(began.elapsed() < millis(20_000), "nobody leads");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn missing_permission_is_checked_again() {
    let [one, two] = candidate().pair().await;
    let _leader = one.acquire("e").await.unwrap();
    two.faults.set(|call| if call.operation == "UpdateItem" { Fault::AccessDenied } else { Fault::Deliver });
    let standby = Elector::builder(&two, "e").start().unwrap().into_elector();
    sleep(RUNS).await;
    assert!(!standby.health().is_ready);
    two.set_clock_back(millis(SET_BACK));
    two.faults.set(|_| Fault::Deliver);
    sleep(15_000).await;
    assert!(standby.health().is_ready, "{:?}", standby.health());
}

#[tokio::test(start_paused = true)]
async fn silent_store_is_noticed() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").start().unwrap().into_elector();
    sleep(RUNS).await;
    assert!(elector.health().is_ready);
    locks.set_clock_back(millis(SET_BACK));
    locks.faults.set(|_| Fault::LoseRequest);
    sleep(60_000).await;
    assert!(!elector.health().is_ready, "{:?}", elector.health());
}

#[tokio::test(start_paused = true)]
async fn blocked_work_is_noticed() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let mut run = Box::pin(elector.run(async |leadership| {
        leadership.cancelled().await;
        Ok(())
    }));
    assert!(drop_after(RUNS, &mut run).await.is_none());
    assert!(elector.health().is_live);
    locks.set_clock_back(millis(SET_BACK));
    // Nothing polls the work any more.
    sleep(60_000).await;
    assert!(!elector.health().is_live, "{:?}", elector.health());
}

/// R2: the clock of a follower is right, apart from some readings that are too high. The errors do not add up.
#[tokio::test(start_paused = true)]
async fn high_readings_do_not_depose_leader() {
    for (readings, error) in [(200, millis(60)), (1, millis(60_000))] {
        let [one, two] = lock_user().pair().await;
        let lock = one.acquire("job").await.unwrap();
        let reader = two.acquire("other").await.unwrap();
        let mut next = tokio::spawn(two.acquire("job").into_future());
        sleep(3_000).await;
        for _ in 0..readings {
            two.suspend(error);
            reader.held_for();
            two.set_clock_back(error);
            reader.held_for();
        }
        let won = tokio::time::timeout(millis(1_000), &mut next).await;
        assert!(won.is_err() || !lock.is_valid(), "two valid holders: {won:?} and {lock:?}");
    }
}

/// After a small step back the time almost stands still. A heartbeat that was sent before a request is still older.
#[tokio::test(start_paused = true)]
async fn earlier_heartbeat_answers_no_request() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| slow(10, 20));
    sleep(1_000).await;
    lock.held_for();
    locks.set_clock_back(millis(45));
    let (_, left) = tokio::join!(lock.heartbeat().into_future(), async {
        sleep(10).await;
        lock.extend(millis(60_000)).await.unwrap();
        lock.remaining()
    });
    assert!(left > millis(59_000), "{left:?}");
}
