//! `run` stops when its terminal is closed, because nobody would see that it leads. Other SIGHUPs do not stop it.

use std::process::{Command, Stdio};
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Running, built_program, wait_until};
use rustix::process::{Pid, Signal, kill_process};

/// Survives SIGHUP, as a service does that reloads its settings.
const RELOADS: &str = "trap 'echo >> reloads' HUP; while echo >> alive; do sleep 0.05; done";
const DIES_OF_SIGHUP: &str = "while echo >> alive; do sleep 0.05; done";

/// Forwards SIGHUP to its jobs, and exits.
const INTERACTIVE_SHELL: &str = "bash --norc +o history -ic 'echo $$ > shell; sh start; true'";
/// Ignores SIGHUP, so that `run` gets only the signals that the test sends.
const PASSIVE_SHELL: &str = "sh -c 'trap \"\" HUP; sh start; true'";
/// `run` itself leads the session.
const NO_SHELL: &str = "sh start";

/// `run` in a terminal.
struct Session {
    /// The process that has the other end of the terminal.
    terminal: Option<Running>,
    run: Pid,
    place: Place,
}

impl Session {
    /// `wrapper` precedes the program, and `options` follow it.
    fn start(place: Place, shell: &str, wrapper: &str, options: &str, job: &str) -> Self {
        let run = format!("\"$PROGRAM\" --embedded locks.db run e {options} -- sh job");
        place.write("start", &format!("echo $$ > pid; exec env --default-signal=HUP {wrapper} {run}"));
        place.write("job", job);

        let mut terminal = Command::new("script");
        terminal.args(["-qfc", &format!("exec env --default-signal {shell}"), "output"]);
        terminal.env("PROGRAM", built_program()).current_dir(place.path()).stdin(Stdio::piped()).stdout(Stdio::null());
        let terminal = Running::start(terminal);
        place.wait_for_line("alive", "");

        Self { terminal: Some(terminal), run: pid_in(&place, "pid"), place }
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
    fn assert_works_on(&self) {
        let lines = self.place.lines("alive").len();
        wait_until("two more seconds of work", || self.place.lines("alive").len() > lines + 40);
        assert!(self.is_running());
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.is_running() {
            _ = kill_process(self.run, Signal::KILL);
        }
    }
}

fn pid_in(place: &Place, file: &str) -> Pid {
    Pid::from_raw(place.wait_for_line(file, "").parse().unwrap()).unwrap()
}

/// Four closings are one round, and the rounds alternate between the guards. `CLOSINGS` sets their total number.
#[test]
fn run_ends_in_both_orders_of_signal_and_close() {
    let closings: u64 = std::env::var("CLOSINGS").map_or(8, |number| number.parse().unwrap());

    for closing in 0..closings {
        println!("closing {closing}");
        let round = closing / 4;
        let options = if round % 2 == 0 { "" } else { "--portable-guard" };
        let start = |shell, job| Session::start(Place::new(), shell, "", options, job);

        let mut session;
        match closing % 4 {
            0 => {
                session = start(PASSIVE_SHELL, RELOADS);
                session.reload();
                session.close_terminal();
            }
            1 => {
                session = start(PASSIVE_SHELL, RELOADS);
                session.close_terminal();
                kill_process(session.run, Signal::HUP).unwrap();
            }
            // As an editor closes its terminal.
            2 => {
                session = start(INTERACTIVE_SHELL, DIES_OF_SIGHUP);
                kill_process(pid_in(&session.place, "shell"), Signal::HUP).unwrap();
                std::thread::sleep(Duration::from_millis(round));
                session.close_terminal();
            }
            _ => {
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
    let preload = format!("LD_PRELOAD='{}'", crate::darwin::imitate(&place, "TERMINAL_STILL_OPENS").display());
    let mut session = Session::start(place, NO_SHELL, &preload, "--portable-guard", RELOADS);
    session.reload();
    session.assert_works_on();

    session.close_terminal();
    session.assert_ends();
}

/// The terminal then closes without a signal, as it does for a job that was disowned.
#[test]
fn reload_stops_nothing_even_if_the_terminal_closes_later() {
    let mut session = Session::start(Place::new(), PASSIVE_SHELL, "", "", RELOADS);
    session.reload();
    std::thread::sleep(Duration::from_secs(5));
    session.assert_works_on();

    session.close_terminal();
    session.assert_works_on();
}

#[test]
fn run_under_nohup_outlives_its_terminal() {
    for options in ["", "--portable-guard"] {
        let mut session = Session::start(Place::new(), INTERACTIVE_SHELL, "nohup", options, DIES_OF_SIGHUP);
        session.close_terminal();
        session.assert_works_on();
    }
}
