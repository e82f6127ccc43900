//! `cron`.

use std::collections::BTreeSet;

use jiff::Timestamp;

use crate::fleet::{Fleet, Workload};

/// The jobs have no names, so both builds must derive the same ones.
const CRONTAB: &str = "
@every 1s sh worker
#: delivery=at-most-once catch-up=all overlap=queue
@every 1s echo $JOB_NAME $JOB_SCHEDULED_AT $JOB_ATTEMPT $ELECTION_FENCING_TOKEN $PROCESS >> at-most-once
#: delivery=at-least-once catch-up=all overlap=queue
@every 1s echo $JOB_NAME $JOB_SCHEDULED_AT $JOB_ATTEMPT $ELECTION_FENCING_TOKEN $PROCESS >> at-least-once
";

struct Crontab;

impl Workload for Crontab {
    fn arguments(&self) -> Vec<&str> {
        vec!["cron", "crontab", "--drain", "500ms"]
    }

    fn journals(&self) -> Vec<String> {
        vec!["journal".to_owned()]
    }
}

#[derive(Debug)]
struct Run {
    job: String,
    second: i64,
    attempt: u32,
    token: i64,
    is_released: bool,
}

fn run(line: &str) -> Run {
    let [job, time, attempt, token, process] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
    Run {
        job: job.to_owned(),
        second: time.parse::<Timestamp>().unwrap().as_second(),
        attempt: attempt.parse().unwrap(),
        token: token.parse().unwrap(),
        is_released: process.starts_with("released"),
    }
}

/// The end of a term may interrupt one run of each job, which is then lost or repeated.
#[test]
fn two_builds_share_a_crontab() {
    let fleet = Fleet::new();
    fleet.today.write("crontab", CRONTAB);
    fleet.roll_out_and_back(&Crontab);
    for (file, is_repeatable) in [("at-most-once", false), ("at-least-once", true)] {
        let runs: Vec<Run> = fleet.today.lines(file).iter().map(|line| run(line)).collect();
        let mut changes = BTreeSet::new();
        for (one, next) in runs.iter().zip(&runs[1..]) {
            let (ends, lost) = (next.token - one.token, next.second - one.second - 1);
            assert!(one.job == next.job && ends >= 0, "{one:?}, then {next:?}");
            let is_repetition = is_repeatable && ends > 0 && one.second == next.second && one.attempt < next.attempt;
            assert!(lost >= 0 || is_repetition, "twice: {one:?} and {next:?}");
            assert!(lost <= if is_repeatable { 0 } else { ends }, "lost between {one:?} and {next:?}");
            changes.insert((one.is_released, next.is_released));
        }
        assert!(changes.contains(&(true, false)) && changes.contains(&(false, true)), "{file}: {runs:?}");
        println!("{file}: {} runs", runs.len());
    }
}
