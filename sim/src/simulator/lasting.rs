//! Trouble that lasts for a whole run. The work that gets done is compared with the work that was possible, which
//! follows from round trips and limits alone. Each seed is a mixture of conditions.

use std::time::Duration;

use fastrand::Rng;

use super::many_leases::{Conditions, ManyLeases};
use super::scenario::Load;
use super::{Scenario, World, search_seeds, threads};
use crate::timing::Timing;

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn hot_lock(round_trips: Vec<Duration>, hold: Duration, end: Duration) -> Scenario {
    let calm = Scenario::calm(round_trips.len(), Timing::default());
    Scenario { locks: true, turn: Some(hold), round_trips, quiet: end, end, ..calm }
}

/// One to three clients get half to 30 times the callers that one lock can serve.
fn overload(seed: u64) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let (round_trip, hold) = (millis(rng.u64(4..60)), millis(rng.u64(0..150)));
    let (turn, times) = (round_trip * 2 + hold, 0.5 * 60_f64.powf(rng.f64()));
    let spread = if rng.bool() { 0.75 } else { 0.0 };
    let load = Load { every: turn.div_f64(times), patience: millis(rng.u64(2_000..4_000)), spread, drops: rng.bool() };
    let calm = hot_lock(vec![round_trip; rng.usize(1..=3)], hold, Duration::from_secs(30));
    let mut scenario = Scenario { load: Some(load), deletes: rng.u8(0..4) == 0, ..calm };
    // A lost claim or release is sent again after a second. These runs are for the invariants above all.
    let mut lost = Duration::ZERO;
    if !scenario.deletes && rng.u8(0..3) == 0 {
        (scenario.lose_request, scenario.lose_response, scenario.duplicate, scenario.stale) = (0.01, 0.01, 0.1, 0.1);
        lost = Timing::default().attempt_timeout().mul_f64(2.0 * 0.02 * 3.0);
    }
    let capacity = scenario.end.div_duration_f64(turn + lost);
    let conditions = format!("{load:?}, round trips {:?}, holds of {hold:?}", scenario.round_trips);
    let (turns, callers) = World::new(scenario, rng, false).count_turns()?;
    let (served, possible) = (turns.iter().sum::<u64>() as f64, capacity.min(callers as f64));
    (served >= 0.8 * possible).then_some(()).ok_or(format!("overload: {served} of {possible:.0} turns, {conditions}"))
}

/// Clients loop on a lock, one of them at four times the others' distance.
fn distance(seed: u64) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let (near, hold) = (millis(rng.u64(4..40)), millis(rng.u64(0..300) >> rng.u8(0..5)));
    let mut round_trips = vec![near; rng.usize(1..=4)];
    round_trips.push(near * 4);
    let (turns, _) = World::new(hot_lock(round_trips, hold, Duration::from_secs(300)), rng, false).count_turns()?;
    is_fair(&turns).then_some(()).ok_or(format!("distance: turns {turns:?}, {near:?} away, holds of {hold:?}"))
}

/// A crowd of clients at one distance loops on a lock. For 200 s some messages are slow, which makes their clients look
/// distant.
fn crowd(seed: u64) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let (clients, slow, max_delay) = (rng.u32(30..=80), 0.2 * rng.f64(), millis(rng.u64(100..600)));
    let quiet = Duration::from_secs(200);
    let calm = hot_lock(vec![millis(20); clients as usize], millis(50), quiet + Duration::from_secs(3) * clients);
    let (turns, _) = World::new(Scenario { slow, max_delay, quiet, ..calm }, rng, false).count_turns()?;
    is_fair(&turns)
        .then_some(())
        .ok_or(format!("crowd: turns {turns:?}, {slow:.2} of messages take up to {max_delay:?}"))
}

/// Whether each client has had a fifth of an even share.
fn is_fair(turns: &[u64]) -> bool {
    let even = turns.iter().sum::<u64>() / turns.len() as u64;
    turns.iter().all(|turns| turns * 5 >= even)
}

/// The delay that so many leases survive, as `docs/guarantees.md` states it.
fn stated_bound(leases: usize, timing: Timing) -> Duration {
    let (validity, heartbeat) = (timing.validity(), timing.heartbeat());
    match u32::try_from(leases.div_ceil(512)).unwrap_or(u32::MAX) {
        _ if leases <= 384 => (validity - heartbeat).min((validity + heartbeat) / 2),
        rounds => ((validity - heartbeat) / rounds).min(validity / (rounds + 1)),
    }
}

/// One client has an election and 1 to 3,000 locks, on a store that is slow, falls silent, or throttles.
fn leases(seed: u64) -> Result<(), String> {
    let (mut rng, timing) = (Rng::with_seed(seed), Timing::default());
    let most = rng.choice([10, 100, 1_000, 1_000]).unwrap_or(1);
    let locks = rng.usize(1..=most);
    let bound = stated_bound(locks + 1, timing) - millis(20);
    let calm = Conditions { locks, delay: millis(10), silence: Duration::ZERO, loss: 0.0, writes_a_second: f64::MAX };
    // How many locks can be kept, and whether the store is only slow.
    let (conditions, fit, is_steady) = match seed % 6 {
        0 => (Conditions { delay: bound, ..calm }, locks, true),
        1 => (Conditions { delay: bound.mul_f64(rng.f64()), ..calm }, locks, true),
        2 => (Conditions { loss: 0.2 * rng.f64(), ..calm }, locks, true),
        3 if seed % 12 == 3 => {
            let (delay, silence) = (millis(rng.u64(3_050..3_200)), millis(2_000));
            (Conditions { locks: 50, delay, silence, ..calm }, 50, false)
        }
        3 => {
            let delay = millis(rng.u64(10..4_000));
            // If lost attempts have filled the sockets, a further round trip shows the client that they are lost.
            let needed = delay + delay.min(timing.attempt_timeout()) + millis(300);
            let silence = (timing.validity() - timing.heartbeat() - needed).mul_f64(rng.f64().sqrt());
            (Conditions { locks: locks.min(50), delay, silence, ..calm }, locks.min(50), false)
        }
        4 => {
            // A lease needs a socket for the delay, once in what that leaves of its validity.
            let delay = millis(rng.u64(2_700..5_200));
            let sockets = if delay * 2 <= timing.validity() { 1 } else { 2 };
            (Conditions { locks: 1_000, delay, ..calm }, 512 / sockets, false)
        }
        _ => (Conditions { locks: rng.usize(2_000..3_000), writes_a_second: 1_000.0, ..calm }, 2_500, false),
    };
    let seen = ManyLeases::new(conditions, timing, rng).run();
    let is_enough =
        if fit == conditions.locks { seen.kept == fit } else { seen.kept * 10 >= fit.min(conditions.locks) * 8 };
    let holds = seen.leads && is_enough && seen.most_sockets <= 800 && (!is_steady || seen.writes_a_heartbeat <= 3.0);
    holds.then_some(()).ok_or(format!("leases: {seen:?} where {fit} fit, {conditions:?}"))
}

/// `LASTING_SEEDS=1000` runs more.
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
