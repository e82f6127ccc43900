//! `docs/observability.md` against what is scraped and traced: names, labels, fields, values, and what must never
//! appear in them.

mod jobs;
pub(crate) mod life;
pub(crate) mod scrape;
pub(crate) mod traced;

use std::collections::BTreeSet;
use std::time::Duration;

use dynamo_elector::Elector;

use crate::fixture::candidate;
use crate::support::{raw, restore, sleep, text};
use life::{SECRET, Scenario};
use scrape::{Scrape, recorder};
use traced::Traced;

/// The rows of the document's table under this heading. Each cell has its texts between backticks.
fn table(heading: &str) -> Vec<Vec<Vec<String>>> {
    let document = include_str!("../../../docs/observability.md");
    let section = document.split("\n## ").find(|section| section.starts_with(heading)).expect("a section");
    let rows = section.lines().filter(|line| line.starts_with("| `"));
    let quoted = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    rows.map(|row| row.trim_matches('|').split('|').map(quoted).collect()).collect()
}

#[tokio::test(start_paused = true)]
async fn documented_metrics_match_scraped_metrics() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let scenario = Scenario::start().await;
    sleep(1).await;
    let scrape = Scrape::of(&recorder);
    let labels = scrape.labels();
    let scraped: BTreeSet<_> = scrape
        .types
        .iter()
        .filter(|(name, _)| !scrape.helps[*name].starts_with("Deprecated"))
        .map(|(name, kind)| (name.clone(), kind.clone(), labels[name].clone()))
        .collect();
    let document = include_str!("../../../docs/observability.md");
    let documented: BTreeSet<_> = table("Metrics")
        .into_iter()
        .map(|row| {
            let name = row[0][0].clone();
            let line = document.lines().find(|line| line.starts_with(&format!("| `{name}` |"))).unwrap();
            let kind = line.split(" | ").nth(1).unwrap().to_owned();
            (name, kind, row[2].iter().cloned().collect())
        })
        .collect();
    let only = |these: &BTreeSet<_>, those: &BTreeSet<_>| these.difference(those).cloned().collect::<Vec<_>>();
    assert_eq!(only(&scraped, &documented), [], "scraped, but not documented like this");
    assert_eq!(only(&documented, &scraped), [], "documented, but not scraped like this");
    assert!(scraped.len() >= 35, "{}", scraped.len());
    for name in scrape.types.keys() {
        assert!(scrape.helps.get(name).is_some_and(|help| help.len() > 15), "{name} has no HELP: {}", scrape.text);
    }
    drop(scenario);
}

/// `increase()` misses the first event of a series that appears with it.
#[tokio::test(start_paused = true)]
async fn all_metric_series_start_at_zero() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let scenario = Scenario::start().await;
    sleep(1).await;
    let before = Scrape::of(&recorder);
    for (series, value) in &before.values {
        let counts_requests =
            series.starts_with("leader_election_requests_total{") || series.contains("capacity_units");
        assert!(counts_requests || *value == 0.0, "{series} is {value} before anything happened");
    }
    for series in [
        r#"leader_election_master_status{name="e"}"#,
        r#"leader_election_fencing_token{name="e"}"#,
        r#"leader_election_terms_ended_total{name="e",reason="taken_over"}"#,
        r#"leader_election_release_total{name="e",outcome="expired"}"#,
        r#"leader_election_renew_failures_total{kind="throttled",name="e"}"#,
        r#"leader_election_store_failures_total{kind="malformed_record",name="e"}"#,
        r#"leader_election_callback_failures_total{callback="on_demoted",name="e"}"#,
        r#"leader_election_renewal_margin_seconds_bucket{le="+Inf",name="e"}"#,
        r#"leader_election_requests_total{op="DeleteItem"}"#,
        r#"dynamodb_locks_ended_total{reason="deadline"}"#,
        r#"scheduled_job_runs_total{job_name="tick",name="scheduled",outcome="interrupted"}"#,
        r#"scheduled_job_missed_total{job_name="tick",name="scheduled",reason="late"}"#,
        r#"scheduled_job_store_failures_total{job_name="tick",kind="newer_format",name="scheduled"}"#,
        r#"scheduled_job_lateness_seconds_count{job_name="tick",name="scheduled"}"#,
        r#"scheduled_job_next_run_timestamp_seconds{job_name="tick",name="scheduled"}"#,
    ] {
        assert_eq!(before.at(series).to_bits(), 0.0_f64.to_bits(), "{series}");
    }
    scenario.run_terms().await;
    scenario.lose_lock().await;
    scenario.run_jobs().await;
    let after = Scrape::of(&recorder);
    let late: Vec<_> = after.values.keys().filter(|series| !before.values.contains_key(*series)).collect();
    assert!(late.is_empty(), "{late:#?}");
}

