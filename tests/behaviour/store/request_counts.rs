//! The costs: requests and capacity units.

use std::time::Duration;

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Observer, Timing};
use metrics_util::MetricKind;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};
use tokio::time::Instant;

use crate::fixture::lock_user;
use crate::operations;

/// Counts requests and capacity units since the last call of `next`.
struct CostMeter {
    faults: Faults,
    from: usize,
    snapshotter: Snapshotter,
}

impl CostMeter {
    fn new(faults: &Faults, recorder: &DebuggingRecorder) -> Self {
        let meter = Self { faults: faults.clone(), from: faults.calls().len(), snapshotter: recorder.snapshotter() };
        meter.units();
        meter
    }

    /// A snapshot resets the sums of this recorder.
    fn units(&self) -> f64 {
        let snapshot = self.snapshotter.snapshot().into_vec();
        let units = snapshot.into_iter().filter(|(key, ..)| {
            key.kind() == MetricKind::Gauge && key.key().name() == "leader_election_capacity_units_total"
        });
        units.map(|(_, _, _, value)| if let DebugValue::Gauge(units) = value { units.0 } else { 0.0 }).sum()
    }

    async fn next(&mut self) -> (Vec<String>, f64) {
        // The telemetry thread records what the keeper has queued.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let operations = operations(&self.faults, self.from);
        self.from += operations.len();
        (operations, self.units())
    }
}

fn cost(operations: &[&str], units: f64) -> (Vec<String>, f64) {
    (operations.iter().map(|&operation| operation.to_owned()).collect(), units)
}

#[tokio::test(start_paused = true)]
async fn requests_and_capacity_units_match_budget() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let locks = lock_user().await;
    let mut meter = CostMeter::new(&locks.faults, &recorder);

    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(
        meter.next().await,
        cost(&["GetItem", "UpdateItem"], 1.5),
        "there is no record: half a read unit, one write"
    );
    lock.heartbeat().await.unwrap();
    assert_eq!(meter.next().await, cost(&["UpdateItem"], 1.0), "heartbeat");
    lock.release().await.unwrap();
    assert_eq!(meter.next().await, cost(&["UpdateItem"], 1.0), "release");
    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(meter.next().await, cost(&["UpdateItem"], 1.0), "the release was observed: only the write");
    lock.release().await.unwrap();
    meter.next().await;

    let newcomer = locks.peer(2).faults(&locks.faults).await;
    meter.next().await;
    let lock = newcomer.acquire("job").await.unwrap();
    assert_eq!(meter.next().await, cost(&["GetItem", "UpdateItem"], 1.5), "the first read of an existing record");

    // This client has last observed the lock as released. Its refused claim shows the current holder.
    assert!(locks.try_acquire("job").await.unwrap().is_none());
    assert_eq!(meter.next().await, cost(&["UpdateItem"], 1.0), "a refused claim");
    assert!(locks.try_acquire("job").await.unwrap().is_none());
    assert_eq!(meter.next().await, cost(&["GetItem"], 1.0), "a try: a strongly consistent read");
    assert!(locks.acquire("job").wait_up_to(std::time::Duration::from_millis(5)).await.is_err());
    assert_eq!(meter.next().await, cost(&["GetItem"], 1.0), "a wait with a limit: the same, at first");
    assert!(tokio::time::timeout(std::time::Duration::from_millis(5), locks.acquire("job")).await.is_err());
    assert_eq!(meter.next().await, cost(&["GetItem"], 0.5), "a follower's poll: an eventually consistent read");
    let follower = locks.faults.calls().last().unwrap().0.body.clone();
    assert!(follower.contains("\"ConsistentRead\":false"), "{follower}");
    drop(lock);
}

#[tokio::test(start_paused = true)]
async fn refused_write_counts_by_the_size_of_its_item() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let [one, two] = lock_user().pair().await;
    one.acquire("job").await.unwrap().release().await.unwrap();
    let _lock = two.acquire("job").data(vec![0; 5_000]).await.unwrap();
    let mut meter = CostMeter::new(&one.faults, &recorder);
    meter.next().await;
    assert!(one.try_acquire("job").await.unwrap().is_none());
    assert_eq!(meter.next().await, cost(&["UpdateItem"], 6.0));
}

