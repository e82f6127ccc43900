//! The groups of shards in the stored tables: see `write::shards` and `write::troubled_shards`.

use std::collections::{BTreeMap, BTreeSet};

use aws_smithy_types::base64;
use dynamo_elector::shards::{Shard, ShardAdmin, Shards};
use dynamo_elector_rig::stored::commits_since;
use serde_json::Value;
use tokio::sync::mpsc;

use super::data::{clients, items_of, kind_of};
use super::write;
use crate::support::{drop_after, within};

/// A line for each group, member and shard.
async fn describe(commit: &str, groups: &[&str]) -> Vec<String> {
    let (_, locks, _) = clients(items_of(commit).await).await;
    let mut lines = Vec::new();
    for group in groups.iter().copied() {
        let admin = ShardAdmin::new(&locks, group).unwrap();
        let status = admin.status().await.unwrap();
        lines.push(format!("{group}: revision {}, count {:?}", status.map.revision(), status.map.count()));
        for member in status.members {
            let (name, state, weight, max) = (member.name.unwrap(), member.state, member.weight, member.max_shards);
            let (advertised, failing) = (member.advertised.escape_ascii(), (member.failing_count, member.failing));
            lines.push(format!("slot {}: {name} {state:?} {weight} {max:?} '{advertised}' {failing:?}", member.slot));
        }
        for shard in status.map.shards() {
            assert_eq!(admin.checkpoint(&shard.name).await.unwrap(), Some(write::checkpoint_of(&shard.name)));
            lines.push(format!("shard {}: {:?} {:?}", shard.name, shard.state, shard.owner));
        }
    }
    lines
}

#[tokio::test(start_paused = true)]
async fn groups_are_read_whole() {
    let expected = [
        "numbered: revision 8, count Some(6)",
        r"slot 1: large Active 2 None '10.0.0.1:80\n\x00' (0, [])",
        "slot 2: small Active 1 Some(1) '' (0, [])",
        "shard 0: Owned Some(2)",
        "shard 1: Owned Some(1)",
        "shard 2: Paused None",
        "shard 3: Owned Some(1)",
        "shard 4: Owned Some(1)",
        "shard 5: Owned Some(1)",
        "named: revision 10, count None",
        "slot 0: new New 1 None '' (0, [])",
        "slot 1: leaving Leaving 1 None '' (0, [])",
        "slot 2: drained Drained 1 None '' (0, [])",
        "shard stuck/São Paulo: Moving Some(1)",
        "shard stuck/paused: Paused Some(1)",
        "shard stuck/removed: Removing Some(1)",
        "failing: revision 3, count None",
        r#"slot 0: unlucky Active 1 None '' (1, ["fails"])"#,
        "shard fails: Owned Some(0)",
        "shard works: Owned Some(0)",
    ];
    assert_eq!(describe("894a76c", &["numbered", "named", "failing"]).await, expected);
    let expected = [
        "numbered: revision 9, count Some(6)",
        r"slot 1: large Active 2 None '10.0.0.1:80\n\x00' (0, [])",
        "slot 2: small Active 1 Some(1) '' (0, [])",
        "shard 0: Owned Some(2)",
        "shard 1: Owned Some(1)",
        "shard 2: Paused None",
        "shard 3: Owned Some(1)",
        "shard 4: Owned Some(1)",
        "shard 5: Owned Some(1)",
        "named: revision 11, count None",
        "slot 0: new New 1 None '' (0, [])",
        "slot 1: leaving Leaving 1 None '' (0, [])",
        "slot 2: drained Drained 1 None '' (0, [])",
        "shard stuck/São Paulo: Moving Some(1)",
        "shard stuck/paused: Paused Some(1)",
        "shard stuck/removed: Removing Some(1)",
        "failing: revision 4, count None",
        r#"slot 0: unlucky Active 1 None '' (1, ["fails"])"#,
        "shard fails: Owned Some(0)",
        "shard works: Owned Some(0)",
        "crashing: revision 14, count Some(4)",
        "slot 1: survivor Active 1 None '' (0, [])",
        "shard 0: Owned Some(1)",
        "shard 1: Owned Some(1)",
        "shard 2: Owned Some(1)",
        "shard 3: Owned Some(1)",
        "limited: revision 10, count Some(4)",
        "slot 0: healthy Active 1 None '' (0, [])",
        "slot 1: broken Active 1 Some(0) '' (0, [])",
        "shard 0: Owned Some(0)",
        "shard 1: Owned Some(0)",
        "shard 2: Owned Some(0)",
        "shard 3: Owned Some(0)",
    ];
    assert_eq!(describe("c69a586", &["numbered", "named", "failing", "crashing", "limited"]).await, expected);
}

