//! `cron` when responses from DynamoDB are lost, or when the host's wall clock jumps.

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks, case};
use dynamo_elector_rig::cli::{Fate, Remote, Running, wait_until};
use jiff::Timestamp;
use rustix::process::Signal;

use crate::cron_support::{REPORT_FAILURE, UNTIL_GO, job, reload, start_cron, wait_for_job};
use crate::support::output;

const HOUR_IN_SECONDS: i64 = 3_600;

/// Starts `cron` on a table behind a network that the test controls. The crontab must have the job `j`.
fn start_remote_cron(crontab: &str) -> (Remote, Running) {
    let remote = Remote::start();
    remote.place.write("crontab", crontab);
    let command = remote.command(&["cron", "--name", "e", "crontab", "--id", "web-1", "--on-failure", REPORT_FAILURE]);
    let cron = remote.place.logged(command);
    wait_for_job(&remote.place, "j");
    (remote, cron)
}

#[test]
fn failure_is_told_if_the_response_is_lost_and_the_term_ends() {
    let (remote, mut cron) = start_remote_cron("#: name=j\n@manually echo broken; exit 7");
    let place = &remote.place;
    // The partition begins when the table has stored the failure, but before the leader has the response.
    let mut is_partitioned = false;
    remote.rule(move |request| {
        if is_partitioned {
            return Fate::RequestLost;
        }
        is_partitioned = request.json.to_string().contains("exit code 7");
        if is_partitioned { Fate::ResponseLost } else { Fate::Delivered }
    });

    place.run("jobs e trigger j --wait").ends_with(1);
    assert_eq!(place.wait_for_line("reports", "failed"), "failed|j|web-1|7|1|exit code 7|broken+");

    // The next term must not report the failure again. A successful run proves that the next term has begun.
    remote.rule(|_| Fate::Delivered);
    reload(place, &cron, "#: name=j\n@manually true");
    place.run("jobs e trigger j --wait").ok();
    cron.signal(Signal::TERM);
    assert_eq!(cron.code(), 0);
    assert_eq!(place.lines("reports").len(), 1);
}

/// When a conditional write fails, DynamoDB's error response includes the record. This job's name contains
/// `ExpiredToken`, which the client must not mistake for the response's error code.
#[test]
#[ignore = "long: the gate runs it"]
fn job_named_like_an_error_code_survives_twenty_handoffs() {
    let remote = Remote::start();
    let place = &remote.place;
    place.write("crontab", "#: name=deleteExpiredTokens\n@every 1s echo $ELECTION_FENCING_TOKEN >> ran");
    let start_replica = |id| Running::start(remote.command(&["cron", "--name", "e", "crontab", "--id", id]));
    let _replicas = [start_replica("web-1"), start_replica("web-2")];

    for fencing_token in 1..=21 {
        let has_run_in_term = || place.lines("ran").iter().any(|line| line.parse::<u64>().unwrap() >= fencing_token);
        wait_until(&format!("a run in term {fencing_token}"), has_run_in_term);
        if fencing_token <= 20 {
            place.run("hand-off e").ok();
        }
    }
}

#[test]
fn run_that_ends_during_an_outage_keeps_its_result() {
    for (code, state, reports) in [(0, "succeeded", &[][..]), (7, "failed", &["failed|j|web-1|7|1|exit code 7|"])] {
        let _case = case!(code);
        let crontab = format!("#: name=j\n@manually echo >> began; {UNTIL_GO}; exit {code}");
        let (remote, mut cron) = start_remote_cron(&crontab);
        let place = &remote.place;
        place.run("jobs e trigger j").ok();
        place.wait_for_line("began", "");

        remote.rule(|_| Fate::RequestLost);
        place.write("go", "");
        place.wait_for_line("output", "the lead is lost");
        remote.rule(|_| Fate::Delivered);

        wait_until("the result", || job(place, "j")["runs"] == 1);
        cron.signal(Signal::TERM);
        assert_eq!(cron.code(), 0);
        assert_eq!(job(place, "j")["ended"][0]["state"], state);
        assert_eq!(place.lines("reports"), reports);
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn step_of_the_clock_neither_starts_nor_stops_a_job() {
    let (remote, _cron) = start_remote_cron("#: name=j\n@every 1s echo $JOB_SCHEDULED_AT >> log");
    let place = &remote.place;

    for offset in [HOUR_IN_SECONDS, 0, -HOUR_IN_SECONDS, 0] {
        let _case = case!(offset);
        let earlier_runs = place.lines("log").len();
        remote.step_clock(offset);

        wait_until("more runs", || {
            if let Some(latest) = place.lines("log").pop() {
                let seconds_early = latest.parse::<Timestamp>().unwrap().as_second() - Timestamp::now().as_second();
                assert_in_range("the seconds by which a run is early", seconds_early, ..5);
            }
            place.lines("log").len() > earlier_runs + 3
        });
    }
}

/// The first leader's clock is an hour ahead. That leader opens the table's file directly, because the embedded engine
/// reports no server time that would reveal the wrong clock.
#[test]
fn record_from_the_future_is_trouble() {
    let remote = Remote::start();
    let place = &remote.place;
    place.write("crontab", "#: name=j\n@every 1s echo >> log");
    remote.step_clock(HOUR_IN_SECONDS);
    let mut with_stepped_clock = place.command("cron --name e crontab");
    with_stepped_clock.env("LD_PRELOAD", place.path().join("clock.so"));
    let mut first = place.logged(with_stepped_clock);
    place.wait_for_line("log", "");
    first.signal(Signal::TERM);
    first.ended();

    let _next = place.cron(&[]);

    assert_contains(place.run("jobs e list").ends_with(1).stdout, "a clock that was ahead");
    assert_eq!(job(place, "j")["condition"], "stalled");
    place.wait_for_line("output", "the job is stalled");
}

#[test]
fn log_of_an_outage_does_not_blame_a_job_that_has_stopped() {
    let (remote, _cron) = start_remote_cron("#: name=j\n@manually echo >> began; exec sleep 600");
    let place = &remote.place;
    place.run("jobs e trigger j").ok();
    place.wait_for_line("began", "");

    remote.rule(|_| Fate::RequestLost);
    place.wait_for_line("output", "release");
    remote.rule(|_| Fate::Delivered);
    place.wait_for_line("output", "was interrupted");

    let log = output(place);
    for blame in ["had not stopped", "others wait", "run ended without success"] {
        assert_lacks(&log, blame);
    }
}

#[test]
fn run_that_crashes_its_leaders_is_logged_with_the_time_of_its_next_attempt() {
    let crontab = "#: name=j delivery=at-least-once retry=1:1h\n@manually echo $JOB_ATTEMPT >> began; exec sleep 600";
    let (place, mut cron) = start_cron(crontab, &[]);
    wait_for_job(&place, "j");
    place.run("jobs e trigger j").ok();

    for attempt in ["1", "2"] {
        place.wait_for_line("began", attempt);
        cron.signal(Signal::KILL);
        cron.ended();
        place.write("output", "");
        cron = place.cron(&[]);
    }

    let line = place.wait_for_line("output", "it is tried again");
    let (_, next_attempt) = line.split_once(" again at ").expect(&line);
    let wait = next_attempt.parse::<Timestamp>().unwrap().duration_since(Timestamp::now());
    assert_in_range("the minutes until the next attempt", wait.as_mins(), 50..=60);
}
