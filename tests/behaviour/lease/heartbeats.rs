//! Heartbeats: on schedule, on demand, and their effect on the record's data.

use std::sync::{Arc, Mutex};

use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{Elector, EndReason, ErrorKind, ReleaseOutcome};
use serde_json::Value;
use tokio::time::{Instant, advance, timeout};

use crate::default_timing::{LEASE, TICK, VALIDITY, assert_counts_from};
use crate::fixture::lock_user;
use crate::operations;
use crate::support::{
    attribute, bytes, cut, delete, drop_after, kind, millis, on_updates, poll_once, raw, refusal, seconds, since,
    sleep, slow, value, within,
};

/// The data that each request sets, or `null`.
fn data_sent(calls: &[Call]) -> Vec<Value> {
    calls.iter().map(|call| value(call, ":data").unwrap_or(Value::Null)).collect()
}

#[tokio::test(start_paused = true)]
async fn lock_without_heartbeats_expires_without_requests() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();
    let (acquired, from) = (Instant::now(), locks.faults.calls().len());
    assert!(
        !raw(&locks.engine, "job").await.unwrap().contains_key("heartbeatMillis"),
        "the record announces no heartbeats"
    );
    tokio::time::timeout(millis(7_990), lock.cancelled()).await.unwrap_err();
    assert!(lock.is_valid() && !lock.is_at_risk());
    assert_eq!(locks.faults.calls().len(), from, "not a single request");
    lock.cancelled().await;
    let held_for = acquired.elapsed();
    assert!((millis(7_999)..=millis(8_002)).contains(&held_for), "{held_for:?}");
    assert_eq!(lock.end_reason(), Some(EndReason::Deadline));
    assert!(!lock.is_valid());
}

#[tokio::test(start_paused = true)]
async fn heartbeat_on_demand_extends_lock_from_its_send() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| slow(100, 300));
    for _ in 0..20 {
        sleep(7_000).await;
        let from = locks.faults.calls().len();
        lock.heartbeat().await.unwrap();
        assert_eq!(since(&locks.faults, from).len(), 1, "one write");
        let left = lock.remaining();
        assert!((millis(7_598)..=millis(7_600)).contains(&left), "{left:?} left 400 ms after the send");
    }
}

/// A condition names at most four versions, so the fourth attempt starts with a read. If the read fails, the heartbeat
/// fails.
#[tokio::test(start_paused = true)]
async fn denied_heartbeat_on_demand_is_reported_immediately() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| Fault::AccessDenied);
    for _ in 0..6 {
        assert_eq!(kind(within(10, lock.heartbeat()).await), ErrorKind::AccessDenied);
    }
    locks.faults.set(|_| Fault::Deliver);
    lock.heartbeat().await.unwrap();
    assert!(lock.remaining() >= millis(7_999));
}

/// An extra heartbeat must not delay the scheduled ones.
#[tokio::test(start_paused = true)]
async fn extra_heartbeats_do_not_delay_scheduled_ones() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    for count in [1, 2, 5, 50] {
        for _ in 0..count {
            lock.heartbeat().await.unwrap();
        }
        for _ in 0..200 {
            sleep(100).await;
            assert!(lock.remaining() >= millis(5_490), "after {count} heartbeats: {:?}", lock.remaining());
        }
    }
    let locks = lock_user().await;
    let elector = Elector::builder(&locks, "election").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    for count in 0..20_u8 {
        leadership.advertise([count]).unwrap();
        sleep(10).await;
    }
    for _ in 0..600 {
        sleep(100).await;
        assert!(leadership.remaining() >= millis(5_490), "{:?}", leadership.remaining());
    }
}

