//! How many requests and capacity units each operation costs.

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, ErrorKind, Observer, Timing};
use metrics_util::MetricKind;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};
use tokio::time::Instant;

use crate::checks::{Requests, assert_acquired, assert_busy, assert_in_range, assert_unfinished, assert_valid};
use crate::fixture::lock_user;
use crate::support::{body, cut, drop_after, kind, millis, on_updates, seconds, sleep, value};

#[derive(Debug, PartialEq)]
struct Cost {
    operations: Vec<String>,
    units: f64,
}

fn cost(operations: &[&str], units: f64) -> Cost {
    Cost { operations: operations.iter().map(|&operation| operation.to_owned()).collect(), units }
}

/// Measures the requests that pass through one `Faults`, and the capacity units of all clients.
struct CostMeter {
    faults: Faults,
    requests: Requests,
    snapshotter: Snapshotter,
}

impl CostMeter {
    fn new(faults: &Faults, recorder: &DebuggingRecorder) -> Self {
        let meter =
            Self { faults: faults.clone(), requests: Requests::from_now(faults), snapshotter: recorder.snapshotter() };
        meter.take_units();
        meter
    }

    /// Returns the capacity units since the previous call, because each snapshot resets the recorder's gauges.
    fn take_units(&self) -> f64 {
        let snapshot = self.snapshotter.snapshot().into_vec();
        let units = snapshot.into_iter().filter(|(key, ..)| {
            key.kind() == MetricKind::Gauge && key.key().name() == "leader_election_capacity_units_total"
        });
        units.map(|(_, _, _, value)| if let DebugValue::Gauge(units) = value { units.0 } else { 0.0 }).sum()
    }

    /// Returns the cost since the previous call.
    async fn take(&mut self) -> Cost {
        // Metrics are recorded in the background, so the latest units may still be in a queue.
        sleep(1).await;
        let operations = self.requests.operations();
        self.requests = Requests::from_now(&self.faults);
        Cost { operations, units: self.take_units() }
    }
}

#[tokio::test(start_paused = true)]
async fn requests_and_capacity_units_match_budget() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let locks = lock_user().await;
    let mut meter = CostMeter::new(&locks.faults, &recorder);

    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(meter.take().await, cost(&["GetItem", "UpdateItem"], 1.5), "acquiring a lock without a record");
    lock.heartbeat().await.unwrap();
    assert_eq!(meter.take().await, cost(&["UpdateItem"], 1.0), "heartbeat");
    lock.release().await.unwrap();
    assert_eq!(meter.take().await, cost(&["UpdateItem"], 1.0), "release");

    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(meter.take().await, cost(&["UpdateItem"], 1.0), "acquiring a lock that the client knows is free");
    lock.release().await.unwrap();
    meter.take().await;

    let newcomer = locks.peer(2).faults(&locks.faults).await;
    meter.take().await;
    let lock = newcomer.acquire("job").await.unwrap();
    assert_eq!(meter.take().await, cost(&["GetItem", "UpdateItem"], 1.5), "the first read of an existing record");

    // The first client last saw the lock released, so it claims without reading. The refusal shows it the new holder.
    assert_busy(locks.try_acquire("job").await);
    assert_eq!(meter.take().await, cost(&["UpdateItem"], 1.0), "a refused claim");
    assert_busy(locks.try_acquire("job").await);
    assert_eq!(meter.take().await, cost(&["GetItem"], 1.0), "a try makes a strongly consistent read");

    locks.acquire("job").wait_up_to(millis(5)).await.unwrap_err();
    assert_eq!(meter.take().await, cost(&["GetItem"], 1.0), "a bounded wait begins with a strongly consistent read");

    assert_unfinished(drop_after(5, locks.acquire("job")).await);
    assert_eq!(meter.take().await, cost(&["GetItem"], 0.5), "an unbounded wait makes eventually consistent reads");
    let (last_read, _) = locks.faults.calls().pop().unwrap();
    assert_eq!(body(&last_read)["ConsistentRead"], false);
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
    meter.take().await;

    assert_busy(one.try_acquire("job").await);

    assert_eq!(meter.take().await, cost(&["UpdateItem"], 6.0));
}

