//! Each way to ask for a lock gives the same right answer. A lock that is free during the whole call is acquired, or the
//! error names the store. "Held" is said only of a lock that was held.

#![allow(clippy::cast_possible_truncation, reason = "random times are rounded down")]

use std::cell::RefCell;
use std::future::IntoFuture;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Error, ErrorKind, FencingTokens, Lock, LockClientBuilder};
use fastrand::Rng;
use tokio::time::Instant;

use crate::fixture::{TestClient, lock_user};
use crate::support::{body, kind, millis, simulated, sleep, slow, within};
use crate::workers::{clients, requests};

/// An older waiter of the same client reads rarely after a long hold, so it has not noticed the release.
#[tokio::test(start_paused = true)]
async fn short_wait_gets_a_lock_whose_release_an_older_waiter_has_not_noticed() {
    for (held_for, wait) in [(5_010, 100), (40_100, 100), (40_700, 500), (41_300, 500), (41_900, 5_000)] {
        let all = clients(2, 20).await;
        let held = all[0].acquire("job").await.unwrap();
        let older = tokio::spawn(all[1].acquire("job").into_future());
        sleep(held_for).await;
        held.release().await.unwrap();
        assert!(all[1].held().is_empty(), "after {held_for} ms the older waiter has noticed the release");
        let lock = within(50, all[1].acquire("job").wait_up_to(millis(wait))).await.unwrap();
        lock.release().await.unwrap();
        within(200, older).await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn short_wait_is_not_refused_for_a_stale_read() {
    let all = clients(2, 0).await;
    let held = all[0].acquire("job").await.unwrap();
    all[1].acquire("job").refresh_every(millis(50)).wait_up_to(millis(120)).await.unwrap_err();
    held.release().await.unwrap();
    let is_eventual = |call: &_| body(call)["ConsistentRead"] != true;
    all[1].faults.set(
        move |call| if call.operation == "GetItem" && is_eventual(call) { Fault::StaleRead } else { Fault::Deliver },
    );
    sleep(1).await;
    drop(all[1].acquire("job").wait_up_to(millis(5)).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn callers_that_come_together_share_one_look() {
    let all = clients(2, 20).await;
    let _held = all[0].acquire("job").await.unwrap();
    let _older = tokio::spawn(all[1].acquire("job").into_future());
    sleep(40_700).await;
    let before = requests(&all[1..]);
    let waits = (0..50).map(|_| all[1].acquire("job").wait_up_to(millis(100)).into_future());
    assert!(futures::future::join_all(waits).await.into_iter().all(|result| kind(result) == ErrorKind::Timeout));
    assert_eq!(requests(&all[1..]), (before.0 + 1, before.1));
}

/// What one seed draws.
#[derive(Debug)]
struct Case {
    keys: Vec<&'static str>,
    /// `None`: a try.
    limit: Option<u64>,
    takeover: &'static str,
    round_trip: u64,
    /// Older callers of the same client, and for how long each keeps the lock.
    waiters: Vec<u64>,
    tokens: FencingTokens,
    /// The share of requests that fail, or are stale, during the call.
    faults: f64,
    /// Another client holds the lock for so long, and the call begins so long before or after its release.
    held_for: u64,
    begins_after: i64,
}

impl Case {
    fn draw(rng: &mut Rng) -> Self {
        let mut time = |most: f64| most.powf(rng.f64()) as u64;
        let (limit, round_trip, held_for, offset) =
            (time(4_000.0), time(150.0) * 2, time(42_000.0) + 1_000, time(900.0));
        let holds = [time(300.0), time(300.0), time(300.0)];
        Self {
            keys: ["a", "b", "c"][..[1, 1, 2, 3][rng.usize(..4)]].to_vec(),
            limit: (rng.u8(..5) > 0).then_some(limit),
            takeover: ["", "", "if dead", "if stale"][rng.usize(..4)],
            round_trip,
            waiters: holds[..rng.usize(..=3)].to_vec(),
            tokens: [FencingTokens::LockRecord, FencingTokens::FenceRecord, FencingTokens::Disabled][rng.usize(..3)],
            faults: if rng.u8(..3) == 0 { rng.f64() } else { 0.0 },
            held_for,
            begins_after: if rng.u8(..4) == 0 { -(offset as i64) } else { offset as i64 },
        }
    }

    fn settings(&self, settings: LockClientBuilder) -> LockClientBuilder {
        settings.fencing_tokens(self.tokens).delete_on_release(self.tokens == FencingTokens::Disabled)
    }

    async fn call(&self, locks: &TestClient) -> Result<Option<Lock>, Error> {
        let acquire = match (self.takeover, locks.acquire_any(self.keys.clone())) {
            ("if dead", acquire) => acquire.take_over_if_dead(),
            ("if stale", acquire) => acquire.take_over_if_stale(),
            (_, acquire) => acquire,
        };
        match self.limit {
            None => acquire.try_now().await,
            Some(limit) => match acquire.wait_up_to(millis(limit)).await {
                Err(error) if error.kind() == ErrorKind::Timeout => Ok(None),
                result => result.map(Some),
            },
        }
    }

    fn disturb(&self, locks: &TestClient, mut rng: Rng) {
        let (share, half) = (self.faults, self.round_trip / 2);
        locks.faults.set(move |call| match (rng.f64() < share).then(|| rng.u8(..5)) {
            Some(0) => Fault::Throttle,
            Some(1) => Fault::ServerError,
            Some(2) => Fault::LoseRequest,
            Some(3 | 4) if call.operation == "GetItem" && body(call)["ConsistentRead"] != true => Fault::StaleRead,
            _ => slow(half, half),
        });
    }
}

/// From when until when a lock may have been held: from the send of its claim to the response to its release.
type Holds = RefCell<Vec<(String, Instant, Option<Instant>)>>;

async fn hold(lock: Lock, until: impl Future<Output = ()>, claim: u64, holds: &Holds) {
    let index = holds.borrow().len();
    holds.borrow_mut().push((lock.key().partition().to_owned(), Instant::now() - millis(claim), None));
    until.await;
    lock.release().await.unwrap();
    holds.borrow_mut()[index].2 = Some(Instant::now());
}

/// Returns what the call has answered.
async fn check(seed: u64) -> &'static str {
    let mut rng = Rng::with_seed(seed);
    let case = Case::draw(&mut rng);
    let other = lock_user().seed(seed).with(|settings| case.settings(settings)).await;
    let locks = other.peer(seed + 1_000_000).with(|settings| case.settings(settings)).await;
    let half = case.round_trip / 2;
    locks.faults.set(move |_| slow(half, half));
    let holds = Holds::default();
    let mut first_holds = Vec::new();
    for key in &case.keys {
        first_holds.push(hold(other.acquire(*key).await.unwrap(), sleep(case.held_for), 0, &holds));
    }
    let waiter = async |time: &u64| {
        let lock = locks.acquire_any(case.keys.clone()).await.unwrap();
        // With faults, its claim may have been applied long before.
        hold(lock, sleep(*time), if case.faults > 0.0 { 10_000 } else { case.round_trip * 2 }, &holds).await;
    };
    let call = async {
        sleep(case.held_for.saturating_add_signed(case.begins_after)).await;
        case.disturb(&locks, rng.fork());
        let began = Instant::now();
        let answer = case.call(&locks).await.map(|lock| lock.is_some());
        locks.faults.set(move |_| slow(half, half));
        (began, answer, Instant::now())
    };
    let others = (futures::future::join_all(first_holds), futures::future::join_all(case.waiters.iter().map(waiter)));
    let (_, _, (began, answer, ended)) = within(120_000, async { tokio::join!(others.0, others.1, call) }).await;

    let was_held = |key: &&str| {
        let overlaps = |(_, from, until): &(_, Instant, Option<Instant>)| *from <= ended && until.unwrap() >= began;
        holds.borrow().iter().filter(|(held, ..)| held == key).any(overlaps)
    };
    if let (Some(limit), "") = (case.limit, case.takeover) {
        assert!(ended - began <= millis(limit + 2), "seed {seed}: it took {:?}: {case:?}", ended - began);
    }
    match answer {
        Ok(true) => "acquired",
        Ok(false) => {
            assert!(case.keys.iter().all(was_held), "seed {seed}: held is said of a free lock: {case:?}");
            "held"
        }
        Err(error) => {
            assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Throttled), "seed {seed}: {error}");
            // A read in flight, the own read, and the claim; with a fence record also its read and the seal.
            let round_trips = if case.tokens == FencingTokens::FenceRecord { 5 } else { 3 };
            let is_short = case.limit.is_some_and(|limit| limit <= case.round_trip * round_trips + 2);
            let was_contended = case.limit.is_some() && case.keys.iter().any(was_held);
            assert!(case.faults > 0.0 || is_short || was_contended, "seed {seed}: {error}: {case:?}");
            "error"
        }
    }
}

/// `CALL_SEEDS=5000` draws more.
#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn free_lock_is_acquired_and_held_is_said_only_of_a_held_one() {
    let seeds = std::env::var("CALL_SEEDS").map_or(150, |seeds| seeds.parse().unwrap());
    let answers: Vec<_> = (1..=seeds).map(|seed| simulated(seed, check)).collect();
    for answer in ["acquired", "held", "error"] {
        let count = answers.iter().filter(|given| **given == answer).count();
        println!("{answer}: {count}");
        assert!(count * 20 >= answers.len(), "only {count} calls were answered with: {answer}");
    }
}
