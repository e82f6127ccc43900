//! `top` needs a terminal, and restores the terminal's state when it ends.

use std::io::Write;

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, exit, finish_on_terminal, start_on_controlling_terminal};
use rustix::process::Signal;
use rustix::termios::{LocalModes, tcgetattr};

use crate::support::wait_for_screen;

const LEAVE_SCREEN: &str = "\x1b[?1049l";
const SHOW_CURSOR: &str = "\x1b[?25h";

/// The modes that a shell needs, and that `top` turns off while it runs.
const SHELL_MODES: LocalModes = LocalModes::ICANON.union(LocalModes::ECHO);

#[derive(Debug)]
enum Quit {
    KeyQ,
    CtrlC,
    Sigterm,
}

#[test]
fn top_restores_the_terminal() {
    let table = Place::with_table();
    let _leader = table.lead("jobs", "web-3");

    for quit in [Quit::KeyQ, Quit::CtrlC, Quit::Sigterm] {
        let _case = case!(quit);
        let (top, mut terminal) = start_on_controlling_terminal(table.command("top"));
        wait_for_screen("the leader", &terminal, |screen| screen.contains("web-3"));
        assert_eq!(tcgetattr(&terminal).unwrap().local_modes & SHELL_MODES, LocalModes::empty());

        match quit {
            Quit::KeyQ => terminal.write_all(b"q").unwrap(),
            Quit::CtrlC => terminal.write_all(b"\x03").unwrap(),
            Quit::Sigterm => top.signal(Signal::TERM),
        }

        let last_output = finish_on_terminal(top, &terminal).ok().stdout;
        assert_contains(&last_output, LEAVE_SCREEN);
        assert_contains(&last_output, SHOW_CURSOR);
        assert_eq!(tcgetattr(&terminal).unwrap().local_modes & SHELL_MODES, SHELL_MODES);
    }
}

#[test]
fn top_needs_a_terminal() {
    let table = Place::with_table();

    assert_contains(table.run("top").ends_with(exit::UNKNOWN).stderr, "needs a terminal: use `list` or `watch`");
    assert_eq!(table.run("--json top").ends_with(exit::UNKNOWN).error_kind(), "invalid_input");
}
