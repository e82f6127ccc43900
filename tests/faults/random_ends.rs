//! Three replicas end their terms in random ways, while requests fail, machines are suspended and clocks go back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Leadership};
use fastrand::Rng;
use futures::FutureExt;
use tokio::time::Instant;

use crate::roles::CANDIDATE;
use crate::support::{drop_after, hand_off, millis, sleep, slow, within};
use crate::world::{Acts, Invariants, Replica, World};

const SEEDS: u64 = 4;
/// How long there are faults and short terms.
const FAULTS: Duration = Duration::from_secs(120);
/// After this time without faults, there must be a leader.
const RECOVERY: Duration = Duration::from_secs(60);

/// Whether it leads by a clock that can be trusted.
fn leads(replica: &Replica) -> bool {
    replica.leads() && !replica.has_wrong_clock()
}

/// Mostly does nothing.
fn disturb(replica: &Replica, set_back_at: &mut Instant, mut rng: Rng) {
    match rng.u16(..2_000) {
        0..6 if leads(replica) => replica.suspend(millis(rng.u64(100..15_000))),
        // The clock has shown the earlier time before.
        6..9 if set_back_at.elapsed() > millis(20_000) => {
            *set_back_at = Instant::now();
            replica.set_clock_back(millis(rng.u64(1_000..20_000)));
        }
        9..20 => {
            let percentage = rng.u8(..100);
            replica.set_network(move || fault(percentage, &mut rng));
        }
        20..40 => replica.set_network(|| Fault::Deliver),
        _ => {}
    }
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
async fn lead(replica: Replica, invariants: Arc<Invariants>, is_calm: Arc<AtomicBool>, mut rng: Rng) {
    const LONG: u64 = 1_000_000;
    let elector = replica.elector();
    loop {
        let is_calm = is_calm.load(Ordering::Relaxed);
        let patience = if !is_calm && rng.u8(..4) == 0 { rng.u64(1..15_000) } else { LONG };
        let Some(Ok(leadership)) = drop_after(patience, elector.campaign()).await else {
            // The task of the last handoff may not have begun.
            sleep(1).await;
            continue;
        };
        let working = invariants.work(elector.name(), &replica.name, &leadership, Acts::UntilItEnds);
        let view = leadership.view();
        drop_after(if is_calm { LONG } else { rng.u64(..20_000) }, leadership.cancelled()).await;
        let leadership = end(elector, leadership, &mut rng);
        view.cancelled().await;
        // Work may go on for a while, but not beyond the lease.
        let stops = Instant::now() + millis(rng.u64(..4_500));
        while view.is_valid() && Instant::now() < stops {
            sleep(10).await;
        }
        drop(working);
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

async fn workload(world: &mut World) {
    let mut rng = Rng::with_seed(world.seed);
    let is_calm = Arc::<AtomicBool>::default();
    let mut replicas = Vec::new();
    for index in 0..3 {
        let mut replica = world.start(index, |settings| settings).await;
        let elector = Elector::builder(&replica.locks, "e").cancel_on_first_miss(rng.u8(..4) == 0).build().unwrap();
        replica.join(&elector);
        tokio::spawn(lead(replica.clone(), Arc::clone(&world.invariants), Arc::clone(&is_calm), rng.fork()));
        replicas.push(replica);
    }
    let began = Instant::now();
    let mut set_back_at = [began; 3];
    while began.elapsed() < FAULTS + RECOVERY {
        world.step(rng.u64(5..40)).await;
        if began.elapsed() < FAULTS {
            let index = rng.usize(..3);
            disturb(&replicas[index], &mut set_back_at[index], rng.fork());
        } else if !is_calm.swap(true, Ordering::Relaxed) {
            replicas.iter().for_each(|replica| replica.set_network(|| Fault::Deliver));
        }
    }
    if !replicas.iter().any(leads) {
        world.invariants.report_violation(format!("I6: there is no leader {RECOVERY:?} after the faults have stopped"));
    }
    for replica in replicas {
        within(60_000, replica.elector().shutdown()).await;
    }
    world.check_role(&CANDIDATE);
}

#[test]
fn random_ends_never_allow_two_leaders() {
    for outcome in World::run_seeds("random_ends_never_allow_two_leaders", SEEDS, workload) {
        assert!(outcome.terms >= 3, "seed {} is too quiet", outcome.seed);
    }
}
