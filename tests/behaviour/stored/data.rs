//! The files of `tests/data/stored`, which earlier commits have written.

use std::collections::BTreeSet;
use std::fs::File;
use std::time::{Duration, SystemTime};

use dynamo_elector::schedule::{RunState, Schedule, ScheduleAdmin};
use dynamo_elector::{Elector, Embedded, EndReason, FencingTokens, LockClient, ReleaseOutcome};
use dynamo_elector_rig::stored::{COMMITS, fixture};
use futures::TryStreamExt;
use serde_json::Value;

use super::write;
use crate::schedule::Log;
use crate::support::{delete, drop_after, sleep, text, within};

/// Opens a copy of the table of a commit.
fn open(commit: &str) -> (Embedded, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("locks.db");
    std::fs::write(&copy, std::fs::read(fixture(&format!("{commit}.db"))).unwrap()).unwrap();
    (Embedded::open(copy).unwrap(), folder)
}

/// An engine in memory with these items, a client, and one with fence records.
pub(super) async fn clients(items: Vec<Value>) -> (Embedded, LockClient, LockClient) {
    let engine = Embedded::in_memory().unwrap();
    let builder = |seed| LockClient::embedded(&engine, "locks").simulated(seed);
    let locks = builder(11).build().await.unwrap();
    let fenced = builder(12).fencing_tokens(FencingTokens::FenceRecord).build().await.unwrap();
    write::put(&engine, items).await;
    (engine, locks, fenced)
}

pub(super) async fn items_of(commit: &str) -> Vec<Value> {
    let (engine, _folder) = open(commit);
    write::items(&engine).await
}

#[tokio::test]
async fn files_are_read_and_written() {
    let record_counts = [4, 7, 33, 56, 65].into_iter().chain([69; 13]).chain(std::iter::repeat(79));
    for (commit, records) in COMMITS.iter().zip(record_counts) {
        let (engine, _folder) = open(commit);
        let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();
        let listed: Vec<_> = locks.list().try_collect().await.unwrap();
        let own = listed.iter().filter(|record| !record.key().partition().starts_with("jobs#"));
        assert_eq!(own.count(), records, "{commit}: {listed:?}");
        let lock = locks.acquire("released").await.unwrap();
        assert_eq!((lock.fencing_token().unwrap(), lock.data()), (3, Some(b"kept".to_vec())), "{commit}");
        assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::Released);
    }
}

#[tokio::test(start_paused = true)]
async fn leases_are_respected_and_tokens_rise() {
    for commit in COMMITS {
        let (engine, locks, fenced) = clients(items_of(commit).await).await;
        assert!(drop_after(9_900, locks.acquire("held")).await.is_none(), "{commit}");
        let lock = within(1_000, locks.acquire("held")).await.unwrap();
        assert_eq!((lock.fencing_token().unwrap(), lock.data()), (2, Some(vec![0, 255])), "{commit}");
        assert_eq!(lock.attributes()["team"], text("blue"));

        let record = locks.get("election").await.unwrap().unwrap();
        assert_eq!((record.owner(), record.data()), ("writer", Some(&b"10.0.0.1:80"[..])));
        let elector = Elector::builder(&locks, "election").build().unwrap();
        assert_eq!(within(11_000, elector.campaign()).await.unwrap().fencing_token(), 4, "{commit}");

        // Then only the fence record knows the token.
        delete(&engine, "fenced").await;
        assert_eq!(within(20_000, fenced.acquire("fenced")).await.unwrap().fencing_token().unwrap(), 3, "{commit}");
    }
}

#[tokio::test(start_paused = true)]
async fn history_instructions_and_release_file_hold() {
    let (_, locks, _) = clients(items_of("1c65297").await).await;
    let elector = Elector::builder(&locks, "election").build().unwrap();
    let _leadership = elector.campaign().await.unwrap();
    sleep(1_000).await;
    let terms = elector.past_terms().await.unwrap();
    let mut terms: Vec<_> = terms.iter().map(|term| (term.fencing_token.unwrap(), term.end_reason)).collect();
    terms.sort_by_key(|(token, _)| *token);
    assert_eq!(terms, [(1, Some(EndReason::Resigned)), (2, Some(EndReason::Resigned)), (3, None)]);

    let paused = Elector::builder(&locks, "paused").build().unwrap();
    assert!(drop_after(60_000, paused.campaign()).await.is_none());
    let record = locks.get("paused").await.unwrap().unwrap();
    assert_eq!(record.pause().unwrap().reason.as_deref(), Some("maintenance"));
    locks.operator("operator").resume("paused").await.unwrap();
    assert_eq!(within(10_000, paused.campaign()).await.unwrap().fencing_token(), 2);

    assert_eq!(locks.get("asked").await.unwrap().unwrap().step_down_request().unwrap().by, "operator");
    let file = File::open(fixture("1c65297.release")).unwrap();
    assert_eq!(locks.release_from_file(&file).await.unwrap(), ReleaseOutcome::Released);
    assert!(locks.get("asked").await.unwrap().unwrap().is_released());
}

