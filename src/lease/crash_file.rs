//! A release file that outlives its process, so that the next process on the same machine can send the release (R17).
//!
//! The file has the two slots of a [`ReleaseFile`], followed by one line with the [`CrashFileMark`] of its owner.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use super::release_file::{ReleaseFile, SLOTS_SIZE, StoredRelease, read_at, write_at};
use crate::error::{Error, ErrorKind};
use crate::protocol::{CrashFileMark, Moment, Write, all_poll_within};
use crate::store::{Key, RecordFields};
use crate::timing::Timing;

const NAME: &str = "crash-file ";
const FORMAT: &str = "1";

/// The file locks of this process whose elector or member of a group is gone. A process never unlocks a crash file, so
/// its next elector or member that uses the file takes the lock from this list.
static UNUSED: Mutex<Vec<FileLock>> = Mutex::new(Vec::new());

fn unused() -> MutexGuard<'static, Vec<FileLock>> {
    UNUSED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Where a holder keeps its release for the case that it dies.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReleaseFiles {
    /// The file for a process that survives this one.
    pub(crate) for_survivor: Option<Arc<ReleaseFile>>,
    /// The file for the process that is started in place of this one.
    pub(crate) for_successor: Option<Arc<CrashFile>>,
}

impl ReleaseFiles {
    pub(super) fn is_empty(&self) -> bool {
        self.for_survivor.is_none() && self.for_successor.is_none()
    }

    /// The files that this process may write. Tries to lock the crash file if this process does not own it yet.
    fn usable(&self) -> impl Iterator<Item = &ReleaseFile> {
        let mut owned_crash_file = None;
        if let Some(file) = self.for_successor.as_deref() {
            let is_owned = file.try_to_own();
            if is_owned {
                owned_crash_file = Some(&file.release);
            }
        }
        self.for_survivor.as_deref().into_iter().chain(owned_crash_file)
    }

    /// See [`ReleaseFile::store`].
    pub(super) fn store(&self, key: &Key, write: &Write, fields: &RecordFields) {
        for file in self.usable() {
            file.store(key, write, fields);
        }
    }

    pub(super) fn clear(&self) {
        for file in self.usable() {
            file.clear();
        }
    }
}

#[derive(Debug)]
pub(crate) struct CrashFile {
    release: ReleaseFile,
    /// For how long after this process's death its requests may still take effect.
    settle: Duration,
    lock: OnceLock<FileLock>,
    /// Whether this process has locked and marked the file.
    is_owned: AtomicBool,
    /// Whether a campaign has begun to look for the release of a predecessor.
    has_looked: AtomicBool,
}

/// The lock of a crash file. It ends with the process, and not with this value, because work may outlast its elector.
#[derive(Debug)]
struct FileLock {
    /// The [`identity`] of the file.
    file: String,
    /// A random name for the owner.
    process: String,
}

impl FileLock {
    /// Locks the file. Returns `None` while another process has it, or another elector or member of this process.
    fn take(handle: &File) -> Option<Self> {
        let file = identity(handle).ok()?;
        let unused_lock = unused().extract_if(.., |lock| lock.file == file).next();
        if let Some(lock) = unused_lock {
            return Some(lock);
        }

        let process = getrandom::u64().ok()?.to_string();

        // A file lock belongs to the open file, which all clones of a handle share, also in child processes. Through
        // the user's handle, a second process could therefore get the lock of a living one. So the file is opened
        // again.
        let own_handle = open_again(handle).ok()?;
        own_handle.try_lock().ok()?;
        inherit_like(&own_handle, handle).ok()?;

        // The handle is never closed, so that only the end of the process unlocks the file.
        std::mem::forget(own_handle);
        Some(Self { file, process })
    }
}

impl Drop for CrashFile {
    fn drop(&mut self) {
        unused().extend(self.lock.take());
    }
}

/// What the previous owner of a crash file has left.
#[derive(Debug)]
pub(crate) struct Predecessor {
    /// The release of the previous owner, and the moment from which it may be sent.
    pub(crate) release: Option<(StoredRelease, Moment)>,
    /// This process claims nothing before this moment. See [`CrashFileMark::claims_from`].
    pub(crate) claims_from: Moment,
    /// Why this process may be unable to leave a release in turn.
    pub(crate) write_error: Option<io::Error>,
}

impl CrashFile {
    pub(crate) fn new(file: File, settle: Duration) -> Self {
        Self {
            release: ReleaseFile::new(file),
            settle,
            lock: OnceLock::new(),
            is_owned: AtomicBool::new(false),
            has_looked: AtomicBool::new(false),
        }
    }

    fn file(&self) -> &File {
        self.release.file()
    }

