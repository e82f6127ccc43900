//! Heartbeats: on schedule, on demand, and their effect on the record's data.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{Elector, EndReason, ErrorKind, ReleaseOutcome};
use tokio::time::{Instant, advance};

use crate::checks::{
    Requests, assert_acquired, assert_cancelled, assert_in_range, assert_invalid, assert_not_cancelled,
    assert_released, assert_unfinished, assert_valid, case, is_read, is_update,
};
use crate::default_timing::{LEASE, TICK, VALIDITY, assert_counts_from};
use crate::fixture::lock_user;
use crate::support::{
    attribute, bytes, claims, cut, delete, drop_after, kind, millis, on_updates, poll_once, raw, refusal, seconds,
    sleep, slow, value, within,
};

fn sets_data(call: &Call) -> bool {
    value(call, ":data").is_some()
}

#[tokio::test(start_paused = true)]
async fn lock_without_heartbeats_expires_without_requests() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();
    let acquired_at = Instant::now();
    let requests = Requests::from_now(&locks.faults);
    assert_eq!(attribute(&locks.engine, "heartbeatMillis").await, None, "the record announces no heartbeats");

    assert_unfinished(drop_after(7_990, lock.cancelled()).await);
    assert_valid(&lock);
    assert!(!lock.is_at_risk(), "a lock without heartbeats misses none, so it is not at risk");
    requests.assert_none();

    lock.cancelled().await;
    assert_in_range("time until the lock expires", acquired_at.elapsed(), millis(7_999)..=millis(8_002));
    assert_eq!(lock.end_reason(), Some(EndReason::Deadline));
    assert_invalid(&lock);
}

#[tokio::test(start_paused = true)]
async fn heartbeat_on_demand_extends_lock_from_its_send() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| slow(100, 300));

    for _ in 0..20 {
        sleep(7_000).await;
        let requests = Requests::from_now(&locks.faults);

        lock.heartbeat().await.unwrap();

        assert_eq!(requests.count(), 1, "a heartbeat is one request: {:?}", requests.operations());
        assert_in_range("validity 400 ms after the send", lock.remaining(), millis(7_598)..=millis(7_600));
    }
}

/// A condition names at most four versions, so the fourth unconfirmed heartbeat starts with a read. If that read is
/// denied, the heartbeat must fail as quickly as the earlier ones.
#[tokio::test(start_paused = true)]
async fn denied_heartbeat_on_demand_is_reported_immediately() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();

    locks.faults.set(|_| Fault::AccessDenied);
    for heartbeat in 1..=6 {
        let _case = case!(heartbeat);
        assert_eq!(kind(within(10, lock.heartbeat()).await), ErrorKind::AccessDenied);
    }

    locks.faults.set(|_| Fault::Deliver);
    lock.heartbeat().await.unwrap();
    assert_in_range("validity after a successful heartbeat", lock.remaining(), millis(7_999)..);
}

/// The validity of 8 s minus the heartbeat interval of 2.5 s, and 10 ms for timers.
const VALIDITY_BEFORE_NEXT_HEARTBEAT: Duration = Duration::from_millis(5_490);

#[tokio::test(start_paused = true)]
async fn extra_heartbeats_do_not_delay_scheduled_ones() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();

    for extra_heartbeats in [1, 2, 5, 50] {
        let _case = case!(extra_heartbeats);
        for _ in 0..extra_heartbeats {
            lock.heartbeat().await.unwrap();
        }

        for _ in 0..200 {
            sleep(100).await;
            assert_in_range("validity between heartbeats", lock.remaining(), VALIDITY_BEFORE_NEXT_HEARTBEAT..);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn advertising_does_not_delay_scheduled_heartbeats() {
    let locks = lock_user().await;
    let elector = Elector::builder(&locks, "election").build().unwrap();
    let leadership = elector.campaign().await.unwrap();

    for count in 0..20_u8 {
        leadership.advertise([count]).unwrap();
        sleep(10).await;
    }

    for _ in 0..600 {
        sleep(100).await;
        assert_in_range("validity between heartbeats", leadership.remaining(), VALIDITY_BEFORE_NEXT_HEARTBEAT..);
    }
}

/// The schedule counts from a heartbeat's first attempt, whenever the response arrives.
#[tokio::test(start_paused = true)]
async fn lost_heartbeat_responses_do_not_shift_schedule() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let send_times = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&send_times);
    locks.faults.set(move |_| {
        let mut log = log.lock().unwrap();
        log.push(Instant::now());
        // Both attempts of the first heartbeat lose their responses. The next heartbeat notices that they were applied.
        if log.len() <= 2 { Fault::LoseResponse } else { Fault::Deliver }
    });

    sleep(12_000).await;

    let send_times = send_times.lock().unwrap().clone();
    let sent_after: Vec<Duration> = send_times.iter().map(|time| *time - send_times[0]).collect();
    for due in [millis(2_500), millis(5_000), millis(7_500)] {
        let is_on_time = sent_after.iter().any(|sent| sent.abs_diff(due) <= millis(2));
        assert!(is_on_time, "no heartbeat was sent {due:?} after the first one: {sent_after:?}");
    }
    assert_valid(&lock);
}

