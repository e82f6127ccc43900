//! A real Prometheus with `observability/alerts.yml`, whose times are all ten times shorter.

use std::process::Command;

use dynamo_elector_rig::cli::{Place, Running, finish, wait_for};
use serde_json::{Value, json};

const SPEED: u64 = 10;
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
    /// The anchor in the runbook.
    pub(crate) section: String,
}

impl Prometheus {
    pub(crate) fn start() -> Self {
        let place = Place::new();
        let rules = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../observability/alerts.yml"));
        place.write("alerts.yml", &faster(&rules.unwrap()));
        place.write("prometheus.yml", SETTINGS);
        place.write("targets.json", "[]");
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0"]);
        command.current_dir(place.path());
        let process = place.logged(command);
        let line = place.wait_for_line("output", "Listening on");
        // A drill that fails would print it.
        std::fs::remove_file(place.path().join("output")).unwrap();
        let address = line.split("address=").nth(1).unwrap().split(' ').next().unwrap().to_owned();
        Self { _process: process, place, address }
    }

    pub(crate) fn scrape(&self, addresses: &[String]) {
        self.place.write("targets.new", &json!([{ "targets": addresses }]).to_string());
        std::fs::rename(self.place.path().join("targets.new"), self.place.path().join("targets.json")).unwrap();
    }

    fn get(&self, path: &str, query: &str) -> Value {
        wait_for("Prometheus", || {
            let mut curl = Command::new("curl");
            curl.args(["-fsG", "--noproxy", "*", "--data-urlencode", &format!("query={query}")]);
            curl.arg(format!("http://{}/api/v1/{path}", self.address));
            serde_json::from_str::<Value>(&finish(curl).stdout).ok().map(|mut answer| answer["data"].take())
        })
    }

    /// The labels of each series of the result.
    pub(crate) fn query(&self, query: &str) -> Vec<Value> {
        self.get("query", query)["result"].as_array().unwrap().iter().map(|series| series["metric"].clone()).collect()
    }

    /// Those that fire, and those that only wait for their `for:`.
    pub(crate) fn alerts(&self) -> Vec<Alert> {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let alert = |alert: &Value| Alert {
            name: text(&alert["labels"]["alertname"]),
            is_firing: alert["state"] == "firing",
            summary: text(&alert["annotations"]["summary"]),
            section: text(&alert["annotations"]["runbook_url"]).split_once('#').unwrap().1.to_owned(),
        };
        self.get("alerts", "")["alerts"].as_array().unwrap().iter().map(alert).collect()
    }
}

/// Shortens each range, step of a subquery, offset and `for:`.
fn faster(rules: &str) -> String {
    ["[", ":", "offset ", "for: "].iter().fold(rules.to_owned(), |rules, mark| {
        let mut parts = rules.split(mark);
        let first = parts.next().unwrap().to_owned();
        parts.fold(first, |text, part| {
            let (number, rest) = part.split_at(part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len()));
            let units = [("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400)];
            let unit = units.into_iter().find(|(unit, _)| rest.starts_with(unit));
            match number.parse::<u64>().ok().zip(unit) {
                Some((number, (_, seconds))) => {
                    format!("{text}{mark}{}ms{}", number * seconds * 1_000 / SPEED, &rest[1..])
                }
                None => format!("{text}{mark}{part}"),
            }
        })
    })
}
