//! Asks the kernel whether a client's process is running, and waits for its exit.
//!
//! A closed connection does not prove that the process has exited, because a daemon closes all its files and lives on.
//! If the process id is reused before the watch begins, the exit is noticed too late, but never too early.

use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

/// How often to check for the exit of a process if no pidfd is available.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether the process is running or sleeping, rather than stopped or dead. Also `false` if `/proc` can't be read.
pub(super) async fn is_running(pid: Pid) -> bool {
    let stat = tokio::fs::read(format!("/proc/{pid}/stat")).await.unwrap_or_default();
    // The state follows the name, which is in parentheses and may contain any bytes.
    let after_name = stat.rsplit(|byte| *byte == b')').next().unwrap_or_default();
    matches!(after_name, [b' ', b'R' | b'S' | b'D', ..])
}

/// Waits until all threads of the process have ended.
pub(crate) async fn process_ended(pid: Pid) {
    #[cfg(target_os = "linux")]
    if wait_on_pidfd(pid).await.is_ok_and(|has_ended| has_ended) {
        return;
    }

    // Polling needs neither a file descriptor nor a recent kernel, but it counts a zombie as a living process.
    while test_kill_process(pid) != Err(Errno::SRCH) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until tokio reports the process's pidfd as readable. Returns whether the process has really ended.
#[cfg(target_os = "linux")]
async fn wait_on_pidfd(pid: Pid) -> std::io::Result<bool> {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::process::{PidfdFlags, pidfd_open};

    // tokio's pipe type serves as a safe way to wait until any file descriptor is readable.
    let pidfd = tokio::net::unix::pipe::Receiver::from_owned_fd_unchecked(pidfd_open(pid, PidfdFlags::empty())?)?;
    pidfd.readable().await?;

    // The wake-up may be spurious, so ask the kernel again.
    let ready = poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))?;
    Ok(ready > 0)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::process::{Signal, WaitOptions, kill_process, waitpid};

    use super::*;

    #[tokio::test]
    async fn stopped_or_ended_process_is_not_running_whatever_its_name() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("a) S (b");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut command = std::process::Command::new(program);
        let mut child = command.args(["-c", "read line"]).stdin(std::process::Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_child(&child);

        let at_first = is_running(pid).await;
        kill_process(pid, Signal::STOP).unwrap();
        waitpid(Some(pid), WaitOptions::UNTRACED).unwrap();
        let when_stopped = is_running(pid).await;
        child.kill().unwrap();
        child.wait().unwrap();
        let when_ended = is_running(pid).await;

        assert!(at_first);
        assert!(!when_stopped);
        assert!(!when_ended);
    }
}
