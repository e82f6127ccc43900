//! Writes one record of each kind. The files in `tests/fixtures` come from this code, built against the release that
//! names them, in simulated time. What is forgotten here stands for a crash.

use std::fs::File;
use std::mem::forget;
use std::time::{Duration, SystemTime};

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::{Elector, Embedded, LockClient};

const MINUTE: Duration = Duration::from_secs(60);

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

/// What 9c778bd has. `fenced` keeps its tokens in fence records.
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

/// What 1c65297 has added.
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
