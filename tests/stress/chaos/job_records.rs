//! The versions of the jobs' records. A record lists only its last five runs, so the outcome of an earlier run is known
//! only from an earlier version. All times are in seconds since 1970.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use dynamo_elector_rig::server::Request;
use serde_json::Value;

/// The versions of all jobs' records, in the order in which the table accepted them.
pub(crate) type JobRecords = Arc<Mutex<Vec<JobRecord>>>;

/// One version of a job's record.
#[derive(Debug, Clone)]
pub(crate) struct JobRecord {
    pub(crate) job: String,
    /// Each occurrence up to this time has a run, or was missed.
    pub(crate) decided: u64,
    /// Later periods whose occurrences were missed.
    pub(crate) gaps: Vec<RangeInclusive<u64>>,
    /// The open runs and the last ended runs, by their scheduled time.
    pub(crate) runs: BTreeMap<u64, RecordedRun>,
    /// How many occurrences were missed since the job was created.
    pub(crate) missed: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct RecordedRun {
    pub(crate) outcome: Outcome,
    pub(crate) last_attempt: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Open,
    Succeeded,
    Interrupted,
    FailedOrCancelled,
}

impl JobRecord {
    /// The version that `request` writes, or `None` if the request writes no record of a job.
    pub(crate) fn written_by(request: &Request) -> Option<Self> {
        let (_, job) = request.json["Key"]["key"]["S"].as_str()?.split_once("#job#")?;
        let values = request.json["ExpressionAttributeValues"].as_object()?.values();
        let text = values.filter_map(|value| value["S"].as_str()).find(|text| text.contains("\"decided\""))?;
        let state: Value = serde_json::from_str(text).unwrap();

        let mut runs = BTreeMap::new();
        for run in elements(&state["past"]) {
            let outcome = match run[1].as_str().unwrap() {
                "succeeded" => Outcome::Succeeded,
                "interrupted" => Outcome::Interrupted,
                _ => Outcome::FailedOrCancelled,
            };
            runs.insert(time(&run[0]), RecordedRun { outcome, last_attempt: attempt(&run[2]) });
        }
        for run in elements(&state["open"]) {
            let last_attempt = attempt(&run["attempt"]);
            runs.insert(time(&run["run"]), RecordedRun { outcome: Outcome::Open, last_attempt });
        }

        let gaps = elements(&state["gaps"]).map(|gap| time(&gap["after"]) + 1..=time(&gap["until"])).collect();
        let reasons = ["overlap", "late", "paused", "rescheduled"];
        let missed = reasons.iter().filter_map(|reason| state["totals"][reason].as_u64()).sum();
        Some(Self { job: job.to_owned(), decided: time(&state["decided"]), gaps, runs, missed })
    }

    /// How many occurrences since 1970 are decided, if the job is due every `period` seconds.
    pub(crate) fn decided_occurrences(&self, period: u64) -> u64 {
        let end = self.gaps.iter().map(|gap| *gap.end()).max().unwrap_or(self.decided);
        let later = (self.decided + 1..=end).filter(|time| time.is_multiple_of(period));
        let in_gaps = later.filter(|time| self.gaps.iter().any(|gap| gap.contains(time)));
        self.decided / period + in_gaps.count() as u64
    }
}

/// The elements of a list, which the record may leave out if it is empty.
fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn time(value: &Value) -> u64 {
    let timestamp: jiff::Timestamp = value.as_str().unwrap().parse().unwrap();
    timestamp.as_second().try_into().unwrap()
}

fn attempt(value: &Value) -> u32 {
    value.as_u64().unwrap().try_into().unwrap()
}
