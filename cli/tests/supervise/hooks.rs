//! Tests of `--token-file` and `--leader-file`, of hooks, and of health checks.

use std::process::Stdio;
use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, Running, WORKER, children, descendants, exit, finish, wait_for, wait_until};
use rustix::process::{Signal, kill_process};

use crate::support::{assert_fails, has_file, signal_survivors, with_script};

const FILE_OPTIONS: [&str; 4] = ["--token-file", "token", "--leader-file", "leader"];
const BOTH_FILES: [&str; 2] = ["token", "leader"];
const NO_FILES: [&str; 0] = [];

/// Which of the token file and the leader file exist.
fn term_files(place: &Place) -> Vec<&'static str> {
    BOTH_FILES.into_iter().filter(|file| has_file(place, file)).collect()
}

/// Checks that a script has run `ls > found`, and that neither the token file nor the leader file existed then.
#[track_caller]
fn assert_script_found_no_term_files(place: &Place) {
    let found = place.lines("found");
    assert!(!found.is_empty(), "no script has listed the folder");
    assert!(!found.iter().any(|file| BOTH_FILES.contains(&file.as_str())), "the script has found {found:?}");
}

fn file_names(place: &Place) -> Vec<String> {
    let entries = std::fs::read_dir(place.path()).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn files_exist_while_command_runs() {
    let place = Place::new();
    let run = format!("run --name e --on-success exit {}", FILE_OPTIONS.join(" "));
    // The path in `ELECTION_TOKEN_FILE` must stay valid after the command has changed its working directory.
    let script = r#"cd /; cat "$ELECTION_TOKEN_FILE"; test -f "${ELECTION_TOKEN_FILE%token}leader" && echo leads"#;

    for fencing_token in 1..=2 {
        let done = finish(with_script(&place, &run, script)).ok();
        assert_eq!(done.stdout, format!("{fencing_token}\nleads\n"));
        assert_eq!(term_files(&place), NO_FILES);
    }

    let names = file_names(&place);
    assert!(names.iter().all(|name| name.starts_with("locks.db")), "only the table may be left: {names:?}");
}

#[test]
fn killed_program_leaves_no_files() {
    let place = Place::new();
    let program = place.supervise(&FILE_OPTIONS, WORKER);
    place.wait_for_term(1);
    assert_eq!(term_files(&place), BOTH_FILES);

    program.signal(Signal::KILL);
    wait_until("the guard to remove the files", || term_files(&place) == NO_FILES);

    let effects = place.effects().len();
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(place.effects().len(), effects, "the guard must kill the command before it removes the files");
}

#[test]
fn program_that_is_killed_or_suspended_just_as_a_file_appears_leaves_no_files() {
    for verb in ["run e FILES -- sleep 100", "cron e crontab FILES", "serve e --listen 127.0.0.1:0 FILES"] {
        for signal in [Signal::KILL, Signal::STOP] {
            let _case = case!(verb, signal);
            let place = Place::new();
            place.write("crontab", "@manually true\n");
            let options = format!("--timing aggressive {}", FILE_OPTIONS.join(" "));
            let mut program = place.logged(place.command(&verb.replace("FILES", &options)));

            // The pauses of `wait_until` would miss the moment.
            while term_files(&place) == NO_FILES {
                assert!(program.0.try_wait().unwrap().is_none(), "the program has exited");
                std::thread::sleep(Duration::from_micros(50));
            }
            program.signal(signal);

            let is_left = |name: &String| BOTH_FILES.iter().any(|file| name.starts_with(file));
            wait_until("the guard to remove the files", || !file_names(&place).iter().any(is_left));
        }
    }
}

#[test]
fn files_of_stopped_program_are_gone_before_next_term() {
    let place = Place::new();
    let leader = place.supervise(&FILE_OPTIONS, "echo >> started; sleep 100");
    place.wait_for_line("started", "");
    assert_eq!(term_files(&place), BOTH_FILES);
    let _next = place.supervise(&[], "ls > found; sleep 100");

    place.suspend(&leader);

    place.wait_for_line("found", "locks.db");
    assert_script_found_no_term_files(&place);
}

#[test]
fn files_of_cron_and_serve_are_gone_before_next_term() {
    #[derive(Debug)]
    enum Fault {
        Killed,
        Suspended,
    }

    for verb in ["cron --name e crontab", "serve --name e --listen 127.0.0.1:0"] {
        for fault in [Fault::Killed, Fault::Suspended] {
            let _case = case!(verb, fault);
            let place = Place::new();
            place.write("crontab", "@manually true\n");
            let leader = place.logged(place.command(&format!("{verb} {}", FILE_OPTIONS.join(" "))));
            wait_until("the files", || term_files(&place) == BOTH_FILES);
            wait_until("the guard of the files", || descendants(leader.pid()).len() == 2);
            let _next = place.supervise(&[], "ls > found; sleep 100");

            match fault {
                Fault::Killed => leader.signal(Signal::KILL),
                Fault::Suspended => place.suspend(&leader),
            }

            place.wait_for_line("found", "locks.db");
            assert_script_found_no_term_files(&place);
        }
    }
}

#[test]
fn guard_tells_of_a_file_that_it_cannot_remove() {
    let place = Place::new();
    std::fs::create_dir(place.path().join("folder")).unwrap();
    let replaces_folder = "mv folder moved; touch folder; echo ready; sleep 100";
    let program = place.logged(with_script(&place, "run e --leader-file folder/leader", replaces_folder));
    place.wait_for_line("output", "ready");

    program.signal(Signal::KILL);

    place.wait_for_line("output", "folder/leader, although the term is over");
}

/// The supervisor and its guard process are both suspended until the lease has expired. The supervisor then ends the
/// term without waiting for the guard, so it must remove the token file and the leader file itself.
#[test]
fn files_of_dropped_term_are_removed() {
    let place = Place::new();
    let leader = place.supervise(&FILE_OPTIONS, "echo >> started; sleep 100");
    place.wait_for_line("started", "");
    let guard = children(leader.pid())[0];
    kill_process(guard, Signal::STOP).unwrap();
    place.suspend(&leader);
    // The table is blocked, so that no new term replaces the files.
    let _stall = place.block_table();
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(term_files(&place), BOTH_FILES);

    leader.signal(Signal::CONT);
    wait_until("the removal of the files", || term_files(&place) == NO_FILES);

    // Resume the guard process, so that it kills the command. This fails if the supervisor has already killed the
    // guard.
    _ = kill_process(guard, Signal::CONT);
}

#[test]
fn unusable_files_are_refused() {
    let place = Place::new();
    place.write("data", "12 apples");

    for (path, cause) in [
        ("missing/x", "No such file"),
        ("data/x", "Not a directory"),
        ("data", "not written"),
        ("/dev/null", "can't use"),
    ] {
        let error = place.run(&format!("run --name e --leader-file {path} -- true")).ends_with(exit::OWN_ERROR).stderr;
        assert_contains(&error, path);
        assert_contains(&error, cause);
    }
    let with_one_file_twice = place.run("run --name e --token-file same --leader-file ./same -- true");
    assert_fails(with_one_file_twice, exit::OWN_ERROR, "are the same file");

    assert_eq!(file_names(&place), ["data"]);
    assert_eq!(std::fs::read_to_string(place.path().join("data")).unwrap(), "12 apples");
}

/// A dead process has left a token file and a leader file. The leader and a later follower both use these paths.
#[test]
fn only_files_of_dead_processes_are_removed_at_the_start() {
    let place = Place::new();
    for file in BOTH_FILES {
        place.write(file, "");
    }
    let leader = place.supervise(&FILE_OPTIONS, "sleep 100");
    wait_until("the fencing token", || place.lines("token") == ["1"]);

    let _follower = place.follow(&[&FILE_OPTIONS[..], &["--on-elected", "ls > found"]].concat(), "sleep 100");
    assert_eq!(term_files(&place), BOTH_FILES);

    // The killed leader's file is gone when the follower's hook runs.
    drop(leader);
    wait_until("the next fencing token", || place.lines("token") == ["2"]);
    place.wait_for_line("found", "locks.db");
    let found = place.lines("found");
    assert!(!found.contains(&"leader".to_owned()), "the hook has found {found:?}");
}

/// Replicas on one machine use the same paths for the token file and the leader file.
#[test]
fn files_of_another_process_are_kept() {
    let place = Place::new();
    let mut first = place.supervise(&FILE_OPTIONS, "echo first >> terms; sleep 100");
    place.wait_for_line("terms", "first");

    // A follower exits.
    let mut follower = place.follow(&FILE_OPTIONS, "sleep 100");
    follower.signal(Signal::TERM);
    assert_eq!(follower.code(), exit::BY_SIGTERM);
    assert_eq!(term_files(&place), BOTH_FILES);

    // Either replica may win after a release by force, so the operator repeats the release until the next replica
    // leads.
    let _next = place.follow(&FILE_OPTIONS, "echo next >> terms; sleep 100");
    while place.lines("terms").last().is_none_or(|leader| leader == "first") {
        let earlier_terms = place.lines("terms").len();
        let token = &place.run("status e --json").json()["fencing_token"];
        place.run(&format!("unlock e --yes --fencing-token {token}")).ok();
        wait_until("the next term", || place.lines("terms").len() > earlier_terms);
    }

    // The former leader notices the end of its term at its next heartbeat. The test stops that process only afterwards.
    std::thread::sleep(Duration::from_secs(1));
    first.signal(Signal::TERM);
    assert_eq!(first.code(), exit::BY_SIGTERM);
    assert_eq!(term_files(&place), BOTH_FILES);
}

#[test]
fn hooks_run_around_the_command() {
    let place = Place::new();
    let mut run = place.command("run --name e --restart-limit 2/60s");
    run.args(["--on-elected", "echo elected $ELECTION_NAME $ELECTION_FENCING_TOKEN >> log"]);
    run.args(["--on-lost", "sleep 0.2; echo lost $ELECTION_FENCING_TOKEN >> log; cat; echo output"]);
    run.args(["--", "sh", "-c", "echo command >> log; exit 4"]);

    let done = finish(run).ends_with(exit::GAVE_UP);

    assert_eq!(done.stdout, "", "only the command may write to stdout");
    assert_eq!(place.lines("log"), ["elected e 1", "command", "lost 1", "elected e 2", "command", "lost 2"]);
}

#[test]
fn failed_hook_releases_leadership() {
    let place = Place::new();

    let done =
        place.run(&["run", "--name", "e", "--restart", "never", "--on-elected", "exit 3", "--", "touch", "started"]);

    assert_fails(done, exit::OWN_ERROR, "--on-elected has ended with exit code 3");
    assert!(!has_file(&place, "started"), "the command has run after the failed hook");
    assert_eq!(place.state("e"), "released");
}

/// Each hook and each check leaves a daemon in a session of its own, and hangs.
#[test]
fn hooks_and_checks_are_dead_before_next_term() {
    let place = Place::new();
    let latest_term = || place.effects().last().map_or(0, |effect| effect.token);
    let hook = ["--on-elected", WORKER, "--hook-timeout", "1s", "--restart-limit", "100/1s"];
    let _with_hook = place.supervise(&hook, "touch started");
    // On a busy machine, the first hooks may be killed before their daemons have written to the file `journal`.
    let first_daemon = wait_for("a daemon", || place.effects().into_iter().find(|effect| effect.who == "daemon"));

    let check = ["--check", WORKER, "--check-every", "100ms", "--check-timeout", "500ms", "--check-failures", "2"];
    let with_check = place.supervise(&check, "sleep 100");
    wait_until("three more terms", || latest_term() > first_daemon.token + 2);
    with_check.signal(Signal::KILL);
    let term_at_kill = latest_term();
    wait_until("the next term", || latest_term() > term_at_kill);

    place.assert_no_overlap();
    assert!(!has_file(&place, "started"), "the command has run although its hook has not succeeded");
}

/// The hook ends only when the next leader has started its command.
#[test]
fn hook_after_a_term_delays_nobody() {
    let place = Place::new();
    let hook = "until test -e next; do sleep 0.01; done; echo >> lost";
    let mut leader = place.supervise(&["--on-lost", hook, "--hook-timeout", "30s"], "echo >> started; sleep 100");
    place.wait_for_line("started", "");
    let _next = place.follow(&[], "echo >> next; sleep 100");

    leader.signal(Signal::TERM);

    assert_eq!(leader.code(), exit::BY_SIGTERM);
    assert_eq!(place.lines("lost").len(), 1);
}

#[test]
fn hook_after_a_term_is_killed_after_its_time() {
    let place = Place::new();
    let mut run = place.command("run --name e --on-success exit");
    run.args(["--on-lost", "sleep 100", "--hook-timeout", "1s", "--", "true"]);

    assert_contains(finish(run).ok().stderr, "--on-lost has not ended within 1s");
}

/// The command ignores `SIGTERM`, so it is killed just before its lease expires. The kill races with the expiry, so the
/// test uses several supervisors.
#[test]
fn hook_runs_after_lost_lease() {
    let places: Vec<Place> = std::iter::repeat_with(Place::new).take(8).collect();
    let all_have_written = |file| places.iter().all(|place| !place.lines(file).is_empty());
    let script = "trap '' TERM; echo >> started; while true; do sleep 0.02; done";
    let _supervisors: Vec<Running> =
        places.iter().map(|place| place.supervise(&["--on-lost", "echo >> lost"], script)).collect();
    wait_until("the commands", || all_have_written("started"));

    let _stalls: Vec<_> = places.iter().map(Place::block_table).collect();

    wait_until("the hooks", || all_have_written("lost"));
}

#[test]
fn unhealthy_command_counts_as_failed() {
    let place = Place::new();
    let check = ["--check", "echo >> checked; test ! -e ill", "--check-every", "50ms", "--restart", "never"];
    let stops_with_success = "trap 'exit 0' TERM; echo >> started; while true; do sleep 0.01; done";
    let mut program = place.supervise(&check, stops_with_success);
    place.wait_for_line("started", "");
    wait_until("some checks", || place.lines("checked").len() > 4);
    assert_eq!(program.0.try_wait().unwrap(), None, "the program has ended while its command was healthy");

    place.write("ill", "");

    assert_eq!(program.code(), exit::BY_SIGTERM);
}

/// The token file and the leader file must be gone when the command is asked to stop, because the stop may take long.
#[test]
fn files_are_gone_when_unhealthy_command_must_stop() {
    let place = Place::new();
    let fails_once_ready = "test -e ready || exit 0; cat $ELECTION_TOKEN_FILE >> checked; exit 1";
    let check = ["--check", fails_once_ready, "--check-every", "50ms", "--restart", "never"];
    let script = "trap 'sleep 0.5; ls > found; exit' TERM; touch ready; while true; do sleep 0.01; done";

    let mut program = place.supervise(&[&FILE_OPTIONS[..], &check].concat(), script);

    assert_eq!(program.code(), exit::BY_SIGTERM);
    assert_eq!(place.lines("checked"), ["1"; 3]);
    assert_script_found_no_term_files(&place);
}

/// The reader of stderr has exited, as with `2>&1 | head`.
#[test]
fn closed_stderr_changes_no_decision() {
    let place = Place::new();
    let mut run = place.command("run --name e --restart never --check-every 50ms --check-failures 5");
    run.args(["--check", "echo >> checked; exit 1", "--", "sleep", "100"]);
    let (reader, writer) = std::io::pipe().unwrap();
    run.stderr(writer);
    drop(reader);

    let status = run.status().unwrap();

    assert_eq!(status.code(), Some(exit::BY_SIGTERM));
    assert_eq!(place.lines("checked").len(), 5);
}

/// The failing health check becomes due after the command has exited, while the supervisor still holds the lease
/// because of `--settle`. That check must not make `run` fail.
#[test]
fn ended_command_is_not_unhealthy() {
    let place = Place::new();
    let mut run = place.command("run --name e --on-success exit --check-every 2s --check-failures 1 --settle 3s");
    run.args(["--check", "exit 1", "--", "true"]);

    finish(run).ok();
}

/// Nobody reads stderr, and the command has filled the pipe.
#[test]
fn unhealthy_command_is_stopped_although_the_log_is_stuck() {
    let place = Place::new();
    let mut run = place.command("run --name e --check-every 50ms --restart never");
    run.args(["--check", "exit 1", "--", "sh", "-c", "yes >&2"]).stderr(Stdio::piped());

    assert_eq!(Running::start(run).code(), exit::BY_SIGTERM);
}

/// The guards of the command and of the check are killed together, as by `pkill -KILL elector-guard`.
#[test]
fn command_dies_with_its_guard_while_a_check_runs() {
    let place = Place::new();
    let leader = place.supervise(&["--check", "sleep 100", "--check-every", "100ms", "--check-timeout", "1h"], WORKER);
    place.wait_for_term(1);
    wait_until("the check", || children(leader.pid()).len() == 2);

    // The two children are the guard processes of the command and of the health check. Once one is killed, the other
    // may exit before the test signals it.
    signal_survivors(&children(leader.pid()), Signal::KILL);

    place.wait_for_term(2);
    place.assert_no_overlap();
}

/// These contents resemble a fencing token, but `dynamo-elector` never writes them for the given option. So the file
/// belongs to the user, and must be kept.
#[test]
fn users_files_of_digits_are_kept() {
    let place = Place::new();
    for (option, content) in [("--leader-file", "4711\n"), ("--token-file", "1\n2\n"), ("--token-file", "4711")] {
        let _case = case!(option, content);
        place.write("ids", content);

        place.run(&format!("run --name e --on-success exit {option} ids -- true")).ends_with(exit::OWN_ERROR);

        assert_eq!(std::fs::read_to_string(place.path().join("ids")).unwrap(), content);
    }
}

/// The command and its checks run under one lease. The first check kills its own guard, and the later checks time out.
#[test]
fn end_of_one_command_spares_the_other() {
    let place = Place::new();
    let check = ["--check", "echo >> checks; test -e once || { touch once; kill -9 $PPID; }; sleep 100"];
    let limits = ["--check-every", "50ms", "--check-timeout", "2s", "--check-failures", "1000"];
    let _leader = place.supervise(&[&check[..], &limits].concat(), WORKER);

    wait_until("three checks", || place.lines("checks").len() > 2);

    // New journal lines with fencing token 1 prove that the command of the first term is still running.
    place.write("journal", "");
    place.wait_for_term(1);
}
