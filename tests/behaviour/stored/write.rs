//! Writes one record of each kind. The files in `tests/data/stored` come from this code, built against the commit that
//! names them, in simulated time. What is forgotten here stands for a crash.
//!
//! `records_are_written_with_all_stored_fields` leaves the table for a new fixture in `target/tmp/stored`.
//! `cli/tests/data/stored/add-commands` completes it.

use std::fs::File;
use std::mem::forget;
use std::path::Path;
use std::time::{Duration, SystemTime};

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::schedule::{Job, JobSet, Run, Schedule};
use dynamo_elector::shards::{Shard, ShardAdmin, Shards, ShardsBuilder};
use dynamo_elector::{Elector, Embedded, LockClient, LockClientBuilder, WorkResult};

const MINUTE: Duration = Duration::from_secs(60);

pub(super) fn client(engine: &Embedded, seed: u64) -> LockClientBuilder {
    LockClient::embedded(engine, "locks").simulated(seed).owner("writer")
}

/// The items of the table, as DynamoDB's JSON.
pub(super) async fn items(engine: &Embedded) -> Vec<serde_json::Value> {
    let (_, body) = engine.dispatch("DynamoDB_20120810.Scan", br#"{"TableName":"locks"}"#.to_vec()).await;
    serde_json::from_slice::<serde_json::Value>(&body).unwrap()["Items"].as_array().unwrap().clone()
}

/// Simulated time does not wait for the thread of a file, so items are copied between a file and memory.
pub(super) async fn put(engine: &Embedded, items: Vec<serde_json::Value>) {
    for item in items {
        let body = serde_json::json!({ "TableName": "locks", "Item": item }).to_string();
        assert_eq!(engine.dispatch("DynamoDB_20120810.PutItem", body.into()).await.0, 200);
    }
}

/// Writes the items to a new file in a folder of its own, where the engine keeps further files.
pub(super) fn save(items: Vec<serde_json::Value>) {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("stored");
    _ = std::fs::remove_dir_all(&folder);
    std::fs::create_dir_all(&folder).unwrap();
    let save = async move {
        let engine = Embedded::open(folder.join("locks.db")).unwrap();
        LockClient::embedded(&engine, "locks").build().await.unwrap().shutdown().await;
        put(&engine, items).await;
    };
    // In real time.
    std::thread::spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(save)).join().unwrap();
}

/// Locks and an election. `fenced` keeps its tokens in fence records.
pub(super) async fn locks_and_elections(locks: &LockClient, fenced: &LockClient) {
    for _ in 0..2 {
        locks.acquire("released").data("kept").await.unwrap().release().await.unwrap();
        fenced.acquire("fenced").await.unwrap().release().await.unwrap();
    }
    forget(locks.acquire("held").data([0, 255]).attribute("team", AttributeValue::S("blue".into())).await.unwrap());
    let elector = Elector::builder(locks, "election").advertise("10.0.0.1:80").build().unwrap();
    for _ in 0..2 {
        elector.campaign().await.unwrap().resign().await;
    }
    forget((elector.campaign().await.unwrap(), elector));
}

pub(super) fn jobs() -> [Job; 4] {
    [
        Job::cron("succeeds", "* * * * *").time_zone("UTC").at_most_once(),
        Job::every("fails", MINUTE).at_most_once(),
        Job::every("hangs", MINUTE).at_least_once(),
        Job::every("paused", MINUTE).at_most_once(),
    ]
}

