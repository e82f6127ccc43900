//! Metrics of other services that share a Prometheus with the service under test, and use the same election name.

use serde_json::{Value, json};

use crate::recording::{LEADS, NEXT_RUN, Recording, is_counter, metric_of};
use crate::site::NAME;
use crate::stories::{MINUTE, OPERATOR_PAUSED, SHARDS_OWNED};

/// The namespace and the table of the service under test.
pub(crate) const NAMESPACE: &str = "production";
pub(crate) const TABLE: &str = "locks";
/// The table of a staging system whose election is paused. That system is in [`NAMESPACE`] too.
pub(crate) const PAUSED_TABLE: &str = "staging-locks";

/// Adds the labels of a scrape target to a series from `/metrics`, as Prometheus does.
pub(crate) fn with_target(series: &str, namespace: &str, instance: &str) -> String {
    series.replacen('{', &format!(r#"{{namespace="{namespace}",instance="{instance}","#), 1)
}

/// Returns promtool's input series for three neighbours: a healthy staging system, a paused staging system, and an
/// unrelated controller. In promtool's notation, `AxN` repeats the value A, and `A+BxN` adds B in each of N steps.
pub(crate) fn neighbours(recording: &Recording, interval: u32) -> Vec<Value> {
    let steps = recording.now() / interval;
    let mut input = vec![foreign_controller(interval, steps)];

    // The staging systems' series start from the first recorded scrape, when the service under test was still healthy.
    for owner in recording.owners() {
        let scrape = recording.sample(owner, 0).unwrap_or_default();
        for (series, value) in scrape.iter().filter(|(series, _)| !is_counter(series)) {
            let healthy_values = match metric_of(series) {
                NEXT_RUN => format!("{value}+{interval}x{steps}"),
                _ => format!("{value}x{steps}"),
            };
            input.push(json!({ "series": with_target(series, "staging", owner), "values": healthy_values }));

            let paused_value = match metric_of(series) {
                LEADS | SHARDS_OWNED => 0.0,
                OPERATOR_PAUSED => 1.0,
                _ => *value,
            };
            let series = series.replace(&format!(r#"table="{TABLE}""#), &format!(r#"table="{PAUSED_TABLE}""#));
            let series = with_target(&series, NAMESPACE, owner);
            input.push(json!({ "series": series, "values": format!("{paused_value}x{steps}") }));
        }
    }
    input
}

/// Returns the series of an unrelated Kubernetes controller that also exports the gauge [`LEADS`]. The controller
/// alternates between leading for three minutes and being absent for seven.
fn foreign_controller(interval: u32, steps: u32) -> Value {
    let leads_at = |time: u32| time % (10 * MINUTE) < 3 * MINUTE;
    let values: Vec<&str> = (0..steps).map(|step| if leads_at(step * interval) { "1" } else { "stale" }).collect();
    let series = with_target(&format!(r#"{LEADS}{{name="{NAME}"}}"#), NAMESPACE, "controller");
    json!({ "series": series, "values": values.join(" ") })
}
