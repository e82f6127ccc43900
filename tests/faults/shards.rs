//! Large groups of shards: the times, moves and costs of `benches/results.md`, and random faults. `--nocapture` prints them.
//! `SHARDS_THOROUGH=1` adds further deploys and seeds, and the largest group.

mod load;

use std::collections::VecDeque;
use std::time::Duration;

use dynamo_elector::ErrorKind;
use dynamo_elector::LockClient;
use dynamo_elector::shards::MAX_MEMBERS;
use dynamo_elector::testing::{Fault, ScriptedMember};
use futures::future::join_all;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::Instant;

use crate::fleet::{Fleet, until};
use crate::support::{at, kind, millis, put, raw, simulated, sleep, slow, snapshot, text};

const COUNTS: [u32; 2] = [256, 10_000];

fn by_effort(usual: usize, thorough: usize) -> usize {
    if std::env::var_os("SHARDS_THOROUGH").is_some() { thorough } else { usual }
}

/// What a change has cost.
#[derive(Debug)]
struct Cost {
    moves: usize,
    gap: Duration,
    /// Until the last start.
    took: Duration,
}

/// Waits until all shards run in even shares.
async fn cost(fleet: &Fleet, count: u32, what: &str, begin: Instant) -> Cost {
    let shares = fleet.shares().await;
    assert_eq!(shares.iter().sum::<usize>(), count as usize);
    assert!(shares[shares.len() - 1] - shares[0] <= 1, "{what}: {shares:?}");
    let journal = fleet.journal();
    let cost = Cost { moves: journal.starts, gap: journal.longest_gap, took: journal.last_start.unwrap() - begin };
    println!("{count} shards, {what}: {cost:?}");
    cost
}

#[test]
fn join_leave_and_crashes_meet_their_targets() {
    for count in COUNTS {
        simulated(1, async |_| {
            let (fleet, shards) = (Fleet::new().await, count as usize);
            let begin = fleet.measure();
            let mut members = Vec::from(fleet.members::<10>(count).await);
            assert_eq!(cost(&fleet, count, "cold start", begin).await.moves, shards);

            let begin = fleet.measure();
            members.extend(fleet.members::<1>(count).await);
            let join = cost(&fleet, count, "join", begin).await;
            assert!(join.moves <= shards.div_ceil(11), "{shards} shards: {join:?}");
            assert!(join.took <= millis(15_000), "{join:?}");
            assert!(join.gap <= millis(500), "{join:?}");

            let (begin, owned) = (fleet.measure(), members[3].shards().status().running.len());
            members.remove(3).leave().await.unwrap();
            let leave = cost(&fleet, count, "leave", begin).await;
            assert_eq!(leave.moves, owned);
            assert!(leave.gap <= millis(500), "{leave:?}");

            // Just after a heartbeat, which is the worst moment.
            let left = || members[5].locks().held()[0].remaining;
            until(|| left() > millis(7_950)).await;
            let (begin, owned) = (fleet.measure(), members[5].shards().status().running.len());
            members.remove(5).crash().await;
            let crash = cost(&fleet, count, "crash", begin).await;
            assert_eq!(crash.moves, owned);
            assert!(crash.took <= millis(14_000), "{crash:?}");

            // Neighbours, so that the watchers of some die with them.
            members.extend(fleet.members::<1>(count).await);
            sleep(20_000).await;
            members.sort_by_key(|member| member.shards().status().slot);
            let begin = fleet.measure();
            join_all(members.drain(2..7).map(ScriptedMember::crash)).await;
            assert!(cost(&fleet, count, "half crash", begin).await.took <= millis(25_000));
        });
    }
}

/// Replaces ten members, `batch` at a time. Old ones stop `overlap` ms after the start of their replacements, or before
/// it. The next batch begins `pause` ms later. Returns the moves for each shard, of the worse count.
fn deploy(batch: usize, overlap: Option<u64>, pause: u64) -> f64 {
    let moves = COUNTS.map(|count| {
        simulated(1, async |_| {
            let fleet = Fleet::new().await;
            let mut old = VecDeque::from(fleet.members::<10>(count).await);
            let begin = fleet.measure();
            while !old.is_empty() {
                let size = batch.min(old.len());
                let leave = join_all(old.drain(..size).map(async |member| member.leave().await.unwrap()));
                let start = join_all((0..size).map(|_| fleet.start(|member| member.count(count))));
                if let Some(overlap) = overlap {
                    start.await;
                    sleep(overlap).await;
                    leave.await;
                } else {
                    leave.await;
                    start.await;
                }
                sleep(pause).await;
            }
            let cost = cost(&fleet, count, &format!("deploy of {batch}, {overlap:?}, {pause}"), begin).await;
            assert!(cost.gap <= millis(1_000));
            cost.moves as f64 / f64::from(count)
        })
    });
    moves[0].max(moves[1])
}

#[test]
fn replacements_inherit_in_a_deploy() {
    for batch in [3, 1, 10].into_iter().take(by_effort(1, 3)) {
        assert!(deploy(batch, Some(5_000), 0) <= 1.1);
    }
}

#[test]
fn other_deploys_move_each_shard_twice() {
    let deploys = [(5, None, 13_000), (1, None, 13_000), (1, None, 9_000), (3, None, 5_000), (1, Some(13_000), 0)];
    for (batch, overlap, pause) in deploys.into_iter().take(by_effort(1, 5)) {
        assert!(deploy(batch, overlap, pause) <= 2.1);
    }
}