#[tokio::test(start_paused = true)]
async fn jobs_go_on_where_they_stood() {
    let (_, locks, _) = clients(items_of("1c65297").await).await;
    let jobs = ScheduleAdmin::new(&locks, "jobs").unwrap().jobs().await.unwrap();
    let counts: Vec<_> =
        jobs.iter().map(|job| (&*job.name, job.runs, job.past.len(), job.failures, job.missed)).collect();
    assert_eq!(
        counts,
        [("fails", 3, 3, 3, 0), ("hangs", 0, 0, 0, 2), ("paused", 2, 2, 0, 0), ("succeeds", 4, 4, 0, 0)]
    );
    assert_eq!((jobs[0].past[0].state, jobs[1].open[0].state), (RunState::Failed, RunState::Running));
    assert_eq!(jobs[2].paused.as_ref().unwrap().reason, "maintenance");

    // The writer crashed at 00:03:36.
    sleep(216_000).await;
    let (elector, log) = (Elector::builder(&locks, "jobs").build().unwrap(), Log::default());
    let schedule = write::jobs().into_iter().fold(Schedule::builder(&elector), |all, job| all.job(job, log.work()));
    let _service = schedule.build().unwrap().start().unwrap();
    sleep(60_000).await;
    let mut runs: Vec<_> = log.ids().iter().map(|id| id.replace("1970-01-01T", "").replace("jobs/", "")).collect();
    runs.sort();
    let expected = [
        "fails@00:04:00Z",
        "fails@trigger-00:03:35.701Z",
        "hangs@00:01:00Z", // was interrupted
        "hangs@00:02:00Z", // a backfill that had to wait
        "hangs@00:04:00Z",
        "succeeds@00:02:00Z", // a backfill that was not read yet
        "succeeds@00:04:00Z",
    ];
    assert_eq!(runs, expected);
}

