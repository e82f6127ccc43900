//! `run` and `cron` stop when their terminal is closed, because no user would see that they lead. Other SIGHUPs do not
//! stop them.

use std::process::{Command, Stdio};
use std::time::Duration;

use dynamo_elector_rig::case;
use dynamo_elector_rig::cli::{Place, Running, built_program, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use crate::darwin::imitate;

/// A job that survives SIGHUP, like a service that reloads its settings on that signal.
const RELOADS: &str = "trap 'echo >> reloads' HUP; while echo >> alive; do sleep 0.05; done";
const DIES_OF_SIGHUP: &str = "while echo >> alive; do sleep 0.05; done";

/// A shell that forwards SIGHUP to its jobs, and exits.
const INTERACTIVE_SHELL: &str = "bash --norc +o history -ic 'echo $$ > shell; sh start; true'";
/// A shell that ignores SIGHUP, so that `run` gets only the signals that the test sends.
const PASSIVE_SHELL: &str = "sh -c 'trap \"\" HUP; sh start; true'";
/// No shell stays in the terminal, so `run` itself is the session leader.
const NO_SHELL: &str = "sh start";

/// How `run` is started.
#[derive(Clone, Copy)]
struct Setup<'a> {
    shell: &'a str,
    /// A prefix for the command line of `run`, such as `nohup` or a variable assignment.
    wrapper: &'a str,
    /// The options of `run`.
    options: &'a str,
    job: &'a str,
}

impl<'a> Setup<'a> {
    fn new(shell: &'a str, job: &'a str) -> Self {
        Self { shell, wrapper: "", options: "", job }
    }
}

/// A `run` process and the pseudoterminal in which it runs.
struct Session {
    /// The process that holds the master side of the pseudoterminal. Killing that process closes the terminal.
    terminal: Option<Running>,
    run: Pid,
    place: Place,
}

impl Session {
    fn start(place: Place, setup: Setup) -> Self {
        Self::start_subcommand(place, setup, &format!("run e {} -- sh job", setup.options))
    }

    /// Starts `cron` in place of `run`, and waits until the job of its crontab runs.
    fn start_cron(setup: Setup) -> Self {
        let place = Place::new();
        place.write("crontab", "* * * * * * *  sh job\n");
        Self::start_subcommand(place, setup, &format!("cron --name e --drain 1s {} crontab", setup.options))
    }

    fn start_subcommand(place: Place, Setup { shell, wrapper, job, .. }: Setup, subcommand: &str) -> Self {
        let run = format!("\"$PROGRAM\" --embedded locks.db {subcommand}");
        place.write("start", &format!("echo $$ > pid; exec env --default-signal=HUP {wrapper} {run}"));
        place.write("job", job);

        let mut terminal = Command::new("script");
        terminal.args(["-qfc", &format!("exec env --default-signal {shell}"), "output"]);
        terminal.env("PROGRAM", built_program()).current_dir(place.path()).stdin(Stdio::piped()).stdout(Stdio::null());
        let terminal = Running::start(terminal);
        place.wait_for_line("alive", "");

        Self { terminal: Some(terminal), run: place.pid_in("pid"), place }
    }

    fn close_terminal(&mut self) {
        self.terminal = None;
    }

    fn reload(&self) {
        kill_process(self.run, Signal::HUP).unwrap();
        self.place.wait_for_line("reloads", "");
    }

    fn is_running(&self) -> bool {
        std::fs::exists(format!("/proc/{}/exe", self.run)).unwrap_or_default()
    }

    #[track_caller]
    fn assert_ends(&self) {
        wait_until("the end of run", || !self.is_running());
        assert_eq!(self.place.state("e"), "released");
        self.place.assert_quiet("alive");
    }

    #[track_caller]
    fn assert_keeps_working(&self) {
        let lines = self.place.lines("alive").len();
        wait_until("two more seconds of work", || self.place.lines("alive").len() > lines + 40);
        assert!(self.is_running(), "the job works, but `run` has ended");
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.is_running() {
            _ = kill_process(self.run, Signal::KILL);
        }
    }
}

/// The ways in which `run` gets SIGHUP and loses its terminal.
#[derive(Debug, Clone, Copy)]
enum Closing {
    SignalThenClose,
    CloseThenSignal,
    /// The shell gets SIGHUP and forwards it, and then the terminal closes. An IDE closes its terminal in this way.
    SignalShellThenClose,
    /// The terminal closes, so the kernel sends SIGHUP to the shell, which forwards the signal.
    CloseUnderShell,
}

