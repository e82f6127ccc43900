//! Which file has a name at present, and whether another process uses it. Known on Unix alone: Windows refuses to delete
//! or replace an open file.

use std::io;
use std::path::Path;

/// Device and inode.
pub(super) type Identity = (u64, u64);

/// The file under this name, and how many names it has.
#[cfg(unix)]
pub(super) fn identify(path: &Path) -> io::Result<(Identity, u64)> {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata(path).map(|file| ((file.dev(), file.ino()), file.nlink()))
}

#[cfg(not(unix))]
pub(super) fn identify(_: &Path) -> io::Result<(Identity, u64)> {
    Ok((Identity::default(), 1))
}

/// Whether another process has a POSIX lock on the file. **Drops those of this process**, as closing a file does.
#[cfg(unix)]
pub(super) fn is_locked_elsewhere(path: &Path) -> io::Result<bool> {
    use rustix::process::{FlockType, fcntl_getlk};
    let file = std::fs::File::options().write(true).open(path)?;
    Ok(fcntl_getlk(&file, &FlockType::WriteLock.into())?.is_some())
}

#[cfg(not(unix))]
pub(super) fn is_locked_elsewhere(_: &Path) -> io::Result<bool> {
    Ok(false)
}