/// The schedule counts from the first send. A late or lost response does not shift it.
#[tokio::test(start_paused = true)]
async fn lost_heartbeat_responses_do_not_shift_schedule() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let sent = Arc::new(Mutex::new(Vec::new()));
    let sent_log = Arc::clone(&sent);
    locks.faults.set(move |_| {
        let mut sent = sent_log.lock().unwrap();
        sent.push(Instant::now());
        // Both attempts of one heartbeat lose their responses. The next heartbeat notices that they were applied.
        if sent.len() <= 2 { Fault::LoseResponse } else { Fault::Deliver }
    });
    sleep(12_000).await;
    let sent = sent.lock().unwrap().clone();
    let first = sent[0];
    for number in 1..=3 {
        let due = first + millis(2_500 * number);
        assert!(
            sent.iter()
                .any(|at| at.saturating_duration_since(due).max(due.saturating_duration_since(*at)) <= millis(2)),
            "heartbeat {number} is missing: {sent:?}"
        );
    }
    assert!(lock.is_valid());
}

#[tokio::test(start_paused = true)]
async fn heartbeats_replace_and_clear_data() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    lock.heartbeat().data("one").await.unwrap();
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("one")));
    assert_eq!(lock.data().as_deref(), Some(&b"one"[..]));
    let from = locks.faults.calls().len();
    sleep(30_000).await;
    let later = since(&locks.faults, from);
    assert!(later.len() >= 11 && data_sent(&later).iter().all(Value::is_null), "sent once, then kept in the record");
    lock.heartbeat().data(Vec::new()).await.unwrap();
    assert_eq!(lock.data().as_deref(), Some(&b""[..]), "empty data is data");
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("")));
    lock.heartbeat().clear_data().await.unwrap();
    assert_eq!((lock.data(), attribute(&locks.engine, "data").await), (None, None));
    // Three heartbeats whose futures are dropped: the data of the last one stays.
    poll_once(lock.heartbeat().data("first")).await;
    poll_once(lock.heartbeat().clear_data()).await;
    poll_once(lock.heartbeat().data("last")).await;
    sleep(100).await;
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("last")));
    assert_eq!(lock.data().as_deref(), Some(&b"last"[..]));
}

#[tokio::test(start_paused = true)]
async fn unacknowledged_data_is_resent_until_confirmed() {
    for applied in [true, false] {
        let locks = lock_user().await;
        let lock = locks.acquire("job").await.unwrap();
        let started = Instant::now();
        locks.faults.set(move |_| match started.elapsed() {
            age if age > millis(4_500) => Fault::Deliver,
            _ if applied => Fault::LoseResponse,
            _ => Fault::LoseRequest,
        });
        let from = locks.faults.calls().len();
        assert!(drop_after(2_000, lock.heartbeat().data("new")).await.is_none());
        sleep(4_000).await;
        assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("new")), "applied: {applied}");
        assert_eq!(lock.data().as_deref(), Some(&b"new"[..]));
        let writes: Vec<Call> =
            since(&locks.faults, from).into_iter().filter(|call| call.operation == "UpdateItem").collect();
        let unanswered = writes
            .iter()
            .filter(|call| locks.faults.calls()[usize::try_from(call.number).unwrap()].1 != Fault::Deliver);
        assert!(data_sent(&unanswered.cloned().collect::<Vec<_>>()).iter().all(|data| !data.is_null()));
        let from = locks.faults.calls().len();
        sleep(20_000).await;
        assert!(data_sent(&since(&locks.faults, from)).iter().all(Value::is_null), "confirmed data is not sent again");
        assert!(lock.is_valid());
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
    assert_eq!(lock.data().as_deref(), Some(&b"new"[..]));
}

