//! Files, hooks and health checks.

use std::process::Stdio;
use std::time::Duration;

use dynamo_elector_rig::cli::{Done, Place, Running, WORKER, children, descendants, wait_for, wait_until};
use rustix::process::Signal;

/// Both files.
const FILES: [&str; 4] = ["--token-file", "token", "--leader-file", "leader"];

fn files(place: &Place) -> [bool; 2] {
    ["token", "leader"].map(|file| place.path().join(file).exists())
}

#[test]
fn files_exist_while_command_runs() {
    let place = Place::new();
    let print = r#"cd /; cat "$ELECTION_TOKEN_FILE"; test -f "${ELECTION_TOKEN_FILE%token}leader" && echo leads"#;
    for token in 1..=2 {
        let run = ["run", "--name", "e", "--on-success", "exit"];
        let Done { code, stdout: output, stderr: error } =
            place.run(&[&run, &FILES[..], &["--", "sh", "-c", print]].concat());
        assert_eq!((code, output), (0, format!("{token}\nleads\n")), "{error}");
        assert_eq!(files(&place), [false; 2]);
    }
    let names = std::fs::read_dir(place.path()).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    assert!(names.into_iter().all(|name| name.starts_with("locks.db")), "only the table is left");
}

#[test]
fn killed_program_leaves_no_files() {
    let place = Place::new();
    let program = place.supervise(&FILES, WORKER);
    place.wait_for_term(1);
    assert_eq!(files(&place), [true; 2]);
    program.signal(Signal::KILL);
    wait_until("the guard", || files(&place) == [false; 2]);
    let effects = place.effects().len();
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(place.effects().len(), effects, "the files are removed after the kill");
}

#[test]
fn files_of_stopped_program_are_gone_before_next_term() {
    let place = Place::new();
    let leader = place.supervise(&FILES, "echo >> started; sleep 100");
    wait_until("the command", || !place.lines("started").is_empty());
    assert_eq!(files(&place), [true; 2]);
    let _next = place.supervise(&[], "ls > found; sleep 100");
    place.suspend(&leader);
    wait_until("the next term", || place.lines("found").contains(&"locks.db".to_owned()));
    assert!(!place.lines("found").iter().any(|file| file == "token" || file == "leader"), "{:?}", place.lines("found"));
}

#[test]
fn files_of_cron_and_serve_are_gone_before_next_term() {
    for verb in ["cron --name e crontab", "serve --name e --listen 127.0.0.1:0"] {
        for is_killed in [true, false] {
            let place = Place::new();
            place.write("crontab", "@manually true\n");
            let leader = place.logged(place.command(&format!("{verb} {}", FILES.join(" "))));
            wait_until("the files", || files(&place) == [true; 2]);
            wait_until("their guard", || descendants(leader.pid()).len() == 2);
            let _next = place.supervise(&[], "ls > found; sleep 100");
            if is_killed {
                leader.signal(Signal::KILL)
            } else {
                place.suspend(&leader)
            }
            place.wait_for_line("found", "locks.db");
            assert!(!place.lines("found").iter().any(|file| file == "token" || file == "leader"), "{verb}");
        }
    }
}

#[test]
fn guard_tells_of_a_file_that_it_cannot_remove() {
    let place = Place::new();
    std::fs::create_dir(place.path().join("folder")).unwrap();
    let script = "mv folder moved; touch folder; echo ready; sleep 100";
    let program =
        place.logged(place.command(&["run", "e", "--leader-file", "folder/leader", "--", "sh", "-c", script]));
    place.wait_for_line("output", "ready");
    program.signal(Signal::KILL);
    place.wait_for_line("output", "folder/leader, although the term is over");
}

