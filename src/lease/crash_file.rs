//! A release file that outlives its process, so that the next process on the same machine can send the release (R17).
//!
//! Behind the two slots of the [`ReleaseFile`] stands the [`CrashFileMark`] of its owner, in one line.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use super::release_file::{ReleaseFile, SIZE, StoredRelease, read_at, write_at};
use crate::error::{Error, ErrorKind};
use crate::protocol::{CrashFileMark, Moment, Write, all_poll_within};
use crate::store::{Key, RecordFields};
use crate::timing::Timing;

const NAME: &str = "crash-file ";
const FORMAT: &str = "1";

/// The locks of this process whose elector or member is gone. A lock is never given up, so the next one takes it from here.
static UNUSED: Mutex<Vec<FileLock>> = Mutex::new(Vec::new());

fn unused() -> MutexGuard<'static, Vec<FileLock>> {
    UNUSED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Where a holder keeps its release for the case that it dies.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReleaseFiles {
    /// For a process that survives this one.
    pub(crate) for_survivor: Option<Arc<ReleaseFile>>,
    /// For the process that is started in its place.
    pub(crate) for_successor: Option<Arc<CrashFile>>,
}

impl ReleaseFiles {
    pub(super) fn is_empty(&self) -> bool {
        self.for_survivor.is_none() && self.for_successor.is_none()
    }

    fn usable(&self) -> impl Iterator<Item = &ReleaseFile> {
        let owned = self.for_successor.as_deref().filter(|file| file.own());
        self.for_survivor.as_deref().into_iter().chain(owned.map(|file| &file.release))
    }

    /// See [`ReleaseFile::store`].
    pub(super) fn store(&self, key: &Key, write: &Write, fields: &RecordFields) {
        self.usable().for_each(|file| file.store(key, write, fields));
    }

    pub(super) fn clear(&self) {
        self.usable().for_each(ReleaseFile::clear);
    }
}

#[derive(Debug)]
pub(crate) struct CrashFile {
    release: ReleaseFile,
    settle: Duration,
    lock: OnceLock<FileLock>,
    /// This process has locked and marked it.
    is_owned: AtomicBool,
    has_looked: AtomicBool,
}

/// The lock of a crash file. It ends with the process, and not with this value: work may outlast an elector.
#[derive(Debug)]
struct FileLock {
    /// See [`identity`].
    file: String,
    /// A random name for the owner.
    process: String,
}

impl FileLock {
    /// `None` while another process has the file, or another elector or member of this one.
    fn take(handle: &File) -> Option<Self> {
        let file = identity(handle).ok()?;
        if let Some(lock) = unused().extract_if(.., |lock| lock.file == file).next() {
            return Some(lock);
        }
        let process = getrandom::u64().ok()?.to_string();
        // A lock belongs to the open file, which all clones and all heirs of a handle share. Through the user's handle, a
        // second process would get the lock of a living one.
        let own = open_again(handle).ok()?;
        own.try_lock().ok()?;
        inherit_like(&own, handle).ok()?;
        std::mem::forget(own);
        Some(Self { file, process })
    }
}

impl Drop for CrashFile {
    fn drop(&mut self) {
        unused().extend(self.lock.take());
    }
}

/// What the last owner has left.
#[derive(Debug)]
pub(crate) struct Predecessor {
    /// With the moment from which it may be sent.
    pub(crate) release: Option<(StoredRelease, Moment)>,
    pub(crate) claims_from: Moment,
}

impl CrashFile {
    pub(crate) fn new(file: File, settle: Duration) -> Self {
        let (lock, is_owned, has_looked) = Default::default();
        Self { release: ReleaseFile::new(file), settle, lock, is_owned, has_looked }
    }

    fn file(&self) -> &File {
        self.release.file()
    }

