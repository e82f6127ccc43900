//! A crontab whose table loses responses, or whose clock steps.

use dynamo_elector_rig::cli::{Fate, Remote, Running, wait_until};
use jiff::Timestamp;
use rustix::process::Signal;
use serde_json::json;

use crate::cron_care::{HOOK, UNTIL_GO, job};

fn start(crontab: &str) -> (Remote, Running) {
    let remote = Remote::start();
    remote.place.write("crontab", crontab);
    let cron = remote.command(&["cron", "--name", "e", "crontab", "--id", "web-1", "--on-failure", HOOK]);
    let cron = remote.place.logged(cron);
    wait_until("the job", || !job(&remote.place, "j").is_null());
    (remote, cron)
}

#[test]
fn failure_is_told_if_the_response_is_lost_and_the_term_ends() {
    let (remote, mut cron) = start("#: name=j\n@manually echo broken; exit 7");
    let (place, mut is_cut) = (&remote.place, false);
    remote.rule(move |request| match is_cut {
        true => Fate::RequestLost,
        false => {
            is_cut = request.json.to_string().contains("exit code 7");
            if is_cut { Fate::ResponseLost } else { Fate::Delivered }
        }
    });
    place.run("jobs e trigger j --wait").ends_with(1);
    assert_eq!(place.wait_for_line("told", "failed"), "failed|j|web-1|7|1|exit code 7|broken+");
    remote.rule(|_| Fate::Delivered);
    place.write("crontab", "#: name=j\n@manually true");
    cron.signal(Signal::HUP);
    place.wait_for_line("output", "crontab reloaded");
    place.run("jobs e trigger j --wait").ok();
    cron.signal(Signal::TERM);
    assert_eq!((cron.code(), place.lines("told").len()), (0, 1));
}

/// DynamoDB returns the record with each refused condition, and this job's name contains the error code `ExpiredToken`.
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
    for (code, state, told) in [(0, "succeeded", vec![]), (7, "failed", vec!["failed|j|web-1|7|1|exit code 7|"])] {
        let (remote, mut cron) = start(&format!("#: name=j\n@manually echo >> began; {UNTIL_GO}; exit {code}"));
        let place = &remote.place;
        place.run("jobs e trigger j").ok();
        place.wait_for_line("began", "");
        remote.rule(|_| Fate::RequestLost);
        place.write("go", "");
        place.wait_for_line("output", "the lead is lost");
        remote.rule(|_| Fate::Delivered);
        wait_until("the result", || job(place, "j")["runs"] == 1);
        cron.signal(Signal::TERM);
        assert_eq!((cron.code(), &job(place, "j")["ended"][0]["state"]), (0, &json!(state)));
        assert_eq!(place.lines("told"), told);
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn step_of_the_clock_neither_starts_nor_stops_a_job() {
    let (remote, _cron) = start("#: name=j\n@every 1s echo $JOB_SCHEDULED_AT >> log");
    let place = &remote.place;
    for step in [3_600, 0, -3_600, 0] {
        let runs = place.lines("log").len();
        remote.step_clock(step);
        wait_until("more runs", || {
            let latest = place.lines("log").pop().map(|due| due.parse::<Timestamp>().unwrap().as_second());
            let early = latest.map_or(0, |due| due - Timestamp::now().as_second());
            assert!(early < 5, "a run has started {early} s early");
            place.lines("log").len() > runs + 3
        });
    }
}

/// The embedded engine has no clock of its own that could contradict the leader's.
#[test]
fn record_from_the_future_is_trouble() {
    let remote = Remote::start();
    let place = &remote.place;
    place.write("crontab", "#: name=j\n@every 1s echo >> log");
    remote.step_clock(3_600);
    let mut ahead = place.command("cron --name e crontab");
    ahead.env("LD_PRELOAD", place.path().join("clock.so"));
    let mut ahead = place.logged(ahead);
    place.wait_for_line("log", "");
    ahead.signal(Signal::TERM);
    ahead.ended();
    let _next = place.cron(&[]);
    assert!(place.run("jobs e list").ends_with(1).stdout.contains("a clock that was ahead"));
    assert_eq!(job(place, "j")["condition"], "stalled");
    place.wait_for_line("output", "the job is stalled");
}

#[test]
fn log_of_an_outage_does_not_blame_a_job_that_has_stopped() {
    let (remote, _cron) = start("#: name=j\n@manually echo >> began; exec sleep 600");
    let place = &remote.place;
    place.run("jobs e trigger j").ok();
    place.wait_for_line("began", "");
    remote.rule(|_| Fate::RequestLost);
    place.wait_for_line("output", "release");
    remote.rule(|_| Fate::Delivered);
    place.wait_for_line("output", "was interrupted");

    let log = place.lines("output").join("\n");
    for text in ["had not stopped", "others wait", "run ended without success"] {
        assert!(!log.contains(text), "{text}: {log}");
    }
}

#[test]
fn run_that_crashes_its_leaders_is_logged_with_the_time_of_its_next_attempt() {
    let crontab = "#: name=j delivery=at-least-once retry=1:1h\n@manually echo $JOB_ATTEMPT >> began; exec sleep 600";
    let (place, mut cron) = crate::cron_care::start(crontab, &[]);
    wait_until("the job", || !job(&place, "j").is_null());
    place.run("jobs e trigger j").ok();
    for attempt in ["1", "2"] {
        place.wait_for_line("began", attempt);
        cron.signal(Signal::KILL);
        cron.ended();
        place.write("output", "");
        cron = place.cron(&[]);
    }

    let line = place.wait_for_line("output", "it is tried again");
    let (_, time) = line.split_once(" again at ").expect(&line);
    let wait = time.parse::<Timestamp>().unwrap().duration_since(Timestamp::now());
    assert!((50..=60).contains(&wait.as_mins()), "{line}");
}
