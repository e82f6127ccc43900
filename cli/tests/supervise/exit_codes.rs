//! Exit code and message report what has happened, and what can't work is refused before campaigning.

use std::os::unix::fs::PermissionsExt;

use dynamo_elector_rig::cli::{Done, Place, Running};
use rustix::process::Signal;

/// It ends with 0 when it is asked to stop.
const POLITE: &str = "trap 'exit 0' TERM; echo started; while :; do sleep 0.01; done";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn start(place: &Place, verb: &str, script: &str) -> Running {
    let program = place.logged(place.command(&[words(verb), vec!["--", "sh", "-c", script]].concat()));
    place.wait_for_line("output", "started");
    program
}

#[test]
fn job_whose_term_ends_is_no_success() {
    let job = "run --name e --on-success exit";
    for (verb, script, operation, message) in [
        (job, "echo started; exec sleep 100", "resign e", "stopped before it had finished"),
        (job, POLITE, "pause e --yes", "the term has ended ("),
        (job, POLITE, "unlock e --yes", "stopped before it had finished"),
        ("lock e", POLITE, "unlock e --yes", "; the command was stopped"),
    ] {
        let place = Place::new();
        let mut program = start(&place, verb, script);
        let mut operator = place.command(&words(operation));
        operator.stdout(std::io::stderr());
        let _operator = Running::start(operator);
        assert_eq!(program.code(), 123, "{verb}, {operation}");
        place.wait_for_line("output", message);
    }
}

#[test]
fn stopped_job_is_no_success_but_stopped_service_is() {
    let place = Place::new();
    for (verb, code) in [("lock e", 143), ("run --name e --on-success exit", 143), ("run --name e", 0)] {
        let mut program = start(&place, verb, POLITE);
        program.signal(Signal::TERM);
        assert_eq!((program.code(), place.state("e").as_str()), (code, "released"), "{verb}");
    }
}

#[test]
fn job_that_is_reported_as_stopped_has_got_the_signal() {
    let place = Place::new();
    // It would finish by itself while the handoff is announced.
    let job = "trap 'echo signalled; exit 0' TERM; echo started; for i in $(seq 40); do sleep 0.1; done";
    let mut program = start(&place, "run --name e --on-success exit --timing economy", job);
    program.signal(Signal::TERM);
    assert_eq!(program.code(), 143);
    place.wait_for_line("output", "signalled");
}

#[test]
fn giving_up_names_limit_and_last_code() {
    let Done { code, stderr: error, .. } = Place::new().run(&words("run --name e --restart-limit 1/60s -- false"));
    let message = "--restart-limit 1/60s is reached: the command has ended with exit code 1";
    assert!(code == 122 && error.contains(message), "{code}: {error}");
}

#[test]
fn serve_that_skips_its_release_is_no_success() {
    let place = Place::new();
    let mut serve =
        place.logged(place.command(&words("serve --name e --listen 127.0.0.1:0 --drain 1h --token-file t")));
    place.wait_for_line("t", "1");
    serve.signal(Signal::TERM);
    place.wait_for_line("output", "the term ends");
    serve.signal_again(Signal::TERM);
    assert_eq!(serve.code(), 143);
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
    for (program, expected, cause) in [
        ("slep", 127, "not in PATH"),
        ("", 127, "not in PATH"),
        ("sleep 1", 127, "sh -c"),
        ("./missing", 127, "No such file"),
        ("./crlf", 127, "interpreter"),
        ("./odd", 127, "/no/perl"),
        ("./by-env", 127, "pyton"),
        ("./data", 126, "Permission denied"),
        ("/", 126, "not a file"),
    ] {
        for verb in ["run --name e --restart-limit 1/1s --", "lock e --"] {
            let Done { code, stderr: error, .. } = place.run(&[words(verb), vec![program]].concat());
            assert!(code == expected && error.contains(cause), "{verb} {program}: {code}: {error}");
        }
    }
    assert_eq!(place.run(&words("run --name e --on-elected true -- slep")).code, 127);
    assert_eq!(place.state("e"), "absent");
}

#[test]
fn hook_may_install_the_command() {
    let install = vec!["--on-elected", "ln -s /bin/sh sh", "--", "./sh", "-c", "exit 7"];
    assert_eq!(Place::new().run(&[words("run --name e --restart never"), install].concat()).code, 7);
}

#[test]
fn stop_signal_is_read_as_kill_reads_it() {
    let place = Place::new();
    for (signal, code) in [("term", 143), ("SigUsr1", 138), ("15", 143), ("ALRM", 142)] {
        let mut program = start(&place, &format!("lock e --stop-signal {signal}"), "echo started; exec sleep 100");
        program.signal(Signal::TERM);
        assert_eq!(program.code(), code, "{signal}");
    }
    for wrong in ["stop", "0", "99", "terminate"] {
        let Done { code, stderr: error, .. } = place.run(&["lock", "e", "--stop-signal", wrong, "--", "true"]);
        assert!(code == 125 && error.contains("--stop-signal") && error.contains("TERM"), "{error}");
    }
}

#[test]
fn systemd_accepts_clean_stop_and_restarts_after_any_code() {
    let unit =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/dynamo-elector@.service")).unwrap();
    let setting = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let place = Place::new();
    let leader = start(&place, "run --name e", "echo started; exec sleep 100");
    for mut program in [place.follow(&[], "true"), leader] {
        program.signal(Signal::TERM);
        assert_eq!(setting("SuccessExitStatus"), Some(program.code().to_string().as_str()));
    }
    // A table that comes late has the code of a wrong setting.
    assert_eq!(
        ["Restart", "RestartPreventExitStatus", "StartLimitIntervalSec"].map(setting),
        [Some("always"), None, Some("0")]
    );
}
