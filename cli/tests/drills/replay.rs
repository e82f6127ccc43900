//! Evaluates `observability/alerts.yml` and the dashboard's queries on recorded metrics, with `promtool test rules`.
//!
//! All times are seconds since the start of the recording.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use dynamo_elector_rig::cli::finish;
use serde_json::{Value, json};

use crate::neighbours::{NAMESPACE, PAUSED_TABLE, TABLE, neighbours, with_target};
use crate::operator::code_spans;
use crate::prometheus::RULES;
use crate::recording::{Recording, Scrape, is_counter, metric_of};
use crate::site::NAME;
use crate::stories::MINUTE;

const EVALUATION_INTERVAL: u32 = 15;
/// How soon after its start an incident must page.
const PAGE_WITHIN: u32 = 5 * MINUTE;
/// Checks stop this many seconds before the end of each phase (healthy, incident, recovered), because a scrape may
/// already show the next phase.
const SCRAPE_MARGIN: u32 = 30;

/// When Prometheus scrapes a recording: first at `offset`, and then once per `interval`.
#[derive(Clone, Copy)]
struct Scraping {
    interval: u32,
    offset: u32,
}

const FREQUENT_SCRAPES: Scraping = Scraping { interval: 15, offset: 0 };
const RARE_SCRAPES: Scraping = Scraping { interval: 30, offset: 7 };

/// The query for the alerts that page an operator.
const PAGES: &str = r#"ALERTS{alertstate="firing", severity="critical"}"#;

/// The path of promtool 3. The `promtool` in `PATH` belongs to the system's Prometheus.
static PROMTOOL_3: LazyLock<String> = LazyLock::new(|| {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/observability"));
    script.arg("--install");
    finish(script).ok().stdout.trim().to_owned()
});

/// The path of a copy of the rules that adds a label to each recorded series and each alert, as some rule evaluators
/// ("rulers") do.
static LABELLED_RULES: LazyLock<PathBuf> = LazyLock::new(|| {
    let rules = std::fs::read_to_string(RULES).unwrap();
    let labelled = rules.replace("\n    rules:\n", "\n    labels: {ruler: one}\n    rules:\n");
    assert_ne!(labelled, rules);

    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("labelled-alerts.yml");
    std::fs::write(&path, labelled).unwrap();
    path
});

/// A query that returns one series per red tile of the dashboard. It omits the tile that only shows paging alerts.
static RED_TILES: LazyLock<String> = LazyLock::new(|| {
    let mut script = Command::new("python3");
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/prometheus/tiles.py"));
    finish(script).ok().stdout.trim().to_owned()
});

/// What the alerts must do during a test scenario.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Verdict {
    /// `alert` pages with `summary` within [`PAGE_WITHIN`], and keeps firing until the scenario ends. Other alerts may
    /// page earlier, but from then on at least one paging alert must be firing at all times.
    Pages { alert: &'static str, summary: &'static str },
    /// Nothing pages, and this alert fires at the end of the scenario.
    Warns(&'static str),
    /// No alert fires.
    Quiet,
    /// Nothing pages. Warnings are not checked, because they depend on how the user has adjusted the alert rules.
    NoPage,
}

/// The alerts that the manual recommends to users who want only a few.
pub(crate) fn recommended_alerts() -> Vec<String> {
    let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/observability.md")).unwrap();
    let (_, from_advice) = manual.split_once("If you want only").unwrap();
    let advice = from_advice.split("\n\n").next().unwrap();
    code_spans(advice).map(str::to_owned).collect()
}

