//! Groups of shards: members join, leave and die. `tests/faults/shards.rs` has large groups.

mod checkpoints;
mod failures;
mod imports;
mod input;
mod old_handles;
mod operators;
mod removed_names;
mod stopped_members;
mod trouble;
mod work;

use dynamo_elector::shards::{Shard, ShardState, Shards};
use dynamo_elector::testing::{Call, Fault, ScriptedGroup, ScriptedMember};
use dynamo_elector::{EndReason, ErrorKind, LockClient, WorkResult};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::sync::mpsc;

use crate::checks::{assert_in_range, assert_pending_for, is_update};
use crate::fleet::{Fleet, until};
use crate::support::{at, key_of, kind, millis, sleep, slow, snapshot, within};

async fn idle(shard: Shard) -> WorkResult {
    shard.cancelled().await;
    Ok(())
}

/// A group whose work sends a clone of each started shard to the test.
async fn handing_out() -> (ScriptedGroup, mpsc::UnboundedReceiver<Shard>) {
    let (sender, started) = mpsc::unbounded_channel();
    let work = move |shard: Shard| {
        let _ = sender.send(shard.clone());
        idle(shard)
    };
    (ScriptedGroup::new("g", work).await.unwrap(), started)
}

/// A group with one member, and the only shard of that member.
pub(super) async fn one_shard() -> (ScriptedGroup, ScriptedMember, Shard) {
    let (group, mut started) = handing_out().await;
    let member = group.join(|member| member.count(1)).await.unwrap();
    let shard = started.recv().await.unwrap();
    (group, member, shard)
}

async fn client(group: &ScriptedGroup) -> LockClient {
    LockClient::embedded(group.engine(), "locks").simulated(1_000).build().await.unwrap()
}

fn writes_map(call: &Call) -> bool {
    is_update(call) && key_of(call) == "g#shards"
}

/// Applies `fault` to the member's writes of the shard map. The member's heartbeats still succeed.
fn on_map_writes(member: &ScriptedMember, fault: Fault) {
    member.faults().set(move |call| if writes_map(call) { fault.clone() } else { Fault::Deliver });
}

fn on_all_requests(members: &[ScriptedMember], fault: &Fault) {
    for member in members {
        let fault = fault.clone();
        member.faults().set(move |_| fault.clone());
    }
}

#[tokio::test(start_paused = true)]
async fn cold_start_starts_each_shard_once() {
    let fleet = Fleet::new().await;

    for _ in 0..4 {
        fleet.start(|member| member.count(10)).await;
        sleep(2_000).await;
    }

    assert_eq!(fleet.shares().await, [2, 2, 3, 3]);
    assert_eq!(fleet.journal().starts, 10);
}

#[tokio::test(start_paused = true)]
async fn join_leave_and_crash_move_only_what_must_move() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let fleet = Fleet::new().await;
    let [one, two] = fleet.members(12).await;

    let [_three] = fleet.members(12).await;
    assert_eq!(fleet.shares().await, [4, 4, 4]);
    assert_eq!(fleet.journal().last_reason, Some(EndReason::HandedOff));

    one.leave().await.unwrap();
    assert_eq!(fleet.shares().await, [6, 6]);
    assert_eq!(fleet.journal().last_reason, Some(EndReason::ShutDown));
    assert_in_range("the longest gap in a shard's work", fleet.journal().longest_gap, ..millis(500));

    two.crash().await;
    assert_eq!(fleet.shares().await, [12]);
    assert_eq!(fleet.journal().starts, 12 + 4 + 4 + 6);

    let metrics = snapshot(&recorder);
    assert_eq!(at(&metrics, "leader_election_shards{name=g}"), 12.0);
    assert_eq!(at(&metrics, "leader_election_shards_owned{name=g}"), 12.0);
    assert_eq!(at(&metrics, "leader_election_shards_unowned{name=g}"), 0.0);
    assert_eq!(at(&metrics, "leader_election_shard_members{name=g}"), 1.0);
    assert_eq!(at(&metrics, "leader_election_shard_starts_total{name=g}"), 26.0);
    assert_eq!(at(&metrics, "leader_election_shard_evictions_total{name=g}"), 1.0);
    assert_eq!(at(&metrics, "leader_election_shard_failures_total{name=g}"), 0.0);
    assert!(!metrics.keys().any(|series| series.contains("master_status")), "a free slot must not raise an alert");
}

