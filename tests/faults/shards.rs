//! Large groups of shards: the times, moves and costs that `benches/results.md` publishes, and random faults.
//!
//! `--nocapture` prints the figures. `SHARDS_THOROUGH=1` adds further deploys and seeds, and the largest group. Times
//! that are plain numbers are in milliseconds.

mod load;

use std::collections::VecDeque;
use std::time::Duration;

use dynamo_elector::shards::MAX_MEMBERS;
use dynamo_elector::testing::{Fault, ScriptedMember};
use dynamo_elector::{ErrorKind, LockClient};
use futures::future::join_all;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use tokio::time::Instant;

use crate::checks::{assert_in_range, case};
use crate::fleet::{Fleet, until};
use crate::pair::VALIDITY;
use crate::support::{at, kind, millis, put, raw, simulated, sleep, slow, snapshot, text};

const SHARD_COUNTS: [u32; 2] = [256, 10_000];

fn is_thorough() -> bool {
    std::env::var_os("SHARDS_THOROUGH").is_some()
}

/// All cases in a thorough run, and otherwise only the first case.
fn chosen_cases<T>(cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    cases.into_iter().take(if is_thorough() { usize::MAX } else { 1 })
}

/// What a change of the group's members has cost.
#[derive(Debug)]
struct Cost {
    /// How many times a member has started a shard since the change, summed over all shards.
    moves: usize,
    /// The longest time from the stop of a shard's work to its next start.
    longest_gap: Duration,
    /// The time from the change until the last start of a shard.
    settled_after: Duration,
}

/// Waits until all shards run in even shares, and returns the cost of the `event` that began at `began_at`.
async fn cost_of(event: &str, began_at: Instant, fleet: &Fleet, shard_count: u32) -> Cost {
    let shares = fleet.shares().await;
    assert_eq!(shares.iter().sum::<usize>(), shard_count as usize);
    let spread = shares.last().unwrap() - shares.first().unwrap();
    assert!(spread <= 1, "the shares are uneven after the {event}: {shares:?}");

    let journal = fleet.journal();
    let cost = Cost {
        moves: journal.starts,
        longest_gap: journal.longest_gap,
        settled_after: journal.last_start.unwrap() - began_at,
    };
    println!("{shard_count} shards, {event}: {cost:?}");
    cost
}

fn running_shards(member: &ScriptedMember) -> usize {
    member.shards().status().running.len()
}

#[test]
fn join_leave_and_crashes_meet_their_targets() {
    for count in SHARD_COUNTS {
        let _case = case!(count);
        simulated(1, |_| assert_changes_meet_targets(count));
    }
}

async fn assert_changes_meet_targets(count: u32) {
    let fleet = Fleet::new().await;

    let began_at = fleet.measure();
    let mut members = Vec::from(fleet.members::<10>(count).await);
    let cold_start = cost_of("cold start", began_at, &fleet, count).await;
    assert_eq!(cold_start.moves, count as usize);

    let began_at = fleet.measure();
    members.extend(fleet.members::<1>(count).await);
    let join = cost_of("join", began_at, &fleet, count).await;
    let even_share = (count as usize).div_ceil(members.len());
    assert_in_range("the moves of a join", join.moves, ..=even_share);
    assert_in_range("the time of a join", join.settled_after, ..=millis(15_000));
    assert_in_range("the longest gap of a join", join.longest_gap, ..=millis(500));

    let began_at = fleet.measure();
    let leaving = members.remove(3);
    let its_shards = running_shards(&leaving);
    leaving.leave().await.unwrap();
    let leave = cost_of("leave", began_at, &fleet, count).await;
    assert_eq!(leave.moves, its_shards);
    assert_in_range("the longest gap of a leave", leave.longest_gap, ..=millis(500));

    // The member crashes just after a heartbeat, when its lease takes the longest to expire.
    let crashing = members.remove(5);
    until(|| crashing.locks().held()[0].remaining > millis(VALIDITY - 50)).await;
    let began_at = fleet.measure();
    let its_shards = running_shards(&crashing);
    crashing.crash().await;
    let crash = cost_of("crash", began_at, &fleet, count).await;
    assert_eq!(crash.moves, its_shards);
    assert_in_range("the time after a crash", crash.settled_after, ..=millis(14_000));

    // Five of ten members crash. Each member monitors the three members with the next `slot` numbers. These five have
    // consecutive numbers, so some crash together with all members that monitor them.
    members.extend(fleet.members::<1>(count).await);
    sleep(20_000).await;
    members.sort_by_key(|member| member.shards().status().slot);
    let began_at = fleet.measure();
    join_all(members.drain(2..7).map(ScriptedMember::crash)).await;
    let five_crashes = cost_of("crash of five members", began_at, &fleet, count).await;
    assert_in_range("the time after five crashes", five_crashes.settled_after, ..=millis(25_000));
}

/// A rolling deploy that replaces ten members.
#[derive(Debug, Clone, Copy)]
struct Deploy {
    /// How many members are replaced at a time.
    batch_size: usize,
    order: Order,
    pause_after_batch: u64,
}

