//! Checks that what a process reports is true and arrives in time: its status, transitions, callbacks, health and
//! gauges.
//!
//! Each seed generates a *story*: a sequence of faults, pauses, handoffs, failing work and restarts, with fault-free
//! periods in between. Real electors and members of a shard group run through the story in simulated time. Ten times a
//! second, the test compares their reports with each other and with the table. [`checker::Property`] lists what must
//! hold.
//!
//! `REPORT_SEEDS=100..200 cargo test --test reports` chooses the seeds.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]
#![allow(clippy::future_not_send, reason = "a test and its clients stay on one thread")]

mod candidate;
mod checker;
mod election;
mod gauges;
mod group;
mod network;
mod process;
mod story;
mod truth;
mod watcher;

use std::ops::Range;

use dynamo_elector_rig::simulated::{fixture, support};

use crate::candidate::LeaderWork;
use crate::election::Election;
use crate::gauges::GaugeRecorder;
use crate::group::Group;
use crate::story::System;

/// The seeds are divided among this many tests, so that the tests run in parallel.
const TESTS: u64 = 4;

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("REPORT_SEEDS") else { return 0..TESTS };
    let (first, end) = text.split_once("..").expect("REPORT_SEEDS is a range, such as 0..500");
    first.parse().unwrap()..end.parse().unwrap()
}

/// Simulates this test's share of the seeds, on the processes that `start` creates. A failure shows the violated
/// properties and the events of each failed seed.
fn check_seeds<S: System>(test_index: u64, start: impl AsyncFn(u64, GaugeRecorder) -> S) {
    let mut failures = Vec::new();
    for seed in seeds().filter(|seed| seed % TESTS == test_index) {
        let recorder = GaugeRecorder::default();
        let _recording = metrics::set_default_local_recorder(&recorder);

        let result = support::simulated(seed, async |seed| {
            let system = start(seed, recorder.clone()).await;
            story::run(seed, system).await
        });
        if let Err(failure) = result {
            failures.push(format!("seed {seed} (REPORT_SEEDS={seed}..{}):\n{failure}", seed + 1));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn electors_that_run_work_report_the_truth() {
    check_seeds(0, async |seed, recorder| Election::new(seed, recorder, LeaderWork::Run).await);
}

#[test]
fn electors_with_callbacks_report_the_truth() {
    check_seeds(1, async |seed, recorder| Election::new(seed, recorder, LeaderWork::Callbacks).await);
}

#[test]
fn electors_with_a_schedule_report_the_truth() {
    check_seeds(2, async |seed, recorder| Election::new(seed, recorder, LeaderWork::Schedule).await);
}

#[test]
fn members_of_a_group_report_the_truth() {
    check_seeds(3, async |_seed, recorder| Group::new(recorder).await);
}