#[tokio::test(start_paused = true)]
async fn heartbeats_replace_and_clear_data() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();

    lock.heartbeat().data("one").await.unwrap();
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("one")));
    assert_eq!(lock.data(), Some("one".into()));

    let requests = Requests::from_now(&locks.faults);
    sleep(30_000).await;
    assert_in_range("heartbeats in 30 s", requests.count(), 11..);
    requests.assert_none_matching("confirmed data is not sent again", sets_data);

    lock.heartbeat().data(Vec::new()).await.unwrap();
    assert_eq!(lock.data(), Some(Vec::new()), "empty data differs from no data");
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("")));

    lock.heartbeat().clear_data().await.unwrap();
    assert_eq!(lock.data(), None, "the holder's data is cleared");
    assert_eq!(attribute(&locks.engine, "data").await, None, "the table's data is cleared");

    // Of three heartbeats whose futures are dropped, the last one decides the data.
    poll_once(lock.heartbeat().data("first")).await;
    poll_once(lock.heartbeat().clear_data()).await;
    poll_once(lock.heartbeat().data("last")).await;
    sleep(100).await;
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("last")));
    assert_eq!(lock.data(), Some("last".into()));
}

#[tokio::test(start_paused = true)]
async fn unacknowledged_data_is_resent_until_confirmed() {
    for fault in [Fault::LoseResponse, Fault::LoseRequest] {
        let _case = case!(fault);
        let locks = lock_user().await;
        let lock = locks.acquire("job").await.unwrap();
        let start = Instant::now();
        locks.faults.set(move |_| if start.elapsed() <= millis(4_500) { fault.clone() } else { Fault::Deliver });

        assert_unfinished(drop_after(2_000, lock.heartbeat().data("new")).await);
        sleep(4_000).await;

        assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("new")));
        assert_eq!(lock.data(), Some("new".into()));
        for (call, injected) in locks.faults.calls() {
            if is_update(&call) && injected != Fault::Deliver {
                assert!(sets_data(&call), "each write before the confirmation must carry the data: {call:?}");
            }
        }

        let requests = Requests::from_now(&locks.faults);
        sleep(20_000).await;
        requests.assert_none_matching("confirmed data is not sent again", sets_data);
        assert_valid(&lock);
    }
}

/// New data is set while a heartbeat with old data is in flight. The new data must be written.
#[tokio::test(start_paused = true)]
async fn response_to_old_data_leaves_new_data_pending() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| slow(200, 200));
    poll_once(lock.heartbeat().data("old")).await;
    sleep(300).await;

    within(1_000, lock.heartbeat().data("new")).await.unwrap();

    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("new")));
    assert_eq!(lock.data(), Some("new".into()));
}

