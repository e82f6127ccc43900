//! Asks the kernel whether the process of a client runs, and when it has ended.
//!
//! A closed connection is no proof of its end: a daemon closes all its files, and lives on. If the process id is used again
//! before it is watched, the end is seen too late, never too early.

use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

/// How often to ask where the kernel does not tell by itself.
const POLL: Duration = Duration::from_millis(50);

/// Whether it computes or waits, rather than being stopped by a signal or a debugger. `false` where `/proc` does not tell.
pub(super) async fn is_running(pid: Pid) -> bool {
    let stat = tokio::fs::read(format!("/proc/{pid}/stat")).await.unwrap_or_default();
    // The state follows the name, which is in parentheses and may contain any bytes.
    let after_name = stat.rsplit(|byte| *byte == b')').next().unwrap_or_default();
    matches!(after_name, [b' ', b'R' | b'S' | b'D', ..])
}

/// Waits until all threads of the process have ended.
pub(crate) async fn process_ended(pid: Pid) {
    #[cfg(target_os = "linux")]
    if told_by_pidfd(pid).await.is_ok_and(|has_ended| has_ended) {
        return;
    }
    // This needs no file and no recent kernel, but takes a zombie for a living process.
    while test_kill_process(pid) != Err(Errno::SRCH) {
        tokio::time::sleep(POLL).await;
    }
}

#[cfg(target_os = "linux")]
async fn told_by_pidfd(pid: Pid) -> std::io::Result<bool> {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::process::{PidfdFlags, pidfd_open};

    // Of tokio's safe types, a pipe waits for any file to become readable. It may wake up without a reason.
    let pidfd = tokio::net::unix::pipe::Receiver::from_owned_fd_unchecked(pidfd_open(pid, PidfdFlags::empty())?)?;
    pidfd.readable().await?;
    Ok(poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))? > 0)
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
        assert_eq!([at_first, when_stopped, is_running(pid).await], [true, false, false]);
    }
}
