//! The dashboard, the alerts and the manual name only existing metrics, and the manual names all metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::Value;

use crate::support::{
    after, assert_found_at_least, before, code_spans, files_below, library_sources, read, table_rows,
};

const ALERTS: &str = "observability/alerts.yml";
/// Every series has these labels, which Prometheus or the library adds.
const COMMON_LABELS: [&str; 4] = ["job", "namespace", "instance", "table"];
/// The values of these labels come from the user or from Prometheus, so the library's code does not contain them.
const LABELS_WITH_FREE_VALUES: [&str; 6] = ["name", "job_name", "job", "namespace", "instance", "le"];

/// The text of all files that test the alerts.
fn alert_tests() -> String {
    let files = ["alerts_test", "alerts_hour_test", "alerts_day_test"];
    files.map(|file| read(&format!("observability/{file}.yml"))).concat()
}

fn is_word_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character| !is_word_character(character)).filter(|word| !word.is_empty())
}

/// Returns the first word of a text and all that follows the word.
fn next_word(text: &str) -> Option<(&str, &str)> {
    let text = &text[text.find(is_word_character)?..];
    let end = text.find(|character| !is_word_character(character)).unwrap_or(text.len());
    Some(text.split_at(end))
}

fn is_library_metric(name: &str) -> bool {
    ["leader_election_", "dynamodb_locks_", "scheduled_job_"].iter().any(|prefix| name.starts_with(prefix))
}

fn is_command_line_metric(name: &str) -> bool {
    name.starts_with("crontab_") || name.starts_with("sidecar_")
}

#[derive(Debug, PartialEq, Eq)]
struct Metric {
    /// `counter`, `gauge` or `histogram`.
    kind: String,
    labels: BTreeSet<String>,
}

/// The metrics that `src/telemetry/catalog.rs` defines, by name.
fn library_metrics() -> BTreeMap<String, Metric> {
    let code = read("src/telemetry/catalog.rs");
    let mut metrics = BTreeMap::new();

    // A row begins like this: `CONSTANT: Kind "name" [label; label = values]`.
    for row in before(after(&code, "\ncatalog! {\n"), "\n}\n").lines() {
        let kind = words(row).nth(1).unwrap().to_lowercase();
        let name = before(after(row, "\""), "\"");
        let declarations = before(after(row, "["), "]").split(';');
        let mut labels: BTreeSet<String> =
            declarations.filter_map(|label| words(label).next()).map(str::to_owned).collect();
        // Each job belongs to an election, so the library adds the election's name as the label `name`.
        if labels.contains("job_name") {
            labels.insert("name".to_owned());
        }
        metrics.insert(name.to_owned(), Metric { kind, labels });
    }

    assert_found_at_least(35, "metrics of the library", metrics.len());
    metrics
}

/// The names of the command line's metrics. They are collected from the string literals in `cli/src`, because the
/// command line has no catalog of metrics.
fn command_line_metrics() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for path in files_below("cli/src") {
        if path.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(path).unwrap();
            let is_name = |text: &&str| is_command_line_metric(text) && text.chars().all(is_word_character);
            names.extend(code.split('"').filter(is_name).map(str::to_owned));
        }
    }

    assert_found_at_least(6, "metrics of the command line", names.len());
    names
}

/// The kind of text in which metrics are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TextKind {
    /// A query must name a histogram with one of the suffixes `_bucket`, `_sum` and `_count`.
    Queries,
    /// A page of the manual may also name a histogram without a suffix.
    Page,
}

/// Checks the library's metrics that a text names.
struct MetricChecker {
    metrics: BTreeMap<String, Metric>,
    /// All code of the library, which has each possible value of a label as a string literal.
    code: String,
}

impl MetricChecker {
    fn new() -> Self {
        Self { metrics: library_metrics(), code: library_sources().into_values().collect() }
    }

    /// Checks each series in `text`, with the labels that select and group it. `place` names the text in a failure.
    /// Returns the number of series.
    fn check(&self, place: &str, text: &str, kind: TextKind) -> usize {
        let mut series_count = 0;
        // The labels of the latest `by (…)`, which apply to the next series.
        let mut grouping_labels = Vec::new();
        let mut rest = text;

        while let Some((word, after_word)) = next_word(rest) {
            rest = after_word;
            if word == "by" && rest.starts_with(" (") {
                grouping_labels = words(before(rest, ")")).collect();
            } else if is_command_line_metric(word) || word == "ALERTS" {
                // These series are not the library's, so `self.metrics` has no labels to check them against.
                grouping_labels.clear();
            } else if is_library_metric(word) {
                let metric = self.metric_of_series(place, word, kind);
                let selector = rest.strip_prefix('{').map_or("", |rest| before(rest, "}"));
                self.check_selector(place, word, metric, selector);
                for label in grouping_labels.drain(..) {
                    assert_has_label(place, word, metric, label);
                }
                series_count += 1;
            }
        }
        series_count
    }

