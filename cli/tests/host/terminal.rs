//! Commands in a terminal, under a shell with job control.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use dynamo_elector_rig::checks::assert_contains;
use dynamo_elector_rig::cli::{Place, Running, TIMING, children, outlive, wait_until, without_root};
use rustix::process::{Signal, kill_process};

const PROGRAM: &str = env!("CARGO_BIN_EXE_dynamo-elector");
const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";

/// A terminal with an interactive shell, in which `$E` calls `dynamo-elector` on the test's table. The terminal's
/// output goes to the file `screen`.
struct Terminal {
    script: Running,
}

impl Terminal {
    fn open(place: &Place) -> Self {
        Self::open_with(place, "", PROGRAM)
    }

    fn open_without_root(place: &Place) -> Self {
        place.install();
        Self::open_with(place, &without_root().join(" "), "./program")
    }

    /// `launcher` precedes the shell's command line.
    fn open_with(place: &Place, launcher: &str, program: &str) -> Self {
        // If a script has started the tests in the background, they ignore SIGINT, and the shell would pass that on.
        let shell = format!("exec env --default-signal {launcher} bash --norc --noediting -i");

        let mut script = Command::new("script");
        script.args(["-qfc", &shell, "screen"]).current_dir(place.path());
        script.env("E", format!("{program} --embedded locks.db --timing {TIMING}"));
        script.stdin(Stdio::piped()).stdout(Stdio::null());
        Self { script: Running::start(script) }
    }

    fn type_keys(&mut self, keys: &str) {
        self.script.0.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }
}

/// The test types `ready` for the command, and later `hello` for the shell. That both words are read proves that the
/// command gets the terminal, and that the shell gets it back.
#[test]
fn ctrl_c_runs_handler_of_command_and_ends_program() {
    let place = Place::new();
    let mut terminal = Terminal::open(&place);
    let script = r#"trap "sleep 0.5; echo handled >> $LOG; exit 130" INT
        read word; echo $word >> $LOG; while true; do sleep 0.01; done"#;

    for (log, verb) in [("log1", "lock k"), ("log2", "run --name e")] {
        terminal.type_keys(&format!("export LOG={log}; $E {verb} -- sh -c '{script}'; echo $? >> $LOG\nready\n"));
        wait_until("the command", || place.lines(log) == ["ready"]);

        terminal.type_keys(CTRL_C);
        wait_until("the end of the program", || place.lines(log) == ["ready", "handled", "130"]);

        terminal.type_keys("read word; echo $word >> $LOG\nhello\n");
        wait_until("the shell", || place.lines(log).last().is_some_and(|line| line == "hello"));
    }
}

/// On a busy machine, the command can die of Ctrl-C before the supervisor has learnt of the key. The test forces that
/// order: it stops the guard's first child, which leads the command's process group and reports the terminal's signals.
#[test]
fn ctrl_c_ends_program_even_if_its_command_was_faster() {
    let place = Place::new();
    let mut terminal = Terminal::open(&place);
    terminal.type_keys("sh -c 'echo $$ > pid; exec $E run --name e -- sh -c \"echo >> started; exec sleep 100\"'\n");
    place.wait_for_line("started", "");
    let guard = children(place.pid_in("pid"))[0];
    let group_leader = children(guard)[0];

    kill_process(group_leader, Signal::STOP).unwrap();
    terminal.type_keys(CTRL_C);
    std::thread::sleep(Duration::from_millis(100));
    kill_process(group_leader, Signal::CONT).unwrap();

    terminal.type_keys("echo $? >> code\n");
    wait_until("the shell", || place.lines("code") == ["130"]);
    assert_eq!(place.lines("started").len(), 1, "the command must not be restarted");
}

/// Ctrl-Z must not suspend the command, because the supervisor would keep renewing the lease while no work is done.
/// `rest_of_line` is appended to the command line of `lock`.
#[track_caller]
fn assert_ctrl_z_does_not_suspend(rest_of_line: &str) {
    let place = Place::new();
    let mut terminal = Terminal::open(&place);
    let script = "while true; do echo >> alive; sleep 0.01; done";
    terminal.type_keys(&format!("$E lock k -- sh -c '{script}' {rest_of_line}\n"));
    place.wait_for_line("alive", "");

    terminal.type_keys(CTRL_Z);
    place.wait_for_line("screen", "can't be suspended");
    let before = place.lines("alive").len();
    wait_until("more work of the command", || place.lines("alive").len() > before + 10);

    // Ctrl-C still ends the command, and gives the terminal back to the shell.
    terminal.type_keys(CTRL_C);
    terminal.type_keys("echo >> ended\n");
    place.wait_for_line("ended", "");
}

#[test]
fn ctrl_z_does_not_suspend_command() {
    assert_ctrl_z_does_not_suspend("");
}