#[tokio::test(start_paused = true)]
async fn jobs_keep_hosts_reasons_cancellations_and_former_names() {
    let (_, locks, _) = clients(items_of("c69a586").await).await;
    let admin = ScheduleAdmin::new(&locks, "cared").unwrap();
    let mut lines = Vec::new();
    for job in admin.jobs().await.unwrap() {
        let missed: Vec<_> =
            job.missed_by_reason.iter().map(|it| (it.reason, it.number, it.latest.is_some())).collect();
        let failed = job.last_failed_run.map(|run| (run.host, run.reason));
        lines.push(format!(
            "{}: {} runs, host {:?}, missed {missed:?}, failed {failed:?}",
            job.name, job.runs, job.host
        ));
        lines.extend(job.past.iter().chain(&job.open).map(|run| format!("{} {} {:?}", run.run, run.state, run.reason)));
    }
    let expected = [
        "backup-00000002: 5 runs, host None, missed [], failed None",
        "1970-01-01T00:01:00Z succeeded None",
        "1970-01-01T00:02:00Z succeeded None",
        "1970-01-01T00:03:00Z succeeded None",
        "1970-01-01T00:04:00Z succeeded None",
        "1970-01-01T00:05:00Z succeeded None",
        r#"fails: 5 runs, host None, missed [], failed Some((Some("web-1"), Some("fails@1970-01-01T00:05:00Z fails")))"#,
        r#"1970-01-01T00:01:00Z failed Some("fails@1970-01-01T00:01:00Z fails")"#,
        r#"1970-01-01T00:02:00Z failed Some("fails@1970-01-01T00:02:00Z fails")"#,
        r#"1970-01-01T00:03:00Z failed Some("fails@1970-01-01T00:03:00Z fails")"#,
        r#"1970-01-01T00:04:00Z failed Some("fails@1970-01-01T00:04:00Z fails")"#,
        r#"1970-01-01T00:05:00Z failed Some("fails@1970-01-01T00:05:00Z fails")"#,
        r#"hangs: 1 runs, host Some("web-1"), missed [("overlap", 3, true)], failed None"#,
        r#"1970-01-01T00:01:00Z cancelled Some("an operator cancelled it")"#,
        "1970-01-01T00:04:00Z running None",
    ];
    assert_eq!(lines, expected);

    // The writer crashed at 00:05:00.
    sleep(310_000).await;
    let (elector, log) = (Elector::builder(&locks, "cared").build().unwrap(), Log::default());
    let jobs = write::cared_jobs("backup-00000002").into_iter();
    let schedule = jobs.fold(Schedule::builder(&elector), |all, job| all.job(job, log.work()));
    let _service = schedule.build().unwrap().start().unwrap();
    sleep(60_000).await;
    assert!(!log.ids().is_empty() && log.attempts().iter().all(|attempt| *attempt == 1), "{:?}", log.ids());
    let hangs = admin.jobs().await.unwrap().pop().unwrap();
    assert_eq!(hangs.past.iter().filter(|run| run.state == RunState::Cancelled).count(), 2, "{hangs:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn versions_tell_their_time_and_permit_no_takeover() {
    // Simulated time runs on while a file is read, so that comes before the first client.
    let (older, items) = (items_of("c69a586").await, items_of("98569609").await);
    let stored = stored_item("98569609", "command/crashed").await;
    // The first 48 bits of a UUID of version 7 are milliseconds since 1970.
    let digits = stored["recordVersionNumber"]["S"].as_str().unwrap().replace('-', "");
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(u64::from_str_radix(&digits[..12], 16).unwrap());

    let (_, locks, _) = clients(items).await;
    let record = locks.get("command/crashed").await.unwrap().unwrap();
    assert_eq!((&digits[12..13], record.written_at()), ("7", Some(time)));
    // Its lease is an hour.
    assert!(drop_after(3_590_000, locks.acquire("command/crashed")).await.is_none());

    let (_, locks, _) = clients(older).await;
    assert_eq!(locks.get("command/crashed").await.unwrap().unwrap().written_at(), None);
}

#[tokio::test(start_paused = true)]
async fn data_that_an_election_has_set_aside_returns_to_the_lock() {
    assert!(stored_item("98569609", "command/shared").await["dataOfLock"]["B"].is_string());
    let (_, locks, _) = clients(items_of("98569609").await).await;
    let lock = locks.acquire("command/shared").await.unwrap();
    assert_eq!((lock.fencing_token().unwrap(), lock.data()), (3, Some(br#"{"once":1,"keys":["v7"]}"#.to_vec())));
}

#[tokio::test(start_paused = true)]
async fn schedule_with_notes_on_edited_lines_is_read_whole() {
    let control = stored_item("98569609", "crontab-edited#schedule").await;
    for field in ["removed", "returned", "inherited"] {
        assert!(control["scheduleState"]["S"].as_str().unwrap().contains(&format!("\"{field}\":")), "{control}");
    }
    let (_, locks, _) = clients(items_of("98569609").await).await;
    let mut lines = Vec::new();
    for job in ScheduleAdmin::new(&locks, "crontab-edited").unwrap().jobs().await.unwrap() {
        assert_eq!(job.error, None);
        let states: Vec<_> = job.past.iter().map(|run| run.state.to_string()).collect();
        let pause = job.paused.map(|pause| (pause.reason, pause.inherited_from));
        lines.push(format!("{}: {states:?}, pause {pause:?}, removed {}", job.name, job.is_removed));
    }
    let expected = [
        "echo-cbb356a3: [], pause None, removed true",
        r#"echo-cc357108: ["succeeded"], pause None, removed false"#,
        r#"echo-ff196ff0: [], pause Some(("maintenance", Some("echo-54b992e6"))), removed false"#,
        r#"lingers: ["succeeded"], pause None, removed false"#,
        r#"stopped: ["interrupted"], pause None, removed false"#,
    ];
    assert_eq!(lines, expected);
}

#[tokio::test(start_paused = true)]
async fn pauses_keep_the_timetables_of_their_jobs() {
    let (_, locks, _) = clients(items_of("c46856da").await).await;
    let mut pauses = Vec::new();
    for job in ScheduleAdmin::new(&locks, "crontab-paused").unwrap().jobs().await.unwrap() {
        let pause = job.paused.unwrap();
        pauses.push(format!("{}: {}, outdated {}", job.timetable, pause.reason, pause.is_outdated));
    }
    // The first job was due at 2 o'clock when it was paused.
    let expected = [
        "cron 0 0 4 1 1 * 2099 UTC: maintenance, outdated true",
        "cron 0 0 3 1 1 * 2099 UTC: maintenance, outdated false",
    ];
    assert_eq!(pauses, expected);
}

#[tokio::test(start_paused = true)]
async fn renamed_runs_and_pauses_and_withdrawn_triggers_hold() {
    let (_, locks, _) = clients(items_of("d37e208e").await).await;
    let admin = ScheduleAdmin::new(&locks, "renamed").unwrap();
    let paused = admin.job("paused-2").await.unwrap().unwrap();
    assert_eq!(paused.paused.unwrap().reason, "maintenance");

    // The writer crashed before 00:02:00.
    sleep(120_000).await;
    let (elector, log) = (Elector::builder(&locks, "renamed").build().unwrap(), Log::default());
    let jobs = write::renamed_jobs().into_iter();
    let schedule = jobs.fold(Schedule::builder(&elector), |all, job| all.job(job, log.work()));
    let _service = schedule.build().unwrap().start().unwrap();
    sleep(120_000).await;

    let ids = log.ids();
    assert_eq!(ids.len(), 1, "{ids:?}");
    assert!(ids[0].starts_with("hangs-1@trigger-"), "{ids:?}");
    assert_eq!(admin.end_pauses("paused-1").await.unwrap(), ["paused-2"]);
}

async fn stored_item(commit: &str, key: &str) -> Value {
    items_of(commit).await.into_iter().find(|item| item["key"]["S"] == key).unwrap()
}

/// The key of an item, without the number of a slot, which is no part of the format.
pub(super) fn kind_of(item: &Value) -> String {
    let key = item["key"]["S"].as_str().unwrap();
    key.split_inclusive("#member#").next().unwrap().to_owned()
}

/// Adds the path and type of each value, also within texts of JSON. Numbers keep their value: some name a format.
fn describe(path: &str, value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, value)| describe(&format!("{path}.{name}"), value, found))
        }
        Value::Array(values) => {
            found.insert(format!("{path}: {} values", values.len()));
            values.iter().enumerate().for_each(|(index, value)| describe(&format!("{path}.{index}"), value, found));
        }
        Value::String(text) if text.starts_with('{') => describe(path, &serde_json::from_str(text).unwrap(), found),
        Value::String(_) => drop(found.insert(format!("{path}: text"))),
        other => drop(found.insert(format!("{path}: {other}"))),
    }
}

