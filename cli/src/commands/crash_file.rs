//! `--crash-file`: lets a restarted process release the lease of its crashed predecessor.

use std::fs::File;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use rustix::fs::{Mode, OFlags};

#[derive(Debug, Args)]
pub(super) struct CrashFileOptions {
    /// A file on a tmpfs that outlives this process, such as /dev/shm/billing. After a crash, the restarted process
    /// uses it to release the old lease, so that failover need not wait for the lease to expire. Each replica needs its
    /// own file. Under systemd, use a `RuntimeDirectory`, because `DynamicUser` empties /dev/shm.
    #[arg(long, value_name = "FILE")]
    crash_file: Option<PathBuf>,
}

impl CrashFileOptions {
    pub(super) fn is_set(&self) -> bool {
        self.crash_file.is_some()
    }

    /// Opens the file without `CLOEXEC`, so that all child processes inherit the file lock. A restarted process then
    /// can't release the lease while an old guard or command still has the file open.
    pub(super) fn open(&self) -> anyhow::Result<Option<File>> {
        let Some(path) = &self.crash_file else { return Ok(None) };

        // Don't follow symbolic links, because any user can create one in /dev/shm.
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW;
        let file = rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)
            .with_context(|| format!("can't open --crash-file {}", path.display()))?;
        Ok(Some(file.into()))
    }
}
