//! The state of this process's controlling terminal.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

use nix::libc;
use rustix::process::{Pid, getpgid};
use rustix::termios::tcgetpgrp;

/// Whether Ctrl-C at the terminal reaches this process.
pub(super) fn is_in_foreground() -> bool {
    foreground_group().is_some_and(|group| getpgid(None) == Ok(group))
}

pub(super) fn foreground_group() -> Option<Pid> {
    tcgetpgrp(File::open("/dev/tty").ok()?).ok()
}

/// Whether this process has a controlling terminal. Testing stdin would not do, because stdin may be redirected.
pub(super) fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Whether the controlling terminal has been closed. Darwin can still open it then, so an empty write tests it too.
pub(super) fn is_terminal_closed() -> bool {
    // Without O_NONBLOCK, the write would wait behind other output after Ctrl-S.
    let terminal = File::options().write(true).custom_flags(libc::O_NONBLOCK).open("/dev/tty");
    let written = terminal.and_then(|mut terminal| terminal.write(&[]));

    // Other errors, such as a lack of file descriptors, say nothing about the terminal.
    written.is_err_and(|error| matches!(error.raw_os_error(), Some(libc::ENXIO | libc::EIO)))
}
