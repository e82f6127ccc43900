//! Ctrl-C and Ctrl-Z at a terminal, and what the calling shell does next.

use std::time::Duration;

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Bash, Caller, Place, Running, wait_until};
use rustix::process::{Signal, kill_process};

use crate::support::{parse_pid, with_script};

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";
const CTRL_BACKSLASH: &str = "\x1c";
const CTRL_Z_WARNING: &str = "Pressing Ctrl-Z again within 5 s terminates the command";
/// A script that runs until the file `finish` exists. The first `sleep` gives `dynamo-elector` time to learn that the
/// script has started.
const WORK: &str = "sleep 0.3; echo ready >> log; until test -e finish; do sleep 0.05; done";

/// Runs the script `job` under `verb`, and calls `check` when the job is ready. Does so twice: from a shell script, and
/// from an interactive shell. The file `pid` has the process ID of `dynamo-elector`. If the shell continues after that
/// process has ended, the shell appends `next` and the exit status to the file `log`.
fn at_terminals(verb: &str, job: &str, check: impl Fn(&Place, &mut Bash)) {
    for caller in [Caller::ScriptAtTerminal, Caller::Prompt] {
        let _case = case!(verb, caller);
        let place = Place::new();
        place.write("job", job);
        let line = format!("sh -c 'echo $$ > pid; exec \"$@\"' sh $E {verb} -- sh job; echo next $? >> log");
        let mut shell = Bash::start(&place, caller, &line);
        place.wait_for_line("log", "ready");

        check(&place, &mut shell);
        assert_eq!(place.state("k"), "released");
    }
}

/// Runs the script `job` under `verb` from an interactive shell, and waits until the job is ready.
fn start_at_prompt(place: &Place, verb: &str, job: &str) -> Bash {
    place.write("job", job);
    let shell = Bash::start(place, Caller::Prompt, &format!("$E {verb} -- sh job; echo next $? >> log"));
    place.wait_for_line("log", "ready");
    shell
}

fn assert_ctrl_c_stops_calling_script(verb: &str, job: &str) {
    at_terminals(verb, job, |place, shell| {
        shell.type_keys(CTRL_C);
        shell.finish();
        assert_eq!(place.lines("log"), ["ready"]);
    });
}

#[test]
fn calling_script_stops_after_the_release() {
    for (verb, job) in [
        ("lock k", WORK),
        ("lock k < /dev/null", WORK),
        ("run k --on-success exit", WORK),
        ("lock k --stop-timeout 1h", &format!("({WORK}) &")),
    ] {
        assert_ctrl_c_stops_calling_script(verb, job);
    }
}

/// `timeout` moves to a process group of its own, which the terminal does not signal.
#[test]
fn calling_script_stops_with_a_command_under_timeout() {
    assert_ctrl_c_stops_calling_script("lock k", &format!("exec timeout 100 sh -c '{WORK}'"));
}

#[test]
fn calling_script_stops_during_the_wait() {
    let place = Place::new();
    let _holder = Running::start(with_script(&place, "lock k", WORK));
    place.wait_for_line("log", "ready");

    for verb in ["lock", "run"] {
        let line = format!("$E {verb} k -- true 2> {verb}.log; echo next >> log");
        let mut shell = Bash::start(&place, Caller::ScriptAtTerminal, &line);
        place.wait_for_line(&format!("{verb}.log"), "waiting");

        shell.type_keys(CTRL_C);
        shell.finish();
        assert_eq!(place.lines("log"), ["ready"], "{verb}");
    }
}

