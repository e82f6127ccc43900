//! The duties of an init process: the program reaps orphans and forwards signals. The suite `host` tests it as PID 1.

use dynamo_elector_rig::checks::case;
use dynamo_elector_rig::cli::{Place, children, descendants, exit, guard_of, outlive, wait_until};
use rustix::process::{Signal, kill_process};

use crate::support::{through_shell, with_script};

#[test]
fn orphans_are_reaped_while_command_runs() {
    let place = Place::new();
    let leader = place.supervise(&[], "for i in $(seq 300); do (true &); done; echo >> forked; exec sleep 100");
    place.wait_for_line("forked", "");

    wait_until("only the guard and the command", || descendants(leader.pid()).len() == 2);

    assert_eq!(place.lines("forked").len(), 1, "the command was restarted");
}

/// Like the entry point of a container, a script starts a helper and then calls `exec` to become `dynamo-elector`.
#[test]
fn inherited_children_are_reaped() {
    let place = Place::new();
    let lock = with_script(&place, "lock k", "echo >> started; sleep 100");
    let program = place.logged(through_shell(&place, r#"sleep 30 & exec "$@""#, &lock));
    place.wait_for_line("started", "");

    let helper = children(program.pid())[0];
    kill_process(helper, Signal::KILL).unwrap();

    wait_until("only the guard", || children(program.pid()).len() == 1);
}

#[test]
fn job_behind_wrapper_gets_signal_and_time() {
    let stops_slowly = "trap 'sleep 0.3; echo done >> log; exit' TERM; echo ready >> log; while :; do sleep 0.01; done";
    for wrapper in ["sh job; echo next step >> log", "sh -c 'sh job; true'; true", "setsid sh job & wait"] {
        let _case = case!(wrapper);
        let place = Place::new();
        place.write("job", stops_slowly);
        let mut holder = place.logged(with_script(&place, "lock k --stop-timeout 1h", wrapper));
        place.wait_for_line("log", "ready");
        let mut waiter = place.logged(with_script(&place, "lock k", "echo next >> log"));

        holder.signal(Signal::TERM);

        assert_eq!(holder.code(), exit::BY_SIGTERM);
        assert_eq!(waiter.code(), 0);
        assert_eq!(place.lines("log"), ["ready", "done", "next"]);
    }
}

/// The script `job` ignores `SIGTERM`. It is killed after the stop timeout, when `dynamo-elector` gets a second signal,
/// or by the guard process when `dynamo-elector` is killed.
#[test]
fn job_that_outlives_its_wrapper_is_still_killed() {
    for (stop_timeout, second_signal) in [("500ms", None), ("1h", Some(Signal::TERM)), ("1h", Some(Signal::KILL))] {
        let _case = case!(stop_timeout, second_signal);
        let place = Place::new();
        place.write("job", "trap 'echo >> asked' TERM; while :; do echo >> alive; sleep 0.01; done");
        let lock = with_script(&place, &format!("lock k --stop-timeout {stop_timeout}"), "sh job; true");
        let program = place.logged(lock);
        place.wait_for_line("alive", "");

        outlive(&descendants(program.pid()), || {
            program.signal(Signal::TERM);
            if let Some(signal) = second_signal {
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
        // A service manager may send the signal to all processes, so the command's guard process must survive it.
        kill_process(guard_of(&program), signal).unwrap();
        program.signal(signal);
        place.wait_for_line("log", name);
    }

    program.signal(Signal::QUIT);
    assert_eq!(program.code(), 9);
    assert_eq!(place.state("e"), "released");
}
