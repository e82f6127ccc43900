//! The history of an election: who led in earlier terms, when, and why each term ended.

use std::future::pending;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{Elector, EndReason, ErrorKind, Leadership, LockClient, PastTerm};
use futures::StreamExt;
use tokio::time::Instant;

use crate::checks::{assert_in_range, assert_pending_for, assert_valid, case, wait_at_most, wait_for};
use crate::fixture::{TestClient, admin, candidate, fence_record, lock_user};
use crate::support::{cut, key_of, kind, millis, put, raw, record, refusal, since, sleep, slow, text};
use crate::telemetry::documented::traced::Traced;

const RESIGNED: Option<EndReason> = Some(EndReason::Resigned);

/// Wins a term of the election `job` with a new elector.
#[track_caller]
fn campaign(locks: &LockClient) -> impl Future<Output = Leadership> {
    let campaign = async move { Elector::builder(locks, "job").build().unwrap().campaign().await.unwrap() };
    wait_at_most(60_000, "the election", campaign)
}

/// Leads for a second, and resigns.
#[track_caller]
fn lead(locks: &LockClient) -> impl Future<Output = ()> {
    let campaign = campaign(locks);
    async {
        let leadership = campaign.await;
        sleep(1_000).await;
        leadership.resign().await;
    }
}

async fn history(locks: &LockClient) -> Vec<PastTerm> {
    locks.past_terms("job").await.unwrap()
}

/// The fencing token, the owner and the end reason of each term.
fn summaries(terms: &[PastTerm]) -> Vec<(Option<u64>, &str, Option<EndReason>)> {
    terms.iter().map(|term| (term.fencing_token, term.owner.as_str(), term.end_reason)).collect()
}

/// Converts a timestamp of the history to seconds since the start of the test, when the simulated wall clock was zero.
#[track_caller]
fn seconds_since_start(timestamp: &Option<String>) -> f64 {
    let timestamp: jiff::Timestamp = timestamp.as_ref().expect("the history lacks this timestamp").parse().unwrap();
    timestamp.as_duration().as_secs_f64()
}

fn is_history_request(call: &Call) -> bool {
    key_of(call) == "job#terms"
}

fn is_history_write(call: &Call) -> bool {
    is_history_request(call) && call.operation == "UpdateItem"
}

fn access_denied() -> Fault {
    refusal("AccessDeniedException", "not authorized")
}

#[tokio::test(start_paused = true)]
async fn history_has_each_ended_term_once() {
    let [one, two] = candidate().pair().await;
    assert_eq!(history(&one).await, []);

    lead(&one).await;
    let terms = history(&two).await;
    assert_eq!(summaries(&terms), [(Some(1), "node-1", RESIGNED)], "a term must be listed before the next one begins");

    lead(&two).await;
    lead(&one).await;
    let _leadership = campaign(&one).await;
    sleep(100).await;

    let terms = history(&two).await;
    let expected = [(Some(1), "node-1", RESIGNED), (Some(2), "node-2", RESIGNED), (Some(3), "node-1", RESIGNED)];
    assert_eq!(summaries(&terms), expected, "the history must list the ended terms, but not the current term");
    for term in &terms {
        assert!(term.is_released, "the term must be listed as released: {term:?}");
        let length = seconds_since_start(&term.ended_at) - seconds_since_start(&term.acquired_at);
        assert!((length - 1.0).abs() < 0.01, "the term must have lasted for 1 s: {term:?}");
    }

    let record = raw(&one.engine, "job").await.unwrap();
    assert_eq!(record.get("endReason"), None, "a claim must remove the end reason of the previous term");
    assert_eq!(record.get("endedAt"), None, "a claim must remove the end time of the previous term");
}

