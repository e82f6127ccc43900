//! Commands in a terminal, under a shell with job control.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Running, TIMING, children, outlive, wait_until, without_root};
use rustix::process::{Pid, Signal, kill_process};

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";

/// A terminal in which somebody types.
struct Terminal(Running);

impl Terminal {
    /// Starts a shell in the folder. `user` is a command that changes the user. `$E` is `dynamo-elector`.
    fn new(place: &Place, user: &str, program: &str) -> Self {
        let mut terminal = Command::new("script");
        terminal.args(["-qfc", &format!("{user} bash --norc --noediting -i"), "screen"]).current_dir(place.path());
        terminal.env("E", format!("{program} --embedded locks.db --timing {TIMING}"));
        Self(Running(terminal.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap()))
    }

    fn shell(place: &Place) -> Self {
        Self::new(place, "", env!("CARGO_BIN_EXE_dynamo-elector"))
    }

    fn write(&mut self, text: &str) {
        self.0.0.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }
}

/// The command reads the first line, and the shell the last one. So each of them had the terminal.
#[test]
fn ctrl_c_runs_handler_of_command_and_ends_program() {
    let place = Place::new();
    let mut terminal = Terminal::shell(&place);
    let script = r#"trap "sleep 0.5; echo handled >> $LOG; exit 130" INT
        read word; echo $word >> $LOG; while true; do sleep 0.01; done"#;
    for (log, command) in [("log1", "lock k"), ("log2", "run --name e")] {
        terminal.write(&format!("export LOG={log}; $E {command} -- sh -c '{script}'; echo $? >> $LOG\nready\n"));
        wait_until("the command", || place.lines(log) == ["ready"]);
        terminal.write(CTRL_C);
        wait_until("the end", || place.lines(log) == ["ready", "handled", "130"]);
        terminal.write("read word; echo $word >> $LOG\nhello\n");
        wait_until("the shell", || place.lines(log).last().is_some_and(|line| line == "hello"));
    }
}

/// On a busy machine, the command can end before anybody has told the program why.
#[test]
fn ctrl_c_ends_program_even_if_its_command_was_faster() {
    let place = Place::new();
    let mut terminal = Terminal::shell(&place);
    terminal.write("sh -c 'echo $$ > pid; exec $E run --name e -- sh -c \"echo >> started; exec sleep 100\"'\n");
    wait_until("the command", || !place.lines("started").is_empty());
    let guard = children(Pid::from_raw(place.lines("pid")[0].parse().unwrap()).unwrap())[0];
    let leader = children(guard)[0];
    kill_process(leader, Signal::STOP).unwrap();
    terminal.write(CTRL_C);
    std::thread::sleep(Duration::from_millis(100));
    kill_process(leader, Signal::CONT).unwrap();
    terminal.write("echo $? >> code\n");
    wait_until("the shell", || place.lines("code") == ["130"]);
    assert_eq!(place.lines("started").len(), 1);
}

/// Otherwise, the command would stand still while its lease is renewed.
#[track_caller]
fn assert_ctrl_z_does_not_suspend(pipeline: &str) {
    let place = Place::new();
    let mut terminal = Terminal::shell(&place);
    let script = "while true; do echo >> alive; sleep 0.01; done";
    terminal.write(&format!("$E lock k -- sh -c '{script}' {pipeline}\n"));
    wait_until("the command", || !place.lines("alive").is_empty());
    terminal.write(CTRL_Z);
    wait_until("a reason", || place.lines("screen").iter().any(|line| line.contains("can't be suspended")));
    let alive = place.lines("alive").len();
    wait_until("a command that goes on", || place.lines("alive").len() > alive + 10);
    terminal.write(CTRL_C);
    terminal.write("echo >> ended\n");
    wait_until("the shell", || !place.lines("ended").is_empty());
}

#[test]
fn ctrl_z_does_not_suspend_command() {
    assert_ctrl_z_does_not_suspend("");
}

/// There, the command shares its process group with others.
#[test]
fn ctrl_z_does_not_suspend_pipeline() {
    assert_ctrl_z_does_not_suspend("| cat");
}

