//! A new client with a short timeout takes over the lock of a dead holder, but never the lock of a live holder.

use std::time::UNIX_EPOCH;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Acquire, Error, ErrorKind, Lock, LockClient};
use tokio::time::Instant;

use crate::checks::{assert_acquired, assert_busy, assert_contains, assert_in_range, assert_valid, case};
use crate::fixture::{TestClient, fence_record, lock_user};
use crate::support::{Lines, claims, cut, kind, millis, put, record, seconds, sleep, slow, within};

/// A client that has acquired the lock `job`, and whose requests are lost from then on.
async fn dead_holder() -> Result<TestClient, Error> {
    let dead = lock_user().await;
    let _lock = dead.acquire("job").await?;
    cut(&dead.faults);
    Ok(dead)
}

async fn try_take_over(locks: &LockClient) -> Result<Option<Lock>, Error> {
    locks.acquire("job").take_over_if_dead().try_now().await
}

#[tokio::test(start_paused = true)]
async fn short_wait_takes_over_after_one_lease() {
    // The last two timeouts expire while the claim or the write to the fence record is in flight.
    for wait_ms in [0, 5_000, 10_000, 10_100, 10_140] {
        let _case = case!(wait_ms);
        let next = dead_holder().await.unwrap().peer(2).with(fence_record).await;
        next.faults.set(|_| slow(20, 20));

        let start = Instant::now();
        let lock = within(10_300, next.acquire("job").take_over_if_dead().wait_up_to(millis(wait_ms))).await.unwrap();

        assert_in_range("time until the takeover", start.elapsed(), millis(10_000)..);
        assert_eq!(lock.fencing_token().unwrap(), 2, "the next holder gets the next fencing token");
    }
}

