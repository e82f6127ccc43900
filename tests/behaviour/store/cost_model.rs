//! The cost model of `docs/capacity.md` against the requests of real runs: steady operation, handoffs and crashes, with
//! every profile.

#![allow(deprecated, reason = "the model is public only for earlier programs")]

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, Timing, Usage, Workload};
use tokio::time::Instant;

use crate::fixture::{TestClient, candidate};
use crate::support::{Idle, raw, simulated, slow, within};

const CANDIDATES: u32 = 3;
const MONTH: f64 = 730.0 * 3_600.0;
/// How many handoffs or crashes happen in a run.
const CHANGES: u32 = 8;
/// The time between two changes, in leases.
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
        // Until the followers have learnt the leader's schedule.
        tokio::time::sleep(timing.heartbeat() * 20).await;
        fleet
    }

    async fn start(&mut self) {
        let (slow, seed) = (Faults::script(|_| slow(5, 5)), self.all.len() as u64 + 1);
        let locks = candidate().on(&self.engine).seed(seed).faults(&slow);
        let locks = locks.with(|settings| settings.timing(self.timing)).await;
        let elector = Elector::builder(&locks, "e").build().unwrap();
        drop(elector.start(Idle).unwrap());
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

/// Lets `what` happen `CHANGES` times, at random moments between heartbeats. Compares the requests with the model's.
async fn compare(timing: Timing, what: &str, predicted: impl Fn(Workload, u32) -> Workload) {
    let mut fleet = Fleet::new(timing).await;
    let (before, start) = (fleet.requests(), Instant::now());
    for _ in 0..CHANGES {
        tokio::time::sleep(timing.heartbeat().mul_f64(fastrand::f64())).await;
        match what {
            "handoffs" => fleet.hand_off().await,
            "crashes" => fleet.crash().await,
            _ => {}
        }
        tokio::time::sleep(timing.lease() * LEASES_BETWEEN).await;
    }
    let (after, time) = (fleet.requests(), start.elapsed());
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "some thousands")]
    let a_month = (f64::from(CHANGES) * MONTH / time.as_secs_f64()).round() as u32;
    let model = predicted(Workload::new(timing, CANDIDATES), a_month).over(time);
    for (kind, counted, predicted) in [
        ("writes", after.write_requests - before.write_requests, model.write_requests),
        ("reads", after.read_requests - before.read_requests, model.read_requests),
    ] {
        let off = (predicted / counted - 1.0) * 100.0;
        println!(
            "{what}, lease {:?}, {time:?}: {counted} {kind}, {predicted:.1} predicted: {off:+.1} %",
            timing.lease()
        );
        // Changes of leader are rare in production, so the model may be less exact here.
        let allowed = if what == "nothing" { 2.0 } else { 10.0 };
        assert!(off.abs() <= allowed, "{what}: {predicted} {kind} predicted, {counted} counted: {timing:?}");
    }
}

fn each(timing: Timing) {
    simulated(1, async |_| compare(timing, "nothing", |workload, _| workload).await);
    simulated(42, async |_| compare(timing, "handoffs", Workload::hand_overs).await);
    simulated(3, async |_| compare(timing, "crashes", Workload::crashes).await);
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn economy_profile_requests_match_cost_model() {
    each(Timing::economy());
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn default_profile_requests_match_cost_model() {
    each(Timing::default());
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn fast_profile_requests_match_cost_model() {
    each(Timing::fast());
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn aggressive_profile_requests_match_cost_model() {
    each(Timing::aggressive());
}

/// Counted as DynamoDB does: the bytes of names and values.
#[tokio::test(start_paused = true)]
async fn record_without_data_fits_one_capacity_unit() {
    let fleet = Fleet::new(Timing::default()).await;
    let record = raw(&fleet.engine, "e").await.unwrap();
    let size = |value: &AttributeValue| match value {
        AttributeValue::S(text) | AttributeValue::N(text) => text.len(),
        other => panic!("{other:?}"),
    };
    let bytes: usize = record.iter().map(|(name, value)| name.len() + size(value)).sum();
    println!("{bytes} bytes");
    assert!((150..=400).contains(&bytes), "{bytes}");
}
