//! Trouble that lasts (G9, G13). `sim/src/shards/world/trouble.rs` varies its times.

use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::testing::{Fault, ScriptedGroup};
use metrics_exporter_prometheus::PrometheusBuilder;

use super::{client, writes_map};
use crate::fleet::{Fleet, until};
use crate::support::{at, millis, sleep, snapshot, within};

#[tokio::test(start_paused = true)]
async fn member_in_a_crash_loop_is_reported_and_gets_no_shards() {
    let fleet = Fleet::new().await;
    let [mut looping, one, _two] = fleet.members(6).await;
    for round in 0..12 {
        looping.crash().await;
        sleep(5_000).await;
        looping = fleet.start(|member| member.count(6)).await;
        sleep(2_000).await;
        assert!(round < 6 || (fleet.journal().running == 6 && one.shards().map().unwrap().has_crash_loop()));
    }
    assert_eq!(fleet.shares().await, [2, 2, 2]);
}

#[tokio::test(start_paused = true)]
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
    assert!(members.iter().any(|member| member.is_limited && Some(member.slot) == broken.status().slot));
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
