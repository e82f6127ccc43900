//! `lock`: one run under a lock.

use std::process::Command;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Done, Place, Running, wait_until};

fn holder(place: &Place) -> Running {
    let holder = Running(place.command(&["lock", "k", "--", "sh", "-c", "echo >> held; sleep 100"]).spawn().unwrap());
    wait_until("the holder", || !place.lines("held").is_empty());
    holder
}

#[test]
fn exit_code_is_that_of_the_command() {
    let place = Place::new();
    for (script, code) in [("exit 0", 0), ("exit 77", 77), ("kill -9 $$", 137), ("kill -TERM $$", 143)] {
        assert_eq!(place.run(&["lock", "k", "--", "sh", "-c", script]).code, code, "{script}");
    }
    std::fs::write(place.path().join("data"), "no program").unwrap();
    for (program, code) in [("no-such-program", 127), ("./data", 126)] {
        let Done { code: found, stderr: error, .. } = place.run(&["lock", "k", "--", program]);
        assert!(found == code && error.contains(program), "{found}: {error}");
    }
}

#[test]
fn held_lock_has_its_own_exit_code() {
    let place = Place::new();
    let _holder = holder(&place);
    assert_eq!(place.run(&["lock", "k", "--try", "--", "true"]).code, 124);
    assert_eq!(place.run(&["lock", "k", "--try", "-E", "99", "--", "true"]).code, 99);
    let start = Instant::now();
    assert_eq!(place.run(&["lock", "k", "--wait", "1s", "--", "true"]).code, 124);
    assert!(start.elapsed() >= Duration::from_secs(1));
    assert_eq!(place.run(&["lock", "other", "--try", "--", "true"]).code, 0);
}

/// No shell reads the words, and nothing is lost on the way.
#[test]
fn arguments_and_streams_reach_the_command_unchanged() {
    let place = Place::new();
    let words = ["--wait", "a b", "$HOME", "*", "", "-E", "'", "\\"];
    let arguments = [&["lock", "k", "--", "printf", "%s|"], &words[..]].concat();
    assert_eq!(place.run(&arguments).stdout, words.join("|") + "|");
    let mut command = place.command(&["lock", "k", "--", "sh", "-c", "cat; echo problem >&2"]);
    std::fs::write(place.path().join("input"), "from stdin").unwrap();
    let output = command.stdin(std::fs::File::open(place.path().join("input")).unwrap()).output().unwrap();
    assert_eq!((output.stdout, output.stderr), (b"from stdin".to_vec(), b"problem\n".to_vec()));
}

/// What a command leaves behind would act without the lock.
#[test]
fn background_processes_end_with_the_command() {
    let place = Place::new();
    let script = "setsid sh -c 'while true; do echo >> alive; sleep 0.01; done' & until test -s alive; do sleep 0.01; done; exit 5";
    assert_eq!(place.run(&["lock", "k", "--", "sh", "-c", script]).code, 5);
    place.assert_quiet("alive");
}

#[test]
fn command_ignores_what_it_would_ignore_without_this_program() {
    let place = Place::new();
    let lock = place.command(&["lock", "k", "--", "sh", "-c", "kill -HUP $$; exit 3"]);
    let status = Command::new("nohup").arg(lock.get_program()).args(lock.get_args()).current_dir(place.path()).status();
    assert_eq!(status.unwrap().code(), Some(3));
}

#[test]
fn settings_can_be_split_between_options_and_environment() {
    let place = Place::new();
    let mut lock = place.command(&["lock", "--sort-value", "v", "k", "--", "sh", "-c", "exit 3"]);
    assert_eq!(lock.env("DYNAMO_ELECTOR_SORT_KEY", "s").status().unwrap().code(), Some(3));
}

/// Lower codes are those of the command.
#[test]
fn wrong_option_has_its_own_exit_code() {
    let place = Place::new();
    assert_eq!(place.run(&["lock", "--no-such-option", "k", "--", "true"]).code, 125);
    assert_eq!(place.run(&["lock", "--help"]).code, 0);
}