#[tokio::test(start_paused = true)]
async fn expired_lock_is_claimed_with_one_request() {
    let [one, two] = lock_user().pair().await;
    let _lock = one.acquire("job").await.unwrap();
    cut(&one.faults);
    assert_busy(two.try_acquire("job").await);
    sleep(11_000).await;

    let requests = Requests::from_now(&two.faults);
    assert_acquired(two.try_acquire("job").await);
    assert_eq!(requests.operations(), ["UpdateItem"]);
}

#[tokio::test(start_paused = true)]
async fn delete_on_release_acquires_with_one_request() {
    let locks = lock_user().with(|settings| settings.delete_on_release(true)).await;

    let requests = Requests::from_now(&locks.faults);
    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(kind(lock.fencing_token()), ErrorKind::FencingUnavailable, "a deleted record keeps no fencing token");
    assert_eq!(requests.operations(), ["UpdateItem"]);

    let requests = Requests::from_now(&locks.faults);
    lock.release().await.unwrap();
    assert_eq!(requests.operations(), ["DeleteItem"]);
    assert!(locks.get("job").await.unwrap().is_none(), "the release must delete the record");

    let requests = Requests::from_now(&locks.faults);
    let _lock = locks.acquire("job").await.unwrap();
    assert_eq!(requests.operations(), ["UpdateItem"]);

    // `try_acquire` needs no read to find a lock held, because DynamoDB's refusal of the write contains the record.
    let other = locks.peer(2).with(|settings| settings.delete_on_release(true)).await;
    let requests = Requests::from_now(&other.faults);
    assert_busy(other.try_acquire("job").await);
    assert_eq!(requests.operations(), ["UpdateItem"]);
}

#[tokio::test(start_paused = true)]
async fn lost_response_costs_only_one_retry() {
    let locks = lock_user().await;
    let lose_next_write_response = || {
        on_updates(&locks.faults, |number| if number == 1 { Fault::LoseResponse } else { Fault::Deliver });
        Requests::from_now(&locks.faults)
    };

    let requests = lose_next_write_response();
    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(requests.operations(), ["GetItem", "UpdateItem", "UpdateItem"]);

    let requests = lose_next_write_response();
    lock.heartbeat().await.unwrap();
    assert_eq!(requests.operations(), ["UpdateItem", "UpdateItem"]);

    let requests = lose_next_write_response();
    lock.release().await.unwrap();
    assert_eq!(requests.operations(), ["UpdateItem", "UpdateItem"]);
    let releases = requests.all();
    assert_eq!(value(&releases[0], ":version"), value(&releases[1], ":version"), "the retry must be the same write");
}

/// The operations of one hour without the periodic checks of the table, which are free.
#[track_caller]
fn charged(operations: Vec<String>) -> Vec<String> {
    let (checks, charged): (Vec<_>, Vec<_>) = operations.into_iter().partition(|name| name == "DescribeTable");
    assert_in_range("the checks of the table in an hour", checks.len(), 4..=8);
    charged
}

/// Counts the charged operations of one hour. Fails the test unless each of them is the `expected` operation.
#[track_caller]
fn count_charged(operations: Vec<String>, expected: &str) -> usize {
    let charged = charged(operations);
    assert_eq!(charged.iter().find(|operation| *operation != expected), None);
    charged.len()
}