#[tokio::test(start_paused = true)]
async fn shares_follow_weights_and_limits() {
    let fleet = Fleet::new().await;

    fleet.start(|member| member.count(14).weight(9).max_shards(2)).await;
    assert_eq!(fleet.shares().await, [2]);
    let map = fleet.admin().map().await.unwrap();
    assert_eq!(map.shards().filter(|shard| shard.state == ShardState::Unowned).count(), 12);

    fleet.start(|member| member.count(14)).await;
    assert_eq!(fleet.shares().await, [2, 12]);

    fleet.start(|member| member.count(14).weight(3)).await;
    assert_eq!(fleet.shares().await, [2, 3, 9]);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn new_fleet_replaces_a_dead_one_within_a_lease() {
    let fleet = Fleet::new().await;
    for member in fleet.members::<8>(16).await {
        member.crash().await;
    }

    fleet.measure();
    fleet.members::<2>(16).await;

    assert_eq!(fleet.shares().await, [8, 8]);
    assert_eq!(fleet.journal().starts, 16);
    assert_in_range("the longest gap in a shard's work", fleet.journal().longest_gap, ..millis(14_000));
}

#[tokio::test(start_paused = true)]
async fn late_write_of_a_dead_member_is_refused() {
    let fleet = Fleet::new().await;
    let dead = fleet.start(|member| member.count(2)).await;
    until(|| dead.shards().status().slot.is_some()).await;

    // The write in which the member assigns both shards to itself arrives after a successor has taken over.
    on_map_writes(&dead, slow(20_000, 0));
    sleep(3_500).await;
    dead.crash().await;
    fleet.members::<1>(2).await;
    sleep(15_000).await;

    assert_eq!(fleet.shares().await, [2]);
    assert_eq!(fleet.journal().starts, 2);
}

#[tokio::test(start_paused = true)]
async fn stale_reads_evict_no_living_member() {
    let fleet = Fleet::new().await;
    let [one, _two] = fleet.members(2).await;
    one.faults().set(|_| Fault::Deliver);
    sleep(6_000).await;

    one.faults().set(|_| Fault::StaleRead);
    sleep(25_000).await;

    assert_eq!(fleet.shares().await, [1, 1]);
    assert_eq!(fleet.journal().starts, 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shards_start_once_after_an_outage() {
    let fleet = Fleet::new().await;
    let members = fleet.members::<3>(12).await;

    on_all_requests(&members, &Fault::ServerError);
    sleep(30_000).await;
    assert_eq!(fleet.journal().running, 0);
    assert_eq!(members[0].shards().status().last_error.unwrap().kind(), ErrorKind::Unavailable);

    fleet.measure();
    on_all_requests(&members, &slow(5, 5));
    assert_eq!(fleet.shares().await, [4, 4, 4]);
    assert_eq!(fleet.journal().starts, 12);
    assert!(members[0].shards().status().last_error.is_none());
}

#[tokio::test(start_paused = true)]
async fn member_that_cannot_write_the_map_frees_its_shards_by_releasing_its_lease() {
    let fleet = Fleet::new().await;
    let [one, _two] = fleet.members(4).await;
    on_map_writes(&one, Fault::Throttle);

    within(5_000, one.leave()).await.unwrap();

    assert_eq!(fleet.shares().await, [4]);
    assert_in_range("the longest gap in a shard's work", fleet.journal().longest_gap, ..millis(5_000));
}

#[tokio::test(start_paused = true)]
async fn shutdown_of_the_lock_client_ends_the_run() {
    let fleet = Fleet::new().await;
    let locks = client(&fleet).await;
    let shards = Shards::builder(&locks, "g").count(4).build().unwrap();
    fleet.start(|member| member.count(4)).await;

    let stop = async {
        until(|| shards.status().running.len() == 2).await;
        assert_eq!(kind(shards.run(idle).await), ErrorKind::Busy, "a member must refuse a second `run`");
        locks.shutdown().await
    };
    let (result, report) = within(20_000, async { tokio::join!(shards.run(idle), stop) }).await;

    result.unwrap();
    assert_eq!(report.unreleased().count(), 0);
    assert_eq!(fleet.shares().await, [4]);
}

#[tokio::test(start_paused = true)]
async fn members_may_share_a_lock_client() {
    let locks = client(&*Fleet::new().await).await;
    let one = Shards::builder(&locks, "g").count(4).build().unwrap();
    let two = Shards::builder(&locks, "g").count(4).build().unwrap();
    let [first, _second] = [one, two.clone()].map(|shards| tokio::spawn(async move { shards.run(idle).await }));
    until(|| two.status().running.len() == 2).await;

    first.abort();

    within(3_000, until(|| two.status().running.len() == 4)).await;
}

#[tokio::test(start_paused = true)]
async fn failed_keeper_stops_all_work_and_is_returned_as_an_error() {
    let fleet = Fleet::new().await;
    let [member] = fleet.members(2).await;

    member.locks().fail_keeper();
    sleep(5_000).await;

    assert_eq!(fleet.journal().running, 0);
    assert_eq!(member.leave().await.unwrap_err().kind(), ErrorKind::KeeperFailed);
}

#[tokio::test(start_paused = true)]
async fn blocked_member_keeps_neither_its_shards_nor_the_slot_of_a_dead_member() {
    let fleet = Fleet::new().await;
    let blocked = Shards::builder(&client(&fleet).await, "g").count(4).build().unwrap();
    let dead = fleet.start(|member| member.count(4)).await;
    let mut run = Box::pin(blocked.run(idle));
    assert_pending_for(15_000, "`run`", &mut run).await;

    // The test blocks the member `blocked` by no longer polling `run`. Its client's background work continues, and
    // acquires the membership lock (the slot) of `dead`. A new member must still get all four shards.
    dead.crash().await;
    sleep(15_000).await;

    fleet.members::<1>(4).await;
    assert_eq!(fleet.shares().await, [4]);
}