#[test]
fn calm_requests_do_not_grow_with_the_shards() {
    const SECONDS: u32 = 50;
    let [few, many] = COUNTS.map(|count| {
        let recorder = PrometheusBuilder::new().build_recorder();
        let _counted = metrics::set_default_local_recorder(&recorder);
        let totals = |name| ["GetItem", "UpdateItem"].map(|op| at(&snapshot(&recorder), &format!("{name}{{op={op}}}")));
        let totals = || ["leader_election_requests_total", "leader_election_capacity_units_total"].map(totals).concat();
        let rates: Vec<f64> = simulated(1, async |_| {
            let fleet = Fleet::new().await;
            let _members = fleet.members::<10>(count).await;
            sleep(30_000).await;
            let before = totals();
            sleep(u64::from(SECONDS) * 1_000).await;
            totals().iter().zip(before).map(|(after, before)| (after - before) / f64::from(SECONDS)).collect()
        });
        let [reads, writes, read_units, write_units] = rates.try_into().unwrap();
        // The prices of docs/capacity.md.
        let dollars = (read_units * 0.125 + write_units * 0.625) * 730.0 * 3_600.0 / 1e6;
        println!("{count} shards: {reads} reads and {writes} writes a second, ${dollars:.2} a month");
        assert!((9.0..=11.0).contains(&dollars));
        (reads, writes)
    });
    assert_eq!(few, many);
}

#[tokio::test(start_paused = true)]
async fn crowd_that_starts_at_one_instant_starts_each_shard_once() {
    let (fleet, crowd) = (Fleet::new().await, by_effort(24, MAX_MEMBERS));
    let begin = fleet.measure();
    join_all((0..crowd).map(|_| fleet.start(|member| member.count(256)))).await;
    assert_eq!(fleet.shares().await.len(), crowd);
    assert_eq!(cost(&fleet, 256, &format!("cold start of {crowd}"), begin).await.moves, 256);
}

#[tokio::test(start_paused = true)]
async fn full_group_refuses_a_member_until_one_is_dead() {
    let fleet = Fleet::new().await;
    let locks = LockClient::embedded(fleet.engine(), "locks").simulated(1_000).build().await.unwrap();
    let _slots =
        join_all((0..MAX_MEMBERS).map(async |slot| locks.acquire(format!("g#member#{slot}")).await.unwrap())).await;
    let members: Vec<_> = (0..MAX_MEMBERS).map(|slot| (slot, 1, slot + 1, 1, (), "active")).collect();
    let map = serde_json::json!({"format": 1, "revision": 200, "count": 2, "members": members, "owners": "aaex"});
    let record = [("key", text("g#shards")), ("recordVersionNumber", text("v")), ("shardMap", text(&map.to_string()))];
    put(fleet.engine(), &record).await;

    let (before, refused) = (raw(fleet.engine(), "g#shards").await, fleet.start(|member| member.count(2)).await);
    // It waits for the heartbeats of a few members, and then for those of all.
    sleep(9_000).await;
    assert_eq!(kind(refused.leave().await), ErrorKind::Refused);
    assert_eq!(raw(fleet.engine(), "g#shards").await, before);

    locks.fail_keeper();
    fleet.members::<1>(2).await;
    assert_eq!(fleet.shares().await, [2]);
}

fn random_fault(rng: &mut fastrand::Rng, one_in: u32) -> Fault {
    match rng.u32(..6 * one_in) {
        0 => Fault::LoseRequest,
        1 => Fault::LoseResponse,
        2 => Fault::Throttle,
        3 => Fault::StaleRead,
        4 => Fault::Duplicate { after: millis(rng.u64(..20_000)) },
        5 => slow(rng.u64(..12_000), rng.u64(..3_000)),
        _ => Fault::Deliver,
    }
}

/// The simulator models the leases. Here they are real.
#[test]
fn no_shard_has_two_owners_under_random_faults() {
    for seed in (0..).take(by_effort(2, 30)) {
        println!("seed {seed}");
        simulated(seed, async |_| {
            let mut rng = fastrand::Rng::with_seed(seed);
            let fleet = Fleet::draining_for([100, 3_000, 60_000][rng.usize(..3)]).await;
            let mut members = Vec::from(fleet.members::<4>(24).await);
            for _ in 0..30 {
                let (index, mut network, one_in) = (rng.usize(..4), rng.fork(), rng.u32(1..5));
                match rng.u8(..6) {
                    0 => members.remove(index).crash().await,
                    1 => drop(tokio::spawn(members.remove(index).leave())),
                    2 => members[index].faults().set(|_| Fault::LoseResponse),
                    _ => members[index].faults().set(move |_| random_fault(&mut network, one_in)),
                }
                if members.len() < 4 {
                    members.push(fleet.start(|member| member.count(24)).await);
                }
                sleep(rng.u64(..8_000)).await;
            }
            members.iter().for_each(|member| member.faults().set(|_| Fault::Deliver));
            sleep(30_000).await;
            assert_eq!(fleet.shares().await, [6; 4]);
            assert!(fleet.journal().starts > 48);
        });
    }
}
