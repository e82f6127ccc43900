//! Compares the cost model of `docs/capacity.md` with the requests that candidates really send: in the steady state,
//! with handoffs and with crashes, for every timing profile.

#[allow(dead_code, reason = "the simulator uses the rest")]
#[path = "../../../sim/src/cost.rs"]
mod cost;

use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, Timing};
use tokio::time::Instant;

use self::cost::{Usage, Workload};
use super::start_candidate;
use crate::checks::assert_in_range;
use crate::fixture::{TestClient, candidate};
use crate::support::{raw, simulated, slow, within};

/// The longest pause between two reads of a follower, which the library keeps private.
const MOST_PAUSE: Duration = Duration::from_secs(5);
const CANDIDATES: u32 = 3;
const SECONDS_PER_MONTH: f64 = 730.0 * 3_600.0;
/// How many handoffs or crashes happen in a run.
const CHANGES: u32 = 8;
/// The time between two changes of leader, in lease durations.
const LEASES_BETWEEN: u32 = 3;

/// All candidates that have ever taken part, the crashed ones included.
struct Fleet {
    engine: Embedded,
    timing: Timing,
    all: Vec<(TestClient, Elector)>,
}

impl Fleet {
    async fn new(timing: Timing) -> Self {
        let mut fleet = Self { engine: Embedded::in_memory().unwrap(), timing, all: Vec::new() };
        for _ in 0..CANDIDATES {
            fleet.start().await;
        }
        // The followers need a while to learn when the leader sends its heartbeats.
        tokio::time::sleep(timing.heartbeat() * 20).await;
        fleet
    }

    async fn start(&mut self) {
        let network = Faults::script(|_| slow(5, 5));
        let seed = self.all.len() as u64 + 1;
        let locks = candidate().on(&self.engine).seed(seed).faults(&network);
        let locks = locks.with(|settings| settings.timing(self.timing)).await;

        let elector = start_candidate(&locks);
        if seed == 1 {
            within(5_000, elector.wait_for_leadership()).await.unwrap();
        }
        self.all.push((locks, elector));
    }

    fn leader(&self) -> &(TestClient, Elector) {
        self.all.iter().find(|(_, elector)| elector.status().latest().is_leader()).expect("there is no leader")
    }

    async fn hand_off(&self) {
        self.leader().1.hand_off().await;
    }

    /// Cuts the leader off, which looks like a crash to the others, and starts a replacement.
    async fn crash(&mut self) {
        let (locks, elector) = self.leader();
        locks.faults.set(|_| Fault::LoseRequest);
        let elector = elector.clone();
        drop(tokio::spawn(async move { elector.shutdown().await }));
        self.start().await;
    }

    /// The requests that have reached the store.
    fn requests(&self) -> Usage {
        let mut usage = Usage::default();
        for (call, fault) in self.all.iter().flat_map(|(locks, _)| locks.faults.calls()) {
            match call.operation.as_str() {
                _ if fault == Fault::LoseRequest => {}
                "UpdateItem" => usage.write_requests += 1.0,
                "GetItem" => usage.read_requests += 1.0,
                // A new client checks the table. DynamoDB does not charge for that.
                other => assert!(other.starts_with("Describe") || other == "CreateTable", "{other}"),
            }
        }
        usage
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Scenario {
    SteadyState,
    Handoffs,
    Crashes,
}

async fn compare_with_model(timing: Timing, scenario: Scenario) {
    let mut fleet = Fleet::new(timing).await;
    let before = fleet.requests();
    let start = Instant::now();

    for _ in 0..CHANGES {
        // The leader changes at a random moment between two heartbeats.
        tokio::time::sleep(timing.heartbeat().mul_f64(fastrand::f64())).await;
        match scenario {
            Scenario::SteadyState => {}
            Scenario::Handoffs => fleet.hand_off().await,
            Scenario::Crashes => fleet.crash().await,
        }
        tokio::time::sleep(timing.lease() * LEASES_BETWEEN).await;
    }
    let after = fleet.requests();
    let time = start.elapsed();

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the count is positive and fits")]
    let changes_per_month = (f64::from(CHANGES) * SECONDS_PER_MONTH / time.as_secs_f64()).round() as u32;
    let workload = Workload::new(timing, CANDIDATES);
    let model = match scenario {
        Scenario::SteadyState => workload.over(time),
        Scenario::Handoffs => workload.handoffs(changes_per_month).over(time),
        Scenario::Crashes => workload.crashes(changes_per_month).over(time),
    };

    // Changes of leader are rare in production, so the model may be less exact about them.
    let tolerance = if scenario == Scenario::SteadyState { 2.0 } else { 10.0 };
    for (kind, counted, predicted) in [
        ("writes", after.write_requests - before.write_requests, model.write_requests),
        ("reads", after.read_requests - before.read_requests, model.read_requests),
    ] {
        let error = (predicted / counted - 1.0) * 100.0;
        let lease = timing.lease();
        println!("{scenario:?}, lease {lease:?}, {time:?}: {counted} {kind}, {predicted:.1} predicted: {error:+.1} %");
        assert_in_range("the model's error in percent", error.abs(), ..=tolerance);
    }
}

fn compare_all_scenarios(timing: Timing) {
    simulated(1, |_| compare_with_model(timing, Scenario::SteadyState));
    simulated(42, |_| compare_with_model(timing, Scenario::Handoffs));
    simulated(3, |_| compare_with_model(timing, Scenario::Crashes));
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn economy_profile_requests_match_cost_model() {
    compare_all_scenarios(Timing::economy());
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn default_profile_requests_match_cost_model() {
    compare_all_scenarios(Timing::default());
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn fast_profile_requests_match_cost_model() {
    compare_all_scenarios(Timing::fast());
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn aggressive_profile_requests_match_cost_model() {
    compare_all_scenarios(Timing::aggressive());
}

#[tokio::test(start_paused = true)]
async fn record_without_data_fits_one_capacity_unit() {
    let fleet = Fleet::new(Timing::default()).await;
    let record = raw(&fleet.engine, "e").await.unwrap();

    // DynamoDB counts the bytes of the attributes' names and values.
    let size = |value: &AttributeValue| match value {
        AttributeValue::S(text) | AttributeValue::N(text) => text.len(),
        other => panic!("{other:?}"),
    };
    let bytes: usize = record.iter().map(|(name, value)| name.len() + size(value)).sum();
    println!("{bytes} bytes");
    assert_in_range("the bytes of the record", bytes, 150..=400);
}
