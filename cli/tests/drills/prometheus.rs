//! A real Prometheus with the rules of `observability/alerts.yml`, in which all durations are ten times shorter.

use std::process::Command;

use dynamo_elector_rig::cli::{Place, Running, finish, wait_for};
use serde_json::{Value, json};

pub(crate) const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../observability/alerts.yml");
const SPEED_UP: u64 = 10;
const SETTINGS: &str = "
global: { scrape_interval: 2s, evaluation_interval: 2s }
rule_files: [alerts.yml]
scrape_configs: [{ job_name: drill, file_sd_configs: [{ files: [targets.json], refresh_interval: 1s }] }]
";

pub(crate) struct Prometheus {
    _process: Running,
    place: Place,
    address: String,
}

#[derive(Debug)]
pub(crate) struct Alert {
    pub(crate) name: String,
    pub(crate) is_firing: bool,
    pub(crate) summary: String,
    /// The anchor of the runbook's section to which the alert links.
    pub(crate) section: String,
}

impl Alert {
    fn from_json(alert: &Value) -> Self {
        let annotations = &alert["annotations"];
        let (_, anchor) = annotations["runbook_url"].as_str().unwrap().split_once('#').unwrap();
        Self {
            name: alert["labels"]["alertname"].as_str().unwrap().to_owned(),
            is_firing: alert["state"] == "firing",
            summary: annotations["summary"].as_str().unwrap().to_owned(),
            section: anchor.to_owned(),
        }
    }
}

impl Prometheus {
    pub(crate) fn start() -> Self {
        let place = Place::new();
        let rules = std::fs::read_to_string(RULES).unwrap();
        place.write("alerts.yml", &shorten_durations(rules));
        place.write("prometheus.yml", SETTINGS);
        place.write("targets.json", "[]");

        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0"]);
        command.current_dir(place.path());
        let process = place.logged(command);

        let announcement = place.wait_for_line("output", "Listening on");
        let address = announcement.split(' ').find_map(|field| field.strip_prefix("address=")).unwrap().to_owned();
        // The log of Prometheus is removed, because each failing drill would otherwise print it.
        std::fs::remove_file(place.path().join("output")).unwrap();
        Self { _process: process, place, address }
    }

    pub(crate) fn set_targets(&self, addresses: &[&str]) {
        self.place.write("targets.new", &json!([{ "targets": addresses }]).to_string());
        std::fs::rename(self.place.path().join("targets.new"), self.place.path().join("targets.json")).unwrap();
    }

    /// The field `data` of a response of the HTTP API.
    fn get(&self, path: &str, query: &str) -> Value {
        wait_for("Prometheus", || {
            let mut curl = Command::new("curl");
            curl.args(["-fsG", "--noproxy", "*", "--data-urlencode", &format!("query={query}")]);
            curl.arg(format!("http://{}/api/v1/{path}", self.address));
            let mut response: Value = serde_json::from_str(&finish(curl).stdout).ok()?;
            Some(response["data"].take())
        })
    }

    /// The labels of each series in the result of a query.
    pub(crate) fn query(&self, query: &str) -> Vec<Value> {
        let data = self.get("query", query);
        data["result"].as_array().unwrap().iter().map(|series| series["metric"].clone()).collect()
    }

    /// The alerts that fire, and the pending alerts, which only wait for their `for:`.
    pub(crate) fn alerts(&self) -> Vec<Alert> {
        let data = self.get("alerts", "");
        data["alerts"].as_array().unwrap().iter().map(Alert::from_json).collect()
    }
}

/// Divides the durations in the rules by [`SPEED_UP`]: ranges, subquery steps, offsets and `for:` clauses.
fn shorten_durations(mut rules: String) -> String {
    for prefix in ["[", ":", "offset ", "for: "] {
        let Some((start, rest)) = rules.split_once(prefix) else { continue };
        let parts: Vec<String> = rest.split(prefix).map(shorten_leading_duration).collect();
        rules = format!("{start}{prefix}{}", parts.join(prefix));
    }
    rules
}

/// Turns `5m]` into `30000ms]`. A text that does not begin with a duration stays as it is.
fn shorten_leading_duration(text: &str) -> String {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, rest) = text.split_at(digits);
    let Ok(number) = number.parse::<u64>() else { return text.to_owned() };

    let seconds_per_unit = match rest.chars().next() {
        Some('s') => 1,
        Some('m') => 60,
        Some('h') => 3_600,
        Some('d') => 86_400,
        _ => return text.to_owned(),
    };
    format!("{}ms{}", number * seconds_per_unit * 1_000 / SPEED_UP, &rest[1..])
}