/// The data is too large only together with the record's other attributes, so only the table can refuse it.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn data_refused_by_table_does_not_end_lease() {
    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Refusal {
        /// The record exceeds the engine's size limit.
        ByEngine,
        /// The fault script refuses every write with data, with DynamoDB's message.
        Injected,
    }
    for has_heartbeats in [true, false] {
        for (refused, blob_size) in [(Refusal::ByEngine, 300 * 1024), (Refusal::Injected, 10)] {
            let _case = case!(refused, has_heartbeats);
            let locks = lock_user().with(|settings| settings.heartbeats(has_heartbeats)).await;
            let lock = locks.acquire("job").data("kept").attribute("blob", bytes(vec![1; blob_size])).await.unwrap();
            if refused == Refusal::Injected {
                let too_large = refusal("ValidationException", "Item size has exceeded the maximum allowed size");
                locks
                    .faults
                    .set(move |call| if call.body.contains(":data") { too_large.clone() } else { Fault::Deliver });
            }

            let requests = Requests::from_now(&locks.faults);
            let result = within(2_000, lock.heartbeat().data(vec![2; 150 * 1024])).await;
            assert_eq!(kind(result), ErrorKind::InvalidInput);
            assert_eq!(lock.data(), Some("kept".into()));

            for _ in 0..30 {
                sleep(1_000).await;
                if !has_heartbeats {
                    lock.heartbeat().await.unwrap();
                }
                assert_valid(&lock);
                assert!(lock.remaining() > millis(4_900), "the lock is renewed late: {lock:?}");
            }
            assert_in_range("requests in 30 s", requests.count(), 11..);
            let resent = requests.all()[1..].iter().filter(|call| sets_data(call)).count();
            assert_eq!(resent, 0, "refused data must not be sent again");

            let small_data = lock.heartbeat().data("small").await;
            if refused == Refusal::ByEngine {
                small_data.expect("data that fits must be accepted after the refusal");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lock_is_released_without_data_refused_by_table() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").data("kept").attribute("blob", bytes(vec![1; 300 * 1024])).await.unwrap();

    let start = Instant::now();
    let released = within(2_000, lock.release().data(vec![2; 150 * 1024])).await;

    assert_eq!(kind(released), ErrorKind::InvalidInput);
    assert_in_range("duration of the release", start.elapsed(), ..millis(1_000));
    let record = locks.get("job").await.unwrap().unwrap();
    assert!(record.is_released(), "the release must be repeated without the refused data");
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("kept")));
}

/// R11: a lock has at most two writes in flight, however many callers request heartbeats.
#[tokio::test(start_paused = true)]
async fn lock_has_at_most_two_heartbeats_in_flight() {
    let locks = lock_user().await;
    let lock = Arc::new(locks.acquire("job").await.unwrap());
    let most_in_flight = Arc::new(AtomicUsize::new(0));
    let log = Arc::clone(&most_in_flight);
    let mut in_flight_since = Vec::<Instant>::new();
    locks.faults.set(move |_| {
        in_flight_since.retain(|sent| sent.elapsed() < millis(500));
        in_flight_since.push(Instant::now());
        log.fetch_max(in_flight_since.len(), Ordering::Relaxed);
        slow(200, 300)
    });

    let mut callers = tokio::task::JoinSet::new();
    for number in 0..200 {
        let lock = Arc::clone(&lock);
        callers.spawn(async move {
            sleep(number * 37).await;
            within(1_500, lock.heartbeat()).await
        });
    }

    while let Some(joined) = callers.join_next().await {
        joined.unwrap().expect("each caller's heartbeat must succeed");
    }
    assert_in_range("most heartbeats in flight", most_in_flight.load(Ordering::Relaxed), 1..=2);
    assert_valid(&*lock);
}

/// A lease of 5 s shortens the operation timeout to 1 s. After that time, an unanswered heartbeat puts the lock at
/// risk.
#[tokio::test(start_paused = true)]
async fn unanswered_heartbeat_on_demand_is_reported_with_shorter_lease() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();
    lock.set_lease(millis(5_000)).await.unwrap();
    cut(&locks.faults);

    poll_once(lock.heartbeat()).await;

    within(1_100, lock.at_risk()).await;
    assert_valid(&lock);
}

/// Two heartbeats are in flight, so a third heartbeat waits. The lock is dropped before the third can be sent.
#[tokio::test(start_paused = true)]
async fn release_stores_data_of_waiting_heartbeat() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| slow(400, 400));
    for _ in 0..2 {
        poll_once(lock.heartbeat().data("old")).await;
        sleep(10).await;
    }
    let requests = Requests::from_now(&locks.faults);
    poll_once(lock.heartbeat().data("new")).await;
    sleep(10).await;
    requests.assert_none();

    drop(lock);
    sleep(5_000).await;

    assert_released(raw(&locks.engine, "job").await);
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("new")));
}

#[tokio::test(start_paused = true)]
async fn release_fails_pending_heartbeat() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    cut(&locks.faults);
    let heartbeat = tokio::spawn(async move { lock.heartbeat().await });
    sleep(100).await;

    let client = locks.clone();
    let _release = tokio::spawn(async move { client.release("job").await });
    let start = Instant::now();

    assert_eq!(kind(within(60_000, heartbeat).await.unwrap()), ErrorKind::NotHeld);
    assert_in_range("time until the heartbeat fails", start.elapsed(), ..=millis(2_100));
}

