//! Compares `docs/observability.md` with the metrics and trace events that the library emits, and checks that neither
//! reveals the contents of a record.

mod jobs;
pub(crate) mod life;
pub(crate) mod scrape;
pub(crate) mod traced;

use std::collections::BTreeSet;

use dynamo_elector::Elector;

use crate::checks::{assert_contains, assert_in_range, assert_lacks, assert_pending_for, case};
use crate::fixture::candidate;
use crate::support::{raw, restore, sleep, text};
use life::{SECRET, Scenario};
use scrape::{Scrape, recorder};
use traced::Traced;

const DOCUMENT: &str = include_str!("../../../docs/observability.md");

/// The rows of the document's table under `heading`. Each cell is the list of the names that it has in backticks.
fn table(heading: &str) -> Vec<Vec<Vec<String>>> {
    let section = DOCUMENT.split("\n## ").find(|section| section.starts_with(heading)).expect("a section");
    let rows = section.lines().filter(|line| line.starts_with("| `"));
    let quoted = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    rows.map(|row| row.trim_matches('|').split('|').map(quoted).collect()).collect()
}

#[tokio::test(start_paused = true)]
async fn documented_metrics_match_scraped_metrics() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let scenario = Scenario::start().await;
    sleep(1).await;

    let scrape = Scrape::of(&recorder);
    let labels = scrape.labels();
    let scraped: BTreeSet<_> =
        scrape.types.iter().map(|(name, kind)| (name.clone(), kind.clone(), labels[name].clone())).collect();

    let documented: BTreeSet<_> = table("Metrics")
        .into_iter()
        .map(|row| {
            let name = row[0][0].clone();
            let line = DOCUMENT.lines().find(|line| line.starts_with(&format!("| `{name}` |"))).unwrap();
            let kind = line.split(" | ").nth(1).unwrap().to_owned();
            (name, kind, row[2].iter().cloned().collect())
        })
        .collect();

    let only = |these: &BTreeSet<_>, those: &BTreeSet<_>| these.difference(those).cloned().collect::<Vec<_>>();
    assert_eq!(only(&scraped, &documented), [], "scraped, but not documented like this");
    assert_eq!(only(&documented, &scraped), [], "documented, but not scraped like this");
    assert_in_range("scraped metrics", scraped.len(), 35..);
    for name in scrape.types.keys() {
        assert!(scrape.helps.get(name).is_some_and(|help| help.len() > 15), "{name} has no HELP: {}", scrape.text);
    }
    drop(scenario);
}

/// Prometheus's `increase()` misses the first event of a series, unless the series was scraped at zero before.
#[tokio::test(start_paused = true)]
async fn all_metric_series_start_at_zero() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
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

    scenario.run_terms_lock_and_job().await;
    let after = Scrape::of(&recorder);
    let late_series: Vec<_> = after.values.keys().filter(|series| !before.values.contains_key(*series)).collect();
    assert!(late_series.is_empty(), "these series did not exist from the start: {late_series:#?}");
}

