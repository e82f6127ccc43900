//! The log speaks of commands, and is all JSON on request.

use dynamo_elector_rig::cli::{Fate, Place, Remote, built_program, descendants, finish, wait_until};
use rustix::process::Signal;
use serde_json::Value;

#[test]
fn log_has_short_lines_in_the_words_of_a_command() {
    let place = Place::new();
    let log = place.run(&["run", "demo", "--restart-limit", "1/1m", "--", "sh", "-c", "exit 2"]).ends_with(122).stderr;
    for line in ["demo: leading, token 1", "demo: the command has ended with exit code 2", "demo: released"] {
        assert!(log.contains(line), "{line}: {log}");
    }
    assert!(log.lines().all(|line| line.len() <= 130 && !line.contains('=') && !line.contains("callback")), "{log}");
}

#[test]
fn advice_names_an_option_and_no_method() {
    let place = Place::new();
    let _run = place.logged(place.command("run demo -- true"));
    assert!(place.wait_for_line("output", "keeps exiting immediately").ends_with("add --on-success exit"));
}

#[test]
fn json_log_has_no_plain_line() {
    let place = Place::new();
    let mut lines = Vec::new();
    for line in ["run e -- no-such-program", "run e --max-term 1M --wrong", "lock k --lease 1ms -- true"] {
        let said = place.run(&format!("--log-format json {line}")).stderr;
        assert!(!said.is_empty(), "{line}");
        lines.extend(said.lines().map(str::to_owned));
    }
    let run = place.logged(place.command("run e --log-format=JSON --http 127.0.0.1:0 -- sleep 100"));
    let elected: Value = serde_json::from_str(&place.wait_for_line("output", "elected")).unwrap();
    assert_eq!((&elected["message"], &elected["name"], &elected["token"]), (&"elected".into(), &"e".into(), &1.into()));
    // The processes beside the command follow the format too.
    wait_until("the command", || descendants(run.pid()).len() == 2);
    run.signal(Signal::KILL);
    place.wait_for_line("output", "killed process had stopped its command by 2");
    for line in lines.into_iter().chain(place.lines("output")) {
        let line: Value = serde_json::from_str(&line).expect(&line);
        assert!(["timestamp", "level", "message"].iter().all(|field| line[field].is_string()), "{line}");
    }
}

#[test]
fn signal_that_has_ended_a_command_is_named() {
    let place = Place::new();
    let killed = "exit code 137 (SIGKILL, perhaps for lack of memory)";
    place.write("dies", "kill -KILL $$");
    place.write("crashes", "kill -ABRT $$");
    place.write("crontab", "* * * * * * * exec sh dies\n");
    for (line, text) in [
        ("run a -- sh dies", killed),
        ("run b -- sh crashes", "exit code 134 (SIGABRT)"),
        ("run c --shards 1 -- sh dies", killed),
        ("cron --name d crontab", killed),
    ] {
        let _running = place.logged(place.command(line));
        assert!(place.wait_for_line("output", "exit code").contains(text), "{line}");
    }
}

#[test]
fn lines_have_a_priority_only_in_the_journal() {
    let place = Place::new();
    let run = |stream: &str| {
        let mut command = std::process::Command::new("sh");
        let line = "--embedded locks.db run demo --restart-limit 1/1m -- false";
        let script = format!(r#"exec 2>log; JOURNAL_STREAM={stream} "$0" {line}"#);
        command.args(["-c", &script]).arg(built_program()).current_dir(place.path());
        finish(command).ends_with(122);
        place.lines("log").iter().map(|line| line[..3].to_owned()).collect::<Vec<_>>()
    };
    let starts = run("$(stat -c %d:%i log)");
    assert!(["<3>", "<6>"].iter().all(|priority| starts.iter().any(|start| start == priority)), "{starts:?}");
    assert!(starts.iter().all(|start| start.starts_with('<')), "{starts:?}");
    assert!(run("1:2").iter().all(|start| !start.starts_with('<')));
}

#[test]
fn log_of_a_frozen_supervisor_says_when_its_command_was_killed() {
    let place = Place::new();
    place.write("work", "echo >> began; exec sleep 600");
    let run = place.logged(place.command("run e -- sh work"));
    place.wait_for_line("began", "");
    run.signal(Signal::STOP);
    place.wait_for_line("output", "the guard killed the command at 2");

    run.signal(Signal::CONT);
    place.wait_for_line("output", "leading, token 2");
    let log = place.lines("output").join("\n");
    assert!(!log.contains("had not stopped"), "{log}");
}

#[test]
fn log_of_a_loss_has_its_cause_and_the_end_of_the_command() {
    let remote = Remote::start();
    let place = &remote.place;
    let _run = place.logged(remote.command(&["run", "e", "--", "sh", "-c", "echo >> began; exec sleep 600"]));
    place.wait_for_line("began", "");
    remote.rule(|_| Fate::RequestLost);
    let loss = place.wait_for_line("output", "the lead is lost");
    assert!(loss.contains("last error: "), "{loss}");

    // On a busy host the guard may come first.
    let is_end = |line: &String| line.contains("the command has stopped") || line.contains("the guard killed");
    wait_until("the end of the command", || place.lines("output").iter().any(is_end));
}

#[test]
fn follower_logs_a_release_by_force_and_no_other() {
    for is_forced in [true, false] {
        let place = Place::new();
        // This lease outlasts the test, so only a release lets the follower lead.
        let leader = place.logged(place.command("--lease 2m run e --owner web-1 -- sleep 600"));
        place.wait_for_line("output", "leading, token 1");
        let _follower = place.logged(place.command("run e --owner web-2 -- sleep 600"));
        place.wait_for_line("output", "waiting: web-1");

        if is_forced {
            // A running leader would notice the release, and might win the next term itself.
            place.suspend(&leader);
            place.run("unlock e --yes").ok();
        } else {
            leader.signal(Signal::TERM);
        }
        place.wait_for_line("output", "leading, token 2");
        let log = place.lines("output").join("\n");
        assert_eq!(log.matches("the term of web-1 was released by force").count(), usize::from(is_forced), "{log}");
    }
}
