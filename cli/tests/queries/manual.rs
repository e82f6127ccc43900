//! The help, its tips, `completions` and `man`.

use dynamo_elector_rig::cli::{Done, Place, Server, finish, program, wait_for};
use tempfile::TempDir;

#[test]
fn completions_have_all_visible_commands() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let mut command = program();
        command.args(["completions", shell]);
        let completions = finish(command).ok().stdout;
        assert!(completions.contains("is-leader") && completions.contains("fence-record"), "{shell}");
        assert!(!completions.contains("__guard"), "{shell}");
    }
}

#[test]
fn help_is_printed_once() {
    for arguments in [&["--help"][..], &["run", "--help"], &["help", "jobs"]] {
        let mut command = program();
        command.args(arguments);
        assert_eq!(finish(command).ok().stdout.matches("Usage:").count(), 1, "{arguments:?}");
    }
}

#[test]
fn command_without_dashes_gets_a_tip() {
    for arguments in [&["run", "--name", "e", "true"][..], &["lock", "k", "true"]] {
        let mut command = program();
        command.args(arguments);
        let done = finish(command);
        assert!(done.code == 125 && done.stderr.contains("write `--` before the command"), "{done:?}");
    }
}

#[test]
fn manual_has_a_page_for_each_command() {
    let mut page = program();
    page.arg("man");
    assert!(finish(page).ok().stdout.contains(".SH SYNOPSIS"));
    let folder = TempDir::new().unwrap();
    let mut pages = program();
    pages.args(["man", "--write-to"]).arg(folder.path());
    finish(pages).ok();
    for name in ["dynamo-elector", "dynamo-elector-run", "dynamo-elector-jobs-pause"] {
        let page = std::fs::read_to_string(folder.path().join(format!("{name}.1"))).unwrap();
        assert!(page.contains(".SH SYNOPSIS"), "{name}");
    }
    assert!(!folder.path().join("dynamo-elector-__guard.1").exists());
}

#[test]
fn options_of_other_lock_commands_get_a_tip() {
    for (line, tip) in [
        ("lock k --timeout 30 -- true", "`--wait DURATION`"),
        ("lock k --timeout=30 -- true", "`--wait DURATION`"),
        ("lock -w 30 k -- true", "`--wait DURATION`"),
        ("lock -n k -- true", "`--try`"),
        ("lock k --ttl 60 -- true", "`--lease DURATION`"),
        ("lock k -c true", "sh -c 'LINE'"),
        ("run demo ./worker", "write `--` before"),
        ("run demo", "write `--` before"),
    ] {
        let mut command = program();
        command.args(line.split(' '));
        let done = finish(command);
        assert!(done.code == 125 && done.stderr.contains(tip) && !done.stderr.contains("similar"), "{line}: {done:?}");
    }
}

#[test]
fn help_begins_with_an_example_and_has_the_table_options_once() {
    for line in ["--help", "lock --help", "lock -h", "help run", "jobs e pause --help", "table create -h"] {
        let mut command = program();
        command.args(line.split(' '));
        let help = finish(command).ok().stdout;
        assert!(help.split("Usage:").next().unwrap().contains("Example: dynamo-elector "), "{help}");
        assert_eq!(help.contains("--partition-key"), line == "--help", "{help}");
    }
}

fn run(line: &str) -> Done {
    let mut command = program();
    command.args(line.split(' '));
    finish(command)
}

#[test]
fn option_of_another_verb_gets_a_tip_and_no_nearest_spelling() {
    for (line, tip) in [
        ("run e --drain 5s -- true", "`--stop-timeout DURATION`"),
        ("lock e --drain 5s -- true", "`--stop-timeout DURATION`"),
        ("serve e --stop-timeout 5s", "`--drain DURATION`"),
        ("cron e crontab --restart never", "have `--restart`: run"),
        ("run e --slots 2 -- true", "have `--slots`: lock"),
    ] {
        let done = run(line);
        assert!(done.code == 125 && done.stderr.contains(tip) && !done.stderr.contains("similar"), "{line}: {done:?}");
    }
    assert!(run("run e --regoin x -- true").stderr.contains("--region"), "a typo keeps its suggestion");
}

