//! The database file of the embedded engine.
//!
//! A lock has only one holder as long as all engines use the same three files: the database, its write-ahead log
//! (`-wal`) and the log's index (`-shm`). So an engine checks these files when it opens them, and before and after each
//! request.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dynoxide::Database;
use parking_lot::Mutex;

use super::write_lock::WriteLock;
use crate::clock::Clock;
use crate::error::{Error, ErrorKind};

/// How long opening a database is retried. Opening fails for a moment while another process creates, opens or closes
/// the same file.
const OPEN_WITHIN: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

// The positions of the three files in arrays of paths and identities.
const DATABASE: usize = 0;
const LOG: usize = 1;
const INDEX: usize = 2;

/// The files that the engines of this process have open.
///
/// Only SQLite may open these files again, because closing any descriptor of a file drops all POSIX locks of the
/// process on that file. Without those locks, the next process that closes the database would delete the log.
static OPEN_FILES: Mutex<Vec<[Identity; 3]>> = Mutex::new(Vec::new());

/// Whether a request needs the [`WriteLock`].
#[derive(Clone, Copy)]
pub(super) enum Access {
    Read,
    Write,
}

/// Why a request has no result.
pub(super) enum Unusable {
    /// One of the three files was deleted or replaced.
    Gone(String),
    /// The write lock could not be acquired.
    Locked(io::Error),
}

/// What has happened to a file since the engine opened it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileChange {
    Deleted,
    Replaced,
}

impl FileChange {
    fn as_str(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::Replaced => "replaced",
        }
    }
}

pub(super) struct DatabaseFile {
    /// The open database, or the reason why it was closed.
    database: Result<Database, String>,
    /// The paths of the database, the log and the index.
    paths: [PathBuf; 3],
    /// Which files these paths named when the database was opened.
    identities: [Identity; 3],
    write_lock: WriteLock,
}

impl DatabaseFile {
    /// Opens or creates the database.
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let path = file_path(path)?;
        let start = Clock::System.now();

        loop {
            let error = match Self::open_once(path) {
                Ok(file) => return Ok(file),
                Err(error) => error,
            };

            let kind = match error.kind() {
                io::ErrorKind::ResourceBusy if Clock::System.now().since(start) < OPEN_WITHIN => {
                    std::thread::sleep(RETRY_PAUSE);
                    continue;
                }
                io::ErrorKind::InvalidInput => ErrorKind::InvalidInput,
                _ => ErrorKind::Unavailable,
            };
            return Err(Error::new(kind, format!("the database file {} can't be opened: {error}", path.display())));
        }
    }

    fn open_once(path: &Path) -> io::Result<Self> {
        let mut open_files = OPEN_FILES.lock();
        create_if_missing(path)?;

        // The path must be absolute, or a change of the working directory would look like a replaced file.
        let path = std::path::absolute(path)?;
        // On Unix, SQLite follows symbolic links, and puts the log and the index beside the link's target.
        let target = if cfg!(unix) { path.canonicalize()? } else { path.clone() };
        let target = target.to_str().ok_or_else(|| invalid("its path is not UTF-8, choose another"))?;
        let paths = [path, format!("{target}-wal").into(), format!("{target}-shm").into()];

        let checked_identity = check_other_users(&paths, &open_files)?;
        let database = Database::new(target).map_err(|error| busy(&error.to_string()))?;
        let write_lock = WriteLock::open(target)?;

        let identities = identities(&paths)?;
        if identities[DATABASE] != checked_identity {
            return Err(busy("it was replaced meanwhile"));
        }

        open_files.push(identities);
        Ok(Self { database: Ok(database), paths, identities, write_lock })
    }

    /// Runs one request. The request fails if a file was deleted or replaced before or during it, because other
    /// processes would then see a different database.
    pub(super) fn run<T>(&mut self, access: Access, request: impl FnOnce(&Database) -> T) -> Result<T, Unusable> {
        self.check_files()?;

        let result = {
            let database = self.database()?;
            let _write_guard = match access {
                Access::Read => None,
                Access::Write => Some(self.write_lock.acquire().map_err(Unusable::Locked)?),
            };
            request(database)
        };

        self.check_files()?;
        Ok(result)
    }

    pub(super) fn path(&self) -> &Path {
        &self.paths[DATABASE]
    }

    fn database(&self) -> Result<&Database, Unusable> {
        self.database.as_ref().map_err(|why| Unusable::Gone(why.clone()))
    }

    /// Checks that the database is open, and that each path still names the file that was opened.
    fn check_files(&mut self) -> Result<(), Unusable> {
        self.database()?;

        for file in [DATABASE, LOG, INDEX] {
            let Some(change) = self.change_of(file) else { continue };

            let path = self.paths[file].display();
            let why = format!("the database file was {}: {path}: restart this process", change.as_str());
            if file != DATABASE {
                // Closing saves the records in a deleted log: the last engine that closes copies them into the
                // database.
                self.close(why.clone());
            }
            return Err(Unusable::Gone(why));
        }
        Ok(())
    }

    /// How the file at this position of `paths` has changed since it was opened. `None` if no change was found.
    fn change_of(&self, file: usize) -> Option<FileChange> {
        match identify(&self.paths[file]) {
            Ok(current) if current == self.identities[file] => None,
            Ok(_) => Some(FileChange::Replaced),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(FileChange::Deleted),
            // After any other error, the database itself reports whether it can be used.
            Err(_) => None,
        }
    }

    /// Closes the database, if it is still open. Later requests fail with the reason `why`.
    fn close(&mut self, why: String) {
        let Ok(database) = std::mem::replace(&mut self.database, Err(why)) else { return };

        // Only the last engine that closes copies the log into the database. Without the write lock, two engines could
        // close at the same time, and neither would find that it is the last.
        let _write_guard = self.write_lock.acquire();

        let is_replaced = |file| self.change_of(file) == Some(FileChange::Replaced);
        if self.change_of(DATABASE).is_none() && (is_replaced(LOG) || is_replaced(INDEX)) {
            // The connection is leaked. On closing, SQLite would delete the log by its path, which now names a new log
            // with the writes of other processes.
            std::mem::forget(database);
            return;
        }

        let mut open_files = OPEN_FILES.lock();
        drop(database);
        if let Some(position) = open_files.iter().position(|files| *files == self.identities) {
            open_files.swap_remove(position);
        }
    }
}