/// The elector drops a term whose lease was lost while this program stood still. Then the guard has no time to remove the
/// files.
#[test]
fn files_of_dropped_term_are_removed() {
    let place = Place::new();
    let leader = place.supervise(&FILES, "echo >> started; sleep 100");
    wait_until("the command", || !place.lines("started").is_empty());
    let guard = children(leader.pid())[0];
    rustix::process::kill_process(guard, Signal::STOP).unwrap();
    place.suspend(&leader);
    // No other term replaces them.
    let _blocked = place.block_table();
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(files(&place), [true; 2]);
    leader.signal(Signal::CONT);
    wait_until("the end of the files", || files(&place) == [false; 2]);
    // It kills the command, unless it has been killed by now.
    _ = rustix::process::kill_process(guard, Signal::CONT);
}

#[test]
fn unusable_files_are_refused() {
    let place = Place::new();
    std::fs::write(place.path().join("data"), "12 apples").unwrap();
    for (path, problem) in [
        ("missing/x", "No such file"),
        ("data/x", "Not a directory"),
        ("data", "not written"),
        ("/dev/null", "can't use"),
    ] {
        let Done { code, stderr: error, .. } = place.run(&["run", "--name", "e", "--leader-file", path, "--", "true"]);
        assert!(code == 125 && error.contains(path) && error.contains(problem), "{code}: {error}");
    }
    let same = ["--token-file", "same", "--leader-file", "./same"];
    let Done { code, stderr: error, .. } = place.run(&[&["run", "--name", "e"], &same[..], &["--", "true"]].concat());
    assert!(code == 125 && error.contains("are the same file"), "{code}: {error}");
    assert_eq!(place.lines("data").len() + std::fs::read_dir(place.path()).unwrap().count(), 1);
}

/// A follower starts, and both have the same settings.
#[test]
fn only_files_of_dead_processes_are_removed_at_the_start() {
    let place = Place::new();
    for file in ["token", "leader"] {
        std::fs::write(place.path().join(file), "").unwrap();
    }
    let leader = place.supervise(&FILES, "sleep 100");
    wait_until("the token", || place.lines("token") == ["1"]);
    let _follower = place.follow(&[&FILES[..], &["--on-elected", "ls > found"]].concat(), "sleep 100");
    assert_eq!(files(&place), [true; 2]);
    drop(leader);
    wait_until("the next token", || place.lines("token") == ["2"]);
    assert!(!place.lines("found").contains(&"leader".to_owned()));
}

/// Two replicas on one machine have the same settings.
#[test]
fn files_of_another_process_are_kept() {
    let place = Place::new();
    let mut leader = place.supervise(&FILES, "echo first >> terms; sleep 100");
    place.wait_for_line("terms", "first");
    let mut follower = place.follow(&FILES, "sleep 100");
    follower.signal(Signal::TERM);
    assert_eq!((follower.code(), files(&place)), (143, [true; 2]));
    let _next = place.follow(&FILES, "echo next >> terms; sleep 100");
    // Either of them may lead then.
    while place.lines("terms").last().is_none_or(|leader| leader == "first") {
        let terms = place.lines("terms").len();
        assert_eq!(place.run(&["unlock", "e", "--yes"]).code, 0);
        wait_until("the next term", || place.lines("terms").len() > terms);
    }
    // The first one notices at its next heartbeat.
    std::thread::sleep(Duration::from_secs(1));
    leader.signal(Signal::TERM);
    assert_eq!((leader.code(), files(&place)), (143, [true; 2]));
}

#[test]
fn hooks_run_around_the_command() {
    let place = Place::new();
    let hooks = [
        "--on-elected",
        "echo elected $ELECTION_NAME $ELECTION_FENCING_TOKEN >> log",
        "--on-lost",
        "sleep 0.2; echo lost $ELECTION_FENCING_TOKEN >> log; cat; echo output",
    ];
    let run = [&["run", "--name", "e", "--restart-limit", "2/60s"], &hooks[..]].concat();
    let Done { code, stdout: output, .. } =
        place.run(&[&run, &["--", "sh", "-c", "echo command >> log; exit 4"][..]].concat());
    assert_eq!((code, output.as_str()), (122, ""), "stdout is that of the command");
    assert_eq!(place.lines("log"), ["elected e 1", "command", "lost 1", "elected e 2", "command", "lost 2"]);
}

