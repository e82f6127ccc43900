//! An earlier release and the current build take turns running one crontab with `cron`.

use std::collections::BTreeSet;

use dynamo_elector_rig::checks::case;
use dynamo_elector_rig::cli::{Place, wait_until};
use jiff::Timestamp;
use rustix::process::Signal;
use serde_json::Value;

use crate::fleet::{Build, Fleet, Workload};

/// The jobs have no explicit names, so the earlier release and the current build must derive the same names for them.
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
}

/// A line that a job of [`CRONTAB`] has written.
#[derive(Debug)]
struct Run {
    job: String,
    /// The time for which the run was scheduled, in seconds since 1970.
    due: i64,
    attempt: u32,
    fencing_token: i64,
    build: Build,
}

impl Run {
    fn parse(line: &str) -> Self {
        let words: Vec<&str> = line.split(' ').collect();
        let [job, due, attempt, fencing_token, process] = words[..] else { panic!("not a run: {line}") };
        Self {
            job: job.to_owned(),
            due: unix_seconds(due),
            attempt: attempt.parse().unwrap(),
            fencing_token: fencing_token.parse().unwrap(),
            build: if process.starts_with(Build::Released.name()) { Build::Released } else { Build::Current },
        }
    }
}

fn unix_seconds(timestamp: &str) -> i64 {
    timestamp.parse::<Timestamp>().unwrap().as_second()
}

#[derive(Debug, Clone, Copy)]
enum Delivery {
    AtMostOnce,
    AtLeastOnce,
}

/// Checks two consecutive runs of a job that is due each second. The end of a term may interrupt one run, which is then
/// lost with `AtMostOnce`, and repeated with `AtLeastOnce`.
#[track_caller]
fn assert_follows(delivery: Delivery, run: &Run, next: &Run) {
    let _case = case!(delivery, run, next);
    assert_eq!(run.job, next.job, "the builds derive different names");
    let ended_terms = next.fencing_token - run.fencing_token;
    assert!(ended_terms >= 0, "the fencing token has fallen");

    let lost_runs = next.due - run.due - 1;
    match delivery {
        Delivery::AtMostOnce => {
            assert!(lost_runs >= 0, "a run was repeated");
            assert!(lost_runs <= ended_terms, "{lost_runs} runs were lost at the ends of {ended_terms} terms");
        }
        Delivery::AtLeastOnce if next.due == run.due => {
            assert!(ended_terms > 0, "a run was repeated within a term");
            assert!(next.attempt > run.attempt, "a repeated run must count as a further attempt");
        }
        Delivery::AtLeastOnce => assert_eq!(lost_runs, 0, "runs were lost, or are out of order"),
    }
}

#[test]
fn two_builds_share_a_crontab() {
    let fleet = Fleet::new();
    fleet.current.write("crontab", CRONTAB);

    fleet.roll_out_and_back(&Crontab);

    for (file, delivery) in [("at-most-once", Delivery::AtMostOnce), ("at-least-once", Delivery::AtLeastOnce)] {
        let runs: Vec<Run> = fleet.current.lines(file).iter().map(|line| Run::parse(line)).collect();
        let mut replaced_builds = BTreeSet::new();
        for (run, next) in runs.iter().zip(&runs[1..]) {
            assert_follows(delivery, run, next);
            if run.build != next.build {
                replaced_builds.insert(run.build.name());
            }
        }
        assert_eq!(replaced_builds.len(), 2, "each build must have continued after the other in {file}: {runs:?}");
        println!("{file}: {} runs", runs.len());
    }
}

/// The test makes the schedulers write the optional fields of the job records too: runs fail, are cancelled and are
/// missed, and an edit of the crontab moves a job's record to a new name.
#[test]
fn each_build_goes_on_with_the_records_of_the_other() {
    let fleet = Fleet::new();
    let count_ticks = || fleet.current.lines("ticks").len();

    for turn in 0..4 {
        let _case = case!(turn);
        // The first job has no name, so the edit of its command after the first turn changes its derived name.
        let edit = if turn == 0 { "" } else { "; true" };
        let crontab = format!(
            "#: catch-up=all overlap=queue\n@every 1s echo $JOB_SCHEDULED_AT >> ticks{edit}\n\
             #: name=fails\n@every 1s exit 3\n\
             #: name=hangs\n@every 1s sleep 100"
        );
        fleet.current.write("crontab", &crontab);

        let earlier_ticks = count_ticks();
        let mut cron = fleet.place(Build::of_turn(turn)).cron(&["--drain", "1s", "--stop-timeout", "300ms"]);
        wait_until("the jobs", || count_ticks() > earlier_ticks + 4);
        if turn == 1 {
            fleet.current.run("jobs e cancel hangs").ok();
        }

        assert_reads_all_records(&fleet.current, earlier_ticks);
        assert_reads_all_records(&fleet.released, earlier_ticks);
        cron.signal(Signal::TERM);
        assert_eq!(cron.code(), 0);
    }

    let due: Vec<i64> = fleet.current.lines("ticks").iter().map(|line| unix_seconds(line)).collect();
    assert!(due.windows(2).all(|pair| pair[1] == pair[0] + 1), "runs were lost or repeated: {due:?}");
    println!("{} runs", due.len());
}

