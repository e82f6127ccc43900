//! The dashboard, the alerts and their document name only existing metrics, and the document names all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::{quoted, rows, sources};

fn text(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

fn alert_tests() -> String {
    ["alerts_test", "alerts_hour_test", "alerts_day_test"]
        .map(|file| text(&format!("observability/{file}.yml")))
        .concat()
}

/// A metric as `src/telemetry/catalog.rs` defines it.
struct Metric {
    kind: String,
    labels: BTreeSet<String>,
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !(c.is_alphanumeric() || c == '_')).filter(|word| !word.is_empty())
}

fn metrics() -> BTreeMap<String, Metric> {
    let code = text("src/telemetry/catalog.rs");
    let rows = code.split("\ncatalog! {\n").nth(1).unwrap().split("\n}\n").next().unwrap().lines();
    let metrics: BTreeMap<_, _> = rows
        .map(|row| {
            let (head, rest) = row.split_once('[').unwrap();
            let (labels, _) = rest.split_once(']').unwrap();
            let kind = words(head).nth(1).unwrap().to_lowercase();
            // The part after `=` lists the label's values.
            let labels = labels.split(';').filter_map(|label| words(label).next());
            // Each job belongs to an election.
            let election = labels.clone().any(|label| label == "job_name").then_some("name");
            let labels = labels.chain(election).map(str::to_owned).collect();
            (head.split('"').nth(1).unwrap().to_owned(), Metric { kind, labels })
        })
        .collect();
    assert!(metrics.len() >= 35, "{} metrics: does the check still find them?", metrics.len());
    metrics
}

/// Checks each metric in `text`, with the labels that select and group it. Returns how many metrics it found.
fn check_metrics(place: &str, text: &str, metrics: &BTreeMap<String, Metric>, queries_only: bool) -> usize {
    let sources: String = sources().into_iter().map(|(_, code)| code).collect();
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let (mut at, mut named, mut grouped) = (0, 0, Vec::new());
    while let Some(start) = text[at..].find(is_word).map(|offset| at + offset) {
        let end = text[start..].find(|c| !is_word(c)).map_or(text.len(), |offset| start + offset);
        let (word, rest) = (&text[start..end], &text[end..]);
        at = end;
        if word == "by" && rest.starts_with(" (") {
            grouped = words(rest[2..].split(')').next().unwrap()).collect();
        }
        // The catalog does not know the labels of these series.
        if is_of_program(word) || word == "ALERTS" {
            grouped.clear();
        }
        if !is_of_library(word) {
            continue;
        }
        named += 1;
        let base = ["_bucket", "_sum", "_count"].iter().find_map(|end| word.strip_suffix(end));
        let name = base.filter(|base| metrics.contains_key(*base)).unwrap_or(word);
        let metric = metrics.get(name).unwrap_or_else(|| panic!("{place} names {word}, which does not exist"));
        let of_histogram = metric.kind == "histogram";
        assert!(of_histogram || name == word, "{place}: {word}, but {name} is no histogram");
        assert!(!queries_only || !of_histogram || name != word, "{place}: {word} is scraped in parts only");
        let selector = rest.strip_prefix('{').and_then(|rest| rest.split('}').next()).unwrap_or_default();
        let chosen = selector.split(", ").filter(|part| !part.starts_with("table"));
        let chosen = chosen.filter_map(|part| part.split_once('='));
        for (label, values) in chosen.clone() {
            let values = values.trim_matches(['=', '~', '"']);
            let known = |value: &str| sources.contains(&format!("\"{value}\""));
            let free = ["name", "job_name", "job", "namespace", "instance", "le"].contains(&label);
            assert!(free || values.split('|').all(known), "{place}: {word} never has {label} {values}");
        }
        for label in chosen.map(|(label, _)| label).chain(grouped.drain(..)) {
            let is_on_all = ["job", "namespace", "instance", "table"].contains(&label);
            let added = is_on_all || (label == "le" && word.ends_with("_bucket"));
            assert!(added || metric.labels.contains(label), "{place}: {word} has no label {label}");
        }
    }
    named
}

