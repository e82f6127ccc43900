//! Replays a recording to the alarms of `packaging/cloudformation.yaml`, as CloudWatch's manual describes them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

use crate::filter_pattern::matches;
use crate::recording::{Recording, Scrape, is_counter, metric_of};
use crate::site::NAME;
use crate::stories::MINUTE;

/// The alarms that fire at any time in these seconds, by the ends of their names.
pub(crate) fn alarms(recording: &Recording, story: &Range<u32>) -> BTreeSet<String> {
    let stack = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/cloudformation.yaml"));
    let stack = YamlLoader::load_from_str(&stack.unwrap().replace("${Election}", NAME)).unwrap();
    let of_type = |name: &'static str| {
        let resources = stack[0]["Resources"].as_hash().unwrap().values();
        resources.filter(move |it| it["Type"].as_str() == Some(name)).map(|it| &it["Properties"])
    };
    let log = log(recording, story.end);

    let mut fired = BTreeSet::new();
    for alarm in of_type("AWS::CloudWatch::Alarm") {
        let feeds_it = |filter: &&Yaml| filter["MetricTransformations"][0]["MetricName"] == alarm["MetricName"];
        let pattern = of_type("AWS::Logs::MetricFilter").find(feeds_it).unwrap()["FilterPattern"].as_str().unwrap();
        let pattern = pattern.trim_matches(['{', '}', ' ']);
        let counted: Vec<u32> = log.iter().filter(|(_, line)| matches(pattern, line)).map(|(time, _)| *time).collect();
        if fires(alarm, &counted, story) {
            fired.insert(alarm["AlarmName"].as_str().unwrap().split_once(&format!("{NAME}-")).unwrap().1.to_owned());
        }
    }
    fired
}

/// Whether an alarm fires whose filter has counted lines at these times.
fn fires(alarm: &Yaml, counted: &[u32], story: &Range<u32>) -> bool {
    let number = |name: &str| u32::try_from(alarm[name].as_i64().unwrap()).unwrap();
    let breaches_with_lines = match (alarm["ComparisonOperator"].as_str().unwrap(), number("Threshold")) {
        ("GreaterThanThreshold", 0) => true,
        ("LessThanThreshold", 1) => false,
        other => panic!("unknown comparison: {other:?}"),
    };
    let missing_data = if breaches_with_lines { "notBreaching" } else { "breaching" };
    assert_eq!(alarm["TreatMissingData"].as_str(), Some(missing_data));

    let period = number("Period");
    let breaches =
        |start: u32| counted.iter().any(|time| (start..start + period).contains(time)) == breaches_with_lines;
    let periods: Vec<bool> = (story.start..story.end - period).step_by(period as usize).map(breaches).collect();
    periods.windows(number("EvaluationPeriods") as usize).any(|periods| !periods.contains(&false))
}

/// The lines of `--metrics emf`, with their times. A process prints its metrics after each full minute of its life.
fn log(recording: &Recording, end: u32) -> Vec<(u32, Value)> {
    let mut log = Vec::new();
    for owner in recording.owners() {
        let mut age = 0;
        let mut printed = Scrape::new();
        for time in 0..end {
            if !recording.has_process(owner, time) {
                age = 0;
                printed.clear();
                continue;
            }

            age += 1;
            if age % MINUTE == 0 {
                let scrape = recording.samples(owner, std::iter::once(time)).remove(0).unwrap();
                log.extend(lines(&scrape, &printed).map(|line| (time, line)));
                printed = scrape;
            }
        }
    }
    log
}

/// One line for each set of labels, with its gauges and the increases of its counters.
fn lines(scrape: &Scrape, printed: &Scrape) -> impl Iterator<Item = Value> + use<> {
    let mut lines: BTreeMap<String, Value> = BTreeMap::new();
    for (series, value) in scrape {
        let labels = series[metric_of(series).len()..].trim_matches(['{', '}']);
        let fields = labels.split(',').filter_map(|label| label.split_once('='));
        let new_line = || fields.map(|(name, value)| (name, value.trim_matches('"'))).collect();
        let before = printed.get(series).filter(|before| is_counter(series) && *before <= value).unwrap_or(&0.0);
        lines.entry(labels.to_owned()).or_insert_with(new_line)[metric_of(series)] = json!(value - before);
    }
    lines.into_values()
}
