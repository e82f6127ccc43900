//! Tests with trouble that lasts for a whole run. They compare the work that gets done with the work that was possible,
//! which follows from round trips and limits alone. Each seed draws its own mixture of conditions.

use std::time::Duration;

use fastrand::Rng;

use super::many_leases::{Conditions, ManyLeases};
use super::scenario::Load;
use super::{Scenario, World, search_seeds, threads};
use crate::timing::Timing;

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A lock that one client for each round trip wants all the time, and holds for `hold` in each turn.
fn contended_lock(round_trips: Vec<Duration>, hold: Duration, end: Duration) -> Scenario {
    let calm = Scenario::calm(round_trips.len(), Timing::default());
    Scenario { locks: true, turn: Some(hold), round_trips, quiet: end, end, ..calm }
}

/// One to three clients get 0.5 to 30 times as many callers as one lock can serve. The lock must serve 80 % of the
/// turns that are possible.
fn overload(seed: u64) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let round_trip = millis(rng.u64(4..60));
    let hold = millis(rng.u64(0..150));
    let turn = round_trip * 2 + hold;

    let load_factor = 0.5 * 60_f64.powf(rng.f64());
    let spread = if rng.bool() { 0.75 } else { 0.0 };
    let patience = millis(rng.u64(2_000..4_000));
    let load = Load { every: turn.div_f64(load_factor), patience, spread, drops: rng.bool() };

    let clients = rng.usize(1..=3);
    let calm = contended_lock(vec![round_trip; clients], hold, Duration::from_secs(30));
    let mut scenario = Scenario { load: Some(load), deletes: rng.u8(0..4) == 0, ..calm };

    let mut time_lost_per_turn = Duration::ZERO;
    let has_faulty_network = !scenario.deletes && rng.u8(0..3) == 0;
    if has_faulty_network {
        scenario.lose_request = 0.01;
        scenario.lose_response = 0.01;
        scenario.duplicate = 0.1;
        scenario.stale = 0.1;
        // A turn has a claim and a release. Each is lost in 2 % of the cases, and sent again after the attempt timeout.
        // The allowance is three times that, because these runs mainly test the invariants.
        time_lost_per_turn = Timing::default().attempt_timeout().mul_f64(2.0 * 0.02 * 3.0);
    }

    let capacity = scenario.end.div_duration_f64(turn + time_lost_per_turn);
    let conditions = format!("{load:?}, round trips {:?}, holds of {hold:?}", scenario.round_trips);
    let (turns, callers) = World::new(scenario, rng, false).count_turns()?;

    let served = turns.iter().sum::<u64>() as f64;
    let possible = capacity.min(callers as f64);
    if served >= 0.8 * possible {
        Ok(())
    } else {
        Err(format!("overload: {served} of {possible:.0} turns, {conditions}"))
    }
}

/// Clients loop on a lock, and one of them has four times the others' round trip. No client may starve.
fn distance(seed: u64) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let near = millis(rng.u64(4..40));
    let hold = millis(rng.u64(0..300) >> rng.u8(0..5));
    let mut round_trips = vec![near; rng.usize(1..=4)];
    round_trips.push(near * 4);

    let scenario = contended_lock(round_trips, hold, Duration::from_secs(300));
    let (turns, _) = World::new(scenario, rng, false).count_turns()?;
    if !is_fair(&turns) {
        return Err(format!("distance: turns {turns:?}, {near:?} away, holds of {hold:?}"));
    }
    Ok(())
}

/// Many clients with the same round trip loop on a lock. For 200 s some messages are slow, which makes their clients
/// look distant. No client may starve.
fn crowd(seed: u64) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let clients = rng.u32(30..=80);
    let slow = 0.2 * rng.f64();
    let max_delay = millis(rng.u64(100..600));

    let quiet = Duration::from_secs(200);
    let end = quiet + Duration::from_secs(3) * clients;
    let calm = contended_lock(vec![millis(20); clients as usize], millis(50), end);
    let scenario = Scenario { slow, max_delay, quiet, ..calm };

    let (turns, _) = World::new(scenario, rng, false).count_turns()?;
    if !is_fair(&turns) {
        return Err(format!("crowd: turns {turns:?}, {slow:.2} of messages take up to {max_delay:?}"));
    }
    Ok(())
}

/// Whether each client has had at least a fifth of an even share.
fn is_fair(turns: &[u64]) -> bool {
    let even = turns.iter().sum::<u64>() / turns.len() as u64;
    turns.iter().all(|turns| turns * 5 >= even)
}

/// The longest delay of responses at which one client keeps this many leases, as `docs/guarantees.md` states it.
fn stated_bound(leases: usize, timing: Timing) -> Duration {
    let validity = timing.validity();
    let heartbeat = timing.heartbeat();
    if leases <= 384 {
        return (validity - heartbeat).min((validity + heartbeat) / 2);
    }

    let rounds = u32::try_from(leases.div_ceil(512)).unwrap_or(u32::MAX);
    ((validity - heartbeat) / rounds).min(validity / (rounds + 1))
}

/// The conditions of one run of [`ManyLeases`], and what the client must achieve under them.
struct LeasesCase {
    conditions: Conditions,
    /// How many locks the client could keep at best.
    possible_locks: usize,
    /// Whether the limit on writes for each heartbeat applies. It does not with silence, throttling or too few sockets.
    limits_writes: bool,
}