/// Collects all texts with this field name, at any depth.
fn collect(json: &serde_json::Value, name: &str, found: &mut Vec<String>) {
    match json {
        serde_json::Value::Object(fields) => {
            found.extend(fields.get(name).and_then(|value| value.as_str()).map(str::to_owned));
            fields.values().for_each(|value| collect(value, name, found));
        }
        serde_json::Value::Array(values) => values.iter().for_each(|value| collect(value, name, found)),
        _ => {}
    }
}

#[test]
fn dashboard_alerts_and_docs_use_existing_metrics() {
    let metrics = metrics();
    let (mut queries, json) = (Vec::new(), serde_json::from_str(&text("observability/dashboard.json")).unwrap());
    ["expr", "query"].iter().for_each(|name| collect(&json, name, &mut queries));
    let shown: usize = queries.iter().map(|query| check_metrics("the dashboard", query, &metrics, true)).sum();
    assert!(shown >= 52, "{shown} metrics in the dashboard: does the check still find them?");
    let unseen: Vec<_> =
        metrics.keys().filter(|name| !queries.iter().any(|query| query.contains(name.as_str()))).collect();
    assert!(unseen.is_empty(), "no panel shows {unseen:?}");
    assert!(check_metrics("alerts.yml", &text("observability/alerts.yml"), &metrics, true) >= 30);
    assert!(check_metrics("the tests of the alerts", &alert_tests(), &metrics, true) >= 30);
    for page in ["docs/observability.md", "docs/runbook.md"] {
        check_metrics(page, &text(page), &metrics, false);
    }
}

fn is_of_library(name: &str) -> bool {
    ["leader_election_", "dynamodb_locks_", "scheduled_job_"].iter().any(|start| name.starts_with(start))
}

fn is_of_program(name: &str) -> bool {
    name.starts_with("crontab_") || name.starts_with("sidecar_")
}

/// The command line has no catalog, so this collects the texts in its source that are such a name.
fn metrics_of_program(folder: &Path, found: &mut BTreeSet<String>) {
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            metrics_of_program(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(path).unwrap();
            let is_name = |text: &&str| is_of_program(text) && words(text).next() == Some(text);
            found.extend(code.split('"').filter(is_name).map(str::to_owned));
        }
    }
}

#[test]
fn observability_docs_list_every_metric() {
    let rows = rows("observability.md");
    let listed = rows.iter().filter(|row| row.len() == 4 && row[0].starts_with('`')).map(|row| {
        let labels: BTreeSet<String> = quoted(&row[2]).into_iter().map(str::to_owned).collect();
        (quoted(&row[0])[0].to_owned(), (row[1].clone(), labels))
    });
    let (of_program, listed): (BTreeMap<_, _>, BTreeMap<_, _>) = listed.partition(|(name, _)| is_of_program(name));
    let mut defined = BTreeSet::new();
    metrics_of_program(&Path::new(env!("CARGO_MANIFEST_DIR")).join("cli/src"), &mut defined);
    assert!(defined.len() >= 6, "{defined:?}: does the check still find them?");
    assert_eq!(of_program.into_keys().collect::<BTreeSet<_>>(), defined);
    let known = metrics().into_iter().map(|(name, metric)| (name, (metric.kind, metric.labels)));
    assert_eq!(listed, known.collect::<BTreeMap<_, _>>());
}