/// Jobs, operators' instructions and a release file.
pub(super) async fn jobs_and_instructions(locks: &LockClient, release_file: File) {
    let elector = Elector::builder(locks, "jobs").build().unwrap();
    let work = async |run: Run| match run.id() {
        id if id.contains("fails") => Err("it fails".into()),
        id if id.contains("hangs") => std::future::pending().await,
        _ => Ok(()),
    };
    let schedule = jobs().into_iter().fold(Schedule::builder(&elector), |schedule, job| schedule.job(job, work));
    let schedule = schedule.build().unwrap();
    forget(schedule.start().unwrap());
    tokio::time::sleep(MINUTE * 5 / 2).await;
    let admin = schedule.admin();
    admin.pause("paused", "operator", "maintenance").await.unwrap();
    admin.pause("fails", "operator", "maintenance").await.unwrap();
    admin.resume("fails").await.unwrap();
    admin.trigger("succeeds").await.unwrap();
    let second_minute = SystemTime::UNIX_EPOCH + MINUTE * 2;
    admin.backfill("hangs", second_minute, second_minute).await.unwrap();
    tokio::time::sleep(MINUTE).await;
    // The leader has not read these.
    admin.trigger("fails").await.unwrap();
    admin.backfill("succeeds", second_minute, second_minute).await.unwrap();

    let operator = locks.operator("operator").reason("maintenance").wait(Duration::ZERO);
    let paused = Elector::builder(locks, "paused").build().unwrap();
    paused.campaign().await.unwrap().resign().await;
    operator.pause("paused").await.unwrap();
    let asked = Elector::builder(locks, "asked").release_file(release_file).build().unwrap();
    forget((asked.campaign().await.unwrap(), asked));
    operator.hand_off("asked").await.unwrap();
}

/// Groups with members in each state, and shards with each mark. They have an engine of their
/// own, since the jobs must not go on meanwhile.
pub(super) async fn shards() -> Vec<serde_json::Value> {
    let engine = Embedded::in_memory().unwrap();
    let connect = async |seed| client(&engine, seed).build().await.unwrap();
    let join = async |seed, group: &str, name: &str, settings: fn(ShardsBuilder) -> ShardsBuilder| {
        let member = settings(Shards::builder(&connect(seed).await, group).member_name(name)).build().unwrap();
        let running = member.clone();
        tokio::spawn(async move { running.run(shard_work).await });
        tokio::time::sleep(MINUTE / 2).await;
        member
    };
    let operator = connect(20).await;

    join(21, "numbered", "large", |member| member.count(6).weight(2).advertise("10.0.0.1:80\n\0")).await;
    join(22, "numbered", "small", |member| member.count(6).max_shards(1)).await;
    ShardAdmin::new(&operator, "numbered").unwrap().pause(["2"]).await.unwrap();

    join(23, "failing", "unlucky", |member| member.initial_names(["fails", "works"])).await;

    let names = |member: ShardsBuilder| {
        member.initial_names(["stuck/São Paulo", "stuck/paused", "stuck/removed"]).drain_timeout(MINUTE * 60)
    };
    let named = ShardAdmin::new(&operator, "named").unwrap();
    let leaving = join(24, "named", "leaving", names).await;
    join(25, "named", "drained", |member| member.initial_names(["unused"])).await;
    named.drain("drained").await.unwrap();
    join(26, "named", "new", |member| member.initial_names(["unused"]).rebalance_delay(MINUTE * 60)).await;
    named.pause(["stuck/paused"]).await.unwrap();
    named.remove(["stuck/removed"]).await.unwrap();
    tokio::spawn(async move { leaving.shutdown().await });
    tokio::time::sleep(MINUTE / 2).await;
    items(&engine).await
}

/// Groups with notes of crashes and failures, and a member that has lowered its limit.
pub(super) async fn troubled_shards() -> Vec<serde_json::Value> {
    let engine = Embedded::in_memory().unwrap();
    let join = async |seed, group: &str, name: &str| {
        let locks = client(&engine, seed).build().await.unwrap();
        let member = Shards::builder(&locks, group).member_name(name).count(4).rebalance_delay(Duration::ZERO);
        let (member, is_broken) = (member.build().unwrap(), name == "broken");
        let work = move |shard| async move { if is_broken { Err("no disk".into()) } else { shard_work(shard).await } };
        tokio::spawn(async move { member.run(work).await });
        tokio::time::sleep(MINUTE / 4).await;
        locks
    };
    join(30, "crashing", "survivor").await;
    for seed in 31..34 {
        join(seed, "crashing", "victim").await.fail_keeper();
        tokio::time::sleep(MINUTE / 4).await;
    }
    join(34, "limited", "healthy").await;
    join(35, "limited", "broken").await;
    tokio::time::sleep(MINUTE / 4).await;
    items(&engine).await
}

/// The jobs of the election `cared`. `edited` is the derived name of one of them.
pub(super) fn cared_jobs(edited: &str) -> [Job; 3] {
    [
        Job::every(edited, MINUTE).at_most_once().derived_name(),
        Job::every("fails", MINUTE).at_most_once(),
        Job::every("hangs", MINUTE).at_least_once(),
    ]
}

