//! Three replicas of `cron` are killed, frozen, replaced and reloaded. Their jobs log each run to a shared journal,
//! which the test checks afterwards.
//!
//! Only a crash may lose or repeat one run of a job, depending on the job's `delivery` setting. One job leaves
//! background processes, which must finish unless their leader crashes, and must never write after the next term has
//! begun.

mod account;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Running, wait_until};
use dynamo_elector_rig::exclusion::{Hold, assert_exclusive, terms};
use fastrand::Rng;
use jiff::Timestamp;
use rustix::process::Signal;
use serde_json::Value;

use crate::chaos::{chaos_duration, chaos_seed};
use crate::support::{start_cron_replica, unix_second};

const REPLICAS: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    AtMostOnce,
    AtLeastOnce,
}

/// The guarantees of a job, which the test checks against the journal.
struct Job {
    name: &'static str,
    delivery: Delivery,
    /// The interval, in seconds, at which the job is due in both versions of the crontab. `None` if only one version
    /// has the job.
    period: Option<i64>,
}

const JOBS: [Job; 5] = [
    Job { name: "once", delivery: Delivery::AtMostOnce, period: Some(1) },
    Job { name: "always", delivery: Delivery::AtLeastOnce, period: Some(1) },
    Job { name: "slow", delivery: Delivery::AtLeastOnce, period: Some(3) },
    Job { name: "moving", delivery: Delivery::AtLeastOnce, period: Some(2) },
    Job { name: "extra", delivery: Delivery::AtMostOnce, period: None },
];

/// The command that writes a [`Line`].
const NOTE: &str = "echo $JOB_NAME $JOB_SCHEDULED_AT $JOB_ATTEMPT $ELECTION_FENCING_TOKEN $REPLICA >> journal";
/// Leaves a background process that outlives the next occurrences of its job, and that writes ten lines meanwhile.
const BACKGROUND: &str = "( for step in 1 2 3 4 5 6 7 8 9 last; do sleep 0.25; \
    echo $JOB_NAME-$step $JOB_SCHEDULED_AT $JOB_ATTEMPT $ELECTION_FENCING_TOKEN $REPLICA >> journal; done ) &";

/// Each deploy and each reload switches from one crontab to the other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Crontab {
    Original,
    /// The job `moving` has other times, the job `extra` is added, and the order of the lines is reversed.
    Edited,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Freeze,
    Deploy,
    Reload,
}

/// A line of the file `journal`, to which the jobs append when they run.
#[derive(Debug)]
struct Line {
    job: String,
    /// The second for which the run was scheduled.
    second: i64,
    attempt: u32,
    token: u64,
    replica: usize,
}

impl Line {
    fn parse(text: &str) -> Self {
        let words: Vec<&str> = text.split(' ').collect();
        let [job, time, attempt, token, replica] = words[..] else { panic!("a damaged line: {text}") };
        Self {
            job: job.to_owned(),
            second: unix_second(time),
            attempt: attempt.parse().unwrap(),
            token: token.parse().unwrap(),
            replica: replica.parse().unwrap(),
        }
    }
}

fn write_crontab(place: &Place, crontab: Crontab) {
    let moving_times = if crontab == Crontab::Edited { "*/2 * * * * * *" } else { "@every 1s" };
    let mut jobs = vec![
        format!("#: name=once delivery=at-most-once\n@every 1s {NOTE}"),
        format!("#: name=always\n@every 1s {NOTE}"),
        format!("#: name=slow\n@every 3s sleep 1; {NOTE}"),
        format!("#: name=background\n@every 1s {BACKGROUND}"),
        format!("#: name=moving\n{moving_times} {NOTE}"),
    ];
    if crontab == Crontab::Edited {
        jobs.push(format!("#: name=extra delivery=at-most-once\n@every 1s {NOTE}"));
        jobs.reverse();
    }

    place.write("next", &jobs.join("\n"));
    std::fs::rename(place.path().join("next"), place.path().join("crontab")).unwrap();
}

fn switch_crontab(place: &Place, crontab: &mut Crontab) {
    *crontab = match crontab {
        Crontab::Original => Crontab::Edited,
        Crontab::Edited => Crontab::Original,
    };
    write_crontab(place, *crontab);
}

fn start_replica(place: &Place, index: usize) -> Running {
    let mut command = place.command("cron --name e crontab --log-format=json");
    command.args(["--delivery=at-least-once", "--catch-up=all", "--overlap=queue", "--retry=0:100ms"]);
    start_cron_replica(place, command, index)
}

fn journal(place: &Place) -> Vec<Line> {
    place.lines("journal").iter().map(|text| Line::parse(text)).collect()
}

/// Waits for a new run of each job that both crontabs have.
#[track_caller]
fn wait_for_all_jobs(place: &Place) {
    let now = Timestamp::now().as_second();
    for job in JOBS.iter().filter(|job| job.period.is_some()) {
        wait_until(job.name, || journal(place).iter().any(|line| line.job == job.name && line.second >= now));
    }
}

/// Waits for the moment of the next fault. Half of the faults come just after a full second, when runs start.
fn sleep_until_fault(rng: &mut Rng) {
    let ms_to_full_second = 1_000 - Timestamp::now().as_millisecond().unsigned_abs() % 1_000;
    let spread_ms = if rng.bool() { 30 } else { 3_000 };
    std::thread::sleep(Duration::from_millis(ms_to_full_second + rng.u64(..spread_ms)));
}

