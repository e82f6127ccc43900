//! Writes the leader file and the token file, which exist only while this process leads. Programs that
//! `dynamo-elector` has not started can watch these files.
//!
//! A file is first *staged* under a temporary name. The guard that will remove it *publishes* it by a rename, so the file
//! never exists without that guard, and readers never see a partly written file.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use uuid::Uuid;

/// How long a file operation may take. A limit is needed because a dead network mount blocks forever.
pub(super) const FILE_SYSTEM_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const TIMEOUT_MESSAGE: &str = "the file system of --token-file or --leader-file does not respond";

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Files and hooks")]
pub(crate) struct FileOptions {
    /// Like --leader-file, but it contains the fencing token. The command gets its path in `ELECTION_TOKEN_FILE`.
    #[arg(long, value_name = "FILE", value_parser = PathBufValueParser::new().try_map(std::path::absolute))]
    pub(crate) token_file: Option<PathBuf>,
    /// An empty file that exists while this process leads. It stays if the guard process dies too.
    #[arg(long, value_name = "FILE", value_parser = PathBufValueParser::new().try_map(std::path::absolute))]
    leader_file: Option<PathBuf>,
}

impl FileOptions {
    /// The configured paths, in the order in which the files are removed.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.leader_file.iter().chain(&self.token_file)
    }

    /// The names of the files, in the order in which the files are removed.
    pub(super) fn names(&self) -> Vec<FileNames> {
        self.paths().map(|path| FileNames::of(path)).collect()
    }

    /// `written` lists the files in the order in which they are removed.
    fn stage(&self, token: u64, written: &mut Vec<WrittenFile>) -> anyhow::Result<()> {
        written.clear();
        for (path, text) in [(&self.leader_file, String::new()), (&self.token_file, format!("{token}\n"))] {
            let Some(path) = path else { continue };
            let file = WrittenFile::stage(FileNames::of(path), &text).with_context(|| cannot_use(path))?;
            written.push(file);
        }
        Ok(())
    }
}

/// The two paths of a file. Unlike `PathBuf`, `OsString` can be serialized if it is not UTF-8.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct FileNames {
    staged: OsString,
    published: OsString,
}

impl FileNames {
    fn of(path: &Path) -> Self {
        Self { staged: temporary_path(path, std::process::id()).into(), published: path.into() }
    }
}

enum FileRequest {
    Check,
    Stage { token: u64 },
    Publish,
    Remove,
}

/// A handle to the thread that writes and removes the files. There is no thread if no file is configured.
///
/// The file system may block the thread. Requests are handled in order, so a delayed request never undoes a later one.
#[derive(Debug, Clone)]
pub(crate) struct LeaderFiles(Option<mpsc::Sender<(FileRequest, oneshot::Sender<anyhow::Result<()>>)>>);

impl LeaderFiles {
    /// Checks that the files can be written, and removes stale files that a killed process has left.
    pub(crate) async fn prepare(options: &FileOptions) -> anyhow::Result<Self> {
        if options.paths().next().is_none() {
            return Ok(Self(None));
        }
        ensure!(options.token_file != options.leader_file, "--token-file and --leader-file are the same file");

        let (sender, requests) = mpsc::channel::<(FileRequest, oneshot::Sender<_>)>();
        let options = options.clone();
        thread::Builder::new().name("files".to_owned()).spawn(move || {
            let mut written = Vec::new();
            for (request, reply) in requests {
                let result = match request {
                    FileRequest::Check => check_paths(&options),
                    FileRequest::Stage { token } => options.stage(token, &mut written),
                    FileRequest::Publish => publish_all(&written),
                    FileRequest::Remove => remove_all(&written),
                };
                // Log the error here if the caller is not waiting for the reply.
                if let Err(Err(error)) = reply.send(result) {
                    tracing::error!("{error:#}");
                }
            }
        })?;

        let files = Self(Some(sender));
        files.request(FileRequest::Check).await?;
        Ok(files)
    }

    pub(super) async fn stage(&self, token: u64) -> anyhow::Result<()> {
        self.request(FileRequest::Stage { token }).await
    }

    /// Writes and publishes the files, for a term in which no guard can do so.
    pub(super) async fn write_without_guard(&self, token: u64) -> anyhow::Result<()> {
        self.stage(token).await?;
        self.request(FileRequest::Publish).await
    }

    pub(crate) async fn remove(&self) {
        if let Err(error) = self.request(FileRequest::Remove).await {
            tracing::error!("{error:#}");
        }
    }

    /// Queues a request without waiting. If the thread has died, the returned receiver yields an error.
    fn send(&self, request: FileRequest) -> Option<oneshot::Receiver<anyhow::Result<()>>> {
        let (sender, reply) = oneshot::channel();
        _ = self.0.as_ref()?.send((request, sender));
        Some(reply)
    }

    async fn request(&self, request: FileRequest) -> anyhow::Result<()> {
        let Some(reply) = self.send(request) else { return Ok(()) };
        let Ok(reply) = tokio::time::timeout(FILE_SYSTEM_TIMEOUT, reply).await else { bail!(TIMEOUT_MESSAGE) };
        reply.context("the thread that writes files has failed")?
    }
}

