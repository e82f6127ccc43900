//! The log names command-line options instead of the library's API. With `--log-format json`, every line is JSON.

use std::process::Command;
use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks, case};
use dynamo_elector_rig::cli::{Fate, Place, Remote, built_program, descendants, exit, finish, outlive, wait_until};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::{output, with_script};

#[test]
fn log_has_short_lines_in_the_words_of_a_command() {
    let place = Place::new();

    let log = finish(with_script(&place, "run demo --restart-limit 1/1m", "exit 2")).ends_with(exit::GAVE_UP).stderr;

    for message in ["demo: leading, token 1", "demo: the command has ended with exit code 2", "demo: released"] {
        assert_contains(&log, message);
    }
    for line in log.lines() {
        assert_in_range(&format!("the length of {line:?}"), line.len(), ..=130);
    }
    // The library's messages must not appear. They have `key=value` fields and mention callbacks.
    assert_lacks(&log, "=");
    assert_lacks(&log, "callback");
}

#[test]
fn advice_names_an_option_and_no_method() {
    let place = Place::new();
    let _run = place.logged(place.command("run demo -- true"));

    let advice = place.wait_for_line("output", "keeps exiting immediately");

    assert!(advice.ends_with("add --on-success exit"), "{advice}");
}

#[test]
fn json_log_has_no_plain_line() {
    let place = Place::new();
    let mut lines = Vec::new();
    for refused in ["run e -- no-such-program", "run e --max-term 1M --wrong", "lock k --lease 1ms -- true"] {
        let error = place.run(&format!("--log-format json {refused}")).stderr;
        assert!(!error.is_empty(), "`{refused}` has logged nothing");
        lines.extend(error.lines().map(str::to_owned));
    }

    let run = place.logged(place.command("run e --log-format=JSON --http 127.0.0.1:0 -- sleep 100"));
    let elected: Value = serde_json::from_str(&place.wait_for_line("output", "elected")).unwrap();
    assert_eq!(elected["message"], "elected");
    assert_eq!(elected["name"], "e");
    assert_eq!(elected["token"], 1);

    // The guard process, which stops the command if `run` is killed, logs JSON too. The `2` at the end of the expected
    // text is the first digit of a timestamp.
    wait_until("the guard and the command", || descendants(run.pid()).len() == 2);
    run.signal(Signal::KILL);
    place.wait_for_line("output", "killed process had stopped its command by 2");
    lines.extend(place.lines("output"));

    for line in lines {
        let entry: Value = serde_json::from_str(&line).expect(&line);
        for field in ["timestamp", "level", "message"] {
            assert!(entry[field].is_string(), "{field} is missing from {line}");
        }
    }
}

#[test]
fn signal_that_has_ended_a_command_is_named() {
    let place = Place::new();
    place.write("dies", "kill -KILL $$");
    place.write("crashes", "kill -ABRT $$");
    place.write("crontab", "* * * * * * * exec sh dies\n");
    let killed = "exit code 137 (SIGKILL, perhaps lack of memory)";

    for (line, message) in [
        ("run a -- sh dies", killed),
        ("run b -- sh crashes", "exit code 134 (SIGABRT)"),
        ("run c --shards 1 -- sh dies", killed),
        ("cron --name d crontab", killed),
    ] {
        let _case = case!(line);
        let _running = place.logged(place.command(line));
        assert_contains(place.wait_for_line("output", "exit code"), message);
    }
}

#[test]
fn failed_run_of_cron_is_one_error_in_each_format() {
    for format in ["text", "json"] {
        let _case = case!(format);
        let place = Place::new();
        place.write("crontab", "* * * * * * * test -e failed && exit; touch failed; exit 3\n");
        let mut cron = place.logged(place.command(&format!("--log-format {format} cron --name e crontab")));

        place.wait_for_line("output", "ERROR");
        cron.signal(Signal::TERM);
        cron.ended();

        let log = output(&place);
        assert_eq!(log.matches("ERROR").count(), 1, "{log}");
    }
}

#[test]
fn quiet_log_has_the_failure_of_a_command() {
    for line in ["run e -q -- false", "run e -q --shards 1 --rebalance-delay 0 -- false"] {
        let _case = case!(line);
        let place = Place::new();
        let _running = place.logged(place.command(line));

        let error = place.wait_for_line("output", "exit code 1");
        assert_lacks(error, "giving up");
    }
}

