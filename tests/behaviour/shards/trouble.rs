//! Lasting failures, such as crash loops, broken hosts and shards that crash their owners (G9, G13). The simulator in
//! `sim/src/shards` tries such failures with other timings and group sizes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use dynamo_elector::WorkResult;
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::testing::{Fault, ScriptedGroup, ScriptedMember};
use metrics_exporter_prometheus::PrometheusBuilder;

use super::{client, idle, on_all_requests, on_map_writes};
use crate::checks::{assert_in_range, assert_lacks};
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

    // Once the member stops crashing, it gets its share again.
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
    let listed = members.iter().find(|member| Some(member.slot) == broken.status().slot);
    assert!(listed.expect("the broken member must stay in the group").is_limited, "{members:?}");

    // The member whose work fails gets shards again later, in case it has recovered. Both shards fail there again.
    until(|| broken.status().failing.len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn member_that_cannot_write_the_map_keeps_running_the_shards_that_should_move() {
    let fleet = Fleet::new().await;
    let [donor] = fleet.members(4).await;

    on_map_writes(&donor, Fault::Throttle);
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

const NO_SHARDS: [&str; 0] = [];

#[tokio::test(start_paused = true)]
async fn kept_handle_of_a_moved_shard_is_not_reported_as_stalled() {
    let group = ScriptedGroup::new("g", idle).await.unwrap();
    let old_owner = group.join(|member| member.count(1).stall_timeout(millis(5_000))).await.unwrap();
    group.settle().await.unwrap();
    let _kept = old_owner.shards().get("0").unwrap();
    assert_eq!(old_owner.shards().status().failing, ["0"]);

    let new_owner = group.join(|member| member.count(1)).await.unwrap();
    group.admin().drain("member-1").await.unwrap();
    until(|| new_owner.shards().get("0").is_some()).await;
    sleep(5_000).await;

    assert_eq!(old_owner.shards().status().failing, NO_SHARDS);
    assert_eq!(group.admin().status().await.unwrap().members[0].failing, NO_SHARDS);
}

/// The shards that the group suspects of crashing their owners.
async fn blamed(group: &ScriptedGroup) -> Vec<String> {
    let map = group.admin().map().await.unwrap();
    map.shards().filter(|shard| shard.kills_owners).map(|shard| shard.name).collect()
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn outages_of_the_table_do_not_count_as_crashes() {
    for count in [3, 16] {
        let fleet = Fleet::new().await;
        let members = fleet.members::<3>(count).await;

        for outage in 1..=8 {
            on_all_requests(&members, &Fault::ServerError);
            sleep(15_000).await;
            on_all_requests(&members, &Fault::Deliver);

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
        if round >= 4 {
            assert_eq!(flapping.shards().status().running, NO_SHARDS, "round {round}");
        }
        flapping.faults().set(|_| Fault::LoseRequest);
        sleep(20_000).await;
        flapping.faults().set(|_| Fault::Deliver);
        sleep(30_000).await;
    }

    assert_eq!(fleet.shares().await, [2, 2, 2]);
}

/// No other member has room for the crashed member's shard, so the shard returns to the same host after each crash.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shard_is_not_blamed_for_crashes_of_a_single_host() {
    let fleet = Fleet::new().await;
    let start = || fleet.start(|member| member.count(3).max_shards(1));
    let mut dying = start().await;
    let _healthy = [start().await, start().await];
    fleet.settle().await.unwrap();

    for round in 0..8 {
        dying.crash().await;
        dying = start().await;
        sleep(45_000).await;

        assert_eq!(blamed(&fleet).await, NO_SHARDS, "round {round}");
        assert_eq!(fleet.journal().running, 3, "round {round}");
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

        assert_eq!(blamed(&fleet).await, NO_SHARDS, "round {round}");
        assert_eq!(fleet.journal().running, 3, "round {round}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shard_that_crashes_its_owners_is_found_in_a_large_group() {
    let fleet = Fleet::new().await;
    let mut members = Vec::from(fleet.members::<4>(256).await);
    let runs_poison_shard = |member: &ScriptedMember| member.shards().get("77").is_some();

    let mut crashes = 0;
    while blamed(&fleet).await.is_empty() {
        assert!(crashes < 8, "no shard is blamed after {crashes} crashes");
        if let Some(owner) = members.iter().position(runs_poison_shard) {
            members.remove(owner).crash().await;
            members.push(fleet.start(|member| member.count(256)).await);
            crashes += 1;
        }
        sleep(2_000).await;
    }

    assert_eq!(blamed(&fleet).await, ["77"]);
    sleep(45_000).await;
    assert_eq!(fleet.journal().running, 255);

    // The group retries the shard that it blames for crashes. The owner survives this time, which clears the blame.
    sleep(80_000).await;
    assert_eq!(blamed(&fleet).await, NO_SHARDS);
    assert_eq!(fleet.journal().running, 256);
}

/// Work that saves a new position every second, and fails after `items` saves.
async fn advance(shard: Shard, items: usize) -> WorkResult {
    let mut checkpoint = shard.checkpoint().await?;
    for _ in 0..items {
        shard.guard(sleep(1_000)).await?;
        let position: u64 = str::from_utf8(checkpoint.value().unwrap_or(b"0"))?.parse()?;
        checkpoint.save((position + 1).to_string()).await?;
    }
    Err("connection reset".into())
}

/// Starts one member that runs `work`, and a healthy member. Returns after how many seconds the healthy member runs
/// all four shards, or `None` if that does not happen within seven minutes.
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

    let seconds = seconds_until_shards_leave(time_out).await.expect("the shards never moved");
    assert_in_range("the seconds until the shards move", seconds, ..200);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shards_leave_a_host_on_which_work_returns_without_saving() {
    let seconds = seconds_until_shards_leave(|_| async { Ok(()) }).await.expect("the shards never moved");
    assert_in_range("the seconds until the shards move", seconds, ..90);
}

#[tokio::test(start_paused = true)]
async fn shards_leave_a_host_on_which_failing_work_saves_the_position_that_it_has_loaded() {
    let stand_still = |shard: Shard| async move {
        let mut checkpoint = shard.checkpoint().await?;
        checkpoint.save(checkpoint.value().unwrap_or(b"0").to_vec()).await?;
        Err("no disk".into())
    };

    let seconds = seconds_until_shards_leave(stand_still).await.expect("the shards never moved");
    assert_in_range("the seconds until the shards move", seconds, ..30);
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
    static HAS_TRAFFIC: AtomicBool = AtomicBool::new(true);
    static STARTS: AtomicUsize = AtomicUsize::new(0);
    let poll = |shard: Shard| async move {
        let start = STARTS.fetch_add(1, Ordering::Relaxed);
        if HAS_TRAFFIC.load(Ordering::Relaxed) {
            shard.checkpoint().await?.save(start.to_string()).await?;
        }
        Ok(())
    };
    let group = ScriptedGroup::new("g", poll).await.unwrap();
    for _ in 0..2 {
        group.join(|member| member.count(4)).await.unwrap();
    }
    group.settle().await.unwrap();

    HAS_TRAFFIC.store(false, Ordering::Relaxed);
    STARTS.store(0, Ordering::Relaxed);
    for _ in 0..60 {
        sleep(5_000).await;
        for member in group.admin().status().await.unwrap().members {
            assert_eq!(member.shards, 2, "{member:?}");
            assert_eq!(member.failing_count, 0, "{member:?}");
            assert!(!member.is_limited, "{member:?}");
        }
    }

    assert_in_range("the starts of four shards in 300 s", STARTS.load(Ordering::Relaxed), 4 * 295..);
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
    assert_lacks(text, " again");

    member.faults().set(|_| Fault::Deliver);
    until(|| fleet.journal().running == 2).await;
    assert_eq!(lines.text().matches("the store answers again").count(), 1, "{}", lines.text());
}
