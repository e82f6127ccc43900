//! A *peer* is a lock client in a process of its own. It finds its settings in the environment, reads commands from its
//! standard input, and reports on its standard output, one line each.
//!
//! The interop tests and the comparison have different commands: see `tests/interop/PROTOCOL.md` and
//! `benches/comparison/src/driver/protocol.rs`. The project in `tests/rig/java` serves both with Amazon's lock client.

mod settings;

use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

pub use settings::Settings;

/// The command that builds [`java_jar`].
pub const JAVA_BUILD: &str = "mvn -q -B -f tests/rig/java package";

/// The path of the Java peer. The peer's only argument chooses the commands: `interop` or `comparison`.
pub fn java_jar() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("java/target/peer.jar")
}

/// A running peer. Dropping it kills the process.
pub struct Process(Child);

impl Process {
    /// Starts a peer. Another thread calls `on_line` with each line of the peer's output, and drops `on_line` when the
    /// output ends. That thread skips an incomplete last line, which a killed process may leave.
    pub fn start(
        mut command: Command,
        settings: &Settings,
        mut on_line: impl FnMut(&str) + Send + 'static,
    ) -> io::Result<Self> {
        settings.export(&mut command);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;

        let mut output = BufReader::new(child.stdout.take().unwrap());
        std::thread::spawn(move || {
            let mut line = String::new();
            while output.read_line(&mut line).is_ok() && line.ends_with('\n') {
                on_line(line.trim_end_matches(['\r', '\n']));
                line.clear();
            }
        });
        Ok(Self(child))
    }

    pub fn send(&self, command: &str) -> io::Result<()> {
        let mut input = self.0.stdin.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
        // The line is sent in one write, so that the commands of several threads do not mix.
        input.write_all(format!("{command}\n").as_bytes())
    }

    /// The process ID. `None` after [`Self::kill`], because the ID may then belong to another process.
    pub fn pid(&self) -> Option<Pid> {
        // `Child::wait` closes the child's stdin, so a missing stdin means that the child has been reaped.
        let is_reaped = self.0.stdin.is_none();
        if is_reaped { None } else { Some(Pid::from_child(&self.0)) }
    }

    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = self.pid().ok_or(io::ErrorKind::NotFound)?;
        Ok(kill_process(pid, signal)?)
    }

    /// Kills the process with `SIGKILL`, so that the peer releases no lock, and waits until the process has exited.
    pub fn kill(&mut self) -> io::Result<()> {
        self.0.kill()?;
        self.0.wait().map(drop)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;

    #[test]
    fn peer_gets_settings_and_commands_and_its_incomplete_line_is_dropped() {
        let settings = Settings {
            endpoint: "http://127.0.0.1:1".into(),
            table: "locks".into(),
            owner: "a".into(),
            lease: Duration::from_secs(2),
            heartbeat: Duration::ZERO,
            poll: Some(Duration::from_millis(50)),
            attempt_timeout: None,
            check_interval: Settings::CHECK_INTERVAL,
        };

        // The shell reports the command and some settings, and then begins a line that it never completes.
        let mut shell = Command::new("sh");
        let report = r#""$word $PEER_LEASE_MS $PEER_REFRESH_MS ${PEER_ATTEMPT_TIMEOUT_MS-none}""#;
        shell.args(["-c", &format!(r"read word; printf '%s\nfrom 1' {report}; read word")]);
        let (sender, lines) = channel();
        let mut peer = Process::start(shell, &settings, move |line| sender.send(line.to_owned()).unwrap()).unwrap();

        peer.send("hello").unwrap();
        assert_eq!(lines.recv().unwrap(), "hello 2000 50 none");

        peer.kill().unwrap();
        assert_eq!(lines.recv().ok(), None);
        assert_eq!(peer.pid(), None);
        assert_eq!(peer.send("hello").unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