/// Each round tests each kind of [`Closing`] once, and every second round passes `--portable-guard`. The environment
/// variable `CLOSINGS` sets how many terminals the test closes in total.
#[test]
fn run_ends_in_both_orders_of_signal_and_close() {
    const ROUND: [Closing; 4] =
        [Closing::SignalThenClose, Closing::CloseThenSignal, Closing::SignalShellThenClose, Closing::CloseUnderShell];
    let closings: usize = std::env::var("CLOSINGS").map_or(8, |number| number.parse().unwrap());

    for number in 0..closings {
        let round = number / ROUND.len();
        let closing = ROUND[number % ROUND.len()];
        let options = if round.is_multiple_of(2) { "" } else { "--portable-guard" };
        let _case = case!(round, closing, options);
        let start = |shell, job| Session::start(Place::new(), Setup { options, ..Setup::new(shell, job) });

        let mut session;
        match closing {
            Closing::SignalThenClose => {
                session = start(PASSIVE_SHELL, RELOADS);
                session.reload();
                session.close_terminal();
            }
            Closing::CloseThenSignal => {
                session = start(PASSIVE_SHELL, RELOADS);
                session.close_terminal();
                kill_process(session.run, Signal::HUP).unwrap();
            }
            Closing::SignalShellThenClose => {
                session = start(INTERACTIVE_SHELL, DIES_OF_SIGHUP);
                kill_process(session.place.pid_in("shell"), Signal::HUP).unwrap();
                // Each round waits one millisecond longer, to vary the race between the signal and the close.
                std::thread::sleep(Duration::from_millis(round as u64));
                session.close_terminal();
            }
            Closing::CloseUnderShell => {
                session = start(INTERACTIVE_SHELL, DIES_OF_SIGHUP);
                session.close_terminal();
            }
        }
        session.assert_ends();
    }
}

#[test]
fn run_ends_although_the_closed_terminal_still_opens() {
    let place = Place::new();
    let preload = format!("LD_PRELOAD='{}'", imitate(&place, "TERMINAL_STILL_OPENS").display());
    let setup = Setup { shell: NO_SHELL, wrapper: &preload, options: "--portable-guard", job: RELOADS };
    let mut session = Session::start(place, setup);
    session.reload();
    session.assert_keeps_working();

    session.close_terminal();
    session.assert_ends();
}

/// The terminal closes without a signal, as it does for a job that was disowned.
#[test]
fn reload_stops_nothing_even_if_the_terminal_closes_later() {
    let mut session = Session::start(Place::new(), Setup::new(PASSIVE_SHELL, RELOADS));
    session.reload();
    std::thread::sleep(Duration::from_secs(5));
    session.assert_keeps_working();

    session.close_terminal();
    session.assert_keeps_working();
}

#[test]
fn run_under_nohup_outlives_its_terminal() {
    for options in ["", "--portable-guard"] {
        let setup = Setup { shell: INTERACTIVE_SHELL, wrapper: "nohup", options, job: DIES_OF_SIGHUP };
        let mut session = Session::start(Place::new(), setup);

        session.close_terminal();
        session.assert_keeps_working();
    }
}

#[test]
fn cron_under_nohup_outlives_its_terminal_and_still_reloads() {
    // The passive shell sends no signal, as after a logout.
    for (shell, options) in [(INTERACTIVE_SHELL, ""), (INTERACTIVE_SHELL, "--portable-guard"), (PASSIVE_SHELL, "")] {
        let _case = case!(shell, options);
        let mut session = Session::start_cron(Setup { shell, wrapper: "nohup", options, job: DIES_OF_SIGHUP });

        session.close_terminal();
        session.assert_keeps_working();

        session.place.write("crontab", "* * * * * * *  sh job\n* * * * * * *  echo >> reloads\n");
        session.reload();
        session.assert_keeps_working();
    }
}

#[test]
fn cron_without_nohup_ends_with_its_terminal() {
    let mut session = Session::start_cron(Setup::new(INTERACTIVE_SHELL, DIES_OF_SIGHUP));

    session.close_terminal();

    session.assert_ends();
}