#[test]
fn failed_hook_releases_leadership() {
    let place = Place::new();
    let run = ["run", "--name", "e", "--restart", "never", "--on-elected", "exit 3", "--", "touch", "started"];
    let Done { code, stderr: error, .. } = place.run(&run);
    assert!(code == 125 && error.contains("--on-elected has ended with exit code 3"), "{code}: {error}");
    assert!(!place.path().join("started").exists());
}

/// Each one leaves a daemon in a session of its own, and hangs.
#[test]
fn hooks_and_checks_are_dead_before_next_term() {
    let place = Place::new();
    let short = ["--hook-timeout", "1s", "--restart-limit", "100/1s"];
    let _hooks = place.supervise(&[&["--on-elected", WORKER], &short[..]].concat(), "touch started");
    // On a busy machine, the first hooks may be killed before their daemons have acted.
    let first =
        wait_for("a daemon", || place.effects().iter().find(|effect| effect.who == "daemon").map(|it| it.token));
    let check = ["--check", WORKER, "--check-every", "100ms", "--check-timeout", "500ms", "--check-failures", "2"];
    let checks = place.supervise(&check, "sleep 100");
    wait_until("a second program", || place.effects().last().is_some_and(|effect| effect.token > first + 2));
    checks.signal(Signal::KILL);
    let token = place.effects().last().unwrap().token;
    wait_until("the next term", || place.effects().last().is_some_and(|effect| effect.token > token));
    place.assert_no_overlap();
    assert!(!place.path().join("started").exists());
}

#[test]
fn hook_after_a_term_delays_nobody() {
    let place = Place::new();
    let hook = "until test -e next; do sleep 0.01; done; echo >> lost";
    let mut leader = place.supervise(&["--on-lost", hook, "--hook-timeout", "30s"], "echo >> started; sleep 100");
    place.wait_for_line("started", "");
    let _next = place.follow(&[], "echo >> next; sleep 100");
    leader.signal(Signal::TERM);
    assert_eq!((leader.code(), place.lines("lost").len()), (143, 1));
}

#[test]
fn hook_after_a_term_is_killed_after_its_time() {
    let hook = ["--on-lost", "sleep 100", "--hook-timeout", "1s", "--", "true"];
    let Done { code, stderr: error, .. } =
        Place::new().run(&[&["run", "--name", "e", "--on-success", "exit"], &hook[..]].concat());
    assert!(code == 0 && error.contains("--on-lost has not ended within 1s"), "{code}: {error}");
}

/// The command ignores `SIGTERM`, so it is killed just before its lease runs out.
#[test]
fn hook_runs_after_lost_lease() {
    let places: Vec<Place> = std::iter::repeat_with(Place::new).take(8).collect();
    let script = "trap '' TERM; echo >> started; while true; do sleep 0.02; done";
    let _programs: Vec<Running> =
        places.iter().map(|place| place.supervise(&["--on-lost", "echo >> lost"], script)).collect();
    wait_until("the commands", || places.iter().all(|place| !place.lines("started").is_empty()));
    let _blocked: Vec<_> = places.iter().map(Place::block_table).collect();
    wait_until("the hooks", || places.iter().all(|place| !place.lines("lost").is_empty()));
}

#[test]
fn unhealthy_command_counts_as_failed() {
    let place = Place::new();
    let check = ["--check", "echo >> checked; test ! -e ill", "--check-every", "50ms", "--restart", "never"];
    // It ends well after the signal.
    let script = "trap 'exit 0' TERM; echo >> started; while true; do sleep 0.01; done";
    let mut program = place.supervise(&check, script);
    place.wait_for_line("started", "");
    wait_until("some checks", || place.lines("checked").len() > 4);
    assert!(program.0.try_wait().unwrap().is_none(), "it is healthy");
    place.write("ill", "");
    assert_eq!(program.code(), 143);
}