/// For each alert there is a section that explains what to do.
#[test]
fn every_alert_has_runbook_section_and_test() {
    let (alerts, tests) = (text("observability/alerts.yml"), alert_tests());
    let document = text("docs/runbook.md");
    let runbook = document.split("\n## Alerts\n").nth(1).unwrap();
    let mut names = Vec::new();
    for alert in alerts.split("- alert: ").skip(1) {
        let name = alert.lines().next().unwrap();
        for part in ["expr: ", "severity: ", "summary: "] {
            assert!(alert.contains(part), "{name} has no {part}");
        }
        let link = format!("runbook_url: docs/runbook.md#{}\n", name.to_lowercase());
        assert!(alert.contains(&link), "{name} does not link to its section");
        let section = runbook.split("\n### ").find(|section| section.lines().next() == Some(name));
        assert!(section.is_some(), "{name} has no section");
        let fires = format!("alertname: {name}\n        exp_alerts:");
        assert!(tests.contains(&fires), "no test in which {name} fires");
        assert!(tests.contains(&format!("alertname: {name}}}")), "no test in which {name} is silent");
        names.push(name);
    }
    let sections = runbook.split("\n### ").skip(1).map(|section| section.lines().next().unwrap());
    let orphans: Vec<_> = sections.filter(|section| !names.contains(section)).collect();
    assert!(orphans.is_empty(), "sections of alerts that do not exist: {orphans:?}");
}

/// An alert or a recording rule.
struct Rule {
    name: String,
    expression: String,
}

fn rules() -> Vec<Rule> {
    let file = text("observability/alerts.yml");
    let rule = |text: &str| {
        let name = text.lines().next().unwrap().split_once(": ").unwrap().1.to_owned();
        let mut lines = text.split_once("expr: ").unwrap().1.lines();
        let first_line = lines.next().filter(|line| *line != "|-");
        let further_lines = lines.map_while(|line| line.strip_prefix("          "));
        let lines: Vec<&str> = first_line.into_iter().chain(further_lines).collect();
        Rule { name, expression: lines.join("\n") }
    };
    let rules: Vec<Rule> = file.split("\n      - ").skip(1).map(rule).collect();
    assert!(rules.len() >= 50, "{} rules: does the check still find them?", rules.len());
    rules
}

#[test]
fn rules_are_short_and_read_no_alerts() {
    for Rule { name, expression } in rules() {
        assert!((1..=500).contains(&expression.len()), "{name} has {} characters", expression.len());
        assert!(!expression.contains("ALERTS"), "{name}: {expression}");
    }
}

/// So an alert sees the values of its own evaluation, and users can cut the file short.
#[test]
fn recording_rules_are_used_and_precede_their_uses() {
    let (mut recorded, mut used) = (BTreeSet::new(), BTreeSet::new());
    for Rule { name, expression } in rules() {
        let series = expression.split(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':'));
        for series in series.filter(|series| series.starts_with("dynamo_elector:")) {
            assert!(recorded.contains(series), "{name} reads {series}, which no earlier rule records");
            used.insert(series.to_owned());
        }
        if name.contains(':') {
            recorded.insert(name);
        }
    }
    assert_eq!(recorded, used);
}

#[test]
fn rules_select_only_our_series_and_keep_elections_apart() {
    for Rule { name, expression } in rules() {
        let metrics = words(&expression).filter(|word| is_of_library(word)).count();
        assert_eq!(expression.matches(r#"{table!="""#).count(), metrics, "{name}: {expression}");

        let has_table = !words(&expression).any(is_of_program);
        let labels = if has_table { "namespace, table, " } else { "namespace, " };
        let clauses = [" by (", " on ("].into_iter().flat_map(|keyword| expression.split(keyword).skip(1));
        for clause in clauses.filter(|clause| !clause.starts_with(')')) {
            assert!(clause.starts_with(labels), "{name} does not separate by {labels}in ({clause}");
        }
    }
}

#[test]
fn manual_names_the_alerts_above_the_marked_line() {
    let file = text("observability/alerts.yml");
    let (essential, _) = file.split_once("# ---- ").unwrap();
    let kept: Vec<&str> = essential.split("- alert: ").skip(1).map(|alert| alert.lines().next().unwrap()).collect();

    let manual = text("docs/observability.md");
    let advice = manual.split_once("If you want only").unwrap().1.split("\n\n").next().unwrap();
    assert_eq!(quoted(advice), kept);
}
