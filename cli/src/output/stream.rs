//! Writes to stdout and stderr, whether they block or not, and notices whether their readers make progress.

use std::io;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::{Errno, ioctl_fionread, write};
use rustix::net::{SendFlags, send};

/// How often a full stream is tried again although `poll` reports no room. A socket accepts data long before that
/// report, which comes only when most of its buffer is free.
const RETRY_PERIOD: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stream {
    Stdout,
    Stderr,
}

/// A write that has not returned yet.
#[derive(Debug)]
struct PendingWrite {
    /// When the write began, or the reader was last seen to take something.
    progress_at: Instant,
    /// How many bytes the stream had at the last look, if it is a pipe. A write to a full pipe continues only when a
    /// whole page is free, so this shows the progress of a reader that takes less.
    unread: Option<u64>,
}

#[derive(Debug)]
struct StreamState {
    /// Held for the whole of a write, so that the lines of two threads do not mix.
    turn: Mutex<()>,
    pending: Mutex<Option<PendingWrite>>,
}

impl Stream {
    /// Writes all bytes, and blocks while the stream is full. It also does so if the stream is non-blocking, as it is
    /// under a parent such as Node.js. That flag is shared with other processes, so it must not be changed.
    pub(super) fn write_all(self, mut bytes: &[u8]) -> io::Result<()> {
        let _turn = self.state().turn.lock();
        let file_type = FileType::from_raw_mode(fstat(self.file())?.st_mode);

        while !bytes.is_empty() {
            let unread = if file_type == FileType::Fifo { ioctl_fionread(self.file()).ok() } else { None };
            *self.pending() = Some(PendingWrite { progress_at: Instant::now(), unread });
            let written = self.write_some(bytes, file_type);
            *self.pending() = None;
            bytes = &bytes[written?..];
        }
        Ok(())
    }

    fn write_some(self, bytes: &[u8], file_type: FileType) -> io::Result<usize> {
        let file = self.file();
        loop {
            let written =
                if file_type == FileType::Socket { send(file, bytes, SendFlags::DONTWAIT) } else { write(file, bytes) };
            match written {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => return Ok(written),
                // The next write finds any error that matters.
                Err(Errno::AGAIN) => _ = poll(&mut [PollFd::new(&file, PollFlags::OUT)], Some(&RETRY_PERIOD)),
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// For how long the reader has taken nothing while a write waits.
    pub(super) fn stalled_for(self) -> Duration {
        let mut pending = self.pending();
        let Some(write) = &mut *pending else { return Duration::ZERO };

        if let Some(unread_before) = write.unread
            && let Ok(unread) = ioctl_fionread(self.file())
        {
            write.unread = Some(unread);
            if unread < unread_before {
                write.progress_at = Instant::now();
            }
        }
        write.progress_at.elapsed()
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }

    fn file(self) -> BorrowedFd<'static> {
        match self {
            Self::Stdout => rustix::stdio::stdout(),
            Self::Stderr => rustix::stdio::stderr(),
        }
    }

    fn pending(self) -> MutexGuard<'static, Option<PendingWrite>> {
        self.state().pending.lock()
    }

    fn state(self) -> &'static StreamState {
        static STDOUT: StreamState = StreamState { turn: Mutex::new(()), pending: Mutex::new(None) };
        static STDERR: StreamState = StreamState { turn: Mutex::new(()), pending: Mutex::new(None) };
        match self {
            Self::Stdout => &STDOUT,
            Self::Stderr => &STDERR,
        }
    }
}