/// An application has a recorder of one version of `metrics`, and may install another one later.
#[tokio::test(start_paused = true)]
async fn recorders_of_both_metrics_versions_get_every_series() {
    use metrics_exporter_prometheus_018::{Matcher, PrometheusBuilder};
    let buckets = PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), scrape::BUCKETS);
    let (older, current) = (buckets.unwrap().build_recorder(), recorder());
    let lines = |text: String| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
    let _older = metrics_024::set_default_local_recorder(&older);
    let counted = metrics::set_default_local_recorder(&current);
    let scenario = Scenario::start().await;
    scenario.run_terms().await;
    scenario.lose_lock().await;
    scenario.run_jobs().await;
    let _leadership = Elector::builder(&scenario.locks, "e").build().unwrap().campaign().await.unwrap();
    sleep(1).await;
    let of_older = lines(older.handle().render());
    assert!(of_older.len() > 300, "{of_older:#?}");
    assert_eq!(of_older, lines(current.handle().render()));

    // A new recorder gets the gauges, and the recorder of the other version does not get them a second time.
    drop(counted);
    let later = recorder();
    let _counted = metrics::set_default_local_recorder(&later);
    sleep(5_000).await;
    let leads = r#"leader_election_master_status{name="e",table="locks"} 1"#;
    assert!(lines(later.handle().render()).contains(leads));
    assert!(lines(older.handle().render()).contains(leads));
}