/// Checks that the alerts behave as `verdict` says. `story` is the time range of the test scenario within `recording`.
/// The rules are evaluated twice: on the recorded metrics alone, and as in a shared Prometheus, which also scrapes
/// other services ([`neighbours`]) and adds a label to the result of each rule.
pub(crate) fn assert_verdict(row: &str, recording: &Recording, story: &Range<u32>, verdict: Verdict) {
    let end = recording.now();
    let mut queries = alert_checks(story, end, verdict);
    queries.extend(neighbour_checks(end));
    queries.extend(tile_checks(story, end, verdict));
    let mut pages = expected_pages(story, verdict);
    let test = |Scraping { interval, .. }, input: Vec<Value>, pages: &[Value]| {
        json!({
            "name": format!("{verdict:?} in {story:?} s, scraped every {interval} s"),
            "interval": format!("{interval}s"),
            "input_series": input,
            "promql_expr_test": queries,
            "alert_rule_test": pages,
        })
    };

    // Whether a crash loop pages depends on when Prometheus scrapes, so such a scenario is tested with both scrape
    // intervals. For other scenarios, the longer interval suffices.
    let mut tests_alone = Vec::new();
    let has_exits = story.clone().any(|time| !recording.has_process("web-1", time));
    if has_exits && matches!(verdict, Verdict::Pages { .. }) {
        tests_alone.push(test(FREQUENT_SCRAPES, input_series(recording, FREQUENT_SCRAPES), &pages));
    }
    tests_alone.push(test(RARE_SCRAPES, input_series(recording, RARE_SCRAPES), &pages));
    let file_alone = write_tests(&format!("incident-{row}"), Path::new(RULES), &tests_alone);

    let mut shared_input = input_series(recording, RARE_SCRAPES);
    shared_input.extend(neighbours(recording, RARE_SCRAPES.interval));
    for page in &mut pages {
        page["exp_alerts"][0]["exp_labels"]["ruler"] = json!("one");
    }
    let shared_test = test(RARE_SCRAPES, shared_input, &pages);
    let shared_file = write_tests(&format!("shared-incident-{row}"), &LABELLED_RULES, &[shared_test]);

    assert_passes("promtool", &file_alone);
    assert_passes(&PROMTOOL_3, &shared_file);
}

/// Writes a file for promtool. The file outlives the test, so that changed rules can be tried without recording again.
fn write_tests(name: &str, rules: &Path, tests: &[Value]) -> PathBuf {
    let file =
        json!({ "rule_files": [rules], "evaluation_interval": format!("{EVALUATION_INTERVAL}s"), "tests": tests });
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.json"));
    std::fs::write(&path, format!("{file:#}")).unwrap();
    path
}

#[track_caller]
fn assert_passes(promtool: &str, tests: &Path) {
    let mut command = Command::new(promtool);
    command.args(["test", "rules"]).arg(tests);
    let done = finish(command);
    assert_eq!(done.code, 0, "{promtool} test rules {}:\n{}{}", tests.display(), done.stdout, done.stderr);
}

/// A check that the query has no result at this time.
fn empty_at(time: u32, query: &str) -> Value {
    json!({ "eval_time": format!("{time}s"), "expr": query })
}

/// A check that the query has no result at any evaluation in these seconds.
fn empty_during(seconds: Range<u32>, query: &str) -> Value {
    let length = seconds.end - seconds.start;
    empty_at(seconds.end, &format!("count_over_time(({query})[{length}s:{EVALUATION_INTERVAL}s])"))
}

/// A query for the names of these alerts, if they have fired at any time so far.
fn ever(alerts: &str) -> String {
    format!("count by (alertname) (count_over_time({alerts}[1d]))")
}