/// A heartbeat or a release proves that the holder was alive when the call began.
#[tokio::test(start_paused = true)]
async fn take_over_if_dead_gives_up_at_holders_heartbeat_or_release() {
    let [one, two] = lock_user().pair().await;
    let lock = within(1, try_take_over(&one)).await.unwrap().expect("a free lock is acquired immediately");

    assert_busy(within(3_500, try_take_over(&two)).await);
    let waited = within(5_001, two.acquire("job").take_over_if_dead().wait_up_to(millis(5_000))).await;
    assert_eq!(kind(waited), ErrorKind::Timeout);

    let release = async {
        sleep(1).await;
        lock.release().await.unwrap();
    };
    let (tried_before_release, ()) = tokio::join!(within(3_500, try_take_over(&two)), release);
    assert_busy(tried_before_release);
    assert_acquired(within(1, try_take_over(&two)).await);
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_tries_takes_over_even_if_it_releases_immediately() {
    let dead = dead_holder().await.unwrap();
    let faster = dead.peer(2).await;
    let slower = dead.peer(3).await;
    slower.faults.set(|_| slow(5, 5));

    let faster_try = async { assert_acquired(try_take_over(&faster).await) };
    let slower_try = async { assert_busy(try_take_over(&slower).await) };
    tokio::join!(faster_try, slower_try);
}

#[tokio::test(start_paused = true)]
async fn failed_takeover_reports_the_store_error() {
    for (fault, expected) in [(Fault::Throttle, ErrorKind::Throttled), (Fault::ServerError, ErrorKind::Unavailable)] {
        let _case = case!(fault);
        let next = dead_holder().await.unwrap().peer(2).await;
        next.faults.set(move |call| if claims(call) { fault.clone() } else { Fault::Deliver });

        let tried = within(18_100, try_take_over(&next)).await;

        assert_eq!(kind(tried), expected);
    }
}

/// The last heartbeat is old by the wall clock, so the caller waits instead of reporting the lock as held. The takeover
/// still comes only after the caller has watched the record for a whole lease.
#[tokio::test(start_paused = true)]
async fn first_call_gets_the_lock_of_a_holder_that_is_long_dead() {
    // In the last case, the holder's last heartbeat becomes a lease old during the wait.
    for (dead_for_ms, wait_ms) in [(10_001, 0), (48_000, 5_000), (3_600_000, 0), (7_000, 5_000)] {
        let _case = case!(dead_for_ms, wait_ms);
        let dead = dead_holder().await.unwrap();
        sleep(dead_for_ms).await;
        let next = dead.peer(2).await;
        next.faults.set(|_| slow(20, 20));

        let start = Instant::now();
        let lock = within(10_200, next.acquire("job").take_over_if_stale().wait_up_to(millis(wait_ms))).await.unwrap();

        assert_in_range("time until the takeover", start.elapsed(), millis(10_000)..);
        assert_eq!(lock.fencing_token().unwrap(), 2, "the next holder gets the next fencing token");
    }
}

#[tokio::test(start_paused = true)]
async fn take_over_if_stale_adds_no_wait_or_request_for_a_live_holder() {
    let living = lock_user().await;
    let _lock = living.acquire("job").await.unwrap();
    sleep(100_000).await;

    for wait_ms in [0, 100, 2_000, 15_000] {
        let _case = case!(wait_ms);
        let time_and_requests = async |configure: fn(Acquire) -> Acquire| {
            let next = living.peer(2).await;
            let start = Instant::now();
            let result = configure(next.acquire("job").refresh_every(millis(700))).wait_up_to(millis(wait_ms)).await;
            assert_eq!(kind(result), ErrorKind::Timeout);
            (start.elapsed(), next.faults.calls().len())
        };

        let without_option = time_and_requests(|acquire| acquire).await;
        let with_option = time_and_requests(Acquire::take_over_if_stale).await;

        assert_eq!(with_option, without_option, "the time and the requests, with and without `take_over_if_stale`");
    }
}

/// The caller's wall clock is a day ahead, so the live holder's record looks stale until its next heartbeat.
#[tokio::test(start_paused = true)]
async fn wrong_wall_clock_costs_only_the_wait_for_a_heartbeat() {
    let [living, next] = lock_user().pair().await;
    next.suspend(millis(86_400_000));
    let lock = living.acquire("job").await.unwrap();

    let tried = within(3_600, next.acquire("job").take_over_if_stale().try_now()).await;

    assert_busy(tried);
    assert_valid(&lock);
}

#[tokio::test(start_paused = true)]
async fn default_wait_gets_the_lock_of_a_holder_that_is_long_dead() {
    // Some timeouts expire while the claim or the write to the fence record is in flight.
    let waits_ms = [0, 100, 5_000, 9_990, 10_000, 10_100, 10_140, 30_000];
    let long_dead = [10_001, 3_600_000].into_iter().flat_map(|dead_for_ms| waits_ms.map(|wait| (dead_for_ms, wait)));
    // In the last case, the holder's last heartbeat becomes a lease old during the wait.
    for (dead_for_ms, wait_ms) in long_dead.chain([(7_000, 5_000)]) {
        let _case = case!(dead_for_ms, wait_ms);
        let dead = dead_holder().await.unwrap();
        sleep(dead_for_ms).await;
        let next = dead.peer(2).with(fence_record).await;
        next.faults.set(|_| slow(20, 20));

        let start = Instant::now();
        let lock = within(10_300, next.acquire("job").wait_up_to(millis(wait_ms))).await.unwrap();

        assert_in_range("time until the takeover", start.elapsed(), millis(10_000)..);
        assert_eq!(lock.fencing_token().unwrap(), 2, "the next holder gets the next fencing token");
    }
}

/// A short-lived program starts every 4 s. It works in each run that starts a lease or more after the crash.
#[tokio::test(start_paused = true)]
async fn short_lived_programs_work_again_after_a_crash() {
    let dead = dead_holder().await.unwrap();

    let mut have_worked = Vec::new();
    for seed in 2..8 {
        sleep(4_000).await;
        let process = dead.peer(seed).await;
        let output = within(10_100, process.acquire("job").try_run(async |_lock| Ok(()))).await.unwrap();
        have_worked.push(output.is_some());
    }

    assert_eq!(have_worked, [false, false, true, true, true, true]);
}

#[tokio::test(start_paused = true)]
async fn only_one_of_several_default_callers_takes_over() {
    let dead = dead_holder().await.unwrap();
    sleep(60_000).await;
    let one = dead.peer(2).await;
    let two = dead.peer(3).await;
    let wait = async |locks: &LockClient| locks.acquire("job").wait_up_to(seconds(1)).await.ok();
    let try_once = async |locks: &LockClient| locks.try_acquire("job").await.unwrap();

    let all_calls = async { tokio::join!(wait(&one), wait(&one), try_once(&one), wait(&two), try_once(&two)) };
    let results: [Option<Lock>; 5] = within(11_000, all_calls).await.into();

    assert_eq!(results.iter().flatten().count(), 1, "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn dead_holders_of_many_keys_cost_one_lease_and_none_beside_a_free_key() {
    let keys = |count: usize| (0..count).map(|n| format!("slot/{n}"));
    let dead = lock_user().await;
    let mut dead_locks = Vec::new();
    for key in keys(8) {
        dead_locks.push(dead.acquire(key).await.unwrap());
    }
    cut(&dead.faults);
    sleep(60_000).await;

    let with_free_key = dead.peer(2).await;
    assert_acquired(within(10, with_free_key.acquire_any(keys(9)).try_now()).await);

    let without_free_key = dead.peer(3).await;
    assert_acquired(within(10_100, without_free_key.acquire_any(keys(8)).try_now()).await);
}

#[tokio::test(start_paused = true)]
async fn default_wait_ends_at_its_limit_for_a_live_holder() {
    #[derive(Debug, Clone, Copy)]
    enum Circumstance {
        Ordinary,
        /// The caller's last read is so old that the heartbeat which it has shown is a lease old at the limit.
        RareReads,
        ReadsHangAfterTheFirst,
        /// Each heartbeat looks stale, but the caller sees a new one during its wait.
        WrongWallClock,
    }
    let cases = [
        (Circumstance::Ordinary, 0),
        (Circumstance::Ordinary, 100),
        (Circumstance::Ordinary, 15_000),
        (Circumstance::RareReads, 9_500),
        (Circumstance::ReadsHangAfterTheFirst, 9_000),
        (Circumstance::WrongWallClock, 5_000),
    ];

    for (circumstance, wait_ms) in cases {
        let _case = case!(circumstance, wait_ms);
        let [living, next] = lock_user().pair().await;
        let _lock = living.acquire("job").await.unwrap();
        while living.get("job").await.unwrap().unwrap().written_at() == Some(UNIX_EPOCH) {
            sleep(100).await;
        }
        sleep(1_500).await;

        let mut acquire = next.acquire("job").wait_up_to(millis(wait_ms));
        match circumstance {
            Circumstance::Ordinary => {}
            Circumstance::RareReads => acquire = acquire.refresh_every(seconds(10)),
            Circumstance::ReadsHangAfterTheFirst => {
                let start = Instant::now();
                next.faults.set(move |_| if start.elapsed().is_zero() { Fault::Deliver } else { Fault::LoseRequest });
            }
            Circumstance::WrongWallClock => next.suspend(seconds(86_400)),
        }

        within(wait_ms + 2, acquire).await.unwrap_err();
    }
}

/// A client does not read a lock that it holds, so the version that it knows is as old as its claim.
#[tokio::test(start_paused = true)]
async fn default_wait_ends_at_its_limit_for_a_holder_of_the_same_client() {
    let locks = lock_user().await;
    let _lock = locks.acquire("job").await.unwrap();

    for wait_ms in [100, 0, 5_000, 100] {
        let _case = case!(wait_ms);
        sleep(60_000).await;
        let result = within(wait_ms + 2, locks.acquire("job").wait_up_to(millis(wait_ms))).await;
        assert_eq!(kind(result), ErrorKind::Timeout);
    }
}

/// The version of a third-party client does not show when it was written, even if it looks as if it did.
#[tokio::test(start_paused = true)]
async fn default_wait_ends_at_its_limit_for_a_third_party_holder() {
    let locks = lock_user().await;
    put(&locks.engine, &record("019b7a52-6d3a-7a86-9b35-000000000001", "10s")).await;

    assert_busy(within(1, locks.try_acquire("job")).await);
    assert_eq!(kind(within(1_001, locks.acquire("job").wait_up_to(seconds(1))).await), ErrorKind::Timeout);
}

/// A client whose lock `job` has a lease of `lease_seconds`, and whose last heartbeat is two leases old.
async fn long_dead_holder(lease_seconds: u64) -> TestClient {
    let dead = lock_user().await;
    let lock = dead.acquire("job").await.unwrap();
    lock.set_lease(seconds(lease_seconds)).await.unwrap();
    cut(&dead.faults);
    dead.fail_keeper();
    sleep(2_000 * lease_seconds).await;
    dead
}

#[tokio::test(start_paused = true)]
async fn default_wait_is_extended_by_13_seconds_at_most() {
    for (lease_seconds, wait_seconds, is_acquired) in [(13, 0, true), (14, 0, false), (20, 8, true), (20, 6, false)] {
        let _case = case!(lease_seconds, wait_seconds);
        let next = long_dead_holder(lease_seconds).await.peer(2).await;

        let end_seconds = if is_acquired { lease_seconds } else { wait_seconds };
        let result = within(end_seconds * 1_000 + 10, next.acquire("job").wait_up_to(seconds(wait_seconds))).await;

        assert_eq!(result.is_ok(), is_acquired, "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn tries_do_not_wait_for_a_long_lease_and_log_one_error() {
    let next = long_dead_holder(3_600).await.peer(2).await;
    let (log, _recording) = Lines::record();

    for _ in 0..3 {
        assert_busy(within(1, next.try_acquire("job")).await);
        sleep(1_000).await;
    }

    assert_contains(log.text(), "ERROR");
    assert_eq!(log.text().matches("take_over_if_stale()").count(), 1, "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn try_beside_a_live_holder_with_a_long_lease_logs_no_error() {
    let (log, _recording) = Lines::record();
    let [holder, next] = lock_user().pair().await;
    let lock = holder.acquire("job").await.unwrap();
    lock.extend(seconds(20)).await.unwrap();

    for _ in 0..60 {
        assert_busy(next.try_acquire("job").await);
        sleep(1_000).await;
    }

    assert_eq!(log.errors(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn written_at_is_known_only_for_records_of_this_crate() {
    let locks = lock_user().await;
    sleep(61_500).await;

    let _lock = locks.acquire("job").await.unwrap();
    let own_record = locks.get("job").await.unwrap().unwrap();
    assert_eq!(own_record.written_at(), Some(UNIX_EPOCH + millis(61_500)));

    // This third-party version is a time-based UUID, like the versions of this crate.
    put(&locks.engine, &record("019b7a52-6d3a-7a86-9b35-000000000001", "10s")).await;
    let third_party_record = locks.get("job").await.unwrap().unwrap();
    assert_eq!(third_party_record.written_at(), None);
}
