//! A crontab in operation: stops, other users, other files and a container.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use dynamo_elector_rig::cli::{Place, Running, WORKER, children, descendants, outlive, wait_until, without_root};
use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::container::{Image, Root};

fn with_crontab(text: &str) -> Place {
    let place = Place::new();
    place.write("crontab", text);
    place.write("worker", WORKER);
    place
}

fn jobs(place: &Place) -> String {
    place.run(&["jobs", "e", "list", "--json"]).stdout
}

#[test]
fn stopped_run_is_dead_before_the_next_one() {
    for (option, reason) in [("timeout=1s", "stopped at its timeout"), ("overlap=cancel", "cancelled")] {
        // Each run counts as a term of the journal.
        let place = with_crontab(&format!(
            "#: {option}\n@every 1s ELECTION_FENCING_TOKEN=$(date -d $JOB_SCHEDULED_AT +%s) sh worker"
        ));
        let _cron = place.cron(&["--stop-timeout", "300ms"]);
        wait_until("three runs", || place.effects().chunk_by(|one, next| one.token == next.token).count() > 2);
        place.assert_no_overlap();
        wait_until(reason, || jobs(&place).contains(reason));
    }
}

#[test]
fn run_that_outlasts_the_drain_is_repeated_even_after_code_0() {
    let place = with_crontab("@every 1s trap 'exit 0' TERM; echo $JOB_RUN_ID $JOB_ATTEMPT >> log; sleep 100 & wait");
    let options = ["--drain", "200ms", "--delivery", "at-least-once"];
    let mut first = place.cron(&options);
    let run = place.wait_for_line("log", " 1");
    first.signal(Signal::TERM);
    assert_eq!(first.code(), 0);
    let _second = place.cron(&options);
    assert_eq!(place.wait_for_line("log", " 2"), run.replace(" 1", " 2"));
}

#[test]
fn lost_lease_or_second_signal_cuts_the_drain() {
    for is_lost in [true, false] {
        let place = with_crontab("@every 1s sh worker");
        let mut cron = place.cron(&["--drain", "1h", "--stop-timeout", "1h", "--leader-file", "leads"]);
        place.wait_for_term(1);
        cron.signal(Signal::TERM);
        wait_until("the drain", || !place.path().join("leads").exists());
        if is_lost {
            assert_eq!(place.run(&["unlock", "e", "--yes"]).code, 0);
        } else {
            cron.signal_again(Signal::TERM);
        }
        assert_eq!(cron.code(), 0);
        place.assert_quiet("journal");
    }
}

#[test]
fn run_of_a_frozen_leader_is_dead_before_the_next_term() {
    let place = with_crontab("@every 1s sh worker");
    let leader = place.cron(&[]);
    place.wait_for_term(1);
    let _follower = place.cron(&[]);
    place.suspend(&leader);
    place.assert_takeover();
}

#[test]
fn killed_guard_ends_only_its_own_run() {
    let place = with_crontab("@every 1s echo $PPID >> a; sleep 100\n@every 1s echo $PPID >> b; sleep 100");
    let _cron = place.cron(&["--timing", "economy"]);
    let guards = ["a", "b"].map(|job| Pid::from_raw(place.wait_for_line(job, "").parse().unwrap()).unwrap());
    outlive(&descendants(guards[0]), || kill_process(guards[0], Signal::KILL).unwrap());
    wait_until("the next run", || place.lines("a").len() > 1);
    assert_eq!(children(guards[1]).len(), 1);
}

#[test]
fn reader_that_stands_still_blocks_only_the_command() {
    let place = with_crontab("@every 1s seq 1000000; touch done\n@every 1s echo >> ticks");
    let mut command = place.command(&["cron", "--name", "e", "crontab", "--drain", "0", "-q"]);
    command.stdout(Stdio::piped());
    let mut cron = Running::start(command);
    wait_until("the other job", || place.lines("ticks").len() > 3);
    cron.signal(Signal::TERM);
    assert_eq!((cron.code(), place.state("e").as_str()), (0, "released"));
    assert!(!place.path().join("done").exists());
}

