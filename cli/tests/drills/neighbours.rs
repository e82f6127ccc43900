//! What else a shared Prometheus scrapes during an incident. It all has the names of the incident's service.

use serde_json::{Value, json};

use crate::recording::{LEADS, NEXT_RUN, Recording, is_counter, metric_of};
use crate::site::NAME;
use crate::stories::{MINUTE, OPERATOR_PAUSED, OWNED};

/// The namespace and the table of the incident's service.
pub(crate) const NAMESPACE: &str = "production";
pub(crate) const TABLE: &str = "locks";
/// The table of the paused neighbour, which has the incident's namespace.
pub(crate) const PAUSED_TABLE: &str = "staging-locks";

/// A series of `/metrics` with the labels of its target.
pub(crate) fn with_target(series: &str, namespace: &str, instance: &str) -> String {
    series.replacen('{', &format!(r#"{{namespace="{namespace}",instance="{instance}","#), 1)
}

/// A healthy staging system, a paused one, and a foreign controller, as input series of promtool.
pub(crate) fn neighbours(recording: &Recording, interval: u32) -> Vec<Value> {
    let steps = recording.now() / interval;
    let mut input = vec![foreign_controller(interval, steps)];

    // The staging systems are copies of the service as it was before its story.
    for owner in recording.owners() {
        let scrape = recording.samples(owner, std::iter::once(0)).remove(0).unwrap_or_default();
        for (series, value) in scrape.iter().filter(|(series, _)| !is_counter(series)) {
            let healthy = match metric_of(series) {
                NEXT_RUN => format!("{value}+{interval}x{steps}"),
                _ => format!("{value}x{steps}"),
            };
            input.push(json!({ "series": with_target(series, "staging", owner), "values": healthy }));

            let paused = match metric_of(series) {
                LEADS | OWNED => 0.0,
                OPERATOR_PAUSED => 1.0,
                _ => *value,
            };
            let series = series.replace(&format!(r#"table="{TABLE}""#), &format!(r#"table="{PAUSED_TABLE}""#));
            let series = with_target(&series, NAMESPACE, owner);
            input.push(json!({ "series": series, "values": format!("{paused}x{steps}") }));
        }
    }
    input
}

/// A Kubernetes controller exports a gauge of the same name. This one leads for three minutes, and is gone for seven.
fn foreign_controller(interval: u32, steps: u32) -> Value {
    let value = |step: u32| if step * interval % (10 * MINUTE) < 3 * MINUTE { "1" } else { "stale" };
    let values: Vec<&str> = (0..steps).map(value).collect();
    let series = with_target(&format!(r#"{LEADS}{{name="{NAME}"}}"#), NAMESPACE, "controller");
    json!({ "series": series, "values": values.join(" ") })
}