/// A crashed leader writes no release. Its term is listed as ending at the last heartbeat that its successor saw.
#[tokio::test(start_paused = true)]
async fn crashed_leader_was_last_seen_at_its_heartbeat() {
    let [one, two] = candidate().pair().await;
    let _first_leadership = campaign(&one).await;
    let follower = two.clone();
    let began = Instant::now();
    let takeover = tokio::spawn(async move { campaign(&follower).await });

    sleep(20_000).await;
    cut(&one.faults);
    let _second_leadership = takeover.await.unwrap();
    sleep(100).await;

    let terms = history(&two).await;
    assert_eq!(summaries(&terms), [(Some(1), "node-1", None)]);
    assert!(!terms[0].is_released, "a crashed leader has released nothing: {terms:?}");
    // The listed end is the last heartbeat before the crash at 20 s, although the takeover came much later.
    assert_in_range("the listed end of the term, in seconds", seconds_since_start(&terms[0].ended_at), 17.4..20.5);
    assert_in_range("the time of the takeover", began.elapsed(), millis(27_001)..);

    // The second leader crashes while no follower watches, so the end of its term is unknown.
    cut(&two.faults);
    sleep(60_000).await;
    let three = one.peer(3).await;
    let _third_leadership = campaign(&three).await;
    sleep(100).await;

    let terms = history(&three).await;
    assert_eq!(terms.len(), 2, "both crashed terms must be listed: {terms:?}");
    assert_eq!(terms[1].ended_at, None, "no follower saw when the second term ended");
    assert!(!terms[1].is_released, "a crashed leader has released nothing: {terms:?}");
}

/// The leader writes its release after the deadline. That release records the deadline as the end of the term.
#[tokio::test(start_paused = true)]
async fn lost_lease_is_recorded_by_its_leader() {
    let locks = candidate().await;
    let leadership = campaign(&locks).await;

    cut(&locks.faults);
    wait_for("the deadline to fire the cancellation token", leadership.cancelled()).await;
    drop(leadership);
    locks.faults.set(|_| Fault::Deliver);
    sleep(5_000).await;

    let terms = history(&locks).await;
    assert_eq!(summaries(&terms), [(Some(1), "node-1", Some(EndReason::Deadline))]);
    assert_in_range("the listed end of the term, in seconds", seconds_since_start(&terms[0].ended_at), 7.0..8.5);
}

/// Each leader adds the previous term to the history.
#[tokio::test(start_paused = true)]
async fn repeated_and_late_writes_add_no_second_entry() {
    let [one, two] = candidate().pair().await;
    lead(&one).await;

    // The second leader gets no response to its first two writes of the entry for term 1, so it repeats the write.
    let mut writes = 0;
    two.faults.set(move |call| {
        if !is_history_write(call) {
            return Fault::Deliver;
        }
        writes += 1;
        if writes <= 2 { Fault::LoseResponse } else { Fault::Deliver }
    });
    let leadership = campaign(&two).await;
    sleep(40_000).await;
    leadership.resign().await;
    assert_eq!(summaries(&history(&one).await), [(Some(1), "node-1", RESIGNED), (Some(2), "node-2", RESIGNED)]);

    // The third leader's entry for term 2 is delayed, and arrives after the fourth leader's entry for term 3.
    one.faults.set(|call| if is_history_write(call) { slow(900, 5) } else { Fault::Deliver });
    let requests_before = one.faults.calls().len();
    campaign(&one).await.resign().await;
    two.faults.set(|_| Fault::Deliver);
    let _leadership = campaign(&two).await;
    sleep(5_000).await;

    let fencing_tokens: Vec<_> = history(&two).await.iter().map(|term| term.fencing_token).collect();
    assert_eq!(fencing_tokens, [Some(1), Some(2), Some(3)], "each ended term must be listed once, in order");
    let late_writes = since(&one.faults, requests_before).into_iter().filter(is_history_write).count();
    assert_eq!(late_writes, 2, "the delayed write must be refused and then repeated once");
}

/// The calls after which a program usually ends its process.
#[derive(Debug, Clone, Copy)]
enum LastCall {
    ElectorShutdown,
    ClientShutdown,
    Run,
    RunUntil,
    Join,
    /// One way to stop after the other.
    Several,
}

const LAST_CALLS: [LastCall; 6] = [
    LastCall::ElectorShutdown,
    LastCall::ClientShutdown,
    LastCall::Run,
    LastCall::RunUntil,
    LastCall::Join,
    LastCall::Several,
];

/// Wins a term, stops immediately, and sends no further request.
async fn lead_and_exit(locks: &TestClient, last_call: LastCall) {
    let elector = Elector::builder(locks, "job").stop_after_success(true).build().unwrap();
    match last_call {
        LastCall::ElectorShutdown => {
            drop(elector.campaign().await.unwrap());
            elector.shutdown().await;
        }
        LastCall::ClientShutdown => {
            drop(elector.campaign().await.unwrap());
            locks.shutdown().await;
        }
        LastCall::Run => elector.run(async |_| Ok(())).await.unwrap(),
        LastCall::RunUntil => drop(elector.run_until(pending::<()>(), async |_| Ok(())).await.unwrap()),
        LastCall::Join => elector.run_in_background(|_| async { Ok(()) }).unwrap().join().await.unwrap(),
        LastCall::Several => {
            elector.run(async |_| Ok(())).await.unwrap();
            elector.shutdown().await;
            locks.shutdown().await;
        }
    }
    cut(&locks.faults);
}

