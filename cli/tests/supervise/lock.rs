//! `lock`: one run under a lock.

use std::process::Command;
use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Done, Place, Running, built_program, wait_until};
use rustix::process::Signal;

fn holder(place: &Place) -> Running {
    let holder = Running(
        place.command(&["--owner", "web-1", "lock", "k", "--", "sh", "-c", "echo >> held; sleep 100"]).spawn().unwrap(),
    );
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
    assert_eq!(place.run(&["lock", "k", "--stop-timeout", "100ms", "--", "sh", "-c", script]).code, 5);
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

#[test]
fn waiter_says_who_holds_the_lock_and_why_it_gives_up() {
    let place = Place::new();
    let _holder = holder(&place);
    let said = place.run("lock k --wait 3s -- true").ends_with(124).stderr;
    assert!(said.contains("k: waiting: web-1 holds the lock, for "), "{said}");
    assert!(!said.contains("may be dead"), "{said}");
    assert!(said.contains("k: giving up after --wait 3s: web-1 holds the lock"), "{said}");
    assert_eq!(place.run("lock k --try -- true").ends_with(124).stderr, "", "cron would mail it");
    assert!(place.run("lock k --try -v -- true").stderr.contains("giving up: web-1 holds the lock"));
    let _waiter = place.logged(place.command("lock k -- true"));
    place.wait_for_line("output", "waiting: web-1 holds the lock");
}

#[test]
fn waiter_says_that_a_silent_holder_may_be_dead() {
    let place = Place::new();
    let holder = holder(&place);
    holder.signal(Signal::KILL);
    wait_until("the end of the lease", || place.run("status k").code == 1);
    let said = place.run("lock k --wait 1s -- true").ok().stderr;
    assert!(said.contains("web-1 holds the lock") && said.contains("it may be dead"), "{said}");
}

#[test]
fn lock_inside_of_itself_is_refused_at_any_depth() {
    let place = Place::new();
    let program = format!("{} --embedded locks.db", built_program().display());
    for (line, code) in [
        (format!("lock k -- {program} lock k"), 125),
        (format!("lock k -- {program} lock other -- {program} lock k"), 125),
        (format!("run k --restart never -- {program} lock k"), 125),
        (format!("lock k --slots 1 -- {program} lock k --slots 1"), 125),
        (format!("lock k -- {program} lock k --wait 1h -E 9"), 9),
        // These are other locks.
        (format!("lock k --slots 2 -- {program} lock k --slots 2"), 0),
        (format!("lock k -- {program} --table other lock k"), 0),
    ] {
        let mut nested = place.logged(place.command(&format!("{line} -- true")));
        assert_eq!(nested.code(), code, "{line}");
        assert_eq!(place.lines("output").concat().contains("would wait for itself"), code != 0, "{line}");
    }
}

#[test]
fn long_lease_outlasts_a_stall_of_the_table() {
    let place = Place::new();
    let script = "echo >> started; until test -e done; do sleep 0.1; done";
    let start =
        |name, lease| Running::start(place.command(&["lock", name, "--lease", lease, "--", "sh", "-c", script]));
    let (mut long, mut short) = (start("long", "5m"), start("short", "2s"));
    wait_until("both commands", || place.lines("started").len() == 2);
    assert_eq!(place.run("lock long --try -- true").code, 124, "heartbeats stay frequent");
    let stall = place.block_table();
    assert_eq!(short.code(), 123);
    std::thread::sleep(Duration::from_secs(3));
    drop(stall);
    place.write("done", "");
    assert_eq!(long.code(), 0);
    for lease in ["10ms", "2y"] {
        assert!(place.run(&["lock", "k", "--lease", lease, "--", "true"]).ends_with(125).stderr.contains("--lease"));
    }
}

#[test]
fn empty_name_is_refused_with_slots_too() {
    let place = Place::new();
    place.run(&["lock", "", "--slots", "2", "--", "true"]).ends_with(125);
}

#[test]
fn slots_limit_the_commands_and_number_them() {
    let place = Place::new();
    let script = "echo $ELECTION_NAME $ELECTION_SLOT >> slots; exec sleep 100";
    let start = || Running::start(place.command(&["lock", "export", "--slots", "3", "--", "sh", "-c", script]));
    let mut holders = Vec::new();
    for number in 1..=3 {
        holders.push(start());
        wait_until("the next slot", || place.lines("slots").len() == number);
    }
    let mut slots = place.lines("slots");
    let first = slots[0].clone();
    slots.sort();
    assert_eq!(slots, ["export 0", "export 1", "export 2"]);
    assert_eq!(place.run("lock export --slots 3 --try -- true").code, 124);
    holders[0].signal(Signal::KILL);
    let recovered =
        place.run(&["lock", "export", "--slots", "3", "--try", "--", "sh", "-c", "echo export $ELECTION_SLOT"]);
    assert_eq!(recovered.ok().stdout.trim(), first);
    for slots in ["0", "65", "x"] {
        assert!(place.run(&["lock", "k", "--slots", slots, "--", "true"]).ends_with(125).stderr.contains("1 to 64"));
    }
}