/// It may take long to stop.
#[test]
fn files_are_gone_when_unhealthy_command_must_stop() {
    let place = Place::new();
    let check =
        ["--check", "test -e ready || exit 0; cat $ELECTION_TOKEN_FILE >> checked; exit 1", "--check-every", "50ms"];
    let script = "trap 'sleep 0.5; ls > found; exit' TERM; touch ready; while true; do sleep 0.01; done";
    let mut program = place.supervise(&[&FILES[..], &check, &["--restart", "never"]].concat(), script);
    assert_eq!(program.code(), 143);
    assert_eq!(place.lines("checked"), ["1"; 3]);
    let found = place.lines("found");
    assert!(!found.is_empty() && !found.iter().any(|file| file == "token" || file == "leader"), "{found:?}");
}

/// As after `2>&1 | head`.
#[test]
fn closed_stderr_changes_no_decision() {
    let place = Place::new();
    let check = ["--check", "echo >> checked; exit 1", "--check-every", "50ms", "--check-failures", "5"];
    let run = [&["run", "--name", "e", "--restart", "never"], &check[..], &["--", "sleep", "100"]].concat();
    let mut program = place.command(&run);
    let (reader, writer) = std::io::pipe().unwrap();
    program.stderr(writer);
    drop(reader);
    let code = program.status().unwrap().code();
    assert_eq!((place.lines("checked").len(), code), (5, Some(143)));
}

#[test]
fn ended_command_is_not_unhealthy() {
    let place = Place::new();
    let check = ["--check", "exit 1", "--check-every", "2s", "--check-failures", "1", "--settle", "3s"];
    let run = ["run", "--name", "e", "--on-success", "exit"];
    let Done { code, stderr: error, .. } = place.run(&[&run, &check[..], &["--", "true"]].concat());
    assert_eq!(code, 0, "{error}");
}

/// Whoever reads the log stands still, and the command has filled the pipe.
#[test]
fn unhealthy_command_is_stopped_although_the_log_is_stuck() {
    let place = Place::new();
    let check = ["--check", "exit 1", "--check-every", "50ms", "--restart", "never"];
    let run = [&["run", "--name", "e"], &check[..], &["--", "sh", "-c", "yes >&2"]].concat();
    let mut command = place.command(&run);
    command.stderr(Stdio::piped());
    let mut program = Running::start(command);
    wait_until("the end", || program.0.try_wait().unwrap().is_some());
    assert_eq!(program.code(), 128 + 15);
}

/// As `pkill -KILL elector-guard` does.
#[test]
fn command_dies_with_its_guard_while_a_check_runs() {
    let place = Place::new();
    let leader = place.supervise(&["--check", "sleep 100", "--check-every", "100ms", "--check-timeout", "1h"], WORKER);
    place.wait_for_term(1);
    wait_until("the check", || children(leader.pid()).len() == 2);
    for guard in children(leader.pid()) {
        // The end of one may have ended the other.
        _ = rustix::process::kill_process(guard, Signal::KILL);
    }
    place.wait_for_term(2);
    place.assert_no_overlap();
}

#[test]
fn users_files_of_digits_are_kept() {
    let place = Place::new();
    for (option, text) in [("--leader-file", "4711\n"), ("--token-file", "1\n2\n"), ("--token-file", "4711")] {
        place.write("ids", text);
        assert_eq!(place.run(&["run", "--name", "e", "--on-success", "exit", option, "ids", "--", "true"]).code, 125);
        assert_eq!(std::fs::read_to_string(place.path().join("ids")).unwrap(), text);
    }
}

/// Both run under one lease. The first check loses its guard, and the next ones take too long.
#[test]
fn end_of_one_command_spares_the_other() {
    let place = Place::new();
    let check = ["--check", "echo >> checks; test -e once || { touch once; kill -9 $PPID; }; sleep 100"];
    let times = ["--check-every", "50ms", "--check-timeout", "2s", "--check-failures", "1000"];
    let _leader = place.supervise(&[&check[..], &times].concat(), WORKER);
    wait_until("three checks", || place.lines("checks").len() > 2);
    place.write("journal", "");
    place.wait_for_term(1);
}