impl Drop for DatabaseFile {
    fn drop(&mut self) {
        self.close(String::new());
    }
}

/// Returns the path of the database file, without a prefix `file:`. Refuses the names for which SQLite would create a
/// private database, and URIs with options, which can turn SQLite's locks off.
fn file_path(given: &Path) -> Result<&Path, Error> {
    let Some(text) = given.to_str() else { return Ok(given) };
    let uri = text.strip_prefix("file:");
    let path = uri.unwrap_or(text);

    let is_private = matches!(path, "" | ":memory:");
    let has_uri_syntax = uri.is_some_and(|uri| uri.contains(['?', '#', '%']) || uri.starts_with("//"));
    if is_private || has_uri_syntax {
        let message =
            format!("the database {text:?} might not be locked against other processes: give the path of a file");
        return Err(Error::new(ErrorKind::InvalidInput, message));
    }
    Ok(Path::new(path))
}

/// Creates a missing database file, which only its owner can read. SQLite gives the log and the index the same mode.
fn create_if_missing(path: &Path) -> io::Result<()> {
    if !path.try_exists()? {
        let mut options = std::fs::File::options();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        // The file must not be truncated, because another process may have created it since the check above.
        options.write(true).create(true).truncate(false).open(path)?;
    }

    if path.is_file() { Ok(()) } else { Err(io::Error::other("it is not a regular file")) }
}

/// Checks that all other engines that have the database open use the log and the index at these `paths`. Returns the
/// identity of the database file.
fn check_other_users(paths: &[PathBuf; 3], open_files: &[[Identity; 3]]) -> io::Result<Identity> {
    let [database, log, index] = paths;

    let (identity, hard_links) = identify_with_links(database)?;
    if hard_links > 1 {
        return Err(invalid("it has a second hard link, and each name would have its own holders; remove the link"));
    }

    let uses_same_files = match open_files.iter().find(|files| files[DATABASE] == identity) {
        // Another engine of this process has the database open, so the paths must name the files of that engine.
        Some(files) => identities(paths).is_ok_and(|found| found == *files),
        // An open SQLite connection holds a lock on the database and a lock on its index. So if another process has
        // locked the database but not this index, that process uses another index.
        None => !is_locked_elsewhere(database)? || (log.exists() && is_locked_elsewhere(index).unwrap_or(false)),
    };
    if !uses_same_files {
        return Err(busy(
            "it is in use with other -wal and -shm files than those next to it; share its whole folder, and restart \
             its users after a file was renamed or deleted",
        ));
    }
    Ok(identity)
}

fn identities([database, log, index]: &[PathBuf; 3]) -> io::Result<[Identity; 3]> {
    Ok([identify(database)?, identify(log)?, identify(index)?])
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, why)
}

/// A transient error, after which [`DatabaseFile::open`] tries again.
fn busy(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, why)
}

/// The device and the inode of a file, which change if the file is replaced.
///
/// Only on Unix does the engine read identities and the locks of other processes. Windows refuses to delete or replace
/// an open file anyway.
type Identity = (u64, u64);

/// The identity of the file that `path` names now.
fn identify(path: &Path) -> io::Result<Identity> {
    let (identity, _) = identify_with_links(path)?;
    Ok(identity)
}

/// The identity of the file that `path` names now, and the number of its hard links.
#[cfg(unix)]
fn identify_with_links(path: &Path) -> io::Result<(Identity, u64)> {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata(path).map(|file| ((file.dev(), file.ino()), file.nlink()))
}

#[cfg(not(unix))]
fn identify_with_links(_: &Path) -> io::Result<(Identity, u64)> {
    Ok((Identity::default(), 1))
}

/// Whether another process has a POSIX lock on the file.
///
/// **This call drops this process's own POSIX locks on the file**, because it opens and closes the file.
#[cfg(unix)]
fn is_locked_elsewhere(path: &Path) -> io::Result<bool> {
    use rustix::process::{FlockType, fcntl_getlk};
    let file = std::fs::File::options().write(true).open(path)?;
    Ok(fcntl_getlk(&file, &FlockType::WriteLock.into())?.is_some())
}

#[cfg(not(unix))]
fn is_locked_elsewhere(_: &Path) -> io::Result<bool> {
    Ok(false)
}
