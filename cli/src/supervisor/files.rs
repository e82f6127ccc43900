//! Writes the leader file and the token file, which exist only while this process leads. Programs that
//! `dynamo-elector` has not started can watch these files.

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
use tokio::sync::oneshot;

use crate::output::{report, report_with_timeout};

/// How long a file operation may take. A limit is needed because a dead network mount blocks forever.
const FILE_SYSTEM_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT_MESSAGE: &str = "the file system of --token-file or --leader-file does not respond";
/// How long an exiting guard waits to log [`TIMEOUT_MESSAGE`] if stderr is blocked.
const LOG_TIMEOUT: Duration = Duration::from_millis(100);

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

    /// Writes the token file before the leader file, so that a program that finds the leader file also finds the token.
    /// `written` lists the files in the reverse order, for their removal.
    fn write(&self, token: u64, written: &mut Vec<WrittenFile>) -> anyhow::Result<()> {
        written.clear();
        for (path, text) in [(&self.token_file, format!("{token}\n")), (&self.leader_file, String::new())] {
            let Some(path) = path.clone() else { continue };
            let file = replace_atomically(&path, &text).with_context(|| cannot_use(&path))?;
            written.insert(0, WrittenFile { path, file });
        }
        Ok(())
    }
}

enum FileRequest {
    Check,
    Write { token: u64 },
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
                    FileRequest::Write { token } => options.write(token, &mut written),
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

    pub(crate) async fn write(&self, token: u64) -> anyhow::Result<()> {
        self.request(FileRequest::Write { token }).await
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
struct WrittenFile {
    path: PathBuf,
    file: File,
}

impl WrittenFile {
    /// Removes the file unless it has been replaced, because the next leader may run on this machine and use this path.
    fn remove(&self) -> io::Result<()> {
        let found = match fs::symlink_metadata(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            found => found?,
        };
        let ours = self.file.metadata()?;

        let is_same_file = found.dev() == ours.dev() && found.ino() == ours.ino();
        if is_same_file { remove_if_exists(&self.path) } else { Ok(()) }
    }
}

/// Tries to remove every file, even after a failure, and returns the first error.
fn remove_all(files: &[WrittenFile]) -> anyhow::Result<()> {
    let mut first_error = None;
    for file in files {
        if let Err(error) = file.remove().with_context(|| cannot_remove(&file.path)) {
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

/// Writes a temporary file and renames it to `path`, so that readers never see a partly written file.
fn replace_atomically(path: &Path, text: &str) -> io::Result<File> {
    let temporary = temporary_path(path);
    remove_if_exists(&temporary)?;
    // `create_new` does not follow a symbolic link, which another user may have put at this path.
    let mut file = File::create_new(&temporary)?;
    // The lock shows other processes that the writer is alive. Errors are ignored, as some file systems have no locks.
    _ = file.try_lock();

    let result = file.write_all(text.as_bytes()).and_then(|()| fs::rename(&temporary, path));
    if let Err(error) = result {
        _ = fs::remove_file(&temporary);
        return Err(error);
    }
    Ok(file)
}

/// Returns a path in the same folder as `path`, so that a rename is atomic, with a name that no user's file has.
fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".dynamo-elector-{}", std::process::id()));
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
    let temporary = temporary_path(path);
    remove_if_exists(&temporary)?;
    File::create_new(&temporary).context("can't create a file in its folder")?;
    remove_if_exists(&temporary)?;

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

/// Opens the current term's files for a guard, and returns a function that removes them. The function returns after
/// [`FILE_SYSTEM_TIMEOUT`] even if the file system blocks, because the guard must exit soon.
pub(crate) fn prepare_file_removal(paths: Vec<OsString>) -> anyhow::Result<impl FnOnce()> {
    let has_files = !paths.is_empty();
    // Each channel signals one event, by dropping its sender.
    let (request_removal, removal_requested) = mpsc::channel::<()>();
    let (finish_removal, removal_finished) = mpsc::channel::<()>();

    let open_and_remove = move || {
        let open = |path: PathBuf| match File::open(&path) {
            Ok(file) => Ok(WrittenFile { path, file }),
            Err(error) => Err((path, error)),
        };
        let files: Vec<_> = paths.into_iter().map(PathBuf::from).map(open).collect();
        _ = removal_requested.recv();

        let mut errors = Vec::new();
        for file in files {
            let result = match file {
                Ok(file) => file.remove().with_context(|| cannot_remove(&file.path)),
                Err((_, error)) if error.kind() == ErrorKind::NotFound => Ok(()),
                Err((path, error)) => Err(error).with_context(|| cannot_remove(&path)),
            };
            errors.extend(result.err());
        }

        // Errors are logged only after all removals, because a write to stderr may block.
        for error in &errors {
            report(format_args!("{error:#}"));
        }
        drop(finish_removal);
    };
    // Most commands have no files, so their guard needs no second thread.
    if has_files {
        thread::Builder::new().spawn(open_and_remove).context("can't start the thread that removes files")?;
    }

    Ok(move || {
        drop(request_removal);
        if removal_finished.recv_timeout(FILE_SYSTEM_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
            report_with_timeout(TIMEOUT_MESSAGE, LOG_TIMEOUT);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A blocked file system must not block this program, which has to keep renewing its lease.
    #[tokio::test]
    async fn write_times_out_if_the_file_system_blocks() {
        let (sender, _requests) = mpsc::channel();
        let error = LeaderFiles(Some(sender)).write(1).await.unwrap_err();
        assert!(error.to_string().contains("does not respond"), "{error}");
    }
}