/// A holder writes once per heartbeat. A client that waits for a lock or follows an election never writes, and pays
/// half a capacity unit per read (R13).
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn hourly_cost_is_one_write_per_heartbeat_and_half_a_unit_per_read() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let [holder, waiter] = lock_user().pair().await;
    let lock = holder.acquire("job").await.unwrap();
    let waiting = tokio::spawn(waiter.acquire("job").into_future());
    sleep(500).await;

    // In the first hour, one client holds the lock and another client waits for it.
    let mut meter = CostMeter::new(&holder.faults, &recorder);
    let waiter_requests = Requests::from_now(&waiter.faults);
    sleep(3_600_000).await;
    let cost = meter.take().await;
    assert_in_range("the heartbeats", count_charged(cost.operations, "UpdateItem"), 1_438..=1_441);
    assert_in_range("the waiter's reads", count_charged(waiter_requests.operations(), "GetItem"), 5_700..=6_200);
    assert_in_range("the capacity units", cost.units, 4_290.0..=4_540.0);
    assert_valid(&lock);
    assert!(!waiting.is_finished());
    waiting.abort();
    lock.release().await.unwrap();

    let leader = holder.peer(3).await;
    let follower = holder.peer(4).await;
    let [leads, follows] = [&leader, &follower].map(|locks| Elector::builder(locks, "job").build().unwrap());
    let leadership = leads.campaign().await.unwrap();
    let waiting = tokio::spawn(async move { follows.campaign().await });
    sleep(60_000).await;

    // In the second hour, one client leads an election and another client follows.
    let mut meter = CostMeter::new(&follower.faults, &recorder);
    let leader_requests = Requests::from_now(&leader.faults);
    sleep(3_600_000).await;
    let cost = meter.take().await;
    let reads = count_charged(cost.operations, "GetItem");
    let heartbeats = charged(leader_requests.operations()).len();
    #[allow(clippy::cast_precision_loss, reason = "the count is a few thousand")]
    let read_units = cost.units - heartbeats as f64;
    println!("{reads} reads, {heartbeats} heartbeats, {read_units} read units");

    assert_in_range("the follower's reads", reads, 1_440..=1_800);
    assert_in_range("the follower's capacity units", read_units, 720.0..=900.0);
    assert_valid(&leadership);
    assert!(!waiting.is_finished());
    waiting.abort();
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn followers_and_observers_read_once_per_heartbeat_and_lock_waiters_also_poll() {
    let timing = Timing::builder().lease(seconds(4)).heartbeat(seconds(1)).build().unwrap();
    let holder = lock_user().with(|settings| settings.timing(timing)).await;
    let connect = async |seed| holder.peer(seed).with(|settings| settings.timing(timing)).await;
    let lock = holder.acquire("job").await.unwrap();
    let leadership = Elector::builder(&holder, "election").build().unwrap().campaign().await.unwrap();

    let waiter = connect(2).await;
    let standby = connect(3).await;
    let acquire = waiter.acquire("job").into_future();
    let waiting = tokio::spawn(async move { (acquire.await.unwrap(), Instant::now()) });
    let candidate = Elector::builder(&standby, "election").build().unwrap();
    let campaign = tokio::spawn(async move { (candidate.campaign().await.unwrap(), Instant::now()) });
    let reader = connect(4).await;
    let observer = Observer::builder(&reader).election("election").start().unwrap();
    sleep(60_000).await;

    let requests = [&waiter, &standby, &reader].map(|locks| Requests::from_now(&locks.faults));
    sleep(1_000_000).await;
    let [waiter_reads, follower_reads, observer_reads] =
        requests.map(|sent| sent.matching(|call| call.operation != "DescribeTable").len());
    println!("reads in 1,000 heartbeats: waiter {waiter_reads}, follower {follower_reads}, observer {observer_reads}");

    // A client that waits for a lock pauses for two thirds of the poll period between its polls.
    let polls = usize::try_from(1_000_000 * 3 / 2 / timing.poll().as_millis()).unwrap();
    assert_in_range("the waiter's reads", waiter_reads, polls.max(1_000)..=1_100 + polls);
    assert_in_range("the follower's reads", follower_reads, 1_000..=1_100);
    assert_in_range("the observer's reads", observer_reads, 1_000..=1_100);

    // Although the follower and the observer read less often, all three clients notice a dead holder equally soon.
    cut(&holder.faults);
    let cut_at = Instant::now();
    let mut status = observer.status("election").unwrap();
    status.wait_for(|status| status.leader.is_none()).await.unwrap();
    let observed_at = Instant::now();
    let (next_lock, locked_at) = waiting.await.unwrap();
    let (next_leadership, elected_at) = campaign.await.unwrap();

    assert_in_range("the waiter's delay", locked_at - cut_at, millis(3_000)..=millis(4_100));
    assert_in_range("the follower's delay", elected_at - cut_at, millis(3_000)..=millis(4_100));
    assert_in_range("the observer's delay", observed_at - cut_at, millis(3_000)..=millis(4_100));
    drop((next_lock, next_leadership, lock, leadership));
}
