//! Three replicas end their terms in random ways, while requests fail, machines are suspended and clocks go back.
//!
//! `L2_SEEDS=n` runs this many seeds, and `L2_SEED=n` runs one of them.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Embedded, Leadership};
use fastrand::Rng;
use futures::FutureExt;
use tokio::time::Instant;

use crate::fixture::{TestClient, candidate};
use crate::random::number;
use crate::support::{drop_after, hand_off, millis, simulated, sleep, slow, within};

const SEEDS: u64 = 4;
/// How long there are faults and short terms.
const FAULTS: Duration = Duration::from_secs(120);
/// After this time without faults, there must be a leader.
const RECOVERY: Duration = Duration::from_secs(60);
/// A keeper compares its clocks every 250 ms. Only then does work learn that its term is over.
const CLOCK_CHECK: Duration = Duration::from_millis(300);

struct Replica {
    locks: TestClient,
    elector: Elector,
    is_working: Arc<AtomicBool>,
    suspended_at: Instant,
    set_back_at: Instant,
}

impl Replica {
    async fn start(engine: &Embedded, number: u64, is_calm: &Arc<AtomicBool>, rng: &mut Rng) -> Self {
        let locks = candidate().on(engine).seed(number).await;
        let elector = Elector::builder(&locks, "e").cancel_on_first_miss(rng.u8(..4) == 0).build().unwrap();
        let is_working = Arc::default();
        tokio::spawn(lead(elector.clone(), Arc::clone(&is_working), Arc::clone(is_calm), rng.fork()));
        let now = Instant::now();
        Self { locks, elector, is_working, suspended_at: now, set_back_at: now }
    }

    /// Whether its status reports leadership. Only the next clock check can notice that the clock went back (A5).
    fn leads(&self) -> bool {
        self.elector.status().latest().is_leader() && !is_recent(self.set_back_at)
    }

    /// Whether the work of a term runs, although it has had time to notice a changed clock.
    fn works(&self) -> bool {
        self.is_working.load(Ordering::Relaxed) && !is_recent(self.set_back_at) && !is_recent(self.suspended_at)
    }

    /// Mostly does nothing.
    fn disturb(&mut self, mut rng: Rng) {
        match rng.u16(..2_000) {
            // In a real suspend, time goes on for all others. So the clock of a follower, which waits, must not jump.
            0..6 if self.leads() => {
                self.suspended_at = Instant::now();
                self.locks.suspend(millis(rng.u64(100..15_000)));
            }
            // The clock has shown the earlier time before.
            6..9 if self.set_back_at.elapsed() > millis(20_000) => {
                self.set_back_at = Instant::now();
                self.locks.set_clock_back(millis(rng.u64(1_000..20_000)));
            }
            9..20 => {
                let percentage = rng.u8(..100);
                self.locks.faults.set(move |_| fault(percentage, &mut rng));
            }
            20..40 => self.locks.faults.set(|_| Fault::Deliver),
            _ => {}
        }
    }
}

fn is_recent(at: Instant) -> bool {
    at.elapsed() <= CLOCK_CHECK
}

/// What happens to a request, if this percentage of all requests fails.
fn fault(percentage: u8, rng: &mut Rng) -> Fault {
    if rng.u8(..100) >= percentage {
        return Fault::Deliver;
    }
    match rng.u8(..6) {
        0 => Fault::LoseRequest,
        1 => Fault::LoseResponse,
        2 => slow(rng.u64(..3_000), rng.u64(..3_000)),
        3 => Fault::ServerError,
        4 => Fault::Duplicate { after: millis(rng.u64(..10_000)) },
        _ => Fault::StaleRead,
    }
}

/// Campaigns, works and ends the term, again and again. When all is calm, a term lasts until it is lost.
async fn lead(elector: Elector, is_working: Arc<AtomicBool>, is_calm: Arc<AtomicBool>, mut rng: Rng) {
    const LONG: u64 = 1_000_000;
    loop {
        let is_calm = is_calm.load(Ordering::Relaxed);
        let patience = if !is_calm && rng.u8(..4) == 0 { rng.u64(1..15_000) } else { LONG };
        let Some(Ok(leadership)) = drop_after(patience, elector.campaign()).await else {
            // The task of the last handoff may not have begun.
            sleep(1).await;
            continue;
        };
        is_working.store(true, Ordering::Relaxed);
        let view = leadership.view();
        drop_after(if is_calm { LONG } else { rng.u64(..20_000) }, leadership.cancelled()).await;
        let leadership = end(&elector, leadership, &mut rng);
        view.cancelled().await;
        // Work may go on for a while, but not beyond the lease.
        let stops = Instant::now() + millis(rng.u64(..4_500));
        while view.is_valid() && Instant::now() < stops {
            sleep(10).await;
        }
        is_working.store(false, Ordering::Relaxed);
        drop(leadership);
    }
}

/// Ends the term, in the background. Returns the leadership if its elector ends the term.
fn end(elector: &Elector, leadership: Leadership, rng: &mut Rng) -> Option<Leadership> {
    match rng.u8(..6) {
        0 => drop(leadership),
        1 => drop(tokio::spawn(leadership.resign())),
        2 => drop(tokio::spawn(leadership.hand_off())),
        // Dropped after its first poll.
        3 => drop(leadership.hand_off().now_or_never()),
        4 => {
            drop(hand_off(elector));
            return Some(leadership);
        }
        _ => {
            let (elector, length) = (elector.clone(), rng.u64(..10_000));
            tokio::spawn(async move {
                drop_after(length, elector.pause()).await;
                elector.resume();
            });
            return Some(leadership);
        }
    }
    None
}

async fn run(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let engine = Embedded::in_memory().unwrap();
    let is_calm = Arc::default();
    let mut replicas = Vec::new();
    for number in 1..=3 {
        replicas.push(Replica::start(&engine, seed * 10 + number, &is_calm, &mut rng).await);
    }
    let leaders = |replicas: &[Replica]| replicas.iter().filter(|replica| replica.leads()).count();
    let began = Instant::now();
    while began.elapsed() < FAULTS + RECOVERY {
        sleep(rng.u64(5..40)).await;
        assert!(leaders(&replicas) <= 1, "I1: two leaders after {:?}", began.elapsed());
        let at_work = replicas.iter().filter(|replica| replica.works()).count();
        assert!(at_work <= 1, "I5: two at work after {:?}", began.elapsed());
        if began.elapsed() < FAULTS {
            replicas[rng.usize(..3)].disturb(rng.fork());
        } else if !is_calm.swap(true, Ordering::Relaxed) {
            replicas.iter().for_each(|replica| replica.locks.faults.set(|_| Fault::Deliver));
        }
    }
    assert_eq!(leaders(&replicas), 1, "I6: there is a leader soon after all faults");
    for replica in replicas {
        within(60_000, replica.elector.shutdown()).await;
    }
}

#[test]
fn random_ends_never_allow_two_leaders() {
    let seeds = number("L2_SEED").map_or(1..=number("L2_SEEDS").unwrap_or(SEEDS), |seed| seed..=seed);
    let fails = |seed: &u64| std::panic::catch_unwind(AssertUnwindSafe(|| simulated(*seed, run))).is_err();
    let failed: Vec<u64> = seeds.filter(fails).collect();
    assert!(failed.is_empty(), "see above, and repeat one with `L2_SEED`: {failed:?}");
}