    /// Checks that the file can be used as a crash file. Changes nothing, because it may belong to a living process.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.check_file()
            .map_err(|why| Error::new(ErrorKind::InvalidInput, format!("the crash file can't be used: {why}")))
    }

    fn check_file(&self) -> io::Result<()> {
        identity(self.file())?;
        let _second_handle = open_again(self.file())?;

        let is_empty = self.file().metadata()?.len() == 0;
        if is_empty || self.read_mark_line()?.starts_with(NAME) {
            return Ok(());
        }
        Err(io::Error::other("it has other content, which would be lost: name a file of its own"))
    }

    /// Returns `true` at the first call only, because only the first campaign looks for a predecessor.
    pub(crate) fn begin_recovery(&self) -> bool {
        let has_looked = self.has_looked.swap(true, Ordering::Relaxed);
        !has_looked
    }

    /// Locks the file, reads what the previous owner has left, and marks the file as this process's. Returns `None`
    /// while another process has the file.
    pub(crate) fn take_over(&self, timing: Timing, now: Moment) -> Option<Predecessor> {
        let mut mark = self.lock()?;

        let release = ReleaseFile::read(self.file()).ok().flatten();
        let previous_mark = self.read_mark_line().ok().and_then(|line| parse(&line));
        let others_read_within = all_poll_within(timing.poll(), timing.heartbeat());
        let releases_at = mark.take_over(previous_mark, release.is_some(), others_read_within, now);

        let write_error = self.write_mark(&mark).err();
        Some(Predecessor { release: release.zip(releases_at), claims_from: mark.claims_from, write_error })
    }

    /// Returns whether this process owns the file, and so may store releases in it.
    ///
    /// If another process had the file at the start, this locks and marks it once that process has gone. The release of
    /// that process is discarded, because this process is already claiming the lease by then.
    fn try_to_own(&self) -> bool {
        if !self.is_owned.load(Ordering::Acquire)
            && let Some(mark) = self.lock()
        {
            // The next call tries again.
            _ = self.write_mark(&mark);
        }
        self.is_owned.load(Ordering::Acquire)
    }

    /// Locks the file unless this value has its lock already, and returns a new mark for this process.
    fn lock(&self) -> Option<CrashFileMark> {
        if self.lock.get().is_none() {
            let lock = FileLock::take(self.file())?;
            // This can't fail, because `FileLock::take` succeeds for only one of several concurrent callers.
            _ = self.lock.set(lock);
        }

        let FileLock { file, process } = self.lock.get()?;
        Some(CrashFileMark {
            file: file.clone(),
            process: process.clone(),
            settle: self.settle,
            last_crash: None,
            claims_from: Moment::default(),
        })
    }

    fn write_mark(&self, mark: &CrashFileMark) -> io::Result<()> {
        let CrashFileMark { file, process, settle, last_crash, claims_from } = mark;
        let last_crash = last_crash.map_or_else(|| "-".to_owned(), |at| at.nanos().to_string());
        let line =
            format!("{NAME}{FORMAT} {file} {process} {} {last_crash} {}\n", settle.as_nanos(), claims_from.nanos());

        // The file is emptied first. Otherwise the new mark would vouch for a release that was copied from a living
        // process.
        let written = self.file().set_len(0).and_then(|()| write_at(self.file(), line.as_bytes(), SLOTS_SIZE));
        self.is_owned.store(written.is_ok(), Ordering::Release);
        written?;

        // The slots get their memory now, so that a file system that fills up later can't refuse a release.
        self.release.reserve_slots()
    }

    fn read_mark_line(&self) -> io::Result<String> {
        let mut line = [0; 256];
        let length = read_at(self.file(), &mut line, SLOTS_SIZE)?;
        Ok(String::from_utf8_lossy(&line[..length]).into_owned())
    }
}

/// Parses a mark. Returns `None` for a line that was written in part, or in another format.
fn parse(line: &str) -> Option<CrashFileMark> {
    let words: Vec<&str> = line.strip_prefix(NAME)?.strip_suffix('\n')?.split(' ').collect();
    let [FORMAT, file, process, settle, last_crash, claims_from] = words[..] else { return None };
    Some(CrashFileMark {
        file: file.to_owned(),
        process: process.to_owned(),
        settle: Duration::from_nanos(settle.parse().ok()?),
        last_crash: last_crash.parse().ok().map(Moment::from_nanos),
        claims_from: Moment::from_nanos(claims_from.parse().ok()?),
    })
}

/// Identifies `file` by this boot of this machine, its file system and its inode. No other file has the same identity
/// while this one is open. Fails if the file is not safe to use as a crash file.
#[cfg(target_os = "linux")]
fn identity(file: &File) -> io::Result<String> {
    use std::os::unix::fs::MetadataExt;

    use rustix::fs::{OFlags, fcntl_getfl, fstatfs};

    const TMPFS: i128 = 0x0102_1994;
    let metadata = file.metadata()?;

    // A network file system can lose the lock of a living process, and a disk would delay heartbeats.
    let is_in_tmpfs = metadata.is_file() && i128::from(fstatfs(file)?.f_type) == TMPFS;
    if !is_in_tmpfs {
        return Err(io::Error::other("it is not a file in a tmpfs: put it into /run or /dev/shm"));
    }

    let access = fcntl_getfl(file)? & (OFlags::RWMODE | OFlags::APPEND);
    if access != OFlags::RDWR {
        return Err(io::Error::other("open it for reading and writing, and not for appending"));
    }

    let is_own = metadata.uid() == rustix::process::geteuid().as_raw();
    let is_world_writable = metadata.mode() & 0o002 != 0;
    if !is_own || is_world_writable {
        return Err(io::Error::other(
            "another user could write a release into it: let this user own it, with the mode 600",
        ));
    }

    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(format!("{}/{}/{}", boot.trim(), metadata.dev(), metadata.ino()))
}

/// Opens `file` again, even if it has no name, so that the new handle can have a file lock of its own.
#[cfg(target_os = "linux")]
fn open_again(file: &File) -> io::Result<File> {
    let path = format!("/proc/thread-self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file));
    File::open(&path).map_err(|error| io::Error::other(format!("it can't be opened again as {path}: {error}")))
}

/// Gives `own` the close-on-exec flag of the user's `handle`. Child processes that inherit that handle then inherit the
/// file lock too, and so count as a part of the holder.
#[cfg(target_os = "linux")]
fn inherit_like(own: &File, handle: &File) -> io::Result<()> {
    let flags = rustix::io::fcntl_getfd(handle)?;
    rustix::io::fcntl_setfd(own, flags)?;
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn open_again(_: &File) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
fn inherit_like(_: &File, _: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
fn identity(_: &File) -> io::Result<String> {
    Err(io::Error::other("it needs Linux"))
}