/// The data is too large only together with the record's other attributes, so only the table can refuse it.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn data_refused_by_table_does_not_end_lease() {
    for (is_real, is_on_demand) in [(true, false), (false, false), (true, true), (false, true)] {
        let locks = lock_user().with(|settings| settings.heartbeats(!is_on_demand)).await;
        let big = if is_real { 300 * 1024 } else { 10 };
        let lock = locks.acquire("job").data("kept").attribute("blob", bytes(vec![1; big])).await.unwrap();
        if !is_real {
            locks.faults.set(|call| {
                let too_large = call.body.contains(":data");
                let refuse = || refusal("ValidationException", "Item size has exceeded the maximum allowed size");
                if too_large { refuse() } else { Fault::Deliver }
            });
        }
        let from = locks.faults.calls().len();
        let result = within(2_000, lock.heartbeat().data(vec![2; 150 * 1024])).await;
        assert_eq!(kind(result), ErrorKind::InvalidInput, "real: {is_real}, on demand: {is_on_demand}");
        assert_eq!(lock.data().as_deref(), Some(&b"kept"[..]));
        for _ in 0..30 {
            sleep(1_000).await;
            if is_on_demand {
                lock.heartbeat().await.unwrap();
            }
            assert!(lock.is_valid() && lock.remaining() > millis(4_900), "real: {is_real}, on demand: {is_on_demand}");
        }
        let later = since(&locks.faults, from);
        assert!(
            later.len() > 10 && data_sent(&later[1..]).iter().all(Value::is_null),
            "refused data is not sent again"
        );
        lock.heartbeat().data("small").await.unwrap_or_else(|_| assert!(!is_real));
    }
}

/// A release without the refused data must succeed.
#[tokio::test(start_paused = true)]
async fn release_succeeds_without_data_refused_by_table() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").data("kept").attribute("blob", bytes(vec![1; 300 * 1024])).await.unwrap();
    let started = Instant::now();
    within(2_000, lock.release().data(vec![2; 150 * 1024])).await.unwrap();
    assert!(started.elapsed() < millis(1_000), "{:?}", started.elapsed());
    assert!(locks.get("job").await.unwrap().unwrap().is_released());
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("kept")));
}

/// R11: a lock has at most two writes in flight, however many callers request heartbeats.
#[tokio::test(start_paused = true)]
async fn lock_has_at_most_two_heartbeats_in_flight() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let lock = Arc::new(lock);
    let (mut sent, start) = (Vec::<Instant>::new(), Instant::now());
    locks.faults.set(move |_| {
        let now = Instant::now();
        sent.retain(|sent| now.duration_since(*sent) < millis(500));
        assert!(sent.len() < 2, "three in flight, {:?}", start.elapsed());
        sent.push(now);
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
    while let Some(answer) = callers.join_next().await {
        answer.unwrap().unwrap();
    }
    assert!(lock.is_valid());
}

/// A shorter lease has a shorter operation timeout, and that is when an unanswered heartbeat is reported.
#[tokio::test(start_paused = true)]
async fn unanswered_heartbeat_on_demand_is_reported_with_shorter_lease() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();
    lock.set_lease(millis(5_000)).await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    poll_once(lock.heartbeat()).await;
    within(1_100, lock.at_risk()).await;
    assert!(lock.is_valid());
}

/// Two heartbeats are in flight, so the third one waits. The lock is dropped before it can be sent.
#[tokio::test(start_paused = true)]
async fn release_stores_data_of_waiting_heartbeat() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| slow(400, 400));
    for _ in 0..2 {
        poll_once(lock.heartbeat().data("old")).await;
        sleep(10).await;
    }
    let from = locks.faults.calls().len();
    poll_once(lock.heartbeat().data("new")).await;
    sleep(10).await;
    assert_eq!(locks.faults.calls().len(), from, "it waits");
    drop(lock);
    sleep(5_000).await;
    assert!(raw(&locks.engine, "job").await.unwrap().contains_key("isReleased"));
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("new")));
}

#[tokio::test(start_paused = true)]
async fn release_answers_pending_heartbeat() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    let beating = tokio::spawn(async move { lock.heartbeat().await });
    sleep(100).await;
    let stopping = locks.clone();
    let _stopped = tokio::spawn(async move { stopping.release("job").await });
    let began = Instant::now();
    assert_eq!(kind(within(60_000, beating).await.unwrap()), ErrorKind::NotHeld);
    assert!(began.elapsed() <= millis(2_100), "{:?}", began.elapsed());
}