#[derive(Debug, Clone, Copy)]
enum Order {
    /// The replacements start, and the old members leave `overlap` milliseconds later.
    StartFirst { overlap: u64 },
    /// The old members leave before their replacements start.
    StopFirst,
}

impl Deploy {
    /// Runs the deploy with each count of shards. Checks that shards move at most `limit` times on average, and that no
    /// shard stops for more than a second.
    fn assert_moves_per_shard_at_most(self, limit: f64) {
        let deploy = self;
        for count in SHARD_COUNTS {
            let _case = case!(deploy, count);

            let cost = simulated(1, |_| deploy.run(count));

            assert_in_range("the moves per shard", cost.moves as f64 / f64::from(count), ..=limit);
            assert_in_range("the longest gap", cost.longest_gap, ..=millis(1_000));
        }
    }

    async fn run(self, count: u32) -> Cost {
        let fleet = Fleet::new().await;
        let mut old_members = VecDeque::from(fleet.members::<10>(count).await);

        let began_at = fleet.measure();
        while !old_members.is_empty() {
            let size = self.batch_size.min(old_members.len());
            let stop_old = join_all(old_members.drain(..size).map(async |member| member.leave().await.unwrap()));
            let start_new = join_all((0..size).map(|_| fleet.start(|member| member.count(count))));
            match self.order {
                Order::StartFirst { overlap } => {
                    start_new.await;
                    sleep(overlap).await;
                    stop_old.await;
                }
                Order::StopFirst => {
                    stop_old.await;
                    start_new.await;
                }
            }
            sleep(self.pause_after_batch).await;
        }

        cost_of(&format!("{self:?}"), began_at, &fleet, count).await
    }
}

/// Each old member leaves within `rebalance_delay` of its replacement's start, so its shards move only once.
#[test]
fn replacements_inherit_in_a_deploy() {
    for batch_size in chosen_cases([3, 1, 10]) {
        let deploy = Deploy { batch_size, order: Order::StartFirst { overlap: 5_000 }, pause_after_batch: 0 };
        deploy.assert_moves_per_shard_at_most(1.1);
    }
}

#[test]
fn other_deploys_move_each_shard_at_most_twice() {
    for deploy in chosen_cases([
        Deploy { batch_size: 5, order: Order::StopFirst, pause_after_batch: 13_000 },
        Deploy { batch_size: 1, order: Order::StopFirst, pause_after_batch: 13_000 },
        Deploy { batch_size: 1, order: Order::StopFirst, pause_after_batch: 9_000 },
        Deploy { batch_size: 3, order: Order::StopFirst, pause_after_batch: 5_000 },
        Deploy { batch_size: 1, order: Order::StartFirst { overlap: 13_000 }, pause_after_batch: 0 },
    ]) {
        deploy.assert_moves_per_shard_at_most(2.1);
    }
}

/// The requests of a group and their capacity units, in total or per second.
struct Usage {
    reads: f64,
    writes: f64,
    read_units: f64,
    write_units: f64,
}

impl Usage {
    fn total(recorder: &PrometheusRecorder) -> Self {
        let metrics = snapshot(recorder);
        Self {
            reads: at(&metrics, "leader_election_requests_total{op=GetItem}"),
            writes: at(&metrics, "leader_election_requests_total{op=UpdateItem}"),
            read_units: at(&metrics, "leader_election_capacity_units_total{op=GetItem}"),
            write_units: at(&metrics, "leader_election_capacity_units_total{op=UpdateItem}"),
        }
    }

    /// Measures the usage per second of ten members in steady state.
    fn per_second(shard_count: u32) -> Self {
        const SECONDS: u32 = 50;
        let recorder = PrometheusBuilder::new().build_recorder();
        let _recording = metrics::set_default_local_recorder(&recorder);

        simulated(1, async |_| {
            let fleet = Fleet::new().await;
            let _members = fleet.members::<10>(shard_count).await;
            sleep(30_000).await;

            let before = Self::total(&recorder);
            sleep(u64::from(SECONDS) * 1_000).await;
            let after = Self::total(&recorder);

            Self {
                reads: (after.reads - before.reads) / f64::from(SECONDS),
                writes: (after.writes - before.writes) / f64::from(SECONDS),
                read_units: (after.read_units - before.read_units) / f64::from(SECONDS),
                write_units: (after.write_units - before.write_units) / f64::from(SECONDS),
            }
        })
    }
}