#[test]
fn follower_watches_its_file_and_reports_differences() {
    let place = with_crontab("#: name=old\n@every 1s echo >> ticks");
    let _leader = place.cron(&["--timing", "economy"]);
    place.wait_for_line("ticks", "");
    assert_eq!(place.run(&["jobs", "e", "pause", "old", "--reason", "test"]).code, 0);
    let _follower = place.cron(&["--watch", "--http", "unix:socket"]);
    place.wait_for_line("output", "crontab loaded");
    let gauges = || {
        let (mut stream, mut text) = (UnixStream::connect(place.path().join("socket")).unwrap(), String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
        stream.read_to_string(&mut text).unwrap();
        ["reload_failed", "differs"].map(|name| text.contains(&format!("crontab_{name}{{name=\"e\"}} 1")))
    };
    std::fs::remove_file(place.path().join("crontab")).unwrap();
    place.wait_for_line("output", "stays in force");
    assert_eq!(gauges(), [true, false]);
    place.write("crontab", "@daily true");
    place.wait_for_line("output", "the leader has another crontab");
    place.wait_for_line("output", "the paused job old is not in the crontab");
    assert_eq!(gauges(), [false, true]);
}

#[test]
fn job_that_leaves_a_daemon_each_second_does_not_exhaust_the_machine() {
    let place = with_crontab("@every 1s echo >> ticks; setsid sleep 1000 &");
    let mut cron = place.cron(&["--timing", "economy", "--drain", "0"]);
    for runs in [15, 30, 45] {
        wait_until("the runs", || place.lines("ticks").len() >= runs);
    }
    place.wait_for_line("output", "because too many runs have left processes behind");
    // A guard and a daemon for each of 32 runs, and those of a run that begins or gives way.
    let processes = descendants(cron.pid());
    assert!((60..=72).contains(&processes.len()), "{}", processes.len());
    println!("{} processes after {} runs", processes.len(), place.lines("ticks").len());
    outlive(&processes, || cron.signal(Signal::TERM));
    assert_eq!(cron.code(), 0);
}

const AS_DAEMON: &str = "#: name=j\n@every 1s daemon echo $(id) $HOME $LOGNAME";

#[test]
fn user_column_is_refused_without_root() {
    let place = with_crontab(AS_DAEMON);
    place.install();
    let (mut command, user) = (Command::new("env"), without_root());
    command.args(user).args(["./program", "--embedded", "other.db", "cron", "--name", "e", "--user-column", "crontab"]);
    command.current_dir(place.path());
    assert_eq!(place.logged(command).code(), 125);
    place.wait_for_line("output", "crontab:2: this process may not act as daemon");
}

#[test]
#[ignore = "needs root"]
fn user_column_changes_the_user() {
    assert!(geteuid().is_root(), "this test needs root");
    let place = with_crontab(AS_DAEMON);
    place.install();
    let expected = Command::new("sh").args(["-c", "echo j: $(id daemon) ~daemon daemon"]).output().unwrap().stdout;
    let _cron = place.cron(&["--user-column"]);
    assert_eq!(place.wait_for_line("output", "j: "), String::from_utf8(expected).unwrap().trim());
}

/// The image has neither `/bin/sh` nor time zones. Its container crashes during a run, and a new one is stopped.
#[test]
fn recipe_works_on_its_second_day() {
    let image = Image::new(Root::Busybox);
    let script = r"#!/bin/busybox sh\necho $2 $JOB_ATTEMPT >> bills\ntest -e go || /bin/busybox sleep 100\n";
    image.build(&format!("mkdir opt && printf '{script}' > opt/bill && chmod 755 opt/bill"));
    let crontab = include_str!("../../../docs/cron.md").split("```").find_map(|block| block.strip_prefix("text\n"));
    image.place.write("crontab", &crontab.unwrap().replace("0 2 * * *", "* * * * * * *"));
    let arguments = ["cron", "--name", "e", "crontab"];
    let first = image.start(&arguments);
    let run = image.place.wait_for_line("bills", "billing@");
    outlive(&[first.pid()], || kill_process(first.pid(), Signal::KILL).unwrap());
    image.place.write("go", "");
    let second = image.start(&arguments);
    wait_until("the next run", || image.place.lines("bills").len() > 2);
    assert_eq!(image.place.lines("bills")[1], run.replace(" 1", " 2"));
    assert_eq!((second.stop(Signal::TERM), image.place.state("e").as_str()), (0, "released"));
}