/// The scraped values agree with the events.
#[tokio::test(start_paused = true)]
async fn scraped_values_match_events() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let scenario = Scenario::start().await;
    let leadership = scenario.elector.campaign().await.unwrap();
    sleep(1).await;
    let leads = Scrape::of(&recorder);
    assert_eq!(leads.at(r#"leader_election_master_status{name="e"}"#).to_bits(), 1.0_f64.to_bits());
    assert_eq!(leads.at(r#"leader_election_fencing_token{name="e"}"#).to_bits(), 1.0_f64.to_bits());
    leadership.resign().await;
    scenario.run_terms().await;
    scenario.lose_lock().await;
    let after = Scrape::of(&recorder);
    for (series, value) in [
        (r#"leader_election_master_status{name="e"}"#, 0.0),
        (r#"leader_election_fencing_token{name="e"}"#, 5.0),
        (r#"leader_election_transitions_total{name="e",to="leader"}"#, 5.0),
        (r#"leader_election_transitions_total{name="e",to="follower"}"#, 5.0),
        (r#"leader_election_transitions_total{name="e",to="stopped"}"#, 2.0),
        (r#"leader_election_terms_ended_total{name="e",reason="deadline"}"#, 1.0),
        (r#"leader_election_terms_ended_total{name="e",reason="resigned"}"#, 3.0),
        (r#"leader_election_terms_ended_total{name="e",reason="work_failed"}"#, 1.0),
        (r#"leader_election_acquire_attempts_total{name="e",outcome="acquired"}"#, 5.0),
        (r#"leader_election_release_total{name="e",outcome="released"}"#, 4.0),
        (r#"leader_election_release_total{name="e",outcome="unknown"}"#, 1.0),
        (r#"leader_election_token_regressions_total{name="e"}"#, 1.0),
        (r#"leader_election_term_duration_seconds_count{name="e"}"#, 5.0),
        (r#"leader_election_drain_seconds_count{name="e"}"#, 5.0),
        (r#"dynamodb_locks_acquired_total{}"#, 1.0),
        (r#"dynamodb_locks_held{}"#, 0.0),
        (r#"dynamodb_locks_ended_total{reason="deadline"}"#, 1.0),
        (r#"dynamodb_locks_released_total{outcome="released"}"#, 1.0),
    ] {
        assert_eq!(after.at(series), value, "{series} in {}", after.text);
    }
    // Four heartbeats succeeded in the 11 s without faults. The margin is what was left of the previous validity.
    let count = after.at(r#"leader_election_renewal_margin_seconds_count{name="e"}"#);
    let mean = after.at(r#"leader_election_renewal_margin_seconds_sum{name="e"}"#) / count;
    assert!(count >= 4.0 && (5.0..=7.0).contains(&mean), "{count} heartbeats with {mean} s left: {}", after.text);
    let failures = after.at(r#"leader_election_renew_failures_total{kind="unavailable",name="e"}"#);
    let all = after.at(r#"leader_election_store_failures_total{kind="unavailable",name="e"}"#);
    assert!(failures >= 3.0 && all >= failures, "{failures} of {all}");
    assert!(after.at(r#"leader_election_store_failures_total{kind="throttled",name="e"}"#) >= 1.0, "{}", after.text);
    assert!(after.at(r#"leader_election_requests_total{op="UpdateItem"}"#) >= 10.0, "{}", after.text);
}

/// For fleets of thousands of elections: the same events, without a series for each election.
#[tokio::test(start_paused = true)]
async fn elections_without_labels_are_counted_together() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let locks = candidate().with(|settings| settings.election_labels(false)).await;
    let names = ["e", "election", "careful"];
    let electors: Vec<_> = names.iter().map(|name| Elector::builder(&locks, *name).build().unwrap()).collect();
    let mut leaderships = Vec::new();
    for elector in &electors {
        leaderships.push(elector.campaign().await.unwrap());
    }
    sleep(1).await;
    assert_eq!(Scrape::of(&recorder).at("leader_election_master_status{}"), 3.0);
    for round in 1..=4_u32 {
        leaderships.pop().unwrap().resign().await;
        sleep(1).await;
        let fewer = Scrape::of(&recorder);
        assert_eq!(fewer.at("leader_election_master_status{}"), 2.0, "round {round}");
        assert_eq!(fewer.at(r#"leader_election_terms_ended_total{reason="resigned"}"#), f64::from(round));
        leaderships.push(electors[2].campaign().await.unwrap());
        sleep(1).await;
        assert_eq!(Scrape::of(&recorder).at("leader_election_master_status{}"), 3.0, "round {round}");
    }
    let scrape = Scrape::of(&recorder);
    assert!(!scrape.text.contains("name=\""), "{}", scrape.text);
    assert!(!scrape.types.contains_key("leader_election_fencing_token"), "{}", scrape.text);
    assert!(!scrape.types.contains_key("leader_election_operator_paused_ratio"), "{}", scrape.text);
    assert_eq!(scrape.at("leader_election_term_duration_seconds_count{}"), 4.0);
}

#[tokio::test(start_paused = true)]
async fn documented_trace_fields_match_traced_fields() {
    let (traced, _guard) = Traced::record();
    let scenario = Scenario::start().await;
    scenario.instruct().await;
    scenario.run_terms().await;
    scenario.lose_lock().await;
    scenario.run_jobs().await;
    scenario.overflow_event_queue().await;
    let documented: BTreeSet<String> = table("Trace events").into_iter().map(|row| row[0][0].clone()).collect();
    assert_eq!(traced.fields(), documented);
    assert_eq!(traced.values("attribute"), ["expires_at"]);
    assert!(traced.values("leader").contains(&"\"node-1\"".to_owned()), "{:?}", traced.values("leader"));
    assert_eq!((traced.values("floor"), traced.values("found")), (vec!["3".into()], vec!["2".into()]));
}

#[tokio::test(start_paused = true)]
async fn each_term_is_one_span_without_duplicate_events() {
    let (traced, _guard) = Traced::record();
    let scenario = Scenario::start().await;
    scenario.run_terms().await;
    let messages = traced.values("message");
    let times = |what: &str| messages.iter().filter(|message| message.as_str() == what).count();
    assert_eq!(traced.values("owner"), vec!["node-1"; 4], "one span per term");
    assert_eq!(times("elected"), 4);
    assert_eq!((times("leadership lost"), times("leadership ends")), (1, 3), "{messages:?}");
    assert_eq!(times("lease released") + times("lease not released: it ends by expiry"), 4, "{messages:?}");
    assert_eq!(times("a callback failed"), 1, "{messages:?}");
    assert!(times("the store still fails") >= 2, "{messages:?}");
    assert_eq!(times("the store fails; retrying"), 1, "once a minute: {messages:?}");
}

/// Trace events and labels never contain the content of records. Error messages of DynamoDB are included.
#[tokio::test(start_paused = true)]
async fn record_contents_never_appear_in_telemetry() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let (traced, _guard) = Traced::record();
    let scenario = Scenario::start().await;
    scenario.run_terms().await;
    scenario.lose_lock().await;
    scenario.run_jobs().await;
    // A damaged record, with data and attributes of the user.
    let mut damaged = raw(&scenario.locks.engine, "e").await.unwrap();
    damaged.remove("isReleased");
    damaged.insert("recordVersionNumber".into(), text("another"));
    damaged.insert("leaseDuration".into(), text("secret lease"));
    damaged.insert("note".into(), text("secret note"));
    restore(&scenario.locks.engine, damaged).await;
    let second = Elector::builder(&scenario.locks, "e").build().unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(5), second.campaign()).await.is_err());
    let recorded = traced.0.lock().unwrap();
    assert!(recorded["kind"].iter().any(|kind| kind.contains("malformed_record")), "{:?}", recorded["kind"]);
    for (field, values) in recorded.iter() {
        let leak = values.iter().find(|value| value.contains(SECRET));
        assert!(leak.is_none(), "{field}: {leak:?}");
    }
    let scrape = Scrape::of(&recorder);
    assert!(scrape.at(r#"leader_election_store_failures_total{kind="malformed_record",name="e"}"#) >= 1.0);
    assert!(!scrape.text.contains(SECRET), "{}", scrape.text);
}