#[test]
fn tip_is_right_or_absent() {
    for (line, expected) in [
        ("version", Some("`--version`")),
        ("force-unlock k", Some("`unlock NAME`")),
        ("stop e", Some("`pause NAME`")),
        ("status", Some("`list`")),
        ("hand-off", Some("`list`")),
        ("status -o json", Some("`--json`")),
        ("list --format json", Some("`--json`")),
        ("stauts e", Some("exists: 'status'")),
        ("histo e", Some("exists: 'history'")),
        ("status e --verfy", Some("exists: '--verify'")),
        ("--verify status e", Some("after the name of the command")),
        ("--portable-guard lock k -- true", Some("after the name of the command")),
        ("remove e", None),
        ("unpause e", None),
        ("start e", None),
        ("status e -x", None),
    ] {
        let stderr = run(line).ends_with(2).stderr;
        let tips: Vec<_> = stderr.lines().filter(|line| line.contains("tip:")).collect();
        let is_right =
            tips.len() == expected.iter().len() && tips.iter().zip(expected).all(|(tip, it)| tip.contains(it));
        assert!(is_right, "{line}: {stderr}");
    }
}

#[test]
fn help_of_hand_off_says_what_happens_without_a_standby() {
    let help = run("help hand-off").ok().stdout;
    assert!(help.contains("standby") && help.contains("`transfer`"), "{help}");
}

#[test]
fn usage_has_the_name_in_help_errors_and_manual() {
    let usage = "jobs <NAME> backfill [OPTIONS] <JOB> <FROM> <UNTIL>";
    assert!(run("jobs x backfill --help").ok().stdout.contains(usage));
    assert!(run("jobs x backfill").ends_with(2).stderr.contains("jobs <NAME> backfill"));
    assert!(run("cron crontab").ends_with(125).stderr.contains("cron [OPTIONS] <NAME> <FILE>"));
    let folder = TempDir::new().unwrap();
    run(&format!("man --write-to {}", folder.path().display())).ok();
    let page = std::fs::read_to_string(folder.path().join("dynamo-elector-jobs-backfill.1")).unwrap();
    assert!(page.contains("jobs <NAME> backfill"), "{page}");
}

#[test]
fn help_and_manual_name_variables_and_exit_codes() {
    let folder = TempDir::new().unwrap();
    run(&format!("man --write-to {}", folder.path().display())).ok();
    for (verb, texts) in [
        ("run", &["ELECTION_FENCING_TOKEN", "ELECTION_CHECKPOINT_URL", "122", "125"][..]),
        ("lock", &["ELECTION_SLOT", "123", "124"]),
        ("cron", &["JOB_RUN_ID", "JOB_MESSAGE", "125"]),
        ("status", &["Unknown"]),
    ] {
        let page = std::fs::read_to_string(folder.path().join(format!("dynamo-elector-{verb}.1"))).unwrap();
        for (text, heading) in [(run(&format!("{verb} --help")).stdout, "Exit codes:"), (page, "EXIT STATUS")] {
            assert!(text.contains(heading) && texts.iter().all(|part| text.contains(part)), "{text}");
        }
    }
}

#[test]
fn name_may_come_first_and_each_server_takes_both_options() {
    let place = Place::new();
    place.write("crontab", "@daily true\n");
    for (name, line) in [
        ("a", "cron a crontab --listen unix:a"),
        ("b", "cron b --http unix:b crontab"),
        ("c", "serve c --http unix:c"),
        ("d", "run d --listen unix:d -- sleep 600"),
    ] {
        let _process = place.logged(place.command(line));
        let server = Server::Unix(place.path().join(name));
        let status = wait_for(line, || server.send("GET /leader", "").ok().filter(|leader| leader.status == 200));
        assert_eq!(status.json()["name"], name);
    }
    let _ui = place.logged(place.command("ui --http unix:ui"));
    wait_for("the pages", || Server::Unix(place.path().join("ui")).send("GET /ui/", "").ok());
    assert!(place.run("cron e crontab --dry-run").ok().stdout.contains("true"));
    place.run("cron e crontab --name f").ends_with(125);
}