/// The stop timeout is 0 s, so `lock` would kill the command immediately if it treated a key press as a request to
/// stop.
#[test]
fn command_of_lock_survives_each_key_that_it_handles() {
    let job = format!("ulimit -c 0; trap 'echo >> keys' INT QUIT; {WORK}; exit 0");
    at_terminals("lock k --stop-timeout 0s --once v1", &job, |place, shell| {
        for (index, key) in [CTRL_C, CTRL_C, CTRL_BACKSLASH].into_iter().enumerate() {
            shell.type_keys(key);
            wait_until("the handler", || place.lines("keys").len() > index);
        }
        place.write("finish", "");

        let (_, screen) = shell.finish();
        assert_eq!(place.lines("log"), ["ready", "next 0"]);
        assert_contains(screen, "it will run again for v1");
        assert_eq!(place.run("lock k --once v1 -- echo again").stdout, "again\n");
    });
}

/// With `--portable-guard`, a command whose stdin is redirected does not become the terminal's foreground job.
#[test]
fn command_with_redirected_input_gets_ctrl_c() {
    let job = format!("trap 'sleep 0.3; exit 4' INT; {WORK}");
    at_terminals("lock k --stop-timeout 0s < /dev/null", &job, |place, shell| {
        shell.type_keys(CTRL_C);
        shell.finish();
        assert_eq!(place.lines("log"), ["ready", "next 4"]);
    });
}

#[test]
fn sigint_of_a_process_stops_the_command_also_at_a_terminal() {
    at_terminals("lock k --stop-timeout 3s", &format!("trap 'exit 0' TERM; {WORK}"), |place, shell| {
        let lock = parse_pid(&place.lines("pid")[0]);
        kill_process(lock, Signal::INT).unwrap();

        shell.finish();
        assert_eq!(place.lines("log"), ["ready", "next 130"]);
    });
}

/// The second case redirects stdin, because with `--portable-guard` the command then does not become the terminal's
/// foreground job.
#[test]
fn second_ctrl_z_stops_a_command_that_survives_ctrl_c() {
    let job = format!("trap 'echo >> keys' INT; trap 'echo stopped >> log; exit 0' TERM; {WORK}");
    for verb in ["lock k 2> errors", "lock k 2> errors < /dev/null"] {
        let place = Place::new();
        let mut shell = start_at_prompt(&place, verb, &job);
        shell.type_keys(CTRL_C);
        place.wait_for_line("keys", "");

        shell.type_keys(CTRL_Z);
        place.wait_for_line("errors", "Ctrl-Z again");
        // Without this pause, `lock` would count the two presses of Ctrl-Z as one.
        std::thread::sleep(Duration::from_secs(1));
        assert_eq!(place.lines("log"), ["ready"], "{verb}");

        shell.type_keys(CTRL_Z);
        shell.finish();
        assert_eq!(place.lines("log"), ["ready", "stopped", "next 143"], "{verb}");
        assert_eq!(place.state("k"), "released");
    }
}

#[test]
fn terminal_answers_ctrl_z_once_wherever_the_output_goes() {
    for (verb, answer) in [
        ("lock k", CTRL_Z_WARNING),
        ("lock k > output 2>&1", CTRL_Z_WARNING),
        ("lock k > /dev/null 2>&1 < /dev/null", CTRL_Z_WARNING),
        ("run k --on-success exit > output 2>&1", "Press Ctrl-C to end it"),
    ] {
        let place = Place::new();
        let mut shell = start_at_prompt(&place, verb, WORK);

        shell.type_keys(CTRL_Z);
        let until_answer = shell.wait_for_screen(answer);
        place.write("finish", "");
        let (_, after_answer) = shell.finish();

        let screen = until_answer + &after_answer;
        assert_eq!(screen.matches(answer).count(), 1, "{verb}: {screen}");
        assert_eq!(place.lines("log"), ["ready", "next 0"], "{verb}");
    }
}

/// The job imitates a text editor, which suspends itself by sending `SIGTSTP` to its own process group.
#[test]
fn sigtstp_of_a_process_stops_nothing() {
    let job = format!("for round in 1 2 3; do sleep 0.2; kill -TSTP 0; done; {WORK}");
    let place = Place::new();
    let mut shell = start_at_prompt(&place, "lock k", &job);

    place.write("finish", "");
    shell.finish();
    assert_eq!(place.lines("log"), ["ready", "next 0"]);
}