#[test]
fn background_job_leaves_terminal_to_shell() {
    let place = Place::new();
    let mut terminal = Terminal::shell(&place);
    terminal.write("$E lock k -- sh -c 'read word; echo $? >> log; sleep 100' &\n");
    // The command could not read, and was not suspended.
    wait_until("the command", || place.lines("log") == ["1"]);
    terminal.write("read word; echo $word >> log\nhello\n");
    wait_until("the shell", || place.lines("log") == ["1", "hello"]);
}

/// Each process starts the next one and ends, so that it is gone before a guard without privileges could kill it.
#[test]
fn processes_that_fork_without_end_are_killed_without_privileges() {
    let place = Place::new();
    place.install();
    let mut terminal = Terminal::new(&place, &without_root().join(" "), "./program");
    // They end with this test, which removes the folder, and after 20,000 forks.
    let chain = "f() { test $1 -gt 0 && test -e pid && echo >> forks && f $(($1 - 1)) & }";
    std::fs::write(place.path().join("chains"), format!("{chain}; {}sleep 60", "f 500; ".repeat(40))).unwrap();
    terminal.write("sh -c 'echo $$ > pid; exec $E lock k -- sh chains'\n");
    wait_until("forks", || place.lines("forks").len() > 100);
    let program = Pid::from_raw(place.lines("pid")[0].parse().unwrap()).unwrap();
    outlive(&children(program), || kill_process(program, Signal::KILL).unwrap());
    place.assert_quiet("forks");
    assert!(place.lines("forks").len() < 20_000, "they have ended by themselves");
}

/// Runs a script under a lock, in a terminal of its own, where somebody types `hello`.
#[track_caller]
fn assert_reads_hello(script: &str, redirection: &str) {
    let (place, program) = (Place::new(), env!("CARGO_BIN_EXE_dynamo-elector"));
    let line = format!("{program} --embedded locks.db lock k -- sh -c '{script}' {redirection}");
    let mut terminal = Command::new("timeout");
    terminal.args(["20", "script", "-qefc", &line, "/dev/null"]).current_dir(place.path());
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    terminal.stdin.as_mut().unwrap().write_all(b"hello\n").unwrap();
    let output = terminal.wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("got hello") && output.status.code() == Some(6), "{:?}: {text}", output.status);
}

#[test]
fn command_reads_from_terminal() {
    assert_reads_hello("read word; test -t 0 && echo got $word; exit 6", "");
}

/// A password is read like this, for example.
#[test]
fn command_with_other_stdin_reads_from_terminal() {
    assert_reads_hello("read word < /dev/tty; echo got $word; exit 6", "< /dev/null");
}

/// Otherwise, nobody would see who goes on.
#[test]
fn program_ends_with_its_terminal() {
    let place = Place::new();
    let program = env!("CARGO_BIN_EXE_dynamo-elector");
    let run = "--embedded locks.db run --name e -- sh -c 'echo >> a; sleep 99'";
    let line = format!("echo $$ > pid; exec env --default-signal=HUP {program} {run}");
    let mut terminal = Command::new("script");
    terminal.args(["-qefc", &line, "/dev/null"]).current_dir(place.path()).stdin(Stdio::piped());
    let terminal = Running(terminal.spawn().unwrap());
    wait_until("the command", || !place.lines("a").is_empty());
    drop(terminal);
    let process = std::path::Path::new("/proc").join(&place.lines("pid")[0]);
    wait_until("the end", || !process.join("exe").exists());
    assert_eq!(place.lines("a").len(), 1);
}

/// The wrapper dies of Ctrl-C before the term has ended.
#[test]
fn ctrl_c_leaves_job_behind_wrapper_its_time() {
    let place = Place::new();
    place.write("job", "trap 'sleep 0.3; echo done >> log; exit' INT; echo ready >> log; while :; do sleep 0.01; done");
    let mut terminal = Terminal::shell(&place);
    terminal.write("$E run --name e -- sh -c 'env --default-signal sh job & wait'\n");
    place.wait_for_line("log", "ready");
    terminal.write(CTRL_C);
    terminal.write("echo $? >> log\n");
    place.wait_for_line("log", "130");
    assert_eq!(place.lines("log"), ["ready", "done", "130"]);
}
