//! Bad settings and bad records get a typed error, and change nothing.

use std::time::Duration;

use dynamo_elector::shards::{ShardState, Shards, ShardsBuilder, shard_of};
use dynamo_elector::{ErrorKind, FencingTokens, LockClient};

use super::{client, idle};
use crate::checks::case;
use crate::fleet::Fleet;
use crate::support::{bytes, kind, number, put, raw, sleep, text, within};

/// A shard map in format 1, as `docs/internals/wire.md` shows it.
const MAP: &str = r#"{"format":1,"revision":41,"names":["a","b","c","d","e","f"],"members":[[0,7,3,1,null,"active"],[27,2,40,2,100,"new"]],"owners":"aa2bbZzaAzz"}"#;

async fn put_map(fleet: &Fleet, map: &str) {
    let record = [("key", text("g#shards")), ("recordVersionNumber", text("v")), ("shardMap", text(map))];
    put(fleet.engine(), &record).await;
}

/// The expected hashes come from Python's `zlib.crc32`.
#[test]
fn hash_is_stable() {
    assert_eq!(shard_of("", u32::MAX), 0);
    assert_eq!(shard_of("123456789", u32::MAX), 0xCBF4_3926);
    assert_eq!(shard_of("Zoë", u32::MAX), 0x67AC_422A);
    assert_eq!(shard_of("123456789", 256), 0x26);
}