/// An application may use either of two versions of the `metrics` crate, and may replace its recorder while it runs.
#[tokio::test(start_paused = true)]
async fn recorders_of_both_metrics_versions_get_every_series() {
    use metrics_exporter_prometheus_018::{Matcher, PrometheusBuilder};
    let buckets = PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), scrape::BUCKETS);
    let older = buckets.unwrap().build_recorder();
    let current = recorder();
    let lines = |text: String| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
    let _older = metrics_024::set_default_local_recorder(&older);
    let installed = metrics::set_default_local_recorder(&current);

    let scenario = Scenario::start().await;
    scenario.run_terms_lock_and_job().await;
    let _leadership = Elector::builder(&scenario.locks, "e").build().unwrap().campaign().await.unwrap();
    sleep(1).await;

    let older_lines = lines(older.handle().render());
    assert_in_range("scraped lines", older_lines.len(), 301..);
    assert_eq!(older_lines, lines(current.handle().render()));

    // A new recorder receives the current gauges. The older recorder must not count the leader a second time.
    drop(installed);
    let later = recorder();
    let _installed = metrics::set_default_local_recorder(&later);
    sleep(5_000).await;

    let leads = r#"leader_election_master_status{name="e",table="locks"} 1"#;
    for (name, text) in [("later", later.handle().render()), ("older", older.handle().render())] {
        assert!(text.lines().any(|line| line == leads), "the {name} recorder lacks {leads}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn scraped_values_match_events() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let scenario = Scenario::start().await;

    let leadership = scenario.elector.campaign().await.unwrap();
    sleep(1).await;
    let leads = Scrape::of(&recorder);
    assert_eq!(leads.at(r#"leader_election_master_status{name="e"}"#), 1.0);
    assert_eq!(leads.at(r#"leader_election_fencing_token{name="e"}"#), 1.0);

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

    // The first term had 11 s without faults, enough for four heartbeats, 2.5 s apart. A margin is how long the lease
    // was still valid at renewal: about 5.5 s of the 8 s for which a leader trusts its lease.
    let count = after.at(r#"leader_election_renewal_margin_seconds_count{name="e"}"#);
    let mean = after.at(r#"leader_election_renewal_margin_seconds_sum{name="e"}"#) / count;
    assert_in_range("heartbeats", count, 4.0..);
    assert_in_range("mean margin in seconds", mean, 5.0..=7.0);

    let failed_renewals = after.at(r#"leader_election_renew_failures_total{kind="unavailable",name="e"}"#);
    let failed_requests = after.at(r#"leader_election_store_failures_total{kind="unavailable",name="e"}"#);
    let throttled = after.at(r#"leader_election_store_failures_total{kind="throttled",name="e"}"#);
    assert_in_range("failed renewals", failed_renewals, 3.0..);
    assert_in_range("failed requests", failed_requests, failed_renewals..);
    assert_in_range("throttled requests", throttled, 1.0..);
    assert_in_range("updates", after.at(r#"leader_election_requests_total{op="UpdateItem"}"#), 10.0..);
}

/// A fleet with thousands of elections turns the `name` label off, to avoid a set of series per election.
#[tokio::test(start_paused = true)]
async fn elections_without_labels_are_counted_together() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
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
        let _case = case!(round);
        leaderships.pop().unwrap().resign().await;
        sleep(1).await;
        let fewer = Scrape::of(&recorder);
        assert_eq!(fewer.at("leader_election_master_status{}"), 2.0);
        assert_eq!(fewer.at(r#"leader_election_terms_ended_total{reason="resigned"}"#), f64::from(round));

        leaderships.push(electors[2].campaign().await.unwrap());
        sleep(1).await;
        assert_eq!(Scrape::of(&recorder).at("leader_election_master_status{}"), 3.0);
    }

    let scrape = Scrape::of(&recorder);
    assert_lacks(&scrape.text, "name=\"");
    assert!(!scrape.types.contains_key("leader_election_fencing_token"), "{}", scrape.text);
    assert!(!scrape.types.contains_key("leader_election_operator_paused_ratio"), "{}", scrape.text);
    assert_eq!(scrape.at("leader_election_term_duration_seconds_count{}"), 4.0);
}

#[tokio::test(start_paused = true)]
async fn documented_trace_fields_match_traced_fields() {
    let (traced, _guard) = Traced::record();
    let scenario = Scenario::start().await;

    scenario.resign_by_operator().await;
    scenario.run_terms_lock_and_job().await;
    scenario.wait_long_for_lock().await;
    scenario.overflow_event_queue().await;

    let documented: BTreeSet<String> = table("Trace events").into_iter().map(|row| row[0][0].clone()).collect();
    assert_eq!(traced.fields(), documented);
    assert_eq!(traced.values("attribute"), ["expires_at"]);
    assert!(traced.values("leader").contains(&"\"node-1\"".to_owned()), "{:?}", traced.values("leader"));
    assert_eq!(traced.values("floor"), ["3"]);
    assert_eq!(traced.values("found"), ["2"]);
}

#[tokio::test(start_paused = true)]
async fn each_term_is_one_span_without_duplicate_events() {
    let (traced, _guard) = Traced::record();
    let scenario = Scenario::start().await;

    scenario.run_terms().await;

    let messages = traced.values("message");
    let _case = case!(messages);
    let times = |what: &str| messages.iter().filter(|message| message.as_str() == what).count();
    assert_eq!(traced.values("owner"), vec!["node-1"; 4], "one span per term");
    assert_eq!(times("elected"), 4);
    assert_eq!(times("leadership lost"), 1);
    assert_eq!(times("leadership ends"), 3);
    assert_eq!(times("lease released") + times("lease not released: it ends by expiry"), 4);
    assert_eq!(times("a callback failed"), 1);
    assert_in_range("reports of a lasting failure", times("the store still fails"), 2..);
    assert_eq!(times("the store fails; retrying"), 1, "the warning is logged at most once a minute");
}

/// `SECRET` marks the user's data in records. The injected errors lack it, as telemetry may quote DynamoDB's errors.
#[tokio::test(start_paused = true)]
async fn record_contents_never_appear_in_telemetry() {
    let recorder = recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let (traced, _guard) = Traced::record();
    let scenario = Scenario::start().await;
    scenario.run_terms_lock_and_job().await;

    // A candidate reads a malformed record, whose invalid lease duration and custom attribute contain `SECRET`.
    let mut damaged = raw(&scenario.locks.engine, "e").await.unwrap();
    damaged.remove("isReleased");
    damaged.insert("recordVersionNumber".into(), text("another"));
    damaged.insert("leaseDuration".into(), text("secret lease"));
    damaged.insert("note".into(), text("secret note"));
    restore(&scenario.locks.engine, damaged).await;
    let second = Elector::builder(&scenario.locks, "e").build().unwrap();
    assert_pending_for(5_000, "the campaign", second.campaign()).await;

    let recorded = traced.0.lock().unwrap();
    assert_contains(recorded["kind"].join(", "), "malformed_record");
    for (field, values) in recorded.iter() {
        let leak = values.iter().find(|value| value.contains(SECRET));
        assert!(leak.is_none(), "{field}: {leak:?}");
    }

    let scrape = Scrape::of(&recorder);
    let malformed = scrape.at(r#"leader_election_store_failures_total{kind="malformed_record",name="e"}"#);
    assert_in_range("reads of the malformed record", malformed, 1.0..);
    assert_lacks(&scrape.text, SECRET);
}