/// A schedule with hosts and reasons, cancelled runs, and a job that has replaced another one.
pub(super) async fn cared_schedule() -> Vec<serde_json::Value> {
    let engine = Embedded::in_memory().unwrap();
    let locks = client(&engine, 40).build().await.unwrap();
    let elector = Elector::builder(&locks, "cared").candidate_name("web-1").build().unwrap();
    let work = async |run: Run| match run.id() {
        id if id.contains("fails") => Err(format!("{id} fails").into()),
        id if id.contains("hangs") => std::future::pending().await,
        _ => Ok(()),
    };
    let jobs = cared_jobs("backup-00000001").into_iter();
    let schedule = jobs.fold(Schedule::builder(&elector), |schedule, job| schedule.job(job, work)).build().unwrap();
    forget(schedule.start().unwrap());
    tokio::time::sleep(MINUTE * 2).await;
    let jobs = cared_jobs("backup-00000002").into_iter();
    schedule.replace_jobs(jobs.fold(JobSet::new(), |set, job| set.job(job, work))).unwrap();
    tokio::time::sleep(MINUTE).await;
    schedule.admin().cancel("hangs").await.unwrap();
    tokio::time::sleep(MINUTE * 2).await;
    // The leader has not read this.
    schedule.admin().cancel("hangs").await.unwrap();
    items(&engine).await
}

/// The jobs of the election `renamed`, after their rename.
pub(super) fn renamed_jobs() -> [Job; 3] {
    [
        Job::on_trigger("hangs-2").at_least_once().replaces("hangs-1"),
        Job::on_trigger("paused-2").at_most_once().replaces("paused-1"),
        Job::on_trigger("withdrawn").at_most_once(),
    ]
}

/// A schedule with a run and a pause that a declared rename has moved, and a trigger that was cancelled before it began.
pub(super) async fn renamed_schedule() -> Vec<serde_json::Value> {
    let engine = Embedded::in_memory().unwrap();
    let locks = client(&engine, 50).build().await.unwrap();
    let elector = Elector::builder(&locks, "renamed").candidate_name("web-1").build().unwrap();
    let work = async |run: Run| Ok(run.leadership().guard(std::future::pending()).await?);
    let first_release = Schedule::builder(&elector)
        .job(Job::on_trigger("hangs-1").at_least_once(), work)
        .job(Job::on_trigger("paused-1").at_most_once(), work)
        .job(Job::on_trigger("withdrawn").at_most_once(), work);
    let first_release = first_release.build().unwrap();
    let service = first_release.start().unwrap();
    tokio::time::sleep(MINUTE / 4).await;

    let admin = first_release.admin();
    admin.trigger("hangs-1").await.unwrap();
    admin.pause("paused-1", "operator", "maintenance").await.unwrap();
    admin.trigger("withdrawn").await.unwrap();
    admin.cancel("withdrawn").await.unwrap();
    tokio::time::sleep(MINUTE / 2).await;
    service.shutdown().await.unwrap();

    let elector = Elector::builder(&locks, "renamed").candidate_name("web-2").build().unwrap();
    let jobs = renamed_jobs().into_iter();
    let second_release = jobs.fold(Schedule::builder(&elector), |schedule, job| schedule.job(job, work));
    forget(second_release.build().unwrap().start().unwrap());
    tokio::time::sleep(MINUTE).await;
    items(&engine).await
}

/// A checkpoint that was set before its group exists.
pub(super) async fn imported_checkpoint(locks: &LockClient) {
    let admin = ShardAdmin::new(locks, "imported").unwrap();
    admin.set_checkpoint("early", checkpoint_of("early")).await.unwrap();
}

/// The value that a shard saves.
pub(super) fn checkpoint_of(shard: &str) -> Vec<u8> {
    [shard.as_bytes(), &[0, 255]].concat()
}

async fn shard_work(shard: Shard) -> WorkResult {
    shard.checkpoint().await?.save(checkpoint_of(shard.name())).await?;
    match shard.name() {
        "fails" => return Err("it fails".into()),
        name if name.starts_with("stuck/") => std::future::pending().await,
        _ => shard.cancelled().await,
    }
    Ok(())
}
