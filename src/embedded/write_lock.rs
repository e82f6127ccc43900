//! Lets one engine at a time write to a database file.
//!
//! SQLite before 3.51.3 can lose a write that resets the write-ahead log while another connection begins a checkpoint.
//! SQLite's own lock for writers does not prevent that, because a checkpoint follows a commit outside of that lock. The
//! file lock here covers both the commit and the checkpoint.

use std::fs::{File, TryLockError};
use std::io;
use std::time::Duration;

use crate::clock::Clock;

/// How long an engine waits for the write lock. The engine waits equally long for SQLite's own locks.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// A file lock that an engine holds while it writes to the database.
pub(super) struct WriteLock(File);

/// Releases the [`WriteLock`] when it is dropped. If the process dies, the operating system releases the lock.
pub(super) struct WriteGuard<'a>(&'a File);

impl WriteLock {
    /// Opens the lock file of the database at this path.
    pub(super) fn open(database: &str) -> io::Result<Self> {
        // On Unix the log serves as the lock file. Closing a file drops the process's POSIX locks on it, but SQLite has
        // none on the log. Windows needs a separate file, because a lock there would block SQLite's access to the log.
        let file = if cfg!(unix) {
            File::open(format!("{database}-wal"))
        } else {
            File::options().write(true).create(true).truncate(false).open(format!("{database}-lock"))
        };
        file.map(Self)
    }

    /// Blocks the thread until the lock is acquired, for [`LOCK_TIMEOUT`] at most.
    pub(super) fn acquire(&self) -> io::Result<WriteGuard<'_>> {
        let start = Clock::System.now();
        loop {
            match self.0.try_lock() {
                Ok(()) => return Ok(WriteGuard(&self.0)),
                Err(TryLockError::WouldBlock) if Clock::System.now().since(start) < LOCK_TIMEOUT => {
                    std::thread::sleep(RETRY_PAUSE);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}
