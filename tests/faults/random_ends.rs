//! Three replicas end their terms in random ways, while requests fail, runtimes stall, machines are suspended and clocks
//! go back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Leadership};
use fastrand::Rng;
use futures::FutureExt;
use tokio::time::Instant;

use crate::checks::assert_in_range;
use crate::roles::CANDIDATE;
use crate::support::{drop_after, hand_off, millis, sleep, slow, within};
use crate::world::{Acts, Invariants, Replica, World};

const REPLICAS: usize = 3;
const SEEDS: u64 = 2;
/// For how long there are faults and short terms.
const FAULTY_TIME: Duration = Duration::from_secs(120);
/// After this time without faults, there must be a leader.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

fn leads_with_correct_clock(replica: &Replica) -> bool {
    replica.leads() && !replica.has_wrong_clock()
}

/// Causes a random event in about one of 50 calls. `set_back_at` is when the replica's clock was last set back.
fn disturb(replica: &Replica, set_back_at: &mut Instant, mut rng: Rng) {
    const LONGEST_STEP_BACK: u64 = 20_000;

    match rng.u16(..2_000) {
        0..6 if leads_with_correct_clock(replica) => replica.suspend(millis(rng.u64(100..15_000))),
        // A simulated clock can't go back beyond its start, so it must first have run for longer than the step back.
        6..9 if set_back_at.elapsed() > millis(LONGEST_STEP_BACK) => {
            *set_back_at = Instant::now();
            replica.set_clock_back(millis(rng.u64(1_000..LONGEST_STEP_BACK)));
        }
        9..20 => {
            let percentage = rng.u8(..100);
            replica.set_network(move |_| random_fault(percentage, &mut rng));
        }
        20..40 => replica.restore_network(),
        40..42 => replica.stall(&mut rng),
        // Another thread asks for a handoff, even while the task that campaigns is stalled.
        42..48 => drop(hand_off(replica.elector())),
        _ => {}
    }
}

/// Stalls the replica after some of its wins, before its campaign returns.
fn stall_some_wins(replica: &Replica, is_calm: Arc<AtomicBool>, mut rng: Rng) {
    replica.on_each_win(move |replica| {
        if !is_calm.load(Ordering::Relaxed) && rng.u8(..3) == 0 {
            replica.stall(&mut rng);
        }
    });
}

/// Chooses the fault for one request, so that `percentage` percent of all requests get a fault.
fn random_fault(percentage: u8, rng: &mut Rng) -> Fault {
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

/// Campaigns, works and ends the term, in a loop. Once `is_calm` is set, a new term lasts until it is lost.
async fn lead_repeatedly(replica: Replica, invariants: Arc<Invariants>, is_calm: Arc<AtomicBool>, mut rng: Rng) {
    /// A number of milliseconds that exceeds the whole run.
    const NO_LIMIT: u64 = 1_000_000;
    let elector = replica.elector();

    loop {
        let is_calm = is_calm.load(Ordering::Relaxed);
        let gives_up = !is_calm && rng.u8(..4) == 0;
        let campaign_limit = if gives_up { rng.u64(1..15_000) } else { NO_LIMIT };
        let Some(Ok(leadership)) = drop_after(campaign_limit, elector.campaign()).await else {
            // A campaign can fail immediately if the task that ends the last term has not run yet.
            sleep(1).await;
            continue;
        };

        let work = invariants.begin_work(elector.name(), &replica.name, &leadership, Acts::UntilItEnds);
        let view = leadership.view();
        let term_limit = if is_calm { NO_LIMIT } else { rng.u64(..20_000) };
        drop_after(term_limit, leadership.cancelled()).await;

        let leadership = end_term(elector, leadership, &mut rng);
        view.cancelled().await;

        // The work drains for a while, but not beyond the lease.
        let drained_at = Instant::now() + millis(rng.u64(..4_500));
        while view.is_valid() && Instant::now() < drained_at {
            sleep(10).await;
        }
        drop(work);
        drop(leadership);
    }
}

/// Ends the term in the background, by a randomly chosen method. Returns `leadership` unless that method consumes it.
fn end_term(elector: &Elector, leadership: Leadership, rng: &mut Rng) -> Option<Leadership> {
    match rng.u8(..6) {
        0 => drop(leadership),
        1 => drop(tokio::spawn(leadership.resign())),
        2 => drop(tokio::spawn(leadership.hand_off())),
        // The handoff is cancelled after its first poll.
        3 => drop(leadership.hand_off().now_or_never()),
        4 => {
            drop(hand_off(elector));
            return Some(leadership);
        }
        _ => {
            let elector = elector.clone();
            let cancel_after = rng.u64(..10_000);
            tokio::spawn(async move {
                drop_after(cancel_after, elector.pause()).await;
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
    for index in 0..REPLICAS {
        let mut replica = world.start(index, |settings| settings).await;
        let mut settings = Elector::builder(&replica.locks, "e").cancel_on_first_miss(rng.u8(..4) == 0);
        if rng.u8(..4) > 0 {
            settings = settings.watchdog_timeout(millis(rng.u64(2_000..4_000)));
        }
        replica.add_elector(&settings.build().unwrap());
        stall_some_wins(&replica, Arc::clone(&is_calm), rng.fork());

        let caller = lead_repeatedly(replica.clone(), Arc::clone(&world.invariants), Arc::clone(&is_calm), rng.fork());
        tokio::spawn(replica.stallable(caller));
        replicas.push(replica);
    }

    let start = Instant::now();
    let mut set_back_at = [start; REPLICAS];
    loop {
        world.step(rng.u64(5..40)).await;
        if start.elapsed() >= FAULTY_TIME {
            break;
        }
        let index = rng.usize(..REPLICAS);
        disturb(&replicas[index], &mut set_back_at[index], rng.fork());
    }

    is_calm.store(true, Ordering::Relaxed);
    for replica in &replicas {
        replica.restore_network();
    }
    while start.elapsed() < FAULTY_TIME + RECOVERY_TIME {
        world.step(rng.u64(5..40)).await;
    }

    if !replicas.iter().any(leads_with_correct_clock) {
        let violation = format!("there is no leader {RECOVERY_TIME:?} after the faults have stopped (I6)");
        world.invariants.report_violation(violation);
    }
    for replica in replicas {
        within(60_000, replica.elector().shutdown()).await;
    }
    world.check_role(&CANDIDATE);
}

#[test]
fn random_ends_never_allow_two_leaders() {
    for outcome in World::run_seeds("random_ends_never_allow_two_leaders", SEEDS, workload) {
        // A run with few terms would prove nothing.
        assert_in_range(&format!("the terms of seed {}", outcome.seed), outcome.terms, 3..);
    }
}