/// This crate must not have this defect of the Java client: `isExpired()` becomes false again when a delayed heartbeat
/// arrives after 60 s.
#[tokio::test(start_paused = true)]
async fn heartbeat_applied_late_does_not_revive_lock() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    let before = two.get("job").await.unwrap().unwrap();
    let mut first_fault = Some(slow(60_000, 0));
    one.faults.set(move |_| first_fault.take().unwrap_or(Fault::LoseRequest));

    let start = Instant::now();
    lock.heartbeat().await.expect_err("the delayed heartbeat must fail");
    lock.cancelled().await;
    while start.elapsed() < seconds(100) {
        let elapsed = start.elapsed();
        let _case = case!(elapsed);
        assert_invalid(&lock);
        assert_eq!(lock.remaining(), Duration::ZERO, "the remaining validity");
        sleep(500).await;
    }
    let after = two.get("job").await.unwrap().unwrap();
    assert_ne!(after.version(), before.version(), "the delayed heartbeat should have been applied");
    lock.heartbeat().await.expect_err("an expired lock cannot be renewed");
    assert!(!one.has_lock("job").unwrap(), "`has_lock` reports an expired lock");

    // The whole process freezes while a heartbeat is in flight, so a successful response arrives after the deadline.
    one.faults.set(|_| slow(0, 300));
    let lock = one.acquire("frozen").await.unwrap();
    assert_unfinished(drop_after(100, lock.heartbeat()).await);
    advance(seconds(60)).await;
    for _ in 0..1_000 {
        assert_invalid(&lock);
        sleep(1).await;
    }
    assert_eq!(lock.end_reason(), Some(EndReason::Deadline));
}

/// etcd: a session's end counts from the response, and is checked once a second. That gives two leaders in 18 of 20
/// runs.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn slow_responses_do_not_extend_deadline() {
    for round in 0..20 {
        // Responses take up to a second, so a scheduled heartbeat is sometimes in flight beside the requested one.
        let response = millis(50 + round * 47);
        let _case = case!(round, response);
        let one = lock_user().seed(round).await;
        let two = one.peer(100).await;
        let lock = one.acquire("job").await.unwrap();
        let waiter = tokio::spawn(two.acquire("job").into_future());
        let start = Instant::now();
        let last_send = Arc::new(Mutex::new(start));
        let log = Arc::clone(&last_send);
        one.faults.set(move |_| {
            *log.lock().unwrap() = Instant::now();
            Fault::Delay { request: millis(0), response }
        });

        sleep(round * 60).await;
        lock.heartbeat().await.unwrap();
        let sent_at = *last_send.lock().unwrap();
        assert_in_range("time until the slow response", start.elapsed(), response..);
        assert_in_range("validity after a slow response", lock.remaining(), ..=VALIDITY - response);

        cut(&one.faults);
        lock.cancelled().await;
        assert_in_range("time from the send to the cancellation", sent_at.elapsed(), VALIDITY - TICK..=VALIDITY + TICK);

        let next = waiter.await.unwrap().unwrap();
        assert_invalid(&lock);
        assert_valid(&next);
        assert_in_range("time from the send to the takeover", sent_at.elapsed(), LEASE..);
    }
}

/// This crate must not have this defect of the Go client: a heartbeat was applied although it failed, and is repeated
/// with the same version. The holder counts from the second send and followers count from the first, so there are two
/// holders.
#[tokio::test(start_paused = true)]
async fn deadline_counts_from_first_send_of_heartbeat() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();

    // The response to the first attempt is lost, and the second attempt succeeds.
    on_updates(&one.faults, |update| if update == 1 { Fault::LoseResponse } else { Fault::Deliver });
    let sent_at = Instant::now();
    lock.heartbeat().await.unwrap();
    assert_in_range("duration of a heartbeat with two attempts", sent_at.elapsed(), millis(1_000)..);
    assert_counts_from(&lock, sent_at);

    // The first write is applied without a response, and later writes fail. One read then shows that the first write
    // was applied. After that read, the connection is lost.
    let waiter = tokio::spawn(two.acquire("job").into_future());
    sleep(200).await;
    let mut updates = 0;
    let mut reads = 0;
    one.faults.set(move |call| {
        if !is_update(call) {
            reads += 1;
            return if is_read(call) && reads == 1 { Fault::Deliver } else { Fault::LoseRequest };
        }
        updates += 1;
        match (updates, reads) {
            (1, _) => Fault::LoseResponse,
            (_, 0) => Fault::ServerError,
            _ => Fault::LoseRequest,
        }
    });
    let requests = Requests::from_now(&one.faults);
    let sent_at = Instant::now();
    assert_eq!(kind(lock.heartbeat().await), ErrorKind::Unavailable);
    while requests.matching(is_read).is_empty() {
        assert_valid(&lock);
        sleep(10).await;
    }
    sleep(5).await;
    assert_counts_from(&lock, sent_at);

    let next = waiter.await.unwrap().unwrap();
    assert_invalid(&lock);
    assert_cancelled(&lock);
    assert_valid(&next);
    assert_in_range("time from the first send to the takeover", sent_at.elapsed(), LEASE..LEASE + millis(1_100));
}