/// Java: `isExpired()` becomes false again when a delayed heartbeat arrives after 60 s.
#[tokio::test(start_paused = true)]
async fn heartbeat_applied_late_does_not_revive_lock() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    let version = two.get("job").await.unwrap().unwrap().version().to_owned();
    let late = Fault::Delay { request: seconds(60), response: millis(0) };
    let mut first = true;
    one.faults.set(move |_| if std::mem::take(&mut first) { late.clone() } else { Fault::LoseRequest });
    let start = Instant::now();
    assert!(lock.heartbeat().await.is_err());
    lock.cancelled().await;
    while start.elapsed() < seconds(100) {
        assert!(!lock.is_valid() && lock.remaining().is_zero(), "after {:?}", start.elapsed());
        sleep(500).await;
    }
    assert_ne!(two.get("job").await.unwrap().unwrap().version(), version, "the delayed heartbeat was applied");
    assert!(lock.heartbeat().await.is_err() && !one.has_lock("job").unwrap());

    // If the whole process freezes meanwhile, the response arrives after the deadline.
    one.faults.set(|_| Fault::Delay { request: millis(0), response: millis(300) });
    let lock = one.acquire("frozen").await.unwrap();
    assert!(timeout(millis(100), lock.heartbeat().into_future()).await.is_err(), "the heartbeat is in flight");
    advance(seconds(60)).await;
    for _ in 0..1_000 {
        assert!(!lock.is_valid());
        sleep(1).await;
    }
    assert_eq!(lock.end_reason(), Some(EndReason::Deadline));
}

/// etcd: a session's end counts from the response, and is checked once a second. That gives two leaders in 18 of 20 runs.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn slow_responses_do_not_extend_deadline() {
    for round in 0..20 {
        let one = lock_user().seed(round).await;
        let two = one.peer(100).await;
        let lock = one.acquire("job").await.unwrap();
        let waiting = tokio::spawn(two.acquire("job").into_future());
        // Responses take up to a second, so a scheduled heartbeat is sometimes in flight beside the requested one.
        let response = millis(50 + round * 47);
        let start = Instant::now();
        let last_sent = std::sync::Arc::new(std::sync::Mutex::new(start));
        let last_sent_in_script = std::sync::Arc::clone(&last_sent);
        one.faults.set(move |_| {
            *last_sent_in_script.lock().unwrap() = Instant::now();
            Fault::Delay { request: millis(0), response }
        });
        sleep(round * 60).await;
        lock.heartbeat().await.unwrap();
        assert!(start.elapsed() >= response);
        let sent = *last_sent.lock().unwrap();
        assert!(lock.remaining() <= VALIDITY.saturating_sub(response), "validity must not count from the response");
        cut(&one.faults);
        lock.cancelled().await;
        let late = sent.elapsed();
        assert!(
            late <= VALIDITY + TICK && late + TICK >= VALIDITY,
            "responses took {response:?}: {late:?} after the send"
        );
        let next = waiting.await.unwrap().unwrap();
        assert!(!lock.is_valid() && next.is_valid());
        assert!(sent.elapsed() >= LEASE, "the takeover must wait for the lease: {:?}", sent.elapsed());
    }
}

