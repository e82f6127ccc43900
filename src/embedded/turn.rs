//! Lets one engine at a time write to a database file.
//!
//! SQLite before 3.51.3 can lose a write that resets the log while another connection begins a checkpoint. A checkpoint
//! follows a commit, outside of SQLite's own lock for writers. A turn covers both.

use std::fs::{File, TryLockError};
use std::io;
use std::time::Duration;

use crate::clock::Clock;

/// As long as the engine waits for SQLite's own locks.
const WAIT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// The file whose lock is the turn.
pub(super) struct Turns(File);

/// Ends when it is dropped, or with its process.
pub(super) struct Turn<'a>(&'a File);

impl Turns {
    pub(super) fn of(database: &str) -> io::Result<Self> {
        // SQLite has no locks on its log that closing this would drop. On Windows a lock would keep SQLite out.
        let file = if cfg!(unix) {
            File::open(format!("{database}-wal"))
        } else {
            File::options().write(true).create(true).truncate(false).open(format!("{database}-lock"))
        };
        file.map(Self)
    }

    pub(super) fn take(&self) -> io::Result<Turn<'_>> {
        let start = Clock::System.now();
        loop {
            match self.0.try_lock() {
                Ok(()) => return Ok(Turn(&self.0)),
                Err(TryLockError::WouldBlock) if Clock::System.now().since(start) < WAIT => {
                    std::thread::sleep(RETRY_PAUSE);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}