/// Requests the removal of the files when dropped, without waiting for the result.
pub(crate) struct RemoveOnDrop<'a>(pub(crate) &'a LeaderFiles);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        self.0.send(FileRequest::Remove);
    }
}

/// A file that was written for the current term. It is kept open, so that no other file can reuse its inode number.
pub(super) struct WrittenFile {
    names: FileNames,
    file: File,
}

impl WrittenFile {
    fn stage(names: FileNames, text: &str) -> io::Result<Self> {
        let staged = Path::new(&names.staged);
        remove_if_exists(staged)?;
        // `create_new` does not follow a symbolic link, which another user may have put at this path.
        let mut file = File::create_new(staged)?;
        // The lock shows other processes that the writer is alive. Errors are ignored, as some file systems have no locks.
        _ = file.try_lock();

        if let Err(error) = file.write_all(text.as_bytes()) {
            _ = fs::remove_file(staged);
            return Err(error);
        }
        Ok(Self { names, file })
    }

    /// Opens a file that the supervisor has staged. `None` if the supervisor has removed it because the term is over.
    pub(super) fn open_staged(names: FileNames) -> anyhow::Result<Option<Self>> {
        match File::open(&names.staged) {
            Ok(file) => Ok(Some(Self { names, file })),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| cannot_use(names.published.as_ref())),
        }
    }

    /// Does nothing if the file has been removed because the term is over.
    fn publish(&self) -> io::Result<()> {
        match fs::rename(&self.names.staged, &self.names.published) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Removes the staged file first, so that a guard can't publish it afterwards.
    pub(super) fn remove(&self) -> anyhow::Result<()> {
        let staged = self.remove_at(self.names.staged.as_ref());
        let published = self.remove_at(self.names.published.as_ref());
        published.and(staged).with_context(|| cannot_remove(self.names.published.as_ref()))
    }

    /// Removes the file unless it has been replaced, because the next leader may run on this machine and use this path.
    fn remove_at(&self, path: &Path) -> io::Result<()> {
        let found = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            found => found?,
        };
        let ours = self.file.metadata()?;

        let is_same_file = found.dev() == ours.dev() && found.ino() == ours.ino();
        if is_same_file { remove_if_exists(path) } else { Ok(()) }
    }
}

/// Publishes the token file before the leader file, so that a program that finds the leader file also finds the token.
pub(super) fn publish_all(files: &[WrittenFile]) -> anyhow::Result<()> {
    for file in files.iter().rev() {
        file.publish().with_context(|| cannot_use(file.names.published.as_ref()))?;
    }
    Ok(())
}

/// Tries to remove every file, even after a failure, and returns the first error.
fn remove_all(files: &[WrittenFile]) -> anyhow::Result<()> {
    let mut first_error = None;
    for file in files {
        if let Err(error) = file.remove() {
            first_error.get_or_insert(error);
        }
    }
    first_error.map_or(Ok(()), Err)
}

fn cannot_remove(path: &Path) -> String {
    format!("can't remove {}, although the term is over", path.display())
}

fn cannot_use(path: &Path) -> String {
    format!("can't use {}", path.display())
}

/// Returns a path in the same folder as `path`, so that a rename is atomic, with a name that no user's file has.
fn temporary_path(path: &Path, number: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".dynamo-elector-{number}"));
    name.into()
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn check_paths(options: &FileOptions) -> anyhow::Result<()> {
    for path in options.paths() {
        check_path(path, options).with_context(|| cannot_use(path))?;
    }
    Ok(())
}

fn check_path(path: &Path, options: &FileOptions) -> anyhow::Result<()> {
    // The folder must exist, and this user must be allowed to write there.
    // A leader in another container may have the same process id, so the probe must not have the name of a staged file.
    let probe = temporary_path(path, Uuid::new_v4().as_fields().0);
    File::create_new(&probe).context("can't create a file in its folder")?;
    remove_if_exists(&probe)?;

    // Refuse an existing file that this program has not written, so that a user's file or `/dev/null` is not deleted.
    let Ok(metadata) = fs::metadata(path) else { return Ok(()) };
    let is_token = |text: String| text.strip_suffix('\n').is_some_and(|number| number.parse::<u64>().is_ok());
    let has_token = || options.token_file.as_deref() == Some(path) && fs::read_to_string(path).is_ok_and(is_token);
    let is_ours = metadata.is_file() && (metadata.len() == 0 || has_token());
    ensure!(is_ours, "it exists, and dynamo-elector has not written it; choose another path");

    // Keep a locked file, because the process that has written it is alive and may be leading.
    let is_locked = matches!(File::open(path)?.try_lock(), Err(TryLockError::WouldBlock));
    if !is_locked {
        remove_if_exists(path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A blocked file system must not block this program, which has to keep renewing its lease.
    #[tokio::test]
    async fn write_times_out_if_the_file_system_blocks() {
        let (sender, _requests) = mpsc::channel();
        let error = LeaderFiles(Some(sender)).stage(1).await.unwrap_err();
        assert!(error.to_string().contains("does not respond"), "{error}");
    }
}
