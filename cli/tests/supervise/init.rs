//! What an init does: it reaps orphans, and passes signals on. The suite `host` has the cases of PID 1.

use std::process::Command;

use dynamo_elector_rig::cli::{Place, children, descendants, guard_of, outlive, wait_until};
use rustix::process::{Signal, kill_process};

/// It needs time to stop.
const JOB: &str = "trap 'sleep 0.3; echo done >> log; exit' TERM; echo ready >> log; while :; do sleep 0.01; done";

#[test]
fn orphans_are_reaped_while_command_runs() {
    let place = Place::new();
    let leader = place.supervise(&[], "for i in $(seq 300); do (true &); done; echo >> forked; exec sleep 100");
    place.wait_for_line("forked", "");
    wait_until("only guard and command", || descendants(leader.pid()).len() == 2);
    assert_eq!(place.lines("forked").len(), 1);
}

/// The script of a container starts a helper, and then becomes this program.
#[test]
fn inherited_children_are_reaped() {
    let place = Place::new();
    let program = place.command(&["lock", "k", "--", "sh", "-c", "echo >> started; sleep 100"]);
    let mut shell = Command::new("sh");
    shell.args(["-c", "sleep 30 & exec \"$@\"", "sh"]).arg(program.get_program()).args(program.get_args());
    shell.current_dir(place.path());
    let program = place.logged(shell);
    place.wait_for_line("started", "");
    kill_process(children(program.pid())[0], Signal::KILL).unwrap();
    wait_until("only the guard", || children(program.pid()).len() == 1);
}

#[test]
fn job_behind_wrapper_gets_signal_and_time() {
    for wrapper in ["sh job; echo next step >> log", "sh -c 'sh job; true'; true", "setsid sh job & wait"] {
        let place = Place::new();
        place.write("job", JOB);
        let mut program =
            place.logged(place.command(&["lock", "k", "--stop-timeout", "1h", "--", "sh", "-c", wrapper]));
        place.wait_for_line("log", "ready");
        let mut next = place.logged(place.command(&["lock", "k", "--", "sh", "-c", "echo next >> log"]));
        program.signal(Signal::TERM);
        assert_eq!((program.code(), next.code()), (143, 0));
        assert_eq!(place.lines("log"), ["ready", "done", "next"], "{wrapper}");
    }
}

/// By the time limit, by a second signal, and by the guard alone.
#[test]
fn job_that_outlives_its_wrapper_is_still_killed() {
    for (time, then) in [("500ms", None), ("1h", Some(Signal::TERM)), ("1h", Some(Signal::KILL))] {
        let place = Place::new();
        place.write("job", "trap 'echo >> asked' TERM; while :; do echo >> alive; sleep 0.01; done");
        let program =
            place.logged(place.command(&["lock", "k", "--stop-timeout", time, "--", "sh", "-c", "sh job; true"]));
        place.wait_for_line("alive", "");
        outlive(&descendants(program.pid()), || {
            program.signal(Signal::TERM);
            if let Some(signal) = then {
                place.wait_for_line("asked", "");
                program.signal_again(signal);
            }
        });
    }
}

#[test]
fn quit_stops_in_order_and_other_signals_are_forwarded() {
    let place = Place::new();
    let script = r#"for s in WINCH ALRM PWR; do trap "echo $s >> log" $s; done; trap 'exit 9' QUIT
        echo >> log; while :; do sleep 0.01; done"#;
    let mut program = place.supervise(&[], script);
    place.wait_for_line("log", "");
    for (signal, name) in [(Signal::WINCH, "WINCH"), (Signal::ALARM, "ALRM"), (Signal::POWER, "PWR")] {
        // A service manager may send it to all processes.
        kill_process(guard_of(&program), signal).unwrap();
        program.signal(signal);
        place.wait_for_line("log", name);
    }
    program.signal(Signal::QUIT);
    assert_eq!((program.code(), place.state("e").as_str()), (9, "released"));
}
