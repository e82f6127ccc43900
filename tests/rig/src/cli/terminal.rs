//! Commands on a pseudo-terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::process::Command;

use nix::pty::{Winsize, openpty};

use super::done::Done;
use super::place::Place;
use super::process::{Running, copy_environment, wait_for};

/// Starts a command on a terminal of the usual size. Writing to the returned file types keys, and reading from the
/// file returns the output on the screen.
pub fn start_on_terminal(mut command: Command) -> (Running, File) {
    let terminal = openpty(&Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 }, None).unwrap();
    let device = || terminal.slave.try_clone().unwrap();
    command.env("TERM", "xterm").stdin(device()).stdout(device()).stderr(device());

    // Reads must not block, because processes of other tests may inherit the terminal and keep it open after the
    // command has exited.
    rustix::io::ioctl_fionbio(&terminal.master, true).unwrap();

    (Running::start(command), terminal.master.into())
}

/// Like [`start_on_terminal`], but the command's `/dev/tty` is the new terminal too. `top` takes its size from
/// `/dev/tty`, which would otherwise be the window in which the tests run. This needs the program `setsid`, so on other
/// systems than Linux the command keeps that window.
pub fn start_on_controlling_terminal(command: Command) -> (Running, File) {
    if !cfg!(target_os = "linux") {
        return start_on_terminal(command);
    }

    let mut in_session = Command::new("setsid");
    in_session.arg("--ctty").arg(command.get_program()).args(command.get_args());
    if let Some(folder) = command.get_current_dir() {
        in_session.current_dir(folder);
    }
    copy_environment(&command, &mut in_session);

    start_on_terminal(in_session)
}

/// Reads the screen until the process has exited. The result has all output in `stdout`.
#[track_caller]
pub fn finish_on_terminal(mut process: Running, mut terminal: &File) -> Done {
    let mut screen = Vec::new();
    let status = wait_for("the end of the program", || {
        let status = process.0.try_wait().unwrap();
        // The error is ignored, because a read from a terminal fails when there is no more output.
        _ = terminal.read_to_end(&mut screen);
        status
    });

    Done { code: status.code().unwrap(), stdout: String::from_utf8_lossy(&screen).into(), stderr: String::new() }
}

/// Runs a command on a terminal, with `NO_COLOR` as given, and types a line.
pub fn on_terminal(place: &Place, no_color: &str, arguments: &str, typed: &str) -> Done {
    let mut command = place.command(arguments);
    command.env("NO_COLOR", no_color);
    let (process, mut terminal) = start_on_terminal(command);

    // The write may fail, because the command may have exited without prompting for input.
    _ = writeln!(terminal, "{typed}");
    finish_on_terminal(process, &terminal)
}