#[tokio::test(start_paused = true)]
async fn expired_lock_is_claimed_with_one_request() {
    let [one, two] = lock_user().pair().await;
    let _lock = one.acquire("job").await.unwrap();
    one.faults.set(|_| Fault::LoseRequest);
    assert!(two.try_acquire("job").await.unwrap().is_none());
    tokio::time::sleep(Duration::from_secs(11)).await;
    let from = two.faults.calls().len();
    assert!(two.try_acquire("job").await.unwrap().is_some());
    assert_eq!(operations(&two.faults, from), ["UpdateItem"], "the expiry was observed: only the write");
}

#[tokio::test(start_paused = true)]
async fn delete_on_release_acquires_with_one_request() {
    let locks = lock_user().with(|settings| settings.delete_on_release(true)).await;
    let from = locks.faults.calls().len();
    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(
        lock.fencing_token().unwrap_err().kind(),
        dynamo_elector::ErrorKind::FencingUnavailable,
        "a deleted record loses its token"
    );
    assert_eq!(operations(&locks.faults, from), ["UpdateItem"], "the first request tries to create the record");
    let from = locks.faults.calls().len();
    lock.release().await.unwrap();
    assert_eq!(operations(&locks.faults, from), ["DeleteItem"]);
    assert!(locks.get("job").await.unwrap().is_none(), "the record is deleted");
    let from = locks.faults.calls().len();
    let again = locks.acquire("job").await.unwrap();
    assert_eq!(operations(&locks.faults, from), ["UpdateItem"], "the absence was observed: only the write");
    // If the lock is held, the refused write contains the holder's record.
    let other = locks.peer(2).with(|settings| settings.delete_on_release(true)).await;
    let from = other.faults.calls().len();
    assert!(other.try_acquire("job").await.unwrap().is_none());
    assert_eq!(operations(&other.faults, from), ["UpdateItem"]);
    drop(again);
}

#[tokio::test(start_paused = true)]
async fn lost_response_costs_only_one_retry() {
    let locks = lock_user().await;
    let lose_first_response = || {
        let mut first = true;
        locks.faults.set(move |call| {
            let lost = call.operation != "GetItem" && std::mem::take(&mut first);
            if lost { Fault::LoseResponse } else { Fault::Deliver }
        });
    };
    lose_first_response();
    let from = locks.faults.calls().len();
    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(operations(&locks.faults, from), ["GetItem", "UpdateItem", "UpdateItem"], "acquire");
    lose_first_response();
    let from = locks.faults.calls().len();
    lock.heartbeat().await.unwrap();
    assert_eq!(operations(&locks.faults, from), ["UpdateItem", "UpdateItem"], "heartbeat");
    lose_first_response();
    let from = locks.faults.calls().len();
    lock.release().await.unwrap();
    assert_eq!(operations(&locks.faults, from), ["UpdateItem", "UpdateItem"], "release");
    let bodies: Vec<String> = locks.faults.calls()[from..].iter().map(|(call, _)| call.body.clone()).collect();
    let version = |body: &str| {
        serde_json::from_str::<serde_json::Value>(body).unwrap()["ExpressionAttributeValues"][":version"].clone()
    };
    assert_eq!(version(&bodies[0]), version(&bodies[1]), "the retry must be the same write");
}