/// No field of a stored table is lost, so that the baseline can read what this build writes during a rollout.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn records_are_written_with_all_stored_fields() {
    let fields = |items: Vec<Value>| {
        let mut found = BTreeSet::new();
        // `shards.rs` compares the maps, and the tests of the command line the records that it has written.
        let is_of_commands = |item: &Value| ["crontab", "command/"].iter().any(|name| kind_of(item).starts_with(name));
        for mut item in items.into_iter().filter(|item| !is_of_commands(item)) {
            item.pointer_mut("/shardMap/S").map(Value::take);
            describe(&kind_of(&item), &item, &mut found);
        }
        found
    };
    let engine = Embedded::in_memory().unwrap();
    let locks = write::client(&engine, 11).build().await.unwrap();
    let fenced = write::client(&engine, 12).fencing_tokens(FencingTokens::FenceRecord).build().await.unwrap();
    write::locks_and_elections(&locks, &fenced).await;
    write::jobs_and_instructions(&locks, tempfile::tempfile().unwrap()).await;
    write::imported_checkpoint(&locks).await;
    let mut items = write::items(&engine).await;
    items.extend(write::shards().await);
    items.extend(write::troubled_shards().await);
    items.extend(write::cared_schedule().await);
    items.extend(write::renamed_schedule().await);
    write::save(items.clone());
    let today = fields(items);
    for commit in COMMITS {
        let missing = &fields(items_of(commit).await) - &today;
        assert!(missing.is_empty(), "{commit} wrote {missing:#?}");
    }
}
