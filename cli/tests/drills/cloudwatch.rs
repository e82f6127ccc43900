//! Evaluates the alarms of `packaging/cloudformation.yaml` on recorded metrics, by the rules in CloudWatch's manual.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

use crate::filter_pattern::matches;
use crate::recording::{Recording, Scrape, is_counter, metric_of};
use crate::site::NAME;
use crate::stories::MINUTE;

const TEMPLATE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/cloudformation.yaml");

/// A line that `--metrics emf` prints.
struct LogLine {
    /// When the line was printed, in simulated seconds since the start of the [`Recording`].
    time: u32,
    fields: Value,
}

/// Returns the alarms that fire within `story`, a range of seconds in `recording`. Each alarm's name is shortened to
/// the suffix that follows the election's name, such as `no-leader`.
pub(crate) fn fired_alarms(recording: &Recording, story: &Range<u32>) -> BTreeSet<String> {
    let template = std::fs::read_to_string(TEMPLATE).unwrap().replace("${Election}", NAME);
    let stack = YamlLoader::load_from_str(&template).unwrap().remove(0);
    let filters = properties_of(&stack, "AWS::Logs::MetricFilter");
    let log = emf_log(recording, story.end);

    let mut fired = BTreeSet::new();
    for alarm in properties_of(&stack, "AWS::CloudWatch::Alarm") {
        let filter =
            filters.iter().find(|filter| filter["MetricTransformations"][0]["MetricName"] == alarm["MetricName"]);
        let pattern = filter.unwrap()["FilterPattern"].as_str().unwrap().trim_matches(['{', '}', ' ']);
        let matching_lines = log.iter().filter(|line| matches(pattern, &line.fields));
        let match_times: Vec<u32> = matching_lines.map(|line| line.time).collect();

        if fires(alarm, &match_times, story) {
            let (_, short_name) = alarm["AlarmName"].as_str().unwrap().split_once(&format!("{NAME}-")).unwrap();
            fired.insert(short_name.to_owned());
        }
    }
    fired
}

/// The properties of each resource of this type.
fn properties_of<'a>(stack: &'a Yaml, resource_type: &str) -> Vec<&'a Yaml> {
    let resources = stack["Resources"].as_hash().unwrap().values();
    let of_type = resources.filter(|resource| resource["Type"].as_str() == Some(resource_type));
    of_type.map(|resource| &resource["Properties"]).collect()
}

/// Whether `alarm` fires within the time range `story`, if its metric filter has matched log lines at `match_times`.
fn fires(alarm: &Yaml, match_times: &[u32], story: &Range<u32>) -> bool {
    let number = |name: &str| u32::try_from(alarm[name].as_i64().unwrap()).unwrap();
    let matches_are_bad = match (alarm["ComparisonOperator"].as_str().unwrap(), number("Threshold")) {
        ("GreaterThanThreshold", 0) => true,
        ("LessThanThreshold", 1) => false,
        other => panic!("unknown comparison: {other:?}"),
    };
    // A period without a match has no data, and the alarm must treat that period like a count of 0.
    let missing_data = if matches_are_bad { "notBreaching" } else { "breaching" };
    assert_eq!(alarm["TreatMissingData"].as_str(), Some(missing_data));

    let period = number("Period");
    let mut breaches = Vec::new();
    for start in (story.start..story.end - period).step_by(period as usize) {
        let has_match = match_times.iter().any(|time| (start..start + period).contains(time));
        breaches.push(has_match == matches_are_bad);
    }
    breaches.windows(number("EvaluationPeriods") as usize).any(|window| window.iter().all(|is_breach| *is_breach))
}

/// Returns the EMF lines that all replicas log until `end`. A process logs its metrics after each full minute of
/// uptime.
fn emf_log(recording: &Recording, end: u32) -> Vec<LogLine> {
    let mut log = Vec::new();
    for owner in recording.owners() {
        let mut age = 0;
        let mut previous = Scrape::new();
        for time in 0..end {
            if !recording.has_process(owner, time) {
                age = 0;
                previous.clear();
                continue;
            }

            age += 1;
            if age % MINUTE == 0 {
                let scrape = recording.sample(owner, time).unwrap();
                log.extend(emf_lines(&scrape, &previous).into_iter().map(|fields| LogLine { time, fields }));
                previous = scrape;
            }
        }
    }
    log
}

/// Converts a scrape to one EMF line per label set. A line has the value of each gauge, and the increase of each
/// counter since the `previous` scrape.
fn emf_lines(scrape: &Scrape, previous: &Scrape) -> Vec<Value> {
    let mut lines_by_labels: BTreeMap<&str, Value> = BTreeMap::new();
    for (series, value) in scrape {
        let metric = metric_of(series);
        let labels = series[metric.len()..].trim_matches(['{', '}']);
        let line = lines_by_labels.entry(labels).or_insert_with(|| labels_as_fields(labels));

        // A counter that has fallen belongs to a new process, so its whole value is the increase.
        line[metric] = match previous.get(series) {
            Some(before) if is_counter(series) && before <= value => json!(value - before),
            _ => json!(value),
        };
    }
    lines_by_labels.into_values().collect()
}

/// Turns `a="1",b="2"` into a JSON object.
fn labels_as_fields(labels: &str) -> Value {
    let pairs = labels.split(',').filter_map(|label| label.split_once('='));
    pairs.map(|(name, value)| (name, value.trim_matches('"'))).collect()
}