/// Go: a heartbeat was applied although it failed, and is repeated with the same version. The holder counts from the
/// second send and followers count from the first, so there are two holders.
#[tokio::test(start_paused = true)]
async fn deadline_counts_from_first_send_of_heartbeat() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    // Repeated by the SDK.
    on_updates(&one.faults, |update| if update == 1 { Fault::LoseResponse } else { Fault::Deliver });
    let sent = Instant::now();
    lock.heartbeat().await.unwrap();
    assert!(sent.elapsed() >= millis(1_000), "the heartbeat must be sent twice");
    assert_counts_from(&lock, sent);

    // Several writes fail, and a read shows that one was applied. Then the connection is lost.
    let waiting = tokio::spawn(two.acquire("job").into_future());
    sleep(200).await;
    let (mut updates, mut reads) = (0, 0);
    one.faults.set(move |call| {
        let count = if call.operation == "UpdateItem" { &mut updates } else { &mut reads };
        *count += 1;
        match (call.operation.as_str(), *count) {
            ("UpdateItem", 1) => Fault::LoseResponse,
            ("UpdateItem", _) if reads == 0 => Fault::ServerError,
            ("GetItem", 1) => Fault::Deliver,
            _ => Fault::LoseRequest,
        }
    });
    let (from, sent) = (one.faults.calls().len(), Instant::now());
    assert_eq!(lock.heartbeat().await.unwrap_err().kind(), ErrorKind::Unavailable);
    while !operations(&one.faults, from).contains(&"GetItem".into()) {
        assert!(lock.is_valid(), "the lock ended before the read");
        sleep(10).await;
    }
    sleep(5).await;
    assert_counts_from(&lock, sent);
    let next = waiting.await.unwrap().unwrap();
    assert!(!lock.is_valid() && lock.token().is_cancelled() && next.is_valid());
    assert!(sent.elapsed() >= LEASE && sent.elapsed() < LEASE + millis(1_100), "{:?}", sent.elapsed());
}

/// Go, Java: a heartbeat was applied although it failed, so the next one fails because of its own version. The lock is
/// lost, and its record blocks all clients for a lease.
#[tokio::test(start_paused = true)]
async fn heartbeat_applied_without_response_is_no_loss() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    for round in 0..50 {
        // The whole operation fails, with all retries of the SDK.
        one.faults.set(|_| Fault::LoseResponse);
        assert!(drop_after(2_001, lock.heartbeat()).await.is_none() && lock.is_at_risk());
        one.faults.set(|_| Fault::Deliver);
        lock.heartbeat().await.unwrap();
        assert!(lock.is_valid() && !lock.token().is_cancelled(), "round {round}: {:?}", lock.end_reason());
    }
    one.faults.set(|_| Fault::LoseResponse);
    assert!(drop_after(2_001, lock.heartbeat()).await.is_none() && lock.is_at_risk());
    one.faults.set(|_| Fault::Deliver);
    assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::Released);
    assert!(two.try_acquire("job").await.unwrap().is_some(), "the lock is free without waiting for the lease");
}

/// Vault: a renewal overwrites any record, and recreates one that a step-down has deleted.
#[tokio::test(start_paused = true)]
async fn renewal_does_not_recreate_deleted_record() {
    for deletes in [false, true] {
        let one = lock_user().with(|settings| settings.delete_on_release(deletes)).await;
        let two = one.peer(2).with(|settings| settings.delete_on_release(deletes)).await;
        let lock = one.acquire("job").await.unwrap();
        delete(&one.engine, "job").await;
        assert_eq!(lock.heartbeat().await.unwrap_err().kind(), ErrorKind::NotHeld);
        assert_eq!(lock.end_reason(), Some(EndReason::RecordGone));
        assert!(!lock.is_valid() && lock.token().is_cancelled());
        drop(lock);
        sleep(30_000).await;
        assert!(two.get("job").await.unwrap().is_none(), "deletes: {deletes}");
        let is_write =
            |call: &dynamo_elector::testing::Call| matches!(call.operation.as_str(), "UpdateItem" | "DeleteItem");
        let calls = one.faults.calls();
        let mut bodies = calls.iter().filter(|(call, _)| is_write(call)).map(|(call, _)| &call.body);
        assert!(bodies.all(|body| body.contains("\"ConditionExpression\":\"")), "each write has a condition");
    }
}