#[tokio::test(start_paused = true)]
async fn notes_of_trouble_are_read() {
    let (_, locks, _) = clients(items_of("c69a586").await).await;
    let [crashing, limited] = ["crashing", "limited"].map(|group| ShardAdmin::new(&locks, group).unwrap());
    let crashing_map = crashing.map().await.unwrap();
    assert!(crashing_map.has_crash_loop(), "{crashing_map:?}");
    let limited_map = limited.map().await.unwrap();
    assert!(!limited_map.has_crash_loop(), "{limited_map:?}");
    let members = limited.status().await.unwrap().members;
    assert_eq!(
        members.iter().filter(|it| it.is_limited).map(|it| it.name.as_deref()).collect::<Vec<_>>(),
        [Some("broken")]
    );
    assert!(crashing.checkpoint_saved_at("0").await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn failures_and_imported_checkpoints_are_read() {
    let (_, locks, _) = clients(items_of("d37e208e").await).await;
    let admin = |group| ShardAdmin::new(&locks, group).unwrap();

    let failure = admin("failing").last_failure("fails").await.unwrap().unwrap();
    assert_eq!(failure.member, "unlucky");
    assert_eq!(failure.reason, "it fails");

    let members = admin("limited").status().await.unwrap().members;
    let limited = members.iter().find(|member| member.is_limited).unwrap();
    assert_eq!(limited.failure.as_ref().unwrap().reason, "no disk");

    assert_eq!(admin("imported").checkpoint("early").await.unwrap(), Some(write::checkpoint_of("early")));
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shards_go_on_from_their_checkpoints() {
    let groups = [("numbered", &["0", "1", "3", "4", "5"][..]), ("named", &["stuck/São Paulo"])];
    let troubled = ["crashing", "limited"].map(|group| (group, &["0", "1", "2", "3"][..]));
    let troubled = commits_since("c69a586").iter().flat_map(|commit| troubled.map(|group| (*commit, group)));
    let plain = commits_since("894a76c").iter().flat_map(|commit| groups.map(|group| (*commit, group)));
    for (commit, (group, running)) in plain.chain(troubled) {
        let (_, locks, _) = clients(items_of(commit).await).await;
        let admin = ShardAdmin::new(&locks, group).unwrap();
        let stored = admin.map().await.unwrap();
        let member = Shards::builder(&locks, group);
        let member = match stored.count() {
            Some(count) => member.count(count),
            None => member.initial_names(["unused"]),
        };
        let member = member.build().unwrap();
        let (sender, mut starts) = mpsc::unbounded_channel();
        let work = move |shard: Shard| {
            let sender = sender.clone();
            async move {
                let mut checkpoint = shard.checkpoint().await?;
                let start = (shard.name().to_owned(), shard.fencing_token(), checkpoint.value().map(<[u8]>::to_vec));
                checkpoint.save("next").await?;
                sender.send(start)?;
                shard.cancelled().await;
                Ok(())
            }
        };
        let running_member = tokio::spawn(async move { member.run(work).await });

        assert!(drop_after(9_900, starts.recv()).await.is_none(), "{group}: the stored slots still have their leases");
        let mut started = Vec::new();
        for _ in running {
            let (shard, token, checkpoint) = within(45_000, starts.recv()).await.unwrap();
            assert!(token > stored.revision(), "{shard} has the fencing token {token}");
            assert_eq!(checkpoint, Some(write::checkpoint_of(&shard)));
            assert_eq!(admin.checkpoint(&shard).await.unwrap().unwrap(), b"next");
            started.push(shard);
        }
        started.sort();
        assert_eq!(started, running);
        assert!(drop_after(60_000, starts.recv()).await.is_none(), "{group}: a paused or removed shard has started");
        let status = admin.status().await.unwrap();
        assert!(status.members.len() == 1 && status.map.shard("stuck/removed").is_none(), "{status:?}");

        // Otherwise this member would send its requests throughout all later cases.
        running_member.abort();
    }
}

/// The JSON of each map, without its revision.
fn maps(items: &[Value]) -> BTreeMap<String, Value> {
    let map = |item: &Value| {
        let mut map: Value = serde_json::from_str(item["shardMap"]["S"].as_str()?).unwrap();
        assert!(map["revision"].take().is_u64());
        Some((kind_of(item), map))
    };
    items.iter().filter_map(map).collect()
}

/// During a rollout, the baseline reads what this build writes.
#[tokio::test(start_paused = true)]
async fn maps_are_written_as_stored() {
    let group_counts = [3].into_iter().chain(std::iter::repeat(5));
    for (commit, groups) in commits_since("894a76c").iter().zip(group_counts) {
        let stored = items_of(commit).await;
        let (engine, locks, _) = clients(stored.clone()).await;
        assert_eq!(maps(&stored).len(), groups);
        for (key, _) in maps(&stored) {
            // It writes the whole map, and changes nothing but the revision.
            let admin = ShardAdmin::new(&locks, key.strip_suffix("#shards").unwrap()).unwrap();
            let revision = admin.map().await.unwrap().revision();
            admin.delete_checkpoint("absent").await.unwrap();
            assert!(admin.map().await.unwrap().revision() > revision);
        }
        assert_eq!(maps(&write::items(&engine).await), maps(&stored), "{commit}");
    }
}

/// The data of an item, without the field that members have added to the first format.
fn data_in_first_format(item: &Value) -> String {
    let data = base64::decode(item["data"]["B"].as_str().unwrap_or_default()).unwrap();
    data.escape_ascii().to_string().replace(r#",\"movedCount\":0"#, "")
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn slots_and_checkpoints_have_stored_data() {
    let data = |items: Vec<Value>| -> BTreeSet<_> {
        let items = items.iter().map(|item| (kind_of(item), data_in_first_format(item)));
        items.filter(|(kind, _)| kind.contains("#member#") || kind.contains("#shard#")).collect()
    };
    let stored = data(items_of("894a76c").await);
    assert_eq!(stored.len(), 6 + 11);
    assert_eq!(data(write::shards().await), stored);
    for commit in commits_since("894a76c") {
        assert!(data(items_of(commit).await).is_superset(&stored), "{commit}");
    }
}
