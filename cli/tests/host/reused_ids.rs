//! No signal reaches a process that has reused the id of a supervisor, a guard, a command or the command's group.
//!
//! Each test has a PID namespace of its own, in which it chooses the id of the next process.

use std::process::Command;

use dynamo_elector_rig::cli::{Place, start_on_terminal};

use crate::support::wrap;

const BOTH_GUARDS: [&[&str]; 2] = [&[], &["--portable-guard"]];

/// A command that exits when it reads a line from the named pipe `end`. Its child leaves the process group when it
/// reads a line from the named pipe `leave`.
const COMMAND: &str = "(read line < leave; exec setsid sleep 1000) & echo $PPID $$ > ids; read line < end";

/// The start of each scenario's script. It starts `lock`, and defines the functions of a scenario.
const SETUP: &str = r#"
mkfifo end leave
"$@" <&0 &
supervisor=$!
until test -s ids; do sleep 0.01; done
read guard command < ids

wait_until_gone() {
    while test -e /proc/$1; do sleep 0.01; done
}
# Starts an unrelated process that has this id and leads a group, as soon as the id is free.
reuse() {
    while :; do
        echo $(($1 - 1)) > /proc/sys/kernel/ns_last_pid
        setsid sleep 1000 &
        test $! = $1 && break
        kill -KILL $!
        sleep 0.01
    done
    until kill -0 -- -$1; do sleep 0.01; done
    unrelated+=($1)
}
"#;

/// The end of each scenario's script. It records which signal has killed each process with a reused id. That signal is
/// the script's own SIGUSR1, unless `dynamo-elector` has killed the process first.
const REPORT: &str = r#"
for id in "${unrelated[@]}"; do kill -USR1 $id; wait $id; kill -l $? >> signals; done
"#;

/// Runs the shell script `scenario`. For each process that has reused an id, returns the signal that has killed it.
#[track_caller]
fn signals_after(scenario: &str, options: &[&str]) -> Vec<String> {
    let place = Place::new();
    let mut lock = place.command("lock k --stop-timeout 1h --settle 1h");
    lock.args(options).args(["--", "sh", "-c", COMMAND]);

    let mut namespace = place.logged(in_namespace(&place, scenario, &lock));
    assert_eq!(namespace.code(), 0, "{:?}", place.lines("output"));
    place.lines("signals")
}

/// The command that runs a scenario for `lock` in a new PID namespace.
fn in_namespace(place: &Place, scenario: &str, lock: &Command) -> Command {
    let script = wrap(place, &["bash", "-c", &format!("{SETUP}{scenario}{REPORT}"), "bash"], lock);
    wrap(place, &["unshare", "--user", "--map-root-user", "--pid", "--kill-child", "--mount-proc"], &script)
}

#[test]
fn supervisor_spares_the_ids_of_a_killed_guard_and_its_command() {
    let scenario = "
        kill -KILL $guard
        reuse $guard
        reuse $command
        while kill $supervisor; do sleep 0.5; done";

    for options in BOTH_GUARDS {
        assert_eq!(signals_after(scenario, options), ["USR1", "USR1"], "{options:?}");
    }
}

#[test]
fn guard_spares_the_id_of_a_killed_supervisor() {
    let scenario = "
        kill -STOP $guard
        kill -KILL $supervisor
        reuse $supervisor
        kill -CONT $guard
        wait_until_gone $guard";

    for options in BOTH_GUARDS {
        assert_eq!(signals_after(scenario, options), ["USR1"], "{options:?}");
    }
}

/// This test omits `--portable-guard`, because that guard learns only by polling that a process group is empty. After
/// being suspended, it may therefore signal a new group that has reused the id.
#[test]
fn guard_spares_the_id_of_a_group_that_became_empty_while_the_guard_was_suspended() {
    let scenario = "
        echo > end
        wait_until_gone $command
        kill -STOP $guard
        echo > leave
        reuse $command
        kill -KILL $supervisor
        wait $supervisor
        kill -CONT $guard
        wait_until_gone $guard";

    assert_eq!(signals_after(scenario, &[]), ["USR1"]);
}

/// At a terminal, a command can have processes in two process groups. One group's id can become free for reuse while
/// `lock` still waits for the processes of the other group.
#[test]
fn portable_guard_and_supervisor_spare_the_id_of_the_group_that_has_ended_first() {
    // With `env` the command stays in the terminal's foreground process group, and with `setsid` it leaves that group.
    // `free_id` is the id that no process group uses after the command has exited.
    for (wrapper, free_id) in [("env", "$command"), ("setsid", "$(cat leader)")] {
        for victim in ["$guard", "$supervisor"] {
            let place = Place::new();
            let job = format!("cut -d ' ' -f 1 /proc/$PPID/task/$PPID/children > leader; trap '' HUP; {COMMAND}");
            let mut lock = place.command("lock k --portable-guard --stop-timeout 1h");
            lock.args(["--", wrapper, "sh", "-c", &job]);

            // `sleep 1` gives the guard time to check which process groups still exist.
            let scenario = format!(
                "echo > end
                wait_until_gone $command
                wait_until_gone $(cat leader)
                sleep 1
                reuse {free_id}
                kill -KILL {victim}
                wait $supervisor
                wait_until_gone $guard"
            );
            let namespace = in_namespace(&place, &scenario, &wrap(&place, &["setsid", "--ctty"], &lock));
            let (mut namespace, _terminal) = start_on_terminal(namespace);

            assert_eq!(namespace.code(), 0, "{wrapper} {victim}");
            assert_eq!(place.lines("signals"), ["USR1"], "{wrapper} {victim}");
        }
    }
}