#[tokio::test(start_paused = true)]
async fn leader_that_stops_immediately_records_the_previous_term() {
    for last_call in LAST_CALLS {
        for delay in [5, 40, 100] {
            let _case = case!(last_call, delay);
            let [one, two] = candidate().pair().await;
            lead(&one).await;
            two.faults.set(move |_| slow(delay, delay));

            lead_and_exit(&two, last_call).await;

            let owners: Vec<_> = history(&one).await.into_iter().map(|term| term.owner).collect();
            assert_eq!(owners, ["node-1", "node-2"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failing_history_delays_a_stop_by_half_a_second_at_most() {
    let throttled = || refusal("ThrottlingException", "too many requests");
    for last_call in LAST_CALLS {
        for (fault, longest) in [(Fault::LoseRequest, 550), (throttled(), 550), (access_denied(), 50)] {
            let _case = case!(last_call, fault);
            let [one, two] = candidate().pair().await;
            lead(&one).await;
            two.faults.set(move |call| if is_history_request(call) { fault.clone() } else { Fault::Deliver });
            let began = Instant::now();

            lead_and_exit(&two, last_call).await;

            assert_in_range("the time from the campaign to the exit", began.elapsed(), ..millis(longest));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stop_does_not_wait_for_the_history_of_another_election() {
    let [one, two] = candidate().pair().await;
    lead(&one).await;
    two.faults.set(|call| if is_history_request(call) { Fault::LoseRequest } else { Fault::Deliver });
    let _leadership = campaign(&two).await;
    let other = Elector::builder(&two, "other").build().unwrap();
    let began = Instant::now();

    other.shutdown().await;

    assert_in_range("the time of the shutdown", began.elapsed(), ..millis(50));
}

#[tokio::test(start_paused = true)]
async fn elections_go_on_without_permission_for_history() {
    let (traced, _recording) = Traced::record();
    let [one, two] = candidate().pair().await;
    for locks in [&one, &two] {
        locks.faults.set(|call| if is_history_request(call) { access_denied() } else { Fault::Deliver });
    }

    lead(&one).await;
    let leadership = campaign(&two).await;
    sleep(60_000).await;

    assert_valid(&leadership);
    let denied_requests = since(&two.faults, 0).into_iter().filter(is_history_request).count();
    assert_eq!(denied_requests, 1, "the leader must not repeat a denied request for the history");
    assert_eq!(kind(two.past_terms("job").await), ErrorKind::AccessDenied);
    let messages = traced.values("message");
    let warnings = messages.iter().filter(|message| *message == "the term before this one is missing in the history");
    assert_eq!(warnings.count(), 1, "the missing entry must be logged once: {messages:?}");
}

#[tokio::test(start_paused = true)]
async fn unreadable_history_is_left_as_it_is() {
    for (content, expected_error) in [
        (Some("1\nsomething else"), ErrorKind::MalformedRecord),
        (Some("2\n{}"), ErrorKind::NewerFormat),
        (None, ErrorKind::MalformedRecord),
    ] {
        let _case = case!(content);
        let [one, two] = candidate().pair().await;
        let mut item =
            vec![("key", text("job#terms")), ("recordVersionNumber", text("v")), ("ownerName", text("somebody"))];
        if let Some(content) = content {
            item.push(("pastTerms", text(content)));
        }
        put(&one.engine, &item).await;

        lead(&one).await;
        lead(&two).await;

        assert_eq!(kind(one.past_terms("job").await), expected_error);
        let stored = raw(&one.engine, "job#terms").await.unwrap();
        assert_eq!(stored.len(), item.len(), "a leader changed the attributes of the unreadable history: {stored:?}");
        assert_eq!(stored["recordVersionNumber"], text("v"), "a leader wrote to the unreadable history");
    }
}

#[tokio::test(start_paused = true)]
async fn release_by_operator_has_no_reason() {
    let operator = admin().await;
    let locks = candidate().on(&operator.engine).seed(2).await;
    let leadership = campaign(&locks).await;

    operator.force_release("job").await.unwrap();
    wait_for("the forced release to fire the cancellation token", leadership.cancelled()).await;
    drop(leadership);
    lead(&locks).await;

    let terms = history(&operator).await;
    assert_eq!(summaries(&terms), [(Some(1), "node-2", None), (Some(2), "node-2", RESIGNED)]);
    assert!(terms[0].is_released, "the first term must be listed as released: {terms:?}");

    // Retiring the election removes the end of the last term from the record, but keeps the history.
    let retired = operator.retire("job").await.unwrap();
    assert_eq!(retired.end_reason(), None);
    assert_eq!(retired.ended_at(), None);
    assert_eq!(history(&operator).await[0].fencing_token, Some(1), "the history must outlive its election");
}

/// A candidate that can't write its fencing token to the fence record releases its claim without ever leading.
#[tokio::test(start_paused = true)]
async fn claim_that_never_led_is_not_listed() {
    let one = candidate().with(fence_record).await;
    let two = one.peer(2).with(fence_record).await;
    lead(&one).await;
    two.faults.set(|call| {
        let writes_fence_record = call.operation == "UpdateItem" && key_of(call) == "job#fence";
        if writes_fence_record { access_denied() } else { Fault::Deliver }
    });

    let elector = Elector::builder(&two, "job").build().unwrap();
    assert_pending_for(30_000, "the campaign without access to the fence record", elector.campaign()).await;
    let record = two.get("job").await.unwrap().unwrap();
    assert_eq!(record.owner(), "node-2", "the second candidate must have claimed the record");
    lead(&one).await;

    let terms = history(&one).await;
    let ends: Vec<_> = terms.iter().map(|term| (term.owner.as_str(), term.end_reason)).collect();
    assert_eq!(ends, [("node-1", RESIGNED), ("node-1", RESIGNED)]);
}

#[tokio::test(start_paused = true)]
async fn third_party_holder_is_listed_without_token_or_times() {
    let locks = candidate().with(fence_record).await;
    put(&locks.engine, &record("v", "10s")).await;

    lead(&locks).await;

    let terms = history(&locks).await;
    assert_eq!(summaries(&terms), [(None, "third-party", None), (Some(1), "node-1", RESIGNED)]);
    assert_eq!(terms[0].acquired_at, None);
    assert_eq!(terms[0].ended_at, None);
    assert!(!terms[0].is_released, "the third party has released nothing: {terms:?}");
}

/// DynamoDB charges one write unit per KiB of the item, so the history drops old terms to stay below 4 KiB.
#[tokio::test(start_paused = true)]
async fn history_costs_four_write_units_at_most() {
    let operator = admin().await;
    let client_with_long_name = |seed: u64| {
        let client = candidate().on(&operator.engine).seed(seed);
        client.with(move |settings| settings.owner(format!("{seed}-{}", "x".repeat(1_000))))
    };
    let one = client_with_long_name(1).await;
    let two = client_with_long_name(2).await;

    for _ in 0..30 {
        lead(&one).await;
        lead(&two).await;
    }

    let item = raw(&operator.engine, "job#terms").await.unwrap();
    let size = |value: &AttributeValue| value.as_s().unwrap().len();
    let bytes: usize = item.iter().map(|(name, value)| name.len() + size(value)).sum();
    assert_in_range("the size of the history in bytes", bytes, 3_000..4_096);
    let terms = history(&operator).await;
    assert_in_range("the number of listed terms", terms.len(), 20..);
    assert_eq!(terms.last().unwrap().fencing_token, Some(60), "the history must keep the latest term");

    let listed: Vec<_> = operator.list().map(|record| record.unwrap().key().to_string()).collect().await;
    assert_eq!(listed, ["job"], "`list` must not show the history as a lock");

    // Third-party clients parse every item when they list the table, so the history looks like a released lock.
    let lock = operator.get("job#terms").await.unwrap().unwrap();
    assert!(lock.is_released(), "the history must look released: {lock:?}");
    assert!(!lock.owner().is_empty(), "the history must have an owner: {lock:?}");
    assert_eq!(item["isReleased"], text("1"));
    assert_eq!(item["leaseDuration"], text("1000"));
}

#[tokio::test(start_paused = true)]
async fn locks_have_no_history() {
    let locks = lock_user().await;

    for _ in 0..2 {
        locks.acquire("job").await.unwrap().release().await.unwrap();
    }

    assert_eq!(raw(&locks.engine, "job#terms").await, None, "a lock must write no history");
    let terms = history(&locks).await;
    assert_eq!(summaries(&terms), [(Some(2), "node-1", RESIGNED)], "only the lock's own record gives a past term");
}
