//! A program in the words of 9c778bd. The semver check does not see these names, since they are hidden.

#![allow(deprecated, reason = "that is what is tested")]

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use dynamo_elector::{
    Call, DurationText, Elections, Elector, Embedded, EndReason, ErrorKind, Fault, Faults, Fencing, LeaderInfo,
    LockClient, LockClientBuilder, Observer, ReleaseOutcome, Running, ScriptedElection, StopReason, Timing, Trouble,
    Usage, Workload,
};

use crate::support::{drop_after, kind, sleep, within};
use crate::telemetry::documented::life::Scenario;
use crate::telemetry::documented::scrape::{Scrape, recorder};

fn builder() -> LockClientBuilder {
    LockClient::embedded(&Embedded::in_memory().unwrap(), "locks").simulated(1)
}

#[tokio::test(start_paused = true)]
async fn locks_work_by_former_names() {
    let builder = builder().duration_text(DurationText::JavaMillis).fencing(Fencing::Off).without_heartbeats();
    let locks = builder.build().await.unwrap();
    let lock = locks.acquire("k").await.unwrap();
    assert!(matches!(kind(lock.fencing_token()), ErrorKind::NoFencing));
    lock.heartbeat().replace_data("new").await.unwrap();
    let record = locks.get("k").await.unwrap().unwrap();
    assert_eq!((record.data(), record.duration_text()), (Some(&b"new"[..]), DurationText::Milliseconds));
    lock.heartbeat().delete_data().await.unwrap();
    assert_eq!(locks.get("k").await.unwrap().unwrap().data(), None);
    assert!(!lock.lost().is_cancelled());
    within(10_000, lock.lost().cancelled()).await;
    drop(lock);
    locks.shutdown().await;
    assert_eq!(kind(locks.acquire("k").await), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn elections_work_by_former_names() {
    let locks = builder().build().await.unwrap();
    let elections = Elections::new(&locks);
    let elector = elections.elector("e").advertise("first").hand_over_notice(Duration::ZERO).build().unwrap();
    let mut watch = elector.status();
    let leadership = elector.campaign().await.unwrap();
    let leader: LeaderInfo = elector.until_leader().await.unwrap();
    assert_eq!((leader.address(), leader.data.as_deref()), (Some("first"), Some(&b"first"[..])));
    assert_eq!(serde_json::json!(leader)["address"], "first");
    let status = watch.borrow_and_update();
    assert!(status.is_leader(), "{status:?}");
    let change = drop_after(1, watch.changed()).await;
    assert!(change.is_none(), "{change:?}");

    let large = vec![b'x'; 5_000];
    leadership.proclaim(large.clone());
    sleep(1_000).await;
    let observer = Observer::builder(&locks).election("e").start().unwrap();
    assert_eq!(observer.until_leader("e").await.unwrap().data.as_ref(), Some(&large));
    assert_eq!(elector.until_leader().await.unwrap().data, Some(large));

    let token = leadership.child_token();
    assert_eq!(leadership.hand_over().await, ReleaseOutcome::Released);
    assert!(token.is_cancelled());
    assert_eq!(watch.borrow().last_end, Some(EndReason::HandedOver));
}

#[tokio::test(start_paused = true)]
async fn services_work_by_former_names() {
    let election = ScriptedElection::new("e").await.unwrap();
    let (sender, mut ends) = tokio::sync::mpsc::unbounded_channel();
    let minute = Duration::from_secs(60);
    let builder = Elector::builder(election.locks(), "other").max_tenure(minute);
    let builder = builder.step_down_when_silent(minute).end_process_when_stuck().on_released(move |ended| {
        sender.send(ended).unwrap();
        async {}
    });
    let running: Running = builder.start().unwrap();
    let elector = running.elector().clone();
    let ended = within(120_000, ends.recv()).await.unwrap();
    assert!(ended.reason == EndReason::MaxTenure && ended.held == ended.held_for, "{ended:?}");
    elector.until_leading().await.unwrap();
    let health = elector.health();
    assert_eq!(health.beacon_age, health.watchdog_age);
    let json = serde_json::json!(health);
    assert!(json["beacon_age_ms"].is_u64(), "{json}");
    assert_eq!(elector.hand_over().await, Some(ReleaseOutcome::Released));

    let faults: &Faults = election.faults();
    faults.set(|_: &Call| Fault::LoseReply);
    sleep(20_000).await;
    let status = elector.status().borrow();
    let trouble: &Trouble = status.trouble.as_ref().unwrap();
    assert_eq!(serde_json::json!(status)["trouble"]["message"], trouble.message);
    running.shutdown().await.unwrap();
    assert_eq!(elector.until_stopped().await, StopReason::ShutDown);
}

#[test]
fn former_variants_are_todays() {
    assert_eq!((Fencing::Record, DurationText::Go), (Fencing::LockRecord, DurationText::GoDuration));
    assert_eq!((ErrorKind::TableUnfit, ErrorKind::WaitOver), (ErrorKind::TableIncompatible, ErrorKind::Timeout));
    assert_eq!(EndReason::Silent, EndReason::Unresponsive);
}

#[test]
fn workload_counts_units_of_large_records() {
    let month: Usage = Workload::new(Timing::default(), 3).elections(2).record_bytes(5_000).per_month();
    assert_eq!(month.write_requests, 2.0 * 730.0 * 3_600.0 / 2.5);
    assert_eq!((month.write_units, month.read_units), (month.write_requests * 5.0, month.read_requests));
    assert_eq!(month.price(1e6, 0.0), month.write_units);
}

async fn scrape_after_a_term(builder: LockClientBuilder) -> Scrape {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let locks = builder.without_election_labels().build().await.unwrap();
    let lock = locks.acquire("k").await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    elector.campaign().await.unwrap().hand_over().await;
    sleep(1).await;
    let scrape = Scrape::of(&recorder);
    // Else its last events would reach the next recorder.
    drop((elector, lock));
    locks.shutdown().await;
    sleep(1_000).await;
    scrape
}

#[tokio::test(start_paused = true)]
async fn former_metrics_count_unless_turned_off() {
    let scrape = scrape_after_a_term(builder()).await;
    for series in [
        r#"leader_election_lost_total{reason="handed_over"}"#,
        "leader_election_tenure_seconds_count{}",
        "locks_held{}",
    ] {
        assert_eq!(scrape.at(series), 1.0, "{series}");
    }
    let without = scrape_after_a_term(builder().deprecated_metrics(false)).await;
    assert!(without.types.contains_key("dynamodb_locks_held"), "{:?}", without.types);
    assert!(!without.text.contains("Deprecated"), "{}", without.text);
}

#[tokio::test(start_paused = true)]
async fn every_released_metric_is_scraped() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let _scenario = Scenario::start().await;
    sleep(1).await;
    let scrape = Scrape::of(&recorder);
    // Metrics with their types, and series with their labels. A new release copies the list from `target/tmp`.
    let types = scrape.types.iter().map(|(name, kind)| format!("{name} {kind}"));
    let series = scrape.values.keys().filter(|series| !series.contains("_bucket{") && !series.contains("_sum{"));
    let series = series.map(|series| series.replace(r#"name="scheduled""#, r#"name="e""#));
    let today: BTreeSet<String> = types.chain(series).collect();
    let list: String = today.iter().map(|line| format!("{line}\n")).collect();
    std::fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join("metrics.txt"), list).unwrap();
    let released = include_str!("../../data/released/metrics.txt").lines();
    let missing: Vec<_> = released.filter(|line| !today.contains(*line)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