    fn metric_of_series(&self, place: &str, series: &str, kind: TextKind) -> &Metric {
        let without_suffix = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| series.strip_suffix(suffix));
        if let Some(metric) = without_suffix.and_then(|name| self.metrics.get(name)) {
            assert_eq!(metric.kind, "histogram", "{place} names {series}, which only a histogram has");
            return metric;
        }

        let metric = self.metrics.get(series).unwrap_or_else(|| panic!("{place} names {series}, which does not exist"));
        if kind == TextKind::Queries {
            assert_ne!(metric.kind, "histogram", "{place} queries {series} without a suffix");
        }
        metric
    }

    /// `selector` is the text between the braces that follow the series, such as `name="e", reason=~"a|b"`.
    fn check_selector(&self, place: &str, series: &str, metric: &Metric, selector: &str) {
        for matcher in selector.split(", ").filter(|matcher| !matcher.starts_with("table")) {
            let Some((label, values)) = matcher.split_once('=') else { continue };
            assert_has_label(place, series, metric, label);
            if LABELS_WITH_FREE_VALUES.contains(&label) {
                continue;
            }

            for value in values.trim_matches(['=', '~', '"']).split('|') {
                assert!(self.code.contains(&format!("\"{value}\"")), "{place}: {series} never has {label}={value}");
            }
        }
    }
}

#[track_caller]
fn assert_has_label(place: &str, series: &str, metric: &Metric, label: &str) {
    let is_bucket_bound = label == "le" && series.ends_with("_bucket");
    let has_label = metric.labels.contains(label) || COMMON_LABELS.contains(&label) || is_bucket_bound;
    assert!(has_label, "{place}: {series} has no label {label}");
}