/// systemd sets `JOURNAL_STREAM` to the device and inode of the stream to the journal. A child process may inherit the
/// variable although its stderr goes elsewhere.
#[test]
fn lines_have_a_priority_only_in_the_journal() {
    let place = Place::new();
    let log_with_journal_stream = |stream: &str| {
        let arguments = "--embedded locks.db run demo --restart-limit 1/1m -- false";
        let script = format!(r#"exec 2>log; JOURNAL_STREAM={stream} "$0" {arguments}"#);
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).arg(built_program()).current_dir(place.path());
        finish(shell).ends_with(exit::GAVE_UP);
        place.lines("log")
    };

    let journal = log_with_journal_stream("$(stat -c %d:%i log)");
    for (level, priority) in [("error", "<3>"), ("info", "<6>")] {
        assert!(journal.iter().any(|line| line.starts_with(priority)), "no line has the level {level}: {journal:?}");
    }
    assert!(journal.iter().all(|line| line.starts_with('<')), "a line has no priority: {journal:?}");

    let other_file = log_with_journal_stream("1:2");
    assert!(!other_file.iter().any(|line| line.starts_with('<')), "a line has a priority: {other_file:?}");
}

#[test]
fn log_of_a_frozen_supervisor_says_when_its_command_was_killed() {
    let place = Place::new();
    place.write("work", "echo >> began; exec sleep 600");
    let run = place.logged(place.command("run e -- sh work"));
    place.wait_for_line("began", "");

    run.signal(Signal::STOP);
    // The `2` at the end of the expected text is the first digit of a timestamp.
    place.wait_for_line("output", "the guard killed the command at 2");

    run.signal(Signal::CONT);
    place.wait_for_line("output", "leading, token 2");
    assert_lacks(output(&place), "had not stopped");
}

/// The log need not have the end of the command, because a slow `run` notices that end only after the hard limit. The
/// second script suspends `run` to be that slow.
#[test]
fn loss_ends_the_command_and_the_log_has_its_cause() {
    let obeys = "echo $$ > began; exec sleep 600";
    let suspends_run = "trap 'kill -STOP $(cat run); exit' TERM; echo $$ > began; while :; do sleep 0.05; done";

    for script in [obeys, suspends_run] {
        let _case = case!(script);
        let remote = Remote::start();
        let place = &remote.place;
        let run = place.logged(remote.command(&["run", "e", "--", "sh", "-c", script]));
        place.write("run", &run.pid().to_string());
        let command = place.pid_in("began");

        outlive(&[command], || remote.rule(|_| Fate::RequestLost));
        std::thread::sleep(Duration::from_secs(1));
        run.signal(Signal::CONT);

        assert_contains(place.wait_for_line("output", "the lead is lost"), "last error: ");
    }
}

#[test]
fn log_of_a_loss_has_the_end_of_the_command_if_the_hard_limit_is_far() {
    let place = Place::new();
    place.write("work", "echo >> began; exec sleep 600");
    let _run = place.logged(place.command("--lease 20s run e -- sh work"));
    place.wait_for_line("began", "");

    place.run("unlock e --yes --fencing-token 1").ok();

    place.wait_for_line("output", "the lead is lost");
    place.wait_for_line("output", "the command has stopped");
}

#[test]
fn follower_logs_a_release_by_force_and_no_other() {
    #[derive(Debug)]
    enum Release {
        ByOperator,
        ByLeader,
    }

    for (release, expected_warnings) in [(Release::ByOperator, 1), (Release::ByLeader, 0)] {
        let place = Place::new();
        // This lease outlasts the test, so only a release lets the follower lead.
        let leader = place.logged(place.command("--lease 2m run e --owner web-1 -- sleep 600"));
        place.wait_for_line("output", "leading, token 1");
        let _follower = place.logged(place.command("run e --owner web-2 -- sleep 600"));
        place.wait_for_line("output", "waiting: web-1");

        match release {
            Release::ByOperator => {
                // A running leader would notice the release, and might win the next term itself.
                place.suspend(&leader);
                place.run("unlock e --yes --fencing-token 1").ok();
            }
            Release::ByLeader => leader.signal(Signal::TERM),
        }
        place.wait_for_line("output", "leading, token 2");

        let log = output(&place);
        let warnings = log.matches("the term of web-1 was released by force").count();
        assert_eq!(warnings, expected_warnings, "{release:?}: {log}");
    }
}