#[test]
fn triggers_that_one_build_cancels_do_not_run_under_a_leader_of_either_build() {
    for (operator, leader) in
        [(Build::Current, Build::Released), (Build::Released, Build::Current), (Build::Current, Build::Current)]
    {
        let _case = case!(operator, leader);
        let fleet = Fleet::new();
        let place = fleet.place(operator);
        place.write("crontab", "#: name=j\n@manually echo $JOB_RUN_ID >> runs; test -e go || exec sleep 100");
        let _cron = fleet.place(leader).cron(&[]);
        wait_until("the first trigger", || place.run("jobs e trigger j").code == 0);
        let first = place.wait_for_line("runs", "j@");
        for _ in 0..3 {
            place.run("jobs e trigger j").ok();
        }

        place.run("jobs e cancel j").ok();

        place.write("go", "");
        let last = fleet.place(operator.other()).run("jobs e trigger j --wait --json").ok().json();
        assert_eq!(place.lines("runs"), [first.as_str(), last["run_id"].as_str().unwrap()]);
    }
}

/// Checks that the binary of `reader` can read the records of all three jobs, and reports at least `earlier_runs` runs
/// of the first job.
#[track_caller]
fn assert_reads_all_records(reader: &Place, earlier_runs: usize) {
    let list: Value = serde_json::from_str(&reader.run("jobs e list --json").stdout).unwrap();
    let jobs = list["jobs"].as_array().unwrap();
    assert_eq!(jobs.len(), 3, "{list}");
    for job in jobs {
        assert_eq!(job["error"], Value::Null, "{list}");
    }
    assert!(jobs[0]["runs"].as_u64().unwrap() >= earlier_runs as u64, "fewer than {earlier_runs} runs: {list}");
    assert_eq!(jobs[1]["last_failure"], "exit code 3", "{list}");
}

/// The earlier release and the current build take over each other's job records. The records contain a run whose
/// background processes are still running, and a run whose background processes were stopped. They also contain a pause
/// that the scheduler has kept after an unnamed job's command was edited, because it guessed that the job is the same.
#[test]
fn each_build_goes_on_with_background_work_and_guesses_of_the_other() {
    for writer in [Build::Current, Build::Released] {
        let _case = case!(writer);
        let fleet = Fleet::new();
        pass_on_background_work_and_guesses(fleet.place(writer), fleet.place(writer.other()));
    }
}

fn pass_on_background_work_and_guesses(writer: &Place, other: &Place) {
    const BACKGROUND_JOB: usize = 0;
    const EDITED_JOB: usize = 1;
    let write_crontab = |version: u32| {
        let background = "#: name=background timeout=1500ms\n@every 1s echo >> ticks; tail -f /dev/null &";
        writer.write("crontab", &format!("{background}\n@every 1s true {version}"));
    };
    let list_jobs = |reader: &Place| reader.run("jobs e list --json").json()["jobs"].clone();

    write_crontab(1);
    let mut cron = writer.cron(&[]);
    wait_until("a stop", || writer.run("jobs e list").stdout.contains("background processes were stopped"));

    let derived_name = list_jobs(writer)[EDITED_JOB]["name"].as_str().unwrap().to_owned();
    writer.run(&format!("jobs e pause {derived_name} --reason test")).ok();
    write_crontab(2);
    cron.signal(Signal::HUP);
    wait_until("the pause of the edited job", || list_jobs(writer)[EDITED_JOB]["condition"] == "silenced");

    for successor in [other, writer] {
        cron.signal(Signal::KILL);
        cron.ended();
        let before = list_jobs(writer);
        let ticks = writer.lines("ticks").len();

        cron = successor.cron(&[]);
        wait_until("the next leader", || writer.lines("ticks").len() > ticks + 2);

        for jobs in [writer, other].map(list_jobs) {
            let background = &jobs[BACKGROUND_JOB];
            assert!(background["runs"].as_u64() > before[BACKGROUND_JOB]["runs"].as_u64(), "no new run: {jobs}");
            assert_eq!(background["error"], Value::Null, "{jobs}");
            assert_eq!(jobs[EDITED_JOB]["runs"], before[EDITED_JOB]["runs"], "the paused job has run: {jobs}");
            assert_eq!(jobs[EDITED_JOB]["paused"]["reason"], "test", "{jobs}");
        }
    }
}