/// The queries of a Grafana dashboard, which are the fields `expr` and `query` at any depth.
fn queries_in(json: &Value) -> Vec<&str> {
    match json {
        Value::Object(fields) => {
            let own = ["expr", "query"].into_iter().filter_map(|name| fields.get(name)?.as_str());
            own.chain(fields.values().flat_map(queries_in)).collect()
        }
        Value::Array(values) => values.iter().flat_map(queries_in).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn dashboard_alerts_and_docs_use_existing_metrics() {
    let checker = MetricChecker::new();

    let dashboard: Value = serde_json::from_str(&read("observability/dashboard.json")).unwrap();
    let queries = queries_in(&dashboard);
    let mut in_dashboard = 0;
    for query in &queries {
        in_dashboard += checker.check("the dashboard", query, TextKind::Queries);
    }
    assert_found_at_least(52, "series in the dashboard", in_dashboard);
    for name in checker.metrics.keys() {
        assert!(queries.iter().any(|query| query.contains(name)), "no panel shows {name}");
    }

    let in_alerts = checker.check(ALERTS, &read(ALERTS), TextKind::Queries);
    assert_found_at_least(30, "series in the alerts", in_alerts);
    let in_alert_tests = checker.check("the tests of the alerts", &alert_tests(), TextKind::Queries);
    assert_found_at_least(30, "series in the tests of the alerts", in_alert_tests);

    for page in ["docs/observability.md", "docs/runbook.md"] {
        checker.check(page, &read(page), TextKind::Page);
    }
}

#[test]
fn observability_docs_list_every_metric() {
    let mut listed_for_library = BTreeMap::new();
    let mut listed_for_command_line = BTreeSet::new();
    for row in table_rows("docs/observability.md") {
        let [name, kind, labels, _meaning] = row.as_slice() else { continue };
        if !name.starts_with('`') {
            continue;
        }

        let name = code_spans(name)[0].to_owned();
        if is_command_line_metric(&name) {
            listed_for_command_line.insert(name);
        } else {
            let labels = code_spans(labels).into_iter().map(str::to_owned).collect();
            listed_for_library.insert(name, Metric { kind: kind.clone(), labels });
        }
    }

    assert_eq!(listed_for_command_line, command_line_metrics());
    assert_eq!(listed_for_library, library_metrics());
}

fn first_line(text: &str) -> &str {
    before(text, "\n")
}

/// The text of each alert in a file of rules. The first line of such a text is the alert's name.
fn alerts_in(rules: &str) -> impl Iterator<Item = &str> {
    rules.split("- alert: ").skip(1)
}

#[test]
fn every_alert_has_runbook_section_and_test() {
    let rules = read(ALERTS);
    let tests = alert_tests();
    let runbook = read("docs/runbook.md");

    for alert in alerts_in(&rules) {
        let name = first_line(alert);
        for field in ["expr: ", "severity: ", "summary: "] {
            assert!(alert.contains(field), "{name} has no {field}");
        }
        let link = format!("runbook_url: docs/runbook.md#{}\n", name.to_lowercase());
        assert!(alert.contains(&link), "{name} does not link to its section");

        assert!(tests.contains(&format!("alertname: {name}\n        exp_alerts:")), "no test in which {name} fires");
        assert!(tests.contains(&format!("alertname: {name}}}")), "no test in which {name} is silent");
    }

    let names: BTreeSet<&str> = alerts_in(&rules).map(first_line).collect();
    let sections: BTreeSet<&str> = after(&runbook, "\n## Alerts\n").split("\n### ").skip(1).map(first_line).collect();
    assert_eq!(sections, names, "the runbook must have a section for each alert, and no other section");
}

/// An alert or a recording rule.
struct Rule {
    name: String,
    expression: String,
}

impl Rule {
    /// `text` begins with the line `alert: NAME` or `record: NAME`.
    fn parse(text: &str) -> Self {
        const EXPRESSION_INDENT: &str = "          ";
        let name = after(first_line(text), ": ").to_owned();

        // An expression of several lines begins on the line after `|-`.
        let mut lines = after(text, "expr: ").lines();
        let same_line = lines.next().filter(|line| *line != "|-");
        let indented_lines = lines.map_while(|line| line.strip_prefix(EXPRESSION_INDENT));
        let expression: Vec<&str> = same_line.into_iter().chain(indented_lines).collect();
        Self { name, expression: expression.join("\n") }
    }
}

fn rules() -> Vec<Rule> {
    let rules: Vec<Rule> = read(ALERTS).split("\n      - ").skip(1).map(Rule::parse).collect();
    assert_found_at_least(50, "rules", rules.len());
    rules
}

#[test]
fn rules_are_short_and_read_no_alerts() {
    for Rule { name, expression } in rules() {
        assert!((1..=500).contains(&expression.len()), "{name} has {} characters", expression.len());
        assert!(!expression.contains("ALERTS"), "{name}: {expression}");
    }
}

/// A recording rule must precede the rules that read it, so that an alert sees values from the same evaluation, and so
/// that users can delete the end of the file without breaking the remaining rules.
#[test]
fn recording_rules_are_used_and_precede_their_uses() {
    let mut recorded = BTreeSet::new();
    let mut used = BTreeSet::new();

    for Rule { name, expression } in rules() {
        let names = expression.split(|character| !is_word_character(character) && character != ':');
        for series in names.filter(|series| series.starts_with("dynamo_elector:")) {
            assert!(recorded.contains(series), "{name} reads {series}, which no earlier rule records");
            used.insert(series.to_owned());
        }

        let is_recording_rule = name.contains(':');
        if is_recording_rule {
            recorded.insert(name);
        }
    }
    assert_eq!(recorded, used);
}

#[test]
fn rules_select_only_our_series_and_keep_elections_apart() {
    for Rule { name, expression } in rules() {
        // Each selector must require the label `table`, because other programs export metrics with the same names but
        // without that label.
        let series_count = words(&expression).filter(|word| is_library_metric(word)).count();
        assert_eq!(expression.matches(r#"{table!="""#).count(), series_count, "{name}: {expression}");

        let has_table_label = !words(&expression).any(is_command_line_metric);
        let first_labels = if has_table_label { "namespace, table, " } else { "namespace, " };
        for keyword in [" by (", " on ("] {
            for clause in expression.split(keyword).skip(1) {
                let labels = before(clause, ")");
                if !labels.is_empty() {
                    assert!(
                        labels.starts_with(first_labels),
                        "{name}:{keyword}{labels}) must begin with {first_labels:?}"
                    );
                }
            }
        }
    }
}

/// The manual tells users who want few alerts to keep only the part of the file above a marked line.
#[test]
fn manual_names_the_alerts_above_the_marked_line() {
    let rules = read(ALERTS);
    let (above_marked_line, _) = rules.split_once("# ---- ").unwrap();
    let essential_alerts: Vec<&str> = alerts_in(above_marked_line).map(first_line).collect();

    let manual = read("docs/observability.md");
    let advice = before(after(&manual, "If you want only"), "\n\n");

    assert_eq!(code_spans(advice), essential_alerts);
}
