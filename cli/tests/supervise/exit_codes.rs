//! The exit status and the error message report what has happened. A command or option that can't work is refused
//! before the campaign.

use std::os::unix::fs::PermissionsExt;

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, Running, exit, finish};
use rustix::process::Signal;

use crate::support::{assert_fails, with_script};

/// A script that `SIGTERM` kills.
const SLEEPS: &str = "echo started; exec sleep 100";
/// A script that exits with status 0 when it gets `SIGTERM`.
const STOPS_WITH_SUCCESS: &str = "trap 'exit 0' TERM; echo started; while :; do sleep 0.01; done";

/// With this option, the command of `run` is a job that must finish, and not a service.
const RUN_JOB: &str = "run --name e --on-success exit";

/// Starts the program, and waits until its script has printed `started`.
#[track_caller]
fn start(place: &Place, verb: &str, script: &str) -> Running {
    let program = place.logged(with_script(place, verb, script));
    place.wait_for_line("output", "started");
    program
}

#[test]
fn job_whose_term_ends_is_no_success() {
    for (verb, script, operation, message) in [
        (RUN_JOB, SLEEPS, "resign e", "stopped before it had finished"),
        (RUN_JOB, STOPS_WITH_SUCCESS, "pause e --yes", "the term has ended ("),
        (RUN_JOB, STOPS_WITH_SUCCESS, "unlock e --yes --fencing-token 1", "stopped before it had finished"),
        ("lock e", STOPS_WITH_SUCCESS, "unlock e --yes --fencing-token 1", "; the command was stopped"),
    ] {
        let _case = case!(verb, operation);
        let place = Place::new();
        let mut program = start(&place, verb, script);

        let mut operator = place.command(operation);
        operator.stdout(std::io::stderr());
        let _operator = Running::start(operator);

        assert_eq!(program.code(), exit::LEASE_LOST);
        place.wait_for_line("output", message);
    }
}

#[test]
fn stopped_job_is_no_success_but_stopped_service_is() {
    let place = Place::new();
    for (verb, status) in [("lock e", exit::BY_SIGTERM), (RUN_JOB, exit::BY_SIGTERM), ("run --name e", 0)] {
        let _case = case!(verb);
        let mut program = start(&place, verb, STOPS_WITH_SUCCESS);

        program.signal(Signal::TERM);

        assert_eq!(program.code(), status);
        assert_eq!(place.state("e"), "released");
    }
}

#[test]
fn job_that_is_reported_as_stopped_has_got_the_signal() {
    let place = Place::new();
    // The job takes only 4 s. If the leader announced its handoff before it signalled the job, the job would finish
    // during the announcement and never get the signal.
    let job = "trap 'echo signalled; exit 0' TERM; echo started; for i in $(seq 40); do sleep 0.1; done";
    let mut program = start(&place, &format!("{RUN_JOB} --timing economy"), job);

    program.signal(Signal::TERM);

    assert_eq!(program.code(), exit::BY_SIGTERM);
    place.wait_for_line("output", "signalled");
}

#[test]
fn giving_up_names_limit_and_last_code() {
    let done = Place::new().run("run --name e --restart-limit 1/60s -- false");

    assert_fails(done, exit::GAVE_UP, "--restart-limit 1/60s is reached: the command has ended with exit code 1");
}

#[test]
fn serve_that_skips_its_release_is_no_success() {
    let place = Place::new();
    let mut serve = place.logged(place.command("serve --name e --listen 127.0.0.1:0 --drain 1h --token-file token"));
    place.wait_for_line("token", "1");

    serve.signal(Signal::TERM);
    place.wait_for_line("output", "the term ends");
    serve.signal_again(Signal::TERM);

    assert_eq!(serve.code(), exit::BY_SIGTERM);
}

#[test]
fn command_that_cannot_start_is_refused_before_campaigning() {
    let place = Place::new();
    for (file, text, mode) in [
        ("data", "", 0o644),
        ("by-env", "#!/usr/bin/env pyton\n", 0o755),
        ("crlf", "#!/bin/sh\r\n", 0o755),
        ("odd", "#! /no/perl -w\n", 0o755),
    ] {
        place.write(file, text);
        std::fs::set_permissions(place.path().join(file), PermissionsExt::from_mode(mode)).unwrap();
    }

    for (program, status, cause) in [
        ("slep", exit::NOT_FOUND, "not in PATH"),
        ("", exit::NOT_FOUND, "not in PATH"),
        ("sleep 1", exit::NOT_FOUND, "sh -c"),
        ("./missing", exit::NOT_FOUND, "No such file"),
        ("./crlf", exit::NOT_FOUND, "interpreter"),
        ("./odd", exit::NOT_FOUND, "/no/perl"),
        ("./by-env", exit::NOT_FOUND, "pyton"),
        ("./data", exit::NOT_EXECUTABLE, "Permission denied"),
        ("/", exit::NOT_EXECUTABLE, "not a file"),
    ] {
        for verb in ["run --name e --restart-limit 1/1s", "lock e"] {
            let _case = case!(verb, program);
            let mut command = place.command(verb);
            command.args(["--", program]);
            assert_fails(finish(command), status, cause);
        }
    }
    place.run("run --name e --on-elected true -- slep").ends_with(exit::NOT_FOUND);

    assert_eq!(place.state("e"), "absent");
}

#[test]
fn hook_may_install_the_command() {
    let place = Place::new();
    let mut run = place.command("run --name e --restart never");
    run.args(["--on-elected", "ln -s /bin/sh sh", "--", "./sh", "-c", "exit 7"]);

    finish(run).ends_with(7);
}

#[test]
fn stop_signal_is_read_as_kill_reads_it() {
    let place = Place::new();

    for (spelling, status) in [
        ("term", exit::BY_SIGTERM),
        ("SigUsr1", exit::BY_SIGUSR1),
        ("15", exit::BY_SIGTERM),
        ("ALRM", exit::BY_SIGALRM),
    ] {
        let mut program = start(&place, &format!("lock e --stop-signal {spelling}"), SLEEPS);
        program.signal(Signal::TERM);
        assert_eq!(program.code(), status, "{spelling}");
    }

    for unusable in ["stop", "0", "99", "terminate"] {
        let error = place.run(&format!("lock e --stop-signal {unusable} -- true")).ends_with(exit::OWN_ERROR).stderr;
        assert_contains(&error, "--stop-signal");
        assert_contains(&error, "TERM");
    }
}

#[test]
fn systemd_accepts_clean_stop_and_restarts_after_any_code() {
    let unit =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/dynamo-elector@.service")).unwrap();
    let setting = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let place = Place::new();
    let leader = start(&place, "run --name e", SLEEPS);
    let follower = place.follow(&[], "true");

    for mut program in [follower, leader] {
        program.signal(Signal::TERM);
        assert_eq!(setting("SuccessExitStatus"), Some(program.code().to_string().as_str()));
    }

    // A table that does not exist yet gives the same exit status as a wrong setting, so no status may prevent a
    // restart.
    assert_eq!(setting("Restart"), Some("always"));
    assert_eq!(setting("RestartPreventExitStatus"), None);
    assert_eq!(setting("StartLimitIntervalSec"), Some("0"));
}