    /// Whether the file can serve. Changes nothing, since it may belong to a living process.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let checked = identity(self.file()).and_then(|_| open_again(self.file())).and_then(|_| {
            if self.file().metadata()?.len() == 0 || self.line()?.starts_with(NAME) {
                return Ok(());
            }
            Err(io::Error::other("it has other content, which would be lost: name a file of its own"))
        });
        checked.map_err(|why| Error::new(ErrorKind::InvalidInput, format!("the crash file can't be used: {why}")))
    }

    /// Returns `true` once: only the first campaign looks for a predecessor.
    pub(crate) fn begin_recovery(&self) -> bool {
        !self.has_looked.swap(true, Ordering::Relaxed)
    }

    /// `None` while another process has the file.
    pub(crate) fn take_over(&self, timing: Timing, now: Moment) -> Option<Predecessor> {
        let mut mark = self.lock()?;
        let release = ReleaseFile::read(self.file()).ok().flatten();
        let found = self.line().ok().and_then(|line| parse(&line));
        let releases_at =
            mark.take_over(found, release.is_some(), all_poll_within(timing.poll(), timing.heartbeat()), now);
        self.mark(&mark);
        Some(Predecessor { release: release.zip(releases_at), claims_from: mark.claims_from })
    }

    /// Whether releases may be stored. A file that was locked at the start is taken once its owner has gone. The release of
    /// that owner is of no use by then, since this process claims.
    fn own(&self) -> bool {
        if !self.is_owned.load(Ordering::Acquire) {
            self.lock().iter().for_each(|mark| self.mark(mark));
        }
        self.is_owned.load(Ordering::Acquire)
    }

    fn lock(&self) -> Option<CrashFileMark> {
        if self.lock.get().is_none() {
            // Only one caller can take it.
            _ = self.lock.set(FileLock::take(self.file())?);
        }
        let FileLock { file, process } = self.lock.get()?;
        let (file, process) = (file.clone(), process.clone());
        Some(CrashFileMark { file, process, settle: self.settle, last_crash: None, claims_from: Moment::default() })
    }

    /// The file is emptied first. Otherwise the new mark would vouch for a release that was copied from a living process.
    fn mark(&self, CrashFileMark { file, process, settle, last_crash, claims_from }: &CrashFileMark) {
        let last_crash = last_crash.map_or_else(|| "-".to_owned(), |at| at.nanos().to_string());
        let line =
            format!("{NAME}{FORMAT} {file} {process} {} {last_crash} {}\n", settle.as_nanos(), claims_from.nanos());
        let written = self.file().set_len(0).and_then(|()| write_at(self.file(), line.as_bytes(), SIZE));
        self.is_owned.store(written.is_ok(), Ordering::Release);
    }

    fn line(&self) -> io::Result<String> {
        let mut line = [0; 256];
        let length = read_at(self.file(), &mut line, SIZE)?;
        Ok(String::from_utf8_lossy(&line[..length]).into_owned())
    }
}

/// `None` for a line that was written in part, or in another format.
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

/// This boot of this machine, the file system and the inode. No other file has the same while this one is open.
#[cfg(target_os = "linux")]
fn identity(file: &File) -> io::Result<String> {
    use std::os::unix::fs::MetadataExt;

    use rustix::fs::{OFlags, fcntl_getfl, fstatfs};

    const TMPFS: i128 = 0x0102_1994;
    let facts = file.metadata()?;
    // A network file system can lose the lock of a living process, and a disk would delay heartbeats.
    let why = if !facts.is_file() || i128::from(fstatfs(file)?.f_type) != TMPFS {
        "it is not a file in a tmpfs: put it into /run or /dev/shm"
    } else if fcntl_getfl(file)? & (OFlags::RWMODE | OFlags::APPEND) != OFlags::RDWR {
        "open it for reading and writing, and not for appending"
    } else if facts.uid() != rustix::process::geteuid().as_raw() || facts.mode() & 0o002 != 0 {
        "another user could write a release into it: let this user own it, with the mode 600"
    } else {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        return Ok(format!("{}/{}/{}", boot.trim(), facts.dev(), facts.ino()));
    };
    Err(io::Error::other(why))
}

/// The same file with a lock of its own, even if it has no name.
#[cfg(target_os = "linux")]
fn open_again(file: &File) -> io::Result<File> {
    let path = format!("/proc/thread-self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file));
    File::open(&path).map_err(|error| io::Error::other(format!("it can't be opened again as {path}: {error}")))
}

/// Child processes that inherit the user's handle inherit the lock too, and so count as a part of the holder.
#[cfg(target_os = "linux")]
fn inherit_like(own: &File, handle: &File) -> io::Result<()> {
    Ok(rustix::io::fcntl_setfd(own, rustix::io::fcntl_getfd(handle)?)?)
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