/// In a pipeline, the command shares its process group with other processes.
#[test]
fn ctrl_z_does_not_suspend_pipeline() {
    assert_ctrl_z_does_not_suspend("| cat");
}

#[test]
fn background_job_leaves_terminal_to_shell() {
    let place = Place::new();
    let mut terminal = Terminal::open(&place);

    terminal.type_keys("$E lock k -- sh -c 'read word; echo $? >> log; sleep 100' &\n");
    // The command's `read` fails with status 1, and does not suspend the command.
    wait_until("the command", || place.lines("log") == ["1"]);

    terminal.type_keys("read word; echo $word >> log\nhello\n");
    wait_until("the shell", || place.lines("log") == ["1", "hello"]);
}

/// Each process of a chain forks its successor and exits. So a process is gone before an unprivileged guard can find it
/// and kill it by its id.
#[test]
fn processes_that_fork_without_end_are_killed_without_privileges() {
    const CHAINS: usize = 40;
    const FORKS_PER_CHAIN: usize = 500;

    let place = Place::new();
    let mut terminal = Terminal::open_without_root(&place);
    // `f` forks itself `$1` times in sequence. It stops early if the file `pid` is removed with the test's folder.
    let define_chain = "f() { test $1 -gt 0 && test -e pid && echo >> forks && f $(($1 - 1)) & }";
    let start_chains = format!("f {FORKS_PER_CHAIN}; ").repeat(CHAINS);
    place.write("chains", &format!("{define_chain}; {start_chains}sleep 60"));
    terminal.type_keys("sh -c 'echo $$ > pid; exec $E lock k -- sh chains'\n");
    wait_until("forks", || place.lines("forks").len() > 100);

    let supervisor = place.pid_in("pid");
    outlive(&children(supervisor), || kill_process(supervisor, Signal::KILL).unwrap());

    place.assert_quiet("forks");
    assert!(place.lines("forks").len() < CHAINS * FORKS_PER_CHAIN, "the chains have ended by themselves");
}

/// Runs a script under a lock, in a terminal in which the user types `hello`. The script must print `got hello`, and
/// exit with status 6.
#[track_caller]
fn assert_reads_hello(script: &str, redirection: &str) {
    let place = Place::new();
    let line = format!("{PROGRAM} --embedded locks.db lock k -- sh -c '{script}' {redirection}");
    let mut command = Command::new("timeout");
    command.args(["20", "script", "-qefc", &line, "/dev/null"]).current_dir(place.path());
    let mut terminal = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

    terminal.stdin.as_mut().unwrap().write_all(b"hello\n").unwrap();
    let output = terminal.wait_with_output().unwrap();

    let screen = String::from_utf8(output.stdout).unwrap();
    assert_contains(&screen, "got hello");
    assert_eq!(output.status.code(), Some(6), "{screen}");
}

#[test]
fn command_reads_from_terminal() {
    assert_reads_hello("read word; test -t 0 && echo got $word; exit 6", "");
}

/// Programs open `/dev/tty` although their stdin is redirected, for example to read a password.
#[test]
fn command_with_other_stdin_reads_from_terminal() {
    assert_reads_hello("read word < /dev/tty; echo got $word; exit 6", "< /dev/null");
}

/// A supervisor that outlived its terminal would lead where no user sees it.
#[test]
fn program_ends_with_its_terminal() {
    let place = Place::new();
    let run = "--embedded locks.db run --name e -- sh -c 'echo >> started; sleep 99'";
    let line = format!("echo $$ > pid; exec env --default-signal=HUP {PROGRAM} {run}");
    let mut script = Command::new("script");
    script.args(["-qefc", &line, "/dev/null"]).current_dir(place.path()).stdin(Stdio::piped());
    let terminal = Running::start(script);
    place.wait_for_line("started", "");

    drop(terminal);

    let binary = format!("/proc/{}/exe", place.pid_in("pid"));
    wait_until("the end of the program", || !Path::new(&binary).exists());
    assert_eq!(place.lines("started").len(), 1, "the command must not be restarted");
}

/// The command is a wrapper, which dies of Ctrl-C immediately. The job that the wrapper has started must still have
/// time to run its handler.
#[test]
fn ctrl_c_leaves_job_behind_wrapper_its_time() {
    let place = Place::new();
    place.write("job", "trap 'sleep 0.3; echo done >> log; exit' INT; echo ready >> log; while :; do sleep 0.01; done");
    let mut terminal = Terminal::open(&place);
    terminal.type_keys("$E run --name e -- sh -c 'env --default-signal sh job & wait'\n");
    place.wait_for_line("log", "ready");

    terminal.type_keys(CTRL_C);
    terminal.type_keys("echo $? >> log\n");

    place.wait_for_line("log", "130");
    assert_eq!(place.lines("log"), ["ready", "done", "130"]);
}