fn leases_case(seed: u64, timing: Timing, rng: &mut Rng) -> LeasesCase {
    let most = rng.choice([10, 100, 1_000, 1_000]).unwrap_or(1);
    let locks = rng.usize(1..=most);
    let bound = stated_bound(locks + 1, timing) - millis(20);
    let calm = Conditions { locks, delay: millis(10), silence: Duration::ZERO, loss: 0.0, writes_a_second: f64::MAX };

    let steady = |conditions| LeasesCase { conditions, possible_locks: locks, limits_writes: true };
    match seed % 6 {
        // Responses are late by the stated bound, or by less.
        0 => steady(Conditions { delay: bound, ..calm }),
        1 => steady(Conditions { delay: bound.mul_f64(rng.f64()), ..calm }),
        // The network loses up to a fifth of the requests.
        2 => steady(Conditions { loss: 0.2 * rng.f64(), ..calm }),
        // A slow store falls silent for 2 s.
        3 if seed % 12 == 3 => {
            let delay = millis(rng.u64(3_050..3_200));
            let conditions = Conditions { locks: 50, delay, silence: millis(2_000), ..calm };
            LeasesCase { conditions, possible_locks: 50, limits_writes: false }
        }
        // A slow store falls silent for up to the longest time that a lease can survive.
        3 => {
            let delay = millis(rng.u64(10..4_000));
            // If lost attempts have filled the sockets, a further round trip shows the client that they are lost.
            let needed = delay + delay.min(timing.attempt_timeout()) + millis(300);
            let silence = (timing.validity() - timing.heartbeat() - needed).mul_f64(rng.f64().sqrt());
            let conditions = Conditions { locks: locks.min(50), delay, silence, ..calm };
            LeasesCase { conditions, possible_locks: conditions.locks, limits_writes: false }
        }
        // The store is so slow that the sockets do not suffice for all locks.
        4 => {
            let delay = millis(rng.u64(2_700..5_200));
            // If a response takes more than half the validity, a lease needs two writes in flight.
            let sockets_per_lease = if delay * 2 <= timing.validity() { 1 } else { 2 };
            let conditions = Conditions { locks: 1_000, delay, ..calm };
            LeasesCase { conditions, possible_locks: 512 / sockets_per_lease, limits_writes: false }
        }
        // The partition throttles the heartbeats.
        _ => {
            let conditions = Conditions { locks: rng.usize(2_000..3_000), writes_a_second: 1_000.0, ..calm };
            LeasesCase { conditions, possible_locks: 2_500, limits_writes: false }
        }
    }
}

/// One client has an election and 1 to 3,000 locks, on a store that is slow, falls silent, or throttles. The client
/// must keep the election and enough of its locks (R11), with a bounded number of sockets and writes.
fn leases(seed: u64) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let timing = Timing::default();
    let LeasesCase { conditions, possible_locks, limits_writes } = leases_case(seed, timing, &mut rng);

    let seen = ManyLeases::new(conditions, timing, rng).run();

    // At the limit of the sockets or of the partition, 80 % of the possible locks are enough.
    let keeps_enough = if possible_locks == conditions.locks {
        seen.kept == possible_locks
    } else {
        seen.kept * 10 >= possible_locks.min(conditions.locks) * 8
    };
    let has_few_sockets = seen.most_sockets <= 800;
    let has_few_writes = !limits_writes || seen.writes_a_heartbeat <= 3.0;
    if seen.leads && keeps_enough && has_few_sockets && has_few_writes {
        Ok(())
    } else {
        Err(format!("leases: {seen:?} where {possible_locks} fit, {conditions:?}"))
    }
}

/// Runs 60 seeds, or as many as the environment variable `LASTING_SEEDS` says.
fn search(run: impl Fn(u64) -> Result<(), String> + Sync) -> Result<(), (u64, String)> {
    let seeds = std::env::var("LASTING_SEEDS").map_or(60, |seeds| seeds.parse().expect("a number"));
    search_seeds(0..seeds, threads(), run, |(), ()| {})
}

#[test]
fn overloaded_lock_serves_its_capacity() {
    assert_eq!(search(overload), Ok(()));
}

#[test]
fn distant_client_gets_a_fifth_of_an_even_share() {
    assert_eq!(search(distance), Ok(()));
}

#[test]
fn slow_messages_starve_no_client_of_a_crowd() {
    assert_eq!(search(crowd), Ok(()));
}

#[test]
fn leases_are_kept_as_far_as_they_fit() {
    assert_eq!(search(leases), Ok(()));
}

#[cfg(feature = "mutants")]
#[test]
fn each_broken_policy_is_noticed() {
    use crate::mutant::{Mutant, run_with};

    for (mutant, run) in [
        (Mutant::EarliestCallerAlways, overload as fn(u64) -> _),
        (Mutant::NoOpenTurns, distance),
        (Mutant::FurtherAttemptsTakeSockets, leases),
        (Mutant::NoLastChance, leases),
    ] {
        let found = search(|seed| run_with(mutant, || run(seed))).expect_err("the policy changes nothing");
        println!("{mutant:?}: {found:?}");
    }
}