#[test]
fn no_occurrence_runs_twice_or_is_lost() {
    let mut rng = Rng::with_seed(chaos_seed());
    let place = Place::new();
    let mut crontab = Crontab::Original;
    write_crontab(&place, crontab);
    let mut replicas: Vec<Running> = (0..REPLICAS).map(|index| start_replica(&place, index)).collect();
    wait_for_all_jobs(&place);

    let end = Instant::now() + chaos_duration(5);
    let mut rounds = 0;
    while Instant::now() < end {
        let mut faults = [Fault::Kill, Fault::Freeze, Fault::Deploy, Fault::Reload];
        rng.shuffle(&mut faults);
        for fault in faults {
            sleep_until_fault(&mut rng);
            let leader = Line::parse(&place.lines("journal").pop().unwrap()).replica;
            match fault {
                Fault::Kill => {
                    replicas[leader].signal(Signal::KILL);
                    replicas[leader] = start_replica(&place, leader);
                }
                Fault::Freeze => {
                    place.suspend(&replicas[leader]);
                    std::thread::sleep(Duration::from_millis(rng.u64(500..6_000)));
                    replicas[leader].signal(Signal::CONT);
                }
                Fault::Deploy => {
                    switch_crontab(&place, &mut crontab);
                    for (index, replica) in replicas.iter_mut().enumerate() {
                        replica.signal(Signal::TERM);
                        assert_eq!(replica.code(), 0);
                        *replica = start_replica(&place, index);
                    }
                }
                Fault::Reload => {
                    switch_crontab(&place, &mut crontab);
                    for replica in &replicas {
                        replica.signal(Signal::HUP);
                    }
                }
            }
        }
        rounds += 1;
        wait_for_all_jobs(&place);
    }
    println!("{rounds} faults of each kind");

    let journal = journal(&place);
    let orderly_terms = orderly_terms(&place);
    println!("{} terms, {} ended by a deploy", journal.last().unwrap().token, orderly_terms.len());
    assert_terms_follow_each_other(&journal);
    assert_background_work_finishes(&journal, &orderly_terms);
    for job in &JOBS {
        assert_delivery(job, &journal, &orderly_terms);
    }
}

/// The fencing tokens of the terms that a deploy has ended. All other terms count as crashed.
fn orderly_terms(place: &Place) -> BTreeSet<u64> {
    let mut terms = BTreeSet::new();
    let mut latest_token = None;
    let lines = (0..REPLICAS).flat_map(|index| place.lines(&format!("log-{index}")));
    for event in lines.flat_map(|line| serde_json::from_str::<Value>(&line)) {
        latest_token = event["token"].as_u64().or(latest_token);
        if event["message"] == "leadership ends" && event["reason"] == "shut_down" {
            terms.extend(latest_token);
        }
    }
    terms
}

#[track_caller]
fn assert_terms_follow_each_other(journal: &[Line]) {
    // All commands append to one file, so the number of a line serves as its time.
    let sightings = journal.iter().zip(0..).map(|(line, number)| Hold::at((), line.token, number));
    assert_exclusive(&terms(sightings));
    assert!(journal.iter().any(|line| line.token > 1), "only the first term has run anything");
}

/// Only a crash or the end of the test may cut a background process off.
#[track_caller]
fn assert_background_work_finishes(journal: &[Line], orderly_terms: &BTreeSet<u64>) {
    let first_steps = journal.iter().filter(|line| line.job == "background-1");
    let last_steps: Vec<&Line> = journal.iter().filter(|line| line.job == "background-last").collect();
    assert!(!last_steps.is_empty(), "no background process has finished");

    let has_finished = |run: &Line| last_steps.iter().any(|last| last.second == run.second && last.token == run.token);
    let unfinished: Vec<&Line> = first_steps.filter(|run| !has_finished(run)).collect();
    let last_term = journal.last().unwrap().token;
    for run in &unfinished {
        assert!(!orderly_terms.contains(&run.token), "a deploy has cut off the background process of {run:?}");

        // The test ends during the last term, so that term's latest processes may still be running.
        if run.token == last_term {
            let much_later = last_steps.iter().find(|last| last.second > run.second + 5);
            assert!(much_later.is_none(), "{run:?} was cut off, although {much_later:?} has finished");
        }
    }
    println!("background: {} finished; in crashes and at the end, {} cut off", last_steps.len(), unfinished.len());
}

/// A crash may cost a job one run. That run is lost under `at-most-once`, and repeated under `at-least-once`.
#[track_caller]
fn assert_delivery(job: &Job, journal: &[Line], orderly_terms: &BTreeSet<u64>) {
    let runs: Vec<&Line> = journal.iter().filter(|line| line.job == job.name).collect();
    let is_due = |second: &i64| job.period.is_some_and(|period| second % period == 0);
    let mut lost = 0;
    let mut repeated = 0;

    for (run, next) in runs.iter().zip(runs.iter().skip(1)) {
        let crashes = (run.token..next.token).filter(|token| !orderly_terms.contains(token)).count();
        let missing = (run.second + 1..next.second).filter(is_due).count();
        let may_be_missing = if job.delivery == Delivery::AtMostOnce { crashes } else { 0 };
        assert!(missing <= may_be_missing, "{missing} runs are lost between {run:?} and {next:?}");
        lost += missing;

        assert!(run.second <= next.second, "runs are out of order: {run:?} and {next:?}");
        if run.second == next.second {
            assert!(job.delivery == Delivery::AtLeastOnce, "a run was repeated: {run:?} and {next:?}");
            assert!(crashes > 0, "a run was repeated without a crash: {run:?} and {next:?}");
            assert!(run.attempt < next.attempt, "a repetition is no later attempt: {run:?} and {next:?}");
            repeated += 1;
        }
    }
    println!("{}: {} runs; in crashes, {lost} lost and {repeated} repeated", job.name, runs.len());
}