#[test]
fn calm_requests_do_not_grow_with_the_shards() {
    // The prices are those of `docs/capacity.md`.
    const DOLLARS_PER_READ_UNIT: f64 = 0.125 / 1e6;
    const DOLLARS_PER_WRITE_UNIT: f64 = 0.625 / 1e6;
    const SECONDS_PER_MONTH: f64 = 730.0 * 3_600.0;

    let usages = SHARD_COUNTS.map(Usage::per_second);

    for (count, Usage { reads, writes, read_units, write_units }) in SHARD_COUNTS.into_iter().zip(&usages) {
        let dollars = (read_units * DOLLARS_PER_READ_UNIT + write_units * DOLLARS_PER_WRITE_UNIT) * SECONDS_PER_MONTH;
        println!("{count} shards: {reads} reads and {writes} writes a second, ${dollars:.2} a month");
        assert_in_range("the dollars per month", dollars, 9.0..=11.0);
    }
    let [with_few_shards, with_many_shards] = usages;
    assert_eq!(with_few_shards.reads, with_many_shards.reads);
    assert_eq!(with_few_shards.writes, with_many_shards.writes);
}

#[tokio::test(start_paused = true)]
async fn crowd_that_starts_at_one_instant_starts_each_shard_once() {
    const SHARDS: u32 = 256;
    let fleet = Fleet::new().await;
    let members = if is_thorough() { MAX_MEMBERS } else { 24 };

    let began_at = fleet.measure();
    join_all((0..members).map(|_| fleet.start(|member| member.count(SHARDS)))).await;

    assert_eq!(fleet.shares().await.len(), members);
    let cost = cost_of(&format!("cold start of {members} members"), began_at, &fleet, SHARDS).await;
    assert_eq!(cost.moves, SHARDS as usize);
}

#[tokio::test(start_paused = true)]
async fn full_group_refuses_a_member_until_one_is_dead() {
    // Each member of a group holds a numbered lock, its slot. One client holds all slots here, to imitate a full group.
    let fleet = Fleet::new().await;
    let slot_holder = LockClient::embedded(fleet.engine(), "locks").simulated(1_000).build().await.unwrap();
    let acquire_slot = async |slot| slot_holder.acquire(format!("g#member#{slot}")).await.unwrap();
    let _slots = join_all((0..MAX_MEMBERS).map(acquire_slot)).await;

    // A member's entry in the shard map lists its slot, its fencing token, the map revision at which it joined, its
    // weight, its shard limit and its state.
    let members: Vec<_> =
        (0..MAX_MEMBERS).map(|slot| serde_json::json!([slot, 1, slot + 1, 1, null, "active"])).collect();
    let map = serde_json::json!({"format": 1, "revision": 200, "count": 2, "members": members, "owners": "aaex"});
    let record = [("key", text("g#shards")), ("recordVersionNumber", text("v")), ("shardMap", text(&map.to_string()))];
    put(fleet.engine(), &record).await;
    let full_map = raw(fleet.engine(), "g#shards").await;

    // The new member looks for a dead member to replace. It watches the leases of a few members and then of all, each
    // time until heartbeats show that those members are alive.
    let new_member = fleet.start(|member| member.count(2)).await;
    sleep(9_000).await;
    assert_eq!(kind(new_member.leave().await), ErrorKind::Refused);
    assert_eq!(raw(fleet.engine(), "g#shards").await, full_map);

    slot_holder.fail_keeper();
    fleet.members::<1>(2).await;
    assert_eq!(fleet.shares().await, [2]);
}

/// Chooses the fault for one request. The probability of a fault is `1 / one_in`.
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

/// `sim/src/shards` checks mutual exclusion with a model of the leases, and this test checks it with the real lock
/// client. The `Fleet` makes the check when it is dropped.
#[test]
fn no_shard_has_two_owners_under_random_faults() {
    let seeds = if is_thorough() { 30 } else { 2 };
    for seed in 0..seeds {
        simulated(seed, run_group_with_random_faults);
    }
}

async fn run_group_with_random_faults(seed: u64) {
    const MEMBERS: usize = 4;
    const SHARDS: u32 = 24;
    let mut rng = fastrand::Rng::with_seed(seed);
    let drain_time = [100, 3_000, 60_000][rng.usize(..3)];
    let fleet = Fleet::draining_for(drain_time).await;
    let mut members = Vec::from(fleet.members::<MEMBERS>(SHARDS).await);

    for _ in 0..30 {
        let index = rng.usize(..MEMBERS);
        let mut network_rng = rng.fork();
        let one_in = rng.u32(1..5);
        match rng.u8(..6) {
            0 => members.remove(index).crash().await,
            1 => drop(tokio::spawn(members.remove(index).leave())),
            2 => members[index].faults().set(|_| Fault::LoseResponse),
            _ => members[index].faults().set(move |_| random_fault(&mut network_rng, one_in)),
        }
        if members.len() < MEMBERS {
            members.push(fleet.start(|member| member.count(SHARDS)).await);
        }
        sleep(rng.u64(..8_000)).await;
    }

    for member in &members {
        member.faults().set(|_| Fault::Deliver);
    }
    sleep(30_000).await;

    assert_eq!(fleet.shares().await, [SHARDS as usize / MEMBERS; MEMBERS]);
    // The test would prove nothing if shards had rarely changed their owner.
    assert_in_range("the starts of shards", fleet.journal().starts, 2 * SHARDS as usize + 1..);
}
