//! `top` in a terminal, which must be as before when it ends.

use std::io::{Read, Write};

use dynamo_elector_rig::cli::{Place, finish_on_terminal, start_on_terminal, wait_until};
use rustix::process::Signal;
use rustix::termios::{LocalModes, tcgetattr};

const LEAVE_SCREEN: &str = "\x1b[?1049l";
const SHOW_CURSOR: &str = "\x1b[?25h";

#[test]
fn top_restores_the_terminal() {
    let table = Place::with_table();
    let _leader = table.lead("jobs", "web-3");
    for key in [Some(b"q"), Some(b"\x03"), None] {
        let ((top, mut terminal), mut screen) = (start_on_terminal(table.command("top")), Vec::new());
        wait_until("the first picture", || {
            _ = terminal.read_to_end(&mut screen);
            String::from_utf8_lossy(&screen).contains("web-3")
        });
        let usual = LocalModes::ICANON | LocalModes::ECHO;
        assert!(!tcgetattr(&terminal).unwrap().local_modes.intersects(usual));
        match key {
            Some(key) => terminal.write_all(key).unwrap(),
            None => top.signal(Signal::TERM),
        }
        let done = finish_on_terminal(top, &terminal).ok();
        assert!(done.stdout.contains(LEAVE_SCREEN) && done.stdout.contains(SHOW_CURSOR), "{done:?}");
        assert!(tcgetattr(&terminal).unwrap().local_modes.contains(usual));
    }
}

#[test]
fn top_needs_a_terminal() {
    let table = Place::with_table();
    let done = table.run("top").ends_with(2);
    assert!(done.stderr.contains("needs a terminal: use `list` or `watch`"), "{done:?}");
    assert_eq!(table.run("--json top").ends_with(2).error_kind(), "invalid_input");
}
