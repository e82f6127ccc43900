//! Trouble that lasts (G9, G13). The sweep in `sim/src/shards` varies its times and the size of the group.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use dynamo_elector::WorkResult;
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::testing::{Fault, ScriptedGroup, ScriptedMember};
use metrics_exporter_prometheus::PrometheusBuilder;

use super::{client, writes_map};
use crate::fleet::{Fleet, until};
use crate::support::{Lines, at, millis, on_updates, sleep, snapshot, within};

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn member_in_a_crash_loop_is_reported_and_gets_no_shards() {
    let fleet = Fleet::new().await;
    let [mut looping, one, _two] = fleet.members(6).await;
    for round in 0..12 {
        looping.crash().await;
        sleep(5_000).await;
        looping = fleet.start(|member| member.count(6)).await;
        sleep(2_000).await;
        if round >= 6 {
            assert_eq!(fleet.journal().running, 6, "round {round}");
            let map = one.shards().map().unwrap();
            assert!(map.has_crash_loop(), "round {round}: {map:?}");
        }
    }
    assert_eq!(fleet.shares().await, [2, 2, 2]);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn broken_member_stays_and_gives_its_shards_away() {
    let fleet = Fleet::new().await;
    let broken = Shards::builder(&client(&fleet).await, "g").count(4).build().unwrap();
    let running = broken.clone();
    tokio::spawn(async move { running.run(|_| async { Err("no disk".into()) }).await });
    fleet.start(|member| member.count(4)).await;
    until(|| broken.status().failing.len() == 2).await;
    within(25_000, until(|| fleet.journal().running == 4)).await;
    sleep(10_000).await;
    let members = fleet.admin().status().await.unwrap().members;
    let slot = broken.status().slot;
    assert!(
        members.iter().any(|member| member.is_limited && Some(member.slot) == slot),
        "slot {slot:?} is not limited: {members:?}"
    );
    until(|| broken.status().failing.len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn donor_that_cannot_write_stops_nothing() {
    let fleet = Fleet::new().await;
    let [donor] = fleet.members(4).await;
    donor.faults().set(|call| if writes_map(call) { Fault::Throttle } else { Fault::Deliver });
    fleet.start(|member| member.count(4)).await;
    sleep(30_000).await;
    assert_eq!(fleet.journal().running, 4);
    assert_eq!(fleet.journal().starts, 4);
    donor.faults().set(|_| Fault::Deliver);
    assert_eq!(fleet.shares().await, [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn work_that_saves_nothing_is_reported_after_the_stall_timeout() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let work = |shard: Shard| async move {
        let mut checkpoint = shard.checkpoint().await?;
        while shard.guard(sleep(1_000)).await.is_ok() {
            if shard.name() == "0" {
                checkpoint.save("on").await?;
            }
        }
        Ok(())
    };
    let group = ScriptedGroup::new("g", work).await.unwrap();
    group.join(|member| member.count(2).stall_timeout(millis(5_000))).await.unwrap();
    sleep(20_000).await;
    assert_eq!(group.admin().status().await.unwrap().members[0].failing, ["1"]);
    assert_eq!(at(&snapshot(&recorder), "leader_election_shards_stalled{name=g}"), 1.0);
}

async fn blamed(group: &ScriptedGroup) -> Vec<String> {
    let map = group.admin().map().await.unwrap();
    map.shards().filter(|shard| shard.kills_owners).map(|shard| shard.name).collect()
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn outages_of_the_table_are_no_crashes() {
    for count in [3, 16] {
        let fleet = Fleet::new().await;
        let members = fleet.members::<3>(count).await;
        for outage in 1..=8 {
            members.iter().for_each(|member| member.faults().set(|_| Fault::ServerError));
            sleep(15_000).await;
            members.iter().for_each(|member| member.faults().set(|_| Fault::Deliver));
            for _ in 0..45 {
                sleep(1_000).await;
                assert!(!fleet.admin().map().await.unwrap().has_crash_loop(), "after outage {outage}");
            }
            assert_eq!(fleet.journal().running, count as usize, "after outage {outage}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn member_that_keeps_losing_its_lease_stops_taking_shards() {
    let fleet = Fleet::new().await;
    let [flapping, _one, _two] = fleet.members(6).await;
    for round in 0..8 {
        assert!(round < 4 || flapping.shards().status().running.is_empty(), "round {round}");
        flapping.faults().set(|_| Fault::LoseRequest);
        sleep(20_000).await;
        flapping.faults().set(|_| Fault::Deliver);
        sleep(30_000).await;
    }
    assert_eq!(fleet.shares().await, [2, 2, 2]);
}

/// No other member has room, so the shard returns to the same host each time.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shard_is_not_blamed_for_its_host() {
    let fleet = Fleet::new().await;
    let start = || fleet.start(|member| member.count(3).max_shards(1));
    let [mut dying, _one, _two] = [start().await, start().await, start().await];
    fleet.settle().await.unwrap();
    for round in 0..8 {
        dying.crash().await;
        dying = start().await;
        sleep(45_000).await;
        assert_eq!((blamed(&fleet).await, fleet.journal().running), (vec![], 3), "round {round}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn all_shards_run_soon_after_the_rollback_of_a_release_that_crashes() {
    let fleet = Fleet::new().await;
    let mut members = Vec::from(fleet.members::<3>(3).await);
    for round in 0..8 {
        for member in std::mem::take(&mut members) {
            member.crash().await;
            members.push(fleet.start(|member| member.count(3)).await);
        }
        sleep(25_000).await;
        assert_eq!((blamed(&fleet).await, fleet.journal().running), (vec![], 3), "round {round}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shard_that_kills_is_found_in_a_large_group() {
    let fleet = Fleet::new().await;
    let mut members = Vec::from(fleet.members::<4>(256).await);
    let runs_it = |member: &ScriptedMember| member.shards().get("77").is_some();
    let mut crashes = 0;
    while blamed(&fleet).await.is_empty() {
        assert!(crashes < 8, "no shard is blamed after {crashes} crashes");
        if let Some(owner) = members.iter().position(runs_it) {
            members.remove(owner).crash().await;
            members.push(fleet.start(|member| member.count(256)).await);
            crashes += 1;
        }
        sleep(2_000).await;
    }
    assert_eq!(blamed(&fleet).await, ["77"]);
    sleep(45_000).await;
    assert_eq!(fleet.journal().running, 255);
    // It has stopped killing.
    sleep(80_000).await;
    assert_eq!((blamed(&fleet).await, fleet.journal().running), (vec![], 256));
}

/// Saves a new position each second.
async fn advance(shard: Shard, items: usize) -> WorkResult {
    let mut checkpoint = shard.checkpoint().await?;
    for _ in 0..items {
        shard.guard(sleep(1_000)).await?;
        let position: u64 = str::from_utf8(checkpoint.value().unwrap_or(b"0"))?.parse()?;
        checkpoint.save((position + 1).to_string()).await?;
    }
    Err("connection reset".into())
}

/// Starts a member with work of its own beside one that advances. Returns after how many seconds that one runs all four
/// shards, if it does within seven minutes.
async fn seconds_until_shards_leave<F>(work: impl Fn(Shard) -> F + Send + Sync + 'static) -> Option<usize>
where
    F: Future<Output = WorkResult> + Send + 'static,
{
    let group = ScriptedGroup::new("g", |shard| advance(shard, usize::MAX)).await.unwrap();
    let other = Shards::builder(&client(&group).await, "g").count(4).build().unwrap();
    tokio::spawn(async move { other.run(work).await });
    let healthy = group.join(|member| member.count(4)).await.unwrap();
    for second in 0..420 {
        if healthy.shards().status().running.len() == 4 {
            return Some(second);
        }
        sleep(1_000).await;
    }
    None
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shards_leave_a_host_on_which_each_attempt_times_out() {
    let time_out = |shard: Shard| async move {
        shard.guard(sleep(60_000)).await?;
        Err("timed out".into())
    };
    assert!(seconds_until_shards_leave(time_out).await.is_some_and(|seconds| seconds < 200));
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shards_leave_a_host_on_which_work_returns_without_saving() {
    assert!(seconds_until_shards_leave(|_| async { Ok(()) }).await.is_some_and(|seconds| seconds < 90));
}

#[tokio::test(start_paused = true)]
async fn shards_leave_a_host_on_which_failing_work_saves_the_position_that_it_has_loaded() {
    let stand_still = |shard: Shard| async move {
        let mut checkpoint = shard.checkpoint().await?;
        checkpoint.save(checkpoint.value().unwrap_or(b"0").to_vec()).await?;
        Err("no disk".into())
    };
    assert!(seconds_until_shards_leave(stand_still).await.is_some_and(|seconds| seconds < 30));
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shards_stay_where_work_advances_between_its_failures() {
    for items in [1, 8] {
        assert_eq!(seconds_until_shards_leave(move |shard| advance(shard, items)).await, None, "{items} items");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn work_that_finds_nothing_to_do_is_neither_slowed_nor_reported() {
    let (has_traffic, starts) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicUsize::new(0)));
    let (traffic, count) = (Arc::clone(&has_traffic), Arc::clone(&starts));
    let poll = move |shard: Shard| {
        let (has_item, start) = (traffic.load(Ordering::Relaxed), count.fetch_add(1, Ordering::Relaxed));
        async move {
            if has_item {
                shard.checkpoint().await?.save(start.to_string()).await?;
            }
            Ok(())
        }
    };
    let group = ScriptedGroup::new("g", poll).await.unwrap();
    for _ in 0..2 {
        group.join(|member| member.count(4)).await.unwrap();
    }
    group.settle().await.unwrap();
    has_traffic.store(false, Ordering::Relaxed);
    starts.store(0, Ordering::Relaxed);
    for _ in 0..60 {
        sleep(5_000).await;
        let members = group.admin().status().await.unwrap().members;
        assert!(members.iter().all(|member| (member.shards, member.failing_count, member.is_limited) == (2, 0, false)));
    }
    assert!(starts.load(Ordering::Relaxed) >= 4 * 295);
}

#[tokio::test(start_paused = true)]
async fn throttled_member_repeats_no_warning() {
    let fleet = Fleet::new().await;
    let [member] = fleet.members(2).await;
    let (lines, _recording) = Lines::record();
    on_updates(member.faults(), |_| Fault::Throttle);
    sleep(110_000).await;
    let text = lines.text();
    assert_eq!(text.matches("the store fails; retrying").count(), 1, "{text}");
    assert!(!text.contains(" again"), "{text}");

    member.faults().set(|_| Fault::Deliver);
    until(|| fleet.journal().running == 2).await;
    assert_eq!(lines.text().matches("the store answers again").count(), 1, "{}", lines.text());
}