/// R13: the costs of a holder and a follower in an hour. A holder writes once a heartbeat. A client that waits for a
/// lock or follows an election pays half a unit for each read.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn hourly_cost_matches_readme() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let [holder, waiter] = lock_user().pair().await;
    let lock = holder.acquire("job").await.unwrap();
    let waiting = tokio::spawn(waiter.acquire("job").into_future());
    tokio::time::sleep(Duration::from_millis(500)).await;
    let mut meter = CostMeter::new(&holder.faults, &recorder);
    let polls = waiter.faults.calls().len();
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    let (heartbeats, units) = meter.next().await;
    let (heartbeats, polls) = (charged(heartbeats), charged(operations(&waiter.faults, polls)));
    assert!(
        heartbeats.iter().all(|op| op == "UpdateItem") && polls.iter().all(|op| op == "GetItem"),
        "followers never write"
    );
    assert!((1_438..=1_441).contains(&heartbeats.len()), "{} heartbeats", heartbeats.len());
    // The waiter of a lock reads about 100 times per minute, for half a unit each.
    assert!((5_700..=6_200).contains(&polls.len()), "{} reads", polls.len());
    assert!((4_290.0..=4_540.0).contains(&units), "{units} units");
    assert!(lock.is_valid(), "the lease has ended: {:?}", lock.end_reason());
    assert!(!waiting.is_finished());
    waiting.abort();
    lock.release().await.unwrap();

    let (leader, follower) = (holder.peer(3).await, holder.peer(4).await);
    let [leads, follows] = [&leader, &follower].map(|locks| Elector::builder(locks, "job").build().unwrap());
    let leadership = leads.campaign().await.unwrap();
    let waiting = tokio::spawn(async move { follows.campaign().await });
    tokio::time::sleep(Duration::from_secs(60)).await;
    let mut meter = CostMeter::new(&follower.faults, &recorder);
    let heartbeats = leader.faults.calls().len();
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    let (reads, units) = meter.next().await;
    let (reads, heartbeats) = (charged(reads), charged(operations(&leader.faults, heartbeats)).len());
    assert!(reads.iter().all(|op| op == "GetItem"), "followers never write");
    // Half a unit for each read. dynamolock's followers pay four times as much: a strongly consistent read each second.
    assert!((1_440..=1_800).contains(&reads.len()), "{} reads", reads.len());
    #[allow(clippy::cast_precision_loss, reason = "some thousands")]
    let read_units = units - heartbeats as f64;
    assert!((720.0..=900.0).contains(&read_units), "{read_units} units");
    println!("{} reads, {heartbeats} heartbeats, {read_units} read units", reads.len());
    assert!(leadership.is_valid(), "the lease has ended: {:?}", leadership.end_reason());
    assert!(!waiting.is_finished());
    waiting.abort();
}

/// With a lease of 4 s and a heartbeat of 1 s, waiting clients read once a second.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn followers_and_observers_read_once_per_heartbeat_and_waiters_once_per_poll_more() {
    let timing = Timing::builder().lease(Duration::from_secs(4)).heartbeat(Duration::from_secs(1)).build().unwrap();
    let holder = lock_user().with(|settings| settings.timing(timing)).await;
    let connect = async |seed| holder.peer(seed).with(|settings| settings.timing(timing)).await;
    let lock = holder.acquire("job").await.unwrap();
    let leadership = Elector::builder(&holder, "election").build().unwrap().campaign().await.unwrap();
    let (waiter, standby) = (connect(2).await, connect(3).await);
    let acquire = waiter.acquire("job").into_future();
    let waiting = tokio::spawn(async move { (acquire.await.unwrap(), Instant::now()) });
    let candidate = Elector::builder(&standby, "election").build().unwrap();
    let campaign = tokio::spawn(async move { (candidate.campaign().await.unwrap(), Instant::now()) });
    let reader = connect(4).await;
    let observer = Observer::builder(&reader).election("election").start().unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    let from = [&waiter, &standby, &reader].map(|locks| locks.faults.calls().len());
    tokio::time::sleep(Duration::from_secs(1_000)).await;
    // The pause of a waiter is two thirds of the poll period.
    let early = usize::try_from(1_000_000 * 3 / 2 / timing.poll().as_millis()).unwrap();
    for ((locks, early), from) in [(&waiter, early), (&standby, 0), (&reader, 0)].into_iter().zip(from) {
        let reads: Vec<_> = operations(&locks.faults, from).into_iter().filter(|op| op != "DescribeTable").collect();
        println!("{} reads in 1,000 heartbeats", reads.len());
        assert!((1_000.max(early)..=1_100 + early).contains(&reads.len()), "{} reads", reads.len());
    }
    holder.faults.set(|_| Fault::LoseRequest);
    let died = Instant::now();
    let mut status = observer.status("election").unwrap();
    status.wait_for(|status| status.leader.is_none()).await.unwrap();
    let observed = died.elapsed();
    let ((next, locked_at), (leads, elected_at)) = (waiting.await.unwrap(), campaign.await.unwrap());
    let took = [locked_at - died, elected_at - died, observed];
    println!("taken over after {took:?}");
    assert!(
        took.iter().all(|took| (3_000..=4_100).contains(&took.as_millis())),
        "all of them within the same time: {took:?}"
    );
    drop((next, leads, lock, leadership));
}

/// Removes the periodic checks of the table, which are free.
fn charged(mut operations: Vec<String>) -> Vec<String> {
    let all = operations.len();
    operations.retain(|operation| operation != "DescribeTable");
    let checks = all - operations.len();
    assert!((4..=8).contains(&checks), "{checks} checks of the table in an hour");
    operations
}