#[tokio::test(start_paused = true)]
async fn records_of_format_1_open() {
    let fleet = Fleet::new().await;
    put_map(&fleet, MAP).await;

    let status = fleet.admin().status().await.unwrap();
    let (owners, states): (Vec<_>, Vec<_>) = status.map.shards().map(|shard| (shard.owner, shard.state)).unzip();
    assert_eq!(owners, [Some(0), Some(0), Some(27), None, Some(0), None]);
    assert_eq!(states[2..], [ShardState::Owned, ShardState::Paused, ShardState::Removing, ShardState::Unowned]);
    assert_eq!(status.members[1].weight, 2);
    assert_eq!(status.members[1].max_shards, Some(100));

    // A pause raises the revision from 41 to 42, notes it, and changes the shard's entry in `owners` from `bb` to `Bb`.
    fleet.admin().pause(["c"]).await.unwrap();
    let written = MAP.replace("41", "42").replace("bb", "Bb").replace('}', r#","paused":[42,0]}"#);
    assert_eq!(raw(fleet.engine(), "g#shards").await.unwrap()["shardMap"], text(&written));

    let position = [("fencingToken", number(40)), ("checkpointNumber", number(9))];
    put(fleet.engine(), &[[("key", text("g#shard#a")), ("data", bytes("17"))], position].concat()).await;
    assert_eq!(fleet.admin().checkpoint("a").await.unwrap().unwrap(), b"17");
}

#[tokio::test(start_paused = true)]
async fn invalid_settings_are_refused() {
    let fleet = Fleet::new().await;
    let locks = client(&fleet).await;
    let settings: [fn(ShardsBuilder) -> ShardsBuilder; 15] = [
        |member| member,
        |member| member.count(0),
        |member| member.count(10_001),
        |member| member.count(1).initial_names(["a"]),
        |member| member.initial_names([""]),
        |member| member.initial_names(["a\nb"]),
        |member| member.initial_names(["x".repeat(257)]),
        |member| member.initial_names((0..2_300).map(|number| format!("{number:020}"))),
        |member| member.count(1).weight(0),
        |member| member.count(1).weight(1_001),
        |member| member.count(1).max_shards(0),
        |member| member.count(1).advertise(vec![0; 513]),
        |member| member.count(1).member_name(""),
        |member| member.count(1).rebalance_delay(Duration::MAX),
        |member| member.count(1).watchdog_timeout(Duration::ZERO),
    ];
    for change in settings {
        assert_eq!(kind(change(Shards::builder(&locks, "g")).build()), ErrorKind::InvalidInput);
    }

    let client = || LockClient::embedded(fleet.engine(), "locks").simulated(7);
    for builder in [
        Shards::builder(&locks, ""),
        Shards::builder(&locks, "g".repeat(1_025)),
        Shards::builder(&client().fencing_tokens(FencingTokens::Disabled).build().await.unwrap(), "g"),
        Shards::builder(&client().heartbeats(false).build().await.unwrap(), "g"),
    ] {
        assert_eq!(kind(builder.count(1).build()), ErrorKind::InvalidInput);
    }

    assert_eq!(kind(fleet.admin().map().await), ErrorKind::NoRecord);
}

#[tokio::test(start_paused = true)]
async fn members_and_changes_that_do_not_fit_the_group_are_refused() {
    let fleet = Fleet::new().await;
    fleet.members::<1>(8).await;
    let locks = client(&fleet).await;
    let before = raw(fleet.engine(), "g#shards").await;

    for other in [Shards::builder(&locks, "g").count(9), Shards::builder(&locks, "g").initial_names(["a"])] {
        assert_eq!(kind(within(1_000, other.build().unwrap().run(idle)).await), ErrorKind::InvalidInput);
    }
    assert_eq!(kind(fleet.admin().add(["8"]).await), ErrorKind::InvalidInput);
    assert_eq!(kind(fleet.admin().remove(["7"]).await), ErrorKind::InvalidInput);
    assert_eq!(kind(fleet.admin().pause(["7", "8"]).await), ErrorKind::InvalidInput);
    assert_eq!(kind(fleet.admin().drain("x").await), ErrorKind::InvalidInput);

    assert_eq!(raw(fleet.engine(), "g#shards").await, before);
}

#[tokio::test(start_paused = true)]
async fn one_of_two_first_members_with_different_counts_fails() {
    let fleet = Fleet::new().await;
    let with_four = fleet.start(|member| member.count(4)).await;
    let with_five = fleet.start(|member| member.count(5)).await;

    let shares = fleet.shares().await;
    let (four, five) = tokio::join!(with_four.leave(), with_five.leave());

    assert_eq!(four.is_ok(), shares == [4], "{four:?}, with the shares {shares:?}");
    assert_eq!(five.is_ok(), shares == [5], "{five:?}, with the shares {shares:?}");
    assert_eq!(kind(four.and(five)), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn too_many_names_are_refused_as_a_whole() {
    let fleet = Fleet::new().await;
    put_map(&fleet, MAP).await;
    let names = |numbers: std::ops::Range<u32>| numbers.map(|number| format!("{number:020}"));
    fleet.admin().add(names(0..2_200)).await.unwrap();
    let before = raw(fleet.engine(), "g#shards").await;

    assert_eq!(kind(fleet.admin().add(names(2_200..2_300)).await), ErrorKind::InvalidInput);
    assert_eq!(kind(fleet.admin().add(["good", ""]).await), ErrorKind::InvalidInput);
    assert_eq!(raw(fleet.engine(), "g#shards").await, before);
}

#[tokio::test(start_paused = true)]
async fn damaged_and_newer_maps_stay_as_they_are() {
    let fleet = Fleet::new().await;
    let shards = Shards::builder(&client(&fleet).await, "g").initial_names(["a"]).build().unwrap();
    let damage = [
        ("}", ""),
        ("41", "0"),
        ("41", "18446744073709551615"),
        ("aa2", "aa3"),
        ("aa2", "aa99999999999"),
        ("bb", "bc"),
        ("Zz", "ZZ"),
        ("zz", "é"),
        ("\"b\"", "\"a\""),
        ("[27,", "[0,"),
        ("3,1,null", "3,0,null"),
        ("active", "asleep"),
        ("\"names\"", "\"count\":6,\"names\""),
    ];
    let damaged = damage.map(|(good, bad)| (MAP.replace(good, bad), ErrorKind::MalformedRecord));
    let newer = (r#"{"format":2}"#.to_owned(), ErrorKind::NewerFormat);

    for (map, expected) in damaged.into_iter().chain([newer]) {
        let _case = case!(map);
        put_map(&fleet, &map).await;

        assert_eq!(kind(within(1_000, shards.run(idle)).await), expected);
        assert_eq!(kind(fleet.admin().add(["x"]).await), expected);
        assert_eq!(raw(fleet.engine(), "g#shards").await.unwrap()["shardMap"], text(&map));
    }
    assert_eq!(kind(fleet.admin().repair().await), ErrorKind::NewerFormat);
}

#[tokio::test(start_paused = true)]
async fn work_goes_on_under_a_damaged_map_until_its_repair() {
    let fleet = Fleet::new().await;
    let [member] = fleet.members(4).await;

    put_map(&fleet, "{").await;
    sleep(15_000).await;
    assert_eq!(fleet.journal().running, 4);
    assert_eq!(member.shards().status().last_error.unwrap().kind(), ErrorKind::MalformedRecord);
    assert_eq!(kind(fleet.admin().repair().await), ErrorKind::Held);

    member.crash().await;
    fleet.admin().repair().await.unwrap();
    fleet.members::<1>(4).await;
    assert_eq!(fleet.shares().await, [4]);
}