/// A query that has a result unless the alert fires for the incident's table.
fn not_firing(alert: &str) -> String {
    format!(r#"absent(ALERTS{{alertstate="firing", alertname="{alert}", table="{TABLE}"}})"#)
}

/// Checks that the alerts fire as `verdict` says. Paging alerts must also have resolved by the `end` of the recording.
fn alert_checks(story: &Range<u32>, end: u32, verdict: Verdict) -> Vec<Value> {
    let any_alert = format!(r#"ALERTS{{alertstate="firing", table!="{PAUSED_TABLE}"}}"#);
    let last_moment = story.end - SCRAPE_MARGIN;

    match verdict {
        Verdict::Quiet => vec![empty_at(last_moment, &ever(&any_alert))],
        Verdict::NoPage => vec![empty_at(last_moment, &ever(PAGES))],
        Verdict::Warns(alert) => vec![empty_at(last_moment, &ever(PAGES)), empty_at(last_moment, &not_firing(alert))],
        Verdict::Pages { alert, .. } => {
            let no_alert_before = empty_at(story.start - SCRAPE_MARGIN, &ever(&any_alert));
            let no_page_afterwards = empty_at(end - SCRAPE_MARGIN, PAGES);
            let mut checks = vec![no_alert_before, no_page_afterwards];

            let gap_in_pages = format!("{} unless on () {PAGES}", ever(PAGES));
            for time in (story.start..last_moment).step_by(EVALUATION_INTERVAL as usize) {
                if time < story.start + PAGE_WITHIN {
                    checks.push(empty_at(time, &gap_in_pages));
                } else {
                    checks.push(empty_at(time, &not_firing(alert)));
                }
            }
            checks
        }
    }
}

/// For [`Verdict::Pages`], the alert that must be firing after [`PAGE_WITHIN`], with all its labels and annotations.
fn expected_pages(story: &Range<u32>, verdict: Verdict) -> Vec<Value> {
    let Verdict::Pages { alert, summary } = verdict else { return Vec::new() };

    let mut labels = json!({ "severity": "critical", "namespace": NAMESPACE, "table": TABLE, "name": NAME });
    if alert.starts_with("ScheduledJob") {
        labels["job_name"] = json!("invoices");
    }
    let annotations = json!({ "summary": summary, "runbook_url": format!("docs/runbook.md#{}", alert.to_lowercase()) });
    vec![json!({
        "eval_time": format!("{}s", story.start + PAGE_WITHIN),
        "alertname": alert,
        "exp_alerts": [{ "exp_labels": labels, "exp_annotations": annotations }],
    })]
}

/// Checks that no alert fires for the other services in a shared Prometheus. `LeaderElectionPausedForLong` is allowed,
/// because one of those services is paused on purpose.
fn neighbour_checks(end: u32) -> [Value; 2] {
    let in_other_namespaces = format!(r#"ALERTS{{alertstate="firing", namespace!="{NAMESPACE}"}}"#);
    let of_other_tables =
        format!(r#"ALERTS{{alertstate="firing", table!="{TABLE}", alertname!="LeaderElectionPausedForLong"}}"#);
    [in_other_namespaces, of_other_tables].map(|alerts| empty_at(end - SCRAPE_MARGIN, &ever(&alerts)))
}

/// Checks that some dashboard tile is red while a paging alert fires. No tile may be red before or after a scenario
/// that pages, or at any time in a scenario that does not page.
fn tile_checks(story: &Range<u32>, end: u32, verdict: Verdict) -> Vec<Value> {
    let red_tiles = RED_TILES.as_str();
    let last_moment = story.end - SCRAPE_MARGIN;

    match verdict {
        Verdict::Pages { .. } => vec![
            empty_during(0..story.start - SCRAPE_MARGIN, red_tiles),
            empty_during(story.start..last_moment, &format!("{PAGES} unless on () ({red_tiles})")),
            empty_at(end - SCRAPE_MARGIN, red_tiles),
        ],
        Verdict::Warns(_) | Verdict::Quiet | Verdict::NoPage => vec![empty_during(0..last_moment, red_tiles)],
    }
}

/// Returns the recorded series that the alert rules use, sampled as Prometheus would have scraped them.
fn input_series(recording: &Recording, scraping: Scraping) -> Vec<Value> {
    let rules = std::fs::read_to_string(RULES).unwrap();
    let mut input = Vec::new();
    for owner in recording.owners() {
        let scrape_times = (scraping.offset..recording.now()).step_by(scraping.interval as usize);
        let samples = recording.samples(owner, scrape_times);
        let all_series: BTreeSet<&String> = samples.iter().flatten().flat_map(Scrape::keys).collect();

        for series in all_series {
            if !rules.contains(metric_of(series)) || is_idle_counter(series, &samples) {
                continue;
            }

            let value_in = |sample: &Option<Scrape>| match sample.as_ref().and_then(|scrape| scrape.get(series)) {
                Some(value) => value.to_string(),
                None => "stale".to_owned(),
            };
            let values: Vec<String> = samples.iter().map(value_in).collect();
            input.push(json!({ "series": with_target(series, NAMESPACE, owner), "values": values.join(" ") }));
        }
    }
    input
}

/// Whether a series counts something that never happens. Most counters are idle, and they slow promtool down.
fn is_idle_counter(series: &str, samples: &[Option<Scrape>]) -> bool {
    let metric = metric_of(series);
    // The counter of dropped events is needed even if it stays 0, because an alert rule checks that it exists.
    if !is_counter(series) || metric == "leader_election_events_dropped_total" {
        return false;
    }

    // A quantile also needs the empty buckets of its histogram, so a bucket is idle only if all buckets are.
    let prefix = if metric.ends_with("_bucket") { metric } else { series };
    let is_zero = |scrape: &Scrape| {
        let mut related = scrape.range(prefix.to_owned()..).take_while(|(other, _)| other.starts_with(prefix));
        related.all(|(_, value)| *value <= 0.0)
    };
    samples.iter().flatten().all(is_zero)
}