/// This crate must not have this defect of the Go and Java clients: a heartbeat was applied although it failed, so the
/// next heartbeat expects an old version and is refused. The lock is lost, and its record blocks all clients for a
/// lease.
#[tokio::test(start_paused = true)]
async fn heartbeat_applied_without_response_is_no_loss() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    // The heartbeat is applied, but none of its attempts gets a response within the operation timeout of 2 s.
    let lose_responses_of_one_heartbeat = async || {
        one.faults.set(|_| Fault::LoseResponse);
        let output = drop_after(2_001, lock.heartbeat()).await;
        one.faults.set(|_| Fault::Deliver);
        output
    };

    for round in 0..50 {
        let _case = case!(round);
        assert_unfinished(lose_responses_of_one_heartbeat().await);
        assert!(lock.is_at_risk(), "an unanswered heartbeat must put the lock at risk");

        lock.heartbeat().await.unwrap();
        assert_valid(&lock);
        assert_not_cancelled(&lock);
    }

    assert_unfinished(lose_responses_of_one_heartbeat().await);
    assert!(lock.is_at_risk(), "an unanswered heartbeat must put the lock at risk");
    assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::Released);
    assert_acquired(two.try_acquire("job").await);
}

/// Vault: a renewal overwrites any record, and recreates a record that a step-down has deleted.
#[tokio::test(start_paused = true)]
async fn renewal_does_not_recreate_deleted_record() {
    for delete_on_release in [false, true] {
        let _case = case!(delete_on_release);
        let one = lock_user().with(|settings| settings.delete_on_release(delete_on_release)).await;
        let two = one.peer(2).with(|settings| settings.delete_on_release(delete_on_release)).await;
        let lock = one.acquire("job").await.unwrap();

        delete(&one.engine, "job").await;
        assert_eq!(kind(lock.heartbeat().await), ErrorKind::NotHeld);
        assert_eq!(lock.end_reason(), Some(EndReason::RecordGone));
        assert_invalid(&lock);
        assert_cancelled(&lock);

        drop(lock);
        sleep(30_000).await;
        let record = two.get("job").await.unwrap();
        assert!(record.is_none(), "the deleted record was created again: {record:?}");
        Requests::from_start(&one.faults).assert_none_matching("each write must have a condition", |call| {
            let is_write = is_update(call) || call.operation == "DeleteItem";
            is_write && !call.body.contains(r#""ConditionExpression":""#)
        });
    }
}

/// The claim is sent twice. With some of the delays, the response to the second claim arrives while the throttled
/// heartbeat waits for its retry.
#[tokio::test(start_paused = true)]
async fn requested_heartbeat_is_retried_after_a_late_response_to_the_claim() {
    for delay_ms in (2_600..4_000).step_by(100) {
        let _case = case!(delay_ms);
        let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
        let throttled_until = Instant::now() + millis(delay_ms + 2_600);
        locks.faults.set(move |call| match (claims(call), is_update(call)) {
            (true, _) => slow(0, delay_ms),
            (false, true) if Instant::now() < throttled_until => Fault::Throttle,
            (false, _) => Fault::Deliver,
        });
        let lock = locks.acquire("job").await.unwrap();

        lock.heartbeat().data("checkpoint").await.unwrap();

        assert_valid(&lock);
        assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("checkpoint")));
    }
}

/// There are more heartbeats than sockets, so a lock's second heartbeat still waits when its first has a response.
#[tokio::test(start_paused = true)]
async fn requested_heartbeats_that_wait_for_a_socket_are_sent() {
    let client = lock_user().with(|settings| settings.heartbeats(false)).await;
    let mut locks = Vec::new();
    for index in 0..400 {
        locks.push(client.acquire(format!("job-{index}")).await.unwrap());
    }
    client.faults.set(|_| slow(50, 50));

    let heartbeats = locks.iter().map(async |lock| {
        let second = async {
            sleep(10).await;
            lock.heartbeat().await
        };
        tokio::try_join!(lock.heartbeat().into_future(), second)
    });
    let results = futures::future::join_all(heartbeats).await;

    let failures: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert_eq!(failures.len(), 0, "the first failure is {:?}", failures.first());
}
