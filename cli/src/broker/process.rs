//! Asks the kernel when the process of a client has ended.
//!
//! A closed connection is no proof of that: a daemon closes all its files, and lives on. If the process id is used again
//! before it is watched, the end is seen too late, never too early.

use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

/// How often to ask where the kernel does not tell by itself.
const POLL: Duration = Duration::from_millis(50);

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
